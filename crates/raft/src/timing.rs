//! Timeouts that adapt to the measured round-trip times.
//!
//! Each node uses its own measurements. This is safe because the values that others rely on are the same everywhere:
//! the heartbeat interval, and the minimum time after a heartbeat during which a voter rejects other candidates.

use crate::config::RaftConfig;
use crate::node::Raft;
use crate::{Member, NodeId, quorum};
use rayos_base::prng::Prng;
use rayos_base::time::Duration;

/// Detecting a dead leader must not take longer than clients wait for a new one.
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// Round trips per timeout: an election takes several, and a candidate waits at least one.
const ROUND_TRIPS: u64 = 6;

#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftTiming {
    /// Lower bound of every node's timeout.
    timeout_min: Duration,
    /// This node's current timeout.
    timeout: Duration,
}

impl RaftTiming {
    pub(crate) const fn of(settings: &RaftConfig) -> Self {
        let timeout_min = settings.election_timeout;
        Self {
            timeout_min,
            timeout: timeout_min,
        }
    }

    /// The heartbeat interval; short enough that two heartbeats may be lost.
    pub(crate) const fn heartbeat_interval(&self) -> Duration {
        Duration::from_nanos(self.timeout_min.as_nanos() / 3)
    }

    /// How long a voter rejects other candidates after contact with the leader.
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// A randomised election timeout, so that one node usually times out first.
    pub(crate) fn random_timeout(&self, prng: &mut Prng) -> Duration {
        let timeout = self.timeout.as_nanos();
        Duration::from_nanos(timeout + prng.below(timeout))
    }

    /// Delay before a pre-vote is retried; short, as it takes one round trip and no write. A node that grants a
    /// pre-vote defers its own campaign by as much.
    pub(crate) fn retry_delay(&self, prng: &mut Prng) -> Duration {
        let min = self.timeout.as_nanos() / ROUND_TRIPS;
        Duration::from_nanos(min + prng.below(min))
    }

    /// A leader steps down after this long without a response from a majority.
    pub(crate) const fn quorum_timeout(&self) -> Duration {
        self.timeout.plus(self.timeout)
    }
}

impl Raft {
    /// Adapts the timeout to the current round-trip times; `None` marks an unreachable node.
    pub fn update_timeout(&mut self, round_trip: impl Fn(NodeId) -> Option<Duration>) {
        let (_, members) = self.log.members();
        // Invert the times: `quorum::agreed` finds the highest value, and the shortest is needed.
        let inverted = |member: Member| match member == self.me {
            true => u64::MAX,
            false => round_trip(member.node).map_or(0, |span| u64::MAX - span.as_nanos()),
        };
        let needed = match quorum::agreed(members, inverted) {
            // No majority is reachable, so no election can succeed; keep the timeout.
            0 => self.timing.timeout.as_nanos(),
            inverted => (u64::MAX - inverted).saturating_mul(ROUND_TRIPS),
        };
        let needed = Duration::from_nanos(needed).min(TIMEOUT_MAX);
        self.timing.timeout = needed.max(self.timing.timeout_min);
    }
}
