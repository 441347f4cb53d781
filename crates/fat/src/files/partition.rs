//! The disk region of a mounted file system, and requests to it.

use super::tag::FileIoTag;
use rayos_base::buffer::Buffer;
use rayos_base::disk::{DiskError, DiskOperation};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_block::region::DiskRegion;
use rayos_block::{IoError, IoOwner, IoPriority, IoRequest, IoTag, SubmitIo};

/// The mounted partition and the properties of its disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FatPartition {
    pub region: DiskRegion,
    /// Incremented on each mount.
    pub mount: u32,
    pub transfer_bytes_max: usize,
    pub has_write_cache: bool,
    /// Whether there are unflushed writes.
    pub needs_flush: bool,
}

/// A disk request, to be tagged and then submitted.
pub(crate) struct FileIoBuilder {
    volume: FatPartition,
    operation: DiskOperation,
    sector: u64,
    sectors: u64,
    data: Option<Buffer>,
    tag: FileIoTag,
}

impl FatPartition {
    /// `sector` is relative to the start of the partition.
    pub(crate) const fn request(
        &self,
        operation: DiskOperation,
        sector: u64,
        sectors: u64,
        data: Option<Buffer>,
    ) -> FileIoBuilder {
        FileIoBuilder {
            volume: *self,
            operation,
            sector,
            sectors,
            data,
            tag: FileIoTag::Flush,
        }
    }
}

impl FileIoBuilder {
    pub(crate) fn tagged(self, tag: FileIoTag) -> Self {
        Self { tag, ..self }
    }

    /// Queues the request; returns the buffer on failure.
    pub(crate) fn submit(
        self,
        now: Instant,
        io: &mut dyn SubmitIo,
    ) -> Result<(), (IoError, Option<Buffer>)> {
        let sector = match self.operation {
            DiskOperation::Flush => Some(0),
            _ => self.volume.region.at(self.sector, self.sectors),
        };
        let Some(sector) = sector else {
            let error = DiskError::OutOfRange {
                sector: self.sector,
            };
            return Err((IoError::Disk(error), self.data));
        };
        let request = IoRequest {
            disk: self.volume.region.disk,
            tag: IoTag {
                owner: IoOwner::File,
                number: self.tag.number(self.volume.mount),
            },
            operation: self.operation,
            sector,
            sectors: self.sectors,
            data: self.data,
            priority: IoPriority::DEFAULT,
            deadline: None,
            tenant: Tenant::KERNEL,
        };
        io.submit(now, request)
            .map_err(|(error, request)| (error, request.data))
    }
}
