//! Connections grouped by peer address, each group in LRU order.
//!
//! A keyed hash maps addresses to `GROUPS` groups, so counting needs no search and no memory per address. Colliding
//! addresses share their limits, but an attacker cannot force a collision.

use alloc::boxed::Box;
use rayos_socket::lists::{Links, List};

/// More than the usual number of peers, yet few enough to scan for the largest group.
pub(crate) const GROUPS: usize = 1024;

pub(crate) struct PeerGroups {
    groups: Box<[List]>,
    links: Links,
    count: usize,
    high_water: usize,
}

impl PeerGroups {
    pub(crate) fn new(connections: usize) -> Self {
        Self {
            groups: alloc::vec![List::EMPTY; GROUPS].into_boxed_slice(),
            links: Links::new(connections),
            count: 0,
            high_water: 0,
        }
    }

    pub(crate) fn insert(&mut self, group: u16, connection: u16) {
        self.links
            .append(&mut self.groups[usize::from(group)], connection);
        self.count += 1;
        self.high_water = self.high_water.max(self.count);
    }

    pub(crate) fn remove(&mut self, group: u16, connection: u16) {
        self.links
            .remove(&mut self.groups[usize::from(group)], connection);
        self.count -= 1;
    }

    /// Marks the connection as the most recently active of its group.
    pub(crate) fn touch(&mut self, group: u16, connection: u16) {
        let group = &mut self.groups[usize::from(group)];
        self.links.move_to_back(group, connection);
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) const fn high_water(&self) -> usize {
        self.high_water
    }

    pub(crate) fn count_of(&self, group: u16) -> usize {
        self.groups[usize::from(group)].count()
    }

    /// The least recently active connection of the largest group, and the size of that group.
    pub(crate) fn eviction_candidate(&self) -> Option<(u16, usize)> {
        let largest = self.groups.iter().max_by_key(|group| group.count())?;
        Some((largest.first()?, largest.count()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_the_least_recently_active_of_the_largest_group() {
        let mut groups = PeerGroups::new(8);
        assert_eq!(groups.eviction_candidate(), None);
        for (group, connection) in [(5, 0), (9, 1), (9, 2), (9, 3), (5, 4)] {
            groups.insert(group, connection);
        }
        assert_eq!(groups.eviction_candidate(), Some((1, 3)));
        groups.touch(9, 1);
        assert_eq!(groups.eviction_candidate(), Some((2, 3)));
        groups.remove(9, 2);
        groups.remove(9, 3);
        assert_eq!(groups.eviction_candidate(), Some((0, 2)));
        assert_eq!((groups.count(), groups.high_water()), (3, 5));
        assert_eq!((groups.count_of(5), groups.count_of(6)), (2, 0));
    }
}
