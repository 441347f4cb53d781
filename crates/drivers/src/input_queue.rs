//! The events of mice, tablets and touch screens.
//!
//! Nothing uses them yet. When the queue is full, the oldest event is dropped and counted.

use crate::limits::INPUT_TENANT_EVENTS_MAX;
use rayos_base::fixed::Queue;
use rayos_base::input::{InputClass, InputEvent};
use rayos_base::metric::Usage;

#[derive(Default)]
pub struct InputQueue {
    events: Queue<InputEvent, INPUT_TENANT_EVENTS_MAX>,
    pub keys: u64,
    pub pointer: u64,
    pub touch: u64,
    /// Events dropped because the queue was full.
    pub dropped: u64,
}

impl InputQueue {
    /// Counts and queues a key, pointer or touch event; ignores others.
    pub fn push(&mut self, event: InputEvent) {
        match event.class() {
            // Keys arrive here only if there is no console for them.
            InputClass::Keyboard => self.keys += 1,
            InputClass::Pointer => self.pointer += 1,
            InputClass::Touch => self.touch += 1,
            InputClass::Other => return,
        }
        if self.events.space() == 0 {
            self.events.pop();
            self.dropped += 1;
        }
        let pushed = self.events.push(event);
        invariant!(
            pushed.is_ok(),
            "no room for an input event after one was dropped"
        );
    }

    pub fn pop(&mut self) -> Option<InputEvent> {
        self.events.pop()
    }

    /// Oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &InputEvent> {
        self.events.iter()
    }

    pub fn len(&self) -> usize {
        self.events.len()
    }

    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    pub fn usage(&self) -> Usage {
        usage!(INPUT_TENANT_EVENTS_MAX, used: self.len()).ring()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::input::event;

    #[test]
    fn the_newest_events_are_kept_and_all_are_counted() {
        let mut queue = InputQueue::default();
        let capacity = INPUT_TENANT_EVENTS_MAX as i32;
        for value in 0..capacity + 3 {
            queue.push(InputEvent {
                kind: event::EV_REL,
                code: 0,
                value,
            });
            queue.push(InputEvent::default());
        }
        assert_eq!((queue.pointer, queue.dropped), (capacity as u64 + 3, 3));
        assert_eq!(queue.len(), INPUT_TENANT_EVENTS_MAX);
        assert_eq!(queue.pop().unwrap().value, 3);
    }
}
