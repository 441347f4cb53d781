//! A FIFO queue of at most `N` items that tracks its high-water mark.

use super::Full;
use crate::metric::Usage;

#[derive(Clone, Debug)]
pub struct Queue<T, const N: usize> {
    items: heapless::Deque<T, N>,
    high_water: usize,
}

impl<T, const N: usize> Queue<T, N> {
    pub const fn new() -> Self {
        Self {
            items: heapless::Deque::new(),
            high_water: 0,
        }
    }

    pub fn push(&mut self, item: T) -> Result<(), Full> {
        self.items.push_back(item).map_err(|_| Full)?;
        self.high_water = self.high_water.max(self.len());
        Ok(())
    }

    pub fn pop(&mut self) -> Option<T> {
        self.items.pop_front()
    }

    pub fn front_mut(&mut self) -> Option<&mut T> {
        self.items.front_mut()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.items.iter_mut()
    }

    pub fn front(&self) -> Option<&T> {
        self.items.front()
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.items.iter()
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub fn free_space(&self) -> usize {
        N - self.items.len()
    }

    pub fn clear(&mut self) {
        self.items.clear();
    }

    /// Returns the queue's usage. `name` is the name of the capacity `N` in `limits!`.
    pub fn occupancy(&self, name: &'static str) -> Usage {
        Usage::of(name, N)
            .used(self.len() as u64)
            .high_water(self.high_water as u64)
    }
}

impl<const N: usize> Queue<u8, N> {
    /// Returns the bytes at the front of the queue that are contiguous in memory. Call `skip` after consuming them.
    pub fn front_slice(&self) -> &[u8] {
        let (first, second) = self.items.as_slices();
        if first.is_empty() { second } else { first }
    }

    pub fn skip(&mut self, count: usize) {
        if count >= self.len() {
            return self.clear();
        }
        for _ in 0..count {
            self.items.pop_front();
        }
    }

    /// Appends as many bytes as fit and returns their number.
    pub fn push_partial(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.free_space());
        self.items.extend(bytes[..count].iter().copied());
        self.high_water = self.high_water.max(self.len());
        count
    }
}

impl<T, const N: usize> Default for Queue<T, N> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_refuses_and_keeps_its_order() {
        let mut queue: Queue<u8, 2> = Queue::new();
        assert_eq!(
            (queue.push(1), queue.push(2), queue.push(3)),
            (Ok(()), Ok(()), Err(Full))
        );
        assert_eq!(
            (queue.pop(), queue.pop(), queue.pop()),
            (Some(1), Some(2), None)
        );
        assert_eq!(queue.occupancy("N").high_water, Some(2));
    }

    #[test]
    fn bytes_keep_their_order_across_the_wrap_around() {
        let mut queue: Queue<u8, 4> = Queue::new();
        assert_eq!(queue.push_partial(b"abcde"), 4);
        queue.skip(3);
        assert_eq!(queue.push_partial(b"ef"), 2);
        let mut seen = std::vec::Vec::new();
        while !queue.is_empty() {
            seen.extend_from_slice(queue.front_slice());
            queue.skip(queue.front_slice().len());
        }
        assert_eq!(seen, b"def");
    }
}
