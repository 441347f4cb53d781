//! Volume errors, with advice for the user.

use crate::page::PageError;
use crate::row::{RowError, VolumeName};
use crate::state::VolumeState;
use core::fmt;
use rayos_base::limits::{VOLUME_KEY_MAX, VOLUME_NAME_MAX, VOLUME_SNAPSHOTS_MAX, VOLUMES_MAX};
use rayos_base::tenant::Tenant;
use rayos_block::IoError;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeError {
    NotMounted,
    /// The block maps are being scanned.
    Mounting,
    /// No more writes are possible; durable data is intact.
    PoolFailed(PoolFailure),
    /// A page of a map is lost, so it is not known which blocks are free.
    ReadOnly,
    NoVolume,
    NoSnapshot,
    NameTaken {
        name: VolumeName,
    },
    BadName,
    TooManyVolumes,
    TooManySnapshots,
    TooLarge {
        max_bytes: u64,
    },
    NoSpace,
    /// An object volume has reached its size limit.
    VolumeFull,
    OutOfRange {
        blocks: u64,
    },
    /// The request is not in whole blocks, or its buffer is missing or too small.
    BadRequest,
    Busy,
    Scrubbing,
    State {
        name: VolumeName,
        state: VolumeState,
    },
    AttachedTo {
        name: VolumeName,
        tenant: Tenant,
    },
    NotAttached {
        name: VolumeName,
    },
    /// A snapshot can be restored only into its source volume.
    ForeignSnapshot,
    WrongKind {
        name: VolumeName,
        kind: &'static str,
    },
    NeedsCluster,
    NotLocal,
    /// The cluster failed the request, for this reason.
    Distributed(&'static str),
    Damaged {
        damage: VolumeDamage,
    },
    Io(IoError),
    NoObject,
    BadKey,
    /// All buckets for the key are full.
    DirectoryFull,
    /// A directory entry is invalid.
    DirectoryDamaged {
        block: u64,
    },
    /// The volume was deleted during the request.
    Gone,
    /// The disk's pool region is smaller than the pool.
    DiskTooSmall,
    TooManyDisks,
}

/// Location and kind of corrupt data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumeDamage {
    /// Block of the volume; for a map page, the first block it covers.
    pub block: u64,
    /// Sector of the disk.
    pub sector: u64,
    pub disk: usize,
    pub kind: DamageKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DamageKind {
    Data,
    Unreadable(IoError),
    Map(PageError),
}

/// Why a pool has stopped accepting writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PoolFailure {
    #[error("the pool stopped: {0}")]
    Disk(IoError),
    #[error("the pool stopped: its log failed; see storage logs")]
    Journal,
    /// There is not enough memory for the reference counts of the blocks in use.
    #[error("not enough memory for the pool; give the machine more")]
    Memory,
    #[error("{0}")]
    Row(RowError),
    /// The disk holds another pool, or another member of it.
    #[error("the disk holds a different pool than its log")]
    WrongPool,
    /// No member disk is available.
    #[error("no disk of the pool responds; see disk list")]
    NoMember,
}

impl From<IoError> for VolumeError {
    fn from(error: IoError) -> Self {
        Self::Io(error)
    }
}

impl VolumeError {
    /// The reason why a disk cannot join the pool.
    pub const fn join_error_message(&self) -> &'static str {
        match self {
            Self::DiskTooSmall => "the disk is smaller than the pool; use a larger one",
            Self::TooManyDisks => "the pool already has the maximum number of disks",
            _ => "no pool is in use; see storage status",
        }
    }
}

impl fmt::Display for VolumeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotMounted => f.write_str("no pool is in use; see storage status"),
            Self::Mounting => f.write_str("the volumes are being mounted; try again"),
            Self::PoolFailed(failure) => failure.fmt(f),
            Self::ReadOnly => f.write_str(
                "the pool is read-only because part of a block map is lost; delete the degraded volumes and snapshots",
            ),
            Self::NoVolume => f.write_str("no such volume; see storage volumes"),
            Self::NoSnapshot => f.write_str("no such snapshot; see storage snapshots"),
            Self::NameTaken { name } => write!(f, "{name} already exists"),
            Self::BadName => write!(
                f,
                "invalid name; use up to {VOLUME_NAME_MAX} letters, digits, dots, dashes and underscores, beginning with a letter"
            ),
            Self::TooManyVolumes => write!(f, "there are already {VOLUMES_MAX} volumes; delete one first"),
            Self::TooManySnapshots => {
                write!(f, "there are already {VOLUME_SNAPSHOTS_MAX} snapshots; delete one first")
            }
            Self::TooLarge { max_bytes } => {
                write!(f, "invalid size; a volume has 1 to {max_bytes} bytes")
            }
            Self::NoSpace => f.write_str("the pool is full; delete a volume or a snapshot"),
            Self::VolumeFull => f.write_str("the volume is full; delete a key or use a larger volume"),
            Self::OutOfRange { blocks } => {
                write!(f, "beyond the end of the volume, which has {blocks} blocks of 4096 bytes")
            }
            Self::BadRequest => f.write_str("the request is too large or has no buffer"),
            Self::Busy => f.write_str("too many volume requests are running; try again"),
            Self::Scrubbing => f.write_str("a scrub is already running; see storage status"),
            Self::State { name, state } => {
                write!(f, "volume {name} is {state}; see storage volumes")
            }
            Self::AttachedTo { name, tenant } => {
                write!(f, "volume {name} is attached to tenant {tenant}; detach it first")
            }
            Self::NotAttached { name } => {
                write!(f, "volume {name} is not attached")
            }
            Self::ForeignSnapshot => {
                f.write_str("the snapshot belongs to another volume; clone it instead")
            }
            Self::WrongKind { name, kind } => write!(f, "{name} is not of type {kind}"),
            Self::NeedsCluster => f.write_str(
                "distributed storage is not running; see diststore start",
            ),
            Self::NotLocal => f.write_str("that is not possible with a distributed volume"),
            Self::Distributed(why) => f.write_str(why),
            Self::Damaged { damage } => damage.fmt(f),
            Self::Io(error) => error.fmt(f),
            Self::NoObject => f.write_str("no such key; see storage list"),
            Self::BadKey => write!(f, "invalid key; a key has 1 to {VOLUME_KEY_MAX} bytes"),
            Self::DirectoryFull => {
                f.write_str("no room for another key; delete one or use a larger volume")
            }
            Self::DirectoryDamaged { block } => write!(
                f,
                "directory block {block} is damaged; restore a snapshot"
            ),
            Self::DiskTooSmall | Self::TooManyDisks => f.write_str(self.join_error_message()),
            Self::Gone => f.write_str("the volume was deleted during the request"),
        }
    }
}

impl fmt::Display for VolumeDamage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (block, sector, disk) = (self.block, self.sector, self.disk);
        match self.kind {
            DamageKind::Data => write!(
                f,
                "block {block} is damaged (disk{disk}, sector {sector}): checksum mismatch; restore a snapshot"
            ),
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
