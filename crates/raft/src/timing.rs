//! How patient a node is: as its network needs it.
//!
//! Each node goes by its own measurements. That is safe, because what others rely on is the same
//! everywhere: how often a leader gives signs of life, and how long a voter that heard one votes
//! for nobody else at least.

use crate::config::RaftConfig;
use crate::node::Raft;
use crate::{Member, NodeId, quorum};
use rayos_base::prng::Prng;
use rayos_base::time::Duration;

/// A dead leader must not be missed for longer than clients wait for the next one.
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// An election takes some round trips, and whoever asks for votes waits at least one for answers.
const ROUND_TRIPS: u64 = 6;

#[derive(Clone, Copy, Debug)]
pub struct RaftTiming {
    /// The shortest time-out that any node has.
    timeout_min: Duration,
    /// The node's own one.
    timeout: Duration,
}

impl RaftTiming {
    pub const fn of(settings: &RaftConfig) -> Self {
        let timeout_min = settings.election_timeout;
        Self {
            timeout_min,
            timeout: timeout_min,
        }
    }

    /// A leader gives signs of life so often that two may be lost.
    pub const fn heartbeat_interval(&self) -> Duration {
        Duration::from_nanos(self.timeout_min.as_nanos() / 3)
    }

    /// How long a voter that heard a leader votes for nobody else.
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Different for each node, so that usually one is first.
    pub fn random_timeout(&self, prng: &mut Prng) -> Duration {
        let timeout = self.timeout.as_nanos();
        Duration::from_nanos(timeout + prng.below(timeout))
    }

    /// To ask who would vote takes a round trip and no write, so it is soon tried again; who
    /// would vote for another gives it so much time.
    pub fn retry_delay(&self, prng: &mut Prng) -> Duration {
        let min = self.timeout.as_nanos() / ROUND_TRIPS;
        Duration::from_nanos(min + prng.below(min))
    }

    /// A leader that no majority has answered for so long steps down.
    pub const fn quorum_timeout(&self) -> Duration {
        self.timeout.plus(self.timeout)
    }
}

impl Raft {
    /// Takes how long messages to each node and back take now; `None` for one that is not there.
    pub fn update_timeout(&mut self, round_trip: impl Fn(NodeId) -> Option<Duration>) {
        let (_, members) = self.log.members();
        // The highest value that a majority reaches is that of the shortest time.
        let inverted = |member: Member| match member == self.me {
            true => u64::MAX,
            false => round_trip(member.node).map_or(0, |span| u64::MAX - span.as_nanos()),
        };
        let needed = match quorum::agreed(members, inverted) {
            // Without a majority there is nothing to measure, and nobody to elect.
            0 => self.timing.timeout.as_nanos(),
            inverted => (u64::MAX - inverted).saturating_mul(ROUND_TRIPS),
        };
        let needed = Duration::from_nanos(needed).min(TIMEOUT_MAX);
        self.timing.timeout = needed.max(self.timing.timeout_min);
    }
}
