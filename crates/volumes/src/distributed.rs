//! Volumes that the cluster serves; their users treat them like any other.
//!
//! Limits: `VOLUME_REQUESTS_MAX` queued requests. They do not use the pool's request slots, which are needed to serve
//! their replicas.

use crate::limits::{VOLUME_REQUEST_BLOCKS_MAX, VOLUME_REQUESTS_MAX, VOLUME_SLOTS};
use crate::{
    BLOCK_BYTES, VolumeCaller, VolumeCompletion, VolumeCounters, VolumeError, VolumeId, VolumeName,
    VolumeOperation, VolumeOwner, VolumeRequest, Volumes,
};
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::subject::UserId;

/// Slot number shared by all distributed volumes; no local volume has it.
pub(crate) const SLOT: usize = VOLUME_SLOTS;

impl VolumeId {
    pub const fn is_distributed(self) -> bool {
        self.slot == SLOT
    }
}

pub struct DistributedVolume {
    pub name: VolumeName,
    pub id: u32,
    pub blocks: u64,
    pub used_bytes: u64,
    /// Whether this node may write to the volume.
    pub is_attached: bool,
    /// The node that may.
    pub writer: u8,
}

/// The space of a distributed volume, as its replicas have last reported it.
#[derive(Clone, Copy)]
pub struct DistributedSpace {
    pub used_bytes: u64,
    /// The least `room_for_files` of the replicas that are up.
    pub room_bytes: u64,
    pub has_local_replica: bool,
    /// Whether its size counts towards the share of a user.
    pub is_charged: bool,
}

/// How much file systems may add to a pool whose free space they learn late. The margin is for what they write in the
/// meantime, and for their metadata.
pub const fn room_for_files(free_bytes: u64, pool_bytes: u64) -> u64 {
    const MARGIN_DIVISOR: u64 = 12;
    free_bytes.saturating_sub(pool_bytes / MARGIN_DIVISOR)
}

#[derive(Clone, PartialEq, Eq)]
pub enum DistributedAction {
    /// Creates a volume, which is charged to `user`.
    Create {
        bytes: u64,
        user: Option<UserId>,
    },
    /// Makes this node its writer.
    Attach,
    /// Raises its size to at least `bytes`, even while it is in use. A `user` must be the one who is charged for it.
    Grow {
        bytes: u64,
        user: Option<UserId>,
    },
    Delete,
    Snapshot {
        snapshot: String,
        has_quota: bool,
    },
    /// Rolls back the volume and `others` in one commit.
    Restore {
        others: Vec<String>,
        snapshot: String,
    },
    /// Creates the volume from a snapshot of `volume`.
    Clone {
        volume: String,
        snapshot: String,
        user: Option<UserId>,
    },
    DeleteSnapshot {
        snapshot: String,
    },
}

pub struct DistributedChange {
    pub name: VolumeName,
    pub action: DistributedAction,
    pub reply: Sender<Result<(), Failure>>,
}

/// The queues through which this crate exchanges requests with the cluster layer above it.
#[derive(Default)]
pub struct DistributedVolumes {
    /// The distributed volumes, or `None` while the cluster has no distributed storage.
    pub volumes: Option<Vec<DistributedVolume>>,
    /// By `DistributedVolume::id`. A new volume is missing for a moment.
    pub space: SortedMap<u32, DistributedSpace>,
    /// The `DistributedVolume::id` of each volume whose requests wait for a majority of its replicas.
    pub unavailable: SortedSet<u32>,
    /// The bytes that this node has read and written, by `DistributedVolume::id`.
    pub counters: SortedMap<u32, VolumeCounters>,
    pub requests: Vec<VolumeRequest>,
    pub changes: Vec<DistributedChange>,
    /// Completed requests of `VolumeCaller::Replica`.
    pub replica_done: Vec<VolumeCompletion>,
    pub(crate) done: VecDeque<VolumeCompletion>,
}

impl DistributedVolumes {
    pub fn set_volumes(&mut self, volumes: Vec<DistributedVolume>) {
        self.counters
            .retain(|id, _| volumes.iter().any(|it| it.id == *id));
        self.volumes = Some(volumes);
    }

    pub fn is_unavailable(&self, volume: VolumeId) -> bool {
        volume.is_distributed() && self.unavailable.contains(&volume.id)
    }

    fn count(&mut self, request: &VolumeRequest) {
        let counters = self.counters.entry(request.volume.id).or_default();
        let bytes = request.blocks.saturating_mul(BLOCK_BYTES as u64);
        match request.operation {
            VolumeOperation::Read => counters.read_bytes += bytes,
            VolumeOperation::Write { .. } => counters.written_bytes += bytes,
            _ => {}
        }
    }

    /// Whether `owner` has a distributed volume of that name. Only the users have any.
    pub(crate) fn has(&self, owner: VolumeOwner, name: &str) -> bool {
        owner == VolumeOwner::Users && self.named(name).is_some()
    }

    fn named(&self, name: &str) -> Option<&DistributedVolume> {
        self.volumes
            .iter()
            .flatten()
            .find(|it| it.name.as_str() == name)
    }

    pub(crate) fn get(&self, volume: VolumeId) -> Option<&DistributedVolume> {
        let mut volumes = self.volumes.iter().flatten();
        volumes.find(|it| volume.slot == SLOT && volume.id == it.id)
    }

    pub(crate) fn check(&self, request: &VolumeRequest) -> Result<(), VolumeError> {
        let blocks = self
            .get(request.volume)
            .ok_or(VolumeError::NoVolume)?
            .blocks;
        let capacity = request
            .data
            .as_ref()
            .map_or(0, |it| it.capacity() / BLOCK_BYTES);
        match (request.operation, request.caller) {
            (_, VolumeCaller::Objects | VolumeCaller::Tenant(_)) => Err(VolumeError::NotLocal),
            _ if self.requests.len() == VOLUME_REQUESTS_MAX => Err(VolumeError::Busy),
            (VolumeOperation::Flush | VolumeOperation::Commit, _) => Ok(()),
            _ if request.blocks == 0 || request.block.saturating_add(request.blocks) > blocks => {
                Err(VolumeError::OutOfRange { blocks })
            }
            (VolumeOperation::Discard, _) => Ok(()),
            _ if request.blocks > capacity.min(VOLUME_REQUEST_BLOCKS_MAX) as u64 => {
                Err(VolumeError::BadRequest)
            }
            _ => Ok(()),
        }
    }
}

impl Volumes {
    /// Looks up a distributed volume. Returns `None` if a local volume or snapshot has the same name.
    pub fn find_distributed(&self, name: &str) -> Option<&DistributedVolume> {
        self.distributed
            .named(name)
            .filter(|it| !self.pool.table.is_taken(VolumeOwner::Users, &it.name))
    }

    /// The `room_for_files` of the fullest pool that holds a volume.
    pub fn room_bytes_of(&self, volume: VolumeId) -> u64 {
        if !volume.is_distributed() {
            return self.local_room_bytes(self.writable_blocks_of(volume));
        }
        let local_bytes = self.local_room_bytes(self.writable_blocks());
        match self.distributed.space.get(&volume.id) {
            Some(space) if space.has_local_replica => space.room_bytes.min(local_bytes),
            Some(space) => space.room_bytes,
            None => local_bytes,
        }
    }

    fn local_room_bytes(&self, writable_blocks: u64) -> u64 {
        let pool_bytes = u64::from(self.pool.counts.capacity()) * BLOCK_BYTES as u64;
        room_for_files(writable_blocks * BLOCK_BYTES as u64, pool_bytes)
    }

    pub fn change_distributed(
        &mut self,
        name: VolumeName,
        action: DistributedAction,
    ) -> Result<Receiver<Result<(), Failure>>, VolumeError> {
        self.distributed
            .volumes
            .as_ref()
            .ok_or(VolumeError::NeedsCluster)?;

        let check_unlocked = |name: &str| {
            let found = self.volume_named(VolumeOwner::Users, name);
            found.map_or(Ok(()), |volume| self.pool.check_unlocked(volume))
        };
        match &action {
            DistributedAction::Clone { .. } => self.check_new_name(VolumeOwner::Users, &name)?,
            DistributedAction::Attach | DistributedAction::Delete => check_unlocked(name.as_str())?,
            DistributedAction::Restore { others, .. } => {
                check_unlocked(name.as_str())?;
                for other in others {
                    check_unlocked(other.as_str())?;
                }
            }
            _ => {}
        }

        let (reply, receiver) = channel();
        self.distributed.changes.push(DistributedChange {
            name,
            action,
            reply,
        });
        Ok(receiver)
    }

    /// Handles a request completed by the cluster.
    pub fn on_distributed_done(&mut self, done: VolumeCompletion) {
        if done.result.is_ok() {
            self.distributed.count(&done.request);
        }
        match done.request.caller {
            VolumeCaller::Command => self.on_command_io(done),
            VolumeCaller::Files => self.files_done.push(done),
            _ => self.distributed.done.push_back(done),
        }
    }

    /// Returns the pool's random id. A pool id and a volume id together identify a volume, even if another volume has
    /// the same name.
    pub fn pool_id(&self) -> Option<u64> {
        self.pool.table.pool().map(|pool| pool.id)
    }
}
