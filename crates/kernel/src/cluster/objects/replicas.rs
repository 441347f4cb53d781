//! Keeps this node's replicas in its pool.
//!
//! The chunks of objects are in one sparse volume that is as large as their address space, so its block map is the only
//! index needed. Each image of a distributed volume is a volume of its own.

use crate::subsystem::Machine;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem::{replace, take};
use core::ops::Range;
use rayos_base::buffer::Buffer;
use rayos_base::oneshot::Sender;
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;
use rayos_block::retry::DiskBackoff;
use rayos_diststore::chunk::{BLOCK_BYTES, CHUNK_COUNT, STORED_CHUNK_BLOCKS};
use rayos_diststore::map::{ShardMember, ShardSet};
use rayos_diststore::node::{ObjectNode, ReplicaIo, ReplicaIoKind, ReplicaIoSender};
use rayos_diststore::peer::{ChunkError, ReplicaDiskStatus};
use rayos_diststore::replica::{CHUNK_LOCKS_MAX, ChunkMapState};
use rayos_diststore::volume::{
    ChangeBase, ChangeList, ImageIo, ImageOperation, VOLUME_BYTES_MAX, VolumeFault, VolumeReply,
    VolumeResponse, WriteKind,
};
use rayos_diststore::{PlacementMap, StampedBlocks};
use rayos_volumes::limits::VOLUME_CHANGES_MAX;
use rayos_volumes::{
    ChangeId, VolumeCaller, VolumeChange, VolumeCompletion, VolumeError, VolumeId, VolumeKind,
    VolumeName, VolumeOperation, VolumeOwner, VolumeRequest, VolumeState, Volumes,
};

const OWNER: VolumeOwner = VolumeOwner::Diststore;
const STORED_BYTES: usize = STORED_CHUNK_BLOCKS as usize * BLOCK_BYTES;
/// A list of changes ends after this many leaves of the block map, or once it has this many extents.
const LISTED_LEAVES_MAX: usize = 64;
const LISTED_EXTENTS_MAX: usize = 1024;
/// Leaves the other half of the pool's queue to commands.
const CHANGES_MAX: usize = VOLUME_CHANGES_MAX / 2;

enum Requester {
    Chunk(ReplicaIoSender),
    Image(Sender<VolumeResponse>),
}

struct Listing {
    volume: VolumeId,
    base: rayos_volumes::ChangeBase,
    rest: Range<u64>,
    leaf_count: usize,
    changes: ChangeList,
    reply: Sender<VolumeResponse>,
}

struct ImageChange {
    change: VolumeChange,
    /// `None` until the pool has accepted it.
    id: Option<ChangeId>,
    reply: Sender<VolumeResponse>,
}

/// What the last pass over this node's replicas has found.
#[derive(Default)]
struct ReplicaScan {
    /// Whether the volume of the chunks is durable.
    is_durable: bool,
    /// Whether the pool has found damage in that volume.
    has_damaged_chunks: bool,
    referenced_bytes: u64,
    repeat_at: Instant,
}

#[derive(Default)]
pub(super) struct PoolReplicas {
    /// The volume that holds the chunks, and the disk ID by which the cluster map knows this pool.
    volume: Option<(VolumeId, u32)>,
    /// A damaged page of that volume's block map. The disk is unwritable while this is set.
    damaged_page: Option<DamagedMapPage>,
    /// The change that erases that volume.
    erasure: Option<ChangeId>,
    scan: ReplicaScan,
    /// The I/O buffers, which are allocated on first use and then reused.
    buffers: Vec<Buffer>,
    requesters: [Option<Requester>; CHUNK_LOCKS_MAX],
    /// Chunks and images take turns at the free slots.
    is_turn_of_images: bool,
    listings: Vec<Listing>,
    changes: VecDeque<ImageChange>,
    /// `Volumes::unmounts` at the last `step`.
    unmounts: u64,
}

const fn creation(name: VolumeName, bytes: u64) -> VolumeChange {
    VolumeChange::Create {
        name,
        kind: VolumeKind::Block,
        bytes,
        user: None,
    }
}

/// Damage that stops anything but a read is in the block map, which a write cannot repair.
const fn fault_of(error: &VolumeError) -> VolumeFault {
    match error {
        VolumeError::NoVolume | VolumeError::Gone | VolumeError::Damaged { .. } => {
            VolumeFault::NoImage
        }
        VolumeError::NoSpace | VolumeError::TooManyVolumes => VolumeFault::Full,
        VolumeError::Busy => VolumeFault::Busy,
        _ => VolumeFault::Unavailable,
    }
}

fn request(volume: VolumeId, operation: VolumeOperation, blocks: &Range<u64>) -> VolumeRequest {
    VolumeRequest {
        volume,
        caller: VolumeCaller::Replica,
        tag: 0,
        operation,
        block: blocks.start,
        blocks: blocks.end - blocks.start,
        data: None,
        priority: IoPriority::DEFAULT,
    }
}

struct DamagedMapPage {
    /// The first block that the page covers.
    block: u64,
    backoff: DiskBackoff,
}

impl DamagedMapPage {
    /// Returns whether the page can be read again. It tries less and less often, so as not to wear out a bad disk.
    fn has_recovered(&mut self, volumes: &mut Volumes, volume: VolumeId, now: Instant) -> bool {
        if !self.backoff.is_due(now) {
            return false;
        }

        let base = rayos_volumes::ChangeBase::Empty;
        let mut blocks = self.block..self.block + 1;
        match volumes.list_changes(volume, base, &mut blocks, &mut |_, _| {}) {
            Ok(()) => true,
            Err(VolumeError::Busy) => false,
            Err(_) => {
                self.backoff.record_attempt(now);
                false
            }
        }
    }
}

impl Listing {
    /// Returns `None` while a page of a block map is being read.
    fn advance(&mut self, volumes: &mut Volumes) -> Option<VolumeResponse> {
        while !self.rest.is_empty()
            && self.leaf_count < LISTED_LEAVES_MAX
            && self.changes.extents.len() < LISTED_EXTENTS_MAX
        {
            let mut found = |blocks, is_hole| self.changes.push(blocks, is_hole);
            match volumes.list_changes(self.volume, self.base, &mut self.rest, &mut found) {
                Ok(()) => self.leaf_count += 1,
                Err(VolumeError::Busy) => return None,
                Err(error) => return Some(Err(fault_of(&error))),
            }
        }
        self.changes.end = self.rest.start;
        Some(Ok(VolumeReply {
            changes: take(&mut self.changes),
            ..VolumeReply::default()
        }))
    }
}

impl ImageChange {
    fn advance(&mut self, volumes: &mut Volumes) -> Option<VolumeResponse> {
        let result = match self.id {
            Some(id) => volumes.poll_change(id)?,
            None => match volumes.submit_change(OWNER, self.change.clone()) {
                Ok(id) => {
                    self.id = Some(id);
                    return None;
                }
                Err(error) => Err(error),
            },
        };
        let is_deletion = matches!(self.change, VolumeChange::Delete { .. });
        Some(match result.map_err(|it| fault_of(&it)) {
            Err(VolumeFault::NoImage) if is_deletion => Ok(VolumeReply::default()),
            result => result.map(|()| VolumeReply::default()),
        })
    }
}

impl ReplicaScan {
    /// Also updates the node's list of images.
    fn run(node: &ObjectNode, volumes: &Volumes, now: Instant) -> Self {
        let name = node.map().chunks_volume_name();
        let mut scan = Self::default();
        let mut images = Vec::new();
        let mut damaged_images = Vec::new();
        volumes.visit_volumes(OWNER, &mut |it| {
            let is_usable = !matches!(it.state, VolumeState::Created | VolumeState::Deleted);
            if is_usable && let Some(suffix) = it.name.strip_prefix(name.as_str()) {
                scan.is_durable |= suffix.is_empty();
                scan.has_damaged_chunks |= suffix.is_empty() && it.is_damaged;
                scan.referenced_bytes += it.referenced_bytes;
                let image = suffix.trim_start_matches('-').parse::<u64>().ok();
                images.extend(image);
                damaged_images.extend(image.filter(|_| it.is_damaged));
            }
        });

        // A pause for each image keeps the cost of the scans level, however many snapshots there are.
        scan.repeat_at = now + Duration::from_millis(images.len() as u64);
        node.state().volumes.images = images;
        node.state().volumes.damaged_images = damaged_images;
        scan
    }
}

impl PoolReplicas {
    /// Finds or creates the volume of the chunks, and updates the node's disk status and its list of images.
    pub(super) fn refresh(&mut self, node: &ObjectNode, volumes: &mut Volumes, now: Instant) {
        let name = node.map().chunks_volume_name();
        let pool = volumes.view();
        let found = volumes
            .volume_named(OWNER, &name)
            .ok()
            .zip(volumes.pool_id());
        if found.is_none()
            && let Ok(change) =
                volumes.submit_change(OWNER, creation(name, CHUNK_COUNT * STORED_BYTES as u64))
        {
            volumes.forget_change(change);
        }

        let found =
            found.map(|(volume, pool)| (volume, ShardMember::disk_id(pool, volume.number())));
        if self.volume != found || !self.scan.is_durable || now >= self.scan.repeat_at {
            let before = replace(&mut self.scan, ReplicaScan::run(node, volumes, now));
            let own = &mut node.state().own;
            if self.scan.has_damaged_chunks
                && !before.has_damaged_chunks
                && own.unscrubbed.count() == 0
            {
                // The pool does not say which chunks are damaged.
                own.unscrubbed = ShardSet::ALL;
            }
        }

        if self.volume != found {
            self.volume = found;
            self.damaged_page = None;
            node.state().replica.damaged.clear();
            node.state().replica.chunk_map = ChunkMapState::Intact;
        }
        if let Some((volume, _)) = found {
            self.repair_chunk_map(node, volumes, volume, now);
        }

        let mut state = node.state();
        let is_intact = state.replica.chunk_map == ChunkMapState::Intact;
        state.own.disk = found
            .filter(|_| self.scan.is_durable)
            .map(|(_, id)| ReplicaDiskStatus {
                id,
                is_writable: pool.lost_pages == 0 && is_intact,
                // Snapshots share most of what they reference.
                used_bytes: pool.used_bytes.min(self.scan.referenced_bytes),
                free_bytes: pool.free_bytes,
                pool_bytes: pool.size_bytes,
            });
    }

    /// Tells the engine whether the block map of the chunks is damaged, and erases them once it has released them.
    fn repair_chunk_map(
        &mut self,
        node: &ObjectNode,
        volumes: &mut Volumes,
        volume: VolumeId,
        now: Instant,
    ) {
        if let Some(id) = self.erasure {
            let Some(result) = volumes.poll_change(id) else {
                return;
            };
            self.erasure = None;
            if result.is_ok() {
                self.damaged_page = None;
                node.on_chunks_erased();
            }
        }

        self.damaged_page
            .take_if(|page| page.has_recovered(volumes, volume, now));
        // In a read-only pool, no request may come upon the page.
        let is_damaged = self.damaged_page.is_some()
            || volumes.view().lost_pages > 0 && volumes.has_damaged_map(volume);

        let chunk_map = &mut node.state().replica.chunk_map;
        match *chunk_map {
            _ if !is_damaged => *chunk_map = ChunkMapState::Intact,
            ChunkMapState::Intact => *chunk_map = ChunkMapState::Damaged { since: now },
            ChunkMapState::Damaged { .. } => {}
            ChunkMapState::Released => {
                let volume = node.map().chunks_volume_name();
                let erase = VolumeChange::Erase { volume };
                self.erasure = volumes.submit_change(OWNER, erase).ok();
            }
        }
    }

    /// Starts and advances the engine's requests. Returns whether any has begun or ended.
    pub(super) fn step(
        &mut self,
        node: &ObjectNode,
        volumes: &mut Volumes,
        machine: &mut dyn Machine,
    ) -> bool {
        if self.unmounts != volumes.unmounts() {
            self.unmounts = volumes.unmounts();
            self.listings.clear();
            node.volumes().on_unflushed_writes_lost();
            return true;
        }

        let mut has_begun = false;
        while self.maybe_start_next(node, volumes, machine) {
            has_begun = true;
        }

        let before = self.listings.len() + self.changes.len();
        self.listings.retain_mut(|listing| {
            let response = listing.advance(volumes);
            response.map(|it| listing.reply.send_replace(it)).is_none()
        });

        let mut running_count = 0;
        self.changes.retain_mut(|change| {
            if running_count < CHANGES_MAX
                && let Some(response) = change.advance(volumes)
            {
                change.reply.send_replace(response);
                return false;
            }
            running_count += 1;
            true
        });

        let has_ended = self.listings.len() + self.changes.len() < before;
        if has_ended {
            node.tasks.notify();
        }
        has_begun || has_ended
    }

    fn maybe_start_next(
        &mut self,
        node: &ObjectNode,
        volumes: &mut Volumes,
        machine: &mut dyn Machine,
    ) -> bool {
        let mut state = node.state();
        let has_chunks = !state.replica.disk_requests.is_empty();
        let has_images = !state.volumes.image_requests.is_empty();
        if !(has_chunks || has_images) || volumes.available_request_slots() == 0 {
            return false;
        }
        let Some(slot) = self.requesters.iter().position(Option::is_none) else {
            return false;
        };

        if self.buffers.is_empty() {
            self.buffers.extend(machine.take_buffer(STORED_BYTES));
        }
        if self.buffers.is_empty() && self.requesters.iter().any(Option::is_some) {
            // Memory is short, so wait for the buffer of another request.
            return false;
        }

        self.is_turn_of_images = has_images && !(has_chunks && self.is_turn_of_images);
        let mut checksums = Box::default();
        let prepared = if self.is_turn_of_images {
            let next = state.volumes.image_requests.pop_front();
            next.and_then(|(io, reply)| self.prepare_image_io(&node.map(), volumes, io, reply))
        } else {
            let next = state.replica.disk_requests.pop_front();
            if let Some((io, _)) = &next
                && let ReplicaIoKind::Write(blocks) = &io.operation
            {
                checksums = blocks.stored_checksums();
            }
            next.and_then(|(io, reply)| Some((self.prepare_chunk_io(io)?, Requester::Chunk(reply))))
        };
        let Some((mut request, requester)) = prepared else {
            node.tasks.notify();
            return true;
        };

        request.tag = slot as u64;
        self.requesters[slot] = Some(requester);
        if let Err((error, request)) = volumes.submit_with_checksums(request, checksums) {
            let result = Err(error);
            volumes
                .distributed
                .replica_done
                .push(VolumeCompletion { request, result });
        }
        true
    }

    fn prepare_chunk_io(&mut self, io: ReplicaIo) -> Option<VolumeRequest> {
        let (volume, _) = self.volume.filter(|(_, disk)| *disk == io.disk)?;
        let mut buffer = self.buffers.pop()?;
        let operation = match io.operation {
            ReplicaIoKind::Read => VolumeOperation::Read,
            ReplicaIoKind::Discard => VolumeOperation::Discard,
            ReplicaIoKind::Write(blocks) => {
                blocks.emit(&mut buffer.bytes_mut()[..io.blocks.clone().count() * BLOCK_BYTES]);
                VolumeOperation::Write { is_synced: true }
            }
        };
        Some(VolumeRequest {
            data: Some(buffer),
            ..request(volume, operation, &io.blocks)
        })
    }

    /// Returns `None` if the request has failed, or does not need a slot.
    fn prepare_image_io(
        &mut self,
        map: &PlacementMap,
        volumes: &Volumes,
        io: ImageIo,
        reply: Sender<VolumeResponse>,
    ) -> Option<(VolumeRequest, Requester)> {
        self.volume.filter(|(_, disk)| *disk == io.disk)?;
        let find = |image| {
            let found = volumes.volume_named(OWNER, &map.image_name(image));
            found
                .map_err(|it| reply.send_replace(Err(fault_of(&it))))
                .ok()
        };

        let (operation, blocks) = match io.operation.clone() {
            ImageOperation::Read(blocks) => (VolumeOperation::Read, blocks),
            ImageOperation::Write(blocks, _) => {
                (VolumeOperation::Write { is_synced: false }, blocks)
            }
            ImageOperation::Discard(blocks) => (VolumeOperation::Discard, blocks),
            ImageOperation::Flush => (VolumeOperation::Flush, 0..0),
            ImageOperation::Commit => (VolumeOperation::Commit, 0..0),
            ImageOperation::ListChanges(rest, base) => {
                self.listings.push(Listing {
                    volume: find(io.image)?,
                    base: match base {
                        ChangeBase::Empty => rayos_volumes::ChangeBase::Empty,
                        ChangeBase::Generation(it) => rayos_volumes::ChangeBase::Generation(it),
                        ChangeBase::Image(it) => rayos_volumes::ChangeBase::Volume(find(it)?),
                    },
                    rest,
                    leaf_count: 0,
                    changes: ChangeList::default(),
                    reply,
                });
                return None;
            }
            ImageOperation::Create { origin } => {
                let name = map.image_name(io.image);
                let change = match origin.map(|it| map.image_name(it)) {
                    Some(from) => VolumeChange::Fork { from, name },
                    None => creation(name, VOLUME_BYTES_MAX),
                };
                self.queue_change(change, reply);
                return None;
            }
            ImageOperation::Delete => {
                let name = map.image_name(io.image);
                self.queue_change(VolumeChange::Delete { name }, reply);
                return None;
            }
        };

        let mut request = request(find(io.image)?, operation, &blocks);
        let buffer = request.data.insert(self.buffers.pop()?);
        if let ImageOperation::Write(_, kind) = io.operation {
            buffer.bytes_mut()[..io.data.len()].copy_from_slice(&io.data);
            request.caller = match kind {
                WriteKind::Data => VolumeCaller::Replica,
                WriteKind::Log => VolumeCaller::ReplicaReserve,
                WriteKind::Poison => VolumeCaller::ReplicaPoison,
            };
        }
        Some((request, Requester::Image(reply)))
    }

    fn queue_change(&mut self, change: VolumeChange, reply: Sender<VolumeResponse>) {
        self.changes.push_back(ImageChange {
            change,
            id: None,
            reply,
        });
    }

    pub(super) fn on_done(&mut self, done: VolumeCompletion, volumes: &Volumes) {
        match self.requesters[done.request.tag as usize].take() {
            Some(Requester::Chunk(reply)) => reply.send(self.chunk_result(&done)),
            Some(Requester::Image(reply)) => reply.send(image_result(&done, volumes)),
            None => {}
        }
        self.buffers.extend(done.request.data);
    }

    fn chunk_result(&mut self, done: &VolumeCompletion) -> Result<StampedBlocks, ChunkError> {
        match (&done.result, read_bytes(&done.request)) {
            (Ok(()), Some(stored)) => StampedBlocks::parse(stored).ok_or(ChunkError::Damaged),
            (Ok(()), None) => Ok(StampedBlocks::default()),
            (Err(VolumeError::Damaged { damage }), _) => {
                let is_current = self
                    .volume
                    .is_some_and(|(volume, _)| volume == done.request.volume);
                if damage.is_in_map() && is_current {
                    self.damaged_page = Some(DamagedMapPage {
                        block: damage.block,
                        backoff: DiskBackoff::default(),
                    });
                }
                Err(ChunkError::Damaged)
            }
            (Err(VolumeError::NoSpace), _) => Err(ChunkError::Full),
            (Err(_), _) => Err(ChunkError::Unavailable),
        }
    }
}

/// The data of a request, if it is a read.
fn read_bytes(request: &VolumeRequest) -> Option<&[u8]> {
    let buffer = request
        .data
        .as_ref()
        .filter(|_| request.operation == VolumeOperation::Read)?;
    Some(&buffer.bytes()[..request.blocks as usize * BLOCK_BYTES])
}

fn image_result(done: &VolumeCompletion, volumes: &Volumes) -> VolumeResponse {
    match (&done.result, read_bytes(&done.request)) {
        (Ok(()), read) => Ok(VolumeReply {
            data: read.unwrap_or_default().to_vec().into(),
            generation: volumes.volume_generation(done.request.volume),
            used_bytes: volumes.referenced_bytes(done.request.volume).unwrap_or(0),
            ..VolumeReply::default()
        }),
        (Err(VolumeError::Damaged { .. }), Some(_)) => Err(VolumeFault::Damaged),
        (Err(error), _) => Err(fault_of(error)),
    }
}
