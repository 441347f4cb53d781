//! Reads a run of sectors from one copy, and may write it to the other.

use crate::area::LogGeometry;
use crate::requests::{LogIo, LogIoPurpose, LogRequests, Walker};
use crate::walk::ChainRules;
use rayos_base::buffer::Buffer;
use rayos_base::disk::DiskOperation::{Read, Write};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::time::Instant;
use rayos_block::{IoError, SubmitIo};

pub(crate) struct SectorFetch {
    /// The read buffer, or `None` while a disk request holds it.
    buffer: Option<Buffer>,
    run: SectorRun,
    state: State,
    /// Whether a failed read falls back to the other copy.
    may_fail_over: bool,
}

/// Identifies one of the two `SectorFetch`es that each walk has.
pub(crate) struct FetchId {
    pub walker: Walker,
    pub index: usize,
}

/// A range of sectors in one copy.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct SectorRun {
    pub copy: u64,
    pub position: u64,
    pub sectors: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Queued,
    Submitted,
    /// The run is being read one sector at a time. Holds the index of the next sector.
    Salvaging(u64),
    SalvageSubmitted(u64),
    Ready,
    /// The data is to be written to the other copy.
    Copying,
    CopySubmitted,
    Failed(IoError),
}

impl SectorFetch {
    pub(crate) fn new(buffer: Buffer) -> Self {
        Self {
            buffer: Some(buffer),
            run: SectorRun::default(),
            state: State::Idle,
            may_fail_over: false,
        }
    }

    /// Requests the data at `position` from either copy. Reads no more than fits in the buffer.
    pub(crate) fn request(&mut self, rules: &ChainRules, position: u64, sectors_max: u64) {
        self.request_from(&rules.area, rules.first_copy(), position, sectors_max);
        self.may_fail_over = true;
    }

    /// Like `request`, but from one copy only.
    pub(crate) fn request_from(
        &mut self,
        area: &LogGeometry,
        copy: u64,
        position: u64,
        sectors_max: u64,
    ) {
        self.run = SectorRun {
            copy,
            position,
            sectors: area
                .batch_sectors
                .min(area.sectors_to_end(position))
                .min(sectors_max),
        };
        self.state = State::Queued;
        self.may_fail_over = false;
    }

    /// The bytes from `position` on, if they are buffered.
    pub(crate) fn bytes_at(&self, position: u64) -> Option<&[u8]> {
        let offset = position.checked_sub(self.run.position)?;
        let is_there = self.state == State::Ready && offset < self.run.sectors;
        let buffer = self.buffer.as_ref().filter(|_| is_there)?;
        let range = offset as usize * SECTOR_BYTES..self.run.sectors as usize * SECTOR_BYTES;
        buffer.bytes().get(range)
    }

    /// Writes the buffered data to the other copy.
    pub(crate) fn copy_over(&mut self) {
        self.state = State::Copying;
    }

    pub(crate) const fn run(&self) -> SectorRun {
        self.run
    }

    /// Whether no request is in flight.
    pub(crate) const fn is_idle(&self) -> bool {
        self.buffer.is_some() && !matches!(self.state, State::SalvageSubmitted(_))
    }

    pub(crate) const fn error(&self) -> Option<IoError> {
        match self.state {
            State::Failed(error) => Some(error),
            _ => None,
        }
    }

    /// Whether a request is ready to be submitted.
    pub(crate) const fn is_pending(&self) -> bool {
        matches!(
            self.state,
            State::Queued | State::Salvaging(_) | State::Copying
        )
    }

    pub(crate) fn into_buffer(self) -> Option<Buffer> {
        self.buffer
    }

    /// Submits the next request. `block` is the buffer for single-sector reads.
    pub(crate) fn step(
        &mut self,
        now: Instant,
        area: &LogGeometry,
        owner: FetchId,
        requests: &mut LogRequests,
        block: &mut Option<Buffer>,
        io: &mut dyn SubmitIo,
    ) {
        let SectorRun {
            copy,
            position,
            sectors,
        } = self.run;
        let whole = LogIoPurpose::Chunk(owner.walker, owner.index);
        let salvage = LogIoPurpose::Salvage(owner.index);
        let (purpose, operation, sector, sectors) = match self.state {
            State::Queued => (whole, Read, area.sector(copy, position), sectors),
            State::Copying => (whole, Write, area.sector(1 - copy, position), sectors),
            State::Salvaging(index) => (salvage, Read, area.sector(copy, position + index), 1),
            _ => return,
        };

        let is_salvage = matches!(self.state, State::Salvaging(_));
        let target = if is_salvage { block } else { &mut self.buffer };
        if target.is_none() {
            return;
        }

        let job = LogIo {
            purpose,
            operation,
            sector,
            sectors,
        };
        self.state = match (requests.submit(now, io, job, target), self.state) {
            (Ok(true), State::Salvaging(index)) => State::SalvageSubmitted(index),
            (Ok(true), State::Copying) => State::CopySubmitted,
            (Ok(true), _) => State::Submitted,
            (Ok(false), state) => state,
            (Err(error), _) => State::Failed(error),
        };
    }

    /// Handles a completed request. A failed read is retried on the other copy, or else sector by sector.
    pub(crate) fn on_done(
        &mut self,
        buffer: Option<Buffer>,
        result: Result<(), IoError>,
        may_salvage: bool,
    ) {
        self.buffer = buffer.or(self.buffer.take());
        let is_written = self.state == State::CopySubmitted;
        self.state = match result {
            Ok(()) if is_written => State::Idle,
            Ok(()) => State::Ready,
            // Ignore a failure to write the repair. Only one copy then holds the data until the sector is writable
            // again.
            Err(error) if is_written && error.is_medium_error() => State::Idle,
            Err(error) if self.may_fail_over && error.is_medium_error() => {
                self.run.copy = 1 - self.run.copy;
                self.may_fail_over = false;
                State::Queued
            }
            Err(error) if may_salvage && error.is_medium_error() => State::Salvaging(0),
            Err(error) => State::Failed(error),
        };
    }

    /// Handles a single-sector read. Returns whether it succeeded.
    pub(crate) fn on_sector_read(
        &mut self,
        sector: Option<&Buffer>,
        result: Result<(), IoError>,
    ) -> bool {
        let State::SalvageSubmitted(index) = self.state else {
            return false;
        };
        let start = index as usize * SECTOR_BYTES;
        let target = self.buffer.as_mut().map(|buffer| buffer.bytes_mut());
        let target = target.and_then(|bytes| bytes.get_mut(start..start + SECTOR_BYTES));
        if let (Some(target), Some(sector)) = (target, sector) {
            match result {
                Ok(()) => target.copy_from_slice(&sector.bytes()[..SECTOR_BYTES]),
                Err(_) => target.fill(0),
            }
        }
        self.state = match result {
            Err(error) if !error.is_medium_error() => State::Failed(error),
            _ if index + 1 == self.run.sectors => State::Ready,
            _ => State::Salvaging(index + 1),
        };
        result.is_ok()
    }
}
