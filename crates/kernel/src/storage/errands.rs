//! Runs commands on single sectors; each ends when its disk answers.
//!
//! Limits: `DISK_ERRANDS_MAX` at the same time, `DISK_ERRAND_BYTES` each.
//! Invariants: a buffer is with the disk or here; a command that was given up keeps its
//! place until the disk has returned the buffer.

use super::errand::{Errand, SECTORS_MAX, Wish};
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskFacts, DiskOperation, SECTOR_BYTES};
use rayos_base::failure::Failure;
use rayos_base::fixed::Vec;
use rayos_base::limits::{DISK_ERRAND_BYTES, DISK_ERRANDS_MAX};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Reply;
use rayos_base::report::Report;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_block::{IoDone, IoError, IoRequest, IoTag, Owner, Priority, Submit};

#[derive(Default)]
pub struct Errands {
    places: Vec<Place, DISK_ERRANDS_MAX>,
    high_water: usize,
    refused: u64,
    /// Answers that match no command.
    answers_ignored: u64,
}

struct Place {
    /// `None` while a disk has it.
    buffer: Option<Buffer>,
    running: Option<Running>,
}

struct Running {
    errand: Errand,
    facts: DiskFacts,
    reply: Reply<Served>,
}

/// A command that has ended.
pub struct Served {
    errand: Errand,
    facts: DiskFacts,
    result: Result<(), IoError>,
    /// What was read.
    bytes: Box<[u8]>,
}

impl Errands {
    pub const BUSY: &str = "too many disk commands are running; try again later";
    pub const GONE: &str = "the disk was unplugged; see disk list";
    pub const NO_MEMORY: &str = "no memory for disk commands; give the machine more";

    /// Adds the buffer of one more command; disks reach its memory.
    pub fn add_buffer(&mut self, buffer: Buffer) {
        invariant!(
            buffer.capacity() >= DISK_ERRAND_BYTES,
            "a buffer of {} bytes for disk commands",
            buffer.capacity()
        );
        let place = Place {
            buffer: Some(buffer),
            running: None,
        };
        // What is given beyond the capacity is not used.
        let _ = self.places.push(place);
    }

    /// Starts a command.
    pub fn start(
        &mut self,
        now: Instant,
        reply: Reply<Served>,
        errand: Errand,
        io: &mut dyn Submit,
    ) -> Result<(), &'static str> {
        let facts = io.facts(errand.disk).ok_or(Self::GONE)?;
        let is_free = |place: &Place| place.running.is_none();
        let Some(index) = self.places.iter().position(is_free) else {
            self.refused += 1;
            return Err(match self.places.is_empty() {
                true => Self::NO_MEMORY,
                false => Self::BUSY,
            });
        };
        let running = Running {
            errand,
            facts,
            reply,
        };
        let place = &mut self.places[index];
        place.run(now, index, running, io);
        let used = self.places.iter().filter(|place| !is_free(place)).count();
        self.high_water = self.high_water.max(used);
        Ok(())
    }

    /// A disk has answered.
    pub fn on_done(&mut self, done: IoDone) {
        let index = done.request.tag.number as usize;
        let Some(place) = self.places.get_mut(index) else {
            self.answers_ignored += 1;
            return;
        };
        if let Some(buffer) = done.request.data {
            place.buffer = Some(buffer);
        }
        match place.running.take() {
            Some(running) => place.end(running, done.result),
            None => self.answers_ignored += 1,
        }
    }

    pub fn usage(&self) -> Usage {
        let is_used = |place: &&Place| place.running.is_some();
        usage!(
            DISK_ERRANDS_MAX, used: self.places.iter().filter(is_used).count(),
            high_water: self.high_water, refused: self.refused
        )
    }

    pub const fn answers_ignored(&self) -> u64 {
        self.answers_ignored
    }
}

impl Place {
    fn end(&self, running: Running, result: Result<(), IoError>) {
        let (_, _, sectors) = running.errand.wish.request();
        let bytes = self.buffer.as_ref().map_or(&[][..], Buffer::bytes);
        let read = sectors.min(SECTORS_MAX) as usize * SECTOR_BYTES;
        running.reply.send(Served {
            errand: running.errand,
            facts: running.facts,
            result,
            bytes: bytes[..read.min(bytes.len())].into(),
        });
    }

    fn run(&mut self, now: Instant, index: usize, running: Running, io: &mut dyn Submit) {
        if let Some(bytes) = running.errand.wish.bytes()
            && let Some(buffer) = &mut self.buffer
        {
            buffer.bytes_mut().fill(0);
            buffer.bytes_mut()[..bytes.len()].copy_from_slice(bytes);
        }
        let mut request = request(index, &running.errand);
        if matches!(
            request.operation,
            DiskOperation::Read | DiskOperation::Write
        ) {
            if !(1..=SECTORS_MAX).contains(&request.sectors) {
                let error = IoError::Disk(DiskError::OutOfRange {
                    sector: request.sector,
                });
                self.end(running, Err(error));
                return;
            }
            request.data = self.buffer.take();
        }
        match io.submit(now, request) {
            Ok(()) => self.running = Some(running),
            Err((error, request)) => {
                self.buffer = request.data.or(self.buffer.take());
                self.end(running, Err(error));
            }
        }
    }
}

/// The disk request of the command in this place, without its buffer.
fn request(index: usize, errand: &Errand) -> IoRequest {
    let (operation, sector, sectors) = errand.wish.request();
    IoRequest {
        disk: errand.disk,
        tag: IoTag {
            owner: match errand.wish {
                Wish::Update { .. } => Owner::Update,
                _ => Owner::Errand(errand.wish.permission()),
            },
            number: index as u64,
        },
        operation,
        sector,
        sectors,
        data: None,
        priority: Priority::USUAL,
        deadline: None,
        tenant: Tenant::KERNEL,
    }
}

impl Served {
    /// What was read.
    pub fn into_bytes(self) -> Result<Box<[u8]>, Failure> {
        let failure = |error| Failure::new(format_args!("{}: {error}", self.facts.name));
        self.result.map_err(failure).map(|()| self.bytes)
    }

    pub fn report(&self, report: &mut Report) {
        match self.result {
            Ok(()) => self.errand.wish.report(&self.facts, &self.bytes, report),
            Err(error) => report.fail(format_args!("{}: {error}", self.facts.name)),
        }
    }
}
