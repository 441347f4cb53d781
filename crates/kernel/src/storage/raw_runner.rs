//! Runs raw disk commands; each ends when its disk request completes.
//!
//! Limits: `DISK_COMMANDS_MAX` at the same time, `RAW_REQUEST_BYTES` each.
//! Invariants: a buffer is owned by either the disk or its slot; a cancelled command keeps its slot until the disk has
//! returned the buffer.

use crate::storage::limits::{DISK_COMMAND_BYTES, DISK_COMMANDS_MAX, RAW_REQUEST_BYTES};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation, SECTOR_BYTES};
use rayos_base::failure::Failure;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::time::Instant;
use rayos_block::{IoCompletion, IoError, IoMemory, IoRequest, SubmitIo};

/// Maximum number of sectors that one command reads or writes.
pub(crate) const SECTORS_MAX: u64 = (DISK_COMMAND_BYTES / SECTOR_BYTES) as u64;
pub(super) const REQUEST_SECTORS: u64 = (RAW_REQUEST_BYTES / SECTOR_BYTES) as u64;

/// The bytes that were read or written, or the disk's error.
pub(crate) type RawDiskResult = Result<Box<[u8]>, Failure>;

#[derive(Default)]
pub struct RawDiskRunner {
    slots: Vec<Slot>,
    high_water: usize,
    refused: u64,
}

struct Slot {
    /// The slot's buffer, or `None` while a disk is using it.
    buffer: Option<Buffer>,
    /// The running command's disk name and result channel, or `None` if no command is in flight.
    running: Option<(&'static str, Sender<RawDiskResult>)>,
}

impl RawDiskRunner {
    pub const BUSY_MESSAGE: &str = "too many disk commands are running; try again later";
    pub const NO_MEMORY_MESSAGE: &str = "no memory for disk commands; add memory to the machine";

    pub fn new(memory: &mut dyn IoMemory) -> Self {
        let buffers = (0..DISK_COMMANDS_MAX).filter_map(|_| memory.take_buffer(RAW_REQUEST_BYTES));
        let slots = buffers.map(|buffer| Slot {
            buffer: Some(buffer),
            running: None,
        });
        Self {
            slots: slots.collect(),
            ..Self::default()
        }
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.slots.is_empty() && self.slots.iter().all(|it| it.running.is_some())
    }

    pub(super) fn start(
        &mut self,
        now: Instant,
        reply: Sender<RawDiskResult>,
        mut request: IoRequest,
        bytes: &[u8],
        io: &mut dyn SubmitIo,
    ) -> Result<(), &'static str> {
        let facts = io
            .facts(request.disk)
            .ok_or(rayos_block::UNPLUGGED_MESSAGE)?;
        let is_free = |slot: &Slot| slot.running.is_none();
        let Some(index) = self.slots.iter().position(is_free) else {
            self.refused += 1;
            return Err(if self.slots.is_empty() {
                Self::NO_MEMORY_MESSAGE
            } else {
                Self::BUSY_MESSAGE
            });
        };

        let slot = &mut self.slots[index];
        slot.running = Some((facts.name, reply));
        request.tag.number = index as u64;
        if let DiskOperation::Read | DiskOperation::Write = request.operation {
            request.data = slot.buffer.take();
        }
        if let (DiskOperation::Write, Some(buffer)) = (request.operation, &mut request.data) {
            buffer.bytes_mut().fill(0);
            buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        }

        let sector = request.sector;
        let submitted =
            if request.data.is_none() || (1..=REQUEST_SECTORS).contains(&request.sectors) {
                io.submit(now, request)
            } else {
                Err((IoError::Disk(DiskError::OutOfRange { sector }), request))
            };
        if let Err((error, request)) = submitted {
            let result = Err(error);
            self.on_done(IoCompletion { request, result });
        }

        let used = self.slots.iter().filter(|slot| !is_free(slot)).count();
        self.high_water = self.high_water.max(used);
        Ok(())
    }

    /// Handles a completed disk request.
    pub fn on_done(&mut self, IoCompletion { request, result }: IoCompletion) {
        let slot = &mut self.slots[request.tag.number as usize];
        let (name, reply) = invariant!(some slot.running.take(), "a request completes once");
        reply.send(match (result, &request.data) {
            (Ok(()), Some(it)) => Ok(it.bytes()[..request.sectors as usize * SECTOR_BYTES].into()),
            (Ok(()), None) => Ok(Box::default()),
            (Err(error), _) => Err(format_args!("{name}: {error}").into()),
        });
        slot.buffer = request.data.or(slot.buffer.take());
    }

    pub fn usage(&self) -> Usage {
        let is_used = |slot: &&Slot| slot.running.is_some();
        usage!(
            DISK_COMMANDS_MAX, used: self.slots.iter().filter(is_used).count(),
            high_water: self.high_water, refused: self.refused
        )
    }
}
