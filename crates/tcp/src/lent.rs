//! Lists that are short in place and long only while they have to be.
//!
//! The memory of long lists is taken once and lent. Without any left a list stays short,
//! and its owner lives with a coarser picture.

use alloc::vec::Vec;
use core::ops::{Deref, DerefMut};
use rayos_base::fixed::{Full, Vec as Short};

/// Memory for long lists: empty, each with the same capacity.
pub struct Shelf<T>(Vec<Vec<T>>);

impl<T> Shelf<T> {
    pub fn new(lists: usize, capacity: usize) -> Self {
        let lists = (0..lists).map(|_| Vec::with_capacity(capacity));
        Self(lists.collect())
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take(&mut self) -> Option<Vec<T>> {
        self.0.pop()
    }

    /// A list that was never lent has no memory to give back.
    pub fn give_back(&mut self, mut list: Vec<T>) {
        if list.capacity() > 0 {
            list.clear();
            self.0.push(list);
        }
    }

    #[cfg(test)]
    pub const fn count(&self) -> usize {
        self.0.len()
    }
}

pub struct LentVec<T, const FEW: usize> {
    few: Short<T, FEW>,
    /// Without capacity while the list is short.
    many: Vec<T>,
}

impl<T, const FEW: usize> Default for LentVec<T, FEW> {
    fn default() -> Self {
        Self {
            few: Short::new(),
            many: Vec::new(),
        }
    }
}

impl<T: Copy, const FEW: usize> LentVec<T, FEW> {
    const fn is_long(&self) -> bool {
        self.many.capacity() > 0
    }

    pub const fn capacity(&self) -> usize {
        match self.is_long() {
            true => self.many.capacity(),
            false => FEW,
        }
    }

    /// Makes it long, if it is not and there is memory.
    pub fn lengthen(&mut self, shelf: &mut Shelf<T>) {
        if !self.is_long()
            && let Some(many) = shelf.take()
        {
            self.many = many;
            self.many.extend_from_slice(&self.few);
            self.few.clear();
        }
    }

    /// Empties it and gives the memory back.
    pub fn give_back(&mut self, shelf: &mut Shelf<T>) {
        self.few.clear();
        shelf.give_back(core::mem::take(&mut self.many));
    }

    pub fn is_full(&self) -> bool {
        self.len() >= self.capacity()
    }

    pub fn push(&mut self, item: T) -> Result<(), Full> {
        self.insert(self.len(), item)
    }

    pub fn insert(&mut self, index: usize, item: T) -> Result<(), Full> {
        if self.is_full() {
            return Err(Full);
        }
        match self.is_long() {
            true => self.many.insert(index, item),
            false => self.few.insert(index, item)?,
        }
        Ok(())
    }

    pub fn remove(&mut self, index: usize) {
        match self.is_long() {
            true => {
                self.many.remove(index);
            }
            false => {
                self.few.remove(index);
            }
        }
    }

    pub fn drop_first(&mut self, count: usize) {
        let length = self.len() - count;
        self.copy_within(count.., 0);
        match self.is_long() {
            true => self.many.truncate(length),
            false => self.few.truncate(length),
        }
    }
}

impl<T, const FEW: usize> Deref for LentVec<T, FEW> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self.many.capacity() {
            0 => &self.few,
            _ => &self.many,
        }
    }
}

impl<T, const FEW: usize> DerefMut for LentVec<T, FEW> {
    fn deref_mut(&mut self) -> &mut [T] {
        match self.many.capacity() {
            0 => &mut self.few,
            _ => &mut self.many,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_long_while_memory_is_lent_and_keeps_its_items() {
        let mut shelf = Shelf::new(1, 8);
        let (mut list, mut other) = (LentVec::<u8, 2>::default(), LentVec::<u8, 2>::default());
        assert_eq!((list.push(2), list.insert(0, 1)), (Ok(()), Ok(())));
        assert_eq!(list.push(3), Err(Full));
        list.lengthen(&mut shelf);
        other.lengthen(&mut shelf);
        assert_eq!((list.capacity(), other.capacity()), (8, 2));
        for item in 3..=8 {
            assert_eq!(list.push(item), Ok(()));
        }
        assert_eq!(list.push(9), Err(Full));
        list.remove(1);
        list.drop_first(2);
        assert_eq!(list[..], [4, 5, 6, 7, 8]);
        list.give_back(&mut shelf);
        other.give_back(&mut shelf);
        assert!(list.is_empty() && shelf.count() == 1);
    }
}
