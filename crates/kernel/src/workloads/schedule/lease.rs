//! Who is alive: every report carries a random beat through the log.
//!
//! A node that finds its own beat in the log knows all plans before it, and has a lease that counts from when it *sent*
//! the beat. Others count from when they *saw* it, and wait longer. So clocks need not agree; they only must not differ
//! in speed by more than a fifth.

use super::state::{NodeNumber, Replica};
use alloc::collections::{BTreeMap, BTreeSet};
use rayos_base::time::{Duration, Instant};

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const LEASE: Duration = Duration::from_secs(2);
const GONE_AFTER: Duration = Duration::from_millis(2500);
/// After a time without a majority, all nodes look gone until they have had this long to report.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct NodeLeases {
    /// The last beat of each node, and when it was first seen.
    seen: BTreeMap<NodeNumber, (u64, Instant)>,
    sent: Option<(u64, Instant)>,
    /// When the last beat that came back was sent.
    renewed: Option<Instant>,
    /// Since when this node has had a lease without a gap.
    since: Option<Instant>,
}

/// What a node does about one of its replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaAction {
    Run,
    /// The plan may be outdated: what runs goes on, and nothing starts.
    Keep,
    /// It may finish its requests.
    Drain,
    Stop,
}

impl NodeLeases {
    pub const fn on_sent(&mut self, now: Instant, heartbeat: u64) {
        self.sent = Some((heartbeat, now));
    }

    /// The log has this beat of a node. The caller has read the plan at the same point of the log.
    pub fn on_seen(&mut self, now: Instant, node: NodeNumber, heartbeat: u64) {
        if self
            .seen
            .get(&node)
            .is_none_or(|(known, _)| *known != heartbeat)
        {
            self.seen.insert(node, (heartbeat, now));
        }
        if let Some((_, at)) = self.sent.take_if(|(own, _)| *own == heartbeat) {
            if !self.is_held(now) {
                self.since = Some(now);
            }
            self.renewed = Some(at);
        }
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

    /// Silence counts only up to this node's own last beat, so a node that lags behind the log accuses nobody.
    pub fn gone(&self) -> BTreeSet<NodeNumber> {
        let silent = self
            .seen
            .iter()
            .filter(|(_, (_, seen))| self.renewed >= Some(*seen + GONE_AFTER));
        silent.map(|(node, _)| *node).collect()
    }

    pub fn action(&self, now: Instant, replica: &Replica) -> ReplicaAction {
        match (replica.is_leaving(), self.is_held(now)) {
            (false, true) => ReplicaAction::Run,
            _ if replica.needs.is_exclusive => ReplicaAction::Stop,
            (false, false) => ReplicaAction::Keep,
            (true, _) => ReplicaAction::Drain,
        }
    }
}
