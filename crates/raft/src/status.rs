//! What can be seen of a node: its state, its peers, and past elections.

use crate::membership::Membership;
use crate::node::{Raft, Role};
use crate::progress::ProgressState;
use crate::{Index, LogPosition, Member, NodeId, RAFT_ELECTIONS_SHOWN, Term};
use rayos_base::fixed::Ring;
use rayos_base::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RaftStatus {
    pub me: Member,
    pub role: RaftRole,
    pub term: Term,
    pub leader: Option<NodeId>,
    pub last: LogPosition,
    /// The last entry on the disk with all before it.
    pub stored: Index,
    pub commit: Index,
    pub applied: Index,
    /// Memory of the log.
    pub entries: usize,
    pub bytes: u64,
    pub snapshot: Option<RaftSnapshotStatus>,
    /// One that is being written or received: parts that are done, and all.
    pub snapshot_progress: Option<(u32, u32)>,
    pub counters: RaftCounters,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RaftRole {
    /// Belongs to the cluster no more.
    Removed,
    Learner,
    Follower,
    Candidate,
    Leader,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RaftSnapshotStatus {
    pub at: LogPosition,
    pub bytes: usize,
    /// When it was complete, and how long that took; `None` if that was before this boot.
    pub finished: Option<(Instant, Duration)>,
}

/// How a leader sees another member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RaftPeerStatus {
    pub member: Member,
    pub state: ReplicationState,
    pub matched: Index,
    pub next: Index,
    pub messages_in_flight: usize,
    pub bytes_in_flight: u64,
    pub round_trip: Option<Duration>,
    /// When the newest sign of life that it has answered was sent.
    pub last_ack: Option<Instant>,
    /// The identity of an empty disk that answers instead.
    pub new_identity: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicationState {
    Probe,
    Replicate,
    /// Parts that it has, and all.
    Snapshot(u32, u32),
}

counters! {
    /// What went wrong, and how often.
    #[derive(Copy)]
    pub struct RaftCounters: "raft" {
        /// Raft messages that could not be read.
        unreadable,
        /// Raft messages for another identity of this node.
        misdirected,
        /// Raft messages that no correct node sends.
        violations,
        /// Entries and snapshots that found no memory.
        full,
        /// Raft replies that were dropped.
        replies_dropped,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Election {
    pub term: Term,
    pub leader: NodeId,
    pub reason: ElectionReason,
    pub started_at: Instant,
    /// From the first sign that a leader was missing until one was known.
    pub duration: Duration,
}

/// Why there was an election, as far as this node knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ElectionReason {
    /// The leader was not heard any more.
    Timeout,
    /// Another node asked for a vote.
    VoteRequested,
    Transfer,
    /// This node led, and no majority answered.
    NoMajority,
    /// This node led, and was removed.
    Removed,
    /// A later leader was heard before anything was missing.
    Unnoticed,
}

#[derive(Default)]
pub struct ElectionHistory {
    ongoing: Option<(Instant, ElectionReason)>,
    pub ended: Ring<Election, RAFT_ELECTIONS_SHOWN>,
}

impl ElectionHistory {
    pub fn begin(&mut self, now: Instant, reason: ElectionReason) {
        self.ongoing.get_or_insert((now, reason));
    }

    /// A leader was heard: an election is over, or there was none.
    pub fn end(&mut self, now: Instant, term: Term, leader: NodeId) {
        let (started_at, reason) = self
            .ongoing
            .take()
            .unwrap_or((now, ElectionReason::Unnoticed));
        if self
            .ended
            .newest()
            .is_some_and(|newest| newest.term == term)
        {
            return;
        }
        let duration = now.since(started_at);
        self.ended.push(Election {
            term,
            leader,
            reason,
            started_at,
            duration,
        });
    }
}

impl Raft {
    pub fn status(&self) -> RaftStatus {
        let role = match &self.role {
            Role::Leader(_) => RaftRole::Leader,
            Role::Candidate(_) => RaftRole::Candidate,
            Role::Follower(_) if self.is_removed => RaftRole::Removed,
            Role::Follower(_) if self.members().is_voter(self.me) => RaftRole::Follower,
            Role::Follower(_) => RaftRole::Learner,
        };
        let saving = self.snapshots.saving.as_ref();
        let saving = saving.map(|it| (it.chunks_written, it.snapshot.chunks.len() as u32));
        let receiving = self.snapshots.receiving.as_ref();
        let receiving = receiving.map(|it| (it.snapshot().chunks.len() as u32, it.count));
        let latest = self.snapshots.latest.as_ref();
        RaftStatus {
            me: self.me,
            role,
            term: self.term(),
            leader: self.leader_node(),
            last: self.log.last(),
            stored: self.log.stored(self.durable).map_or(0, |it| it.get()),
            commit: self.commit,
            applied: self.applied,
            entries: self.log.len(),
            bytes: self.log.bytes(),
            snapshot: latest.map(|snapshot| RaftSnapshotStatus {
                at: snapshot.at,
                bytes: snapshot.bytes(),
                finished: self.snapshots.finished,
            }),
            snapshot_progress: saving.or(receiving),
            counters: self.counters,
        }
    }

    /// Is that entry in the log, as far as memory holds it?
    pub fn has_entry(&self, at: LogPosition) -> bool {
        self.log.position_at(at.index) == Some(at)
    }

    pub fn leader_node(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(_) => Some(self.me.node),
            Role::Follower(follower) => Some(follower.leader?.node),
            Role::Candidate(_) => None,
        }
    }

    /// The members in force.
    pub fn members(&self) -> &Membership {
        self.log.members().1
    }

    /// Only a leader knows how far the others are.
    pub fn peers(&self) -> impl Iterator<Item = RaftPeerStatus> {
        let peers = match &self.role {
            Role::Leader(leader) => leader.peers.as_slice(),
            _ => &[],
        };
        peers.iter().map(|peer| RaftPeerStatus {
            member: peer.member,
            state: match &peer.state {
                ProgressState::Probe { .. } => ReplicationState::Probe,
                ProgressState::Replicate => ReplicationState::Replicate,
                ProgressState::Snapshot(transfer) => {
                    ReplicationState::Snapshot(transfer.next, transfer.chunks())
                }
            },
            matched: peer.matched,
            next: peer.next,
            messages_in_flight: peer.messages_in_flight(),
            bytes_in_flight: self.log.bytes_between(peer.matched, peer.next - 1),
            round_trip: peer.round_trip,
            last_ack: (peer.acked_stamp > 0).then(|| Instant::from_nanos(peer.acked_stamp)),
            new_identity: peer.new_identity,
        })
    }

    /// The latest elections, oldest first.
    pub const fn elections(&self) -> &Ring<Election, RAFT_ELECTIONS_SHOWN> {
        &self.elections.ended
    }
}
