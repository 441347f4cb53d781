//! The leader role: heartbeats, proposals and commits.

use crate::memory_log::{EntryPayload, RaftEntry};
use crate::message::{AppendResponse, RaftMessageBody};
use crate::node::{Raft, RaftTiming, Role};
use crate::progress::{LeaderContext, PeerProgress, ProgressState};
use crate::reads::ReadIndexState;
use crate::status::ElectionReason;
use crate::{
    Index, LogPosition, Member, NodeId, RAFT_ENTRY_BYTES_MAX, RAFT_UNCOMMITTED_BYTES_MAX,
    RaftError, Term, membership,
};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::pause::Pause;
use rayos_base::time::Instant;

pub(crate) struct Leader {
    /// The index of the first entry of this term. Once that entry is committed, all earlier entries are too, and the
    /// leader's commit index is up to date.
    pub term_start: Index,
    pub peers: Vec<PeerProgress>,
    /// The stamp of the latest heartbeat. A stamp is the send time, adjusted so that stamps strictly increase.
    pub stamp: u64,
    elected_at: Instant,
    /// The last known time of contact with a majority. It is recomputed only when it becomes too old.
    quorum_seen_at: Instant,
    pub next_heartbeat: Instant,
    /// Round-robin index into `peers`, for sending.
    cursor: usize,
    pub reads: ReadIndexState,
    pub transfer: Option<LeaderTransfer>,
    /// Whether `TimeoutNow` was sent. If so, a peer may take over at any time, so the read lease is not valid.
    pub has_sent_timeout_now: bool,
}

impl Leader {
    pub(crate) fn next_deadline(&self) -> Instant {
        let transfer = self.transfer.as_ref().map(|transfer| transfer.deadline);
        self.next_heartbeat
            .min(transfer.unwrap_or(self.next_heartbeat))
    }

    /// Excludes a pause from the timeouts. `acked` is the time of the last heartbeat that a majority acknowledged.
    pub(crate) fn on_pause(&mut self, pause: Pause, acked: Instant) {
        self.quorum_seen_at = self.quorum_seen_at.max(acked);
        pause.exclude_from_wait(&mut self.quorum_seen_at);
        if let Some(transfer) = &mut self.transfer {
            pause.extend_deadline(&mut transfer.deadline);
        }
    }

    pub(crate) fn peer(&self, member: Member) -> Option<&PeerProgress> {
        self.peers.iter().find(|peer| peer.member == member)
    }

    /// Returns the oldest heartbeat stamp that counts as recent. A peer is active if it has acknowledged a recent
    /// heartbeat.
    fn active_since(&self, pace: RaftTiming) -> u64 {
        let timeout = pace.quorum_timeout().as_nanos();
        self.stamp.saturating_sub(timeout)
    }

    /// Returns whether the peer's response is overdue.
    pub(crate) fn is_unresponsive(&self, peer: &PeerProgress, pace: RaftTiming) -> bool {
        let since = self.active_since(pace);
        self.elected_at.as_nanos() < since && !peer.is_active(since)
    }

    /// Returns whether the member is active and its log is up to date, except perhaps for the newest entries.
    pub(crate) fn has_caught_up(&self, member: Member, pace: RaftTiming) -> bool {
        let is_close = |peer: &PeerProgress| {
            matches!(peer.state, ProgressState::Replicate)
                && peer.is_active(self.active_since(pace))
        };
        self.peer(member).is_some_and(is_close)
    }
}

/// A transfer in progress. Proposals are rejected so that the successor can catch up.
pub(crate) struct LeaderTransfer {
    to: Member,
    pub deadline: Instant,
    /// Heartbeat stamp at which `TimeoutNow` was last sent.
    sent_stamp: u64,
}

impl Raft {
    pub(crate) fn become_leader(&mut self, now: Instant) {
        self.role = Role::Leader(Box::new(Leader {
            term_start: self.log.last().index + 1,
            peers: Vec::new(),
            stamp: 0,
            elected_at: now,
            quorum_seen_at: now,
            next_heartbeat: now,
            cursor: 0,
            reads: ReadIndexState::default(),
            transfer: None,
            has_sent_timeout_now: false,
        }));
        self.elections.end(now, self.term(), self.me.node);
        self.append(EntryPayload::Noop);
        self.sync_peers();
        self.broadcast_heartbeat(now);
    }

    /// Appends an entry to the local log, which must have space.
    pub(crate) fn append(&mut self, payload: EntryPayload) -> LogPosition {
        let is_membership = matches!(payload, EntryPayload::Members(_));
        let term = self.term();
        let last = self.log.push(RaftEntry { term, payload }, None);
        if is_membership {
            self.sync_peers();
        }
        last
    }

    /// Updates `peers` to match the membership.
    fn sync_peers(&mut self) {
        let (Role::Leader(leader), (_, members)) = (&mut self.role, self.log.members()) else {
            return;
        };
        let next = self.log.last().index;
        leader.peers.retain(|peer| members.contains(peer.member));
        for config in members.member_configs() {
            if config.member != self.me && leader.peer(config.member).is_none() {
                leader.peers.push(PeerProgress::new(config.member, next));
            }
        }
    }

    /// Schedules a heartbeat to all peers and returns its stamp. Peers respond immediately.
    pub(crate) fn broadcast_heartbeat(&mut self, now: Instant) -> u64 {
        let Role::Leader(leader) = &mut self.role else {
            return 0;
        };
        leader.stamp = now.as_nanos().max(leader.stamp + 1);
        leader.next_heartbeat = now + self.timing.heartbeat_interval();
        leader.stamp
    }

    pub(crate) fn step_leader(&mut self, now: Instant) {
        self.maybe_commit(now);
        self.step_transfer(now);
        let timeout = self.timing.quorum_timeout();
        if matches!(&self.role, Role::Leader(leader) if now.since(leader.quorum_seen_at) > timeout)
        {
            let acked = Instant::from_nanos(self.quorum_acked_stamp());
            if now.since(acked) > timeout {
                return self.step_down(now, ElectionReason::NoMajority);
            }
            if let Role::Leader(leader) = &mut self.role {
                // Cap `acked` at `now`. For a sole voter, `acked` is `u64::MAX`, which would be wrong once other voters
                // join.
                leader.quorum_seen_at = acked.min(now);
            }
        }
        if matches!(&self.role, Role::Leader(leader) if now >= leader.next_heartbeat) {
            self.broadcast_heartbeat(now);
        }
        if self.log.last().index == self.snapshot_index()
            && self.needs_rewrite()
            && self.leader().is_ok()
        {
            // Only a new entry makes a newer snapshot possible. If the log is full, the next step retries.
            let _ = self.try_append(EntryPayload::Noop);
        }
        self.step_reads(now);
    }

    /// Becomes a follower with no known leader.
    pub(crate) fn step_down(&mut self, now: Instant, reason: ElectionReason) {
        self.elections.begin(now, reason);
        self.become_follower(now, self.term());
        self.lease_until = now;
    }

    /// Stamp of the latest heartbeat acknowledged by a majority.
    pub(crate) fn quorum_acked_stamp(&self) -> u64 {
        let Role::Leader(leader) = &self.role else {
            return 0;
        };
        membership::quorum_value(self.log.members().1, |member| {
            if member == self.me {
                // The leader acknowledges its own heartbeats implicitly.
                u64::MAX
            } else {
                leader.peer(member).map_or(0, |peer| peer.acked_stamp)
            }
        })
    }

    pub(crate) fn peer(&mut self, member: Member, term: Term) -> Option<&mut PeerProgress> {
        let is_current_term = term == self.term();
        match &mut self.role {
            Role::Leader(leader) if is_current_term => {
                leader.peers.iter_mut().find(|peer| peer.member == member)
            }
            _ => None,
        }
    }

    pub(crate) fn on_append_response(
        &mut self,
        now: Instant,
        from: Member,
        term: Term,
        response: &AppendResponse,
    ) {
        let is_current_term = term == self.term();
        if let Role::Leader(leader) = &mut self.role
            && let Some(peer) = leader.peers.iter_mut().find(|peer| peer.member == from)
            && is_current_term
        {
            peer.on_heartbeat_ack(now, response.stamp);
            peer.on_append_response(response, &self.log);
            if response.snapshot_after == Some(self.log.last().index) && self.leader().is_ok() {
                // Only a new entry makes a newer snapshot possible. If the log is full, the next response retries.
                let _ = self.try_append(EntryPayload::Noop);
            }
            self.maybe_commit(now);
            self.step_reads(now);
        }
    }

    pub(crate) fn on_wrong_identity(&mut self, from: Member) {
        if let Role::Leader(leader) = &mut self.role {
            let same =
                |peer: &&mut PeerProgress| peer.member.node == from.node && peer.member != from;
            if let Some(peer) = leader.peers.iter_mut().find(same) {
                peer.new_identity = Some(from.identity);
            }
        }
    }

    /// Commits entries that are durable on a majority. Entries of earlier terms are committed only along with one of
    /// the current term (Raft, 5.4.2).
    fn maybe_commit(&mut self, now: Instant) {
        let Role::Leader(leader) = &self.role else {
            return;
        };
        if self.commit == self.log.last().index {
            return;
        }
        let own = self.log.stored(self.durable);
        let agreed = membership::quorum_value(self.log.members().1, |member| {
            if member == self.me {
                own.map_or(0, |own| own.get())
            } else {
                leader.peer(member).map_or(0, |peer| peer.matched)
            }
        });
        if agreed > self.commit && agreed >= leader.term_start {
            self.commit = agreed;
            self.advance_membership_change(now);
        }
    }

    pub(crate) fn next_to_peer(&mut self) -> Option<(Member, RaftMessageBody)> {
        if let Some(timeout_now) = self.next_timeout_now() {
            return Some(timeout_now);
        }
        // A snapshot that this node would not load itself must not spread to others.
        let suspect_through = self.requested_after();
        let snapshot = self.snapshots.latest.as_ref();
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        let context = LeaderContext {
            log: &self.log,
            commit: self.commit,
            stamp: leader.stamp,
            active_since: leader.active_since(self.timing),
            snapshot: snapshot.filter(|it| suspect_through.is_none_or(|index| it.at.index > index)),
        };
        for _ in 0..leader.peers.len() {
            leader.cursor = (leader.cursor + 1) % leader.peers.len();
            let peer = &mut leader.peers[leader.cursor];
            if let Some(body) = peer.next_body(&context) {
                return Some((peer.member, body));
            }
        }
        None
    }

    /// Returns the leader state. Fails if this node is not the leader or is transferring leadership.
    pub(crate) fn leader(&self) -> Result<&Leader, RaftError> {
        match &self.role {
            Role::Leader(leader) if leader.transfer.is_none() => Ok(leader),
            Role::Leader(_) => Err(RaftError::TransferInProgress),
            _ => Err(RaftError::NotLeader(self.leader_node())),
        }
    }

    /// Appends `data` to the log and returns its position. The entry is committed when `next_committed` yields that
    /// position, and lost when `next_committed` yields another term at the same index.
    pub fn propose(&mut self, data: Arc<[u8]>) -> Result<LogPosition, RaftError> {
        self.leader()?;
        if data.len() > RAFT_ENTRY_BYTES_MAX {
            return Err(RaftError::TooLong);
        }
        self.try_append(EntryPayload::Data(data))
    }

    pub(crate) fn try_append(&mut self, payload: EntryPayload) -> Result<LogPosition, RaftError> {
        let term = self.term();
        let entry = RaftEntry { term, payload };
        // Limit the uncommitted entries. A later leader must append an entry of its own to commit them, which
        // it cannot do if the followers' memory is full.
        let bytes_max = RAFT_UNCOMMITTED_BYTES_MAX.min(self.settings.log_bytes_max / 4);
        if self.uncommitted_bytes() > bytes_max as u64 || !self.reserve(&entry) {
            self.counters.full += 1;
            return Err(RaftError::Full);
        }
        Ok(self.append(entry.payload))
    }

    /// Starts transferring leadership to `to`, or to the most up-to-date voter. The outcome shows in the node's status.
    pub fn transfer_leadership(
        &mut self,
        now: Instant,
        to: Option<NodeId>,
    ) -> Result<(), RaftError> {
        let leader = self.leader()?;
        let (_, members) = self.log.members();
        let fits =
            |member: Member| members.is_voter(member) && to.is_none_or(|to| to == member.node);
        let peers = leader.peers.iter().filter(|peer| fits(peer.member));
        let best = peers.max_by_key(|peer| (peer.matched, peer.acked_stamp));
        let best = best.ok_or(RaftError::NoSuccessor)?;
        if leader.is_unresponsive(best, self.timing) {
            return Err(RaftError::Unresponsive(best.member.node));
        }
        let to = best.member;
        let deadline = now + self.timing.quorum_timeout();
        if let Role::Leader(leader) = &mut self.role {
            leader.transfer = Some(LeaderTransfer {
                to,
                deadline,
                sent_stamp: 0,
            });
        }
        Ok(())
    }

    /// Aborts a transfer that has timed out.
    pub(crate) fn step_transfer(&mut self, now: Instant) {
        let is_member = self.log.members().1.is_voter(self.me);
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        if leader.transfer.take_if(|it| now >= it.deadline).is_none() {
            return;
        }

        if !is_member {
            self.step_down(now, ElectionReason::Removed);
        } else if self.has_unreadable_snapshot() {
            // Others take a leader that lasts as proof that the data is safe without their copies.
            self.step_down(now, ElectionReason::Transfer);
        }
    }

    /// Sends `TimeoutNow` once the successor has all entries, and again with each heartbeat.
    pub(crate) fn next_timeout_now(&mut self) -> Option<(Member, RaftMessageBody)> {
        let Role::Leader(leader) = &mut self.role else {
            return None;
        };
        let to = leader.transfer.as_ref()?.to;
        let is_complete = leader.peer(to)?.matched == self.log.last().index;
        let transfer = leader.transfer.as_mut()?;
        if !is_complete || transfer.sent_stamp == leader.stamp {
            return None;
        }
        transfer.sent_stamp = leader.stamp;
        leader.has_sent_timeout_now = true;
        Some((to, RaftMessageBody::TimeoutNow))
    }
}
