//! Closing and reopening a log.

use crate::LogError;
use crate::area::LogCursor;
use crate::in_flight::InFlightBatches;
use crate::machine::{Log, LogState};
use crate::recovery::LogRecovery;
use crate::superblock::Superblock;
use crate::superblock_writer::SuperblockWriter;
use crate::truncation::Truncation;
use rayos_base::buffer::Buffer;

impl Log {
    /// Releases the log's buffers. No I/O may be in flight (`is_idle`). Unwritten records, which were never
    /// acknowledged, are lost.
    pub fn close(mut self, release: &mut dyn FnMut(Buffer)) {
        invariant!(self.is_idle(), "a log is closed while a disk writes it");
        self.reclaim_buffers();
        while let Some(buffer) = self.buffers.pop() {
            release(buffer);
        }
        self.block.take().into_iter().for_each(release);
    }

    /// Whether the log has failed, possibly only temporarily.
    pub const fn has_failed(&self) -> bool {
        matches!(self.state, LogState::Failed(_))
    }

    /// Whether reopening could help. An active reader must see the failure first.
    pub fn may_reopen(&self) -> bool {
        let is_recoverable = match self.state {
            LogState::Failed(LogError::Disk(_)) => true,
            // A truncation found damage; the next recovery determines what is lost.
            LogState::Failed(LogError::Damaged) => {
                self.superblock_writer.is_idle() && !self.needs_seal
            }
            _ => false,
        };
        is_recoverable && self.is_idle() && self.reader.is_none()
    }

    /// Runs recovery again, reusing the buffers. Records that were not durable are lost; durable ones must be found
    /// again. With `is_strict`, an unreadable sector fails the log instead of counting as empty.
    pub fn reopen(&mut self, is_strict: bool) {
        if !self.may_reopen() {
            return;
        }
        if self.recovery.is_none() {
            self.known_durable = Some((self.superblock.identity, self.synced.number));
        }
        self.reclaim_buffers();
        let blank = Superblock::fresh(0, &self.area);
        self.superblock = blank;
        self.persisted = blank;
        self.next = LogCursor::FIRST;
        self.synced = LogCursor::FIRST;
        self.in_flight = InFlightBatches::default();
        self.superblock_writer = SuperblockWriter::new();
        self.truncate_after = None;
        self.index.clear();
        self.needs_seal = false;
        self.is_strict = is_strict;
        self.counters.reopened += 1;
        self.recovery = Some(LogRecovery::new());
        self.state = LogState::Recovering;
    }

    /// Reclaims all buffers that are not in flight.
    fn reclaim_buffers(&mut self) {
        if let Some(walk) = self.recovery.take().and_then(|it| it.walk) {
            self.release_walk(walk);
        }
        if let Some(walk) = self.truncation.take().and_then(Truncation::into_walk) {
            self.release_walk(walk);
        }
        if let Some(reader) = self.reader.take() {
            self.release_walk(reader.walk);
        }
        if let Some(walk) = self.survey.take() {
            self.release_walk(walk);
        }
        while let Some((_, copy)) = self.in_flight.take_next_copy() {
            self.release_buffer(copy.buffer);
        }
        let filling = self.filling.take();
        self.maybe_release_buffer(filling.map(|batch| batch.buffer));
    }
}
