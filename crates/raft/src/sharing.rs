//! What several groups need to share the disk and the memory of a node.

use crate::machine::Raft;
use crate::record::{Record, SnapshotEnd};
use alloc::vec;
use alloc::vec::Vec;

impl Raft {
    /// Records from which an empty `Recovery` learns all that this node has promised. They replace the group's earlier
    /// ones if no snapshot is being saved, and `persist` is not called until the last of them is written.
    pub fn image(&self) -> Vec<Record> {
        let (identity, vote) = (self.me.identity, self.ballot.vote());
        let mut records = vec![Record::Vote { identity, vote }];
        if let Some(snapshot) = &self.snapshots.latest {
            let chunks = (0..).zip(snapshot.chunks.iter().cloned());
            records.extend(chunks.map(|(number, bytes)| Record::Chunk { number, bytes }));
            records.push(Record::Snapshot(SnapshotEnd {
                at: snapshot.at,
                chunks: snapshot.chunks.len() as u32,
                replaces_log: true,
                members: snapshot.members.clone(),
            }));
        }
        let mut first = self.snapshot_index() + 1;
        while first <= self.window.last().index {
            let entries = self.window.take(first);
            let count = entries.len() as u64;
            records.push(Record::Entries { first, entries });
            first += count;
        }
        records
    }

    /// The caller keeps `uncommitted_bytes` below a quarter of the least value that any member uses.
    pub const fn set_log_bytes_max(&mut self, bytes: usize) {
        self.settings.log_bytes_max = bytes;
    }

    /// Bytes by which the log and the snapshots may still grow in memory, for a state of at most `state_bytes`.
    pub fn headroom_bytes(&self, state_bytes: u64) -> u64 {
        let snapshot = self.snapshots.latest.as_ref().map_or(0, |it| it.bytes());
        // The previous snapshot is kept until the next one is complete.
        let bytes_max = self.settings.log_bytes_max as u64 + 2 * state_bytes;
        bytes_max.saturating_sub(self.window.bytes() + snapshot as u64)
    }

    pub fn uncommitted_bytes(&self) -> u64 {
        self.window
            .bytes_between(self.commit, self.window.last().index)
    }

    /// Is the last change of the members complete and committed?
    pub fn has_settled_members(&self) -> bool {
        let (index, members) = self.window.members();
        index <= self.commit && !members.is_joint()
    }
}
