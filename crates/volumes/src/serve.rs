//! Serves read, write, discard and flush requests.
//!
//! Invariants: the map points to a block only once its data has reached the disk, or at least the disk's cache; data is
//! verified before it is returned.

use crate::error::{DamageKind, VolumeDamage, VolumeError};
use crate::limits::{VOLUME_DIRTY_TREES_MAX, VOLUME_REQUEST_BLOCKS_MAX};
use crate::live::{LiveVolume, VolumeEvent, VolumeState};
use crate::objects::{KEYED_BLOCKS, VALUES_AT};
use crate::page::{BLOCK_BYTES, BlockPointer};
use crate::request::{
    RequestStage, RunningRequest, SuspectBlock, VolumeCaller, VolumeCompletion, VolumeId,
    VolumeOperation, VolumeRequest, VolumeRequests,
};
use crate::row::VolumeKind;
use crate::transfers::{CompletedTransfer, TransferPurpose, TransferSpec};
use crate::tree::{PAGES_PER_CHANGE, TreeMiss, TreeWriter, is_exclusive, look_up, look_up_run};
use crate::{BlockPool, Volumes};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::crc32c::crc32c;
use rayos_base::disk::DiskOperation;
use rayos_base::offload::Offload;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_block::{IoPriority, SubmitIo};

/// One in this many of the pool's blocks is reserved for map pages.
const RESERVE_DIVISOR: u32 = 64;
const RESERVE_BLOCKS: u32 = 16;

/// A checksum is cheaper than a cipher, so a shorter read is not worth a copy and a tick.
const OFFLOADED_BLOCKS_MIN: usize = 16;

/// Outcome of advancing a request once.
pub(crate) enum RequestStep {
    /// The request made progress, and may make more.
    Progressed,
    Blocked,
    /// The volume's rate limits delay this request and later ones until this time.
    Throttled(Instant),
    Done(Result<(), VolumeError>),
}

impl Volumes {
    #[expect(clippy::result_large_err, reason = "what is refused comes back whole")]
    /// Queues a request. Call `next_completion` to get the result. On error, the request is handed back.
    pub fn submit(&mut self, request: VolumeRequest) -> Result<(), (VolumeError, VolumeRequest)> {
        self.submit_with_checksums(request, Box::default())
    }

    #[expect(clippy::result_large_err, reason = "what is refused comes back whole")]
    /// Like `submit`, with the CRC-32C of each written block for which the caller has it. The pool stores these
    /// unchecked, so a block that has changed since then reads as damaged.
    pub fn submit_with_checksums(
        &mut self,
        request: VolumeRequest,
        checksums: Box<[Option<u32>]>,
    ) -> Result<(), (VolumeError, VolumeRequest)> {
        let checked = match request.volume.slot {
            crate::distributed::SLOT => self.distributed.check(&request),
            _ => self.pool.check_request(&request),
        };
        let checked = if request.operation.is_change() && request.caller != VolumeCaller::Files {
            checked.and(self.pool.check_unlocked(request.volume))
        } else {
            checked
        };
        if let Err(error) = checked {
            return Err((error, request));
        }
        let slot = request.volume.slot;
        if slot == crate::distributed::SLOT {
            self.distributed.requests.push(request);
            return Ok(());
        }
        if let Err(request) = self.requests.add(self.pool.now, request, checksums) {
            return Err((VolumeError::Busy, request));
        }
        self.pool.live_mut(slot).pending += 1;
        Ok(())
    }

    /// Keeps this many free blocks for writes of `VolumeCaller::Store`.
    pub const fn reserve_for_store(&mut self, blocks: u64) {
        self.pool.store_reserve = blocks;
    }

    /// The free blocks that are not reserved.
    pub fn writable_blocks(&self) -> u64 {
        self.pool.writable_blocks()
    }

    /// Number of further requests that can be accepted.
    pub fn available_request_slots(&self) -> usize {
        self.requests.space()
    }

    /// Lets idle cores verify large reads. The caller must step in every tick while `has_batches`.
    pub fn set_offload(&mut self, offload: Offload) {
        self.pool.offload = offload;
    }

    pub fn has_batches(&self) -> bool {
        let requests = &self.requests;
        let mut running = requests.order.iter().flat_map(|it| &requests.slots[*it]);
        running.any(|it| it.verification.is_some())
    }

    /// Takes the next completed request.
    pub fn next_completion(&mut self) -> Option<VolumeCompletion> {
        let local = self.requests.done.pop();
        local.or_else(|| self.distributed.done.pop_front())
    }
}

impl BlockPool {
    pub(crate) fn live_of(&self, volume: VolumeId) -> Option<&LiveVolume> {
        let live = self.live.get(volume.slot)?.as_ref()?;
        let is_current = volume == self.handle(volume.slot, live.id);
        (is_current && live.state != VolumeState::Deleted).then_some(live)
    }

    fn tree_writer(&mut self, volume: usize) -> TreeWriter<'_> {
        let live = invariant!(some self.live[volume].as_mut(), "the slot is in use");
        TreeWriter {
            // The record has space for this many trees.
            is_record_full: self.open.changed_trees.len() >= VOLUME_DIRTY_TREES_MAX,
            cache: &mut self.cache,
            counts: &mut self.counts,
            tree: &mut live.tree,
            growth: &mut live.growth,
            levels: live.levels,
            volume,
            generation: self.open.generation,
        }
    }

    /// Points a volume's map at reserved blocks.
    pub(crate) fn map_blocks(
        &mut self,
        volume: usize,
        first: u64,
        pointers: &[BlockPointer],
    ) -> Result<(), TreeMiss> {
        let mut writer = self.tree_writer(volume);
        writer.prepare(first, pointers.len() as u64)?;
        writer.set(first, pointers)?;
        self.open.changed_trees.insert(volume);
        Ok(())
    }

    pub(crate) fn look_up(&mut self, volume: usize, block: u64) -> Result<BlockPointer, TreeMiss> {
        let LiveVolume { tree, levels, .. } = *self.live_mut(volume);
        look_up(&mut self.cache, tree.root, levels, block)
    }

    fn check_request(&self, request: &VolumeRequest) -> Result<(), VolumeError> {
        self.check_ready()?;
        let live = self.live_of(request.volume).ok_or(VolumeError::NoVolume)?;
        let name = || live.name.clone();

        let is_allowed = match request.caller {
            VolumeCaller::Tenant(tenant) => live.tenant == Some(tenant),
            _ => live.tenant.is_none(),
        };
        if !is_allowed {
            return Err(match live.tenant {
                Some(tenant) => VolumeError::AttachedTo {
                    name: name(),
                    tenant,
                },
                None => VolumeError::NotAttached { name: name() },
            });
        }

        if !live.state.is_served() || live.state == VolumeState::Detaching {
            let state = live.state;
            return Err(VolumeError::State {
                name: name(),
                state,
            });
        }
        if request.operation.is_change() && self.lost_pages > 0 {
            return Err(VolumeError::ReadOnly);
        }
        if matches!(
            request.operation,
            VolumeOperation::Flush | VolumeOperation::Commit
        ) {
            return Ok(());
        }

        let end = request.block.checked_add(request.blocks);
        let blocks = match (request.caller, live.kind.has_keys()) {
            (VolumeCaller::Objects | VolumeCaller::Backup, true) => KEYED_BLOCKS,
            (VolumeCaller::Objects, false) => 0,
            (_, false) => live.blocks,
            (_, true) => {
                let kind = VolumeKind::Block.name();
                return Err(VolumeError::WrongKind { name: name(), kind });
            }
        };
        if request.blocks == 0 || end.is_none_or(|end| end > blocks) {
            return Err(VolumeError::OutOfRange {
                blocks: live.blocks,
            });
        }

        if request.operation == VolumeOperation::Discard {
            return Ok(());
        }
        let capacity = request
            .data
            .as_ref()
            .map_or(0, |data| data.capacity() / BLOCK_BYTES);
        let max = capacity.min(VOLUME_REQUEST_BLOCKS_MAX) as u64;
        if request.blocks > max {
            return Err(VolumeError::BadRequest);
        }
        Ok(())
    }

    /// Rewrites a corrupt block on `member`. The block is not reallocated until the write completes.
    pub(crate) fn repair(&mut self, pointer: BlockPointer, member: usize, buffer: Buffer) {
        self.counts.begin_repair(pointer.block);
        let spec =
            TransferPurpose::Repair.spec(DiskOperation::Write, pointer.block, IoPriority::DEFAULT);
        self.transfers.start_on(spec, Some(buffer), member);
    }

    /// Rewrites a damaged map page if the cache has it. Returns whether it has.
    ///
    /// Requests do not notice such damage, so they would not cause a repair until the page is evicted.
    pub(crate) fn repair_from_cache(
        &mut self,
        pointer: BlockPointer,
        member: usize,
        damage: DamageKind,
    ) -> bool {
        if let Some(page) = self.cache.clean_page(pointer)
            && !damage.is_transient()
            && let Some(mut buffer) = self.bounce_buffers.pop()
        {
            buffer.bytes_mut()[..BLOCK_BYTES].copy_from_slice(page);
            self.repair(pointer, member, buffer);
            return true;
        }
        false
    }

    pub(crate) fn on_repaired(&mut self, completed: CompletedTransfer) {
        self.counts.end_repair(completed.spec.block);
        self.bounce_buffers.extend(completed.buffer);
    }

    pub(crate) fn writable_blocks(&self) -> u64 {
        let free = self.counts.free().saturating_sub(self.reserve());
        u64::from(free).saturating_sub(self.store_reserve)
    }

    /// The number of blocks that are reserved for map pages.
    pub(crate) const fn reserve(&self) -> u32 {
        RESERVE_BLOCKS + self.counts.blocks() / RESERVE_DIVISOR
    }

    pub(crate) fn record_damage(&mut self, volume: usize, damage: VolumeDamage) {
        if let Some(live) = &mut self.live[volume] {
            live.counters.damaged += 1;
            if !live.has_damaged_map() {
                live.last_damage = Some(damage);
            }
            live.transition(VolumeEvent::Damage);
            self.has_damage_news = true;
            if !live.is_damaged && self.lost_pages == 0 {
                live.is_damaged = true;
                self.open.changed_flags.insert(volume);
                self.open.touch(self.now);
            }
        }
    }
}

impl VolumeRequests {
    /// Advances all requests. Returns whether any made progress.
    pub(crate) fn serve(&mut self, pool: &mut BlockPool, io: &mut dyn SubmitIo) -> bool {
        self.ready_at = None;
        pool.has_space_waiter = false;

        let mut has_progressed = false;
        let mut throttled = Vec::new();
        let mut at = 0;
        while let Some(slot) = self.order.get(at).copied() {
            let running = self.get_mut(slot);
            let volume = running.request.volume.slot;
            let is_held = throttled.contains(&volume) && running.stage == RequestStage::Waiting;
            let step = if is_held {
                RequestStep::Blocked
            } else {
                running.advance(pool, io)
            };

            match step {
                RequestStep::Progressed => has_progressed = true,
                RequestStep::Blocked => at += 1,
                RequestStep::Throttled(until) => {
                    self.ready_at = Some(self.ready_at.map_or(until, |other| other.min(until)));
                    throttled.push(volume);
                    at += 1;
                }
                // Do not advance `at`: once this request is removed, the next one takes its index.
                RequestStep::Done(result) => {
                    self.finish(pool, slot, result);
                    has_progressed = true;
                }
            }
        }
        has_progressed
    }

    /// Fails one request that has no I/O in flight. Returns whether there was such a request.
    pub(crate) fn fail_next(&mut self, pool: &mut BlockPool, error: VolumeError) -> bool {
        let mut running = self.order.iter().flat_map(|slot| &self.slots[*slot]);
        let Some(idle) = running.find(|it| it.in_flight == 0) else {
            return false;
        };
        self.finish(pool, idle.slot, Err(error));
        true
    }

    fn finish(&mut self, pool: &mut BlockPool, slot: usize, result: Result<(), VolumeError>) {
        let running = self.remove(slot);
        let request = running.request;
        let took = pool.now.since(running.started_at);
        if let Some(live) = &mut pool.live[request.volume.slot]
            && live.id == request.volume.id
        {
            live.pending -= 1;
            count(live, &request, &result, took);
        }
        let is_internal = matches!(
            request.caller,
            VolumeCaller::Objects
                | VolumeCaller::Command
                | VolumeCaller::Replica
                | VolumeCaller::ReplicaReserve
                | VolumeCaller::ReplicaPoison
                | VolumeCaller::Backup
                | VolumeCaller::Store
                | VolumeCaller::Files
                | VolumeCaller::History
        );
        let done = VolumeCompletion { request, result };
        let is_queued = if is_internal {
            self.internal_done.push(done).is_ok()
        } else {
            self.done.push(done).is_ok()
        };
        invariant!(is_queued, "more requests completed than were submitted");
    }
}

impl RunningRequest {
    fn advance(&mut self, pool: &mut BlockPool, io: &mut dyn SubmitIo) -> RequestStep {
        if pool.live_of(self.request.volume).is_none() && self.in_flight == 0 {
            return self.abort(pool, VolumeError::Gone);
        }
        let is_mapped = matches!(self.stage, RequestStage::Committing(_));
        let is_refused = pool.lost_pages > 0 && self.request.operation.is_change();
        if is_refused && !is_mapped && self.in_flight == 0 {
            return self.abort(pool, VolumeError::ReadOnly);
        }
        match self.stage {
            RequestStage::Waiting => self.admit(pool, io),
            RequestStage::Resolving => self.resolve(pool, io),
            RequestStage::Reading => self.read_segments(pool),
            RequestStage::Rechecking(suspect) => self.recheck(pool, suspect),
            RequestStage::Writing => self.write_segments(pool),
            RequestStage::Mapping => self.map(pool),
            RequestStage::Discarding(next) => self.discard(pool, next),
            RequestStage::Committing(count) if pool.commit.count >= count => {
                RequestStep::Done(Ok(()))
            }
            RequestStage::Committing(_) => RequestStep::Blocked,
        }
    }

    pub(crate) fn set_stage(&mut self, stage: RequestStage) -> RequestStep {
        self.stage = stage;
        RequestStep::Progressed
    }

    /// Fails the request, and frees any blocks that it has allocated but not mapped.
    pub(crate) fn abort(&mut self, pool: &mut BlockPool, error: VolumeError) -> RequestStep {
        if matches!(self.stage, RequestStage::Writing | RequestStage::Mapping) {
            for pointer in self.pointers.iter().filter(|it| !it.is_none()) {
                pool.counts.cancel(pointer.block);
            }
        }
        RequestStep::Done(Err(error))
    }

    fn admit(&mut self, pool: &mut BlockPool, io: &mut dyn SubmitIo) -> RequestStep {
        let operation = self.request.operation;
        let bytes = match operation {
            VolumeOperation::Read | VolumeOperation::Write { .. } => {
                self.request.blocks * BLOCK_BYTES as u64
            }
            _ => 0,
        };

        let is_write = matches!(operation, VolumeOperation::Write { .. });
        let volume = self.request.volume;
        let blocks = self.request.blocks;
        // Directory writes are exempt from the size limit, so that keys can be deleted from a full volume.
        // A full volume can thus exceed the limit, so a restore is exempt too.
        let is_value =
            self.request.block >= VALUES_AT && self.request.caller != VolumeCaller::Backup;
        let is_full = |live: &LiveVolume| {
            live.kind.has_keys() && is_value && live.tree.data_blocks + blocks > live.blocks
        };
        if is_write && pool.live_of(volume).is_some_and(is_full) {
            return RequestStep::Done(Err(VolumeError::VolumeFull));
        }

        if is_write {
            match pool.check_write(&self.request) {
                Ok(Ok(())) => {}
                Ok(Err(refusal)) => return RequestStep::Done(Err(refusal)),
                Err(miss) => return self.on_miss(pool, miss),
            }
        }

        if is_write && !self.has_blocks(pool) {
            match self.can_use_reserve(pool) {
                Ok(true) => {}
                Ok(false) => return self.wait_for_blocks(pool),
                Err(miss) => return self.on_miss(pool, miss),
            }
        }
        if is_write && let Err(miss) = pool.counts.prepare_run(blocks as u32) {
            return self.on_miss(pool, miss);
        }

        let now = pool.now;
        let live = pool.live_mut(volume.slot);
        if let Err(at) = live.admit(now, bytes) {
            if !core::mem::replace(&mut self.was_throttled, true) {
                live.counters.throttled += 1;
            }
            return RequestStep::Throttled(at);
        }

        match operation {
            VolumeOperation::Read => self.set_stage(RequestStage::Resolving),
            VolumeOperation::Write { .. } => self.begin_write(pool, io),
            VolumeOperation::Discard => {
                self.set_stage(RequestStage::Discarding(self.request.block))
            }
            VolumeOperation::Flush | VolumeOperation::Commit => self.serve_flush(pool),
        }
    }

    fn serve_flush(&mut self, pool: &mut BlockPool) -> RequestStep {
        let mut count = pool.commit.started_count();
        if self.request.operation == VolumeOperation::Commit && pool.open.has_changes() {
            pool.open.is_commit_requested = true;
            count += 1;
        } else if pool.open.unlogged_since.is_some() {
            pool.open.is_flush_requested = true;
            count += 1;
        }
        self.set_stage(RequestStage::Committing(count))
    }

    /// Resolves a missing page or a lack of space, or fails the request.
    fn on_miss(&mut self, pool: &mut BlockPool, miss: TreeMiss) -> RequestStep {
        let priority = self.request.priority;
        match miss {
            TreeMiss::NotCached(pointer, location) => {
                pool.fetch(pointer, location, priority);
                RequestStep::Blocked
            }
            TreeMiss::InFlight => RequestStep::Blocked,
            TreeMiss::Full => {
                pool.open.is_commit_requested |= pool.open.has_changes();
                RequestStep::Blocked
            }
            TreeMiss::NoSpace => self.wait_for_blocks(pool),
            TreeMiss::Bad(pointer, location, bad) if bad.is_expired(pool.now) => {
                pool.cache.clear_errors();
                pool.fetch(pointer, location, priority);
                RequestStep::Blocked
            }
            TreeMiss::Bad(pointer, location, bad) => {
                if let Some(error) = bad.transient_error() {
                    pool.cache.clear_errors();
                    return self.abort(pool, VolumeError::Io(error));
                }
                let damage = pool.damage(location.blocks(), pointer.block, bad.member, bad.kind);
                self.on_damage(pool, damage)
            }
        }
    }

    fn resolve(&mut self, pool: &mut BlockPool, io: &mut dyn SubmitIo) -> RequestStep {
        let request = &self.request;
        let blocks = request.block..request.block + request.blocks;
        if let Err(error) = pool.check_replayed(request.volume, &blocks) {
            return RequestStep::Done(Err(error));
        }
        let found = &mut self.pointers[..request.blocks as usize];
        let LiveVolume { tree, levels, .. } = *pool.live_mut(request.volume.slot);
        match look_up_run(&mut pool.cache, tree.root, levels, request.block, found) {
            Ok(()) => self.begin_read(pool, io),
            Err(miss) => self.on_miss(pool, miss),
        }
    }

    fn recheck(&mut self, pool: &mut BlockPool, suspect: SuspectBlock) -> RequestStep {
        let request = &self.request;
        let block = request.block + suspect.segment as u64;
        match pool.look_up(request.volume.slot, block) {
            // The block was remapped during the read, and its old location reused.
            Ok(pointer) if pointer != suspect.pointer => self.set_stage(RequestStage::Resolving),
            Ok(pointer) => {
                let blocks = block..block + 1;
                let damage = pool.damage(blocks, pointer.block, suspect.member, suspect.kind);
                self.on_damage(pool, damage)
            }
            Err(miss) => self.on_miss(pool, miss),
        }
    }

    /// Points the map at the written blocks.
    fn map(&mut self, pool: &mut BlockPool) -> RequestStep {
        // A member that has joined meanwhile may lack the blocks, and its resync may have passed this volume.
        if self.resync_count != pool.members.resync_count {
            return self.become_writing(pool);
        }
        let request = &self.request;
        let pointers = &self.pointers[..request.blocks as usize];
        if let Err(miss) = pool.map_blocks(request.volume.slot, request.block, pointers) {
            return self.on_miss(pool, miss);
        }
        pool.add_intents(request.volume, request.block, pointers);
        let is_synced = request.operation == VolumeOperation::Write { is_synced: true };
        if !is_synced {
            return RequestStep::Done(Ok(()));
        }
        self.serve_flush(pool)
    }

    fn discard(&mut self, pool: &mut BlockPool, next: u64) -> RequestStep {
        let request = &self.request;
        let volume = request.volume.slot;
        let end = request.block + request.blocks;
        if next >= end {
            return RequestStep::Done(Ok(()));
        }
        let before = pool.live_mut(volume).tree;
        let mut change = pool.tree_writer(volume);
        let result = change
            .prepare(next, 1)
            .and_then(|()| change.discard(next, end));
        if *change.tree != before {
            pool.open.changed_trees.insert(volume);
            pool.open.touch(pool.now);
        }
        match result {
            Ok(next) => self.set_stage(RequestStage::Discarding(next)),
            Err(miss) => self.on_miss(pool, miss),
        }
    }

    /// Whether a write fits without using the reserve for map pages.
    pub(crate) fn has_blocks(&self, pool: &BlockPool) -> bool {
        let request = &self.request;
        // Deleting a key or a file from a full pool still needs a write to the directory or the log.
        let is_directory = match request.caller {
            VolumeCaller::Objects => request.block < VALUES_AT,
            VolumeCaller::Files => request.operation == VolumeOperation::Write { is_synced: true },
            _ => false,
        };
        let reserve = if is_directory {
            PAGES_PER_CHANGE as u32
        } else {
            pool.reserve()
        };
        let for_store = if is_directory || request.caller == VolumeCaller::Store {
            0
        } else {
            pool.store_reserve
        };
        u64::from(pool.counts.free()) >= request.blocks + u64::from(reserve) + for_store
    }

    /// Half of the reserve is for the logs of replicas, and for overwrites that free as much as they take.
    fn can_use_reserve(&self, pool: &mut BlockPool) -> Result<bool, TreeMiss> {
        let request = &self.request;
        let kept = u64::from(pool.reserve() / 2) + pool.store_reserve;
        if u64::from(pool.counts.free()) < request.blocks + kept {
            return Ok(false);
        }
        if request.caller == VolumeCaller::ReplicaReserve {
            return Ok(true);
        }
        // A waiter fails only once nothing is left to commit, which a stream of overwrites would prevent.
        if pool.has_space_waiter {
            return Ok(false);
        }
        let LiveVolume { tree, levels, .. } = *pool.live_mut(request.volume.slot);
        for block in request.block..request.block + request.blocks {
            if !is_exclusive(&mut pool.cache, &mut pool.counts, tree.root, levels, block)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Waits if blocks may be about to be freed; otherwise fails the request with `NoSpace`.
    pub(crate) fn wait_for_blocks(&mut self, pool: &mut BlockPool) -> RequestStep {
        let may_free_blocks = pool.counts.has_decrements()
            || pool.counts.has_busy_blocks()
            || !pool.reaper.is_idle()
            || !pool.commit.is_idle();
        if may_free_blocks {
            pool.has_space_waiter = true;
            pool.open.is_commit_requested |= pool.open.has_changes();
            return RequestStep::Blocked;
        }
        self.abort(pool, VolumeError::NoSpace)
    }

    /// Starts a transfer. A split request transfers its next block, and any other request transfers all its blocks.
    ///
    /// Returns `false` if no transfer slot or buffer is free.
    fn start_transfer(&mut self, pool: &mut BlockPool, operation: DiskOperation) -> bool {
        if pool.transfers.space() == 0 {
            return false;
        }

        let request = &mut self.request;
        let first = self.next_segment;
        let (buffer, blocks) = if self.is_split {
            let Some(mut bounce) = pool.bounce_buffers.pop() else {
                return false;
            };
            if let (DiskOperation::Write, Some(data)) = (operation, &request.data) {
                block_mut(&mut bounce, 0).copy_from_slice(block_of(data, first));
            }
            (Some(bounce), 1)
        } else {
            (request.data.take(), request.blocks as u32)
        };

        let slot = self.slot;
        let segment = self.is_split.then_some(first);
        let spec = TransferSpec {
            purpose: TransferPurpose::Request { slot, segment },
            operation,
            block: self.pointers[first].block,
            blocks,
            priority: request.priority,
            tenant: match request.caller {
                VolumeCaller::Tenant(tenant) => tenant,
                _ => Tenant::KERNEL,
            },
        };

        self.next_segment += blocks as usize;
        self.in_flight += 1;
        pool.transfers.start(spec, buffer, &pool.members);
        true
    }

    /// Whether every member can transfer the whole request at once.
    fn fits_one_transfer(&self, pool: &BlockPool, io: &dyn SubmitIo) -> bool {
        let blocks = self.request.blocks as usize;
        let mut members = pool.members.iter();
        members.all(|(_, member)| {
            let facts = member.region.and_then(|region| io.facts(region.disk));
            facts.is_none_or(|facts| blocks * BLOCK_BYTES <= facts.transfer_bytes_max)
        })
    }

    fn begin_read(&mut self, pool: &mut BlockPool, io: &mut dyn SubmitIo) -> RequestStep {
        let blocks = self.request.blocks as usize;
        self.is_split |= !is_run(&self.pointers[..blocks]) || !self.fits_one_transfer(pool, io);
        self.next_segment = 0;
        if !self.is_split && !self.start_transfer(pool, DiskOperation::Read) {
            return RequestStep::Blocked;
        }
        self.set_stage(RequestStage::Reading)
    }

    pub(crate) fn read_segments(&mut self, pool: &mut BlockPool) -> RequestStep {
        loop {
            let segment = self.next_segment;
            let blocks = self.request.blocks as usize;
            if segment == blocks || self.suspect.is_some() || self.error.is_some() {
                break;
            }
            if self.pointers[segment].is_none() {
                if let Some(data) = &mut self.request.data {
                    block_mut(data, segment).fill(0);
                }
                self.next_segment += 1;
                continue;
            }
            if !self.start_transfer(pool, DiskOperation::Read) {
                return RequestStep::Blocked;
            }
        }

        if let Some(batch) = self.verification.take_if(|it| it.is_ready())
            && !batch.finish()
        {
            self.retry_split();
            return RequestStep::Progressed;
        }

        if self.in_flight > 0 || self.verification.is_some() {
            return RequestStep::Blocked;
        }
        if let Some(error) = self.error.take() {
            return RequestStep::Done(Err(error));
        }
        match self.suspect.take() {
            Some(suspect) => self.set_stage(RequestStage::Rechecking(suspect)),
            None => RequestStep::Done(Ok(())),
        }
    }

    /// Allocates blocks for a write and starts it.
    fn begin_write(&mut self, pool: &mut BlockPool, io: &mut dyn SubmitIo) -> RequestStep {
        let blocks = self.request.blocks;
        let is_split = !self.fits_one_transfer(pool, io);
        let run = pool.counts.allocate_run(blocks as u32);
        for segment in 0..blocks as usize {
            let block = match run {
                Some(first) => Some(first + segment as u32),
                None => pool.counts.allocate_run(1),
            };
            let data = self.request.data.as_ref();
            let compute = || data.map_or(0, |data| crc32c(block_of(data, segment)));
            let given = self.checksums.get(segment).copied().flatten();
            self.pointers[segment] = BlockPointer {
                // `prepare_run` has checked that there are enough free blocks.
                block: block.unwrap_or(0),
                crc: given.unwrap_or_else(compute),
                birth: 0,
            };
            if self.request.caller == VolumeCaller::ReplicaPoison {
                self.pointers[segment].crc ^= u32::MAX;
            }
        }
        self.is_split = is_split || run.is_none();
        self.become_writing(pool)
    }

    fn become_writing(&mut self, pool: &BlockPool) -> RequestStep {
        self.resync_count = pool.members.resync_count;
        self.next_segment = 0;
        self.set_stage(RequestStage::Writing)
    }

    pub(crate) fn write_segments(&mut self, pool: &mut BlockPool) -> RequestStep {
        while self.next_segment < self.request.blocks as usize && self.error.is_none() {
            if !self.start_transfer(pool, DiskOperation::Write) {
                return RequestStep::Blocked;
            }
        }
        if self.in_flight > 0 {
            return RequestStep::Blocked;
        }
        match self.error.take() {
            Some(error) => self.abort(pool, error),
            None => self.set_stage(RequestStage::Mapping),
        }
    }

    /// Handles a completed transfer of a request.
    pub(crate) fn on_io(
        &mut self,
        pool: &mut BlockPool,
        segment: Option<usize>,
        completed: CompletedTransfer,
    ) {
        let is_read = completed.spec.operation == DiskOperation::Read;
        match (segment, is_read) {
            (None, true) => self.on_whole_read(&pool.offload, completed),
            (Some(segment), true) => self.on_segment_read(pool, segment, completed),
            (_, false) => {
                self.in_flight -= 1;
                if let Err(error) = completed.result {
                    self.error = Some(VolumeError::Io(error));
                }
                match segment {
                    None => self.request.data = completed.buffer,
                    Some(_) => pool.bounce_buffers.extend(completed.buffer),
                }
            }
        }
    }

    fn on_whole_read(&mut self, offload: &Offload, completed: CompletedTransfer) {
        self.in_flight = 0;
        self.request.data = completed.buffer;
        let Some(data) = &self.request.data else {
            return;
        };
        if completed.result.is_err() {
            return self.retry_split();
        }
        let blocks = self.request.blocks as usize;
        let bytes = &data.bytes()[..blocks * BLOCK_BYTES];
        let can_wait = !self.request.priority.is_time_critical();
        if can_wait && blocks >= OFFLOADED_BLOCKS_MIN && offload.accepts(bytes.len()) {
            let copy = bytes.to_vec();
            let pointers = self.pointers;
            let work = move || is_intact(&copy, &pointers);
            self.verification = Some(offload.spawn(bytes.len(), work));
        } else if !is_intact(bytes, &self.pointers) {
            self.retry_split();
        }
    }

    /// Repeats a read block by block, to find the bad block and try other members.
    const fn retry_split(&mut self) {
        self.is_split = true;
        self.stage = RequestStage::Resolving;
    }

    fn on_segment_read(
        &mut self,
        pool: &mut BlockPool,
        segment: usize,
        completed: CompletedTransfer,
    ) {
        let pointer = self.pointers[segment];
        let kind = match completed.verify(pointer.crc) {
            Ok(bytes) => {
                if let Some(data) = &mut self.request.data {
                    block_mut(data, segment).copy_from_slice(bytes);
                }
                self.in_flight -= 1;
                return self.maybe_repair(pool, segment, completed);
            }
            Err(kind) => kind,
        };

        let member = completed.member;
        let Err(completed) = pool.transfers.fail_over(completed, &pool.members) else {
            return;
        };
        pool.bounce_buffers.extend(completed.buffer);
        self.in_flight -= 1;

        match kind {
            DamageKind::Unreadable(error) if !error.is_medium_error() => {
                self.error = Some(VolumeError::Io(error));
            }
            _ => {
                self.suspect = Some(SuspectBlock {
                    segment,
                    pointer,
                    member,
                    kind,
                });
            }
        }
    }

    /// Repairs a block after a read, provided that the map still uses the block. The block is rewritten on the first
    /// member whose read failed.
    fn maybe_repair(&mut self, pool: &mut BlockPool, segment: usize, completed: CompletedTransfer) {
        let first = completed
            .failed_members()
            .find(|member| pool.members.healthy().any(|healthy| healthy == *member));
        let buffer = invariant!(some completed.buffer, "the block was verified");
        let Some(member) = first else {
            pool.bounce_buffers.push(buffer);
            return;
        };
        let pointer = self.pointers[segment];
        let request = &self.request;
        let block = request.block + segment as u64;
        let volume = request.volume.slot;
        pool.live_mut(volume).counters.damaged += 1;
        if pool.look_up(volume, block) != Ok(pointer) || pool.transfers.space() == 0 {
            pool.bounce_buffers.push(buffer);
            return;
        }
        pool.repair(pointer, member, buffer);
        pool.live_mut(volume).counters.repaired += 1;
    }

    /// Records data loss and fails the request.
    pub(crate) fn on_damage(&mut self, pool: &mut BlockPool, damage: VolumeDamage) -> RequestStep {
        if damage.kind != DamageKind::Poisoned {
            pool.record_damage(self.request.volume.slot, damage);
        }
        self.abort(pool, VolumeError::Damaged { damage })
    }
}

fn count(
    live: &mut LiveVolume,
    request: &VolumeRequest,
    result: &Result<(), VolumeError>,
    took: Duration,
) {
    let counters = &mut live.counters;
    if result.is_err() {
        counters.failed += 1;
        return;
    }
    let bytes = request.blocks.saturating_mul(BLOCK_BYTES as u64);
    counters.busy = counters.busy.saturating_add(took);
    match request.operation {
        VolumeOperation::Read => {
            counters.reads += 1;
            counters.read_bytes += bytes;
        }
        VolumeOperation::Write { .. } => {
            counters.writes += 1;
            counters.written_bytes += bytes;
        }
        VolumeOperation::Flush | VolumeOperation::Commit => counters.flushes += 1,
        VolumeOperation::Discard => counters.discards += 1,
    }
}

fn is_intact(bytes: &[u8], pointers: &[BlockPointer]) -> bool {
    let mut blocks = bytes.chunks(BLOCK_BYTES).zip(pointers);
    blocks.all(|(block, pointer)| crc32c(block) == pointer.crc)
}

fn is_run(pointers: &[BlockPointer]) -> bool {
    pointers.first().is_some_and(|first| !first.is_none())
        && pointers.is_sorted_by(|a, b| a.block.checked_add(1) == Some(b.block))
}

pub(crate) fn block_of(data: &Buffer, segment: usize) -> &[u8] {
    &data.bytes()[segment * BLOCK_BYTES..(segment + 1) * BLOCK_BYTES]
}

pub(crate) fn block_mut(data: &mut Buffer, segment: usize) -> &mut [u8] {
    &mut data.bytes_mut()[segment * BLOCK_BYTES..(segment + 1) * BLOCK_BYTES]
}
