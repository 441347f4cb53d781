//! Keeps the store's snapshot files in a volume of the pool.
//!
//! The volume is sparse, and each file has a fixed range of it. It is created when the store outgrows its log.
//!
//! Damaged blocks are discarded with their file, once a newer snapshot has replaced it. A damaged block map takes no
//! writes, so the whole volume is replaced.

use super::capacity::PoolSpace;
use super::running::RunningStore;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::buffer::Buffer;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_block::IoPriority;
use rayos_raft::{
    FILE_CHUNKS_MAX, FileOperation, FileRequest, RAFT_FILE_WRITES_MAX, RAFT_FILES_MAX,
    STORED_CHUNK_BYTES, SnapshotError, SnapshotFiles,
};
use rayos_volumes::{
    BLOCK_BYTES, ChangeId, VolumeCaller, VolumeChange, VolumeCompletion, VolumeError, VolumeId,
    VolumeKind, VolumeName, VolumeOperation, VolumeOwner, VolumeRequest, Volumes,
};

const CHUNK_BLOCKS: u64 = (STORED_CHUNK_BYTES / BLOCK_BYTES) as u64;
const FILE_BLOCKS: u64 = FILE_CHUNKS_MAX as u64 * CHUNK_BLOCKS;
/// The pool keeps a part of its blocks for their maps.
const MAPS_DIVISOR: u64 = 32;
/// The name of a volume that has been replaced.
const REPLACED_NAME: &str = "rayos.store.damaged";
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The interval at which requests are offered to a pool that is busy or being mounted.
const POLL_PERIOD: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(super) struct SnapshotVolume {
    name: VolumeName,
    /// The bytes that the volume uses, as of the last `space`.
    seen: Option<u64>,
    /// The change that creates, renames or deletes a volume.
    change: Option<ChangeId>,
    /// Why the volume could not be created, and when to try again.
    change_failure: Option<(VolumeError, Instant)>,
    in_flight: SortedMap<u64, SubmittedRequest>,
    next_tag: u64,
    /// The first tag since the store started. Requests from before must end before their slots are used again.
    first_tag: u64,
    free_buffers: Vec<Buffer>,
    /// Whether the pool has work that it has not seen yet.
    has_submitted: bool,
    /// Whether the store has reserved space, and so needs the volume.
    is_wanted: bool,
    /// Set before power-off, so that the pool can come to rest.
    pub is_stopped: bool,
    /// The last error, until a snapshot has been read or flushed again.
    error: Option<VolumeError>,
    /// Whether the volume existed when it was last opened.
    has_existed: bool,
    /// When the last scrub of the pool ended.
    scrubbed_at: Option<Instant>,
    /// Whether the block map is damaged, and the volume is kept because it may have the only copy.
    is_beyond_repair: bool,
    /// `Volumes::unmounts` at the last `submit`.
    unmounts: u64,
}

struct SubmittedRequest {
    file: FileRequest,
    at: Instant,
}

impl SnapshotVolume {
    pub(super) fn set_owner(&mut self, log_identity: u64) {
        self.name = VolumeName::truncated(&SnapshotFiles::volume_name(log_identity));
        self.seen = None;
        self.error = None;
        self.is_wanted = false;
        self.first_tag = self.next_tag;
        self.has_existed = false;
    }

    /// Has the snapshots written anew if they may be damaged, and replaces a volume whose block map is.
    pub(super) fn repair(&mut self, now: Instant, store: &RunningStore, volumes: &mut Volumes) {
        // A scrub does not read the write-ahead log. A new snapshot makes its records obsolete instead.
        let pool = volumes.view();
        let scrubbed_at = pool.scrubbed.and_then(|it| it.ended_at);
        if scrubbed_at > self.scrubbed_at {
            self.scrubbed_at = scrubbed_at;
            store.sharding.files.request_rewrite();
        }

        let volume = volumes.volume_named(VolumeOwner::Store, &self.name);
        let is_damaged = volume.is_ok_and(|it| volumes.has_damaged_map(it));
        let mut replicas = store.replicas();
        self.is_beyond_repair = is_damaged && !replicas.all(|(_, it)| it.has_other_copies(now));
        if self.change.is_some() || self.is_beyond_repair {
            return;
        }

        // Deleting a damaged map makes the pool count its blocks, and another damaged map then makes it read-only. So
        // the old volume stays until the new snapshots have been written.
        let is_read_only = pool.lost_pages > 0;
        let is_rewritten = || store.replicas().all(|(_, it)| !it.raft.needs_rewrite());
        let replaced = VolumeName::truncated(REPLACED_NAME);
        let has_replaced = volumes.volume_named(VolumeOwner::Store, &replaced).is_ok();
        let name = self.name.clone();
        let change = if has_replaced && (is_read_only || is_damaged || is_rewritten()) {
            VolumeChange::Delete { name: replaced }
        } else if is_damaged && is_read_only {
            VolumeChange::Delete { name }
        } else if is_damaged {
            VolumeChange::Rename {
                volume: name,
                name: replaced,
            }
        } else {
            return;
        };
        self.change = volumes.submit_change(VolumeOwner::Store, change).ok();
    }

    pub(super) fn visit_warning(&self, visit: &mut dyn FnMut(&str, fmt::Arguments<'_>)) {
        match &self.error {
            _ if self.is_beyond_repair => {
                let name = &self.name;
                let text = format_args!(
                    "the store's snapshot is damaged, and no other node is known to have it; while the store answers, storage system delete store {name} --force writes it anew"
                );
                visit("storage status", text);
            }
            // The pool reports that the volume waits for its repair.
            None | Some(VolumeError::Damaged { .. }) => {}
            Some(error) => {
                let text = format_args!("the store cannot use the pool for its snapshots: {error}");
                visit("storage status", text);
            }
        }
    }

    /// Returns how much space the snapshots could have.
    pub(super) fn space(&mut self, storage: &Storage) -> PoolSpace {
        let volumes = &storage.volumes;
        let pool = storage.volumes.view();
        self.seen = None;
        if volumes.volume_named(VolumeOwner::Store, &self.name).is_ok() {
            volumes.visit_volumes(VolumeOwner::Store, &mut |it| {
                if *it.name == self.name && it.kind.is_some() {
                    self.seen = Some(it.referenced_bytes);
                }
            });
        }
        let is_missing = self.seen.is_none() && self.change_failure.is_some();
        if !volumes.is_ready() && storage.is_preparing() {
            return PoolSpace::Unknown;
        } else if !volumes.is_ready() || pool.lost_pages > 0 || is_missing {
            return PoolSpace::Unusable;
        }
        let bytes = pool.free_bytes + self.used_bytes();
        PoolSpace::Bytes(bytes.saturating_sub(pool.size_bytes / MAPS_DIVISOR))
    }

    fn used_bytes(&self) -> u64 {
        self.seen.unwrap_or(0)
    }

    /// Keeps other volumes from taking the space that snapshots of `bytes` in all would need.
    pub(super) fn reserve(&mut self, bytes: u64, volumes: &mut Volumes) {
        self.is_wanted = bytes > 0;
        // The pool's own reserve is smaller than the one that `space` assumes.
        let margin = if self.is_wanted {
            volumes.view().size_bytes / MAPS_DIVISOR / 2
        } else {
            0
        };
        let missing = (bytes + margin).saturating_sub(self.used_bytes());
        volumes.reserve_for_store(missing / BLOCK_BYTES as u64);
    }

    /// Passes the pool's results on.
    pub(super) fn collect(&mut self, volumes: &mut Volumes) {
        self.has_submitted = false;
        for done in volumes.store_done.drain(..) {
            self.on_done(done);
        }
    }

    fn on_done(&mut self, VolumeCompletion { request, result }: VolumeCompletion) {
        if let Some(SubmittedRequest { file, .. }) = self.in_flight.remove(&request.tag) {
            let stored = request.data.as_ref().map_or(&[][..], Buffer::bytes);
            self.complete(file, result.map(|()| stored));
        }
        self.free_buffers.extend(request.data);
    }

    fn complete(&mut self, request: FileRequest, result: Result<&[u8], VolumeError>) {
        match (&result, &request.operation) {
            (_, FileOperation::Delete) | (Ok(_), FileOperation::Write(..)) => {}
            _ => self.error = result.clone().err(),
        }
        request.complete(result.map_err(|_| SnapshotError));
    }

    /// Passes requests to the pool, as far as it has room for them.
    pub(super) fn submit(
        &mut self,
        files: &SnapshotFiles,
        storage: &mut Storage,
        cx: &mut KernelContext,
    ) {
        if self.unmounts != storage.volumes.unmounts() {
            self.unmounts = storage.volumes.unmounts();
            files.on_unflushed_writes_lost();
        }

        let is_needed = self.is_wanted || files.has_open_files();
        if !is_needed {
            self.error = None;
        }

        let has_work = is_needed || files.has_requests() || self.change.is_some();
        let is_mounting = !storage.volumes.is_ready() && storage.is_preparing();
        let is_draining = self.in_flight.range(..self.first_tag).next().is_some();
        if self.is_stopped || !has_work || is_mounting || is_draining {
            return;
        }

        let volumes = &mut storage.volumes;
        let Some(volume) = self.open(cx.now(), is_needed, files, volumes) else {
            return;
        };

        while self.in_flight.len() < RAFT_FILE_WRITES_MAX
            && volumes.available_request_slots() > 0
            && files.has_requests()
        {
            let Ok(volume) = volume else {
                break;
            };
            let spare = self.free_buffers.pop();
            let Some(mut buffer) = spare.or_else(|| cx.machine.take_buffer(STORED_CHUNK_BYTES))
            else {
                break;
            };
            let Some(file) = files.next_request() else {
                self.free_buffers.push(buffer);
                break;
            };

            file.emit(&mut buffer.bytes_mut()[..STORED_CHUNK_BYTES]);
            let request = request_for(&file, volume, self.next_tag, buffer);
            let submitted = SubmittedRequest { file, at: cx.now() };
            self.in_flight.insert(self.next_tag, submitted);
            self.next_tag += 1;
            self.has_submitted = true;
            if let Err((error, request)) = volumes.submit(request) {
                let result = Err(error);
                self.on_done(VolumeCompletion { request, result });
            }
        }

        if let Err(error) = volume {
            while let Some(request) = files.next_request() {
                self.has_submitted = true;
                self.complete(request, Err(error.clone()));
            }
        }
    }

    /// Returns the volume, or `None` while it is being created.
    fn open(
        &mut self,
        now: Instant,
        is_needed: bool,
        files: &SnapshotFiles,
        volumes: &mut Volumes,
    ) -> Option<Result<VolumeId, VolumeError>> {
        if let Some(id) = self.change {
            let result = volumes.poll_change(id)?;
            self.change_failure = result.err().map(|error| (error, now + RETRY_DELAY));
            self.change = None;
        }

        let found = volumes.volume_named(VolumeOwner::Store, &self.name);
        if found != Err(VolumeError::NoVolume) {
            self.has_existed |= found.is_ok();
            return Some(found);
        }
        if core::mem::take(&mut self.has_existed) {
            files.on_unflushed_writes_lost();
            files.request_rewrite();
        }
        if !is_needed {
            files.assume_empty();
            return None;
        }

        let change = VolumeChange::Create {
            name: self.name.clone(),
            kind: VolumeKind::Block,
            bytes: RAFT_FILES_MAX as u64 * FILE_BLOCKS * BLOCK_BYTES as u64,
            user: None,
        };
        if self
            .change_failure
            .as_ref()
            .is_none_or(|(_, retry_at)| now >= *retry_at)
        {
            self.has_submitted = true;
            match volumes.submit_change(VolumeOwner::Store, change) {
                Ok(id) => self.change = Some(id),
                Err(error) => self.change_failure = Some((error, now + RETRY_DELAY)),
            }
        }

        match (&self.change_failure, self.change) {
            (Some((error, _)), None) => Some(Err(error.clone())),
            _ => None,
        }
    }

    pub(super) fn oldest_submitted_at(&self) -> Option<Instant> {
        self.in_flight.values().map(|it| it.at).min()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.change.is_none()
    }

    pub(super) fn next_deadline(&self, now: Instant, files: &SnapshotFiles) -> Option<Instant> {
        if self.has_submitted {
            Some(now)
        } else {
            (self.is_idle() && files.has_open_files() && files.has_requests())
                .then(|| now + POLL_PERIOD)
        }
    }
}

fn request_for(file: &FileRequest, volume: VolumeId, tag: u64, buffer: Buffer) -> VolumeRequest {
    let write = VolumeOperation::Write { is_synced: false };
    let (operation, blocks) = match file.operation {
        FileOperation::Read(_) => (VolumeOperation::Read, CHUNK_BLOCKS),
        FileOperation::Write(..) => (write, CHUNK_BLOCKS),
        FileOperation::Flush => (VolumeOperation::Flush, 0),
        FileOperation::Delete => (VolumeOperation::Discard, FILE_BLOCKS),
    };
    VolumeRequest {
        volume,
        caller: VolumeCaller::Store,
        tag,
        operation,
        block: file.offset() / BLOCK_BYTES as u64,
        blocks,
        data: Some(buffer),
        priority: IoPriority::DEFAULT,
    }
}
