//! Volume I/O for virtual machines, the files of containers, and history.
//!
//! A request is *stalled* while its distributed volume has no majority. It then lasts until its timeout, so it is counted
//! apart from the others, and keeps none of them waiting.
//!
//! Limits: `BUFFERS` concurrent requests besides the stalled ones; further ones wait at their source.

use super::Lookup;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, TaskContext};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::ops::Range;
use rayos_base::buffer::Buffer;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::sorted::SortedMap;
use rayos_base::subject::UserId;
use rayos_block::IoPriority;
use rayos_volumes::limits::VOLUME_REQUEST_BLOCKS_MAX;
use rayos_volumes::{
    BLOCK_BYTES, ChangeId, DistributedAction, VolumeCaller, VolumeChange, VolumeCompletion,
    VolumeError, VolumeId, VolumeKind, VolumeName, VolumeOperation, VolumeOwner, VolumeRequest,
};

pub(crate) const BUFFERS: usize = 32;
/// Requests to distributed volumes wait until a failed node is noticed, so they must leave buffers to local ones.
const DISTRIBUTED_BUFFERS_MAX: usize = BUFFERS / 4 * 3;
/// Unavailable volumes get further requests only while fewer than this are stalled. Those keep the retries in `status`.
const STALLED_REQUESTS_MAX: usize = 8;
/// The additional buffers for stalled requests. Each failure of a node can stall all that are in flight.
const STALLED_BUFFERS_MAX: usize = 4 * BUFFERS;
/// Maximum size of a request.
pub(crate) const CHUNK_BLOCKS: u64 = VOLUME_REQUEST_BLOCKS_MAX as u64;
pub(crate) const CHUNK_BYTES: usize = VOLUME_REQUEST_BLOCKS_MAX * BLOCK_BYTES;
pub(crate) const WRITE: VolumeOperation = VolumeOperation::Write { is_synced: false };

#[derive(Clone, Copy)]
pub struct SizedVolume {
    pub id: VolumeId,
    pub blocks: u64,
}

#[derive(Clone, Copy)]
pub struct VolumeTransfer {
    pub volume: VolumeId,
    pub operation: VolumeOperation,
    pub block: u64,
    pub blocks: u64,
}

impl VolumeTransfer {
    pub const fn new(volume: VolumeId, operation: VolumeOperation, blocks: &Range<u64>) -> Self {
        Self {
            volume,
            operation,
            block: blocks.start,
            blocks: blocks.end - blocks.start,
        }
    }

    pub const fn flush(volume: VolumeId) -> Self {
        Self::new(volume, VolumeOperation::Flush, &(0..0))
    }

    /// Creates the transfer for chunk `number`. The last chunk of a volume may be short.
    pub fn for_chunk(volume: SizedVolume, operation: VolumeOperation, number: u64) -> Self {
        let block = number.saturating_mul(CHUNK_BLOCKS);
        Self {
            volume: volume.id,
            operation,
            block,
            blocks: volume.blocks.saturating_sub(block).min(CHUNK_BLOCKS),
        }
    }
}

pub(crate) type VolumeTransferResult = Result<VolumeChunk, VolumeError>;

/// The data of a request; dropping it returns the buffer to the pool.
pub struct VolumeChunk {
    request: VolumeRequest,
    free: Rc<RefCell<Vec<Buffer>>>,
}

impl VolumeChunk {
    pub fn bytes(&self) -> &[u8] {
        self.request.data.as_ref().map_or(&[], |it| {
            &it.bytes()[..self.request.blocks as usize * BLOCK_BYTES]
        })
    }
}

impl Drop for VolumeChunk {
    fn drop(&mut self) {
        self.free.borrow_mut().extend(self.request.data.take());
    }
}

struct PendingTransfer {
    volume: VolumeId,
    reply: Sender<VolumeTransferResult>,
}

#[derive(Default)]
pub struct VolumeClient {
    /// `Kernel`, `Files` or `History`. There is one client for each.
    caller: VolumeCaller,
    free: Rc<RefCell<Vec<Buffer>>>,
    /// The number of buffers allocated so far. Buffers are allocated on demand and never freed.
    buffers: usize,
    pending: SortedMap<u64, PendingTransfer>,
    changes: Vec<(ChangeId, Sender<Result<(), VolumeError>>)>,
    next_number: u64,
    /// Whether another tick must follow, for the pool to pick up new requests or for the caller to see a result.
    /// Distributed storage asks for its own ticks.
    pub has_submitted: bool,
}

impl VolumeClient {
    pub(crate) fn new(caller: VolumeCaller) -> Self {
        Self {
            caller,
            ..Self::default()
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.changes.is_empty()
    }

    fn count_pending(&self, matches: impl Fn(VolumeId) -> bool) -> usize {
        let volumes = self.pending.values().map(|it| it.volume);
        volumes.filter(|it| matches(*it)).count()
    }

    fn stalled_count(&self, cx: &KernelContext) -> usize {
        let distributed = &cx.get::<Storage>().volumes.distributed;
        self.count_pending(|it| distributed.is_unavailable(it))
    }

    pub(crate) fn has_capacity(&mut self, cx: &mut KernelContext) -> bool {
        let buffers_max = BUFFERS + self.stalled_count(cx).min(STALLED_BUFFERS_MAX);
        let mut free = self.free.borrow_mut();
        if self.buffers - free.len() >= buffers_max {
            return false;
        }

        if free.is_empty() {
            free.extend(cx.machine.take_buffer(CHUNK_BYTES));
            self.buffers += free.len();
        }
        !free.is_empty() && cx.get::<Storage>().volumes.available_request_slots() > 0
    }

    pub fn has_capacity_for(&mut self, cx: &mut KernelContext, volume: VolumeId) -> bool {
        let distributed = &cx.get::<Storage>().volumes.distributed;
        let has_slot = if distributed.is_unavailable(volume) {
            self.stalled_count(cx) < STALLED_REQUESTS_MAX
        } else if volume.is_distributed() {
            let is_active = |it: VolumeId| it.is_distributed() && !distributed.is_unavailable(it);
            self.count_pending(is_active) < DISTRIBUTED_BUFFERS_MAX
        } else {
            true
        };
        has_slot && self.has_capacity(cx)
    }

    /// Submits a transfer. `fill` provides the data for a write. Fails if there is no capacity for the request.
    pub fn submit(
        &mut self,
        cx: &mut KernelContext,
        transfer: VolumeTransfer,
        fill: impl FnOnce(&mut [u8]),
    ) -> Receiver<VolumeTransferResult> {
        self.submit_with(IoPriority::DEFAULT, cx, transfer, fill)
    }

    pub(crate) fn submit_with(
        &mut self,
        priority: IoPriority,
        cx: &mut KernelContext,
        transfer: VolumeTransfer,
        fill: impl FnOnce(&mut [u8]),
    ) -> Receiver<VolumeTransferResult> {
        let operation = transfer.operation;
        let blocks = transfer.blocks;
        let mut data = self
            .free
            .borrow_mut()
            .pop_if(|_| blocks > 0 && operation != VolumeOperation::Discard);
        if let Some(buffer) = data.as_mut().filter(|_| operation.is_change()) {
            fill(&mut buffer.bytes_mut()[..blocks as usize * BLOCK_BYTES]);
        }

        let (sender, receiver) = channel();
        let number = self.next_number;
        self.next_number = number + 1;
        self.has_submitted |= !transfer.volume.is_distributed();
        let pending = PendingTransfer {
            volume: transfer.volume,
            reply: sender,
        };
        self.pending.insert(number, pending);

        let request = VolumeRequest {
            volume: transfer.volume,
            caller: self.caller,
            tag: number,
            operation,
            block: transfer.block,
            blocks,
            data,
            priority,
        };
        if let Err((error, request)) = cx.get_mut::<Storage>().volumes.submit(request) {
            self.has_submitted = true;
            self.on_done(VolumeCompletion {
                request,
                result: Err(error),
            });
        }
        receiver
    }

    /// Submits a change to the volumes. The request completes once the change is durable.
    pub(crate) fn submit_change(
        &mut self,
        cx: &mut KernelContext,
        owner: VolumeOwner,
        change: VolumeChange,
    ) -> Receiver<Result<(), VolumeError>> {
        let (sender, receiver) = channel();
        match cx.get_mut::<Storage>().volumes.submit_change(owner, change) {
            Ok(id) => self.changes.push((id, sender)),
            Err(error) => sender.send(Err(error)),
        }
        self.has_submitted = true;
        receiver
    }

    /// Starts new requests to local volumes in this tick. Another tick follows only if some are left or have completed.
    pub(crate) fn start_now(&mut self, cx: &mut KernelContext) {
        if !self.has_submitted || !self.changes.is_empty() {
            return;
        }
        let count = self.pending.len();
        cx.with(|storage: &mut Storage, cx| storage.step_pool(cx.now(), &mut cx.machine));
        self.step(cx);
        self.has_submitted = self.pending.len() < count;
    }

    /// Collects completions.
    pub fn step(&mut self, cx: &mut KernelContext) {
        self.has_submitted = false;
        if self.is_idle() {
            return;
        }
        let volumes = &mut cx.get_mut::<Storage>().volumes;
        while let Some(done) = match self.caller {
            VolumeCaller::Files => volumes.files_done.pop(),
            VolumeCaller::History => volumes.history_done.pop(),
            _ => volumes.next_completion(),
        } {
            self.on_done(done);
        }
        self.changes.retain(|(id, sender)| {
            volumes
                .poll_change(*id)
                .map(|result| sender.send_replace(result))
                .is_none()
        });
    }

    /// Collects the transfers of `VolumeCaller::Kernel` that have completed since `step`, and returns their number. No
    /// further tick is scheduled for those of distributed volumes.
    pub(crate) fn collect_late(&mut self, cx: &mut KernelContext) -> usize {
        let count = self.pending.len();
        while !self.pending.is_empty()
            && let Some(done) = cx.get_mut::<Storage>().volumes.next_completion()
        {
            self.on_done(done);
        }
        count - self.pending.len()
    }

    fn on_done(&mut self, VolumeCompletion { request, result }: VolumeCompletion) {
        let chunk = VolumeChunk {
            request,
            free: self.free.clone(),
        };
        if let Some(pending) = self.pending.remove(&chunk.request.tag) {
            pending.reply.send(result.map(|()| chunk));
        }
    }
}

/// Looks up a volume of `owner`, and returns its handle and size in blocks.
pub(crate) fn find(
    cx: &KernelContext,
    owner: VolumeOwner,
    name: &str,
) -> Result<SizedVolume, Failure> {
    let volumes = &cx.get::<Storage>().volumes;
    let is_remote = volumes
        .find_distributed(name)
        .is_some_and(|it| !it.is_attached);
    if is_remote && owner == VolumeOwner::Users {
        return Err("the volume is attached to another node; see diststore attach".into());
    }
    let found = volumes.volume_named(owner, name).ok().and_then(|id| {
        let blocks = volumes.size_in_blocks(id)?;
        Some(SizedVolume { id, blocks })
    });
    found.ok_or_else(|| {
        Failure::new(format_args!(
            "there is no volume {name}; see storage volumes"
        ))
    })
}

pub(crate) fn is_distributed(cx: &KernelContext, name: &str) -> bool {
    cx.get::<Storage>().volumes.find_distributed(name).is_some()
}

pub(crate) async fn change_distributed(
    cx: &mut TaskContext,
    name: &str,
    action: DistributedAction,
) -> Result<(), Failure> {
    let changed = cx.with(|kernel, _| {
        let volumes = &mut kernel.get_mut::<Storage>().volumes;
        volumes.change_distributed(VolumeName::truncated(name), action)
    })?;
    changed.await?
}

/// The change that creates a block volume.
pub(crate) fn creation(name: &str, bytes: u64, user: Option<UserId>) -> VolumeChange {
    let name = VolumeName::truncated(name);
    let kind = VolumeKind::Block;
    VolumeChange::Create {
        name,
        kind,
        bytes,
        user,
    }
}
