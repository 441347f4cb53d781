//! Small inline vectors that spill into pooled memory when needed.
//!
//! The pool is allocated once. If it is empty, a vector stays inline and its owner tracks less detail.

use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};
use rayos_base::fixed::{Full, Vec as FixedVec};

/// A pool of empty vectors of equal capacity.
pub(crate) struct VecPool<T>(Vec<Vec<T>>);

impl<T> VecPool<T> {
    pub(crate) fn new(lists: usize, capacity: usize) -> Self {
        let lists = (0..lists).map(|_| Vec::with_capacity(capacity));
        Self(lists.collect())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn take(&mut self) -> Option<Vec<T>> {
        self.0.pop()
    }

    /// Puts a vector back into the pool, unless its capacity is zero.
    pub(crate) fn release(&mut self, mut list: Vec<T>) {
        if list.capacity() > 0 {
            list.clear();
            self.0.push(list);
        }
    }

    #[cfg(test)]
    pub(crate) const fn count(&self) -> usize {
        self.0.len()
    }
}

pub(crate) struct SpillVec<T, const FEW: usize> {
    inline: FixedVec<T, FEW>,
    /// The vector borrowed from the pool. It has no capacity while the items are inline.
    spilled: Vec<T>,
}

impl<T, const FEW: usize> Default for SpillVec<T, FEW> {
    fn default() -> Self {
        Self {
            inline: FixedVec::new(),
            spilled: Vec::new(),
        }
    }
}

impl<T: Copy, const FEW: usize> SpillVec<T, FEW> {
    const fn is_spilled(&self) -> bool {
        self.spilled.capacity() > 0
    }

    pub(crate) const fn capacity(&self) -> usize {
        if self.is_spilled() {
            self.spilled.capacity()
        } else {
            FEW
        }
    }

    /// Moves inline items into a pooled vector, if one is available.
    pub(crate) fn spill(&mut self, pool: &mut VecPool<T>) {
        if !self.is_spilled()
            && let Some(spilled) = pool.take()
        {
            self.spilled = spilled;
            self.spilled.extend_from_slice(&self.inline);
            self.inline.clear();
        }
    }

    /// Clears the vector and returns borrowed memory.
    pub(crate) fn release(&mut self, pool: &mut VecPool<T>) {
        self.inline.clear();
        pool.release(core::mem::take(&mut self.spilled));
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() >= self.capacity()
    }

    pub(crate) fn push(&mut self, item: T) -> Result<(), Full> {
        self.insert(self.len(), item)
    }

    pub(crate) fn insert(&mut self, index: usize, item: T) -> Result<(), Full> {
        if self.is_full() {
            return Err(Full);
        }
        if self.is_spilled() {
            self.spilled.insert(index, item);
        } else {
            self.inline.insert(index, item)?;
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, index: usize) {
        if self.is_spilled() {
            _ = self.spilled.remove(index);
        } else {
            _ = self.inline.remove(index);
        }
    }

    pub(crate) fn drop_first(&mut self, count: usize) {
        let length = self.len() - count;
        self.copy_within(count.., 0);
        if self.is_spilled() {
            self.spilled.truncate(length)
        } else {
            self.inline.truncate(length)
        }
    }
}

impl<T, const FEW: usize> Deref for SpillVec<T, FEW> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self.spilled.capacity() {
            0 => &self.inline,
            _ => &self.spilled,
        }
    }
}

impl<T, const FEW: usize> DerefMut for SpillVec<T, FEW> {
    fn deref_mut(&mut self) -> &mut [T] {
        match self.spilled.capacity() {
            0 => &mut self.inline,
            _ => &mut self.spilled,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spilling_raises_the_capacity_and_keeps_the_items() {
        let mut pool = VecPool::new(1, 8);
        let mut list = SpillVec::<u8, 2>::default();
        let mut other = SpillVec::<u8, 2>::default();
        assert_eq!((list.push(2), list.insert(0, 1)), (Ok(()), Ok(())));
        assert_eq!(list.push(3), Err(Full));
        list.spill(&mut pool);
        other.spill(&mut pool);
        assert_eq!((list.capacity(), other.capacity()), (8, 2));
        for item in 3..=8 {
            assert_eq!(list.push(item), Ok(()));
        }
        assert_eq!(list.push(9), Err(Full));
        list.remove(1);
        list.drop_first(2);
        assert_eq!(list[..], [4, 5, 6, 7, 8]);
        list.release(&mut pool);
        other.release(&mut pool);
        assert!(list.is_empty() && pool.count() == 1);
    }
}
