//! Runs raw disk commands; each ends when its disk request completes.
//!
//! Limits: `DISK_ERRANDS_MAX` at the same time, `DISK_ERRAND_BYTES` each.
//! Invariants: a buffer is owned by either the disk or its slot; a cancelled command keeps its slot until the disk has
//! returned the buffer.

use super::raw_command::{RawDiskAction, RawDiskCommand, SECTORS_MAX};
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskInfo, DiskOperation, SECTOR_BYTES};
use rayos_base::failure::Failure;
use rayos_base::fixed::Vec;
use rayos_base::limits::{DISK_ERRAND_BYTES, DISK_ERRANDS_MAX};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::report::Report;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_block::{IoDone, IoError, IoOwner, IoPriority, IoRequest, IoTag, SubmitIo};

#[derive(Default)]
pub struct RawDiskRunner {
    slots: Vec<Slot, DISK_ERRANDS_MAX>,
    high_water: usize,
    refused: u64,
    /// Completions that match no command.
    completions_ignored: u64,
}

struct Slot {
    /// `None` while in use by a disk.
    buffer: Option<Buffer>,
    running: Option<Running>,
}

struct Running {
    command: RawDiskCommand,
    facts: DiskInfo,
    reply: Sender<RawDiskResult>,
}

/// The result of a raw disk command.
pub struct RawDiskResult {
    command: RawDiskCommand,
    facts: DiskInfo,
    result: Result<(), IoError>,
    /// The data read.
    bytes: Box<[u8]>,
}

impl RawDiskRunner {
    pub const BUSY: &str = "too many disk commands are running; try again later";
    pub const GONE: &str = "the disk was unplugged; see disk list";
    pub const NO_MEMORY: &str = "no memory for disk commands; give the machine more";

    /// Adds a slot for one more command. `buffer` must be DMA memory.
    pub fn add_buffer(&mut self, buffer: Buffer) {
        invariant!(
            buffer.capacity() >= DISK_ERRAND_BYTES,
            "a buffer of {} bytes for disk commands",
            buffer.capacity()
        );
        let slot = Slot {
            buffer: Some(buffer),
            running: None,
        };
        // Buffers beyond the capacity are not used.
        let _ = self.slots.push(slot);
    }

    /// Starts a command.
    pub fn start(
        &mut self,
        now: Instant,
        reply: Sender<RawDiskResult>,
        command: RawDiskCommand,
        io: &mut dyn SubmitIo,
    ) -> Result<(), &'static str> {
        let facts = io.facts(command.disk).ok_or(Self::GONE)?;
        let is_free = |slot: &Slot| slot.running.is_none();
        let Some(index) = self.slots.iter().position(is_free) else {
            self.refused += 1;
            return Err(match self.slots.is_empty() {
                true => Self::NO_MEMORY,
                false => Self::BUSY,
            });
        };
        let running = Running {
            command,
            facts,
            reply,
        };
        let slot = &mut self.slots[index];
        slot.run(now, index, running, io);
        let used = self.slots.iter().filter(|slot| !is_free(slot)).count();
        self.high_water = self.high_water.max(used);
        Ok(())
    }

    /// Handles a completed disk request.
    pub fn on_done(&mut self, done: IoDone) {
        let index = done.request.tag.number as usize;
        let Some(slot) = self.slots.get_mut(index) else {
            self.completions_ignored += 1;
            return;
        };
        if let Some(buffer) = done.request.data {
            slot.buffer = Some(buffer);
        }
        match slot.running.take() {
            Some(running) => slot.complete(running, done.result),
            None => self.completions_ignored += 1,
        }
    }

    pub fn usage(&self) -> Usage {
        let is_used = |slot: &&Slot| slot.running.is_some();
        usage!(
            DISK_ERRANDS_MAX, used: self.slots.iter().filter(is_used).count(),
            high_water: self.high_water, refused: self.refused
        )
    }

    pub const fn completions_ignored(&self) -> u64 {
        self.completions_ignored
    }
}

impl Slot {
    fn complete(&self, running: Running, result: Result<(), IoError>) {
        let (_, _, sectors) = running.command.action.request();
        let bytes = self.buffer.as_ref().map_or(&[][..], Buffer::bytes);
        let read = sectors.min(SECTORS_MAX) as usize * SECTOR_BYTES;
        running.reply.send(RawDiskResult {
            command: running.command,
            facts: running.facts,
            result,
            bytes: bytes[..read.min(bytes.len())].into(),
        });
    }

    fn run(&mut self, now: Instant, index: usize, running: Running, io: &mut dyn SubmitIo) {
        if let Some(bytes) = running.command.action.bytes()
            && let Some(buffer) = &mut self.buffer
        {
            buffer.bytes_mut().fill(0);
            buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        }
        let mut request = request(index, &running.command);
        if matches!(
            request.operation,
            DiskOperation::Read | DiskOperation::Write
        ) {
            if !(1..=SECTORS_MAX).contains(&request.sectors) {
                let error = IoError::Disk(DiskError::OutOfRange {
                    sector: request.sector,
                });
                self.complete(running, Err(error));
                return;
            }
            request.data = self.buffer.take();
        }
        match io.submit(now, request) {
            Ok(()) => self.running = Some(running),
            Err((error, request)) => {
                self.buffer = request.data.or(self.buffer.take());
                self.complete(running, Err(error));
            }
        }
    }
}

/// Builds the disk request for the command in slot `index`, without its buffer.
fn request(index: usize, command: &RawDiskCommand) -> IoRequest {
    let (operation, sector, sectors) = command.action.request();
    IoRequest {
        disk: command.disk,
        tag: IoTag {
            owner: match command.action {
                RawDiskAction::Update { .. } => IoOwner::Update,
                _ => IoOwner::Raw(command.action.permission()),
            },
            number: index as u64,
        },
        operation,
        sector,
        sectors,
        data: None,
        priority: IoPriority::DEFAULT,
        deadline: None,
        tenant: Tenant::KERNEL,
    }
}

impl RawDiskResult {
    /// Returns the data read.
    pub fn into_bytes(self) -> Result<Box<[u8]>, Failure> {
        let failure = |error| Failure::new(format_args!("{}: {error}", self.facts.name));
        self.result.map_err(failure).map(|()| self.bytes)
    }

    pub fn report(&self, report: &mut Report) {
        match self.result {
            Ok(()) => self.command.action.report(&self.facts, &self.bytes, report),
            Err(error) => report.fail(format_args!("{}: {error}", self.facts.name)),
        }
    }
}
