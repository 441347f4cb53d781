//! Disk requests, their owners and their results.

use crate::IoPriority;
use crate::overwrite::OverwritePermit;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;

#[derive(Debug)]
pub struct IoRequest {
    /// The disk's index.
    pub disk: usize,
    /// Returned with the completion.
    pub tag: IoTag,
    pub operation: DiskOperation,
    pub sector: u64,
    /// 0 for a flush.
    pub sectors: u64,
    /// The buffer of a read or write. It may be longer than the transfer.
    pub data: Option<Buffer>,
    pub priority: IoPriority,
    /// The desired completion time; a hint for deadline schedulers.
    pub deadline: Option<Instant>,
    pub tenant: Tenant,
}

impl IoRequest {
    /// A request of the kernel with the default priority, tag number 0 and no buffer.
    pub const fn kernel(
        owner: IoOwner,
        disk: usize,
        operation: DiskOperation,
        sector: u64,
        sectors: u64,
    ) -> Self {
        Self {
            disk,
            tag: IoTag { owner, number: 0 },
            operation,
            sector,
            sectors,
            data: None,
            priority: IoPriority::DEFAULT,
            deadline: None,
            tenant: Tenant::KERNEL,
        }
    }
}

/// The owner of a request, and a number that the owner chooses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IoTag {
    pub owner: IoOwner,
    pub number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoOwner {
    /// Probes and formats disks.
    Layout,
    /// A raw disk command, with the permission that writing needs.
    Raw(Option<OverwritePermit>),
    Load,
    Log,
    Volume,
    File,
    /// A benchmark, with the permission that writing needs.
    Bench(Option<OverwritePermit>),
    /// Writes kernels to their slots, and the boot state.
    Update,
}

impl IoOwner {
    /// A unique number per variant, ignoring the permission.
    pub const fn index(self) -> u8 {
        match self {
            Self::Layout => 0,
            Self::Raw(_) => 1,
            Self::Load => 2,
            Self::Log => 3,
            Self::Volume => 4,
            Self::File => 5,
            Self::Bench(_) => 6,
            Self::Update => 7,
        }
    }

    /// Whether this owner may write to `disk` at all.
    pub(crate) const fn may_write(self, disk: usize) -> bool {
        match self {
            // These owners write only within their own partitions, or create the partitions.
            Self::Layout | Self::Log | Self::Volume | Self::File | Self::Update => true,
            Self::Load => false,
            Self::Raw(permission) | Self::Bench(permission) => match permission {
                Some(permission) => permission.is_for(disk),
                None => false,
            },
        }
    }
}

#[derive(Debug)]
pub struct IoDone {
    pub request: IoRequest,
    pub result: Result<(), IoError>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum IoError {
    #[error("{0}")]
    Disk(DiskError),
    /// The disk's queue is full; the request was not accepted.
    #[error("the disk's queue is full; try again later")]
    Full,
    /// There is no such disk.
    #[error("no such disk; see disk list")]
    NoDisk,
    /// The request exceeds the disk's maximum transfer size.
    #[error("request too long; the disk transfers up to {bytes_max} bytes at a time")]
    TooLong { bytes_max: usize },
}

impl IoError {
    /// Whether the error is limited to a sector, so that others may be readable.
    pub const fn is_medium_error(&self) -> bool {
        matches!(self, Self::Disk(DiskError::Device { .. }))
    }
}
