//! Support for several Raft groups sharing a node's disk and memory.

use crate::node::Raft;
use crate::record::{RaftRecord, SnapshotEnd};
use alloc::vec;
use alloc::vec::Vec;

impl Raft {
    /// Records from which an empty `RaftRecovery` restores all that this node has promised. They replace the group's
    /// earlier records, provided that no snapshot is being saved and `persist` is not called until all are written.
    pub fn image(&self) -> Vec<RaftRecord> {
        let (identity, vote) = (self.me.identity, self.hard_state.vote());
        let mut records = vec![RaftRecord::Vote { identity, vote }];
        if let Some(snapshot) = &self.snapshots.latest {
            let chunks = (0..).zip(snapshot.chunks.iter().cloned());
            records.extend(chunks.map(|(number, bytes)| RaftRecord::Chunk { number, bytes }));
            records.push(RaftRecord::Snapshot(SnapshotEnd {
                at: snapshot.at,
                chunks: snapshot.chunks.len() as u32,
                replaces_log: true,
                members: snapshot.members.clone(),
            }));
        }
        let mut first = self.snapshot_index() + 1;
        while first <= self.log.last().index {
            let entries = self.log.batch_from(first);
            let count = entries.len() as u64;
            records.push(RaftRecord::Entries { first, entries });
            first += count;
        }
        records
    }

    /// The caller must keep `uncommitted_bytes` below a quarter of the smallest limit of any member.
    pub const fn set_log_bytes_max(&mut self, bytes: usize) {
        self.settings.log_bytes_max = bytes;
    }

    /// Bytes by which the log and the snapshots may still grow in memory, for a state of at most `state_bytes`.
    pub fn headroom_bytes(&self, state_bytes: u64) -> u64 {
        let snapshot = self.snapshots.latest.as_ref().map_or(0, |it| it.bytes());
        // The previous snapshot is kept until the next one is complete.
        let bytes_max = self.settings.log_bytes_max as u64 + 2 * state_bytes;
        bytes_max.saturating_sub(self.log.bytes() + snapshot as u64)
    }

    pub fn uncommitted_bytes(&self) -> u64 {
        self.log.bytes_between(self.commit, self.log.last().index)
    }

    /// Whether the last membership change is complete and committed.
    pub fn has_stable_membership(&self) -> bool {
        let (index, members) = self.log.members();
        index <= self.commit && !members.is_joint()
    }
}
