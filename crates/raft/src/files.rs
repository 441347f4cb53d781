//! Files for the snapshots that are too large for the WAL.
//!
//! This module does no I/O. Readers and writers queue [`FileRequest`]s, which the owner of [`SnapshotFiles`] carries
//! out. All Raft groups of a node share one `SnapshotFiles`.
//!
//! Invariant: a file is deleted only when nothing refers to it. Every file that the WAL may name has been opened by
//! recovery before the first request is served.

use crate::{RAFT_CHUNK_BYTES, RAFT_FILES_MAX};
use alloc::collections::VecDeque;
use alloc::format;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::oneshot::{Receiver, Sender, channel};

/// The space that a chunk takes in a file, including its header.
pub const STORED_CHUNK_BYTES: usize = 64 * 1024;
/// The maximum number of chunks in a file.
pub const FILE_CHUNKS_MAX: u32 = 1 << 20;
/// A chunk starts with its file's ID and its own number, so that stale data is not mistaken for it.
const TAG_BYTES: usize = 12;

const _: () = assert!(TAG_BYTES + 4 + RAFT_CHUNK_BYTES <= STORED_CHUNK_BYTES);
const _: () = assert!(RAFT_FILES_MAX == u128::BITS as usize);

/// A snapshot could not be read or written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotError;

/// The chunk that was read; empty for other operations.
pub(crate) type FileResult = Result<Arc<[u8]>, SnapshotError>;

#[derive(Clone, Default)]
pub struct SnapshotFiles(Rc<Shared>);

#[derive(Default)]
struct Shared {
    requests: RefCell<VecDeque<FileRequest>>,
    /// The slot of each open file. A slot occurs twice if the WAL still has records of a deleted replica.
    open: RefCell<Vec<u8>>,
    /// Bit mask of the slots that are known to hold no data.
    empty: Cell<u128>,
    /// The total size of the snapshots that are held in memory.
    inline_bytes: Cell<u64>,
    /// How often unflushed writes may have been lost.
    losses: Cell<u64>,
    /// How often `request_rewrite` was called.
    rewrites: Cell<u64>,
}

pub(crate) struct SnapshotFile {
    /// A random number, whose low bits are the slot.
    pub id: u64,
    /// Whether a read has failed.
    pub is_damaged: Cell<bool>,
    /// `Shared::losses` when the file was opened.
    losses: u64,
    shared: Weak<Shared>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FileOperation {
    /// Reads the chunk with this number.
    Read(u32),
    Write(u32, Arc<[u8]>),
    /// Makes all completed writes durable.
    Flush,
    /// Frees all space of the slot.
    Delete,
}

pub struct FileRequest {
    pub operation: FileOperation,
    /// Keeps the slot from being reused while the request is in flight.
    file: Rc<SnapshotFile>,
    reply: Sender<FileResult>,
}

/// Counts a snapshot in `SnapshotFiles::inline_bytes` until it is dropped.
pub(crate) struct InlineCharge {
    files: SnapshotFiles,
    bytes: u64,
}

impl SnapshotFiles {
    /// The name of the volume that holds the files. It ends with the identity of the WAL that refers to them, so a node
    /// that boots from another disk of a mirror leaves the snapshots of the first one alone.
    pub fn volume_name(log_identity: u64) -> String {
        format!("rayos.store.{log_identity:016x}")
    }

    /// Returns the next request. Requests may run concurrently and complete in any order.
    pub fn next_request(&self) -> Option<FileRequest> {
        if let Some(slot) = self.garbage().lowest_one().map(u64::from) {
            self.0.empty.update(|it| it | 1 << slot);
            return Some(FileRequest {
                operation: FileOperation::Delete,
                file: self.open(slot),
                reply: channel().0,
            });
        }
        let mut requests = self.0.requests.borrow_mut();
        core::iter::from_fn(|| requests.pop_front()).find(|it| !it.reply.is_closed())
    }

    pub fn has_requests(&self) -> bool {
        self.garbage() != 0 || !self.0.requests.borrow().is_empty()
    }

    pub fn has_open_files(&self) -> bool {
        !self.0.open.borrow().is_empty()
    }

    /// Tells that nothing was ever stored, so that nothing has to be deleted.
    pub fn assume_empty(&self) {
        self.0.empty.set(self.closed());
    }

    /// Fails all later flushes of the files that are open now.
    pub fn on_unflushed_writes_lost(&self) {
        self.0.losses.update(|it| it + 1);
    }

    /// Makes a snapshot due in every Raft group, because the disk may have damaged its snapshot or its WAL records.
    pub fn request_rewrite(&self) {
        self.0.rewrites.update(|it| it + 1);
    }

    pub(crate) fn rewrites(&self) -> u64 {
        self.0.rewrites.get()
    }

    fn closed(&self) -> u128 {
        let open = self.0.open.borrow();
        open.iter().fold(u128::MAX, |it, slot| it & !(1 << slot))
    }

    fn garbage(&self) -> u128 {
        self.closed() & !self.0.empty.get()
    }

    pub(crate) fn create(&self, random: u64) -> Option<Rc<SnapshotFile>> {
        let slot = u64::from(self.closed().lowest_one()?);
        self.0.empty.update(|it| it & !(1 << slot));
        Some(self.open(random << 8 | slot))
    }

    pub(crate) fn open(&self, id: u64) -> Rc<SnapshotFile> {
        let file = SnapshotFile {
            id,
            is_damaged: Cell::new(false),
            losses: self.0.losses.get(),
            shared: Rc::downgrade(&self.0),
        };
        self.0.open.borrow_mut().push(file.slot());
        Rc::new(file)
    }

    pub(crate) fn inline_bytes(&self) -> u64 {
        self.0.inline_bytes.get()
    }

    pub(crate) fn charge(&self, bytes: u64) -> InlineCharge {
        let files = self.clone();
        let mut charge = InlineCharge { files, bytes: 0 };
        charge.set(bytes);
        charge
    }
}

impl InlineCharge {
    pub(crate) fn set(&mut self, bytes: u64) {
        let before = core::mem::replace(&mut self.bytes, bytes);
        self.files.0.inline_bytes.update(|it| it - before + bytes);
    }
}

impl Drop for InlineCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl SnapshotFile {
    const fn slot(&self) -> u8 {
        (self.id % RAFT_FILES_MAX as u64) as u8
    }

    fn may_lack_writes(&self) -> bool {
        let shared = self.shared.upgrade();
        shared.is_some_and(|it| it.losses.get() != self.losses)
    }

    pub(crate) fn submit(self: &Rc<Self>, operation: FileOperation) -> Receiver<FileResult> {
        let (reply, receiver) = channel();
        if let Some(shared) = self.shared.upgrade() {
            shared.requests.borrow_mut().push_back(FileRequest {
                operation,
                file: self.clone(),
                reply,
            });
        }
        receiver
    }
}

impl Drop for SnapshotFile {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.upgrade() {
            let mut open = shared.open.borrow_mut();
            if let Some(at) = open.iter().position(|slot| *slot == self.slot()) {
                open.swap_remove(at);
            }
        }
    }
}

fn tag(file_id: u64, number: u32) -> [u8; TAG_BYTES] {
    let mut tag = [0; TAG_BYTES];
    tag[..8].copy_from_slice(&file_id.to_le_bytes());
    tag[8..].copy_from_slice(&number.to_le_bytes());
    tag
}

/// Returns the data in `stored`, if its header names this file and chunk.
pub fn parse_stored_chunk(file_id: u64, number: u32, stored: &[u8]) -> Option<Arc<[u8]>> {
    let (length, data) = stored
        .strip_prefix(&tag(file_id, number))?
        .split_first_chunk()?;
    let length = u32::from_le_bytes(*length) as usize;
    Some(data.get(..length.min(RAFT_CHUNK_BYTES))?.into())
}

impl FileRequest {
    /// The slot that holds the file, below `RAFT_FILES_MAX`.
    pub fn slot(&self) -> u8 {
        self.file.slot()
    }

    /// The byte of the volume at which the request begins. Each slot has a fixed range.
    pub fn offset(&self) -> u64 {
        let chunk = match self.operation {
            FileOperation::Read(chunk) | FileOperation::Write(chunk, _) => chunk,
            FileOperation::Flush | FileOperation::Delete => 0,
        };
        let first = u64::from(self.slot()) * u64::from(FILE_CHUNKS_MAX);
        (first + u64::from(chunk)) * STORED_CHUNK_BYTES as u64
    }

    /// Fills `stored`, which has `STORED_CHUNK_BYTES`, if this is a write.
    pub fn emit(&self, stored: &mut [u8]) {
        if let FileOperation::Write(number, chunk) = &self.operation {
            let (header, data) = stored.split_at_mut(TAG_BYTES + 4);
            header[..TAG_BYTES].copy_from_slice(&tag(self.file.id, *number));
            header[TAG_BYTES..].copy_from_slice(&(chunk.len() as u32).to_le_bytes());
            data[..chunk.len()].copy_from_slice(chunk);
            data[chunk.len()..].fill(0);
        }
    }

    /// Ends the request. The result of a read is the stored chunk.
    pub fn complete(self, result: Result<&[u8], SnapshotError>) {
        let result = result.and_then(|stored| match self.operation {
            FileOperation::Read(number) => {
                parse_stored_chunk(self.file.id, number, stored).ok_or(SnapshotError)
            }
            FileOperation::Flush if self.file.may_lack_writes() => Err(SnapshotError),
            _ => Ok(Arc::default()),
        });
        if result.is_err() && matches!(self.operation, FileOperation::Read(_)) {
            self.file.is_damaged.set(true);
        }
        self.reply.send(result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_may_have_lost_writes_cannot_be_flushed() {
        let files = SnapshotFiles::default();
        files.assume_empty();
        let older = files.create(1).unwrap();
        files.on_unflushed_writes_lost();
        let newer = files.create(2).unwrap();
        for (file, is_flushed) in [(&older, false), (&newer, true)] {
            let reply = file.submit(FileOperation::Flush);
            files.next_request().unwrap().complete(Ok(&[]));
            assert_eq!(matches!(reply.try_recv(), Some(Ok(Ok(_)))), is_flushed);
        }
    }
}
