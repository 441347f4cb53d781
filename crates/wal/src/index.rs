//! A sparse index from record numbers to batches.
//!
//! Limits: `LOG_INDEX_MAX` entries; when the index is full, every second one is dropped.

use crate::LogError;
use crate::area::LogCursor;
use crate::limits::LOG_INDEX_MAX;
use alloc::vec::Vec;

pub(crate) struct LogIndex {
    /// In log order.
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
