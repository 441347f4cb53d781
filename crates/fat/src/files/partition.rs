//! The disk region of a mounted file system, and requests to it.

use core::ops::Range;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation};
use rayos_base::time::Instant;
use rayos_block::region::DiskRegion;
use rayos_block::{IoError, IoOwner, IoRequest, SubmitIo};

/// The width of a tag's slot field. The slot is in the lowest bits, followed by the kind and the mount number.
const SLOT_BITS: u32 = 16;
const MOUNT_SHIFT: u32 = 24;

/// The mounted partition and the properties of its disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FatPartition {
    pub region: DiskRegion,
    /// The mount number, which is incremented on each mount.
    pub mount: u32,
    pub transfer_bytes_max: usize,
    pub has_write_cache: bool,
    /// Whether the disk's write cache may hold unflushed writes.
    pub needs_flush: bool,
}

impl FatPartition {
    /// Queues the request that `tag` names; returns the buffer on failure. `range` is relative to the partition.
    pub(crate) fn submit(
        &self,
        now: Instant,
        io: &mut dyn SubmitIo,
        tag: FileIoTag,
        range: Range<u64>,
        data: Option<Buffer>,
    ) -> Result<(), (IoError, Option<Buffer>)> {
        let sector = range.start;
        let count = range.end - range.start;
        let first = self.region.absolute_sector(sector, count);
        let (operation, first) = match tag {
            FileIoTag::Line(_) => (DiskOperation::Read, first),
            FileIoTag::Write(_) => (DiskOperation::Write, first),
            FileIoTag::Flush => (DiskOperation::Flush, Some(0)),
        };
        let Some(first) = first else {
            return Err((IoError::Disk(DiskError::OutOfRange { sector }), data));
        };
        let mut request =
            IoRequest::for_kernel(IoOwner::File, self.region.disk, operation, first, count);
        request.tag.number = tag.number(self.mount);
        request.data = data;
        io.submit(now, request)
            .map_err(|(error, request)| (error, request.data))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FileIoTag {
    /// A line of the cache.
    Line(usize),
    /// A write buffer.
    Write(usize),
    Flush,
}

impl FileIoTag {
    /// Encodes the tag. It includes `mount`, so that requests from earlier mounts can be recognised.
    pub(crate) const fn number(self, mount: u32) -> u64 {
        let (kind, slot) = match self {
            Self::Line(slot) => (0, slot),
            Self::Write(slot) => (1, slot),
            Self::Flush => (2, 0),
        };
        (mount as u64) << MOUNT_SHIFT | kind << SLOT_BITS | slot as u64 & 0xffff
    }

    /// Decodes the tag and its mount number; `None` if invalid.
    pub(crate) const fn parse(number: u64) -> Option<(Self, u32)> {
        let slot = (number & 0xffff) as usize;
        let tag = match number >> SLOT_BITS & 0xff {
            0 => Self::Line(slot),
            1 => Self::Write(slot),
            2 => Self::Flush,
            _ => return None,
        };
        Some((tag, (number >> MOUNT_SHIFT) as u32))
    }
}
