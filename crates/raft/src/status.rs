//! Status of a node, its peers and past elections.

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
    /// Last index of the log's durable prefix.
    pub stored: Index,
    pub commit: Index,
    pub applied: Index,
    pub bytes: u64,
    pub snapshot: Option<RaftSnapshotStatus>,
    /// The number of completed chunks and the total number of chunks, while a snapshot is being saved or received.
    pub snapshot_progress: Option<(u32, u32)>,
    pub counters: RaftCounters,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum RaftRole {
        /// No longer a member of the cluster.
        Removed => "removed",
        Learner => "learner",
        Follower => "follower",
        Candidate => "candidate",
        Leader => "leader",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RaftSnapshotStatus {
    pub at: LogPosition,
    pub bytes: u64,
    /// When the snapshot was completed and how long it took, or `None` if an earlier boot wrote it.
    pub finished: Option<(Instant, Duration)>,
}

/// The leader's view of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RaftPeerStatus {
    pub member: Member,
    pub state: ReplicationState,
    pub matched: Index,
    pub next: Index,
    pub messages_in_flight: usize,
    pub bytes_in_flight: u64,
    pub round_trip: Option<Duration>,
    /// Send time of the latest heartbeat that the peer acknowledged.
    pub last_ack: Option<Instant>,
    /// The identity of the peer's new disk, if the peer has lost its old disk.
    pub new_identity: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicationState {
    Probe,
    Replicate,
    /// The peer is receiving a snapshot. Holds the number of chunks received and the total number.
    Snapshot(u32, u32),
}

counters! {
    /// Error counters of a Raft node.
    #[derive(Copy)]
    pub struct RaftCounters: "raft" {
        /// Raft messages that could not be parsed.
        unreadable,
        /// Raft messages addressed to a disk identity that this node does not have.
        misdirected,
        /// Raft messages that violate the protocol.
        violations,
        /// Entries and snapshots rejected for lack of memory.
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
    /// The time between noticing that the leader was gone and learning of a new leader.
    pub duration: Duration,
}

named_enum! {
    /// Why there was an election, as far as this node knows.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ElectionReason {
        /// Contact with the leader timed out.
        Timeout => "no heartbeat from a leader",
        /// Another node requested a vote.
        VoteRequested => "another node asked for a vote",
        Transfer => "leadership was transferred",
        /// This node was the leader and lost contact with the majority.
        NoMajority => "the leader lost its quorum",
        /// This node was the leader and was removed.
        Removed => "the leader was removed",
        /// A new leader appeared before this node noticed an election.
        Unnoticed => "found a leader with a higher term",
    }
}

#[derive(Default)]
pub(crate) struct ElectionHistory {
    ongoing: Option<(Instant, ElectionReason)>,
    pub ended: Ring<Election, RAFT_ELECTIONS_SHOWN>,
}

impl ElectionHistory {
    pub(crate) fn begin(&mut self, now: Instant, reason: ElectionReason) {
        self.ongoing.get_or_insert((now, reason));
    }

    /// Notes contact with a leader, and records the election if the term is new.
    pub(crate) fn end(&mut self, now: Instant, term: Term, leader: NodeId) {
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
            Role::Follower(_) if self.membership().is_voter(self.me) => RaftRole::Follower,
            Role::Follower(_) => RaftRole::Learner,
        };

        let saving = self.snapshots.saving.as_ref();
        let saving = saving.map(|it| (it.chunks_written, it.snapshot.chunks));
        let receiving = self.snapshots.receiving.as_ref();
        let receiving = receiving.map(|it| (it.builder.snapshot.chunks, it.count));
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
            bytes: self.log.bytes(),
            snapshot: latest.map(|snapshot| RaftSnapshotStatus {
                at: snapshot.at,
                bytes: snapshot.bytes,
                finished: self.snapshots.finished,
            }),
            snapshot_progress: saving.or(receiving),
            counters: self.counters,
        }
    }

    /// Whether the in-memory log contains the entry.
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

    /// The membership in effect.
    pub fn membership(&self) -> &Membership {
        self.log.members().1
    }

    /// Progress of each peer; empty unless this node is the leader.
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
                    ReplicationState::Snapshot(transfer.acked, transfer.chunks())
                }
            },
            matched: peer.matched,
            next: peer.next,
            messages_in_flight: peer.in_flight.len(),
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
