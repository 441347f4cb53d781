//! Requests to volumes and their results.

use crate::error::VolumeError;
use rayos_base::buffer::Buffer;
use rayos_base::tenant::Tenant;
use rayos_block::IoPriority;

/// Identifies a volume. A new volume that reuses a name has a different id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumeId {
    pub slot: usize,
    pub id: u32,
}

/// Origin of a request; returned with the result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeCaller {
    Command,
    /// The directory of an object volume.
    Objects,
    /// A tenant to which the volume is attached.
    Tenant(Tenant),
    /// Another kernel component.
    Kernel,
    /// Distributed storage, for the replicas on this node.
    Replica,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeOperation {
    Read,
    Write {
        /// Whether the write completes only once it is durable.
        is_synced: bool,
    },
    /// Completes once all previously completed writes are durable.
    Flush,
    /// Unmaps the range, which then reads as zeroes.
    Discard,
}

#[derive(Debug)]
pub struct VolumeRequest {
    pub volume: VolumeId,
    pub caller: VolumeCaller,
    /// Chosen by the caller; returned with the result.
    pub tag: u64,
    pub operation: VolumeOperation,
    /// Start of the request within the volume, in units of `BLOCK_BYTES`.
    pub block: u64,
    /// 0 for a flush; at most `VOLUME_REQUEST_BLOCKS_MAX` for a read or write.
    pub blocks: u64,
    /// Source or destination buffer; may be larger than needed.
    pub data: Option<Buffer>,
    pub priority: IoPriority,
}

#[derive(Debug)]
pub struct VolumeDone {
    pub request: VolumeRequest,
    pub result: Result<(), VolumeError>,
}
