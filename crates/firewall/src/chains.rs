//! Queues and hash buckets that link the slots of a table.
//!
//! All operations except walking a bucket take constant time.

use crate::tuple::SeededHash;
use alloc::vec::Vec;

/// The null slot index.
pub(crate) const NONE: u16 = u16::MAX;

/// Head and tail of a queue whose links are stored in `Links`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Queue {
    pub head: u16,
    tail: u16,
    pub length: u16,
}

/// The neighbours of each slot. A slot is in one queue at a time.
pub(crate) struct Links(Vec<Neighbours>);

#[derive(Clone, Copy)]
struct Neighbours {
    previous: u16,
    next: u16,
}

/// A chained hash table: the first slot of each bucket, and the successor of each slot.
pub(crate) struct Buckets {
    first: Vec<u16>,
    next: Vec<u16>,
}

impl Queue {
    pub(crate) const EMPTY: Self = Self {
        head: NONE,
        tail: NONE,
        length: 0,
    };
}

impl Links {
    pub(crate) fn new(slots: usize) -> Self {
        let unlinked = Neighbours {
            previous: NONE,
            next: NONE,
        };
        Self(alloc::vec![unlinked; slots])
    }

    /// Appends a slot, which must not be in any queue.
    pub(crate) fn push(&mut self, queue: &mut Queue, slot: u16) {
        let previous = core::mem::replace(&mut queue.tail, slot);
        queue.length += 1;
        match previous {
            NONE => queue.head = slot,
            previous => self.0[usize::from(previous)].next = slot,
        }
        self.0[usize::from(slot)] = Neighbours {
            previous,
            next: NONE,
        };
    }

    /// `slot` must be in `queue`.
    pub(crate) fn remove(&mut self, queue: &mut Queue, slot: u16) {
        let Neighbours { previous, next } = self.0[usize::from(slot)];
        match previous {
            NONE => queue.head = next,
            previous => self.0[usize::from(previous)].next = next,
        }
        match next {
            NONE => queue.tail = previous,
            next => self.0[usize::from(next)].previous = previous,
        }
        queue.length -= 1;
    }

    /// Moves a slot to the end of its queue.
    pub(crate) fn move_to_back(&mut self, queue: &mut Queue, slot: u16) {
        if queue.tail != slot {
            self.remove(queue, slot);
            self.push(queue, slot);
        }
    }

    /// The slots of a queue from head to tail.
    pub(crate) fn iter(&self, queue: &Queue) -> impl Iterator<Item = u16> {
        let first = Some(queue.head).filter(|slot| *slot != NONE);
        core::iter::successors(first, |slot| self.next(*slot))
    }

    /// The next slot of the same queue.
    pub(crate) fn next(&self, slot: u16) -> Option<u16> {
        let next = self.0.get(usize::from(slot))?.next;
        (next != NONE).then_some(next)
    }
}

impl Buckets {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            first: alloc::vec![NONE; slots],
            next: alloc::vec![NONE; slots],
        }
    }

    /// The first slot in the bucket of `hash` that satisfies `is_match`.
    pub(crate) fn find(&self, hash: SeededHash, is_match: impl Fn(usize) -> bool) -> Option<u16> {
        let mut slot = self.first[hash.bucket(self.first.len())];
        while slot != NONE && !is_match(usize::from(slot)) {
            slot = self.next[usize::from(slot)];
        }
        (slot != NONE).then_some(slot)
    }

    pub(crate) fn insert(&mut self, hash: SeededHash, slot: u16) {
        let bucket = hash.bucket(self.first.len());
        self.next[usize::from(slot)] = core::mem::replace(&mut self.first[bucket], slot);
    }

    pub(crate) fn remove(&mut self, hash: SeededHash, slot: u16) {
        let bucket = hash.bucket(self.first.len());
        let next = self.next[usize::from(slot)];
        if self.first[bucket] == slot {
            self.first[bucket] = next;
            return;
        }
        let mut current = self.first[bucket];
        while current != NONE && self.next[usize::from(current)] != slot {
            current = self.next[usize::from(current)];
        }
        invariant!(current != NONE, "a slot is not in the bucket of its hash");
        self.next[usize::from(current)] = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use std::collections::VecDeque;

    #[test]
    fn queues_agree_with_a_reference_model() {
        let mut links = Links::new(40);
        let mut queues = [Queue::EMPTY; 3];
        let mut model = [const { VecDeque::<u16>::new() }; 3];
        let mut prng = Prng::new(1);
        for _ in 0..50_000 {
            let slot = prng.below(40) as u16;
            let to = prng.below(3) as usize;
            match model.iter().position(|queue| queue.contains(&slot)) {
                Some(from) if from == to => {
                    links.move_to_back(&mut queues[from], slot);
                    model[from].retain(|other| *other != slot);
                    model[from].push_back(slot);
                }
                Some(from) => {
                    links.remove(&mut queues[from], slot);
                    model[from].retain(|other| *other != slot);
                }
                None => {
                    links.push(&mut queues[to], slot);
                    model[to].push_back(slot);
                }
            }
            for (queue, expected) in queues.iter().zip(&model) {
                assert!(links.iter(queue).eq(expected.iter().copied()));
                assert_eq!(usize::from(queue.length), expected.len());
            }
        }
    }

    #[test]
    fn removal_leaves_the_rest_of_a_bucket_intact() {
        let mut buckets = Buckets::new(8);
        // All in the same bucket.
        let hash = SeededHash::new(3);
        for slot in 0..8 {
            buckets.insert(hash, slot);
        }
        for removed in [3, 0, 7, 4] {
            buckets.remove(hash, removed);
            assert_eq!(
                buckets.find(hash, |slot| slot == usize::from(removed)),
                None
            );
        }
        for slot in [1, 2, 5, 6] {
            let found = buckets.find(hash, |other| other == usize::from(slot));
            assert_eq!(found, Some(slot));
        }
    }
}
