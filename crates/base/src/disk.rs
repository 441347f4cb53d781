//! The disk interface of a machine: asynchronous requests.

use crate::buffer::Buffer;
use crate::fixed::{Full, Vec};
use crate::limits::IO_SEGMENTS_MAX;
use alloc::boxed::Box;

/// The size of a sector, the unit of disk addressing.
pub const SECTOR_BYTES: usize = 512;
/// The block size of local and distributed volumes.
pub const BLOCK_BYTES: usize = 4096;

/// A block device, real or simulated.
pub trait Disk {
    fn info(&self) -> DiskInfo;

    /// Queues a request; the device starts it by the next `kick` at the latest. A rejected request is returned with the
    /// error.
    fn submit(&mut self, request: DiskRequest) -> Result<(), (DiskError, DiskRequest)>;

    /// Notifies the device of all requests submitted since the last call.
    fn kick(&mut self);

    /// Returns the next completed request, in any order. An unplugged disk first returns its outstanding requests.
    fn completed(&mut self) -> Option<DiskCompletion>;

    fn view(&self) -> DiskView;
}

/// Statistics of a disk since boot.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct DiskView {
    pub reads: u64,
    pub writes: u64,
    pub flushes: u64,
    /// The number of discard and write-zeroes requests.
    pub others: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// The number of requests for which the device reported an error.
    pub failed: u64,
    /// The number of requests that were rejected before they reached the device.
    pub refused: u64,
    pub in_flight: usize,
    pub in_flight_high_water: usize,
}

impl DiskView {
    /// Counts a completed request.
    pub fn record_completion(&mut self, done: &DiskCompletion) {
        let bytes = done.request.sectors.saturating_mul(SECTOR_BYTES as u64);
        match (&done.result, done.request.operation) {
            (Err(_), _) => self.failed += 1,
            (Ok(()), DiskOperation::Read) => {
                self.reads += 1;
                self.read_bytes += bytes;
            }
            (Ok(()), DiskOperation::Write) => {
                self.writes += 1;
                self.written_bytes += bytes;
            }
            (Ok(()), DiskOperation::Flush) => self.flushes += 1,
            (Ok(()), DiskOperation::Discard | DiskOperation::WriteZeroes) => self.others += 1,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskInfo {
    /// The display name, such as `disk0`.
    pub name: &'static str,
    pub sectors: u64,
    /// Sectors per logical block of the device, which accepts only whole blocks. It is 8 for a 4Kn disk.
    pub block_sectors: u64,
    pub is_read_only: bool,
    /// Whether the disk has a cache that must be flushed to make writes durable.
    pub has_write_cache: bool,
    pub can_discard: bool,
    pub can_write_zeroes: bool,
    /// Maximum number of requests in flight.
    pub requests_max: usize,
    /// Maximum number of buffers per request.
    pub segments_max: usize,
    pub transfer_bytes_max: usize,
    /// Number of times the device was started. Each start may lose the contents of its write cache.
    pub starts: u32,
}

#[derive(Debug)]
pub struct DiskRequest {
    /// An identifier chosen by the caller and returned with the completion.
    pub tag: u64,
    pub operation: DiskOperation,
    pub sector: u64,
    /// The number of sectors, or 0 for a flush.
    pub sectors: u64,
    /// The buffers of a read or write; other operations have none.
    pub data: DiskPayload,
}

/// The data buffers of a request.
#[derive(Debug, Default)]
pub enum DiskPayload {
    #[default]
    None,
    /// A single buffer, which may be longer than the transfer.
    One(Buffer),
    /// Buffers in sector order, whose lengths add up to the transfer length.
    Many(Box<DiskSegments>),
}

/// The scatter-gather list of merged requests: each buffer with the number of bytes used.
#[derive(Debug, Default)]
pub struct DiskSegments(pub Vec<(Buffer, usize), IO_SEGMENTS_MAX>);

impl DiskPayload {
    /// Returns the buffer of a single-buffer payload.
    pub fn into_single(self) -> Option<Buffer> {
        match self {
            Self::One(buffer) => Some(buffer),
            Self::None | Self::Many(_) => None,
        }
    }

    pub fn len(&self) -> usize {
        match self {
            Self::None => 0,
            Self::One(_) => 1,
            Self::Many(segments) => segments.0.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of bytes available for the transfer.
    pub fn byte_count(&self) -> usize {
        match self {
            Self::None => 0,
            Self::One(buffer) => buffer.capacity(),
            Self::Many(segments) => segments.0.iter().map(|(_, bytes)| bytes).sum(),
        }
    }

    /// Visits each segment of a transfer of `total` bytes, with its length.
    pub fn visit(&self, total: usize, visit: &mut dyn FnMut(&Buffer, usize)) {
        match self {
            Self::None => {}
            Self::One(buffer) => visit(buffer, total.min(buffer.capacity())),
            Self::Many(segments) => segments
                .0
                .iter()
                .for_each(|(buffer, bytes)| visit(buffer, *bytes)),
        }
    }

    /// Like `visit`, but with mutable access to the bytes.
    pub fn visit_mut(&mut self, total: usize, visit: &mut dyn FnMut(&mut [u8])) {
        match self {
            Self::None => {}
            Self::One(buffer) => {
                let bytes = total.min(buffer.capacity());
                visit(&mut buffer.bytes_mut()[..bytes]);
            }
            Self::Many(segments) => {
                for (buffer, bytes) in segments.0.iter_mut() {
                    visit(&mut buffer.bytes_mut()[..*bytes]);
                }
            }
        }
    }
}

impl From<Option<Buffer>> for DiskPayload {
    fn from(buffer: Option<Buffer>) -> Self {
        buffer.map_or(Self::None, Self::One)
    }
}

impl DiskSegments {
    pub fn push(&mut self, buffer: Buffer, bytes: usize) -> Result<(), Full> {
        self.0.push((buffer, bytes))
    }
}

/// The disks of a machine, by index.
pub trait Disks {
    fn disk(&mut self, index: usize) -> Option<&mut dyn Disk>;
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskOperation {
    Read,
    Write,
    /// Makes all previously completed writes durable.
    Flush,
    Discard,
    WriteZeroes,
}

impl DiskOperation {
    /// Whether the operation can modify the contents of the disk.
    pub const fn is_mutating(self) -> bool {
        match self {
            Self::Read | Self::Flush => false,
            Self::Write | Self::Discard | Self::WriteZeroes => true,
        }
    }
}

#[derive(Debug)]
pub struct DiskCompletion {
    pub request: DiskRequest,
    pub result: Result<(), DiskError>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskError {
    /// The device's queue is full; retry after a completion.
    #[error("the disk takes no more requests now; try again")]
    Busy,
    /// The request extends past the last sector, or does not cover a whole number of sectors.
    #[error("sector {sector} is not on the disk; see disk list")]
    OutOfRange { sector: u64 },
    #[error("the disk is read-only; attach it writable")]
    ReadOnly,
    /// The device does not support the operation.
    #[error("the disk cannot do that")]
    Unsupported,
    /// The device reported a failure at or after this sector.
    #[error("the disk failed at sector {sector}")]
    Device { sector: u64 },
    /// The device was unplugged or reset before the request completed.
    #[error("the disk was unplugged or reset; see device list")]
    Gone,
}
