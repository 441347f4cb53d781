//! A sorted set, whose members are ordered by score and then by name.

use super::table::{QuotaSize, Table};
use super::value::shrink;
use crate::entry::{TREE_WORK, WorkBudget};
use crate::error::RedisError;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::cmp::Ordering;

/// Each member is stored twice: `order` finds ranks by binary search, and `scores` finds a member's score.
#[derive(Clone, Default)]
pub struct SortedSet {
    scores: Table<f64>,
    order: VecDeque<(f64, Box<[u8]>)>,
}

impl QuotaSize for f64 {
    const ENTRY: usize = 80;
}

impl SortedSet {
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Bytes that a member counts against the quota.
    pub(crate) const fn weight_of(member: &[u8]) -> usize {
        2 * (member.len() + f64::ENTRY)
    }

    pub const fn size_bytes(&self) -> usize {
        2 * self.scores.size_bytes()
    }

    /// The members in hash order, for scans and random picks.
    pub(crate) const fn scores(&self) -> &Table<f64> {
        &self.scores
    }

    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.scores.get(member).copied()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        self.order.iter().map(|(score, member)| (&**member, *score))
    }

    pub(crate) fn range(
        &self,
        ranks: core::ops::Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (&[u8], f64)> + ExactSizeIterator {
        self.order
            .range(ranks)
            .map(|(score, member)| (&**member, *score))
    }

    pub(crate) fn rank(&self, member: &[u8]) -> Option<usize> {
        Some(self.position(self.score(member)?, member))
    }

    /// The number of leading members for which `is_before` is true.
    pub(crate) fn count_while(&self, mut is_before: impl FnMut(f64, &[u8]) -> bool) -> usize {
        self.order
            .partition_point(|(score, member)| is_before(*score, member))
    }

    /// Sets a member's score, and returns the previous one.
    pub(crate) fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let old = self.scores.insert(member, score);
        self.reorder(member, old, Some(score));
        old
    }

    /// Like `insert`, but the set is unusable until `sort` is called.
    pub(super) fn insert_unsorted(&mut self, member: &[u8], score: f64) -> Option<f64> {
        self.scores.insert(member, score)
    }

    pub(super) fn sort(&mut self) {
        let Self { scores, order } = self;
        *order = VecDeque::with_capacity(scores.len());
        order.extend(scores.iter().map(|(member, score)| (*score, member.into())));
        // No score is NaN.
        order
            .make_contiguous()
            .sort_unstable_by(|a, b| a.partial_cmp(b).unwrap_or(Ordering::Equal));
    }

    /// Returns an editor for up to `count` changes. Fails if the budget does not cover their worst-case cost.
    pub(crate) fn edit<'a>(
        &'a mut self,
        count: usize,
        budget: &'a WorkBudget,
    ) -> Result<SortedSetEditor<'a>, RedisError> {
        budget.check_remaining((count * self.len()).min(2 * self.sort_work()))?;
        Ok(SortedSetEditor {
            sorted: self,
            budget,
            moved: 0,
            needs_sort: false,
        })
    }

    const fn sort_work(&self) -> usize {
        TREE_WORK * self.scores.size_bytes()
    }

    /// Updates `order` after a change of `scores`. Returns the number of members that had to move.
    fn reorder(&mut self, member: &[u8], old: Option<f64>, new: Option<f64>) -> usize {
        // 0 and -0 are equal but print differently, and a snapshot has only the score in `order`.
        if old.map(f64::to_bits) == new.map(f64::to_bits) {
            return 0;
        }
        let mut moved = 0;
        let mut removed = None;
        if let Some(score) = old {
            let index = self.position(score, member);
            moved += index.min(self.len() - index);
            removed = self.order.remove(index);
        }
        if let Some(score) = new {
            let index = self.position(score, member);
            moved += index.min(self.len() - index);
            let member = removed.map_or_else(|| member.into(), |(_, member)| member);
            self.order.insert(index, (score, member));
        }
        shrink(&mut self.order);
        moved
    }

    /// Removes the first member, or the last one.
    pub(crate) fn pop(&mut self, is_last: bool) -> Option<(Box<[u8]>, f64)> {
        let (score, member) = if is_last {
            self.order.pop_back()
        } else {
            self.order.pop_front()
        }?;
        self.scores.remove(&member);
        shrink(&mut self.order);
        Some((member, score))
    }

    pub(crate) fn remove_range(&mut self, ranks: core::ops::Range<usize>) {
        for (_, member) in self.order.drain(ranks) {
            self.scores.remove(&member);
        }
        shrink(&mut self.order);
    }

    /// The member's rank, or the rank at which it would be inserted.
    fn position(&self, score: f64, member: &[u8]) -> usize {
        self.count_while(|other_score, other| {
            other_score < score || other_score == score && other < member
        })
    }
}

/// An editor that changes many members in less than quadratic time.
///
/// Each change shifts other members. Once the shifting has cost as much as a sort, the editor stops maintaining the
/// order, and sorts the set when it is dropped.
pub(crate) struct SortedSetEditor<'a> {
    sorted: &'a mut SortedSet,
    budget: &'a WorkBudget,
    moved: usize,
    needs_sort: bool,
}

impl SortedSetEditor<'_> {
    pub(crate) fn score(&self, member: &[u8]) -> Option<f64> {
        self.sorted.score(member)
    }

    /// Sets a member's score, or removes the member. Returns its previous score.
    pub(crate) fn set(&mut self, member: &[u8], score: Option<f64>) -> Option<f64> {
        let old = match score {
            Some(score) => self.sorted.scores.insert(member, score),
            None => self.sorted.scores.remove(member),
        };
        self.needs_sort |= self.moved > self.sorted.sort_work();
        if !self.needs_sort {
            self.moved += self.sorted.reorder(member, old, score);
        }
        old
    }
}

impl Drop for SortedSetEditor<'_> {
    fn drop(&mut self) {
        self.budget.record(self.moved);
        if self.needs_sort {
            self.budget.record(self.sorted.sort_work());
            self.sorted.sort();
        }
    }
}
