//! Cluster bootstrap, and automatic admission of nodes with empty disks.
//!
//! Nodes announce themselves to each other. Once `founders=` nodes have met, all with empty disks, the one with the
//! lowest ID bootstraps the cluster with all of them as voters. The leader adds every other node with an empty disk as
//! a learner, and promotes it once it has caught up. This includes a node that has lost its disk.
//!
//! Invariant: a node never bootstraps if it has seen an existing cluster or if one of the initial members is missing.

use super::message::NodeAnnouncement;
use alloc::vec::Vec;
use rayos_base::fixed;
use rayos_base::sort::IndirectSort;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{
    Member, MemberRole, MembershipChange, NodeId, RAFT_MEMBERS_MAX, RAFT_VOTERS_MAX, Raft,
    RaftError,
};

/// The interval between announcements of a node with an empty disk. Members use `MEMBER_PERIOD`.
const JOIN_PERIOD: Duration = Duration::from_millis(200);
/// Every empty node announces itself to all others. To bound that load, the announcement period is scaled by `peers /
/// BACKOFF_PEERS`.
const BACKOFF_PEERS: u64 = 4;
const MEMBER_PERIOD: Duration = Duration::from_secs(1);
/// A peer that is silent for this long is forgotten.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct ClusterBootstrap {
    /// Whether this node runs alone, without a cluster configuration.
    is_standalone: bool,
    /// Number of nodes that bootstrap the cluster; `None` if an operator does it.
    bootstrap_nodes: Option<u8>,
    quota: u64,
    known: fixed::Vec<KnownPeer, RAFT_MEMBERS_MAX>,
    due: Instant,
}

struct KnownPeer {
    node: NodeId,
    announcement: NodeAnnouncement,
    last_seen: Instant,
}

impl KnownPeer {
    const fn member(&self) -> Member {
        Member {
            node: self.node,
            identity: self.announcement.identity,
        }
    }
}

impl ClusterBootstrap {
    pub(super) const fn new(bootstrap_nodes: Option<u8>, is_standalone: bool, quota: u64) -> Self {
        Self {
            is_standalone,
            bootstrap_nodes,
            quota,
            known: fixed::Vec::new(),
            due: Instant::ZERO,
        }
    }

    pub(super) fn on_announcement(
        &mut self,
        now: Instant,
        node: NodeId,
        announcement: NodeAnnouncement,
    ) {
        let known = KnownPeer {
            node,
            announcement,
            last_seen: now,
        };
        match self.known.iter_mut().find(|known| known.node == node) {
            Some(slot) => *slot = known,
            // If the table is full, a later announcement adds the peer.
            None => drop(self.known.push(known)),
        }
    }

    pub(super) const fn set_own_quota(&mut self, quota: u64) {
        self.quota = quota;
    }

    /// Returns the smallest data quota among this node and its known peers.
    pub(super) fn quota(&self) -> u64 {
        let others = self.known.iter().map(|known| known.announcement.quota);
        others.fold(self.quota, u64::min)
    }

    /// Bootstraps the cluster or adds members, if either is due. Returns whether this node should announce itself.
    ///
    /// A node with an empty disk announces itself to all nodes, and a member only to the leader.
    pub(super) fn step(&mut self, now: Instant, raft: &mut Raft) -> bool {
        if now < self.due {
            return false;
        }
        self.due = if self.is_standalone {
            Instant::FAR_FUTURE
        } else if raft.is_log_empty() {
            now + self.join_period()
        } else {
            now.next_multiple(MEMBER_PERIOD)
        };
        self.known
            .retain(|known| now.since(known.last_seen) < PEER_TIMEOUT);
        if self.should_bootstrap(raft) {
            let others = self.known.iter().map(KnownPeer::member);
            let mut members = others.chain([raft.local_member()]).collect::<Vec<_>>();
            members.sort_indirect_by_key(|member| member.node);
            // After a failure, the next round tries again.
            let _ = raft.bootstrap(&members);
        }
        self.add_members(raft);
        true
    }

    fn join_period(&self) -> Duration {
        let factor = (self.known.len() as u64 / BACKOFF_PEERS).max(1);
        Duration::from_nanos(JOIN_PERIOD.as_nanos() * factor)
    }

    pub(super) fn announcement(&self, raft: &Raft) -> NodeAnnouncement {
        NodeAnnouncement {
            identity: raft.local_member().identity,
            is_empty: raft.is_log_empty(),
            quota: self.quota,
        }
    }

    pub(super) const fn next_deadline(&self) -> Instant {
        self.due
    }

    fn should_bootstrap(&self, raft: &Raft) -> bool {
        let is_complete = self.bootstrap_nodes == u8::try_from(self.known.len() + 1).ok();
        let me = raft.local_member().node;
        let is_first = |known: &KnownPeer| known.announcement.is_empty && known.node > me;
        raft.is_log_empty() && is_complete && self.known.iter().all(is_first)
    }

    /// Adds nodes with empty disks as learners, and promotes learners to voters. This has an effect only on the leader.
    /// Rejected changes are retried in the next step.
    fn add_members(&self, raft: &mut Raft) {
        let current = raft.membership().member_configs();
        let empty = self.known.iter().filter(|it| it.announcement.is_empty);
        let members = empty.map(KnownPeer::member);
        let unknown = members.filter(|member| current.iter().all(|it| it.member != *member));
        let changes = unknown.map(MembershipChange::Add).collect::<Vec<_>>();
        if !changes.is_empty() {
            let _: Result<_, RaftError> = raft.change_membership(&changes);
            return;
        }
        let learners = current.iter().filter(|it| it.role == MemberRole::Learner);
        let mut learners = learners.map(|it| it.member.node).collect::<Vec<_>>();
        learners.truncate(RAFT_VOTERS_MAX.saturating_sub(raft.membership().voters().count()));
        // If a learner lags behind, retry without that learner, so that the others are promoted without delay.
        while !learners.is_empty() {
            let changes = learners.iter().copied().map(MembershipChange::Promote);
            let Err(RaftError::Lagging(behind)) =
                raft.change_membership(&changes.collect::<Vec<_>>())
            else {
                break;
            };
            learners.retain(|node| *node != behind);
        }
    }
}
