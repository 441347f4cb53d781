//! Serves read, write, discard and flush requests.
//!
//! Invariants: the map points to a block only once its data has reached the disk, or at least the disk's cache; data is
//! verified before it is returned.

use crate::error::VolumeError;
use crate::limits::VOLUME_REQUEST_BLOCKS_MAX;
use crate::live::LiveVolume;
use crate::objects::{KEYED_BLOCKS, VALUES_AT};
use crate::pointer::{BLOCK_BYTES, BlockPointer};
use crate::request::{VolumeCaller, VolumeDone, VolumeId, VolumeOperation, VolumeRequest};
use crate::requests::{RequestStage, RunningRequest, SuspectBlock, VolumeRequests};
use crate::row::VolumeKind;
use crate::state::VolumeState;
use crate::tree::{TreeMiss, TreeWriter, look_up, look_up_run};
use crate::{BlockPool, Volumes};
use rayos_base::time::{Duration, Instant};
use rayos_block::SubmitIo;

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
    /// Queues a request, whose result comes from `next_done`. A rejected request is returned.
    pub fn submit(&mut self, request: VolumeRequest) -> Result<(), (VolumeError, VolumeRequest)> {
        let checked = match request.volume.slot {
            crate::distributed::SLOT => self.distributed.check(&request),
            _ => self.pool.check_request(&request),
        };
        if let Err(error) = checked {
            return Err((error, request));
        }
        let slot = request.volume.slot;
        if slot == crate::distributed::SLOT {
            self.distributed.requests.push(request);
            return Ok(());
        }
        if let Err(request) = self.requests.add(self.pool.now, request) {
            return Err((VolumeError::Busy, request));
        }
        self.pool.live_mut(slot).pending += 1;
        Ok(())
    }

    /// Number of further requests that can be accepted.
    pub fn space(&self) -> usize {
        self.requests.space()
    }

    /// Takes the next completed request.
    pub fn next_done(&mut self) -> Option<VolumeDone> {
        let local = self.requests.done.pop();
        local.or_else(|| self.distributed.done.pop_front())
    }
}

impl BlockPool {
    pub(crate) fn live_of(&self, volume: VolumeId) -> Option<&LiveVolume> {
        let live = self.live.get(volume.slot)?.as_ref()?;
        (live.id == volume.id && live.state != VolumeState::Deleted).then_some(live)
    }

    fn tree_writer(&mut self, volume: usize) -> TreeWriter<'_> {
        let live = invariant!(some self.live[volume].as_mut(), "the slot is in use");
        TreeWriter {
            cache: &mut self.cache,
            counts: &mut self.counts,
            released: &mut self.open.released,
            tree: &mut live.tree,
            levels: live.levels,
            volume,
            generation: self.open.generation,
        }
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
        let is_change = !matches!(
            request.operation,
            VolumeOperation::Read | VolumeOperation::Flush
        );
        if is_change && self.lost_pages > 0 {
            return Err(VolumeError::ReadOnly);
        }
        if request.operation == VolumeOperation::Flush {
            return Ok(());
        }
        let end = request.block.checked_add(request.blocks);
        let blocks = match (request.caller, live.kind.has_keys()) {
            (VolumeCaller::Objects, true) => KEYED_BLOCKS,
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
}

impl VolumeRequests {
    /// Advances all requests. Returns whether any made progress.
    pub(crate) fn serve(&mut self, pool: &mut BlockPool, io: &mut dyn SubmitIo) -> bool {
        self.ready_at = None;
        let mut has_progressed = false;
        let mut throttled = 0_u32;
        let mut at = 0;
        while let Some(slot) = self.order.get(at).copied() {
            let running = self.get_mut(slot);
            let volume = running.request.volume.slot;
            let is_held = throttled & 1 << volume != 0 && running.stage == RequestStage::Waiting;
            let step = match is_held {
                true => RequestStep::Blocked,
                false => running.advance(pool, io),
            };
            match step {
                RequestStep::Progressed => has_progressed = true,
                RequestStep::Blocked => at += 1,
                RequestStep::Throttled(until) => {
                    self.ready_at = Some(self.ready_at.map_or(until, |other| other.min(until)));
                    throttled |= 1 << volume;
                    at += 1;
                }
                // The next request moves to this index.
                RequestStep::Done(result) => {
                    self.finish(pool, slot, result);
                    has_progressed = true;
                }
            }
        }
        has_progressed
    }

    /// Fails one request without I/O in flight. Returns whether there was one.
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
            VolumeCaller::Objects | VolumeCaller::Command | VolumeCaller::Replica
        );
        let done = VolumeDone { request, result };
        let is_queued = match is_internal {
            true => self.internal_done.push(done).is_ok(),
            false => self.done.push(done).is_ok(),
        };
        invariant!(is_queued, "more requests ended than were taken");
    }
}

impl RunningRequest {
    fn advance(&mut self, pool: &mut BlockPool, io: &mut dyn SubmitIo) -> RequestStep {
        if pool.live_of(self.request.volume).is_none() && self.in_flight == 0 {
            return self.abort(pool, VolumeError::Gone);
        }
        match self.stage {
            RequestStage::Waiting => self.admit(pool, io),
            RequestStage::Resolving => self.resolve(pool, io),
            RequestStage::Reading => self.read_segments(pool),
            RequestStage::Rechecking(suspect) => self.recheck(pool, suspect),
            RequestStage::Writing => self.write_segments(pool),
            RequestStage::Mapping => self.map(pool),
            RequestStage::Discarding(next) => self.discard(pool, next),
            RequestStage::Committing(generation) if pool.commit.durable >= generation => {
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
                pool.counts.decrement(pointer.block);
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
        let (volume, blocks) = (self.request.volume, self.request.blocks);
        // Directory writes are exempt from the size limit, because deleting a key needs one.
        let is_value = self.request.block >= VALUES_AT;
        let is_full = |live: &LiveVolume| {
            live.kind.has_keys() && is_value && live.tree.data_blocks + blocks > live.blocks
        };
        if is_write && pool.live_of(volume).is_some_and(is_full) {
            return RequestStep::Done(Err(VolumeError::VolumeFull));
        }
        if is_write && !self.has_blocks(pool) {
            return self.wait_for_blocks(pool);
        }
        let (now, live) = (pool.now, pool.live_mut(volume.slot));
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
            VolumeOperation::Flush => self.serve_flush(pool),
        }
    }

    fn serve_flush(&mut self, pool: &mut BlockPool) -> RequestStep {
        if pool.open.has_changes() {
            pool.open.is_commit_requested = true;
            return self.set_stage(RequestStage::Committing(pool.open.generation));
        }
        match pool.commit.generation() {
            Some(generation) => self.set_stage(RequestStage::Committing(generation)),
            None => RequestStep::Done(Ok(())),
        }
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
            TreeMiss::Bad(pointer, location, bad) => {
                if let Some(error) = bad.transient_error() {
                    pool.cache.clear_errors();
                    return self.abort(pool, VolumeError::Io(error));
                }
                let location = pool.damage(location.first, pointer.block, bad.member, bad.kind);
                self.on_damage(pool, location)
            }
        }
    }

    fn resolve(&mut self, pool: &mut BlockPool, io: &mut dyn SubmitIo) -> RequestStep {
        let request = &self.request;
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
                let damage = pool.damage(block, pointer.block, suspect.member, suspect.kind);
                self.on_damage(pool, damage)
            }
            Err(miss) => self.on_miss(pool, miss),
        }
    }

    /// Points the map at the written blocks.
    fn map(&mut self, pool: &mut BlockPool) -> RequestStep {
        let request = &self.request;
        let volume = request.volume.slot;
        let mut change = pool.tree_writer(volume);
        let pointers = &self.pointers[..request.blocks as usize];
        let result = change
            .prepare(request.block, request.blocks)
            .and_then(|()| change.set(request.block, pointers));
        if let Err(miss) = result {
            return self.on_miss(pool, miss);
        }
        pool.live_mut(volume).is_dirty = true;
        let is_synced = request.operation == VolumeOperation::Write { is_synced: true };
        pool.open.touch(pool.now);
        if !is_synced {
            return RequestStep::Done(Ok(()));
        }
        pool.open.is_commit_requested = true;
        self.set_stage(RequestStage::Committing(pool.open.generation))
    }

    fn discard(&mut self, pool: &mut BlockPool, next: u64) -> RequestStep {
        let request = &self.request;
        let (volume, end) = (request.volume.slot, request.block + request.blocks);
        if next >= end {
            return RequestStep::Done(Ok(()));
        }
        let before = pool.live_mut(volume).tree;
        let mut change = pool.tree_writer(volume);
        let result = change
            .prepare(next, 1)
            .and_then(|()| change.discard(next, end));
        if *change.tree != before {
            pool.live_mut(volume).is_dirty = true;
            pool.open.touch(pool.now);
        }
        match result {
            Ok(next) => self.set_stage(RequestStage::Discarding(next)),
            Err(miss) => self.on_miss(pool, miss),
        }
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
    counters.busy = Duration::from_nanos(counters.busy.as_nanos().saturating_add(took.as_nanos()));
    match request.operation {
        VolumeOperation::Read => {
            counters.reads += 1;
            counters.read_bytes += bytes;
        }
        VolumeOperation::Write { .. } => {
            counters.writes += 1;
            counters.written_bytes += bytes;
        }
        VolumeOperation::Flush => counters.flushes += 1,
        VolumeOperation::Discard => counters.discards += 1,
    }
}
