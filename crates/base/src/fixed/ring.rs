//! A ring buffer that keeps the latest `N` items and counts the dropped ones.

#[derive(Clone, Debug)]
pub struct Ring<T, const N: usize> {
    items: heapless::Deque<T, N>,
    dropped: u64,
}

impl<T, const N: usize> Ring<T, N> {
    pub const fn new() -> Self {
        Self {
            items: heapless::Deque::new(),
            dropped: 0,
        }
    }

    pub fn push(&mut self, item: T) {
        if self.items.is_full() {
            self.items.pop_front();
            self.dropped += 1;
        }
        let pushed = self.items.push_back(item);
        crate::invariant!(pushed.is_ok(), "a ring without capacity");
    }

    /// Replaces the newest item, or pushes `item` if the ring is empty.
    pub fn replace_newest(&mut self, item: T) {
        match self.items.back_mut() {
            Some(newest) => *newest = item,
            None => self.push(item),
        }
    }

    /// Returns the items, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> + ExactSizeIterator {
        self.items.iter()
    }

    pub fn newest(&self) -> Option<&T> {
        self.items.back()
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The number of items evicted by newer ones.
    pub const fn dropped_count(&self) -> u64 {
        self.dropped
    }
}

impl<T, const N: usize> Default for Ring<T, N> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_items_stay() {
        let mut ring: Ring<u8, 3> = Ring::new();
        (1..=5).for_each(|item| ring.push(item));
        assert_eq!(
            ring.iter().copied().collect::<std::vec::Vec<_>>(),
            [3, 4, 5]
        );
        assert_eq!((ring.dropped_count(), ring.newest()), (2, Some(&5)));
        ring.replace_newest(6);
        assert_eq!((ring.len(), ring.newest()), (3, Some(&6)));
    }
}
