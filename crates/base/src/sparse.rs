//! A table whose entries take memory only once they are changed.

use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

/// A sparse table in which unmodified entries read as a shared blank value. Indexes must be below 65,535.
#[derive(Default)]
pub struct SparseTable<T> {
    /// Maps each index to the position of its entry in `entries`.
    slots: Vec<u16>,
    entries: Vec<T>,
    blank: T,
}

const ABSENT: u16 = u16::MAX;

impl<T> SparseTable<T> {
    pub const fn new(blank: T) -> Self {
        Self {
            slots: Vec::new(),
            entries: Vec::new(),
            blank,
        }
    }

    /// Returns the entry at `index`, or `None` if it has never been modified.
    pub fn get(&self, index: usize) -> Option<&T> {
        self.entries.get(usize::from(*self.slots.get(index)?))
    }

    /// The entries that were changed, in the order of their first change.
    pub fn modified_entries(&self) -> &[T] {
        &self.entries
    }

    pub fn modified_entries_mut(&mut self) -> &mut [T] {
        &mut self.entries
    }
}

impl<T: Clone> SparseTable<T> {
    #[cold]
    fn add(&mut self, index: usize) -> u16 {
        self.slots.resize(self.slots.len().max(index + 1), ABSENT);
        self.slots[index] = self.entries.len() as u16;
        self.entries.push(self.blank.clone());
        self.slots[index]
    }
}

impl<T> Index<usize> for SparseTable<T> {
    type Output = T;

    fn index(&self, index: usize) -> &T {
        self.get(index).unwrap_or(&self.blank)
    }
}

impl<T: Clone> IndexMut<usize> for SparseTable<T> {
    fn index_mut(&mut self, index: usize) -> &mut T {
        let slot = match self.slots.get(index) {
            None | Some(&ABSENT) => self.add(index),
            Some(slot) => *slot,
        };
        &mut self.entries[usize::from(slot)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_entries_are_stored() {
        let mut table = SparseTable::new(7);
        table[200] += 1;
        table[3] += 2;
        table[200] += 3;
        assert_eq!([0, 3, 200, 999].map(|index| table[index]), [7, 9, 11, 7]);
        assert_eq!(table.modified_entries(), [11, 9]);
    }
}
