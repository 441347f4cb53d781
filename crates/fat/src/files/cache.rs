//! The file system's cache, in which each line holds several sectors.
//!
//! Limits: `FILE_LINES_MAX` lines of `FILE_LINE_BYTES`; the least recently used line is evicted.
//! Invariants: a buffer is owned by either the cache or the disk; reads that complete after an unmount are discarded.

use crate::Sector;
use crate::limits::{FILE_LINE_BYTES, FILE_LINES_MAX};
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Vec;

/// Sectors per cache line.
pub(crate) const LINE_SECTORS: u64 = (FILE_LINE_BYTES / SECTOR_BYTES) as u64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Empty,
    /// A read is in flight.
    Loading(u64),
    /// A read is in flight, and its data will be discarded.
    Abandoned,
    Valid(u64),
}

struct Line {
    buffer: Option<Buffer>,
    state: State,
    used_at: u64,
}

#[derive(Default)]
pub(crate) struct SectorCache {
    lines: Vec<Line, FILE_LINES_MAX>,
    uses: u64,
}

impl SectorCache {
    pub(crate) fn add_buffer(&mut self, buffer: Buffer) {
        let line = Line {
            buffer: Some(buffer),
            state: State::Empty,
            used_at: 0,
        };
        // Buffers beyond the capacity are not used.
        let _ = self.lines.push(line);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.lines.is_full()
    }

    pub(crate) fn used(&self) -> usize {
        let lines = self.lines.iter();
        lines.filter(|line| line.state != State::Empty).count()
    }

    /// Invalidates all lines.
    pub(crate) fn clear(&mut self) {
        for line in self.lines.iter_mut() {
            line.state = match line.state {
                State::Loading(_) | State::Abandoned => State::Abandoned,
                State::Valid(_) | State::Empty => State::Empty,
            };
        }
    }

    pub(crate) fn is_loading(&self) -> bool {
        let mut lines = self.lines.iter();
        lines.any(|line| matches!(line.state, State::Loading(_)))
    }

    pub(crate) fn is_loading_sector(&self, sector: u64) -> bool {
        let number = sector / LINE_SECTORS;
        let mut lines = self.lines.iter();
        lines.any(|line| line.state == State::Loading(number))
    }

    /// Returns the first sector of each line to read ahead. Returns nothing unless the access looks sequential.
    pub(crate) fn read_ahead(&self, sector: u64, end: u64) -> impl Iterator<Item = u64> + use<> {
        let number = sector / LINE_SECTORS;
        let holds = |number| {
            self.lines
                .iter()
                .any(|line| line.state == State::Valid(number))
        };
        let is_sequential = (1..=2).all(|back| holds(number.wrapping_sub(back)));
        let ahead = (number + 1..end / LINE_SECTORS).take(FILE_LINES_MAX / 2 - 1);
        let count = ahead
            .clone()
            .take_while(|it| is_sequential && !holds(*it))
            .count();
        ahead.take(count).map(|number| number * LINE_SECTORS)
    }

    /// Returns a sector if it is cached.
    pub(crate) fn sector(&mut self, sector: u64) -> Option<&Sector> {
        let number = sector / LINE_SECTORS;
        let mut lines = self.lines.iter_mut();
        let line = lines.find(|line| line.state == State::Valid(number))?;
        self.uses += 1;
        line.used_at = self.uses;
        let at = (sector % LINE_SECTORS) as usize * SECTOR_BYTES;
        line.buffer.as_ref()?.bytes()[at..].first_chunk()
    }

    /// Evicts a line and passes its buffer to `submit` to load `sector`. Does nothing if all buffers are in flight. On
    /// failure, `submit` returns the buffer.
    pub(crate) fn load(
        &mut self,
        sector: u64,
        submit: impl FnOnce(usize, Buffer) -> Result<(), Option<Buffer>>,
    ) {
        let idle = self.lines.iter_mut().enumerate();
        let idle = idle.filter(|(_, line)| line.buffer.is_some());
        let oldest = idle.min_by_key(|(_, line)| match line.state {
            State::Empty => 0,
            _ => line.used_at,
        });
        let Some((slot, line)) = oldest else {
            return;
        };
        let buffer = invariant!(some line.buffer.take(), "the line is idle");
        line.state = match submit(slot, buffer) {
            Ok(()) => State::Loading(sector / LINE_SECTORS),
            Err(buffer) => {
                line.buffer = buffer;
                State::Empty
            }
        };
    }

    /// Completes a load, successful or not; returns the line number unless the load was abandoned.
    pub(crate) fn on_loaded(&mut self, slot: usize, buffer: Buffer, is_read: bool) -> Option<u64> {
        let line = self.lines.get_mut(slot)?;
        line.buffer = Some(buffer);
        match core::mem::replace(&mut line.state, State::Empty) {
            State::Loading(number) => {
                if is_read {
                    self.uses += 1;
                    line.used_at = self.uses;
                    line.state = State::Valid(number);
                }
                Some(number)
            }
            State::Abandoned => None,
            state @ (State::Empty | State::Valid(_)) => {
                line.state = state;
                None
            }
        }
    }

    /// Updates the cached copy of a written sector.
    pub(crate) fn on_written(&mut self, sector: u64, bytes: &Sector) {
        let number = sector / LINE_SECTORS;
        let mut lines = self.lines.iter_mut();
        let line = lines.find(|line| line.state == State::Valid(number));
        if let Some(buffer) = line.and_then(|line| line.buffer.as_mut()) {
            let at = (sector % LINE_SECTORS) as usize * SECTOR_BYTES;
            buffer.bytes_mut()[at..at + SECTOR_BYTES].copy_from_slice(bytes);
        }
    }
}
