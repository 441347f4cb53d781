//! Snapshots of the state machine.

use crate::membership::Membership;
use crate::{LogPosition, RAFT_CHUNK_BYTES};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::fixed::Full;
use rayos_base::time::Instant;

/// The serialised state machine at a log position, split into chunks that each fit in a message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RaftSnapshot {
    /// The last entry that the snapshot contains.
    pub at: LogPosition,
    pub members: Arc<Membership>,
    pub chunks: Vec<Arc<[u8]>>,
}

impl RaftSnapshot {
    pub(crate) const fn empty(at: LogPosition, members: Arc<Membership>) -> Self {
        Self {
            at,
            members,
            chunks: Vec::new(),
        }
    }

    pub fn size_bytes(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }
}

/// Reads a snapshot from its beginning.
pub struct SnapshotReader {
    snapshot: Arc<RaftSnapshot>,
    chunk: usize,
    /// Read offset in the current chunk.
    offset: usize,
}

impl SnapshotReader {
    pub const fn new(snapshot: Arc<RaftSnapshot>) -> Self {
        Self {
            snapshot,
            chunk: 0,
            offset: 0,
        }
    }

    pub const fn snapshot(&self) -> &Arc<RaftSnapshot> {
        &self.snapshot
    }

    /// Returns the unread part of the current chunk, or an empty slice at the end of the snapshot.
    pub fn peek(&self) -> &[u8] {
        let chunk = self.snapshot.chunks.get(self.chunk);
        chunk
            .and_then(|chunk| chunk.get(self.offset..))
            .unwrap_or_default()
    }

    /// Consumes `bytes` of the slice that `peek` returned.
    pub fn advance(&mut self, bytes: usize) {
        let left = self.peek().len();
        self.offset += bytes;
        if bytes >= left {
            (self.chunk, self.offset) = (self.chunk + 1, 0);
        }
    }

    /// Reads exactly `bytes` bytes.
    pub fn read_exact(&mut self, bytes: usize) -> Option<Vec<u8>> {
        let mut taken = Vec::new();
        while taken.len() < bytes {
            let available = self.peek();
            let available = &available[..available.len().min(bytes - taken.len())];
            if available.is_empty() {
                return None;
            }
            taken.extend_from_slice(available);
            self.advance(available.len());
        }
        Some(taken)
    }
}

/// A snapshot under construction. Writing may take several ticks, but must reflect the state at the time the builder
/// was created.
pub struct SnapshotBuilder {
    snapshot: RaftSnapshot,
    chunk: Vec<u8>,
    bytes_max: usize,
    pub(crate) started_at: Instant,
}

impl SnapshotBuilder {
    pub(crate) const fn new(started_at: Instant, snapshot: RaftSnapshot, bytes_max: usize) -> Self {
        Self {
            snapshot,
            chunk: Vec::new(),
            bytes_max,
            started_at,
        }
    }

    pub const fn position(&self) -> LogPosition {
        self.snapshot.at
    }

    pub fn write(&mut self, mut bytes: &[u8]) -> Result<(), Full> {
        if self.snapshot.size_bytes() + self.chunk.len() + bytes.len() > self.bytes_max {
            return Err(Full);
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
        self.snapshot.chunks.push(self.chunk.as_slice().into());
        self.chunk.clear();
    }

    pub(crate) fn finish(mut self) -> RaftSnapshot {
        if !self.chunk.is_empty() {
            self.end_chunk();
        }
        self.snapshot
    }
}
