//! Tells a node that failed alone from one that went away with all others.
//!
//! After a power cut or a switch's reboot, the nodes return one by one, and the first ones form a majority. To them,
//! the remaining nodes look as dead as a node that has failed. The difference is that every node has lost contact with
//! the majority, whereas the survivors of a single failure still hear each other, even while they elect a leader.
//!
//! So a node that has booted, or has been cut off from the majority, *awaits* the nodes that it knew to be up before.
//! Waiting only delays a failover, so safety does not depend on it.

use super::lease::NodeLeases;
use super::state::NodeNumber;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};

/// How long a node is awaited, counting only the time with a majority. It covers slow firmware and a late DHCP server.
pub const AWAIT_TIMEOUT: Duration = Duration::from_secs(300);
/// A node that went silent earlier than this before an outage has failed by itself.
const TOGETHER_WITHIN: Duration = Duration::from_millis(2500);

/// What this node knows of the others at one moment.
#[derive(Default)]
pub struct Contact {
    /// The other members of the cluster.
    pub peers: SortedSet<NodeNumber>,
    /// The peers that answer.
    pub reachable: SortedSet<NodeNumber>,
    /// Whether this node and the reachable peers are a majority of the voters.
    pub has_majority: bool,
}

/// How far an awaited node has returned.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum ReturnStage {
    #[default]
    Away,
    /// The node has answered at this time, but may still be loading its store.
    Answered(Instant),
    /// This node has read the log up to a later heartbeat of its own at this time. Any heartbeat that appears from now
    /// on is not left over from before the outage.
    CaughtUp(Instant),
}

#[derive(Default)]
struct AwaitedNode {
    stage: ReturnStage,
    /// The time with a majority since the node went away or came back. Further answers do not reset it, or a node that
    /// answers but never reports would be awaited forever.
    waited: Duration,
}

#[derive(Default)]
pub struct OutageWatch {
    /// When each node last answered. A node that has never answered counts as reached at its first outage.
    reached_at: SortedMap<NodeNumber, Instant>,
    /// The time of the last step. `None` after a boot, and while this node is cut off.
    majority_at: Option<Instant>,
    awaited: SortedMap<NodeNumber, AwaitedNode>,
}

impl OutageWatch {
    pub fn step(&mut self, now: Instant, contact: &Contact, leases: &NodeLeases) {
        self.reached_at
            .extend(contact.reachable.iter().map(|node| (*node, now)));

        if !contact.has_majority || self.majority_at.is_none() {
            self.majority_at = contact.has_majority.then_some(now);
            for node in &contact.peers {
                let reached_at = *self.reached_at.entry(*node).or_insert(now);
                if now < reached_at + TOGETHER_WITHIN {
                    self.awaited.insert(*node, AwaitedNode::default());
                } else if let Some(awaited) = self.awaited.get_mut(node) {
                    awaited.stage = ReturnStage::Away;
                }
            }
        }

        let Some(last_step) = self.majority_at else {
            return;
        };
        self.majority_at = Some(now);

        self.awaited.retain(|node, awaited| {
            awaited.waited = awaited.waited.saturating_add(now.since(last_step));
            match awaited.stage {
                ReturnStage::Away if contact.reachable.contains(node) => {
                    awaited.stage = ReturnStage::Answered(now);
                    awaited.waited = Duration::ZERO;
                }
                ReturnStage::Answered(at) if leases.is_renewed_since(at) => {
                    awaited.stage = ReturnStage::CaughtUp(now);
                }
                ReturnStage::CaughtUp(at) if leases.has_reported_after(*node, at) => return false,
                _ => {}
            }
            awaited.waited < AWAIT_TIMEOUT && contact.peers.contains(node)
        });
    }

    /// The awaited nodes that have not reported to the scheduler since the outage.
    pub fn unreported_nodes(&self) -> impl Iterator<Item = NodeNumber> {
        self.awaited.keys().copied()
    }

    /// The awaited nodes that have not even answered. Storage waits only for these, because a cluster without services
    /// has no reports.
    pub fn silent_nodes(&self) -> impl Iterator<Item = NodeNumber> {
        let away = self
            .awaited
            .iter()
            .filter(|it| it.1.stage == ReturnStage::Away);
        away.map(|(node, _)| *node)
    }
}
