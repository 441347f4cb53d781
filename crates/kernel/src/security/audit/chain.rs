//! The hash chain: the newest entries, and the hash before them.

use super::entry::{Entry, Link};
use super::verify::{Kept, Linked};
use alloc::collections::VecDeque;
use rayos_base::digest::Digest;
use rayos_base::limits::AUDIT_ENTRIES_MAX;

#[derive(Clone, Copy, Debug)]
pub struct Sealed {
    pub entry: Entry,
    pub hash: Digest,
}

/// Never grows beyond its initial capacity.
pub struct Chain {
    pub(super) kept: VecDeque<Sealed>,
    capacity: usize,
    base: Link,
    head: Link,
}

impl Chain {
    pub fn new(boot: &[u8]) -> Self {
        Self::of_entries(AUDIT_ENTRIES_MAX, boot)
    }

    /// A chain that keeps `capacity` entries.
    pub fn of_entries(capacity: usize, boot: &[u8]) -> Self {
        let genesis = Link::genesis(boot);
        Self {
            kept: VecDeque::with_capacity(capacity),
            capacity,
            base: genesis,
            head: genesis,
        }
    }

    /// Replaces the genesis hash while the chain is empty.
    pub fn begin(&mut self, boot: &[u8]) {
        invariant!(self.head.entries == 0, "a chain with entries begins anew");
        self.base = Link::genesis(boot);
        self.head = self.base;
    }

    /// Adds the next entry; returns the one that was dropped for it.
    pub fn push(&mut self, entry: Entry) -> Option<Entry> {
        let left = match self.kept.len() == self.capacity {
            true => self.kept.pop_front(),
            false => None,
        };
        if let Some(left) = &left {
            self.base = Link::behind(&left.entry, left.hash);
        }
        let hash = entry.hash_behind(&self.head.hash);
        self.head = Link::behind(&entry, hash);
        self.kept.push_back(Sealed { entry, hash });
        left.map(|left| left.entry)
    }

    /// The point before the oldest entry in the ring.
    pub const fn base(&self) -> Link {
        self.base
    }

    /// The point after the newest entry.
    pub const fn head(&self) -> Link {
        self.head
    }

    /// Oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Sealed> + ExactSizeIterator {
        self.kept.iter()
    }

    /// Entries from `number` on, oldest first.
    pub fn iter_from(&self, number: u64) -> impl DoubleEndedIterator<Item = &Sealed> {
        let start = number.saturating_sub(self.base.entries);
        let start = usize::try_from(start).unwrap_or(usize::MAX);
        self.kept.range(start.min(self.kept.len())..)
    }

    pub fn len(&self) -> usize {
        self.kept.len()
    }

    pub fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Computes the hashes again, from that place on.
    pub(super) fn seal_from(&mut self, index: usize) {
        let before = index.checked_sub(1).and_then(|index| self.kept.get(index));
        let mut hash = before.map_or(self.base.hash, |sealed| sealed.hash);
        for sealed in self.kept.iter_mut().skip(index) {
            hash = sealed.entry.hash_behind(&hash);
            sealed.hash = hash;
        }
        self.head.hash = hash;
    }

    /// The hash after `entries` entries; `None` if it has left the ring.
    pub fn hash_at(&self, entries: u64) -> Option<&Digest> {
        let index = entries.checked_sub(self.base.entries)?;
        match index {
            0 => Some(&self.base.hash),
            _ => Some(&self.kept.get(usize::try_from(index - 1).ok()?)?.hash),
        }
    }
}

impl Kept for Chain {
    fn base(&self) -> Link {
        self.base
    }

    fn head(&self) -> Link {
        self.head
    }

    fn entry(&self, index: usize) -> Option<Linked<'_>> {
        let sealed = self.kept.get(index)?;
        Some(Linked {
            entry: &sealed.entry,
            hash: &sealed.hash,
            previous: None,
        })
    }
}
