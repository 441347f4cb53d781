//! Volume errors, with advice for the user.

use crate::limits::{VOLUME_KEY_MAX, VOLUME_NAME_MAX, VOLUME_SNAPSHOTS_MAX, VOLUMES_MAX};
use crate::live::VolumeState;
use crate::page::PageError;
use crate::row::{RowError, VolumeName};
use alloc::string::String;
use core::fmt;
use rayos_base::tenant::Tenant;
use rayos_block::IoError;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("no pool is in use; see storage status")]
    NotMounted,
    #[error("the volumes are being mounted; try again")]
    Mounting,
    /// No more writes are possible; durable data is intact.
    #[error("{0}")]
    PoolFailed(PoolFailure),
    /// Pages of a block map and of the space map are lost, so it is not known which blocks are free.
    #[error(
        "the pool is read-only because part of a block map cannot be read; delete the degraded volumes and snapshots"
    )]
    ReadOnly,
    #[error("no such volume; see storage volumes")]
    NoVolume,
    #[error("no such snapshot; see storage snapshots")]
    NoSnapshot,
    #[error("{name} already exists")]
    NameTaken { name: VolumeName },
    #[error(
        "invalid name; use up to {VOLUME_NAME_MAX} letters, digits, dots, dashes and underscores, beginning with a letter"
    )]
    BadName,
    #[error("too many volumes (at most {VOLUMES_MAX}); delete one first")]
    TooManyVolumes,
    #[error("too many layers for a disk of this size; see containers images prune")]
    TooManyLayers,
    #[error("too many snapshots (at most {VOLUME_SNAPSHOTS_MAX}); delete one first")]
    TooManySnapshots,
    #[error("invalid size; a volume has 1 to {max_bytes} bytes")]
    TooLarge { max_bytes: u64 },
    #[error("the pool is full; delete a volume or a snapshot")]
    NoSpace,
    /// A user has their share of the pool.
    #[error("{0}")]
    Quota(String),
    /// An object volume has reached its size limit.
    #[error("the volume is full; delete a key or use a larger volume")]
    VolumeFull,
    #[error("beyond the end of the volume, which has {blocks} blocks of 4096 bytes")]
    OutOfRange { blocks: u64 },
    /// The request is not in whole blocks, or its buffer is missing or too small.
    #[error("the request is too large or has no buffer")]
    BadRequest,
    #[error("too many volume requests are running; try again")]
    Busy,
    #[error("a scrub is already running; see storage status")]
    Scrubbing,
    #[error("volume {name} is {state}; see storage volumes")]
    State {
        name: VolumeName,
        state: VolumeState,
    },
    #[error("volume {name} is attached to tenant {tenant}; detach it first")]
    AttachedTo { name: VolumeName, tenant: Tenant },
    #[error("volume {name} is not attached")]
    NotAttached { name: VolumeName },
    #[error("a container uses the volume; stop it first")]
    Locked,
    /// A snapshot can be restored only into its source volume.
    #[error("the snapshot belongs to another volume; clone it instead")]
    ForeignSnapshot,
    #[error("the volume is not yours")]
    ForeignVolume,
    #[error("{name} is not of type {kind}")]
    WrongKind {
        name: VolumeName,
        kind: &'static str,
    },
    #[error("distributed storage is not running; see diststore start")]
    NeedsCluster,
    #[error("this command does not support distributed volumes; see help diststore")]
    NotLocal,
    /// The cluster failed the request, for this reason.
    #[error("{0}")]
    Distributed(&'static str),
    /// Too few nodes answered in time; the request may be repeated.
    #[error("{0}")]
    Unreachable(&'static str),
    #[error("{damage}")]
    Damaged { damage: VolumeDamage },
    #[error("{0}")]
    Io(IoError),
    #[error("no such key; see storage keys list")]
    NoObject,
    #[error("invalid key; a key has 1 to {VOLUME_KEY_MAX} bytes")]
    BadKey,
    /// All buckets for the key are full.
    #[error("no room for another key; delete one or use a larger volume")]
    DirectoryFull,
    /// A directory entry is invalid.
    #[error("directory block {block} is damaged; restore a snapshot")]
    DirectoryDamaged { block: u64 },
    /// The volume was deleted during the request.
    #[error("the volume was deleted during the request")]
    Gone,
    /// The disk's pool region is smaller than the pool.
    #[error("{}", self.join_error_message())]
    DiskTooSmall,
    #[error("{}", self.join_error_message())]
    TooManyDisks,
}

/// Location and kind of corrupt data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumeDamage {
    /// The number of the damaged block within the volume. For a map page, this is the first block that the page covers.
    pub block: u64,
    /// The number of blocks from there on that are known to be affected. A map page affects many.
    pub blocks: u64,
    /// The number of the damaged sector on the disk.
    pub sector: u64,
    pub disk: usize,
    pub kind: DamageKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DamageKind {
    Data,
    /// The disk returns what `VolumeCaller::ReplicaPoison` wrote, so the pool has lost nothing.
    Poisoned,
    Unreadable(IoError),
    Map(PageError),
}

impl DamageKind {
    /// Whether the disk has failed to answer, so that the stored data may be intact.
    pub(crate) const fn is_transient(self) -> bool {
        matches!(self, Self::Unreadable(error) if !error.is_medium_error())
    }
}

/// Why a pool has stopped accepting writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PoolFailure {
    #[error("the pool stopped: {0}")]
    Disk(IoError),
    #[error("the pool stopped: its log failed; see storage logs")]
    Journal,
    /// There is not enough memory for the pool's buffers.
    #[error("not enough memory for the pool; add memory to the machine")]
    Memory,
    /// A page of the space map was lost while the space map was being rebuilt.
    #[error("the pool stopped: its disk does not return what was written; replace it")]
    SpaceMap,
    #[error("{0}")]
    Row(RowError),
    /// The disk holds a different pool, or a different member of this pool.
    #[error("the disk's pool and its log do not belong together; see storage status")]
    WrongPool,
    /// No member disk is available.
    #[error("no disk of the pool responds; see disk list")]
    NoMember,
}

impl VolumeError {
    /// The reason why a disk cannot join the pool.
    pub const fn join_error_message(&self) -> &'static str {
        match self {
            Self::DiskTooSmall => "the disk is smaller than the pool or its logs; use a larger one",
            Self::TooManyDisks => {
                "the pool already has the maximum number of disks; see VOLUME_REPLICAS_MAX in limits"
            }
            _ => "no pool is in use; see storage status",
        }
    }
}

impl VolumeDamage {
    /// Whether it is in a page of the block map, which a write cannot repair.
    pub const fn is_in_map(&self) -> bool {
        self.blocks > 1
    }
}

impl fmt::Display for VolumeDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let block = self.block;
        let sector = self.sector;
        let disk = self.disk;
        match self.kind {
            DamageKind::Data => write!(
                f,
                "block {block} is damaged (disk{disk}, sector {sector}): checksum mismatch; restore a snapshot"
            ),
            DamageKind::Poisoned => write!(f, "block {block} was lost on another node"),
            DamageKind::Unreadable(error) => {
                write!(f, "block {block} cannot be read (disk{disk}): {error}")
            }
            DamageKind::Map(error) => write!(
                f,
                "the block map is damaged from block {block} on (disk{disk}, sector {sector}): {error}; restore a snapshot"
            ),
        }
    }
}
