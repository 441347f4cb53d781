//! Key-value storage with atomic puts and deletes.
//!
//! Limits: one operation at a time; a value has up to 256 MiB, transferred in request-sized parts.
//! Invariant: a directory entry is written after its value is mapped, and the old value is discarded after that, so a
//! power cut leaves either the old value or the new one.

pub use crate::directory::VolumeKey;
pub(crate) use crate::directory::{KEYED_BLOCKS, VALUES_AT};

use crate::directory::{
    self, BUCKETS, BUCKETS_PER_KEY, BucketSlot, KeyEntry, KeyLookup, KeyState, VALUE_BLOCKS,
};
use crate::error::VolumeError;
use crate::limits::VOLUME_REQUEST_BLOCKS_MAX;
use crate::page::BLOCK_BYTES;
use crate::request::VolumeOperation::{self, Discard, Flush, Read};
use crate::request::{VolumeCaller, VolumeCompletion, VolumeId, VolumeRequest};
use crate::row::{VolumeKind, VolumeName};
use crate::{BlockPool, VolumeOwner, Volumes};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::task::{LocalBoxFuture, poll_once};
use rayos_block::IoPriority;

/// The number of directory blocks that are read at a time.
pub(crate) const DIRECTORY_READ_BLOCKS: usize = BUCKETS_PER_KEY;
/// Maximum keys in a listing, before filtering; further keys are only counted.
pub(crate) const LISTED_MAX: usize = 1024;
const WRITE: VolumeOperation = VolumeOperation::Write { is_synced: false };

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

impl KeyOperation {
    /// Returns an operation that writes a whole value of size `bytes`.
    pub const fn put(bytes: usize) -> Self {
        Self::Put {
            offset: 0,
            bytes,
            is_last: true,
        }
    }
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
    pub completed: Option<CompletedKeyOperation>,
}

type CompletedKeyOperation = (KeyTask, Result<KeyOutcome, VolumeError>);

struct RunningKeyOperation {
    volume: VolumeId,
    future: LocalBoxFuture<'static, CompletedKeyOperation>,
    requests: Receiver<VolumeRequest>,
    completions: Sender<VolumeCompletion>,
}

/// A task's access to its volume, one request at a time.
struct VolumeIo {
    volume: VolumeId,
    requests: Sender<VolumeRequest>,
    completions: Receiver<VolumeCompletion>,
}

pub(crate) struct KeyTask {
    io: VolumeIo,
    key: VolumeKey,
    /// The buckets that were read last.
    buckets: Option<Buffer>,
    pub data: Option<Buffer>,
    pub listing: KeyListing,
}

impl Objects {
    pub(crate) const fn needs_memory(&self) -> bool {
        self.buffer.is_none() && self.running.is_none()
    }

    pub(crate) const fn is_idle(&self) -> bool {
        self.running.is_none() && self.completed.is_none()
    }

    /// Whether an operation is running on `volume`.
    pub(crate) fn is_running_on(
        &self,
        pool: &BlockPool,
        owner: VolumeOwner,
        volume: &VolumeName,
    ) -> bool {
        let running = self.running.as_ref();
        let live = running.and_then(|running| pool.live_of(running.volume));
        live.is_some_and(|live| live.owner == owner && live.name == *volume)
    }
}

impl Volumes {
    /// Starts an operation, whose result goes to `completed`. Fails with `Busy` while another operation is running. On
    /// error, the buffer is returned.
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

        let (sender, requests) = channel();
        let (completions, receiver) = channel();
        let mut task = KeyTask {
            io: VolumeIo {
                volume,
                requests: sender,
                completions: receiver,
            },
            key,
            buckets: self.objects.buffer.take(),
            data,
            listing: KeyListing::default(),
        };

        let future = Box::pin(async move {
            let result = task.run(operation).await;
            (task, result)
        });
        self.poll_object(RunningKeyOperation {
            volume,
            future,
            requests,
            completions,
        });
        Ok(())
    }

    pub(crate) fn on_object_io(&mut self, done: VolumeCompletion) {
        let running = invariant!(some self.objects.running.take(), "it awaits its request");
        running.completions.send_replace(done);
        self.poll_object(running);
    }

    /// Runs the operation until it completes or has a request in flight.
    fn poll_object(&mut self, mut running: RunningKeyOperation) {
        if let Some((mut task, result)) = poll_once(&mut running.future) {
            self.objects.buffer = task.buckets.take();
            self.objects.completed = Some((task, result));
            return;
        }
        let request = running.requests.try_recv().and_then(Result::ok);
        self.objects.running = Some(running);
        if let Err((error, request)) =
            self.submit(invariant!(some request, "it awaits only requests"))
        {
            let result = Err(error);
            self.on_object_io(VolumeCompletion { request, result });
        }
    }

    pub(crate) fn check_object(
        &self,
        volume: VolumeId,
        key: &VolumeKey,
        operation: &KeyOperation,
        data: Option<&Buffer>,
    ) -> Result<(), VolumeError> {
        let live = self.pool.live_of(volume).ok_or(VolumeError::NoVolume)?;
        // Refuse while a restore is waiting: a directory block read now could later overwrite the restored one.
        if self.changes.is_restore_waiting(live.owner, &live.name) {
            return Err(VolumeError::Busy);
        }
        if !live.kind.has_keys() {
            return Err(VolumeError::WrongKind {
                name: live.name.clone(),
                kind: VolumeKind::Object.name(),
            });
        }
        if *operation != KeyOperation::List && !directory::is_key(key) {
            return Err(VolumeError::BadKey);
        }

        let capacity = data.map_or(0, Buffer::capacity);
        let max = VALUE_BLOCKS * BLOCK_BYTES as u64;
        let (is_valid, end) = match operation {
            KeyOperation::Put { offset, bytes, .. } => {
                let is_aligned = offset % BLOCK_BYTES as u64 == 0;
                let fits = bytes.next_multiple_of(BLOCK_BYTES) <= capacity;
                (is_aligned && fits, offset.saturating_add(*bytes as u64))
            }
            KeyOperation::Get { offset } => (
                offset % BLOCK_BYTES as u64 == 0 && capacity >= BLOCK_BYTES,
                0,
            ),
            KeyOperation::List | KeyOperation::Remove => (true, 0),
        };
        if is_valid && end <= max {
            Ok(())
        } else {
            Err(VolumeError::BadRequest)
        }
    }
}

impl VolumeIo {
    /// Lends `data` to a request, and waits for its result.
    async fn request(
        &mut self,
        operation: VolumeOperation,
        block: u64,
        blocks: u64,
        data: &mut Option<Buffer>,
    ) -> Result<(), VolumeError> {
        self.requests.send_replace(VolumeRequest {
            volume: self.volume,
            caller: VolumeCaller::Objects,
            tag: 0,
            operation,
            block,
            blocks,
            data: data.take(),
            priority: IoPriority::DEFAULT,
        });
        let done = self.completions.recv().await;
        let done = invariant!(ok done, "the sender lives as long as the task");
        *data = done.request.data;
        done.result
    }

    async fn discard(&mut self, block: u64, blocks: u64) -> Result<(), VolumeError> {
        self.request(Discard, block, blocks, &mut None).await
    }

    async fn read_buckets<'a>(
        &mut self,
        first: u64,
        buffer: &'a mut Option<Buffer>,
    ) -> Result<&'a [u8], VolumeError> {
        self.request(Read, first, DIRECTORY_READ_BLOCKS as u64, buffer)
            .await?;
        let buffer = invariant!(some buffer.as_ref(), "a read returns its buffer");
        Ok(&buffer.bytes()[..DIRECTORY_READ_BLOCKS * BLOCK_BYTES])
    }
}

impl KeyTask {
    async fn run(&mut self, operation: KeyOperation) -> Result<KeyOutcome, VolumeError> {
        match operation {
            KeyOperation::Put {
                offset,
                bytes,
                is_last,
            } => self.put(offset, bytes, is_last).await,
            KeyOperation::Get { offset } => self.get(offset).await,
            KeyOperation::List => self.list().await.map(|()| KeyOutcome::default()),
            KeyOperation::Remove => self.remove().await.map(|()| KeyOutcome::default()),
        }
    }

    async fn find(&mut self) -> Result<KeyLookup, VolumeError> {
        let first = directory::first_bucket(&self.key);
        let blocks = self.io.read_buckets(first, &mut self.buckets).await?;
        directory::find_key(blocks, first, &self.key)
    }

    async fn list(&mut self) -> Result<(), VolumeError> {
        self.listing.keys.reserve_exact(LISTED_MAX);
        for first in (0..=BUCKETS - DIRECTORY_READ_BLOCKS as u64).step_by(DIRECTORY_READ_BLOCKS) {
            let blocks = self.io.read_buckets(first, &mut self.buckets).await?;
            for (block, bucket) in blocks.chunks(BLOCK_BYTES).zip(first..) {
                for index in 0..directory::ENTRIES_PER_BUCKET {
                    if let Some(entry) = directory::parse_entry(block, bucket, index)?
                        && entry.state == KeyState::Complete
                        && entry.key.starts_with(self.key.as_str())
                    {
                        self.listing.add(entry);
                    }
                }
            }
        }
        Ok(())
    }

    async fn get(&mut self, offset: u64) -> Result<KeyOutcome, VolumeError> {
        let found = self.find().await?.entry;
        let found = found.filter(|(_, entry)| entry.state == KeyState::Complete);
        let (slot, entry) = found.ok_or(VolumeError::NoObject)?;
        let capacity = self.data.as_ref().map_or(0, Buffer::capacity);
        let capacity = capacity.min(VOLUME_REQUEST_BLOCKS_MAX * BLOCK_BYTES);
        let bytes = entry.bytes;
        let transferred = (capacity as u64).min(bytes.saturating_sub(offset)) as usize;
        if transferred > 0 {
            let at = slot.value_at(entry.is_second) + offset / BLOCK_BYTES as u64;
            let blocks = transferred.div_ceil(BLOCK_BYTES) as u64;
            self.io.request(Read, at, blocks, &mut self.data).await?;
        }
        Ok(KeyOutcome { bytes, transferred })
    }

    async fn put(
        &mut self,
        offset: u64,
        transferred: usize,
        is_last: bool,
    ) -> Result<KeyOutcome, VolumeError> {
        let found = self.find().await?;
        let (slot, old) = match found.entry {
            Some((slot, old)) => (slot, Some(old)),
            None if offset > 0 => return Err(VolumeError::NoObject),
            None => (found.free.ok_or(VolumeError::DirectoryFull)?, None),
        };

        let has_value = matches!(&old, Some(old) if old.state == KeyState::Complete);
        // Use the area that does not hold the current value.
        let is_second = old.as_ref().is_some_and(|old| old.is_second != has_value);
        let area = slot.value_at(is_second);
        let other_area = slot.value_at(!is_second);
        let bytes = offset + transferred as u64;

        if offset == 0 {
            // An unfinished put may have left parts here.
            self.io.discard(area, VALUE_BLOCKS).await?;
        }
        let at = area + offset / BLOCK_BYTES as u64;
        let mut written = self.write_value(at, transferred).await;

        if written.is_ok() && (is_last || old.is_none()) {
            let entry = KeyEntry {
                state: if is_last {
                    KeyState::Complete
                } else {
                    KeyState::Unfinished
                },
                is_second,
                bytes,
                key: self.key.clone(),
            };
            written = self.write_entry(slot, Some(&entry)).await;
        }

        if written.is_err() && offset == 0 {
            // Discard what was written, because nothing else could free that space. Report the original error even if
            // the discard fails.
            let _ = self.io.discard(area, VALUE_BLOCKS).await;
        }
        written?;

        if is_last {
            if has_value {
                self.io.discard(other_area, VALUE_BLOCKS).await?;
            }
            self.io.request(Flush, 0, 0, &mut None).await?;
        }
        Ok(KeyOutcome { bytes, transferred })
    }

    async fn remove(&mut self) -> Result<(), VolumeError> {
        let (slot, _) = self.find().await?.entry.ok_or(VolumeError::NoObject)?;
        self.write_entry(slot, None).await?;
        // Discard both value areas, since either may hold the parts of an abandoned put.
        let at = slot.value_at(false);
        self.io.discard(at, 2 * VALUE_BLOCKS).await?;
        self.io.request(Flush, 0, 0, &mut None).await
    }

    async fn write_value(&mut self, at: u64, bytes: usize) -> Result<(), VolumeError> {
        let whole = bytes.next_multiple_of(BLOCK_BYTES).max(BLOCK_BYTES);
        if let Some(data) = &mut self.data {
            data.bytes_mut()[bytes..whole].fill(0);
        }
        let blocks = (whole / BLOCK_BYTES) as u64;
        self.io.request(WRITE, at, blocks, &mut self.data).await
    }

    async fn write_entry(
        &mut self,
        slot: BucketSlot,
        entry: Option<&KeyEntry>,
    ) -> Result<(), VolumeError> {
        let buffer = invariant!(some self.buckets.as_mut(), "`find` has read the buckets");
        let from = (slot.bucket - directory::first_bucket(&self.key)) as usize * BLOCK_BYTES;
        buffer.bytes_mut().copy_within(from..from + BLOCK_BYTES, 0);
        directory::set_entry(&mut buffer.bytes_mut()[..BLOCK_BYTES], slot.index, entry);
        self.io
            .request(WRITE, slot.bucket, 1, &mut self.buckets)
            .await
    }
}

impl KeyListing {
    /// Adds an entry to the listing. Every entry is counted, but only the first `LISTED_MAX` keys in sorted order are
    /// kept.
    fn add(&mut self, entry: KeyEntry) {
        self.count += 1;
        self.bytes = self.bytes.saturating_add(entry.bytes);
        let at = self.keys.partition_point(|(key, _)| **key < *entry.key);
        if at < LISTED_MAX {
            self.keys.truncate(LISTED_MAX - 1);
            self.keys.insert(at, (entry.key, entry.bytes));
        }
    }
}
