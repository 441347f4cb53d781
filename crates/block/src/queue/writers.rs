//! The writers that a flush covers: each owner, and each log separately.

use crate::{IoOwner, IoTag};

/// A set of writers. All logs share one owner, but each must see errors separately; the top byte of the tag number
/// identifies the log.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct WriterSet {
    /// One bit for each owner other than the logs.
    owners: u64,
    /// A bit for each log.
    logs: [u64; 4],
}

impl WriterSet {
    pub(crate) const NONE: Self = Self {
        owners: 0,
        logs: [0; 4],
    };

    pub(crate) const fn of(tag: IoTag) -> Self {
        let mut it = Self::NONE;
        match tag.owner {
            IoOwner::Log => {
                let log = (tag.number >> 56) as usize;
                it.logs[log / 64] = 1 << (log % 64);
            }
            owner => it.owners = 1 << owner.index(),
        }
        it
    }

    pub(crate) fn add(&mut self, others: Self) {
        self.owners |= others.owners;
        let logs = self.logs.iter_mut().zip(others.logs);
        logs.for_each(|(own, others)| *own |= others);
    }

    pub(crate) fn remove(&mut self, others: Self) {
        self.owners &= !others.owners;
        let logs = self.logs.iter_mut().zip(others.logs);
        logs.for_each(|(own, others)| *own &= !others);
    }

    pub(crate) fn has(&self, tag: IoTag) -> bool {
        let mut both = Self::of(tag);
        both.remove(*self);
        both == Self::NONE
    }

    /// Returns the set and leaves it empty.
    pub(crate) const fn take(&mut self) -> Self {
        core::mem::replace(self, Self::NONE)
    }
}
