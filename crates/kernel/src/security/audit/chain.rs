//! The hash chain: the newest entries, and the hash before them.

use super::entry::{AuditEntry, ChainLink};
use super::verify::{ChainSource, LinkedEntry};
use alloc::collections::VecDeque;
use rayos_base::digest::Digest;

#[derive(Clone, Copy, Debug)]
pub struct SealedEntry {
    pub entry: AuditEntry,
    pub hash: Digest,
}

/// Never grows beyond its initial capacity.
pub struct AuditChain {
    pub(super) entries: VecDeque<SealedEntry>,
    capacity: usize,
    base: ChainLink,
    head: ChainLink,
}

impl AuditChain {
    /// A chain that keeps `capacity` entries.
    pub fn with_capacity(capacity: usize, boot: &[u8]) -> Self {
        let genesis = ChainLink::genesis(boot);
        Self {
            entries: VecDeque::with_capacity(capacity),
            capacity,
            base: genesis,
            head: genesis,
        }
    }

    /// Appends an entry; returns the evicted entry, if any.
    pub fn push(&mut self, entry: AuditEntry) -> Option<AuditEntry> {
        let evicted = match self.entries.len() == self.capacity {
            true => self.entries.pop_front(),
            false => None,
        };
        if let Some(evicted) = &evicted {
            self.base = ChainLink::after(&evicted.entry, evicted.hash);
        }
        let hash = entry.chain_hash(&self.head.hash);
        self.head = ChainLink::after(&entry, hash);
        self.entries.push_back(SealedEntry { entry, hash });
        evicted.map(|evicted| evicted.entry)
    }

    /// The point before the oldest entry in the ring.
    pub const fn base(&self) -> ChainLink {
        self.base
    }

    /// The point after the newest entry.
    pub const fn head(&self) -> ChainLink {
        self.head
    }

    /// Oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &SealedEntry> + ExactSizeIterator {
        self.entries.iter()
    }

    /// Entries from `number` on, oldest first.
    pub fn iter_from(&self, number: u64) -> impl DoubleEndedIterator<Item = &SealedEntry> {
        let start = number.saturating_sub(self.base.entries);
        let start = usize::try_from(start).unwrap_or(usize::MAX);
        self.entries.range(start.min(self.entries.len())..)
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Recomputes the hashes from `index` onwards.
    pub(super) fn seal_from(&mut self, index: usize) {
        let before = index
            .checked_sub(1)
            .and_then(|index| self.entries.get(index));
        let mut hash = before.map_or(self.base.hash, |sealed| sealed.hash);
        for sealed in self.entries.iter_mut().skip(index) {
            hash = sealed.entry.chain_hash(&hash);
            sealed.hash = hash;
        }
        self.head.hash = hash;
    }

    /// The hash after `entries` entries; `None` if it has left the ring.
    pub fn hash_at(&self, entries: u64) -> Option<&Digest> {
        let index = entries.checked_sub(self.base.entries)?;
        match index {
            0 => Some(&self.base.hash),
            _ => Some(&self.entries.get(usize::try_from(index - 1).ok()?)?.hash),
        }
    }
}

impl ChainSource for AuditChain {
    fn base(&self) -> ChainLink {
        self.base
    }

    fn head(&self) -> ChainLink {
        self.head
    }

    fn entry(&self, index: usize) -> Option<LinkedEntry<'_>> {
        let sealed = self.entries.get(index)?;
        Some(LinkedEntry {
            entry: &sealed.entry,
            hash: &sealed.hash,
            previous: None,
        })
    }
}
