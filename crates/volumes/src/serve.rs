//! Serves read, write, discard and flush requests.
//!
//! Invariants: the map points to a block only once its data has reached the disk, or at least the disk's cache; data is
//! verified before it is returned.

use crate::Volumes;
use crate::error::VolumeError;
use crate::live::LiveVolume;
use crate::objects::{KEYED_BLOCKS, VALUES_AT};
use crate::pointer::{BLOCK_BYTES, BlockPointer};
use crate::request::{VolumeCaller, VolumeDone, VolumeId, VolumeOperation, VolumeRequest};
use crate::requests::RequestStage;
use crate::row::VolumeKind;
use crate::state::VolumeState;
use crate::tree::{TreeMiss, TreeWriter, look_up, look_up_run};
use rayos_base::limits::VOLUME_REQUEST_BLOCKS_MAX;
use rayos_base::time::Duration;
use rayos_block::SubmitIo;

/// Outcome of advancing a request once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestStep {
    /// The request made progress, and may make more.
    Progressed,
    Blocked,
    /// The volume's rate limits delay this request and later ones.
    Throttled,
}

impl Volumes {
    #[expect(clippy::result_large_err, reason = "what is refused comes back whole")]
    /// Queues a request, whose result comes from `next_done`. A rejected request is returned.
    pub fn submit(&mut self, request: VolumeRequest) -> Result<(), (VolumeError, VolumeRequest)> {
        if let Err(error) = self.check_request(&request) {
            return Err((error, request));
        }
        let slot = request.volume.slot;
        if slot == crate::distributed::SLOT {
            self.distributed.requests.push(request);
            return Ok(());
        }
        if let Err(request) = self.requests.add(self.now, request) {
            return Err((VolumeError::Busy, request));
        }
        if let Some(live) = &mut self.live[slot] {
            live.pending += 1;
        }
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

    pub(crate) fn live_of(&self, volume: VolumeId) -> Option<&LiveVolume> {
        let live = self.live.get(volume.slot)?.as_ref()?;
        (live.id == volume.id && live.state != VolumeState::Deleted).then_some(live)
    }

    fn check_request(&self, request: &VolumeRequest) -> Result<(), VolumeError> {
        if request.volume.slot == crate::distributed::SLOT {
            return self.distributed.check(request);
        }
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

    /// Advances all requests. Returns whether any made progress.
    pub(crate) fn serve(&mut self, io: &mut dyn SubmitIo) -> bool {
        self.requests.ready_at = None;
        let mut has_progressed = false;
        let mut throttled = 0_u32;
        let mut at = 0;
        while let Some(slot) = self.requests.order.get(at).copied() {
            let volume = self.requests.slots[slot]
                .as_ref()
                .map_or(0, |it| it.request.volume.slot);
            let is_held = throttled & 1 << volume != 0 && self.is_waiting(slot);
            while !is_held && self.requests.slots[slot].is_some() {
                match self.advance_request(slot, io) {
                    RequestStep::Progressed => has_progressed = true,
                    RequestStep::Blocked => break,
                    RequestStep::Throttled => {
                        throttled |= 1 << volume;
                        break;
                    }
                }
            }
            // If the request completed, the next one has moved to this index.
            if self.requests.order.get(at) == Some(&slot) {
                at += 1;
            }
        }
        has_progressed
    }

    fn is_waiting(&self, slot: usize) -> bool {
        let running = self.requests.slots[slot].as_ref();
        running.is_some_and(|running| running.stage == RequestStage::Waiting)
    }

    fn advance_request(&mut self, slot: usize, io: &mut dyn SubmitIo) -> RequestStep {
        let Some(running) = &self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        let (stage, volume) = (running.stage, running.request.volume);
        if self.live_of(volume).is_none() && running.in_flight == 0 {
            return self.on_volume_gone(slot);
        }
        match stage {
            RequestStage::Waiting => self.admit(slot, io),
            RequestStage::Resolving => self.resolve(slot, io),
            RequestStage::Reading => self.read_segments(slot),
            RequestStage::Rechecking(suspect) => self.recheck(slot, suspect),
            RequestStage::Writing => self.write_segments(slot),
            RequestStage::Mapping => self.map(slot),
            RequestStage::Discarding(next) => self.discard(slot, next),
            RequestStage::Committing(generation) if self.commit.durable >= generation => {
                self.finish(slot, Ok(()))
            }
            RequestStage::Committing(_) => RequestStep::Blocked,
        }
    }

    pub(crate) fn set_stage(&mut self, slot: usize, stage: RequestStage) -> RequestStep {
        if let Some(running) = &mut self.requests.slots[slot] {
            running.stage = stage;
        }
        RequestStep::Progressed
    }

    pub(crate) fn finish(&mut self, slot: usize, result: Result<(), VolumeError>) -> RequestStep {
        let Some(running) = self.requests.remove(slot) else {
            return RequestStep::Progressed;
        };
        let request = running.request;
        let took = self.now.since(running.started_at);
        if let Some(live) = &mut self.live[request.volume.slot]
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
            true => self.requests.internal_done.push(done).is_ok(),
            false => self.requests.done.push(done).is_ok(),
        };
        invariant!(is_queued, "more requests ended than were taken");
        RequestStep::Progressed
    }

    fn on_volume_gone(&mut self, slot: usize) -> RequestStep {
        if let Some(running) = &self.requests.slots[slot]
            && matches!(running.stage, RequestStage::Writing | RequestStage::Mapping)
        {
            self.free_request_blocks(slot);
        }
        self.finish(slot, Err(VolumeError::Gone))
    }

    /// Frees the blocks allocated for an aborted write.
    pub(crate) fn free_request_blocks(&mut self, slot: usize) {
        if let Some(running) = &mut self.requests.slots[slot] {
            for pointer in &mut running.pointers {
                if !pointer.is_none() {
                    self.counts.decrement(pointer.block);
                    *pointer = BlockPointer::NONE;
                }
            }
        }
    }

    fn admit(&mut self, slot: usize, io: &mut dyn SubmitIo) -> RequestStep {
        let Some(running) = &mut self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        let operation = running.request.operation;
        let bytes = match operation {
            VolumeOperation::Read | VolumeOperation::Write { .. } => {
                running.request.blocks * BLOCK_BYTES as u64
            }
            _ => 0,
        };
        let is_write = matches!(operation, VolumeOperation::Write { .. });
        let (volume, blocks) = (running.request.volume, running.request.blocks);
        // Directory writes are exempt from the size limit, because deleting a key needs one.
        let is_value = running.request.block >= VALUES_AT;
        let is_full = |live: &LiveVolume| {
            live.kind.has_keys() && is_value && live.tree.data_blocks + blocks > live.blocks
        };
        if is_write && self.live_of(volume).is_some_and(is_full) {
            return self.finish(slot, Err(VolumeError::VolumeFull));
        }
        if is_write && !self.has_blocks(slot) {
            return self.wait_for_blocks(slot);
        }
        let volume = self.requests.slots[slot]
            .as_ref()
            .map(|it| it.request.volume);
        let Some(live) = volume.and_then(|volume| self.live[volume.slot].as_mut()) else {
            return RequestStep::Blocked;
        };
        if let Err(at) = live.admit(self.now, bytes) {
            let ready = self.requests.ready_at.map_or(at, |other| other.min(at));
            self.requests.ready_at = Some(ready);
            if let Some(running) = &mut self.requests.slots[slot]
                && !core::mem::replace(&mut running.was_throttled, true)
            {
                live.counters.throttled += 1;
            }
            return RequestStep::Throttled;
        }
        match operation {
            VolumeOperation::Read => self.set_stage(slot, RequestStage::Resolving),
            VolumeOperation::Write { .. } => self.begin_write(slot, io),
            VolumeOperation::Discard => {
                let first = self.requests.slots[slot]
                    .as_ref()
                    .map_or(0, |it| it.request.block);
                self.set_stage(slot, RequestStage::Discarding(first))
            }
            VolumeOperation::Flush => self.serve_flush(slot),
        }
    }

    fn serve_flush(&mut self, slot: usize) -> RequestStep {
        if self.open.has_changes() {
            self.open.is_commit_requested = true;
            return self.set_stage(slot, RequestStage::Committing(self.open.generation));
        }
        match self.commit.generation() {
            Some(generation) => self.set_stage(slot, RequestStage::Committing(generation)),
            None => self.finish(slot, Ok(())),
        }
    }

    /// Resolves a missing page or a lack of space, or fails the request.
    fn on_miss(&mut self, slot: usize, miss: TreeMiss) -> RequestStep {
        let Some(running) = &self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        let priority = running.request.priority;
        match miss {
            TreeMiss::NotCached(pointer, location) => {
                self.fetch(pointer, location, priority);
                RequestStep::Blocked
            }
            TreeMiss::InFlight => RequestStep::Blocked,
            TreeMiss::Full => {
                self.open.is_commit_requested |= self.open.has_changes();
                RequestStep::Blocked
            }
            TreeMiss::NoSpace => self.wait_for_blocks(slot),
            TreeMiss::Bad(pointer, location, bad) => {
                self.free_blocks_if_write(slot);
                if let Some(error) = bad.transient_error() {
                    self.cache.clear_errors();
                    return self.finish(slot, Err(VolumeError::Io(error)));
                }
                let location = self.damage(location.first, pointer.block, bad.member, bad.kind);
                self.on_damage(slot, location)
            }
        }
    }

    fn free_blocks_if_write(&mut self, slot: usize) {
        let is_write = self.requests.slots[slot].as_ref().is_some_and(|running| {
            matches!(running.request.operation, VolumeOperation::Write { .. })
        });
        if is_write {
            self.free_request_blocks(slot);
        }
    }

    fn resolve(&mut self, slot: usize, io: &mut dyn SubmitIo) -> RequestStep {
        let Some(running) = &mut self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        let request = &running.request;
        let Some(live) = &self.live[request.volume.slot] else {
            return RequestStep::Blocked;
        };
        let found = &mut running.pointers[..request.blocks as usize];
        let root = live.tree.root;
        match look_up_run(&mut self.cache, root, live.levels, request.block, found) {
            Ok(()) => self.begin_read(slot, io),
            Err(miss) => self.on_miss(slot, miss),
        }
    }

    fn recheck(&mut self, slot: usize, suspect: crate::requests::SuspectBlock) -> RequestStep {
        let Some(running) = &self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        let request = &running.request;
        let Some(live) = &self.live[request.volume.slot] else {
            return RequestStep::Blocked;
        };
        let block = request.block + suspect.segment as u64;
        match look_up(&mut self.cache, live.tree.root, live.levels, block) {
            // The block was remapped during the read, and its old location reused.
            Ok(pointer) if pointer != suspect.pointer => {
                self.set_stage(slot, RequestStage::Resolving)
            }
            Ok(pointer) => {
                let damage = self.damage(block, pointer.block, suspect.member, suspect.kind);
                self.on_damage(slot, damage)
            }
            Err(miss) => self.on_miss(slot, miss),
        }
    }

    /// Points the map at the written blocks.
    fn map(&mut self, slot: usize) -> RequestStep {
        let Some(running) = &mut self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        let request = &running.request;
        let volume = request.volume.slot;
        let Some(live) = &mut self.live[volume] else {
            return RequestStep::Blocked;
        };
        let mut change = TreeWriter {
            cache: &mut self.cache,
            counts: &mut self.counts,
            released: &mut self.open.released,
            tree: &mut live.tree,
            levels: live.levels,
            volume,
            generation: self.open.generation,
        };
        let pointers = &running.pointers[..request.blocks as usize];
        let result = change
            .prepare(request.block, request.blocks)
            .and_then(|()| change.set(request.block, pointers));
        if let Err(miss) = result {
            return self.on_miss(slot, miss);
        }
        live.is_dirty = true;
        running.pointers.fill(BlockPointer::NONE);
        let is_synced = request.operation == VolumeOperation::Write { is_synced: true };
        self.open.touch(self.now);
        if !is_synced {
            return self.finish(slot, Ok(()));
        }
        self.open.is_commit_requested = true;
        self.set_stage(slot, RequestStage::Committing(self.open.generation))
    }

    fn discard(&mut self, slot: usize, next: u64) -> RequestStep {
        let Some(running) = &self.requests.slots[slot] else {
            return RequestStep::Blocked;
        };
        let request = &running.request;
        let (volume, end) = (request.volume.slot, request.block + request.blocks);
        if next >= end {
            return self.finish(slot, Ok(()));
        }
        let Some(live) = &mut self.live[volume] else {
            return RequestStep::Blocked;
        };
        let before = live.tree;
        let mut change = TreeWriter {
            cache: &mut self.cache,
            counts: &mut self.counts,
            released: &mut self.open.released,
            tree: &mut live.tree,
            levels: live.levels,
            volume,
            generation: self.open.generation,
        };
        let result = change
            .prepare(next, 1)
            .and_then(|()| change.discard(next, end));
        if live.tree != before {
            live.is_dirty = true;
            self.open.touch(self.now);
        }
        match result {
            Ok(next) => self.set_stage(slot, RequestStage::Discarding(next)),
            Err(miss) => self.on_miss(slot, miss),
        }
    }

    /// Fails all changes and one request without I/O in flight. Returns whether there were any.
    pub(crate) fn fail_pending(&mut self) -> bool {
        let Err(error) = self.check_ready() else {
            return false;
        };
        let is_idle = |slot: &usize| {
            self.requests.slots[*slot]
                .as_ref()
                .is_some_and(|running| running.in_flight == 0)
        };
        let found = self.requests.order.iter().copied().find(is_idle);
        let has_refused = self.changes.fail_all(&error);
        match found {
            Some(slot) => self.finish(slot, Err(error)) == RequestStep::Progressed,
            None => has_refused,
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
