//! Leases, which tell the scheduler which nodes are alive.
//!
//! Every report carries a random heartbeat through the log. A node that finds its own heartbeat in the log has seen all
//! earlier plans, and holds a lease from the time when it *sent* the heartbeat. The other nodes time that lease from
//! when they *saw* the heartbeat, and wait longer. Clocks therefore need not agree, as long as their rates differ by at
//! most a fifth.

use super::state::{Binding, NodeNumber, Replica};
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const LEASE: Duration = Duration::from_secs(2);
const GONE_AFTER: Duration = Duration::from_millis(2500);
/// A node that has been silent for this long is not just rebooting.
const LONG_GONE_AFTER: Duration = Duration::from_secs(5 * 60);
/// How long planning waits after quorum is regained. Until the nodes report again, they all appear gone.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct NodeLeases {
    /// The last heartbeat of each node, and when it was first seen.
    seen: SortedMap<NodeNumber, Heartbeat>,
    sent: Option<Heartbeat>,
    /// When the lease was last renewed. When one of this node's heartbeats appears in the log, this is set to the time
    /// at which that heartbeat was sent.
    renewed: Option<Instant>,
    /// Start of this node's current uninterrupted lease.
    since: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Heartbeat {
    value: u64,
    at: Instant,
}

/// The action that a node takes for one of its replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaAction {
    Run,
    /// The plan may be outdated: running replicas continue, and none starts.
    Keep,
    /// The replica may start elsewhere, so it must not act. It resumes if the next action is `Run`, and is killed if
    /// the next action is `Stop`.
    Fence,
    /// The replica may finish its requests.
    Drain,
    /// The replica does not run, but keeps its container with its output.
    Suspend,
    Stop,
}

impl NodeLeases {
    pub const fn on_heartbeat_sent(&mut self, now: Instant, heartbeat: u64) {
        self.sent = Some(Heartbeat {
            value: heartbeat,
            at: now,
        });
    }

    /// Records a heartbeat found in the log. The caller must have read the plan at the same log position.
    pub fn on_heartbeat_seen(&mut self, now: Instant, node: NodeNumber, heartbeat: u64) {
        let known = self.seen.get(&node);
        if known.is_none_or(|known| known.value != heartbeat) {
            let seen = Heartbeat {
                value: heartbeat,
                at: now,
            };
            self.seen.insert(node, seen);
        }
        if let Some(sent) = self.sent
            && sent.value == heartbeat
        {
            self.sent = None;
            if !self.is_held(now) {
                self.since = Some(now);
            }
            self.renewed = Some(sent.at);
        }
    }

    /// Renews the lease without a heartbeat, and returns whether it did.
    ///
    /// `node` must have been the cluster's only member since it sent its last heartbeat. A node that joins then sees
    /// that heartbeat after `now`, and so waits for longer than the lease lasts.
    pub fn maybe_renew_alone(&mut self, now: Instant, node: NodeNumber) -> bool {
        if self.sent.is_some() || !self.is_held(now) {
            return false;
        }
        let Some(own) = self.seen.get_mut(&node) else {
            return false;
        };
        own.at = now;
        self.renewed = Some(now);
        true
    }

    pub fn expiry(&self) -> Option<Instant> {
        self.renewed.map(|at| at + LEASE)
    }

    pub fn is_held(&self, now: Instant) -> bool {
        self.expiry().is_some_and(|end| now < end)
    }

    pub fn may_plan(&self, now: Instant) -> bool {
        self.is_held(now) && self.since.is_some_and(|since| now >= since + GRACE_PERIOD)
    }

    /// Returns the nodes whose leases have expired. Expiry is judged at the time of this node's own last heartbeat, so
    /// a node that lags behind the log never declares another node gone.
    pub fn expired_nodes(&self) -> SortedSet<NodeNumber> {
        self.nodes_silent_for(GONE_AFTER)
    }

    pub(crate) fn long_expired_nodes(&self) -> SortedSet<NodeNumber> {
        self.nodes_silent_for(LONG_GONE_AFTER)
    }

    fn nodes_silent_for(&self, duration: Duration) -> SortedSet<NodeNumber> {
        let Some(renewed) = self.renewed else {
            return SortedSet::new();
        };
        let silent = self
            .seen
            .iter()
            .filter(|(_, seen)| renewed >= seen.at + duration);
        silent.map(|(node, _)| *node).collect()
    }

    /// Whether a heartbeat that this node has sent at or after `at` is in the log.
    pub(crate) fn is_renewed_since(&self, at: Instant) -> bool {
        self.renewed.is_some_and(|sent| sent >= at)
    }

    pub(crate) fn has_reported_after(&self, node: NodeNumber, at: Instant) -> bool {
        self.seen.get(&node).is_some_and(|seen| seen.at > at)
    }

    /// Returns the nodes that have not reported since this node's current lease began.
    pub(crate) fn unconfirmed_nodes(&self) -> SortedSet<NodeNumber> {
        let is_old = |seen: &Heartbeat| self.since.is_none_or(|since| seen.at <= since);
        let old = self.seen.iter().filter(|(_, seen)| is_old(seen));
        old.map(|(node, _)| *node).collect()
    }

    pub fn action_for(&self, now: Instant, replica: &Replica) -> ReplicaAction {
        let is_bound = replica.needs.binding == Binding::Node;
        if !replica.is_leaving() && (is_bound || self.is_held(now)) {
            ReplicaAction::Run
        } else if is_bound {
            ReplicaAction::Suspend
        } else if replica.needs.is_exclusive {
            // A leaving replica never resumes, and a migration would carry a paused replica to another node.
            if replica.is_leaving() || replica.migration.is_some() {
                ReplicaAction::Stop
            } else {
                ReplicaAction::Fence
            }
        } else if replica.is_leaving() {
            ReplicaAction::Drain
        } else {
            ReplicaAction::Keep
        }
    }
}
