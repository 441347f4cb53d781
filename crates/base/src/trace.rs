//! The trace ring: the last events of every core, written without a lock.
//!
//! A writer claims a slot with one atomic addition. Readers detect a partly written slot by its sequence number and
//! skip it.

use crate::limits::TRACE_EVENTS_MAX;
use crate::time::Instant;
use core::sync::atomic::{AtomicU64, Ordering::*};

crate::named_enum! {
    /// The type of an event. Each variant documents the meaning of `first` and `second`.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[repr(u8)]
    pub enum TraceEventKind {
        /// A boot step has finished. `first` is the time stamp counter.
        Boot => "boot",
        /// The core switched to a thread. `first` is its slot and `second` its priority.
        Switch => "switch",
        /// A thread was woken. `first` is its slot and `second` its core.
        Wake => "wake",
        /// A fatal exception occurred. `first` is the vector and `second` the instruction address.
        Exception => "exception",
        /// A tick exceeded its budget. `first` is the time used and `second` the budget, in nanoseconds.
        SlowTick => "slow-tick",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceEvent {
    /// The sequence number since boot.
    pub number: u64,
    pub at: Instant,
    pub core: u8,
    pub kind: TraceEventKind,
    pub first: u64,
    pub second: u64,
}

struct Slot {
    /// The event's number plus one, or 0 while the slot is being written.
    sequence: AtomicU64,
    at: AtomicU64,
    core_and_kind: AtomicU64,
    first: AtomicU64,
    second: AtomicU64,
}

impl Slot {
    const fn empty() -> Self {
        Self {
            sequence: AtomicU64::new(0),
            at: AtomicU64::new(0),
            core_and_kind: AtomicU64::new(0),
            first: AtomicU64::new(0),
            second: AtomicU64::new(0),
        }
    }
}

pub struct TraceRing {
    next: AtomicU64,
    slots: [Slot; TRACE_EVENTS_MAX],
}

impl TraceRing {
    pub const fn new() -> Self {
        Self {
            next: AtomicU64::new(0),
            slots: [const { Slot::empty() }; TRACE_EVENTS_MAX],
        }
    }

    pub fn push(&self, at: Instant, core: u8, kind: TraceEventKind, first: u64, second: u64) {
        let number = self.next.fetch_add(1, Relaxed);
        let slot = &self.slots[number as usize % TRACE_EVENTS_MAX];
        slot.sequence.store(0, Relaxed);
        core::sync::atomic::fence(Release);
        slot.at.store(at.as_nanos(), Relaxed);
        slot.core_and_kind
            .store(u64::from(core) << 8 | kind as u64, Relaxed);
        slot.first.store(first, Relaxed);
        slot.second.store(second, Relaxed);
        slot.sequence.store(number + 1, Release);
    }

    /// Returns the number of events written since boot.
    pub fn total_count(&self) -> u64 {
        self.next.load(Relaxed)
    }

    /// The last `count` events that have not been overwritten, oldest first.
    pub fn tail(&self, count: usize) -> impl Iterator<Item = TraceEvent> + '_ {
        let written = self.total_count();
        let count = written.min(count.min(TRACE_EVENTS_MAX) as u64);
        (written - count..written).filter_map(|number| self.read(number))
    }

    fn read(&self, number: u64) -> Option<TraceEvent> {
        let slot = &self.slots[number as usize % TRACE_EVENTS_MAX];
        let is_complete = |sequence: u64| sequence == number + 1;
        if !is_complete(slot.sequence.load(Acquire)) {
            return None;
        }
        let core_and_kind = slot.core_and_kind.load(Relaxed);
        let event = TraceEvent {
            number,
            at: Instant::from_nanos(slot.at.load(Relaxed)),
            core: (core_and_kind >> 8) as u8,
            kind: *TraceEventKind::ALL.get(core_and_kind as usize & 0xff)?,
            first: slot.first.load(Relaxed),
            second: slot.second.load(Relaxed),
        };
        core::sync::atomic::fence(Acquire);
        is_complete(slot.sequence.load(Relaxed)).then_some(event)
    }
}

impl Default for TraceRing {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_holds_the_newest_events_in_order() {
        let trace = std::boxed::Box::new(TraceRing::new());
        for number in 0..TRACE_EVENTS_MAX as u64 + 10 {
            trace.push(
                Instant::from_nanos(number),
                3,
                TraceEventKind::Wake,
                number,
                0,
            );
        }
        let firsts: std::vec::Vec<u64> = trace.tail(4).map(|event| event.first).collect();
        let end = TRACE_EVENTS_MAX as u64 + 10;
        assert_eq!(firsts, [end - 4, end - 3, end - 2, end - 1]);
        assert_eq!(trace.tail(usize::MAX).count(), TRACE_EVENTS_MAX);
    }
}
