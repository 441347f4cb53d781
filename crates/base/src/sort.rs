//! A stable sort that is compiled once, for code that seldom runs.
//!
//! Each call of the standard library's sorts compiles the whole algorithm again, which is thousands of lines of
//! LLVM IR. These methods sort indices through a `dyn` comparison instead, and then move the items. They allocate and
//! are slower, so hot paths and code that must not allocate use the standard library.

use alloc::vec::Vec;
use core::cmp::Ordering;

/// The counterparts of `sort`, `sort_by` and `sort_by_key`.
pub trait IndirectSort<T> {
    fn sort_indirect_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn sort_indirect_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.sort_indirect_by(|left, right| key(left).cmp(&key(right)));
    }

    fn sort_indirect(&mut self)
    where
        T: Ord,
    {
        self.sort_indirect_by(T::cmp);
    }
}

impl<T> IndirectSort<T> for [T] {
    fn sort_indirect_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let order = sorted_indices(self.len(), &mut |left, right| {
            compare(&self[left], &self[right])
        });
        permute(order, &mut |left, right| self.swap(left, right));
    }
}

#[inline(never)]
fn sorted_indices(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|&left, &right| compare(left, right));
    order
}

/// Moves the item at `order[index]` to `index`, one cycle of the permutation at a time.
#[inline(never)]
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut index = start;
        while order[index] != start {
            let source = order[index];
            swap(index, source);
            order[index] = index;
            index = source;
        }
        order[index] = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;

    #[test]
    fn items_are_sorted_and_equal_ones_keep_their_order() {
        let mut prng = Prng::new(1);
        for len in 0..200 {
            let mut items: Vec<_> = (0..len).map(|index| (prng.below(16), index)).collect();
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0);
            items.sort_indirect_by_key(|item| item.0);
            assert_eq!(items, expected);
        }
    }
}
