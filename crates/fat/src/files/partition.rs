//! The disk region of a mounted file system, and requests to it.

use super::tag::FileIoTag;
use core::ops::Range;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation};
use rayos_base::time::Instant;
use rayos_block::region::DiskRegion;
use rayos_block::{IoError, IoOwner, IoRequest, SubmitIo};

/// The mounted partition and the properties of its disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FatPartition {
    pub region: DiskRegion,
    /// Incremented on each mount.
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
        let (sector, count) = (range.start, range.end - range.start);
        let (operation, first) = match tag {
            FileIoTag::Line(_) => (DiskOperation::Read, self.region.at(sector, count)),
            FileIoTag::Write(_) => (DiskOperation::Write, self.region.at(sector, count)),
            FileIoTag::Flush => (DiskOperation::Flush, Some(0)),
        };
        let Some(first) = first else {
            return Err((IoError::Disk(DiskError::OutOfRange { sector }), data));
        };
        let mut request =
            IoRequest::kernel(IoOwner::File, self.region.disk, operation, first, count);
        request.tag.number = tag.number(self.mount);
        request.data = data;
        io.submit(now, request)
            .map_err(|(error, request)| (error, request.data))
    }
}
