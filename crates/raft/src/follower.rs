//! The follower role: appends the leader's entries and reports progress.

use crate::message::{AppendEntries, AppendReject, AppendResponse, RaftMessageBody, SnapshotChunk};
use crate::node::{Raft, Role};
use crate::persistence::SnapshotSave;
use crate::snapshot::RaftSnapshot;
use crate::{Index, LogPosition, Member, Term};
use alloc::sync::Arc;
use core::iter::once;
use rayos_base::time::Instant;

#[derive(Default)]
pub(crate) struct Follower {
    pub leader: Option<Member>,
    /// Whether a vote is waiting to be sent once it is durable.
    pub has_unsent_vote: bool,
    /// Whether this node has delayed its campaign for another candidate; it does so only once.
    pub has_yielded: bool,
    /// The local log matches the leader's up to and including this index.
    verified: Index,
    /// Highest durable index reported to the leader.
    acked: Index,
    pending: Option<PendingResponse>,
}

/// A response that is sent without waiting for the entries to be durable.
#[derive(Clone, Copy, Default)]
struct PendingResponse {
    stamp: u64,
    reject: Option<AppendReject>,
}

impl Follower {
    pub(crate) fn of(leader: Member) -> Self {
        let leader = Some(leader);
        Self {
            leader,
            ..Self::default()
        }
    }
}

/// A partly received snapshot. The transfer resumes after a lost message. It restarts if the leader changes, because
/// the new leader's snapshot may have different bytes.
pub(crate) struct IncomingSnapshot {
    term: Term,
    started_at: Instant,
    pub snapshot: RaftSnapshot,
    pub count: u32,
}

impl Raft {
    pub(crate) fn on_append(&mut self, append: AppendEntries) {
        let stamp = append.stamp;
        let Ok(reject) = self.append_entries(append) else {
            self.counters.violations += 1;
            return;
        };
        if let Role::Follower(follower) = &mut self.role
            && (stamp != 0 || reject.is_some())
        {
            let pending = follower.pending.get_or_insert_default();
            pending.stamp = pending.stamp.max(stamp);
            // Keep the first rejection.
            pending.reject = pending.reject.or(reject);
        }
    }

    /// Appends the leader's entries. Fails if they contradict committed entries.
    fn append_entries(&mut self, append: AppendEntries) -> Result<Option<AppendReject>, ()> {
        let previous = append.previous;
        let terms = append.entries.iter().map(|entry| entry.term);
        if !once(previous.term)
            .chain(terms)
            .chain(once(self.term()))
            .is_sorted()
        {
            return Err(());
        }
        let own = self.log.term_at(previous.index);
        if own != Some(previous.term) {
            if previous.index > self.commit {
                return Ok(Some(self.mismatch(previous)));
            }
            // Compacted entries cannot be compared.
            if own.is_some() {
                return Err(());
            }
        }
        let mut index = previous.index;
        let mut reject = None;
        for entry in append.entries {
            let own = self.log.term_at(index + 1);
            let is_new = own != Some(entry.term);
            if is_new && index < self.commit {
                if own.is_some() {
                    return Err(());
                }
            } else if is_new {
                let compactable = self.compactable_index();
                let bytes_max = self.settings.log_bytes_max;
                if self.replaces_log() || !self.log.reserve(&entry, bytes_max, compactable) {
                    self.counters.full += 1;
                    reject = Some(AppendReject::Full);
                    break;
                }
                self.log.truncate_from(index + 1);
                self.log.push(entry, None);
            }
            index += 1;
        }
        self.commit = self.commit.max(append.commit.min(index));
        if let Role::Follower(follower) = &mut self.role {
            follower.verified = follower.verified.max(index);
        }
        Ok(reject)
    }

    /// Builds the rejection for a log mismatch.
    ///
    /// Its hint is the last position at which the logs may match. Local entries after the hint are missing or have
    /// later terms.
    fn mismatch(&self, previous: LogPosition) -> AppendReject {
        let limit = LogPosition {
            index: previous.index.min(self.log.last().index),
            ..previous
        };
        let hint = self.log.position_at(self.log.last_possible_match(limit));
        AppendReject::Mismatch {
            previous: previous.index,
            hint: hint.unwrap_or(self.log.base()),
        }
    }

    /// Returns the next response, but only once the current term is durable.
    ///
    /// Otherwise this node could forget the term in a crash, and let an earlier leader overwrite entries that it had
    /// acknowledged.
    pub(crate) fn next_response(&mut self) -> Option<(Member, RaftMessageBody)> {
        let Role::Follower(follower) = &mut self.role else {
            return None;
        };
        let persisted = self.hard_state.persisted(self.durable)?;
        if core::mem::take(&mut follower.has_unsent_vote) {
            return Some((
                self.hard_state.vote().candidate?,
                RaftMessageBody::VoteGranted(persisted),
            ));
        }
        let leader = follower.leader?;
        // Every later leader has the committed entries, so they count as verified.
        let verified = follower.verified.max(self.commit);
        let stored = self.log.stored(self.durable)?.at_most(verified);
        if follower.pending.is_none() && stored.get() <= follower.acked {
            return None;
        }
        follower.acked = stored.get();
        let pending = follower.pending.take().unwrap_or_default();
        let response = AppendResponse {
            verified,
            stored,
            stamp: pending.stamp,
            reject: pending.reject,
        };
        Some((leader, RaftMessageBody::AppendResponse(response)))
    }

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
                snapshot: RaftSnapshot::empty(at, chunk.members),
                count: chunk.count,
            },
        };
        let next = receiving.snapshot.chunks.len() as u32;
        let bytes = receiving.snapshot.size_bytes() + chunk.bytes.len();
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
