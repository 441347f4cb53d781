//! An in-memory log for host tests, with the same guarantees as `Log`.

use crate::{Durable, Lsn};
use std::collections::VecDeque;
use std::vec::Vec;

/// A model of the log, used to test higher layers where simulating a disk would be too slow.
#[derive(Clone, Debug, Default)]
pub struct LogModel {
    records: VecDeque<Vec<u8>>,
    /// The number of records that checkpoints have released.
    dropped: u64,
    durable: u64,
}

impl LogModel {
    pub fn append(&mut self, record: &[u8]) -> Lsn {
        self.records.push_back(record.to_vec());
        self.last_lsn()
    }

    pub fn last_lsn(&self) -> Lsn {
        Lsn(self.dropped + self.records.len() as u64)
    }

    /// Makes the records up to and including `through` durable.
    pub fn flush(&mut self, through: Lsn) {
        self.durable = self.durable.max(through.0.min(self.last_lsn().0));
    }

    pub const fn durable(&self) -> Durable {
        Durable {
            through: self.durable,
        }
    }

    pub fn checkpoint(&mut self, keep_from: Lsn) {
        while self.dropped + 1 < keep_from.0 && self.records.pop_front().is_some() {
            self.dropped += 1;
        }
    }

    /// Simulates a crash that loses the unflushed records after `survivor`.
    pub fn crash(&mut self, survivor: Lsn) {
        let retained = survivor.0.max(self.durable) - self.dropped;
        self.records.truncate(retained as usize);
        self.durable = self.last_lsn().0;
    }

    /// Drops the last `count` records even if they are durable, like a disk that ignores flushes.
    pub fn lose_tail(&mut self, count: u64) {
        let retained = self.records.len().saturating_sub(count as usize);
        self.records.truncate(retained);
        self.durable = self.last_lsn().0;
    }

    pub fn records(&self) -> impl Iterator<Item = (Lsn, &[u8])> {
        let numbers = (self.dropped + 1..).map(Lsn);
        numbers.zip(self.records.iter().map(Vec::as_slice))
    }
}
