//! A timer heap in which postponing a deadline is free.
//!
//! An entry may be earlier than the real deadline, but never later. When it fires, its owner checks the deadline and
//! rearms if time is left. A deadline that advances with every segment therefore leaves the heap untouched.

use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::time::Instant;

const UNARMED: u16 = u16::MAX;

/// A min-heap of deadlines, one per id.
pub(crate) struct Timers {
    heap: Vec<(Instant, u16)>,
    /// Heap position of each id.
    positions: Box<[u16]>,
}

impl Timers {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            heap: Vec::with_capacity(capacity),
            positions: alloc::vec![UNARMED; capacity].into_boxed_slice(),
        }
    }

    /// Ensures that the timer fires no later than `deadline`.
    pub(crate) fn arm(&mut self, id: u16, deadline: Instant) {
        let position = self.positions[usize::from(id)];
        if position == UNARMED {
            let last = self.heap.len();
            self.heap.push((deadline, id));
            self.positions[usize::from(id)] = last as u16;
            self.sift_up(last);
        } else if deadline < self.heap[usize::from(position)].0 {
            self.heap[usize::from(position)].0 = deadline;
            self.sift_up(usize::from(position));
        }
    }

    pub(crate) fn disarm(&mut self, id: u16) {
        let position = self.positions[usize::from(id)];
        if position != UNARMED {
            self.remove(usize::from(position));
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.heap.first().map(|(deadline, _)| *deadline)
    }

    /// Disarms and returns an expired timer.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<u16> {
        let (deadline, id) = *self.heap.first()?;
        if deadline > now {
            return None;
        }
        self.remove(0);
        Some(id)
    }

    fn remove(&mut self, position: usize) {
        self.positions[usize::from(self.heap[position].1)] = UNARMED;
        self.heap.swap_remove(position);
        if position < self.heap.len() {
            self.positions[usize::from(self.heap[position].1)] = position as u16;
            self.sift_up(position);
            self.sift_down(position);
        }
    }

    fn sift_up(&mut self, mut position: usize) {
        while position > 0 {
            let parent = (position - 1) / 2;
            if self.heap[parent].0 <= self.heap[position].0 {
                return;
            }
            self.swap(position, parent);
            position = parent;
        }
    }

    fn sift_down(&mut self, mut position: usize) {
        loop {
            let mut earliest = position;
            for child in [2 * position + 1, 2 * position + 2] {
                if child < self.heap.len() && self.heap[child].0 < self.heap[earliest].0 {
                    earliest = child;
                }
            }
            if earliest == position {
                return;
            }
            self.swap(position, earliest);
            position = earliest;
        }
    }

    fn swap(&mut self, one: usize, other: usize) {
        self.heap.swap(one, other);
        self.positions[usize::from(self.heap[one].1)] = one as u16;
        self.positions[usize::from(self.heap[other].1)] = other as u16;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    #[test]
    fn the_earliest_comes_first_whatever_was_armed_and_disarmed() {
        let mut timers = Timers::new(20);
        let mut model = [None; 20];
        let mut prng = Prng::new(2);
        let mut now = 0;
        for _ in 0..20_000 {
            let id = prng.below(20) as usize;
            match prng.below(4) {
                0 => {
                    timers.disarm(id as u16);
                    model[id] = None;
                }
                1 => {
                    now += prng.below(30);
                    while let Some(due) = timers.pop_due(Instant::from_nanos(now)) {
                        assert!(model[usize::from(due)].take() <= Some(now));
                    }
                }
                _ => {
                    let deadline = now + prng.below(100);
                    timers.arm(id as u16, Instant::from_nanos(deadline));
                    model[id] = Some(model[id].unwrap_or(deadline).min(deadline));
                }
            }
            let earliest = model.iter().flatten().min().copied();
            assert_eq!(timers.next_deadline().map(Instant::as_nanos), earliest);
        }
    }
}
