//! The cache of a file system: lines of several sectors.
//!
//! Limits: `FILE_LINES_MAX` of `FILE_LINE_BYTES`; the one not used for longest makes room.
//! Invariants: a buffer is here or with the disk; what comes back from a disk that was
//! unmounted meanwhile is not believed.

use crate::Sector;
use rayos_base::buffer::Buffer;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::fixed::Vec;
use rayos_base::limits::{FILE_LINE_BYTES, FILE_LINES_MAX};

/// Sectors of a line.
pub const LINE_SECTORS: u64 = (FILE_LINE_BYTES / SECTOR_BYTES) as u64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Empty,
    /// The disk has its buffer.
    Loading(u64),
    /// The disk has its buffer, and nobody wants what it will bring.
    Abandoned,
    Valid(u64),
}

struct Line {
    buffer: Option<Buffer>,
    state: State,
    used_at: u64,
}

#[derive(Default)]
pub struct SectorCache {
    lines: Vec<Line, FILE_LINES_MAX>,
    uses: u64,
    pub hits: u64,
    pub misses: u64,
}

impl SectorCache {
    pub fn add_buffer(&mut self, buffer: Buffer) {
        let line = Line {
            buffer: Some(buffer),
            state: State::Empty,
            used_at: 0,
        };
        // What is given beyond the capacity is not used.
        let _ = self.lines.push(line);
    }

    pub fn is_full(&self) -> bool {
        self.lines.is_full()
    }

    pub fn used(&self) -> usize {
        let lines = self.lines.iter();
        lines.filter(|line| line.state != State::Empty).count()
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        for line in self.lines.iter_mut() {
            line.state = match line.state {
                State::Loading(_) | State::Abandoned => State::Abandoned,
                State::Valid(_) | State::Empty => State::Empty,
            };
        }
    }

    pub fn is_loading(&self) -> bool {
        let mut lines = self.lines.iter();
        lines.any(|line| matches!(line.state, State::Loading(_)))
    }

    pub fn is_loading_sector(&self, sector: u64) -> bool {
        let number = sector / LINE_SECTORS;
        let mut lines = self.lines.iter();
        lines.any(|line| line.state == State::Loading(number))
    }

    /// A sector of each line that is worth reading ahead, if the lines before this sector were read.
    pub fn read_ahead(&self, sector: u64, end: u64) -> impl Iterator<Item = u64> + use<> {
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

    /// A sector, when it is here.
    pub fn sector(&mut self, sector: u64) -> Option<&Sector> {
        let number = sector / LINE_SECTORS;
        let mut lines = self.lines.iter_mut();
        let line = lines.find(|line| line.state == State::Valid(number));
        let Some(line) = line else {
            self.misses += 1;
            return None;
        };
        self.hits += 1;
        self.uses += 1;
        line.used_at = self.uses;
        let at = (sector % LINE_SECTORS) as usize * SECTOR_BYTES;
        line.buffer.as_ref()?.bytes()[at..].first_chunk()
    }

    /// Gives a buffer away for the line of a sector, unless all are on their way. `give`
    /// hands it back when the disk does not take it.
    pub fn load(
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
        let Some(buffer) = line.buffer.take() else {
            return;
        };
        line.state = match submit(slot, buffer) {
            Ok(()) => State::Loading(sector / LINE_SECTORS),
            Err(buffer) => {
                line.buffer = buffer;
                State::Empty
            }
        };
    }

    /// The disk has brought a line, or not; answers the line if somebody may want it.
    pub fn on_loaded(&mut self, slot: usize, buffer: Buffer, is_read: bool) -> Option<u64> {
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

    /// What was written to the disk is so here, too.
    pub fn on_written(&mut self, sector: u64, bytes: &Sector) {
        let number = sector / LINE_SECTORS;
        let mut lines = self.lines.iter_mut();
        let line = lines.find(|line| line.state == State::Valid(number));
        if let Some(buffer) = line.and_then(|line| line.buffer.as_mut()) {
            let at = (sector % LINE_SECTORS) as usize * SECTOR_BYTES;
            buffer.bytes_mut()[at..at + SECTOR_BYTES].copy_from_slice(bytes);
        }
    }
}
