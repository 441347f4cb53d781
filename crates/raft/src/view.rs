//! What can be seen of a node: its state, its peers, and past elections.

use crate::machine::{Raft, Role};
use crate::membership::Membership;
use crate::progress::Flow;
use crate::{Index, Member, NodeId, Position, RAFT_ELECTIONS_SHOWN, Term};
use rayos_base::fixed::Ring;
use rayos_base::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct View {
    pub me: Member,
    pub role: RoleView,
    pub term: Term,
    pub leader: Option<NodeId>,
    pub last: Position,
    /// The last entry on the disk with all before it.
    pub stored: Index,
    pub commit: Index,
    pub applied: Index,
    /// Memory of the log.
    pub entries: usize,
    pub bytes: u64,
    pub snapshot: Option<SnapshotView>,
    /// One that is being written or received: parts that are done, and all.
    pub snapshot_under_way: Option<(u32, u32)>,
    pub counters: Counters,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleView {
    /// Belongs to the cluster no more.
    Removed,
    Learner,
    Follower,
    Candidate,
    Leader,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotView {
    pub at: Position,
    pub bytes: usize,
    /// When it was complete, and how long that took; `None` if that was before this boot.
    pub finished: Option<(Instant, Duration)>,
}

/// How a leader sees another member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerView {
    pub member: Member,
    pub flow: FlowView,
    pub matched: Index,
    pub next: Index,
    pub messages_in_flight: usize,
    pub bytes_in_flight: u64,
    pub round_trip: Option<Duration>,
    /// When the newest sign of life that it has answered was sent.
    pub heard: Option<Instant>,
    /// The identity of an empty disk that answers instead.
    pub stranger: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlowView {
    Probe,
    Stream,
    /// Parts that it has, and all.
    Snapshot(u32, u32),
}

counters! {
    /// What went wrong, and how often.
    #[derive(Copy)]
    pub struct Counters: "raft" {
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
    pub reason: Reason,
    pub began: Instant,
    /// From the first sign that a leader was missing until one was known.
    pub took: Duration,
}

/// Why there was an election, as far as this node knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// The leader was not heard any more.
    Silence,
    /// Another node asked for a vote.
    Asked,
    Handover,
    /// This node led, and no majority answered.
    NoMajority,
    /// This node led, and was removed.
    Removed,
    /// A later leader was heard before anything was missing.
    Surprise,
}

#[derive(Default)]
pub struct Elections {
    unrest: Option<(Instant, Reason)>,
    pub ended: Ring<Election, RAFT_ELECTIONS_SHOWN>,
}

impl Elections {
    pub fn begin(&mut self, now: Instant, reason: Reason) {
        self.unrest.get_or_insert((now, reason));
    }

    /// A leader was heard: an election is over, or there was none.
    pub fn end(&mut self, now: Instant, term: Term, leader: NodeId) {
        let (began, reason) = self.unrest.take().unwrap_or((now, Reason::Surprise));
        if self
            .ended
            .newest()
            .is_some_and(|newest| newest.term == term)
        {
            return;
        }
        let took = now.since(began);
        self.ended.push(Election {
            term,
            leader,
            reason,
            began,
            took,
        });
    }
}

impl Raft {
    pub fn view(&self) -> View {
        let role = match &self.role {
            Role::Leader(_) => RoleView::Leader,
            Role::Candidate(_) => RoleView::Candidate,
            Role::Follower(_) if self.is_removed => RoleView::Removed,
            Role::Follower(_) if self.members().is_voter(self.me) => RoleView::Follower,
            Role::Follower(_) => RoleView::Learner,
        };
        let saving = self.snapshots.saving.as_ref();
        let saving = saving.map(|it| (it.chunks_written, it.snapshot.chunks.len() as u32));
        let receiving = self.snapshots.receiving.as_ref();
        let receiving = receiving.map(|it| (it.snapshot().chunks.len() as u32, it.count));
        let latest = self.snapshots.latest.as_ref();
        View {
            me: self.me,
            role,
            term: self.term(),
            leader: self.leader_node(),
            last: self.window.last(),
            stored: self.window.stored(self.durable).map_or(0, |it| it.get()),
            commit: self.commit,
            applied: self.applied,
            entries: self.window.len(),
            bytes: self.window.bytes(),
            snapshot: latest.map(|snapshot| SnapshotView {
                at: snapshot.at,
                bytes: snapshot.bytes(),
                finished: self.snapshots.finished,
            }),
            snapshot_under_way: saving.or(receiving),
            counters: self.counters,
        }
    }

    /// Is that entry in the log, as far as memory holds it?
    pub fn has(&self, at: Position) -> bool {
        self.window.position_at(at.index) == Some(at)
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
        self.window.members().1
    }

    /// Only a leader knows how far the others are.
    pub fn peers(&self) -> impl Iterator<Item = PeerView> {
        let peers = match &self.role {
            Role::Leader(leader) => leader.peers.as_slice(),
            _ => &[],
        };
        peers.iter().map(|peer| PeerView {
            member: peer.member,
            flow: match &peer.flow {
                Flow::Probe { .. } => FlowView::Probe,
                Flow::Stream => FlowView::Stream,
                Flow::Snapshot(transfer) => FlowView::Snapshot(transfer.next, transfer.chunks()),
            },
            matched: peer.matched,
            next: peer.next,
            messages_in_flight: peer.messages_in_flight(),
            bytes_in_flight: self.window.bytes_between(peer.matched, peer.next - 1),
            round_trip: peer.round_trip,
            heard: (peer.heard > 0).then(|| Instant::from_nanos(peer.heard)),
            stranger: peer.stranger,
        })
    }

    /// The latest elections, oldest first.
    pub const fn elections(&self) -> &Ring<Election, RAFT_ELECTIONS_SHOWN> {
        &self.elections.ended
    }
}
