//! What is on a disk, and may therefore be promised to others.

use crate::Index;
use rayos_wal::{Durable, Lsn};

/// Votes, confirmations and a leader's own copy count only as this type, and the only ways to
/// one are a token of the log and the word of a peer that had such a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Persisted<T>(T);

impl<T: Copy> Persisted<T> {
    /// `None` as long as a power cut could take the record with the value.
    pub fn prove(value: T, record: Lsn, durable: Durable) -> Option<Self> {
        durable.covers(record).then_some(Self(value))
    }

    /// What a peer says of its own disk.
    pub(crate) const fn reported(value: T) -> Self {
        Self(value)
    }

    pub const fn get(self) -> T {
        self.0
    }
}

impl Persisted<Index> {
    /// If entries through one index are there, so are those through an earlier one.
    pub fn at_most(self, index: Index) -> Self {
        Self(self.0.min(index))
    }
}
