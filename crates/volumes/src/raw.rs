//! Access to the blocks of any kind of volume, for backups and replicas.
//!
//! Limits: one request at a time, because they share a buffer.

use crate::limits::VOLUME_REQUEST_BLOCKS_MAX;
use crate::objects::KEYED_BLOCKS;
use crate::{
    BLOCK_BYTES, VolumeCaller, VolumeCompletion, VolumeError, VolumeId, VolumeOperation,
    VolumeRequest, Volumes,
};
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::buffer::Buffer;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_block::{IoMemory, IoPriority};

type RawResult = Result<Vec<u8>, VolumeError>;

#[derive(Default)]
pub(crate) struct RawAccess {
    /// Allocated on first use, and then reused.
    buffer: Option<Buffer>,
    reply: Option<Sender<RawResult>>,
}

impl RawAccess {
    pub(crate) fn on_done(&mut self, VolumeCompletion { request, result }: VolumeCompletion) {
        if let (Some(reply), Some(buffer)) = (self.reply.take(), &request.data) {
            let is_discard = request.operation == VolumeOperation::Discard;
            let blocks = if is_discard { 0 } else { request.blocks };
            let bytes = || buffer.bytes()[..blocks as usize * BLOCK_BYTES].into();
            reply.send(result.map(|()| bytes()));
        }
        self.buffer = request.data;
    }
}

/// What a backup must know to list the changes of a volume.
#[derive(Clone, Copy)]
pub struct RawVolume {
    pub id: VolumeId,
    /// The number of addressable blocks.
    pub blocks: u64,
    pub size_bytes: u64,
    pub data_bytes: u64,
    /// No block was born later.
    pub generation: u64,
    /// Within one boot, births show all changes for as long as this stays the same. A rollback brings old births back,
    /// and so does a mount from an outdated mirror.
    pub lineage: [u64; 3],
}

impl Volumes {
    pub fn raw_volume(&self, id: VolumeId) -> Result<RawVolume, VolumeError> {
        let live = self.pool.live_of(id).ok_or(VolumeError::NoVolume)?;
        let blocks = if live.kind.has_keys() {
            KEYED_BLOCKS
        } else {
            live.blocks
        };
        Ok(RawVolume {
            id,
            blocks,
            size_bytes: live.blocks * BLOCK_BYTES as u64,
            data_bytes: live.tree.data_blocks.saturating_mul(BLOCK_BYTES as u64),
            generation: live.tree.root.birth,
            lineage: [self.unmounts(), live.id.into(), live.replacements],
        })
    }

    /// The last durable transaction. Every later write has a higher generation, even after a power cut.
    pub fn durable_generation(&self) -> u64 {
        self.pool.commit.durable
    }

    /// The last durable transaction that changed a volume, or 0 if it is empty. Other volumes do not advance it.
    pub fn volume_generation(&self, volume: VolumeId) -> u64 {
        let row = self.pool.table.volume(volume.slot);
        let birth = row.map_or(0, |it| it.tree.root.birth);
        birth.min(self.durable_generation())
    }

    /// Starts a read, a write of `data`, a discard or a flush. The result of a read is the contents of `blocks`.
    pub fn submit_raw(
        &mut self,
        (volume, blocks): (VolumeId, Range<u64>),
        operation: VolumeOperation,
        data: &[u8],
        memory: &mut dyn IoMemory,
    ) -> Result<Receiver<RawResult>, VolumeError> {
        const BYTES: usize = VOLUME_REQUEST_BLOCKS_MAX * BLOCK_BYTES;
        self.pool.live_of(volume).ok_or(VolumeError::NoVolume)?;
        if self.raw.reply.is_some() || self.available_request_slots() == 0 {
            return Err(VolumeError::Busy);
        }

        let buffer = self.raw.buffer.take().or_else(|| memory.take_buffer(BYTES));
        let mut buffer = buffer.ok_or(VolumeError::BadRequest)?;
        buffer.bytes_mut()[..data.len()].copy_from_slice(data);

        let (reply, receiver) = channel();
        self.raw.reply = Some(reply);
        self.has_more_work = true;

        let submitted = self.submit(VolumeRequest {
            volume,
            caller: VolumeCaller::Backup,
            tag: 0,
            operation,
            block: blocks.start,
            blocks: blocks.end - blocks.start,
            data: Some(buffer),
            priority: IoPriority::DEFAULT,
        });
        if let Err((error, request)) = submitted {
            let result = Err(error);
            self.raw.on_done(VolumeCompletion { request, result });
        }
        Ok(receiver)
    }
}
