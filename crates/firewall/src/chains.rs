//! Hash buckets that link the slots of a table.
//!
//! All operations except walking a bucket take constant time.

use crate::tuple::SeededHash;
use alloc::vec::Vec;

/// The null slot index.
pub(crate) const NONE: u16 = u16::MAX;

/// A chained hash table: the first slot of each bucket, and the successor of each slot.
pub(crate) struct Buckets {
    first: Vec<u16>,
    next: Vec<u16>,
}

impl Buckets {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            first: alloc::vec![NONE; slots],
            next: alloc::vec![NONE; slots],
        }
    }

    /// The first slot in the bucket of `hash` that satisfies `is_match`.
    pub(crate) fn find(&self, hash: SeededHash, is_match: impl Fn(usize) -> bool) -> Option<u16> {
        let mut slot = self.first[hash.bucket(self.first.len())];
        while slot != NONE && !is_match(usize::from(slot)) {
            slot = self.next[usize::from(slot)];
        }
        (slot != NONE).then_some(slot)
    }

    pub(crate) fn insert(&mut self, hash: SeededHash, slot: u16) {
        let bucket = hash.bucket(self.first.len());
        self.next[usize::from(slot)] = core::mem::replace(&mut self.first[bucket], slot);
    }

    pub(crate) fn remove(&mut self, hash: SeededHash, slot: u16) {
        let bucket = hash.bucket(self.first.len());
        let next = self.next[usize::from(slot)];
        if self.first[bucket] == slot {
            self.first[bucket] = next;
            return;
        }
        let mut current = self.first[bucket];
        while current != NONE && self.next[usize::from(current)] != slot {
            current = self.next[usize::from(current)];
        }
        invariant!(current != NONE, "a slot is not in the bucket of its hash");
        self.next[usize::from(current)] = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_leaves_the_rest_of_a_bucket_intact() {
        let mut buckets = Buckets::new(8);
        // All in the same bucket.
        let hash = SeededHash::new(3);
        for slot in 0..8 {
            buckets.insert(hash, slot);
        }
        for removed in [3, 0, 7, 4] {
            buckets.remove(hash, removed);
            assert_eq!(
                buckets.find(hash, |slot| slot == usize::from(removed)),
                None
            );
        }
        for slot in [1, 2, 5, 6] {
            let found = buckets.find(hash, |other| other == usize::from(slot));
            assert_eq!(found, Some(slot));
        }
    }
}
