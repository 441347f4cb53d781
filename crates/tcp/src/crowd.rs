//! Connections grouped by peer address, the quietest of each group first.
//!
//! A keyed hash puts addresses into `GROUPS` groups, so counting needs no search and no
//! memory per address. Addresses in one group share its fate; nobody outside can arrange
//! that.

use crate::lists::{Links, List};
use alloc::boxed::Box;

/// More than the addresses of an ordinary day; finding the largest group is a short scan.
pub const GROUPS: usize = 1024;

pub struct Crowd {
    groups: Box<[List]>,
    links: Links,
    count: usize,
    most: usize,
}

impl Crowd {
    pub fn new(connections: usize) -> Self {
        Self {
            groups: alloc::vec![List::EMPTY; GROUPS].into_boxed_slice(),
            links: Links::new(connections),
            count: 0,
            most: 0,
        }
    }

    pub fn enter(&mut self, group: u16, connection: u16) {
        self.links
            .append(&mut self.groups[usize::from(group)], connection);
        self.count += 1;
        self.most = self.most.max(self.count);
    }

    pub fn leave(&mut self, group: u16, connection: u16) {
        self.links
            .remove(&mut self.groups[usize::from(group)], connection);
        self.count -= 1;
    }

    /// The connection made progress: it is the last of its group to go.
    pub fn refresh(&mut self, group: u16, connection: u16) {
        let group = &mut self.groups[usize::from(group)];
        self.links.remove(group, connection);
        self.links.append(group, connection);
    }

    pub const fn count(&self) -> usize {
        self.count
    }

    pub const fn most(&self) -> usize {
        self.most
    }

    pub fn count_of(&self, group: u16) -> usize {
        self.groups[usize::from(group)].count()
    }

    /// The quietest connection of the largest group, and the size of that group.
    pub fn first_to_go(&self) -> Option<(u16, usize)> {
        let largest = self.groups.iter().max_by_key(|group| group.count())?;
        Some((largest.first()?, largest.count()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quietest_of_the_largest_group_goes_first() {
        let mut crowd = Crowd::new(8);
        assert_eq!(crowd.first_to_go(), None);
        for (group, connection) in [(5, 0), (9, 1), (9, 2), (9, 3), (5, 4)] {
            crowd.enter(group, connection);
        }
        assert_eq!(crowd.first_to_go(), Some((1, 3)));
        crowd.refresh(9, 1);
        assert_eq!(crowd.first_to_go(), Some((2, 3)));
        crowd.leave(9, 2);
        crowd.leave(9, 3);
        assert_eq!(crowd.first_to_go(), Some((0, 2)));
        assert_eq!((crowd.count(), crowd.most()), (3, 5));
        assert_eq!((crowd.count_of(5), crowd.count_of(6)), (2, 0));
    }
}
