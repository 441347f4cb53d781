//! Disk requests, their owners and their results.

use crate::IoPriority;
use crate::overwrite::OverwritePermit;
use core::fmt;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;

#[derive(Debug)]
pub struct IoRequest {
    /// The disk's place among the machine's.
    pub disk: usize,
    /// Comes back with the answer.
    pub tag: IoTag,
    pub operation: DiskOperation,
    pub sector: u64,
    /// 0 for a flush.
    pub sectors: u64,
    /// What is written or filled; only for reads and writes. It may be longer than the
    /// sectors are.
    pub data: Option<Buffer>,
    pub priority: IoPriority,
    /// By when the asker wants it; schedulers that know of deadlines try.
    pub deadline: Option<Instant>,
    pub tenant: Tenant,
}

/// Whose request it is, and the owner's own number for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IoTag {
    pub owner: IoOwner,
    pub number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoOwner {
    /// Finds out what is on a disk, and lays it out.
    Layout,
    /// A person's command on sectors, with the permission that writing needs.
    Raw(Option<OverwritePermit>),
    Load,
    Log,
    Volume,
    File,
    /// A measurement; the same.
    Bench(Option<OverwritePermit>),
    /// Writes kernels to their slots, and the boot state.
    Update,
}

impl IoOwner {
    /// A number of its own, whatever it may write to.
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

    /// May it write to that disk at all?
    pub const fn may_write(self, disk: usize) -> bool {
        match self {
            // They keep to the partitions that were laid out for them, or lay them out.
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoError {
    Disk(DiskError),
    /// The disk's queue is full; it was not taken.
    Full,
    /// There is no such disk.
    NoDisk,
    /// The disk takes only so many bytes at once.
    TooLong {
        bytes_max: usize,
    },
}

impl fmt::Display for IoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disk(error) => error.fmt(f),
            Self::Full => f.write_str("the disk's queue is full; try again later"),
            Self::TooLong { bytes_max } => {
                write!(
                    f,
                    "request too long; the disk transfers up to {bytes_max} bytes at a time"
                )
            }
            Self::NoDisk => f.write_str("no such disk; see disk list"),
        }
    }
}
