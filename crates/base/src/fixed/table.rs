//! A list of at most `N` items that tracks its usage for `limits`.

use super::Full;
use crate::metric::Usage;
use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};

/// A bounded list that allocates its full capacity from the heap up front.
#[derive(Debug)]
pub struct Table<T, const N: usize> {
    items: Vec<T>,
    high_water: usize,
    refused: u64,
}

impl<T, const N: usize> Table<T, N> {
    /// Returns an error and counts the refusal if there is no room for another item.
    pub fn check_capacity(&mut self) -> Result<(), Full> {
        if self.is_full() {
            self.refused += 1;
            return Err(Full);
        }
        Ok(())
    }

    pub fn push(&mut self, item: T) -> Result<(), Full> {
        self.check_capacity()?;
        self.items.push(item);
        self.high_water = self.high_water.max(self.len());
        Ok(())
    }

    /// Adds an item; a full table first evicts the item with the smallest key.
    pub fn push_evicting<K: Ord>(&mut self, item: T, key: impl Fn(&T) -> K) {
        let smallest = self.iter().enumerate().min_by_key(|(_, item)| key(item));
        if let Some((index, _)) = smallest.filter(|_| self.is_full()) {
            self.items.remove(index);
        }
        let pushed = self.push(item);
        crate::invariant!(pushed.is_ok(), "a table without capacity");
    }

    /// Removes the item at `index`, preserving order.
    pub fn remove(&mut self, index: usize) -> Option<T> {
        (index < self.len()).then(|| self.items.remove(index))
    }

    pub fn retain(&mut self, keep: impl FnMut(&T) -> bool) {
        self.items.retain(keep);
    }

    pub fn clear(&mut self) {
        self.items.clear();
    }

    pub fn is_full(&self) -> bool {
        self.len() >= N
    }

    /// Returns the table's usage. `name` is the name of the capacity `N` in `limits!`.
    pub fn usage(&self, name: &'static str) -> Usage {
        self.occupancy(name).refused(self.refused)
    }

    /// Like `usage`, for a table that never rejects items or whose rejections are counted elsewhere.
    pub fn occupancy(&self, name: &'static str) -> Usage {
        Usage::of(name, N)
            .used(self.len() as u64)
            .high_water(self.high_water as u64)
    }
}

impl<T, const N: usize> Default for Table<T, N> {
    fn default() -> Self {
        Self {
            items: Vec::with_capacity(N),
            high_water: 0,
            refused: 0,
        }
    }
}

impl<T, const N: usize> Deref for Table<T, N> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.items
    }
}

impl<T, const N: usize> DerefMut for Table<T, N> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_the_high_water_mark_and_rejections() {
        let mut table: Table<u8, 2> = Table::default();
        assert_eq!((table.push(1), table.push(2)), (Ok(()), Ok(())));
        assert_eq!((table.push(3), table.remove(0)), (Err(Full), Some(1)));
        let usage = Usage::of("N", 2).used(1).high_water(2);
        assert_eq!(table.usage("N"), usage.refused(1));
        assert_eq!(table.occupancy("N"), usage);
    }

    #[test]
    fn evicts_the_smallest_item_only_when_full() {
        let mut table: Table<u8, 2> = Table::default();
        for item in [5, 4, 3] {
            table.push_evicting(item, |item| *item);
        }
        assert_eq!(&table[..], &[5, 3]);
    }
}
