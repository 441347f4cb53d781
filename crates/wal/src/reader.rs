//! Reads old records back while the log is in use.
//!
//! A sparse index maps record numbers to batches. It has `LOG_INDEX_MAX` entries; when the index is full, every second
//! one is dropped.

use crate::area::LogCursor;
use crate::limits::LOG_INDEX_MAX;
use crate::machine::{Log, LogState};
use crate::recovery::LogDamage;
use crate::requests::Walker;
use crate::walk::{ChainRules, ChainWalk, WalkLimit, WalkStep};
use crate::{LogError, Lsn};
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_block::SubmitIo;

pub(crate) struct LogReader {
    pub walk: ChainWalk,
    from: u64,
    through: u64,
    end: Option<LogReadOutcome>,
}

/// How a read ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogReadOutcome {
    /// All durable records in the range were delivered. Holds the next LSN.
    Through(Lsn),
    /// The log was truncated during the read; delivered records may be invalid.
    Truncated,
    /// A checkpoint released the requested records.
    Compacted,
    /// Durable records are corrupt.
    Damaged(LogDamage),
    Failed(LogError),
}

impl LogReader {
    pub(crate) fn is_pending(&self) -> bool {
        self.end.is_none() && self.walk.is_pending()
    }

    pub(crate) fn on_truncate(&mut self) {
        self.end = self.end.or(Some(LogReadOutcome::Truncated));
    }
}

impl Log {
    /// Starts reading the durable records in a range. Call `poll_read` to receive them. Only one read can run at a
    /// time.
    pub fn start_read(&mut self, from: Lsn, through: Lsn) -> Result<(), LogError> {
        self.check_open()?;
        if from < self.first_lsn() || from > self.next_lsn() {
            return Err(LogError::OutOfRange);
        }
        if self.reader.is_some() {
            return Err(LogError::Reading);
        }
        // The walk takes two buffers. A third must remain for batches, so that writing can continue.
        if self.truncate_after.is_some() || self.buffers.len() < 3 {
            return Err(LogError::Busy);
        }
        let cursor = self.index.find(from.0).unwrap_or(self.superblock.head);
        let stop = WalkLimit::Lsn {
            lsn: through.0,
            number: self.synced.number,
        };
        let walk = self.walk_from(cursor, stop).ok_or(LogError::Busy)?;
        self.reader = Some(LogReader {
            walk,
            from: from.0,
            through: through.0,
            end: None,
        });
        Ok(())
    }

    /// Delivers the records read so far. Returns the outcome once the read has ended.
    pub fn poll_read(&mut self, visit: &mut dyn FnMut(Lsn, &[u8])) -> Option<LogReadOutcome> {
        let rules = self.rules();
        let head = self.persisted.head.position;
        let reader = self.reader.as_mut()?;

        if let Some(error) = reader.walk.error() {
            reader.end = reader
                .end
                .or(Some(LogReadOutcome::Failed(LogError::Disk(error))));
        }
        if let LogState::Failed(error) = self.state {
            reader.end = reader.end.or(Some(LogReadOutcome::Failed(error)));
        }

        if reader.end.is_none() && !reader.walk.is_waiting() {
            if reader.walk.reads_from() < head {
                reader.end = Some(LogReadOutcome::Compacted);
            } else {
                reader.advance(&rules, visit);
            }
        }

        let end = reader.end?;
        if !reader.walk.is_idle() {
            return None;
        }

        if let LogReadOutcome::Damaged(_) = end {
            self.counters.damaged_reads += 1;
        }
        if let Some(reader) = self.reader.take() {
            self.release_walk(Some(reader.walk));
        }
        Some(end)
    }

    /// Whether `start_read` can be called without having to retry.
    pub fn may_read(&self) -> bool {
        let is_ready =
            self.reader.is_none() && self.truncate_after.is_none() && self.buffers.len() >= 3;
        match self.state {
            LogState::Open => is_ready,
            LogState::Recovering => false,
            // There is nothing to wait for, because `start_read` returns the error immediately.
            LogState::Damaged(_) | LogState::Failed(_) => true,
        }
    }

    /// Whether `poll_read` has records or an outcome to deliver.
    pub fn is_read_ready(&self) -> bool {
        // No more I/O is issued once the read has ended or the log has failed.
        let has_failed = self.has_failed();
        self.reader.as_ref().is_some_and(|reader| {
            let is_over = has_failed || reader.end.is_some();
            reader.walk.is_idle() && (is_over || !reader.walk.is_pending())
        })
    }

    pub(crate) fn step_reader(&mut self, now: Instant, io: &mut dyn SubmitIo) {
        let rules = self.rules();
        let requests = &mut self.requests;
        let block = &mut self.block;
        if let Some(reader) = self.reader.as_mut().filter(|reader| reader.end.is_none()) {
            let walker = Walker::Reader;
            reader.walk.step(now, &rules, walker, requests, block, io);
        }
    }
}

impl LogReader {
    fn advance(&mut self, rules: &ChainRules, visit: &mut dyn FnMut(Lsn, &[u8])) {
        let from = self.from;
        let through = self.through;
        let mut next = from;
        let step = self.walk.advance(rules, &mut |_| {}, &mut |lsn, record| {
            if (from..=through).contains(&lsn.0) {
                next = lsn.0 + 1;
                visit(lsn, record);
            }
        });
        self.from = next;
        self.end = match step {
            WalkStep::Read => None,
            WalkStep::Stopped(_) => Some(LogReadOutcome::Through(Lsn(next))),
            WalkStep::Broken(broken) => {
                Some(LogReadOutcome::Damaged(broken.damage(&rules.area, 0)))
            }
        };
    }
}

pub(crate) struct LogIndex {
    /// The starts of the indexed batches, in log order.
    entries: Vec<LogCursor>,
    /// Distance between entries, in batches.
    stride: u64,
}

impl LogIndex {
    /// Allocates the full capacity up front.
    pub(crate) fn new() -> Result<Self, LogError> {
        let mut entries = Vec::new();
        entries
            .try_reserve_exact(LOG_INDEX_MAX)
            .map_err(|_| LogError::NoMemory)?;
        Ok(Self { entries, stride: 1 })
    }

    /// Records a batch written or recovered at the end of the log.
    pub(crate) fn push(&mut self, cursor: LogCursor) {
        let is_due = |last: &LogCursor| cursor.number >= last.number + self.stride;
        if !self.entries.last().is_none_or(is_due) {
            return;
        }
        if self.entries.len() == LOG_INDEX_MAX {
            self.stride *= 2;
            let mut is_retained = false;
            self.entries.retain(|_| {
                is_retained = !is_retained;
                is_retained
            });
        }
        self.entries.push(cursor);
    }

    /// The last indexed batch that starts at or before `lsn`.
    pub(crate) fn find(&self, lsn: u64) -> Option<LogCursor> {
        let end = self.entries.partition_point(|cursor| cursor.lsn <= lsn);
        self.entries.get(end.checked_sub(1)?).copied()
    }

    /// Removes the entries before batch `number`.
    pub(crate) fn drop_before(&mut self, number: u64) {
        let gone = self
            .entries
            .partition_point(|cursor| cursor.number < number);
        self.entries.drain(..gone);
        if self.entries.len() < LOG_INDEX_MAX / 4 && self.stride > 1 {
            self.stride /= 2;
        }
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.stride = 1;
    }

    /// Removes the entries from batch `number` on.
    pub(crate) fn drop_from(&mut self, number: u64) {
        let retained = self
            .entries
            .partition_point(|cursor| cursor.number < number);
        self.entries.truncate(retained);
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(number: u64) -> LogCursor {
        LogCursor {
            number,
            position: number * 3,
            lsn: number * 10,
            link: 0,
        }
    }

    #[test]
    fn find_returns_a_nearby_batch_at_or_before_the_record() {
        let mut index = LogIndex::new().expect("there is memory");
        let count = 10 * LOG_INDEX_MAX as u64;
        (1..=count).for_each(|number| index.push(cursor(number)));
        assert!(index.entries.len() <= LOG_INDEX_MAX);
        for lsn in 10..count * 10 {
            let found = index.find(lsn).expect("the first is always kept");
            assert!(found.lsn <= lsn && found.number + 2 * index.stride > lsn / 10);
        }
        assert_eq!(index.find(9), None);
        index.drop_before(count);
        index.drop_from(count);
        assert!(index.entries.is_empty());
    }
}
