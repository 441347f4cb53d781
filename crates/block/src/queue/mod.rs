//! The queue of one disk: picks, merges, sends and retries requests.
//!
//! The scheduler picks the next request, with two exceptions. A request that has waited for `WAIT_MAX` goes first. A
//! tenant that has used up its bandwidth is throttled before the scheduler sees its requests. Flushes bypass the
//! scheduler. Only one flush is in flight at a time, and those that arrive meanwhile are merged into the next.
//!
//! Limits: `IO_REQUESTS_MAX` requests, `IO_MERGES_MAX` merged transfers in flight. Invariants: every accepted request
//! is returned exactly once with its buffer, whatever the disk does. A flush fails if an earlier write by the same
//! writer may be lost. That happens if the disk was reset after the write completed, or if the write was covered by
//! another writer's failed flush.

mod cipher;
mod flush;
mod limits;
mod slots;
mod transfer;

pub use limits::IoThrottle;

use crate::limits::{IO_MERGES_MAX, IO_REQUESTS_MAX};
use crate::schedulers::{DispatchState, FinishedIo, IoKind, IoScheduler, SlotIndex};
use crate::xts::Xts;
use crate::{IoCompletion, IoError, IoPriority, IoRequest};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use cipher::{CipherBatch, CipherProgress};
use flush::WriterSet;
use rayos_base::disk::{Disk, DiskCompletion, DiskError, DiskInfo, DiskOperation, SECTOR_BYTES};
use rayos_base::fixed::Queue;
use rayos_base::histogram::Histogram;
use rayos_base::limits::BLOCK_REQUESTS_MAX;
use rayos_base::metric::Usage;
use rayos_base::offload::Offload;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use slots::{IoSlots, IoStage, QueuedIo};
use transfer::{BlockTransfer, SpareLists, is_permanent};

/// A request that has waited this long goes before all others.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(5);
/// The interval between checks for overdue requests.
const OVERDUE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of attempts before a disk error is reported to the caller.
pub(crate) const TRIES_MAX: u8 = 3;
/// The delay before retrying a request that the disk rejected while no other request was in flight.
const RETRY_DELAY: Duration = Duration::from_millis(1);

pub struct BlockQueue {
    slots: IoSlots,
    scheduler: Box<dyn IoScheduler>,
    /// Transfers in flight, indexed by tag.
    transfers: Box<[Option<BlockTransfer>; BLOCK_REQUESTS_MAX]>,
    in_flight: usize,
    /// The number of transfers in flight for each `IoKind`, excluding flushes.
    in_flight_by_kind: [usize; IoKind::COUNT],
    /// Maximum number of transfers in flight; the disk may accept fewer.
    depth: usize,
    /// A transfer that was picked but that the disk could not accept yet.
    stalled: Option<BlockTransfer>,
    retry_at: Option<Instant>,
    /// Whether the disk had spare capacity when the scheduler was last asked.
    has_capacity: bool,
    spare: Box<SpareLists>,
    completed: Box<Queue<SlotIndex, IO_REQUESTS_MAX>>,
    limits: IoThrottle,
    /// Whether a flush is in flight.
    is_flushing: bool,
    /// The writers that have completed a write for which no flush has been submitted yet.
    unflushed: WriterSet,
    /// The writers whose data is being flushed although they did not request the current flush.
    also_flushing: WriterSet,
    /// Writers whose writes may be lost; their next flush fails.
    suspect: WriterSet,
    /// Whether the disk has a volatile write cache.
    has_write_cache: bool,
    /// How many times the disk had been started at the last check.
    starts: Option<u32>,
    /// The sector after the last one submitted.
    head: u64,
    overdue_checked_at: Instant,
    counts: Box<Counts>,
    cipher: Option<Arc<Xts>>,
    /// Whether a request may be at `IoStage::AwaitingCipher`.
    has_cipher_work: bool,
    pub(crate) offload: Offload,
    /// Oldest first. Each request at `IoStage::Offloaded` is in exactly one.
    batches: Vec<CipherBatch>,
}

impl BlockQueue {
    #[inline(never)]
    pub fn new(scheduler: Box<dyn IoScheduler>) -> Self {
        let mut spare: Box<SpareLists> = Box::default();
        for _ in 0..IO_MERGES_MAX {
            // Cannot fail: the loop runs up to the capacity.
            let _ = spare.push(Box::default());
        }

        Self {
            slots: IoSlots::new(),
            scheduler,
            transfers: Box::new([None; BLOCK_REQUESTS_MAX]),
            in_flight: 0,
            in_flight_by_kind: [0; IoKind::COUNT],
            depth: BLOCK_REQUESTS_MAX,
            stalled: None,
            retry_at: None,
            has_capacity: false,
            spare,
            completed: Box::new(Queue::new()),
            limits: IoThrottle::default(),
            is_flushing: false,
            unflushed: WriterSet::NONE,
            also_flushing: WriterSet::NONE,
            suspect: WriterSet::NONE,
            has_write_cache: true,
            starts: None,
            head: 0,
            overdue_checked_at: Instant::ZERO,
            counts: Box::default(),
            cipher: None,
            has_cipher_work: false,
            offload: Offload::default(),
            batches: Vec::new(),
        }
    }

    pub fn free_slots(&self) -> usize {
        self.slots.space()
    }

    /// Queues a request; it goes to the disk in the next `step`.
    pub fn submit(&mut self, now: Instant, request: IoRequest) -> Result<(), (IoError, IoRequest)> {
        let sector = request.sector;
        if sector.checked_add(request.sectors).is_none() {
            let error = DiskError::OutOfRange { sector };
            return Err((IoError::Disk(error), request));
        }
        // Check for space before charging the tenant's bandwidth.
        if self.free_slots() == 0 {
            self.counts.refused += 1;
            return Err((IoError::Full, request));
        }

        let cipher = self
            .cipher
            .as_ref()
            .and_then(|it| CipherProgress::start(it, &request));
        let stage = match request.operation {
            DiskOperation::Flush => IoStage::AwaitingFlush,
            DiskOperation::Write if cipher.is_some() => IoStage::AwaitingCipher,
            _ => IoStage::Throttled,
        };

        let queued = QueuedIo {
            request,
            arrived: now,
            waits_since: now,
            order: self.counts.submitted,
            stage,
            tries: 0,
            no_merge: false,
            next: None,
            cipher,
        };

        let slot = self.slots.insert(queued);
        self.counts.submitted += 1;
        self.counts.high_water = self.counts.high_water.max(self.slots.used());
        self.has_cipher_work |= stage == IoStage::AwaitingCipher;
        if stage == IoStage::Throttled {
            self.admit(now, slot);
        }
        Ok(())
    }

    /// Schedules a request, unless its tenant has used up its bandwidth.
    fn admit(&mut self, now: Instant, slot: SlotIndex) {
        let queued = self.slots.occupied_mut(slot);
        if self.limits.try_admit(now, &queued.request) {
            self.schedule(now, slot);
        } else {
            queued.stage = IoStage::Throttled;
        }
    }

    /// Returns the next completed request.
    pub fn take_completion(&mut self) -> Option<IoCompletion> {
        let slot = self.completed.pop()?;
        let mut queued = self.slots.remove(slot);
        if let Some(progress) = &queued.cipher {
            progress.restore(&mut queued.request);
        }
        let IoStage::Completed(result) = queued.stage else {
            unreachable!("only completed requests are listed as completed");
        };
        Some(IoCompletion {
            request: queued.request,
            result,
        })
    }

    /// Dispatches requests. Without a disk, all waiting requests fail.
    pub fn step(&mut self, now: Instant, disk: Option<&mut dyn Disk>) {
        self.run_cipher(now);
        let Some(disk) = disk else {
            self.fail_waiting(IoError::Disk(DiskError::Gone));
            return;
        };
        let facts = disk.info();
        self.retry_at = None;
        self.detect_restart(&facts);
        self.release_throttled(now);
        if let Some(stalled) = self.stalled.take()
            && !self.send(now, stalled, disk)
        {
            self.has_capacity = false;
            disk.kick();
            return;
        }
        self.maybe_flush(now, disk);
        self.has_capacity = false;
        while self.in_flight < self.depth.min(facts.requests_max) {
            let Some(transfer) = self.pick(now, &facts) else {
                self.has_capacity = true;
                break;
            };
            if !self.send(now, transfer, disk) {
                break;
            }
        }
        disk.kick();
    }

    /// Handles a completion from the disk.
    pub fn on_completion(&mut self, now: Instant, done: DiskCompletion) {
        let index = usize::try_from(done.request.tag).unwrap_or(usize::MAX);
        let entry = self.transfers.get_mut(index);
        let Some(transfer) = entry.and_then(Option::take) else {
            self.counts.answers_ignored += 1;
            return;
        };
        self.in_flight -= 1;
        transfer.return_payload(&mut self.slots, &mut self.spare, done.request.data);
        match transfer.operation {
            DiskOperation::Flush => self.on_flushed(done.result),
            operation => self.in_flight_by_kind[IoKind::of(operation) as usize] -= 1,
        }
        if done.result == Err(DiskError::Gone) {
            self.suspect.add(self.unflushed.take());
        }
        self.on_results(now, &transfer, done.result);
    }

    /// Switches the scheduler, moving all waiting requests to the new one.
    pub(crate) fn set_scheduler(&mut self, now: Instant, scheduler: Box<dyn IoScheduler>) {
        let mut old = core::mem::replace(&mut self.scheduler, scheduler);
        while let Some(waiting) = old.drain() {
            self.scheduler.add(now, waiting);
        }
    }

    /// Limits the number of transfers in flight. The disk may accept fewer.
    pub fn set_depth(&mut self, depth: usize) {
        self.depth = depth.clamp(1, BLOCK_REQUESTS_MAX);
    }

    pub(crate) const fn limits_mut(&mut self) -> &mut IoThrottle {
        &mut self.limits
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if !self.completed.is_empty() {
            // A request that the disk rejects produces no completion, so ask for a tick to deliver its result.
            return Some(now);
        }
        let waits = !self.scheduler.is_empty();
        let overdue_check = waits.then(|| now + OVERDUE_CHECK_INTERVAL);
        let others = [
            // Ignore the scheduler's deadline while the disk is saturated.
            self.scheduler
                .next_deadline()
                .filter(|_| waits && self.has_capacity),
            self.limits.next_deadline(),
            self.retry_at,
            self.has_cipher_work.then_some(now),
        ];
        others.into_iter().flatten().chain(overdue_check).min()
    }

    pub fn usage(&self) -> Usage {
        Usage::of("IO_REQUESTS_MAX", IO_REQUESTS_MAX)
            .used(self.slots.used() as u64)
            .high_water(self.counts.high_water as u64)
            .refused(self.counts.refused)
    }

    /// When the oldest transfer in flight was sent to the disk. Waits for a tenant's bandwidth are not included.
    pub fn oldest_sent_at(&self) -> Option<Instant> {
        self.transfers.iter().flatten().map(|it| it.sent_at).min()
    }

    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    pub fn view(&self) -> BlockQueueView<'_> {
        let mut waiting_by_class = [0; IoPriority::CLASSES.len()];
        let waiting = self.slots.iter();
        for (_, queued) in waiting.filter(|(_, queued)| queued.stage == IoStage::Scheduled) {
            waiting_by_class[queued.request.priority.class_index()] += 1;
        }
        BlockQueueView {
            counts: &self.counts,
            waiting: self.scheduler.len(),
            waiting_by_class,
            waiting_to_flush: self.slots.at_stage(IoStage::AwaitingFlush).count(),
            throttled: self.slots.at_stage(IoStage::Throttled).count(),
            in_flight: self.in_flight,
            depth: self.depth,
        }
    }

    /// Adds a request to the scheduler and the merge index.
    fn schedule(&mut self, now: Instant, slot: SlotIndex) {
        self.slots.occupied_mut(slot).stage = IoStage::Scheduled;
        let waiting = self.slots.waiting(slot);
        self.scheduler.add(now, waiting);
        self.slots.add_to_index(waiting.sector, slot);
    }

    /// Detects a disk restart, which loses the contents of the write cache.
    fn detect_restart(&mut self, facts: &DiskInfo) {
        self.has_write_cache = facts.has_write_cache;
        let before = self.starts.replace(facts.starts);
        if before.is_some_and(|before| before != facts.starts) {
            self.suspect.add(self.unflushed.take());
        }
    }

    fn release_throttled(&mut self, now: Instant) {
        if !self.limits.take_due(now) {
            return;
        }
        for tenant in Tenant::all() {
            while self.limits.is_throttled(tenant)
                && let Some(slot) = self.next_throttled(now, tenant)
            {
                self.slots.occupied_mut(slot).waits_since = now;
                self.schedule(now, slot);
            }
        }
    }

    /// Releases the tenant's oldest throttled request if the bandwidth limit allows. Newer requests cannot overtake it,
    /// even if they are smaller.
    fn next_throttled(&mut self, now: Instant, tenant: Tenant) -> Option<SlotIndex> {
        let is_candidate = |queued: &QueuedIo| {
            queued.stage == IoStage::Throttled && queued.request.tenant == tenant
        };
        let throttled = self.slots.iter().filter(|(_, queued)| is_candidate(queued));
        let (slot, queued) = throttled.min_by_key(|(_, queued)| queued.order)?;
        let may = self.limits.try_admit_throttled(now, &queued.request);
        may.then_some(slot)
    }

    /// Picks the next request and merges adjacent ones into it.
    fn pick(&mut self, now: Instant, facts: &DiskInfo) -> Option<BlockTransfer> {
        let slot = self.take_overdue(now).or_else(|| {
            let disk = DispatchState {
                head: self.head,
                sectors: facts.sectors,
                in_flight: self.in_flight,
                depth: self.depth.min(facts.requests_max),
                in_flight_by_kind: self.in_flight_by_kind,
            };
            self.scheduler.next(now, disk).map(|waiting| waiting.slot)
        })?;
        let mut transfer = BlockTransfer::of(&self.slots, slot);
        self.slots.remove_from_index(transfer.sector, slot);
        if !self.spare.is_empty() {
            transfer.merge_adjacent(now, facts, &mut self.slots, self.scheduler.as_mut());
        }
        self.counts.merged += transfer.members as u64 - 1;
        Some(transfer)
    }

    /// Takes a request that has waited too long, overriding the scheduler.
    fn take_overdue(&mut self, now: Instant) -> Option<SlotIndex> {
        if now.since(self.overdue_checked_at) < OVERDUE_CHECK_INTERVAL {
            return None;
        }
        let waiting = self.slots.at_stage(IoStage::Scheduled);
        let since = |slot: &SlotIndex| self.slots.get(*slot).map(|queued| queued.waits_since);
        let oldest = waiting.min_by_key(since)?;
        let is_overdue = since(&oldest).is_some_and(|at| now.since(at) >= WAIT_MAX);
        if !is_overdue {
            self.overdue_checked_at = now;
            return None;
        }
        self.counts.overdue += 1;
        self.scheduler.take(now, oldest).map(|waiting| waiting.slot)
    }

    /// Submits a transfer; returns false if the disk accepts no more for now.
    fn send(&mut self, now: Instant, mut transfer: BlockTransfer, disk: &mut dyn Disk) -> bool {
        let free = self.transfers.iter().position(Option::is_none);
        let loaded = free.and_then(|index| {
            let payload = transfer.take_payload(&mut self.slots, &mut self.spare)?;
            Some((index, payload))
        });
        let Some((index, payload)) = loaded else {
            self.stalled = Some(transfer);
            return false;
        };

        transfer.visit(&mut self.slots, |queued| queued.stage = IoStage::Sent);
        transfer.sent_at = now;
        match disk.submit(transfer.request(index as u64, payload)) {
            Ok(()) => {
                match transfer.operation {
                    DiskOperation::Flush => self.is_flushing = true,
                    operation => {
                        self.head = transfer.sector + transfer.sectors;
                        self.in_flight_by_kind[IoKind::of(operation) as usize] += 1;
                    }
                }

                self.transfers[index] = Some(transfer);
                self.in_flight += 1;
                self.counts.transfers += 1;
                let high_water = &mut self.counts.in_flight_high_water;
                *high_water = (*high_water).max(self.in_flight);
                true
            }
            Err((error, request)) => {
                transfer.return_payload(&mut self.slots, &mut self.spare, request.data);
                self.on_rejected(now, transfer, error)
            }
        }
    }

    /// Handles a rejected transfer and returns whether the disk may accept another. A disk accepts no transfers while
    /// it is being reset, and is removed if the reset fails.
    fn on_rejected(&mut self, now: Instant, transfer: BlockTransfer, error: DiskError) -> bool {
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

    fn on_results(
        &mut self,
        now: Instant,
        transfer: &BlockTransfer,
        result: Result<(), DiskError>,
    ) {
        let mut next = Some(transfer.first);
        while let Some(slot) = next {
            next = self.slots.occupied_mut(slot).next.take();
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
        let queued = self.slots.occupied_mut(slot);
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

                if queued.cipher.is_some() && transfer.operation == DiskOperation::Read {
                    queued.stage = IoStage::AwaitingCipher;
                    self.has_cipher_work = true;
                } else {
                    self.complete(slot, Ok(()));
                }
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
            // The disk does not say which of the merged requests failed, so this attempt counts against none of them.
            queued.tries = 0;
        }
        self.counts.retried += 1;
        self.schedule(now, slot);
    }

    fn complete(&mut self, slot: SlotIndex, result: Result<(), IoError>) {
        self.slots.occupied_mut(slot).stage = IoStage::Completed(result);
        match result {
            Ok(()) => self.counts.done += 1,
            Err(_) => self.counts.errors += 1,
        }
        let pushed = self.completed.push(slot);
        invariant!(pushed.is_ok(), "the completion queue overflowed");
    }

    /// Fails all requests that are not in flight.
    fn fail_waiting(&mut self, error: IoError) {
        self.batches.clear();
        let mut next = self.stalled.take().map(|transfer| transfer.first);
        while let Some(slot) = next {
            next = self.slots.occupied_mut(slot).next.take();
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
                }
                IoStage::Throttled => self.limits.release(queued.request.tenant),
                IoStage::AwaitingFlush | IoStage::AwaitingCipher | IoStage::Offloaded => {}
                IoStage::Sent | IoStage::Completed(_) => continue,
            }
            self.complete(slot, Err(error));
        }

        self.limits.disarm();
        self.retry_at = None;
        // A replacement disk must not inherit this disk's record of lost writes.
        self.unflushed = WriterSet::NONE;
        self.also_flushing = WriterSet::NONE;
        self.suspect = WriterSet::NONE;
        self.starts = None;
    }
}

counters! {
    /// Request counters of a disk queue.
    pub struct Counts: "disk" {
        /// Requests accepted by the disk queue.
        submitted,
        /// Requests that completed successfully.
        done,
        /// Requests that completed with an error, after any retries.
        errors,
        /// Requests rejected because the queue was full.
        refused,
        /// Requests merged with an adjacent request.
        merged,
        /// Transfers submitted to the disk.
        transfers,
        /// Requests retried after a disk error.
        retried,
        /// Requests sent before others because they had waited too long.
        overdue,
        /// Disk completions ignored because they matched no transfer in flight.
        answers_ignored,
        /// Completed reads.
        reads,
        /// Completed writes, including discard and write-zeroes requests.
        writes,
        /// Bytes read.
        read_bytes,
        /// Bytes written.
        written_bytes,
        /// Peak number of requests in the queue.
        high_water: usize,
        /// Peak number of transfers in flight.
        in_flight_high_water: usize,
        /// Latency of reads, from arrival to completion.
        read_latency: Histogram,
        /// Latency of writes, from arrival to completion.
        write_latency: Histogram,
        /// Latency of flushes, from arrival to completion.
        flush_latency: Histogram,
        /// Latency of real-time requests, from arrival to completion.
        real_time_latency: Histogram,
    }
}

impl Counts {
    pub(crate) fn on_completed(
        &mut self,
        operation: DiskOperation,
        sectors: u64,
        latency: Duration,
    ) {
        let bytes = sectors * SECTOR_BYTES as u64;
        match operation {
            DiskOperation::Read => {
                self.reads += 1;
                self.read_bytes += bytes;
                self.read_latency.add(latency);
            }
            DiskOperation::Flush => self.flush_latency.add(latency),
            _ => {
                self.writes += 1;
                if operation == DiskOperation::Write {
                    self.written_bytes += bytes;
                }
                self.write_latency.add(latency);
            }
        }
    }

    /// Returns the combined latency histogram of all requests.
    pub(crate) fn latency(&self) -> Histogram {
        let transfers = self.read_latency.clone().merged(&self.write_latency);
        transfers.merged(&self.flush_latency)
    }
}

pub struct BlockQueueView<'a> {
    pub counts: &'a Counts,
    /// The number of requests waiting in the scheduler.
    pub waiting: usize,
    /// The number of waiting requests in each priority class, in the order of `IoPriority::CLASSES`.
    pub waiting_by_class: [usize; IoPriority::CLASSES.len()],
    /// The number of flush requests that are waiting for the current flush to complete.
    pub waiting_to_flush: usize,
    /// The number of requests delayed by their tenant's bandwidth limit.
    pub throttled: usize,
    pub in_flight: usize,
    pub depth: usize,
}

fn finished(now: Instant, queued: &QueuedIo, transfer: &BlockTransfer) -> FinishedIo {
    FinishedIo {
        operation: transfer.operation,
        priority: queued.request.priority,
        tenant: queued.request.tenant,
        waited: transfer.sent_at.since(queued.waits_since),
        served: now.since(transfer.sent_at),
    }
}

#[cfg(test)]
mod tests;
