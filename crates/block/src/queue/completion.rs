//! Handles requests that the disk has completed, rejected or lost.

use super::slots::{IoStage, QueuedIo};
use super::transfer::{BlockTransfer, is_permanent};
use super::writers::WriterSet;
use super::{BlockQueue, RETRY_DELAY, TRIES_MAX};
use crate::limits::IO_REQUESTS_MAX;
use crate::schedulers::{FinishedIo, SlotIndex};
use crate::{IoError, IoPriority};
use rayos_base::disk::{DiskError, DiskOperation};
use rayos_base::time::Instant;

impl BlockQueue {
    /// Handles a rejected transfer; returns whether the disk may accept another. A disk that is being reset accepts
    /// none until it is up again, and is removed if that fails.
    pub(super) fn on_rejected(
        &mut self,
        now: Instant,
        transfer: BlockTransfer,
        error: DiskError,
    ) -> bool {
        if matches!(error, DiskError::Busy | DiskError::Gone) {
            self.stalled = Some(transfer);
            if self.in_flight == 0 {
                self.retry_at = Some(now + RETRY_DELAY);
            }
            return false;
        }
        if transfer.operation == DiskOperation::Flush {
            self.on_flushed(Err(error));
        }
        self.on_results(now, &transfer, Err(error));
        true
    }

    pub(super) fn on_results(
        &mut self,
        now: Instant,
        transfer: &BlockTransfer,
        result: Result<(), DiskError>,
    ) {
        let mut next = Some(transfer.first);
        while let Some(slot) = next {
            next = self.slots.occupied(slot).next.take();
            self.on_result(now, slot, transfer, result);
        }
    }

    /// Applies a transfer's result to one of its requests.
    fn on_result(
        &mut self,
        now: Instant,
        slot: SlotIndex,
        transfer: &BlockTransfer,
        result: Result<(), DiskError>,
    ) {
        let queued = self.slots.occupied(slot);
        let is_flush = transfer.operation == DiskOperation::Flush;
        let finished = finished(now, queued, transfer);
        // The scheduler never sees flushes.
        if !is_flush {
            self.scheduler.on_done(now, &finished);
        }
        let error = match result {
            Ok(()) => {
                if !is_flush && transfer.operation != DiskOperation::Read && self.has_write_cache {
                    self.unflushed.add(WriterSet::of(queued.request.tag));
                }
                let latency = now.since(queued.arrived);
                let sectors = queued.request.sectors;
                if queued.request.priority == IoPriority::REAL_TIME {
                    self.counts.real_time_latency.add(latency);
                }
                self.counts
                    .on_completed(transfer.operation, sectors, latency);
                self.complete(slot, Ok(()));
                return;
            }
            Err(error) => error,
        };
        queued.tries += 1;
        queued.no_merge = true;
        // A flush that failed may have lost writes; trying again would hide that.
        if is_permanent(error, transfer.members)
            || is_flush
            || (queued.tries >= TRIES_MAX && transfer.members == 1)
        {
            self.complete(slot, Err(IoError::Disk(error)));
            return;
        }
        if transfer.members > 1 {
            // The disk does not report which of the merged requests failed.
            queued.tries = 0;
        }
        self.counts.retried += 1;
        self.schedule(now, slot);
    }

    pub(super) fn complete(&mut self, slot: SlotIndex, result: Result<(), IoError>) {
        self.slots.occupied(slot).stage = IoStage::Completed(result);
        match result {
            Ok(()) => self.counts.done += 1,
            Err(_) => self.counts.errors += 1,
        }
        let pushed = self.completed.push(slot);
        invariant!(pushed.is_ok(), "more requests have ended than there are");
    }

    /// Fails all requests that are not in flight.
    pub(super) fn fail_waiting(&mut self, error: IoError) {
        let mut next = self.stalled.take().map(|transfer| transfer.first);
        while let Some(slot) = next {
            next = self.slots.occupied(slot).next.take();
            self.complete(slot, Err(error));
        }
        for index in 0..IO_REQUESTS_MAX as u16 {
            let slot = SlotIndex(index);
            let Some(queued) = self.slots.get(slot) else {
                continue;
            };
            let sector = queued.request.sector;
            match queued.stage {
                IoStage::Scheduled => {
                    self.scheduler.take(Instant::ZERO, slot);
                    self.slots.remove_from_index(sector, slot);
                    self.complete(slot, Err(error));
                }
                IoStage::Throttled => {
                    self.limits.release(queued.request.tenant);
                    self.complete(slot, Err(error));
                }
                IoStage::AwaitingFlush => self.complete(slot, Err(error)),
                IoStage::Sent | IoStage::Completed(_) => {}
            }
        }
        self.limits.disarm();
        self.retry_at = None;
        // The next disk starts with no lost writes.
        self.unflushed = WriterSet::NONE;
        self.also_flushing = WriterSet::NONE;
        self.suspect = WriterSet::NONE;
        self.starts = None;
    }
}

fn finished(now: Instant, queued: &QueuedIo, transfer: &BlockTransfer) -> FinishedIo {
    FinishedIo {
        operation: transfer.operation,
        sectors: queued.request.sectors,
        priority: queued.request.priority,
        tenant: queued.request.tenant,
        waited: transfer.sent_at.since(queued.waits_since),
        served: now.since(transfer.sent_at),
    }
}
