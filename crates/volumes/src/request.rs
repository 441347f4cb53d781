//! Requests to volumes, their progress and their results.
//!
//! Limits: `VOLUME_REQUESTS_MAX`, including completed requests not yet collected.
//! Invariant: a request completes exactly once, and returns its buffer.

use crate::error::{DamageKind, VolumeError};
use crate::limits::{VOLUME_REQUEST_BLOCKS_MAX, VOLUME_REQUESTS_MAX};
use crate::page::BlockPointer;
use alloc::boxed::Box;
use rayos_base::buffer::Buffer;
use rayos_base::fixed::{Queue, Vec};
use rayos_base::metric::Usage;
use rayos_base::offload::Batch;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_block::IoPriority;

/// The handle of a volume, which its owner gets from `Volumes::volume_named`. The default one is that of no volume.
///
/// An unmount may lose completed writes. It therefore invalidates the handles of local volumes, so that no later flush
/// vouches for those writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VolumeId {
    pub(crate) slot: usize,
    pub(crate) id: u32,
    /// `Volumes::unmounts` when it was looked up; 0 for a distributed volume.
    pub(crate) unmounts: u32,
}

impl VolumeId {
    /// A new volume that reuses a name has a different number.
    pub const fn number(self) -> u32 {
        self.id
    }
}

/// Identifies who submitted a request. It is returned with the result.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum VolumeCaller {
    Command,
    /// The directory of an object volume.
    Objects,
    /// A tenant to which the volume is attached.
    Tenant(Tenant),
    /// Another kernel component.
    #[default]
    Kernel,
    /// Distributed storage, for the replicas on this node.
    Replica,
    /// The same, for a write that must succeed in a full pool. It may use half of the reserve for map pages.
    ReplicaReserve,
    /// Like `Replica`, for a write that gets inverted checksums, so that its blocks fail to read.
    ReplicaPoison,
    /// A backup or restore, which copies keyed volumes block by block, too.
    Backup,
    /// The replicated store, for its snapshots. It may use the reserved blocks.
    Store,
    /// The file system of a container's volume, which has locked it.
    Files,
    /// The store of logs, metrics and events.
    History,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeOperation {
    Read,
    Write {
        /// Whether the write completes only once it is durable.
        is_synced: bool,
    },
    /// Completes once all previously completed writes are durable.
    Flush,
    /// Like `Flush`, but commits the maps. All changes completed before it were born in `Volumes::durable_generation` or
    /// earlier, and all that are submitted after its completion are born later.
    ///
    /// A distributed volume reports lost writes to each `Commit`, but only to the first `Flush`.
    Commit,
    /// Unmaps the range, which then reads as zeroes.
    Discard,
}

impl VolumeOperation {
    pub const fn is_change(self) -> bool {
        matches!(self, Self::Write { .. } | Self::Discard)
    }
}

#[derive(Debug)]
pub struct VolumeRequest {
    pub volume: VolumeId,
    pub caller: VolumeCaller,
    /// Chosen by the caller; returned with the result.
    pub tag: u64,
    pub operation: VolumeOperation,
    /// Start of the request within the volume, in units of `BLOCK_BYTES`.
    pub block: u64,
    /// The length in blocks. It is 0 for a flush, and at most `VOLUME_REQUEST_BLOCKS_MAX` for a read or write.
    pub blocks: u64,
    /// Source or destination buffer; may be larger than needed.
    pub data: Option<Buffer>,
    pub priority: IoPriority,
}

#[derive(Debug)]
pub struct VolumeCompletion {
    pub request: VolumeRequest,
    pub result: Result<(), VolumeError>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestStage {
    /// Waiting for the volume's rate limits or for free blocks.
    Waiting,
    /// Looking up the block pointers.
    Resolving,
    Reading,
    /// A read failed; checking that the map still points to that block.
    Rechecking(SuspectBlock),
    Writing,
    /// Inserting the new blocks into the map.
    Mapping,
    /// Discarding the range. Holds the next volume block to discard.
    Discarding(u64),
    /// The request is waiting for `CommittingTransaction::count` to reach this number.
    Committing(u64),
}

/// A block that no member could supply intact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SuspectBlock {
    pub segment: usize,
    pub pointer: BlockPointer,
    pub member: usize,
    pub kind: DamageKind,
}

pub(crate) struct RunningRequest {
    pub slot: usize,
    pub request: VolumeRequest,
    pub stage: RequestStage,
    pub started_at: Instant,
    pub was_throttled: bool,
    /// `PoolMembers::resync_count` when the write began.
    pub resync_count: u64,
    pub pointers: [BlockPointer; VOLUME_REQUEST_BLOCKS_MAX],
    /// The checksums that came with a write.
    pub checksums: Box<[Option<u32>]>,
    /// Whether each block is transferred separately.
    pub is_split: bool,
    /// The first block that has no transfer yet.
    pub next_segment: usize,
    /// The number of transfers in flight.
    pub in_flight: usize,
    /// Tells whether the data of a whole read matches its checksums.
    pub verification: Option<Batch<bool>>,
    pub suspect: Option<SuspectBlock>,
    pub error: Option<VolumeError>,
}

pub(crate) struct VolumeRequests {
    pub slots: Box<[Option<RunningRequest>]>,
    /// The slots of the running requests, oldest request first.
    pub order: Vec<usize, VOLUME_REQUESTS_MAX>,
    pub done: Box<Queue<VolumeCompletion, VOLUME_REQUESTS_MAX>>,
    /// Completed requests that came from volume commands, object operations or replicas.
    pub internal_done: Box<Queue<VolumeCompletion, VOLUME_REQUESTS_MAX>>,
    /// When the first throttled request may run.
    pub ready_at: Option<Instant>,
    high_water: usize,
    refused: u64,
}

impl VolumeRequests {
    #[inline(never)]
    pub(crate) fn new() -> Self {
        Self {
            slots: (0..VOLUME_REQUESTS_MAX).map(|_| None).collect(),
            order: Vec::new(),
            done: Box::default(),
            internal_done: Box::default(),
            ready_at: None,
            high_water: 0,
            refused: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    fn used(&self) -> usize {
        self.order.len() + self.done.len() + self.internal_done.len()
    }

    /// Adds a request, or returns it if all slots are in use.
    pub(crate) fn add(
        &mut self,
        now: Instant,
        request: VolumeRequest,
        checksums: Box<[Option<u32>]>,
    ) -> Result<(), VolumeRequest> {
        let used = self.used();
        let slot = self.slots.iter().position(Option::is_none);
        let Some(slot) = slot.filter(|_| used < VOLUME_REQUESTS_MAX) else {
            self.refused += 1;
            return Err(request);
        };

        self.slots[slot] = Some(RunningRequest {
            slot,
            request,
            stage: RequestStage::Waiting,
            started_at: now,
            was_throttled: false,
            resync_count: 0,
            pointers: [BlockPointer::NONE; VOLUME_REQUEST_BLOCKS_MAX],
            checksums,
            is_split: false,
            next_segment: 0,
            in_flight: 0,
            verification: None,
            suspect: None,
            error: None,
        });

        // `order` has capacity for every slot.
        let _ = self.order.push(slot);
        self.high_water = self.high_water.max(used + 1);
        Ok(())
    }

    /// Removes a completed request.
    pub(crate) fn remove(&mut self, slot: usize) -> RunningRequest {
        self.order.retain(|other| *other != slot);
        invariant!(some self.slots[slot].take(), "the request is running")
    }

    pub(crate) fn get_mut(&mut self, slot: usize) -> &mut RunningRequest {
        invariant!(some self.slots[slot].as_mut(), "the request is running")
    }

    pub(crate) fn space(&self) -> usize {
        VOLUME_REQUESTS_MAX - self.used()
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(
            VOLUME_REQUESTS_MAX, used: self.used(), high_water: self.high_water,
            refused: self.refused
        )
    }
}
