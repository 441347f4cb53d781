//! Snapshots of the state machine, read and written in chunks.
//!
//! A small snapshot is *inline*: its chunks are WAL records and stay in memory, so a small state needs nothing but the
//! WAL. A large one is in a file, and only a few of its chunks are in memory at a time.

use crate::files::{
    FILE_CHUNKS_MAX, FileOperation, FileResult, InlineCharge, SnapshotError, SnapshotFile,
};
use crate::membership::Membership;
use crate::{LogPosition, RAFT_CHUNK_BYTES, RAFT_CHUNKS_IN_FLIGHT_MAX, RAFT_FILE_WRITES_MAX};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::task::{Poll, ready};
use rayos_base::oneshot::Receiver;
use rayos_base::time::Instant;

/// The serialised state machine at a log position, split into chunks that each fit in a message.
pub struct RaftSnapshot {
    /// The last entry that the snapshot contains.
    pub at: LogPosition,
    pub members: Arc<Membership>,
    pub chunks: u32,
    pub bytes: u64,
    pub(crate) data: SnapshotData,
    /// `SnapshotFiles::rewrites` when the snapshot was begun.
    pub(crate) rewrites: u64,
}

pub(crate) enum SnapshotData {
    Inline(Vec<Arc<[u8]>>, InlineCharge),
    File(Rc<SnapshotFile>),
}

impl RaftSnapshot {
    pub const fn is_inline(&self) -> bool {
        self.file().is_none()
    }

    pub(crate) const fn file(&self) -> Option<&Rc<SnapshotFile>> {
        match &self.data {
            SnapshotData::Inline(..) => None,
            SnapshotData::File(file) => Some(file),
        }
    }

    /// The chunks that are stored in the WAL.
    pub(crate) fn inline_chunks(&self) -> &[Arc<[u8]>] {
        match &self.data {
            SnapshotData::Inline(chunks, _) => chunks,
            SnapshotData::File(_) => &[],
        }
    }

    /// Whether a read has failed.
    pub fn is_damaged(&self) -> bool {
        self.file().is_some_and(|file| file.is_damaged.get())
    }
}

/// Reads the chunks of a snapshot in order.
pub struct SnapshotReader {
    snapshot: Rc<RaftSnapshot>,
    next: u32,
    /// The reads of chunk `next` and of those after it.
    reads: VecDeque<Receiver<FileResult>>,
}

impl SnapshotReader {
    pub const fn new(snapshot: Rc<RaftSnapshot>) -> Self {
        Self {
            snapshot,
            next: 0,
            reads: VecDeque::new(),
        }
    }

    pub const fn snapshot(&self) -> &Rc<RaftSnapshot> {
        &self.snapshot
    }

    pub(crate) fn seek(&mut self, number: u32) {
        if core::mem::replace(&mut self.next, number) != number {
            self.reads.clear();
        }
    }

    /// Whether `poll_chunk` can make progress without waiting for the disk.
    pub fn is_ready(&self) -> bool {
        self.reads.front().is_none_or(Receiver::is_ready)
    }

    /// Returns the next chunk, or `None` at the end. After an error, the next call tries the same chunk again.
    pub fn poll_chunk(&mut self) -> Poll<Result<Option<Arc<[u8]>>, SnapshotError>> {
        if self.next >= self.snapshot.chunks {
            return Poll::Ready(Ok(None));
        }
        let chunk = match &self.snapshot.data {
            SnapshotData::Inline(chunks, _) => chunks[self.next as usize].clone(),
            SnapshotData::File(file) => {
                let ahead = (self.next..self.snapshot.chunks).take(RAFT_CHUNKS_IN_FLIGHT_MAX);
                for number in ahead.skip(self.reads.len()) {
                    self.reads
                        .push_back(file.submit(FileOperation::Read(number)));
                }
                ready!(poll_oldest(&mut self.reads)).inspect_err(|_| self.reads.clear())?
            }
        };
        self.next += 1;
        Poll::Ready(Ok(Some(chunk)))
    }
}

/// Takes the result of the oldest request. It is pending if there is no request.
fn poll_oldest(requests: &mut VecDeque<Receiver<FileResult>>) -> Poll<FileResult> {
    let Some(result) = requests.front().and_then(Receiver::try_recv) else {
        return Poll::Pending;
    };
    requests.pop_front();
    Poll::Ready(result.unwrap_or(Err(SnapshotError)))
}

/// The requests that are in flight for a file that is being written.
#[derive(Default)]
pub(crate) struct FileWrites {
    requests: VecDeque<Receiver<FileResult>>,
    has_requested_flush: bool,
}

impl FileWrites {
    /// Collects the results, and returns the number of requests that are left.
    pub(crate) fn poll(&mut self) -> Result<usize, SnapshotError> {
        while let Poll::Ready(result) = poll_oldest(&mut self.requests) {
            result?;
        }
        Ok(self.requests.len())
    }

    /// Flushes the file once all chunks are written. Returns whether it is durable.
    pub(crate) fn sync(&mut self, file: &Rc<SnapshotFile>) -> Result<bool, SnapshotError> {
        if self.poll()? == 0 && !self.has_requested_flush {
            self.has_requested_flush = true;
            self.requests.push_back(file.submit(FileOperation::Flush));
        }
        Ok(self.requests.is_empty())
    }
}

/// A snapshot under construction. Writing may take several ticks, but must reflect the state at the time the builder
/// was created.
pub struct SnapshotBuilder {
    pub(crate) snapshot: RaftSnapshot,
    pub(crate) writes: FileWrites,
    pub(crate) started_at: Instant,
    chunk: Vec<u8>,
    inline_bytes_max: u64,
}

impl SnapshotBuilder {
    pub(crate) fn new(started_at: Instant, snapshot: RaftSnapshot, inline_bytes_max: u64) -> Self {
        Self {
            snapshot,
            writes: FileWrites::default(),
            started_at,
            chunk: Vec::new(),
            inline_bytes_max,
        }
    }

    /// The part that has been written so far.
    pub const fn snapshot(&self) -> &RaftSnapshot {
        &self.snapshot
    }

    /// Whether the disk has kept up. Callers that write only then use a bounded amount of memory.
    pub fn is_ready(&self) -> bool {
        let requests = &self.writes.requests;
        requests.len() < RAFT_FILE_WRITES_MAX || requests.front().is_some_and(Receiver::is_ready)
    }

    /// Appends bytes. After an error, pass the builder to `Raft::abandon_snapshot`.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<(), SnapshotError> {
        self.writes.poll()?;
        let total = self.snapshot.bytes + (self.chunk.len() + bytes.len()) as u64;
        let bytes_max = if self.snapshot.is_inline() {
            self.inline_bytes_max
        } else {
            u64::from(FILE_CHUNKS_MAX) * RAFT_CHUNK_BYTES as u64
        };
        if total > bytes_max {
            return Err(SnapshotError);
        }
        while !bytes.is_empty() {
            let space = RAFT_CHUNK_BYTES - self.chunk.len();
            let (taken, rest) = bytes.split_at(space.min(bytes.len()));
            self.chunk.extend_from_slice(taken);
            bytes = rest;
            if self.chunk.len() == RAFT_CHUNK_BYTES {
                self.end_chunk();
            }
        }
        Ok(())
    }

    fn end_chunk(&mut self) {
        self.push(self.chunk.as_slice().into());
        self.chunk.clear();
    }

    /// Appends a chunk of at most `RAFT_CHUNK_BYTES`.
    pub(crate) fn push(&mut self, chunk: Arc<[u8]>) {
        let number = self.snapshot.chunks;
        self.snapshot.chunks += 1;
        self.snapshot.bytes += chunk.len() as u64;
        match &mut self.snapshot.data {
            SnapshotData::Inline(chunks, _) => chunks.push(chunk),
            SnapshotData::File(file) => {
                let write = file.submit(FileOperation::Write(number, chunk));
                self.writes.requests.push_back(write);
            }
        }
    }

    pub(crate) fn finish(mut self) -> (Rc<RaftSnapshot>, FileWrites) {
        if !self.chunk.is_empty() {
            self.end_chunk();
        }
        if let SnapshotData::Inline(_, charge) = &mut self.snapshot.data {
            charge.set(self.snapshot.bytes);
        }
        (Rc::new(self.snapshot), self.writes)
    }
}
