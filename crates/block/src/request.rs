//! Disk requests: their owners, priorities and results.

use crate::overwrite::OverwritePermit;
use core::fmt;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;

#[derive(Debug)]
pub struct IoRequest {
    /// The disk's index.
    pub disk: usize,
    /// The tag that identifies the request. It is returned with the completion.
    pub tag: IoTag,
    pub operation: DiskOperation,
    pub sector: u64,
    /// The length in sectors, or 0 for a flush.
    pub sectors: u64,
    /// The buffer of a read or write. It may be longer than the transfer.
    pub data: Option<Buffer>,
    pub priority: IoPriority,
    /// The desired completion time; a hint for deadline schedulers.
    pub deadline: Option<Instant>,
    pub tenant: Tenant,
}

impl IoRequest {
    /// Creates a request on behalf of the kernel. It has the default priority, tag number 0 and no buffer.
    pub const fn for_kernel(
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

/// Identifies a request by the component that submitted it and a number chosen by that component.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IoTag {
    pub owner: IoOwner,
    pub number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoOwner {
    /// The component that probes and formats disks.
    Layout,
    /// A raw disk command. It may write only if it has a permit.
    Raw(Option<OverwritePermit>),
    Load,
    Log,
    Volume,
    File,
    /// A benchmark. It may write only if it has a permit.
    Bench(Option<OverwritePermit>),
    /// The updater, which writes kernel images and the boot state.
    Update,
    /// Files of the boot partition, such as `boot.log`.
    BootLog,
}

impl IoOwner {
    /// Returns a number that identifies the variant, regardless of any permit.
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
            Self::BootLog => 8,
        }
    }

    /// Whether this owner may write to `disk` at all.
    pub(crate) const fn may_write(self, disk: usize) -> bool {
        match self {
            // These owners write only within their own partitions, or create the partitions.
            Self::Layout | Self::Log | Self::Volume | Self::File | Self::Update => true,
            // This owner writes only within its file.
            Self::BootLog => true,
            Self::Load => false,
            Self::Raw(permission) | Self::Bench(permission) => match permission {
                Some(permission) => permission.is_for(disk),
                None => false,
            },
        }
    }
}

#[derive(Debug)]
pub struct IoCompletion {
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
    /// Whether the error concerns only particular sectors, so that the rest of the disk may still be readable.
    pub const fn is_medium_error(&self) -> bool {
        matches!(self, Self::Disk(DiskError::Device { .. }))
    }
}

/// The priority of a request: 0 is for urgent kernel requests, 1 to 8 are real time, 9 to 16 are best effort, and 17 is
/// served only when the disk is otherwise idle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct IoPriority(pub(crate) u8);

impl IoPriority {
    pub const COUNT: usize = 18;
    /// Class names, highest priority first.
    pub const CLASSES: [&'static str; 4] = ["urgent", "real-time", "best-effort", "idle"];
    /// The priority of log I/O, and of flushes that must finish before an acknowledgement can be sent.
    pub const URGENT: Self = Self(0);
    /// The priority of tenants that have a real-time task.
    pub const REAL_TIME: Self = Self::real_time(4);
    pub const DEFAULT: Self = Self(13);
    /// For background work such as scrubbing and resynchronising.
    pub const IDLE: Self = Self(17);

    /// Returns the real-time priority with the given level, from 0 to 7.
    pub(crate) const fn real_time(level: u8) -> Self {
        Self(1 + if level > 7 { 7 } else { level })
    }

    /// Returns the best-effort priority with the given level, from 0 to 7.
    pub const fn best_effort(level: u8) -> Self {
        Self(9 + if level > 7 { 7 } else { level })
    }

    /// Whether this is urgent or real time. Such a request does not wait for a worker, which any task can preempt.
    pub const fn is_time_critical(self) -> bool {
        self.0 < Self::best_effort(0).0
    }

    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// Returns the weight that determines this priority's share of a disk. Within a class, weights range from 8 down to
    /// 1.
    pub const fn weight(self) -> u32 {
        match self.0 {
            0 => 8,
            index @ 1..=16 => 8 - (index as u32 - 1) % 8,
            _ => 1,
        }
    }

    pub const fn class_name(self) -> &'static str {
        Self::CLASSES[self.class_index()]
    }

    /// The index into `CLASSES`.
    pub(crate) const fn class_index(self) -> usize {
        match self.0 {
            0 => 0,
            1..=8 => 1,
            9..=16 => 2,
            _ => 3,
        }
    }
}

impl fmt::Display for IoPriority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_eighteen_and_each_has_a_class_and_a_weight() {
        let all: Vec<_> = (0..IoPriority::COUNT as u8).map(IoPriority).collect();
        assert_eq!(all.len(), 18);
        assert!(all.is_sorted());
        let of = |class| all.iter().filter(|each| each.class_name() == class).count();
        assert_eq!(
            ["urgent", "real-time", "best-effort", "idle"].map(of),
            [1, 8, 8, 1]
        );
        assert_eq!(IoPriority::best_effort(0).weight(), 8);
        assert_eq!(IoPriority::best_effort(7).weight(), 1);
        assert_eq!(IoPriority::best_effort(4), IoPriority::DEFAULT);
    }
}
