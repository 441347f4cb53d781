//! One transfer to a disk: a request, or several merged ones.

use super::slots::{IoSlots, QueuedIo};
use crate::limits::{IO_MERGED_BYTES_MAX, IO_MERGES_MAX};
use crate::schedulers::{IoScheduler, SlotIndex};
use alloc::boxed::Box;
use core::mem::replace;
use rayos_base::disk::{
    DiskError, DiskInfo, DiskOperation, DiskPayload, DiskRequest, DiskSegments, SECTOR_BYTES,
};
use rayos_base::fixed::Vec;
use rayos_base::limits::IO_SEGMENTS_MAX;
use rayos_base::time::Instant;

/// Unused scatter-gather lists.
pub(crate) type SpareLists = Vec<Box<DiskSegments>, IO_MERGES_MAX>;

/// One or more requests that are sent to the disk together. `QueuedIo::next` links them in sector order.
#[derive(Clone, Copy)]
pub(crate) struct BlockTransfer {
    pub first: SlotIndex,
    last: SlotIndex,
    pub members: usize,
    pub operation: DiskOperation,
    pub sector: u64,
    pub sectors: u64,
    pub sent_at: Instant,
}

impl BlockTransfer {
    /// Creates a transfer for a single request.
    pub(crate) fn of(slots: &IoSlots, slot: SlotIndex) -> Self {
        let request = &invariant!(some slots.get(slot), "the slot is in use").request;
        Self {
            first: slot,
            last: slot,
            members: 1,
            operation: request.operation,
            sector: request.sector,
            sectors: request.sectors,
            sent_at: Instant::ZERO,
        }
    }

    /// Merges adjacent waiting requests, up to the limits of one transfer.
    pub(crate) fn merge_adjacent(
        &mut self,
        now: Instant,
        facts: &DiskInfo,
        slots: &mut IoSlots,
        scheduler: &mut dyn IoScheduler,
    ) {
        let is_transfer = matches!(self.operation, DiskOperation::Read | DiskOperation::Write);
        let no_merge = slots.get(self.first).is_none_or(|queued| queued.no_merge);
        if !is_transfer || no_merge || !scheduler.merges() {
            return;
        }

        let bytes_max = IO_MERGED_BYTES_MAX.min(facts.transfer_bytes_max) as u64;
        let sectors_max = bytes_max / SECTOR_BYTES as u64;
        while self.members < IO_SEGMENTS_MAX.min(facts.segments_max) {
            let after = slots.beginning_at(self.sector + self.sectors, self.operation);
            let found = after.or_else(|| slots.ending_at(self.sector, self.operation));
            let Some(slot) = found else {
                return;
            };
            let waiting = slots.waiting(slot);
            if self.sectors + waiting.sectors > sectors_max {
                return;
            }

            scheduler.take(now, slot);
            slots.remove_from_index(waiting.sector, slot);
            if waiting.sector < self.sector {
                slots.occupied_mut(slot).next = Some(replace(&mut self.first, slot));
            } else {
                slots.occupied_mut(replace(&mut self.last, slot)).next = Some(slot);
            }

            self.sector = self.sector.min(waiting.sector);
            self.sectors += waiting.sectors;
            self.members += 1;
        }
    }

    /// Moves the requests' buffers into a payload; `None` if no scatter-gather list is free.
    pub(crate) fn take_payload(
        &self,
        slots: &mut IoSlots,
        spare: &mut SpareLists,
    ) -> Option<DiskPayload> {
        if self.members == 1 {
            let queued = slots.get_mut(self.first)?;
            return Some(queued.request.data.take().into());
        }
        let mut segments = spare.pop()?;
        self.visit(slots, |queued| {
            if let Some(buffer) = queued.request.data.take() {
                let bytes = queued.request.sectors as usize * SECTOR_BYTES;
                let pushed = segments.push(buffer, bytes);
                invariant!(pushed.is_ok(), "a transfer has too many segments");
            }
        });
        Some(DiskPayload::Many(segments))
    }

    /// Returns each buffer to its request.
    pub(crate) fn return_payload(
        &self,
        slots: &mut IoSlots,
        spare: &mut SpareLists,
        payload: DiskPayload,
    ) {
        match payload {
            DiskPayload::Many(mut segments) => {
                // The segments were pushed in chain order; reverse them so that `pop` returns them in that order.
                segments.0.reverse();
                self.visit(slots, |queued| {
                    queued.request.data = segments.0.pop().map(|(buffer, _)| buffer);
                });
                let pushed = spare.push(segments);
                invariant!(pushed.is_ok(), "the pool of segment lists overflowed");
            }
            one => {
                slots.occupied_mut(self.first).request.data = one.into_single();
            }
        }
    }

    pub(crate) fn visit(&self, slots: &mut IoSlots, mut visit: impl FnMut(&mut QueuedIo)) {
        let mut next = Some(self.first);
        while let Some(queued) = next.and_then(|slot| slots.get_mut(slot)) {
            visit(queued);
            next = queued.next;
        }
    }

    pub(crate) const fn request(&self, tag: u64, data: DiskPayload) -> DiskRequest {
        DiskRequest {
            tag,
            operation: self.operation,
            sector: self.sector,
            sectors: self.sectors,
            data,
        }
    }
}

/// Whether a retry would fail in the same way. In a merged transfer, one request may be out of range while the others
/// are not.
pub(crate) const fn is_permanent(error: DiskError, members: usize) -> bool {
    match error {
        DiskError::OutOfRange { .. } => members == 1,
        DiskError::ReadOnly | DiskError::Unsupported => true,
        DiskError::Busy | DiskError::Device { .. } | DiskError::Gone => false,
    }
}
