//! Access to the blocks of any kind of volume, for backups and replicas.
//!
//! Limits: one request at a time, because they share a buffer.

use crate::limits::VOLUME_REQUEST_BLOCKS_MAX;
use crate::objects::KEYED_BLOCKS;
use crate::{
    BLOCK_BYTES, ChangeBase, VolumeCaller, VolumeCompletion, VolumeError, VolumeId,
    VolumeOperation, VolumeRequest, Volumes,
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
            let bytes = || buffer.bytes()[..request.blocks as usize * BLOCK_BYTES].into();
            reply.send(result.map(|()| bytes()));
        }
        self.buffer = request.data;
    }
}

impl Volumes {
    /// Skips the holes at block `from`, and returns the range for one request; it is empty at the end of the volume.
    ///
    /// Fails with `Busy` while a page of the map is being read.
    pub fn next_extent(&mut self, volume: VolumeId, from: u64) -> Result<Range<u64>, VolumeError> {
        self.pool.check_ready()?;
        let live = self.pool.live_of(volume).ok_or(VolumeError::NoVolume)?;
        let end = if live.kind.has_keys() {
            KEYED_BLOCKS
        } else {
            live.blocks
        };
        let mut rest = from..end;
        let mut first = None;
        while first.is_none() && !rest.is_empty() {
            self.list_changes(volume, ChangeBase::Empty, &mut rest, &mut |extent, _| {
                first.get_or_insert(extent.start);
            })?;
        }
        let start = first.unwrap_or(end);
        Ok(start..end.min(start + VOLUME_REQUEST_BLOCKS_MAX as u64))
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

    /// Starts a read, a write of `data`, or a flush. The result is the contents of `blocks`.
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
