//! How patient a node is: as its network needs it.
//!
//! Each node goes by its own measurements. That is safe, because what others rely on is the same
//! everywhere: how often a leader gives signs of life, and how long a voter that heard one votes
//! for nobody else at least.

use crate::machine::Raft;
use crate::settings::Settings;
use crate::{Member, NodeId, quorum};
use rayos_base::prng::Prng;
use rayos_base::time::Duration;

/// A dead leader must not be missed for longer than clients wait for the next one.
const TIMEOUT_MAX: Duration = Duration::from_secs(3);
/// An election takes some round trips, and whoever asks for votes waits at least one for answers.
const ROUND_TRIPS: u64 = 6;

#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// The shortest time-out that any node has.
    least: Duration,
    /// The node's own one.
    timeout: Duration,
}

impl Pace {
    pub const fn of(settings: &Settings) -> Self {
        let least = settings.election_timeout;
        Self {
            least,
            timeout: least,
        }
    }

    /// A leader gives signs of life so often that two may be lost.
    pub const fn heartbeat(&self) -> Duration {
        Duration::from_nanos(self.least.as_nanos() / 3)
    }

    /// How long a voter that heard a leader votes for nobody else.
    pub const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Different for each node, so that usually one is first.
    pub fn patience(&self, prng: &mut Prng) -> Duration {
        let timeout = self.timeout.as_nanos();
        Duration::from_nanos(timeout + prng.below(timeout))
    }

    /// To ask who would vote takes a round trip and no write, so it is soon tried again; who
    /// would vote for another gives it so much time.
    pub fn retry(&self, prng: &mut Prng) -> Duration {
        let least = self.timeout.as_nanos() / ROUND_TRIPS;
        Duration::from_nanos(least + prng.below(least))
    }

    /// A leader that no majority has answered for so long steps down.
    pub const fn quorum_timeout(&self) -> Duration {
        self.timeout.plus(self.timeout)
    }
}

impl Raft {
    /// Takes how long messages to each node and back take now; `None` for one that is not there.
    pub fn measure(&mut self, round_trip: impl Fn(NodeId) -> Option<Duration>) {
        let (_, members) = self.window.members();
        // The highest value that a majority reaches is that of the shortest time.
        let haste = |member: Member| match member == self.me {
            true => u64::MAX,
            false => round_trip(member.node).map_or(0, |span| u64::MAX - span.as_nanos()),
        };
        let needed = match quorum::agreed(members, haste) {
            // Without a majority there is nothing to measure, and nobody to elect.
            0 => self.pace.timeout.as_nanos(),
            haste => (u64::MAX - haste).saturating_mul(ROUND_TRIPS),
        };
        let needed = Duration::from_nanos(needed).min(TIMEOUT_MAX);
        self.pace.timeout = needed.max(self.pace.least);
    }
}
