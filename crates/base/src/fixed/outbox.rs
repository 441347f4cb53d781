//! The output of one step of a state machine, in order.

use super::{Full, Queue};

/// The output queue of a state machine. One `step` fills it, and the tick that called `step` empties it.
#[derive(Clone, Debug, Default)]
pub struct Outbox<T, const N: usize> {
    items: Queue<T, N>,
    refused: u64,
}

impl<T, const N: usize> Outbox<T, N> {
    pub const fn new() -> Self {
        Self {
            items: Queue::new(),
            refused: 0,
        }
    }

    pub fn push(&mut self, item: T) -> Result<(), Full> {
        let result = self.items.push(item);
        if result.is_err() {
            self.refused += 1;
        }
        result
    }

    pub fn pop(&mut self) -> Option<T> {
        self.items.pop()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The number of items rejected because the outbox was full.
    pub const fn refused_count(&self) -> u64 {
        self.refused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_items_are_counted() {
        let mut outbox: Outbox<u8, 1> = Outbox::new();
        assert_eq!((outbox.push(1), outbox.push(2)), (Ok(()), Err(Full)));
        assert_eq!(
            (outbox.refused_count(), outbox.pop(), outbox.pop()),
            (1, Some(1), None)
        );
    }
}
