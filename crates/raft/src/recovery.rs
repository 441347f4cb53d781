//! Replays the WAL to restore a node's state after a restart.

use crate::entry::RaftEntry;
use crate::hard_state::HardState;
use crate::memory_log::RaftLog;
use crate::persistence::RaftSnapshots;
use crate::record::{RaftRecord, SnapshotEnd};
use crate::snapshot::RaftSnapshot;
use crate::{Index, LogPosition};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::DecodeError;
use rayos_wal::Lsn;

#[derive(Default)]
pub struct RaftRecovery {
    vote: Option<(u64, HardState)>,
    log: RaftLog,
    snapshot: Option<Arc<RaftSnapshot>>,
    /// Chunks of a snapshot whose end record has not been read yet.
    chunks: Vec<Arc<[u8]>>,
    /// LSN of the vote record that precedes `chunks`.
    chunks_from: Option<Lsn>,
    needed_from: Option<Lsn>,
}

impl RaftRecovery {
    /// Replays the next record, in log order.
    pub fn replay(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), DecodeError> {
        self.needed_from.get_or_insert(lsn);
        match RaftRecord::parse(record)? {
            RaftRecord::Vote { identity, vote } => {
                self.vote = Some((identity, HardState::recovered(vote, lsn)));
            }
            RaftRecord::Entries { first, entries } => self.replay_entries(lsn, first, entries),
            RaftRecord::Chunk { number, bytes } => {
                if number == 0 {
                    self.chunks.clear();
                    self.chunks_from = self.vote.and_then(|(_, hard_state)| hard_state.lsn);
                }
                if number as usize == self.chunks.len() {
                    self.chunks.push(bytes);
                }
            }
            RaftRecord::Snapshot(end) => self.replay_snapshot(lsn, end),
        }
        Ok(())
    }

    fn replay_entries(&mut self, lsn: Lsn, first: Index, entries: Vec<RaftEntry>) {
        let (base, last) = (self.log.base().index, self.log.last().index);
        if first <= base || first > last + 1 {
            // Earlier entries are gone; a later snapshot must cover them.
            let (term, index) = (0, first.saturating_sub(1));
            let no_members = Arc::default();
            self.log
                .rebase(LogPosition { term, index }, &no_members, lsn, false);
            self.snapshot = None;
        }
        self.log.truncate_from(first);
        for entry in entries {
            self.log.push(entry, Some(lsn));
        }
    }

    fn replay_snapshot(&mut self, lsn: Lsn, end: SnapshotEnd) {
        let chunks = core::mem::take(&mut self.chunks);
        let is_whole = chunks.len() == end.chunks as usize;
        // The WAL may begin in the middle of a superseded snapshot.
        if is_whole && end.at.index >= self.log.base().index {
            self.log
                .rebase(end.at, &end.members, lsn, !end.replaces_log);
            let next = self.log.lsn_of(end.at.index + 1).unwrap_or(lsn);
            self.needed_from = self.needed_from.max(self.chunks_from.min(Some(next)));
            self.snapshot = Some(Arc::new(RaftSnapshot {
                at: end.at,
                members: end.members,
                chunks,
            }));
        }
    }

    /// No record before this one is needed.
    pub fn needed_from(&self) -> Lsn {
        self.needed_from.unwrap_or(Lsn(0))
    }

    /// The disk's identity, unless the disk is empty.
    pub(crate) fn identity(&self) -> Option<u64> {
        Some(self.vote?.0)
    }

    pub(crate) fn finish(self) -> Result<(HardState, RaftLog, RaftSnapshots), DecodeError> {
        if self.snapshot.is_none() && self.log.base().index > 0 {
            return Err(DecodeError::OutOfOrder);
        }
        let (_, mut hard_state) = self.vote.unwrap_or_default();
        hard_state.enter_term(self.log.last().term);
        let snapshots = RaftSnapshots {
            latest: self.snapshot,
            ..RaftSnapshots::default()
        };
        Ok((hard_state, self.log, snapshots))
    }
}
