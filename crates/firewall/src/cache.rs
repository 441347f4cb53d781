//! A small hash table: 64 buckets of 4 slots, each holding its whole key.
//!
//! Invariant: lookups compare the full key; the hash only selects the bucket.

use crate::tuple::SeededHash;
use alloc::vec::Vec;

const BUCKETS: usize = 64;
const SLOTS: usize = 4;

pub(crate) struct Cache<K, V> {
    /// `BUCKETS * SLOTS` entries; frequently used ones move to the front of their bucket.
    slots: Vec<Option<(K, V)>>,
    used: usize,
}

impl<K: PartialEq + Copy, V: Copy> Cache<K, V> {
    pub(crate) fn new() -> Self {
        Self {
            slots: (0..BUCKETS * SLOTS).map(|_| None).collect(),
            used: 0,
        }
    }

    pub(crate) fn get(&mut self, hash: SeededHash, key: &K) -> Option<V> {
        let bucket = self.bucket(hash);
        let position = find(bucket, key)?;
        let value = bucket[position].as_ref()?.1;
        // Move the entry forward by only one position, so that rarely used keys do not displace frequently used keys.
        if position > 0 {
            bucket.swap(position, position - 1);
        }
        Some(value)
    }

    /// Inserts a new key into a free slot, or replaces the least used entry of the bucket.
    pub(crate) fn put(&mut self, hash: SeededHash, key: K, value: V) {
        let bucket = self.bucket(hash);
        let free = bucket.iter().position(Option::is_none);
        let is_new = free.is_some();
        bucket[free.unwrap_or(SLOTS - 1)] = Some((key, value));
        self.used += usize::from(is_new);
    }

    /// Like `put`, but never evicts. Returns whether the key was inserted.
    pub(crate) fn put_if_free(&mut self, hash: SeededHash, key: K, value: V) -> bool {
        let has_free_slot = self.bucket(hash).iter().any(Option::is_none);
        if has_free_slot {
            self.put(hash, key, value);
        }
        has_free_slot
    }

    pub(crate) fn clear(&mut self) {
        if self.used > 0 {
            self.slots.fill(None);
            self.used = 0;
        }
    }

    /// Returns the number of slots in use.
    pub(crate) const fn used(&self) -> usize {
        self.used
    }

    fn bucket(&mut self, hash: SeededHash) -> &mut [Option<(K, V)>] {
        let start = hash.bucket(BUCKETS) * SLOTS;
        &mut self.slots[start..start + SLOTS]
    }
}

fn find<K: PartialEq, V>(bucket: &[Option<(K, V)>], key: &K) -> Option<usize> {
    let is_match = |slot: &Option<(K, V)>| slot.as_ref().is_some_and(|(own, _)| own == key);
    bucket.iter().position(is_match)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colliding_keys_stay_distinct_and_hot_keys_survive() {
        let mut table: Cache<u32, u32> = Cache::new();
        let hash = SeededHash::new(7);
        for key in 0..SLOTS as u32 {
            assert!(table.put_if_free(hash, key, key * 10));
        }
        assert!(!table.put_if_free(hash, 99, 0));
        assert_eq!(table.get(hash, &99), None);
        for key in 0..SLOTS as u32 {
            assert_eq!(table.get(hash, &key), Some(key * 10));
        }
        for _ in 0..SLOTS {
            assert_eq!(table.get(hash, &2), Some(20));
        }
        for cold_key in 100..200 {
            table.put(hash, cold_key, 0);
            assert_eq!(table.get(hash, &2), Some(20));
        }
        assert_eq!(table.used(), SLOTS);
        table.clear();
        assert_eq!((table.get(hash, &2), table.used()), (None, 0));
    }
}
