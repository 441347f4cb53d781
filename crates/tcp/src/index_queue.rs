//! A FIFO queue of indexes without duplicates.

use alloc::boxed::Box;

pub(crate) struct IndexQueue {
    queue: Box<[u16]>,
    is_queued: Box<[bool]>,
    first: usize,
    count: usize,
}

impl IndexQueue {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            queue: alloc::vec![0; capacity].into_boxed_slice(),
            is_queued: alloc::vec![false; capacity].into_boxed_slice(),
            first: 0,
            count: 0,
        }
    }

    /// Does nothing if the index is already queued.
    pub(crate) fn push(&mut self, index: u16) {
        if core::mem::replace(&mut self.is_queued[usize::from(index)], true) {
            return;
        }
        let tail = (self.first + self.count) % self.queue.len();
        self.queue[tail] = index;
        self.count += 1;
    }

    pub(crate) fn pop(&mut self) -> Option<u16> {
        let index = self.first()?;
        self.first = (self.first + 1) % self.queue.len();
        self.count -= 1;
        self.is_queued[usize::from(index)] = false;
        Some(index)
    }

    pub(crate) fn first(&self) -> Option<u16> {
        (self.count > 0).then(|| self.queue[self.first])
    }

    pub(crate) const fn len(&self) -> usize {
        self.count
    }
}
