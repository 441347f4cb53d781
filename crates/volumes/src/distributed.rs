//! Volumes that the cluster serves; their users treat them like any other.
//!
//! Limits: `VOLUME_REQUESTS_MAX` wait to be fetched. They take no place of the pool, which has to serve their replicas.

use crate::{
    BLOCK_BYTES, VolumeCaller, VolumeDone, VolumeError, VolumeId, VolumeName, VolumeOperation,
    VolumeRequest, Volumes,
};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::limits::{VOLUME_REQUEST_BLOCKS_MAX, VOLUME_REQUESTS_MAX, VOLUMES_MAX};
use rayos_base::oneshot::Sender;

/// That of all of them, and of no volume in the pool.
pub(crate) const SLOT: usize = VOLUMES_MAX;

pub struct DistributedVolume {
    pub name: VolumeName,
    pub id: u32,
    pub blocks: u64,
    /// May this node write to it?
    pub is_attached: bool,
}

/// Creates a volume of that size, or deletes it.
pub struct DistributedChange {
    pub name: VolumeName,
    pub bytes: Option<u64>,
    pub reply: Sender<Result<(), Failure>>,
}

/// What passes between the volumes and the cluster, which is a higher layer.
#[derive(Default)]
pub struct DistributedVolumes {
    /// `None` while the cluster has no distributed storage.
    pub volumes: Option<Vec<DistributedVolume>>,
    pub requests: Vec<VolumeRequest>,
    pub changes: Vec<DistributedChange>,
    /// The pool's answers to `Asker::Replica`.
    pub replica_done: Vec<VolumeDone>,
    pub(crate) done: VecDeque<VolumeDone>,
}

impl DistributedVolumes {
    pub(crate) fn named(&self, name: &str) -> Option<&DistributedVolume> {
        self.volumes
            .iter()
            .flatten()
            .find(|it| it.name.as_str() == name)
    }

    pub(crate) fn get(&self, volume: VolumeId) -> Option<&DistributedVolume> {
        self.volumes.iter().flatten().find(|it| {
            volume
                == VolumeId {
                    slot: SLOT,
                    id: it.id,
                }
        })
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
            (VolumeOperation::Discard, _)
            | (_, VolumeCaller::Objects | VolumeCaller::Tenant(_)) => Err(VolumeError::NotLocal),
            _ if self.requests.len() == VOLUME_REQUESTS_MAX => Err(VolumeError::Busy),
            (VolumeOperation::Flush, _) => Ok(()),
            _ if request.blocks == 0 || request.block.saturating_add(request.blocks) > blocks => {
                Err(VolumeError::OutOfRange { blocks })
            }
            _ if request.blocks > capacity.min(VOLUME_REQUEST_BLOCKS_MAX) as u64 => {
                Err(VolumeError::BadRequest)
            }
            _ => Ok(()),
        }
    }
}

impl Volumes {
    /// A volume or snapshot of the pool hides a distributed volume of its name.
    pub fn distributed_named(&self, name: &str) -> Option<&DistributedVolume> {
        self.distributed
            .named(name)
            .filter(|it| !self.table.is_taken(&it.name))
    }

    /// The cluster has served a request.
    pub fn on_distributed_done(&mut self, done: VolumeDone) {
        match done.request.caller {
            VolumeCaller::Command => self.on_command_io(done),
            _ => self.distributed.done.push_back(done),
        }
    }

    /// Random; with a volume's id, it tells that volume from all that ever had its name.
    pub fn pool_id(&self) -> Option<u64> {
        self.table.pool().map(|pool| pool.id)
    }
}
