//! Truncation: deletes the newest records and starts a new epoch.

use crate::area::LogCursor;
use crate::machine::{Log, LogState};
use crate::requests::Walker;
use crate::walk::{ChainWalk, WalkLimit, WalkStep};
use crate::{LogError, Lsn};
use alloc::boxed::Box;
use rayos_base::time::Instant;
use rayos_block::SubmitIo;

pub(crate) enum Truncation {
    /// Searching for the batch that holds the last record to keep.
    Walking(Box<ChainWalk>, u64),
    /// Writing the new epoch to both superblocks; holds the last LSN to keep.
    Writing(u64),
}

impl Truncation {
    pub(crate) fn into_walk(self) -> Option<ChainWalk> {
        match self {
            Self::Walking(walk, _) => Some(*walk),
            Self::Writing(_) => None,
        }
    }

    pub(crate) const fn walk_mut(&mut self) -> Option<&mut ChainWalk> {
        match self {
            Self::Walking(walk, _) => Some(walk),
            Self::Writing(_) => None,
        }
    }
}

impl Log {
    /// Deletes all records after `keep_through`. Their LSNs are reused.
    pub fn truncate(&mut self, keep_through: Lsn) -> Result<(), LogError> {
        self.check_open()?;
        let keep = keep_through.0;
        let next = self.next_lsn().0;
        if keep >= next || keep + 1 < self.superblock.keep_from {
            return Err(LogError::OutOfRange);
        }
        if keep + 1 >= self.next.lsn {
            // Only unsent records are affected.
            if let Some(batch) = &mut self.filling {
                batch.truncate(keep);
            }
            return Ok(());
        }
        if let Some(batch) = self.filling.take() {
            self.release_buffer(batch.buffer);
        }
        self.next.lsn = keep + 1;
        self.truncate_after = Some(keep);
        if let Some(reader) = &mut self.reader {
            reader.on_truncate();
        }
        Ok(())
    }

    /// Whether truncated records may still be on the disk.
    pub const fn is_truncating(&self) -> bool {
        self.truncate_after.is_some()
    }

    /// Whether the truncation can advance without waiting for the disk.
    pub(crate) fn is_truncation_pending(&self) -> bool {
        match &self.truncation {
            None => self.can_begin_truncation(),
            Some(Truncation::Walking(walk, _)) => walk.can_advance(),
            Some(Truncation::Writing(_)) => false,
        }
    }

    /// Whether truncation can begin. It waits for in-flight batches, so that all batches before the new epoch are
    /// durable.
    fn can_begin_truncation(&self) -> bool {
        let is_quiet = self.in_flight.is_empty() && self.superblock_writer.is_idle();
        self.truncate_after.is_some()
            && self.truncation.is_none()
            && is_quiet
            && self.buffers.len() >= 2
    }

    pub(crate) fn step_truncation(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        if let Some(cut) = self.truncate_after.filter(|_| self.can_begin_truncation()) {
            self.begin_truncation(cut);
        }
        let rules = self.rules();
        let Some(Truncation::Walking(walk, keep)) = &mut self.truncation else {
            return;
        };
        // Failed reads are not retried.
        if let Some(error) = walk.error() {
            self.fail(LogError::Disk(error));
            return;
        }
        if !walk.is_waiting() {
            let lsn = *keep + 1;
            match walk.advance(&rules, &mut |_| {}, &mut |_, _| {}) {
                WalkStep::Read => {}
                WalkStep::Stopped(cursor) => return self.fork_at(LogCursor { lsn, ..cursor }),
                WalkStep::Broken(_) => return self.fail_damaged(),
            }
        }
        let requests = &mut self.requests;
        let block = &mut self.block;
        walk.step(now, &rules, Walker::Truncation, requests, block, io);
        let error = walk.error();
        self.fail_if(error);
    }

    /// Fails the log because acknowledged records are lost. A seal lets the next recovery detect and report the loss.
    fn fail_damaged(&mut self) {
        if let Some(Truncation::Walking(walk, _)) = self.truncation.take() {
            self.release_walk(Some(*walk));
        }
        self.fail(LogError::Damaged);
        self.needs_seal = true;
    }

    fn begin_truncation(&mut self, keep: u64) {
        let from = self.index.find(keep).unwrap_or(self.superblock.head);
        let stop = WalkLimit::Lsn {
            lsn: keep,
            number: self.next.number,
        };
        let walk = self.walk_from(from, stop);
        self.truncation = walk.map(|walk| Truncation::Walking(Box::new(walk), keep));
    }

    fn fork_at(&mut self, fork: LogCursor) {
        let keep = fork.lsn - 1;
        let before = self.truncation.replace(Truncation::Writing(keep));
        self.release_walk(before.and_then(Truncation::into_walk));
        // Keep `next.lsn`: another truncation may have been requested meanwhile.
        self.next = LogCursor {
            lsn: self.next.lsn,
            ..fork
        };
        self.synced = fork;
        self.index.drop_from(fork.number);
        self.superblock.begin_epoch(self.superblock.epoch + 1, fork);
        self.superblock_writer.begin(self.superblock, true);
    }

    pub(crate) fn on_truncation_written(&mut self) {
        let Some(Truncation::Writing(keep)) = self.truncation else {
            return;
        };
        self.truncation = None;
        self.counters.truncations += 1;
        if self.truncate_after == Some(keep) && self.state == LogState::Open {
            self.truncate_after = None;
        }
    }
}
