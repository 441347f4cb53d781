//! The follower role: appends the leader's entries and reports progress.

use crate::message::{AppendEntries, AppendReject, AppendResponse, RaftMessageBody, SnapshotChunk};
use crate::node::{Raft, Role};
use crate::persistence::SnapshotRequest;
use crate::snapshot::SnapshotBuilder;
use crate::{
    FILE_CHUNKS_MAX, Index, LogPosition, Member, RAFT_CHUNK_BYTES, RAFT_CHUNKS_IN_FLIGHT_MAX,
    RAFT_FILE_WRITES_MAX, Term,
};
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
    leader: Member,
    pub builder: SnapshotBuilder,
    pub count: u32,
    /// Whether a chunk has not been answered. The answer waits while the disk is behind, which slows the leader down.
    owes_ack: bool,
}

impl Raft {
    /// Asks the leader for a snapshot, to replace a state machine that is corrupt. The caller must apply nothing until
    /// there is an `unapplied_snapshot`.
    ///
    /// The node keeps its log and its vote, so it never forgets what it has acknowledged. If its log has the snapshot's
    /// entries, the snapshot is saved like one of its own. The request survives a restart; see `requested_after`.
    pub const fn request_snapshot(&mut self) {
        self.snapshots.request = Some(SnapshotRequest {
            after: self.applied,
            is_written: false,
        });
    }

    /// The index at which a snapshot was requested, until `next_committed` has yielded one.
    pub fn requested_after(&self) -> Option<Index> {
        Some(self.snapshots.request?.after)
    }

    /// The index that a requested snapshot has to exceed, unless this node has or is saving such a snapshot.
    fn snapshot_after(&self) -> Option<Index> {
        let saving = self.snapshots.saving.as_ref();
        let newest = saving.map_or(self.snapshot_index(), |it| it.snapshot.at.index);
        let unreadable = self
            .has_unreadable_snapshot()
            .then(|| self.snapshot_index());
        let after = self.requested_after().max(unreadable);
        after.filter(|after| newest <= *after)
    }

    fn needs_snapshot_at(&self, index: Index) -> bool {
        index > self.snapshot_after().unwrap_or(self.commit)
    }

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
        // Terms never decrease along a log, and no entry is newer than the current term.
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
                if self.replaces_log() || !self.reserve(&entry) {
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
        let snapshot_after = self.snapshot_after();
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
            snapshot_after,
        };
        Some((leader, RaftMessageBody::AppendResponse(response)))
    }

    pub(crate) fn on_chunk(&mut self, now: Instant, leader: Member, chunk: SnapshotChunk) {
        let at = chunk.at;
        if self.log.term_at(at.index) == Some(at.term) {
            self.commit = self.commit.max(at.index);
        }
        if !self.needs_snapshot_at(at.index) {
            // The log already covers the snapshot; the next response reports that.
            self.snapshots.receiving = None;
            return;
        }

        // A received snapshot is still being saved; the leader will retry.
        if self.replaces_log() {
            return;
        }

        let term = self.term();
        let is_same = |it: &IncomingSnapshot| it.term == term && it.builder.snapshot.at == at;
        let before = self.snapshots.receiving.take().filter(is_same);
        let Some(mut receiving) = before.or_else(|| self.begin_receiving(now, leader, &chunk))
        else {
            self.counters.full += 1;
            return;
        };

        let builder = &mut receiving.builder;
        let Ok(writes) = builder.writes.poll() else {
            return self.snapshots.on_failure(now);
        };
        if chunk.number == builder.snapshot.chunks
            && chunk.number < receiving.count
            && (1..=RAFT_CHUNK_BYTES).contains(&chunk.bytes.len())
            && writes < RAFT_FILE_WRITES_MAX + RAFT_CHUNKS_IN_FLIGHT_MAX
        {
            builder.push(chunk.bytes);
        }

        receiving.owes_ack = true;
        self.continue_receiving(receiving);
    }

    fn begin_receiving(
        &mut self,
        now: Instant,
        leader: Member,
        chunk: &SnapshotChunk,
    ) -> Option<IncomingSnapshot> {
        let chunks_max = self.settings.snapshot_bytes_max.div_ceil(RAFT_CHUNK_BYTES);
        if chunk.count as usize > chunks_max || chunk.count > FILE_CHUNKS_MAX {
            return None;
        }
        let bytes = u64::from(chunk.count) * RAFT_CHUNK_BYTES as u64;
        Some(IncomingSnapshot {
            term: self.term(),
            leader,
            builder: self.new_builder(now, chunk.at, chunk.members.clone(), bytes)?,
            count: chunk.count,
            owes_ack: false,
        })
    }

    /// Sends the answer that waited for the disk, and drops a snapshot that nobody will complete.
    pub(crate) fn step_receiving(&mut self, now: Instant) {
        let Some(mut receiving) = self.snapshots.receiving.take() else {
            return;
        };
        if receiving.builder.writes.poll().is_err() {
            self.snapshots.on_failure(now);
        } else if receiving.term == self.term()
            && self.needs_snapshot_at(receiving.builder.snapshot.at.index)
        {
            self.continue_receiving(receiving);
        }
    }

    fn continue_receiving(&mut self, mut receiving: IncomingSnapshot) {
        let snapshot = &receiving.builder.snapshot;
        let index = snapshot.at.index;
        let next = snapshot.chunks;
        let is_complete = next == receiving.count;
        if (is_complete || receiving.builder.is_ready()) && receiving.owes_ack {
            receiving.owes_ack = false;
            self.reply(receiving.leader, RaftMessageBody::ChunkAck { index, next });
        }
        if is_complete {
            self.snapshots
                .begin_saving(receiving.builder, index > self.commit);
        } else {
            self.snapshots.receiving = Some(receiving);
        }
    }
}
