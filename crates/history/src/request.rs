//! The requests that the store's caller runs on the volume.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::oneshot::{Receiver, Sender, channel};

/// Ranges are in blocks of 4 KiB.
pub enum ChunkOperation {
    /// Creates the volume, with `VOLUME_BYTES`.
    Create,
    Read(Range<u64>),
    /// The bytes are to be padded with zeroes.
    Write(Range<u64>, Vec<u8>),
    Discard(Range<u64>),
    Flush,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChunkFault {
    /// Another attempt may succeed.
    Transient,
    /// The data of a block is lost. A write replaces the block.
    LostBlock,
    /// A page of the volume's block map is lost. The blocks before `end_block` that it covers can be neither read nor
    /// written.
    LostMap { end_block: u64 },
}

pub struct ChunkIoError {
    pub fault: ChunkFault,
    pub text: String,
}

impl ChunkIoError {
    /// Whether the data is lost, so that it is useless to try again.
    pub(crate) fn is_damage(&self) -> bool {
        self.fault != ChunkFault::Transient
    }
}

/// Only a read returns bytes.
pub type ChunkIoResult = Result<Vec<u8>, ChunkIoError>;

pub struct ChunkRequest {
    pub operation: ChunkOperation,
    pub reply: Sender<ChunkIoResult>,
}

pub(crate) struct PendingIo(Receiver<ChunkIoResult>);

impl PendingIo {
    pub(crate) fn start(operation: ChunkOperation) -> (ChunkRequest, Self) {
        let (reply, receiver) = channel();
        (ChunkRequest { operation, reply }, Self(receiver))
    }

    pub(crate) fn take_result(&self) -> Option<ChunkIoResult> {
        let result = self.0.try_recv()?;
        Some(result.unwrap_or_else(|_| {
            Err(ChunkIoError {
                fault: ChunkFault::Transient,
                text: "the volume is gone".into(),
            })
        }))
    }
}
