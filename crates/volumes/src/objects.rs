//! Key-value storage with atomic puts and deletes.
//!
//! Limits: one operation at a time; a value has up to 256 MiB, transferred in request-sized parts.
//! Invariant: a directory entry is written after its value is mapped, and the old value is discarded after that, so a
//! power cut leaves either the old value or the new one.

use crate::directory::{
    self, BUCKETS, BUCKETS_PER_KEY, BucketSlot, KeyEntry, KeyState, VALUE_BLOCKS,
};
use crate::error::VolumeError;
use crate::pointer::BLOCK_BYTES;
use crate::request::{VolumeCaller, VolumeDone, VolumeId, VolumeOperation, VolumeRequest};
use crate::row::VolumeName;
use crate::{BlockPool, Volumes};
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_block::IoPriority;

pub use crate::directory::VolumeKey;
pub(crate) use crate::directory::{KEYED_BLOCKS, VALUES_AT};

/// Blocks of the directory that are read at a time.
pub(crate) const DIRECTORY_READ_BLOCKS: usize = BUCKETS_PER_KEY;
/// Maximum keys in a listing, before filtering; further keys are only counted.
pub(crate) const LISTED_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum KeyOperation {
    /// Writes a part of a value at a block-aligned offset. The last part commits the value.
    Put {
        offset: u64,
        bytes: usize,
        is_last: bool,
    },
    /// Reads from `offset` as much as fits into the buffer.
    Get {
        offset: u64,
    },
    /// Lists the keys with a prefix.
    List,
    Remove,
}

/// Result of an object operation.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct KeyOutcome {
    /// Size of the whole value.
    pub bytes: u64,
    /// Bytes transferred through the caller's buffer.
    pub transferred: usize,
}

#[derive(Default)]
pub struct KeyListing {
    pub keys: Vec<(VolumeKey, u64)>,
    pub count: u64,
    pub bytes: u64,
}

#[derive(Default)]
pub(crate) struct Objects {
    /// Buffer for directory blocks.
    pub buffer: Option<Buffer>,
    running: Option<RunningKeyOperation>,
    completed: Option<(RunningKeyOperation, Result<KeyOutcome, VolumeError>)>,
    pub listing: KeyListing,
}

pub(crate) struct RunningKeyOperation {
    volume: VolumeId,
    key: VolumeKey,
    operation: KeyOperation,
    pub data: Option<Buffer>,
    stage: Stage,
    first: u64,
    slot: Option<BucketSlot>,
    old: Option<KeyEntry>,
    value: KeyOutcome,
    /// The error to report once the rollback is complete.
    failure: Option<VolumeError>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Directory,
    /// Discarding the remains of an unfinished put.
    Clearing,
    Value,
    Entry,
    /// Discarding the key's previous value.
    OldValue,
    Flushing,
    /// Discarding the data of a failed put.
    Undoing,
}

impl Objects {
    pub(crate) const fn needs_memory(&self) -> bool {
        self.buffer.is_none() && self.running.is_none()
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.running.is_none() && self.completed.is_none()
    }

    /// Whether an operation is running on `volume`.
    pub(crate) fn is_running_on(&self, pool: &BlockPool, volume: &VolumeName) -> bool {
        let running = self.running.as_ref();
        let live = running.and_then(|running| pool.live_of(running.volume));
        live.is_some_and(|live| live.name == *volume)
    }

    #[cfg(test)]
    pub(crate) fn into_buffers(self) -> impl Iterator<Item = Buffer> {
        let running = self.running.and_then(|running| running.data);
        self.buffer.into_iter().chain(running)
    }
}

impl Volumes {
    /// Starts an operation, whose result comes from `next_object`. Fails with `Busy` while another one runs. On error,
    /// the buffer is returned.
    pub(crate) fn start_object(
        &mut self,
        volume: VolumeId,
        key: VolumeKey,
        operation: KeyOperation,
        data: Option<Buffer>,
    ) -> Result<(), (VolumeError, Option<Buffer>)> {
        if !self.objects.is_idle() {
            return Err((VolumeError::Busy, data));
        }
        if let Err(error) = self.check_object(volume, &key, &operation, data.as_ref()) {
            return Err((error, data));
        }
        let first = match operation {
            KeyOperation::List => 0,
            _ => directory::bucket_of(&key),
        };
        self.objects.listing.keys.clear();
        if operation == KeyOperation::List {
            self.objects.listing.keys.reserve_exact(LISTED_MAX);
        }
        self.objects.listing.count = 0;
        self.objects.listing.bytes = 0;
        self.objects.running = Some(RunningKeyOperation {
            volume,
            key,
            operation,
            data,
            stage: Stage::Directory,
            first,
            slot: None,
            old: None,
            value: KeyOutcome::default(),
            failure: None,
        });
        self.read_directory();
        Ok(())
    }

    /// Takes the completed operation.
    pub(crate) fn next_object(
        &mut self,
    ) -> Option<(RunningKeyOperation, Result<KeyOutcome, VolumeError>)> {
        self.objects.completed.take()
    }

    pub const fn listing(&self) -> &KeyListing {
        &self.objects.listing
    }

    fn object_request(
        &mut self,
        operation: VolumeOperation,
        block: u64,
        blocks: u64,
        data: Option<Buffer>,
    ) {
        let Some(running) = &self.objects.running else {
            return;
        };
        let request = VolumeRequest {
            volume: running.volume,
            caller: VolumeCaller::Objects,
            tag: 0,
            operation,
            block,
            blocks,
            data,
            priority: IoPriority::DEFAULT,
        };
        if let Err((error, request)) = self.submit(request) {
            self.restore_object_buffer(request.data);
            self.end_object(Err(error));
        }
    }

    /// Returns a request's buffer to its owner: the operation in the `Value` stage, else the directory.
    fn restore_object_buffer(&mut self, data: Option<Buffer>) {
        let is_value = self
            .objects
            .running
            .as_ref()
            .is_some_and(|running| running.stage == Stage::Value);
        match (is_value, &mut self.objects.running) {
            (true, Some(running)) => running.data = data.or(running.data.take()),
            _ => self.objects.buffer = data.or(self.objects.buffer.take()),
        }
    }

    fn end_object(&mut self, result: Result<KeyOutcome, VolumeError>) {
        if let Some(mut running) = self.objects.running.take() {
            let result = running.failure.take().map_or(result, Err);
            self.objects.completed = Some((running, result));
        }
    }

    fn read_directory(&mut self) {
        let (first, buffer) = (
            self.objects.running.as_ref().map(|it| it.first),
            self.objects.buffer.take(),
        );
        if let Some(first) = first {
            self.object_request(
                VolumeOperation::Read,
                first,
                DIRECTORY_READ_BLOCKS as u64,
                buffer,
            );
        }
    }

    pub(crate) fn on_object_io(&mut self, done: VolumeDone) {
        self.restore_object_buffer(done.request.data);
        let result = done.result.and_then(|()| self.advance_object());
        if let Err(error) = result {
            self.undo(error);
        }
    }

    /// Rolls back a failed put, whose value would otherwise use space that cannot be freed.
    fn undo(&mut self, error: VolumeError) {
        let slot = self.objects.running.as_ref().and_then(|running| {
            let is_put = matches!(running.operation, KeyOperation::Put { offset: 0, .. });
            let has_written = matches!(running.stage, Stage::Value | Stage::Entry);
            running.slot.filter(|_| is_put && has_written)
        });
        let (Some(running), Some(slot)) = (&mut self.objects.running, slot) else {
            return self.end_object(Err(error));
        };
        running.failure = Some(error);
        running.stage = Stage::Undoing;
        let at = slot.value_at(running.is_second());
        self.object_request(VolumeOperation::Discard, at, VALUE_BLOCKS, None);
    }

    fn advance_object(&mut self) -> Result<(), VolumeError> {
        let Some(running) = &mut self.objects.running else {
            return Ok(());
        };
        match running.stage {
            Stage::Directory => return self.on_directory(),
            Stage::Clearing => self.write_value(),
            Stage::Value => return self.on_value(),
            Stage::Entry => self.clear_old(),
            Stage::OldValue => {
                running.stage = Stage::Flushing;
                self.object_request(VolumeOperation::Flush, 0, 0, None);
            }
            Stage::Flushing | Stage::Undoing => {
                let value = running.value;
                self.end_object(Ok(value));
            }
        }
        Ok(())
    }

    fn on_directory(&mut self) -> Result<(), VolumeError> {
        let (Some(running), Some(buffer)) = (&mut self.objects.running, &self.objects.buffer)
        else {
            return Ok(());
        };
        let blocks = &buffer.bytes()[..DIRECTORY_READ_BLOCKS * BLOCK_BYTES];
        if running.operation == KeyOperation::List {
            return self.list_blocks();
        }
        let found = directory::find(blocks, running.first, &running.key)?;
        running.old = found.entry.as_ref().map(|(_, entry)| entry.clone());
        running.slot = found.entry.map(|(slot, _)| slot);
        let has_value = running
            .old
            .as_ref()
            .is_some_and(|old| old.state == KeyState::Complete);
        match running.operation.clone() {
            KeyOperation::Put { offset, .. } => {
                if offset > 0 && running.old.is_none() {
                    return Err(VolumeError::NoObject);
                }
                running.slot = running.slot.or(found.free);
                let slot = running.slot.ok_or(VolumeError::DirectoryFull)?;
                let at = slot.value_at(running.is_second());
                if offset > 0 {
                    self.write_value();
                    return Ok(());
                }
                running.stage = Stage::Clearing;
                self.object_request(VolumeOperation::Discard, at, VALUE_BLOCKS, None);
            }
            KeyOperation::Remove if running.old.is_some() => self.write_entry(None),
            _ if !has_value => return Err(VolumeError::NoObject),
            KeyOperation::Get { offset } => self.read_value(offset),
            KeyOperation::Remove | KeyOperation::List => {}
        }
        Ok(())
    }

    fn list_blocks(&mut self) -> Result<(), VolumeError> {
        let (Some(running), Some(buffer)) = (&mut self.objects.running, &self.objects.buffer)
        else {
            return Ok(());
        };
        let listing = &mut self.objects.listing;
        let blocks = &buffer.bytes()[..DIRECTORY_READ_BLOCKS * BLOCK_BYTES];
        for (block, bucket) in blocks.chunks(BLOCK_BYTES).zip(running.first..) {
            for index in 0..directory::ENTRIES_PER_BUCKET {
                let found = directory::entry(block, bucket, index)?;
                let is_shown = |entry: &KeyEntry| {
                    entry.state == KeyState::Complete && entry.key.starts_with(running.key.as_str())
                };
                let Some(entry) = found.filter(is_shown) else {
                    continue;
                };
                listing.count += 1;
                listing.bytes = listing.bytes.saturating_add(entry.bytes);
                let at = listing
                    .keys
                    .partition_point(|(key, _)| key.as_str() < entry.key.as_str());
                if listing.keys.len() == LISTED_MAX && at < LISTED_MAX {
                    listing.keys.pop();
                }
                if listing.keys.len() < LISTED_MAX {
                    listing.keys.insert(at, (entry.key, entry.bytes));
                }
            }
        }
        running.first += DIRECTORY_READ_BLOCKS as u64;
        if running.first + DIRECTORY_READ_BLOCKS as u64 <= BUCKETS {
            self.read_directory();
        } else {
            self.end_object(Ok(KeyOutcome::default()));
        }
        Ok(())
    }

    fn read_value(&mut self, offset: u64) {
        let Some(running) = &mut self.objects.running else {
            return;
        };
        let (Some(slot), Some(old)) = (running.slot, &running.old) else {
            return;
        };
        let left = old.bytes.saturating_sub(offset);
        let capacity = running.data.as_ref().map_or(0, Buffer::capacity);
        let capacity = capacity.min(rayos_base::limits::VOLUME_REQUEST_BLOCKS_MAX * BLOCK_BYTES);
        let transferred = (capacity as u64).min(left) as usize;
        running.value = KeyOutcome {
            bytes: old.bytes,
            transferred,
        };
        if transferred == 0 {
            let value = running.value;
            return self.end_object(Ok(value));
        }
        let at = slot.value_at(old.is_second) + offset / BLOCK_BYTES as u64;
        running.stage = Stage::Value;
        let data = running.data.take();
        let blocks = transferred.div_ceil(BLOCK_BYTES) as u64;
        self.object_request(VolumeOperation::Read, at, blocks, data);
    }

    fn write_value(&mut self) {
        let Some(running) = &mut self.objects.running else {
            return;
        };
        let (KeyOperation::Put { offset, bytes, .. }, Some(slot)) =
            (&running.operation, running.slot)
        else {
            return;
        };
        let (offset, bytes) = (*offset, *bytes);
        let at = slot.value_at(running.is_second()) + offset / BLOCK_BYTES as u64;
        running.stage = Stage::Value;
        running.value = KeyOutcome {
            bytes: offset + bytes as u64,
            transferred: bytes,
        };
        let mut data = running.data.take();
        let whole = bytes.next_multiple_of(BLOCK_BYTES).max(BLOCK_BYTES);
        if let Some(data) = &mut data {
            data.bytes_mut()[bytes..whole].fill(0);
        }
        let write = VolumeOperation::Write { is_synced: false };
        self.object_request(write, at, (whole / BLOCK_BYTES) as u64, data);
    }

    fn on_value(&mut self) -> Result<(), VolumeError> {
        let Some(running) = &mut self.objects.running else {
            return Ok(());
        };
        let value = running.value;
        let KeyOperation::Put { is_last, .. } = running.operation else {
            self.end_object(Ok(value));
            return Ok(());
        };
        if !is_last && running.old.is_some() {
            self.end_object(Ok(value));
            return Ok(());
        }
        let entry = KeyEntry {
            state: if is_last {
                KeyState::Complete
            } else {
                KeyState::Unfinished
            },
            is_second: running.is_second(),
            bytes: value.bytes,
            key: running.key.clone(),
        };
        self.write_entry(Some(&entry));
        Ok(())
    }

    fn write_entry(&mut self, entry: Option<&KeyEntry>) {
        let Some(running) = &mut self.objects.running else {
            return;
        };
        let (Some(slot), Some(mut buffer)) = (running.slot, self.objects.buffer.take()) else {
            return;
        };
        let from = (slot.bucket - running.first) as usize * BLOCK_BYTES;
        buffer.bytes_mut().copy_within(from..from + BLOCK_BYTES, 0);
        directory::set_entry(&mut buffer.bytes_mut()[..BLOCK_BYTES], slot.index, entry);
        running.stage = Stage::Entry;
        let write = VolumeOperation::Write { is_synced: false };
        self.object_request(write, slot.bucket, 1, Some(buffer));
    }

    fn clear_old(&mut self) {
        let Some(running) = &mut self.objects.running else {
            return;
        };
        if let KeyOperation::Put { is_last: false, .. } = running.operation {
            let value = running.value;
            return self.end_object(Ok(value));
        }
        running.stage = Stage::OldValue;
        let old = running
            .old
            .as_ref()
            .filter(|old| old.state == KeyState::Complete);
        match (old, running.slot) {
            // Both areas: either may hold the parts of an abandoned put.
            (_, Some(slot)) if running.operation == KeyOperation::Remove => {
                let at = slot.value_at(false);
                self.object_request(VolumeOperation::Discard, at, 2 * VALUE_BLOCKS, None);
            }
            (Some(old), Some(slot)) => {
                let at = slot.value_at(old.is_second);
                self.object_request(VolumeOperation::Discard, at, VALUE_BLOCKS, None);
            }
            _ => {
                running.stage = Stage::Flushing;
                self.object_request(VolumeOperation::Flush, 0, 0, None);
            }
        }
    }
}

impl RunningKeyOperation {
    /// The area for a new value: the one that does not hold the current value.
    fn is_second(&self) -> bool {
        match &self.old {
            Some(old) if old.state == KeyState::Complete => !old.is_second,
            Some(old) => old.is_second,
            None => false,
        }
    }
}
