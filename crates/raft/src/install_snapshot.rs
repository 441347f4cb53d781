//! Receives a snapshot from the leader, chunk by chunk.

use crate::message::{RaftMessageBody, SnapshotChunk};
use crate::node::Raft;
use crate::persistence::SnapshotSave;
use crate::snapshot::RaftSnapshot;
use crate::{Member, Term};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::time::Instant;

/// A partly received snapshot. It resumes after a lost message, but restarts with a new leader, whose snapshot may have
/// different bytes.
pub(crate) struct IncomingSnapshot {
    term: Term,
    started_at: Instant,
    snapshot: RaftSnapshot,
    pub count: u32,
}

impl IncomingSnapshot {
    pub(crate) const fn snapshot(&self) -> &RaftSnapshot {
        &self.snapshot
    }
}

impl Raft {
    pub(crate) fn on_chunk(&mut self, now: Instant, leader: Member, chunk: SnapshotChunk) {
        let at = chunk.at;
        if self.log.term_at(at.index) == Some(at.term) || at.index <= self.commit {
            // The log already covers the snapshot; the next response reports that.
            self.commit = self.commit.max(at.index);
            self.snapshots.receiving = None;
            return;
        }
        // A received snapshot is still being saved; the leader will retry.
        if self.replaces_log() {
            return;
        }
        let term = self.term();
        let mut receiving = match self.snapshots.receiving.take() {
            Some(before) if before.term == term && before.snapshot.at == at => before,
            _ => IncomingSnapshot {
                term,
                started_at: now,
                snapshot: RaftSnapshot {
                    at,
                    members: chunk.members,
                    chunks: Vec::new(),
                },
                count: chunk.count,
            },
        };
        let next = receiving.snapshot.chunks.len() as u32;
        let bytes = receiving.snapshot.bytes() + chunk.bytes.len();
        if chunk.number == next && next < receiving.count && !chunk.bytes.is_empty() {
            if bytes > self.settings.snapshot_bytes_max {
                self.counters.full += 1;
                return;
            }
            receiving.snapshot.chunks.push(chunk.bytes);
        }
        let (index, next) = (at.index, receiving.snapshot.chunks.len() as u32);
        self.reply(leader, RaftMessageBody::ChunkAck { index, next });
        if next == receiving.count {
            let snapshot = Arc::new(receiving.snapshot);
            self.snapshots.saving = Some(SnapshotSave::new(receiving.started_at, snapshot, true));
        } else {
            self.snapshots.receiving = Some(receiving);
        }
    }
}
