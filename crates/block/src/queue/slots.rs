//! The requests of a queue, by slot and by position on the disk.

use super::cipher::CipherProgress;
use crate::limits::IO_REQUESTS_MAX;
use crate::schedulers::{SlotIndex, WaitingIo};
use crate::{IoError, IoRequest};
use alloc::boxed::Box;
use rayos_base::disk::DiskOperation;
use rayos_base::fixed::Vec;
use rayos_base::time::Instant;

/// One request in the queue.
pub(crate) struct QueuedIo {
    pub request: IoRequest,
    pub arrived: Instant,
    /// The time at which the request passed its tenant's throttle.
    pub waits_since: Instant,
    /// Arrival sequence number.
    pub order: u64,
    pub stage: IoStage,
    /// The number of failed attempts.
    pub tries: u8,
    /// Prevents merging. It is set after a failure, so that the next failure can be attributed to this request.
    pub no_merge: bool,
    /// The next request in the same transfer.
    pub next: Option<SlotIndex>,
    pub cipher: Option<Box<CipherProgress>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IoStage {
    /// A write is yet to be encrypted, or a completed read to be decrypted.
    AwaitingCipher,
    /// Another core encrypts or decrypts a copy of the next sectors.
    Offloaded,
    /// The tenant has used up its bandwidth.
    Throttled,
    /// The request is a flush that is waiting to be sent. Flushes bypass the scheduler.
    AwaitingFlush,
    /// The request is waiting in the scheduler.
    Scheduled,
    /// The request has left the scheduler, and is in flight or about to be sent.
    Sent,
    Completed(Result<(), IoError>),
}

pub(crate) struct IoSlots {
    queued: Box<[Option<QueuedIo>]>,
    free: Box<Vec<SlotIndex, IO_REQUESTS_MAX>>,
    /// The merge index: the scheduler's requests, sorted by first sector.
    by_sector: Box<Vec<(u64, SlotIndex), IO_REQUESTS_MAX>>,
}

impl IoSlots {
    #[inline(never)]
    pub(crate) fn new() -> Self {
        let queued = (0..IO_REQUESTS_MAX).map(|_| None).collect();
        let mut free: Box<Vec<SlotIndex, IO_REQUESTS_MAX>> = Box::default();
        for index in (0..IO_REQUESTS_MAX as u16).rev() {
            // Cannot fail: the loop runs up to the capacity.
            let _ = free.push(SlotIndex(index));
        }
        Self {
            queued,
            free,
            by_sector: Box::default(),
        }
    }

    pub(crate) fn space(&self) -> usize {
        self.free.len()
    }

    pub(crate) fn used(&self) -> usize {
        IO_REQUESTS_MAX - self.free.len()
    }

    pub(crate) fn insert(&mut self, queued: QueuedIo) -> SlotIndex {
        let slot = invariant!(some self.free.pop(), "the caller has checked `space`");
        self.queued[usize::from(slot.0)] = Some(queued);
        slot
    }

    pub(crate) fn remove(&mut self, slot: SlotIndex) -> QueuedIo {
        let queued = self.queued[usize::from(slot.0)].take();
        let inserted = self.free.push(slot);
        invariant!(inserted.is_ok(), "more free slots than slots");
        invariant!(some queued, "the slot is in use")
    }

    pub(crate) fn get(&self, slot: SlotIndex) -> Option<&QueuedIo> {
        self.queued[usize::from(slot.0)].as_ref()
    }

    pub(crate) fn get_mut(&mut self, slot: SlotIndex) -> Option<&mut QueuedIo> {
        self.queued[usize::from(slot.0)].as_mut()
    }

    /// Returns the request in a slot that must be occupied. A slot is freed only after its request has completed.
    pub(crate) fn occupied_mut(&mut self, slot: SlotIndex) -> &mut QueuedIo {
        invariant!(some self.get_mut(slot), "the slot is in use")
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SlotIndex, &QueuedIo)> {
        let slots = self.queued.iter().enumerate();
        let queued =
            slots.filter_map(|(index, queued)| Some((SlotIndex(index as u16), queued.as_ref()?)));
        // Low slots are used first, so stopping at the last used one keeps the scan short.
        queued.take(self.used())
    }

    /// The slots of all requests at `stage`.
    pub(crate) fn at_stage(&self, stage: IoStage) -> impl Iterator<Item = SlotIndex> {
        self.iter()
            .filter(move |(_, queued)| queued.stage == stage)
            .map(|(slot, _)| slot)
    }

    /// The scheduler's view of a request.
    pub(crate) fn waiting(&self, slot: SlotIndex) -> WaitingIo {
        let queued = invariant!(some self.get(slot), "the slot is in use");
        let request = &queued.request;
        WaitingIo {
            slot,
            operation: request.operation,
            sector: request.sector,
            sectors: request.sectors,
            priority: request.priority,
            tenant: request.tenant,
            arrived: queued.waits_since,
            deadline: request.deadline,
        }
    }

    /// Adds a request to the merge index.
    pub(crate) fn add_to_index(&mut self, sector: u64, slot: SlotIndex) {
        let at = self
            .by_sector
            .partition_point(|each| *each < (sector, slot));
        let inserted = self.by_sector.insert(at, (sector, slot));
        invariant!(
            inserted.is_ok(),
            "more requests are indexed than are queued"
        );
    }

    pub(crate) fn remove_from_index(&mut self, sector: u64, slot: SlotIndex) {
        if let Ok(at) = self.by_sector.binary_search(&(sector, slot)) {
            self.by_sector.remove(at);
        }
    }

    /// Finds a waiting request that performs `operation` and starts at `sector`.
    pub(crate) fn beginning_at(&self, sector: u64, operation: DiskOperation) -> Option<SlotIndex> {
        let at = self.by_sector.partition_point(|(first, _)| *first < sector);
        let here = self.by_sector[at..].iter();
        here.take_while(|(first, _)| *first == sector)
            .map(|(_, slot)| *slot)
            .find(|slot| self.can_merge(*slot, operation))
    }

    /// Finds a waiting request that performs `operation` and ends just before `sector`.
    pub(crate) fn ending_at(&self, sector: u64, operation: DiskOperation) -> Option<SlotIndex> {
        let at = self.by_sector.partition_point(|(first, _)| *first < sector);
        let (_, slot) = *self.by_sector[..at].last()?;
        let request = &self.get(slot)?.request;
        let is_match =
            request.sector + request.sectors == sector && self.can_merge(slot, operation);
        is_match.then_some(slot)
    }

    fn can_merge(&self, slot: SlotIndex, operation: DiskOperation) -> bool {
        self.get(slot).is_some_and(|queued| {
            let request = &queued.request;
            request.operation == operation && !queued.no_merge && request.data.is_some()
        })
    }
}
