//! Proof that a value is durable and may be promised to other nodes.

use crate::Index;
use rayos_wal::{Durable, Lsn};

/// A value that is known to be durable. Votes, acknowledgements and the leader's own copy count only when wrapped in
/// this type. Creating one requires a `Durable` token, or a report from a peer that had such a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Persisted<T>(T);

impl<T: Copy> Persisted<T> {
    /// Marks `value` as durable. Returns `None` while a power cut could still lose `record`.
    pub fn if_durable(value: T, record: Lsn, durable: Durable) -> Option<Self> {
        durable.covers(record).then_some(Self(value))
    }

    /// A value that a peer reports as durable on its disk.
    pub(crate) const fn reported(value: T) -> Self {
        Self(value)
    }

    pub const fn get(self) -> T {
        self.0
    }
}

impl Persisted<Index> {
    /// Caps the value at `index`. This is safe because any prefix of a durable log is durable.
    pub(crate) fn at_most(self, index: Index) -> Self {
        Self(self.0.min(index))
    }
}
