//! Waiting requests, found by their slots in the queue.

use super::{SlotIndex, WaitingIo};
use alloc::boxed::Box;
use alloc::vec;
use rayos_base::limits::IO_REQUESTS_MAX;

pub(super) struct WaitingTable {
    /// On the heap from the first, for a scheduler is made on a stack.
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
    /// Keeps a request, and says which arrival it is: the first has the lowest number.
    pub fn add(&mut self, waiting: WaitingIo) -> u64 {
        let entry = self.entries.get_mut(usize::from(waiting.slot.0));
        let is_free = entry.as_ref().is_some_and(|entry| entry.is_none());
        invariant!(is_free, "slot {} is taken or beyond", waiting.slot.0);
        let arrival = self.arrivals;
        if let Some(entry) = entry {
            *entry = Some(Entry { waiting, arrival });
        }
        self.arrivals += 1;
        self.len += 1;
        arrival
    }

    pub fn get(&self, slot: SlotIndex) -> Option<&WaitingIo> {
        let entry = self.entries.get(usize::from(slot.0))?.as_ref()?;
        Some(&entry.waiting)
    }

    /// Forgets a request; with it comes which arrival it was.
    pub fn remove(&mut self, slot: SlotIndex) -> Option<(WaitingIo, u64)> {
        let entry = self.entries.get_mut(usize::from(slot.0))?.take()?;
        self.len -= 1;
        Some((entry.waiting, entry.arrival))
    }

    /// The one that arrived first. It looks at all, for it is asked when a scheduler is
    /// switched and not for each request.
    pub fn oldest(&self) -> Option<SlotIndex> {
        let all = self.entries.iter().flatten();
        let oldest = all.min_by_key(|entry| entry.arrival)?;
        Some(oldest.waiting.slot)
    }

    pub const fn len(&self) -> usize {
        self.len
    }
}
