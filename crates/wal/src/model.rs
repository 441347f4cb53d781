//! A log in memory that makes the promises of the real one, for the host only.

use crate::{Durable, Lsn};
use std::collections::VecDeque;
use std::vec::Vec;

/// Subsystems above are tried with it where a whole disk would be too slow.
#[derive(Clone, Debug, Default)]
pub struct LogModel {
    records: VecDeque<Vec<u8>>,
    /// How many were given up.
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

    /// From now on, a crash takes nothing of what was appended through that record.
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

    /// Loses the records behind `survivor`, as far as they were not flushed.
    pub fn crash(&mut self, survivor: Lsn) {
        let retained = survivor.0.max(self.durable) - self.dropped;
        self.records.truncate(retained as usize);
        self.durable = self.last_lsn().0;
    }

    pub fn records(&self) -> impl Iterator<Item = (Lsn, &[u8])> {
        let numbers = (self.dropped + 1..).map(Lsn);
        numbers.zip(self.records.iter().map(Vec::as_slice))
    }
}
