//! Groups of request slots. Each group is sorted by key.
//!
//! Limits: `IO_REQUESTS_MAX` slots in total. A slot belongs to at most one group.

use super::SlotIndex;
use crate::limits::IO_REQUESTS_MAX;
use alloc::vec::Vec;

/// One sorted array for all groups: a lookup is a binary search, and an update moves at most 4 KiB.
pub(super) struct SortedSlots {
    /// Allocated at full capacity, so that it never grows.
    entries: Vec<Entry>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    group: u16,
    key: u64,
    slot: SlotIndex,
}

impl Default for SortedSlots {
    fn default() -> Self {
        Self {
            entries: Vec::with_capacity(IO_REQUESTS_MAX),
        }
    }
}

impl SortedSlots {
    pub(crate) fn insert(&mut self, group: u16, key: u64, slot: SlotIndex) {
        invariant!(
            self.entries.len() < IO_REQUESTS_MAX,
            "the request queue overflowed"
        );
        let entry = Entry { group, key, slot };
        let position = self.entries.partition_point(|other| *other < entry);
        self.entries.insert(position, entry);
    }

    pub(crate) fn remove(&mut self, group: u16, key: u64, slot: SlotIndex) {
        let found = self.entries.binary_search(&Entry { group, key, slot });
        self.entries
            .remove(invariant!(ok found, "the slot was inserted"));
    }

    pub(crate) fn first(&self, group: u16) -> Option<(u64, SlotIndex)> {
        self.at_or_above(group, 0)
    }

    /// Finds the group's entry with the lowest key at or above `key`.
    pub(crate) fn at_or_above(&self, group: u16, key: u64) -> Option<(u64, SlotIndex)> {
        self.in_group(group, self.entries.get(self.position(group, key)))
    }

    /// Finds the group's entry with the highest key below `key`.
    pub(crate) fn below(&self, group: u16, key: u64) -> Option<(u64, SlotIndex)> {
        let before = self.position(group, key).checked_sub(1)?;
        self.in_group(group, self.entries.get(before))
    }

    /// The first non-empty group at or after `group`.
    pub(crate) fn group_from(&self, group: u16) -> Option<u16> {
        let entry = self.entries.get(self.position(group, 0))?;
        Some(entry.group)
    }

    pub(crate) fn has(&self, group: u16) -> bool {
        self.first(group).is_some()
    }

    fn position(&self, group: u16, key: u64) -> usize {
        let is_before = |entry: &Entry| (entry.group, entry.key) < (group, key);
        self.entries.partition_point(is_before)
    }

    fn in_group(&self, group: u16, entry: Option<&Entry>) -> Option<(u64, SlotIndex)> {
        let entry = entry.filter(|entry| entry.group == group)?;
        Some((entry.key, entry.slot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookups_stay_within_their_group() {
        let mut sorted = SortedSlots::default();
        for (group, key, slot) in [(1, 50, 1), (1, 10, 2), (0, 70, 3), (4, 20, 4), (1, 10, 5)] {
            sorted.insert(group, key, SlotIndex(slot));
        }
        assert_eq!(sorted.first(1), Some((10, SlotIndex(2))));
        assert_eq!(sorted.at_or_above(1, 11), Some((50, SlotIndex(1))));
        assert_eq!(sorted.at_or_above(1, 51), None);
        assert_eq!(sorted.below(1, 50), Some((10, SlotIndex(5))));
        assert_eq!(sorted.below(1, 10), None);
        assert_eq!(
            (sorted.group_from(2), sorted.group_from(5)),
            (Some(4), None)
        );
        sorted.remove(4, 20, SlotIndex(4));
        assert!(!sorted.has(4) && sorted.has(0));
    }
}
