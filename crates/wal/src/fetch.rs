//! Reads a run of sectors from one copy, and may write it to the other.

use crate::area::Area;
use crate::requests::{Ask, Job, Requests, Walker};
use crate::rules::Rules;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation, SECTOR_BYTES};
use rayos_base::time::Instant;
use rayos_block::{IoError, Submit};

pub struct Fetch {
    /// Here while the disk has it not.
    buffer: Option<Buffer>,
    run: Run,
    state: State,
    /// Is the other copy read if this one cannot be?
    may_switch: bool,
}

/// Sectors of one copy.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Run {
    pub copy: u64,
    pub position: u64,
    pub sectors: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Wanted,
    Asked,
    /// Sector by sector, from that one on.
    Patching(u64),
    PatchAsked(u64),
    Ready,
    /// What was read is written to the other copy.
    Copying,
    CopyAsked,
    Failed(IoError),
}

impl Fetch {
    pub fn new(buffer: Buffer) -> Self {
        Self {
            buffer: Some(buffer),
            run: Run::default(),
            state: State::Idle,
            may_switch: false,
        }
    }

    /// Requests as much as fits from that position on, from either copy.
    pub fn want(&mut self, rules: &Rules, position: u64, sectors_max: u64) {
        self.want_of(&rules.area, rules.first_copy(), position, sectors_max);
        self.may_switch = rules.area.copies > 1;
    }

    /// The same, from one copy only.
    pub fn want_of(&mut self, area: &Area, copy: u64, position: u64, sectors_max: u64) {
        self.run = Run {
            copy,
            position,
            sectors: area.batch_sectors.min(area.run(position)).min(sectors_max),
        };
        self.state = State::Wanted;
        self.may_switch = false;
    }

    /// The bytes from that position on, if they are there.
    pub fn bytes_at(&self, position: u64) -> Option<&[u8]> {
        let offset = position.checked_sub(self.run.position)?;
        let is_there = self.state == State::Ready && offset < self.run.sectors;
        let buffer = self.buffer.as_ref().filter(|_| is_there)?;
        let range = offset as usize * SECTOR_BYTES..self.run.sectors as usize * SECTOR_BYTES;
        buffer.bytes().get(range)
    }

    /// Writes what was read to the other copy.
    pub fn copy_over(&mut self) {
        self.state = State::Copying;
    }

    pub const fn run(&self) -> Run {
        self.run
    }

    /// The disk has nothing of it.
    pub const fn is_home(&self) -> bool {
        self.buffer.is_some() && !matches!(self.state, State::PatchAsked(_))
    }

    pub const fn error(&self) -> Option<IoError> {
        match self.state {
            State::Failed(error) => Some(error),
            _ => None,
        }
    }

    /// Could something be asked of the disk now?
    pub const fn is_pending(&self) -> bool {
        matches!(
            self.state,
            State::Wanted | State::Patching(_) | State::Copying
        )
    }

    pub fn into_buffer(self) -> Option<Buffer> {
        self.buffer
    }

    /// Asks the disk. `block` is a sector's buffer for what has to be read piece by piece.
    pub fn step(
        &mut self,
        now: Instant,
        area: &Area,
        whose: (Walker, usize),
        requests: &mut Requests,
        block: &mut Option<Buffer>,
        io: &mut dyn Submit,
    ) {
        let Run {
            copy,
            position,
            sectors,
        } = self.run;
        let whole = Ask::Chunk(whose.0, whose.1);
        let (ask, operation, sector, sectors) = match self.state {
            State::Wanted => (
                whole,
                DiskOperation::Read,
                area.sector(copy, position),
                sectors,
            ),
            State::Copying => (
                whole,
                DiskOperation::Write,
                area.sector(1 - copy, position),
                sectors,
            ),
            State::Patching(index) => {
                let sector = area.sector(copy, position + index);
                (Ask::Patch(whose.1), DiskOperation::Read, sector, 1)
            }
            _ => return,
        };
        let is_patch = matches!(self.state, State::Patching(_));
        let place = if is_patch { block } else { &mut self.buffer };
        let Some(data) = place.take() else {
            return;
        };
        let job = Job {
            ask,
            operation,
            sector,
            sectors,
            data: Some(data),
        };
        match requests.submit(now, io, job) {
            Ok(()) => {
                self.state = match self.state {
                    State::Patching(index) => State::PatchAsked(index),
                    State::Copying => State::CopyAsked,
                    _ => State::Asked,
                };
            }
            Err(refused) => {
                *place = refused.data;
                if let Some(error) = refused.error {
                    self.state = State::Failed(error);
                }
            }
        }
    }

    /// The request completed. If it failed, the other copy is read, or else each sector.
    pub fn on_done(&mut self, buffer: Option<Buffer>, result: Result<(), IoError>, patch: bool) {
        self.buffer = buffer.or(self.buffer.take());
        let is_written = self.state == State::CopyAsked;
        self.state = match result {
            Ok(()) if is_written => State::Idle,
            Ok(()) => State::Ready,
            // This place keeps one copy until the sector accepts writes again.
            Err(error) if is_written && is_of_a_sector(&error) => State::Idle,
            Err(error) if self.may_switch && is_of_a_sector(&error) => {
                self.run.copy = 1 - self.run.copy;
                self.may_switch = false;
                State::Wanted
            }
            Err(error) if patch && is_of_a_sector(&error) => State::Patching(0),
            Err(error) => State::Failed(error),
        };
    }

    /// A single sector was answered; says whether it could be read.
    pub fn on_patch(&mut self, sector: Option<&Buffer>, result: Result<(), IoError>) -> bool {
        let State::PatchAsked(index) = self.state else {
            return false;
        };
        let start = index as usize * SECTOR_BYTES;
        let place = self.buffer.as_mut().map(|buffer| buffer.bytes_mut());
        let place = place.and_then(|bytes| bytes.get_mut(start..start + SECTOR_BYTES));
        if let (Some(place), Some(sector)) = (place, sector) {
            match result {
                Ok(()) => place.copy_from_slice(&sector.bytes()[..SECTOR_BYTES]),
                Err(_) => place.fill(0),
            }
        }
        self.state = match result {
            Err(error) if !is_of_a_sector(&error) => State::Failed(error),
            _ if index + 1 == self.run.sectors => State::Ready,
            _ => State::Patching(index + 1),
        };
        result.is_ok()
    }
}

/// Other sectors may well be read.
pub fn is_of_a_sector(error: &IoError) -> bool {
    matches!(error, IoError::Disk(DiskError::Device { .. }))
}
