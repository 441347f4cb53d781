//! Waiting requests, found by their slots in the queue.

use super::{SlotIndex, WaitingIo};
use crate::limits::IO_REQUESTS_MAX;
use alloc::boxed::Box;
use alloc::vec;

pub struct WaitingTable {
    /// The requests, indexed by slot. Boxed to keep schedulers small, since they are built on the stack.
    entries: Box<[Option<Entry>]>,
    len: usize,
    arrivals: u64,
}

#[derive(Clone, Copy)]
struct Entry {
    waiting: WaitingIo,
    arrival: u64,
}

impl Default for WaitingTable {
    fn default() -> Self {
        Self {
            entries: vec![None; IO_REQUESTS_MAX].into(),
            len: 0,
            arrivals: 0,
        }
    }
}

impl WaitingTable {
    /// Stores a request and returns its arrival sequence number.
    pub(crate) fn add(&mut self, waiting: WaitingIo) -> u64 {
        let arrival = self.arrivals;
        let old = self.entries[usize::from(waiting.slot.0)].replace(Entry { waiting, arrival });
        invariant!(old.is_none(), "slot {} is taken", waiting.slot.0);
        self.arrivals += 1;
        self.len += 1;
        arrival
    }

    pub(crate) fn get(&self, slot: SlotIndex) -> Option<&WaitingIo> {
        let entry = self.entries.get(usize::from(slot.0))?.as_ref()?;
        Some(&entry.waiting)
    }

    /// Removes a request and returns it with its arrival sequence number.
    pub(crate) fn remove(&mut self, slot: SlotIndex) -> Option<(WaitingIo, u64)> {
        let entry = self.entries.get_mut(usize::from(slot.0))?.take()?;
        self.len -= 1;
        Some((entry.waiting, entry.arrival))
    }

    /// Finds the oldest request by a linear scan. This is needed only when the scheduler is switched.
    pub(crate) fn oldest(&self) -> Option<SlotIndex> {
        let all = self.entries.iter().flatten();
        let oldest = all.min_by_key(|entry| entry.arrival)?;
        Some(oldest.waiting.slot)
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }
}
