//! The turns of a work that only read: listings and files.
//!
//! What is shown goes into the answer piece by piece: whenever the buffer is full the work
//! waits until the answer has taken it.

use super::{Ground, Phase, Work};
use crate::files::listing;
use crate::files::wish::Act;
use crate::{Item, Reading, Stop};
use rayos_base::digest::Hasher;
use rayos_base::disk::SECTOR_BYTES;

/// Pieces of a file or entries that one turn takes.
pub const PIECES_A_TURN: usize = 64;
/// The largest piece: a sector of a file, or an entry with the longest name.
pub const PIECE_BYTES_MAX: usize = 1024;

impl Work {
    /// Does its answer come piece by piece?
    pub const fn is_shown(&self) -> bool {
        matches!(self.wish.act, Act::List | Act::Show | Act::Send)
    }

    /// Has it as much as fits, so that the answer has to take it first?
    pub const fn is_full(&self) -> bool {
        self.buffer.capacity() - self.filled < PIECE_BYTES_MAX
    }

    /// The answer has taken so many bytes.
    pub fn on_shown(&mut self, bytes: usize) {
        self.buffer.bytes_mut().copy_within(bytes..self.filled, 0);
        self.filled -= bytes;
        self.has_shown = true;
    }

    /// Nobody wants to see more of it.
    pub fn stop_showing(&mut self) {
        self.phase = Phase::Ended;
        self.filled = 0;
    }

    /// What was shown is not true any more, and comes again.
    pub const fn take_void(&mut self) -> bool {
        core::mem::replace(&mut self.is_void, false)
    }

    pub(super) const fn begin_showing(&mut self) {
        self.filled = 0;
        self.is_void = self.has_shown;
        self.has_shown = false;
    }

    /// Notes an entry that is to be shown.
    pub(super) fn keep(&mut self, item: &Item) {
        if let Some(end) = listing::push(self.buffer.bytes_mut(), self.filled, item) {
            self.filled = end;
        }
    }

    /// Whoever reads a large file reads on where only others have changed: until the next
    /// turn nobody can have replaced it twice, with the old clusters in use again.
    pub(super) fn begin_reading(&mut self, item: &Item) -> Phase {
        let paused = self.paused.take();
        if let Some(reading) = paused.filter(|reading| reading.is_of(item)) {
            return Phase::Reading(reading);
        }
        self.begin_showing();
        self.hasher = Hasher::default();
        self.size = u64::from(item.size);
        Phase::Reading(Reading::new(item.first, item.size))
    }

    pub(super) fn list(&mut self, ground: &mut Ground<'_>) -> Result<(), Stop> {
        for _ in 0..PIECES_A_TURN {
            let is_full = self.is_full();
            let Phase::Listing(walk) = &mut self.phase else {
                return Ok(());
            };
            if is_full {
                return Ok(());
            }
            match walk.next(ground.sectors, ground.geometry)? {
                Some(item) => self.keep(&item),
                None => self.phase = Phase::Ended,
            }
        }
        Ok(())
    }

    pub(super) fn read(&mut self, ground: &mut Ground<'_>) -> Result<(), Stop> {
        for _ in 0..PIECES_A_TURN {
            let Phase::Reading(reading) = &mut self.phase else {
                return Ok(());
            };
            let (buffer, filled) = (&mut self.buffer, &mut self.filled);
            let (is_sum, hasher) = (self.wish.act == Act::Sum, &mut self.hasher);
            let has_room = is_sum || *filled + SECTOR_BYTES <= buffer.capacity();
            let has_more = (has_room || reading.is_at_end())
                && reading.next(ground.sectors, ground.geometry, &mut |piece| {
                    if is_sum {
                        return hasher.update(piece);
                    }
                    let room = &mut buffer.bytes_mut()[*filled..];
                    let count = room.len().min(piece.len());
                    room[..count].copy_from_slice(&piece[..count]);
                    *filled += count;
                })?;
            if has_more {
                continue;
            }
            let is_done = reading.is_done();
            match self.wish.act {
                Act::Copy { .. } => self.begin_writing(),
                // The answer takes it first.
                Act::Show | Act::Send if !is_done => {}
                _ => self.phase = Phase::Ended,
            }
            return Ok(());
        }
        Ok(())
    }
}
