//! Learns from the records of the log what the node knew before a restart.

use crate::ballot::Ballot;
use crate::entry::Entry;
use crate::record::{Record, SnapshotEnd};
use crate::saving::Snapshots;
use crate::snapshot::Snapshot;
use crate::window::Window;
use crate::{Index, Position};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::codec::Unreadable;
use rayos_wal::Lsn;

#[derive(Default)]
pub struct Recovery {
    vote: Option<(u64, Ballot)>,
    window: Window,
    snapshot: Option<Arc<Snapshot>>,
    /// Those of a snapshot whose end was not read yet.
    chunks: Vec<Arc<[u8]>>,
    /// The record of the vote before those chunks.
    chunks_from: Option<Lsn>,
    needed_from: Option<Lsn>,
}

impl Recovery {
    /// Takes the next record, in the order of the log.
    pub fn learn(&mut self, lsn: Lsn, record: &[u8]) -> Result<(), Unreadable> {
        self.needed_from.get_or_insert(lsn);
        match Record::parse(record)? {
            Record::Vote { identity, vote } => {
                self.vote = Some((identity, Ballot::recovered(vote, lsn)));
            }
            Record::Entries { first, entries } => self.learn_entries(lsn, first, entries),
            Record::Chunk { number, bytes } => {
                if number == 0 {
                    self.chunks.clear();
                    self.chunks_from = self.vote.and_then(|(_, ballot)| ballot.record);
                }
                if number as usize == self.chunks.len() {
                    self.chunks.push(bytes);
                }
            }
            Record::Snapshot(end) => self.learn_snapshot(lsn, end),
        }
        Ok(())
    }

    fn learn_entries(&mut self, lsn: Lsn, first: Index, entries: Vec<Entry>) {
        let (base, last) = (self.window.base().index, self.window.last().index);
        if first <= base || first > last + 1 {
            // What was before it is gone; a snapshot that follows must contain it.
            let (term, index) = (0, first.saturating_sub(1));
            let nobody = Arc::default();
            self.window
                .rebase(Position { term, index }, &nobody, lsn, false);
            self.snapshot = None;
        }
        self.window.truncate_from(first);
        for entry in entries {
            self.window.push(entry, Some(lsn));
        }
    }

    fn learn_snapshot(&mut self, lsn: Lsn, end: SnapshotEnd) {
        let chunks = core::mem::take(&mut self.chunks);
        let is_whole = chunks.len() == end.chunks as usize;
        // The log on the disk may begin within a snapshot that a later one has replaced.
        if is_whole && end.at.index >= self.window.base().index {
            self.window
                .rebase(end.at, &end.members, lsn, !end.replaces_log);
            let next = self.window.record_of(end.at.index + 1).unwrap_or(lsn);
            self.needed_from = self.needed_from.max(self.chunks_from.min(Some(next)));
            self.snapshot = Some(Arc::new(Snapshot {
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

    /// That of the disk, if it is not empty.
    pub fn identity(&self) -> Option<u64> {
        Some(self.vote?.0)
    }

    pub(crate) fn finish(self) -> Result<(Ballot, Window, Snapshots), Unreadable> {
        if self.snapshot.is_none() && self.window.base().index > 0 {
            return Err(Unreadable::OutOfOrder);
        }
        let (_, mut ballot) = self.vote.unwrap_or_default();
        ballot.enter(self.window.last().term);
        let snapshots = Snapshots {
            latest: self.snapshot,
            ..Snapshots::default()
        };
        Ok((ballot, self.window, snapshots))
    }
}
