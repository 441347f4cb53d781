//! A FIFO queue of indexes without duplicates.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

pub(crate) struct IndexQueue {
    queue: VecDeque<u16>,
    is_queued: Box<[bool]>,
}

impl IndexQueue {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            queue: VecDeque::with_capacity(capacity),
            is_queued: alloc::vec![false; capacity].into_boxed_slice(),
        }
    }

    /// Does nothing if the index is already queued.
    pub(crate) fn push(&mut self, index: u16) {
        if !core::mem::replace(&mut self.is_queued[usize::from(index)], true) {
            self.queue.push_back(index);
        }
    }

    pub(crate) fn pop(&mut self) -> Option<u16> {
        let index = self.queue.pop_front()?;
        self.is_queued[usize::from(index)] = false;
        Some(index)
    }

    pub(crate) fn first(&self) -> Option<u16> {
        self.queue.front().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }
}
