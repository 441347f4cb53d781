//! Doubly linked lists of indexes that share one table of links.
//!
//! Invariant: a member is in one list at most.

use alloc::vec::Vec;

const NONE: u16 = u16::MAX;

/// One list; its members are linked in `LinkTable`.
#[derive(Clone, Copy, Debug)]
pub struct List {
    first: u16,
    last: u16,
    count: u16,
}

impl List {
    pub const EMPTY: Self = Self {
        first: NONE,
        last: NONE,
        count: 0,
    };

    #[inline]
    pub fn first(&self) -> Option<u16> {
        (self.count > 0).then_some(self.first)
    }

    pub const fn count(&self) -> usize {
        self.count as usize
    }
}

#[derive(Clone, Copy)]
struct Link {
    previous: u16,
    next: u16,
}

pub struct LinkTable(Vec<Link>);

impl LinkTable {
    /// Creates a table for the given number of members. The memory is not touched until it is needed.
    pub fn new(members: usize) -> Self {
        Self(Vec::with_capacity(members))
    }

    #[inline]
    pub fn append(&mut self, list: &mut List, member: u16) {
        let index = usize::from(member);
        let link = Link {
            previous: list.last,
            next: NONE,
        };
        if self.0.len() <= index {
            self.0.resize(index + 1, link);
        }
        self.0[index] = link;
        match self.0.get_mut(usize::from(list.last)) {
            Some(last) => last.next = member,
            None => list.first = member,
        }
        list.last = member;
        list.count += 1;
    }

    /// Removes `member`, which must be in `list`.
    #[inline]
    pub fn remove(&mut self, list: &mut List, member: u16) {
        let Link { previous, next } = self.0[usize::from(member)];
        match self.0.get_mut(usize::from(previous)) {
            Some(link) => link.next = next,
            None => list.first = next,
        }
        match self.0.get_mut(usize::from(next)) {
            Some(link) => link.previous = previous,
            None => list.last = previous,
        }
        list.count -= 1;
    }

    #[inline]
    pub fn move_to_back(&mut self, list: &mut List, member: u16) {
        if list.last != member {
            self.remove(list, member);
            self.append(list, member);
        }
    }

    pub fn iter(&self, list: &List) -> impl Iterator<Item = u16> {
        core::iter::successors(list.first(), |member| self.next(*member))
    }

    /// The next member of the same list.
    pub fn next(&self, member: u16) -> Option<u16> {
        Some(self.0[usize::from(member)].next).filter(|next| *next != NONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use std::collections::VecDeque;

    #[test]
    fn lists_agree_with_ordinary_queues() {
        let mut links = LinkTable::new(64);
        let mut lists = [List::EMPTY; 3];
        let mut models: [VecDeque<u16>; 3] = Default::default();
        let mut prng = Prng::new(1);
        for _ in 0..20_000 {
            let member = prng.below(64) as u16;
            let to = prng.below(3) as usize;
            match models.iter().position(|model| model.contains(&member)) {
                Some(from) if from == to => {
                    links.move_to_back(&mut lists[to], member);
                    models[to].retain(|other| *other != member);
                    models[to].push_back(member);
                }
                Some(from) => {
                    links.remove(&mut lists[from], member);
                    models[from].retain(|other| *other != member);
                }
                None => {
                    links.append(&mut lists[to], member);
                    models[to].push_back(member);
                }
            }
            for (list, model) in lists.iter().zip(&models) {
                assert!(links.iter(list).eq(model.iter().copied()));
                assert_eq!(list.count(), model.len());
            }
        }
    }
}
