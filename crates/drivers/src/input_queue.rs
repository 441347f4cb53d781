//! The events of mice, tablets and touch screens.
//!
//! Nothing uses them yet. When the queue is full, the oldest event is dropped and counted.

use crate::limits::INPUT_TENANT_EVENTS_MAX;
use rayos_base::fixed::Ring;
use rayos_base::input::{InputClass, InputEvent};
use rayos_base::metric::Usage;

#[derive(Default)]
pub struct InputQueue {
    pub events: Ring<InputEvent, INPUT_TENANT_EVENTS_MAX>,
    pub keys: u64,
    pub pointer: u64,
    pub touch: u64,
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
        self.events.push(event);
    }

    pub fn usage(&self) -> Usage {
        usage!(INPUT_TENANT_EVENTS_MAX, used: self.events.len()).evicting()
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
        assert_eq!(queue.pointer, capacity as u64 + 3);
        assert_eq!(queue.events.dropped_count(), 3);
        assert_eq!(queue.events.len(), INPUT_TENANT_EVENTS_MAX);
        assert_eq!(queue.events.iter().next().unwrap().value, 3);
    }
}
