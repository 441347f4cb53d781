//! A set of blocks, stored as ranges.

use alloc::collections::BTreeMap;
use core::ops::Range;

#[derive(Default)]
pub(super) struct RangeSet {
    /// The end of each range, by its start. Ranges neither overlap nor touch.
    ends: BTreeMap<u32, u32>,
    blocks: u32,
}

impl RangeSet {
    pub(super) const fn block_count(&self) -> u32 {
        self.blocks
    }

    pub(super) fn range_count(&self) -> usize {
        self.ends.len()
    }

    /// Iterates over the ranges that end after `block`, in ascending order.
    pub(super) fn iter_from(&self, block: u32) -> impl Iterator<Item = Range<u32>> {
        let before = self.ends.range(..block).next_back();
        let ranges = before.filter(|(_, end)| **end > block).into_iter();
        ranges
            .chain(self.ends.range(block..))
            .map(|(start, end)| *start..*end)
    }

    pub(super) fn overlapping(&self, range: Range<u32>) -> impl Iterator<Item = Range<u32>> {
        let ranges = self.iter_from(range.start);
        ranges.take_while(move |other| other.start < range.end)
    }

    pub(super) fn insert(&mut self, range: Range<u32>) {
        if range.is_empty() {
            return;
        }
        self.remove(range.clone());
        self.blocks += range.end - range.start;
        let end = self.ends.remove(&range.end).unwrap_or(range.end);
        match self.ends.range_mut(..range.start).next_back() {
            Some((_, before)) if *before == range.start => *before = end,
            _ => drop(self.ends.insert(range.start, end)),
        }
    }

    pub(super) fn remove(&mut self, range: Range<u32>) {
        while !range.is_empty()
            && let Some((&start, &end)) = self.ends.range(..range.end).next_back()
            && end > range.start
        {
            self.blocks -= end.min(range.end) - start.max(range.start);
            if start < range.start {
                self.ends.insert(start, range.start);
            } else {
                self.ends.remove(&start);
            };
            if end > range.end {
                self.ends.insert(range.end, end);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use std::collections::BTreeSet;
    use std::vec::Vec;

    #[test]
    fn a_range_set_matches_a_set_of_blocks() {
        let mut prng = Prng::new(1);
        let mut set = RangeSet::default();
        let mut model = BTreeSet::new();
        for _ in 0..2000 {
            let start = prng.below(60) as u32;
            let range = start..start + prng.below(9) as u32;
            if prng.one_in(2) {
                set.insert(range.clone());
                model.extend(range);
            } else {
                set.remove(range.clone());
                model.retain(|block| !range.contains(block));
            }
            let ranges: Vec<_> = set.iter_from(0).collect();
            assert!(ranges.is_sorted_by(|a, b| a.end < b.start));
            assert!(ranges.into_iter().flatten().eq(model.iter().copied()));
            assert_eq!(set.block_count() as usize, model.len());
        }
    }
}
