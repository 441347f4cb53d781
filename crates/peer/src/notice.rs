//! What the log should tell of other nodes.

use crate::CLUSTER_PEERS_MAX;
use crate::datagram::{Refusal, VERSION};
use core::fmt;
use rayos_base::fixed::{Queue, Ring};
use rayos_base::log::Level;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// The same trouble with the same node is told again after that time.
const AGAIN_AFTER: Duration = Duration::from_secs(60);
/// Refusals that are logged within that time; anybody can cause them.
const REFUSALS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Notice {
    pub node: u8,
    pub address: Endpoint,
    pub event: Event,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    Joined,
    Gone,
    /// No messages can pass, for this reason.
    Refused(Refusal),
}

/// What was not told yet, and which troubles were not long ago.
#[derive(Default)]
pub struct Notices {
    news: Queue<Notice, { 2 * CLUSTER_PEERS_MAX }>,
    told: Ring<(Instant, u8, Refusal), REFUSALS_MAX>,
}

impl Notices {
    pub fn add(&mut self, now: Instant, notice: Notice) {
        if let Event::Refused(reason) = notice.event {
            let recent = || {
                self.told
                    .iter()
                    .filter(|(at, ..)| now.since(*at) < AGAIN_AFTER)
            };
            let is_known =
                recent().any(|(_, node, known)| (*node, *known) == (notice.node, reason));
            if is_known || recent().count() == REFUSALS_MAX {
                return;
            }
            self.told.push((now, notice.node, reason));
        }
        // They are taken in every tick; what is too much for that, `cluster peers` shows.
        let _ = self.news.push(notice);
    }

    pub fn take(&mut self) -> Option<Notice> {
        self.news.pop()
    }
}

impl Notice {
    pub const fn level(&self) -> Level {
        match self.event {
            Event::Joined => Level::Info,
            Event::Gone | Event::Refused(_) => Level::Warn,
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, address) = (self.node, self.address.address);
        match self.event {
            Event::Joined => write!(f, "node {node} at {address} has joined"),
            Event::Gone => write!(f, "node {node} at {address} does not answer any more"),
            Event::Refused(Refusal::OtherKey) => {
                write!(f, "node {node} at {address} has another cluster-key")
            }
            Event::Refused(Refusal::OtherVersion) => write!(
                f,
                "node {node} at {address} does not speak version {VERSION} of the cluster protocol"
            ),
            Event::Refused(Refusal::NumberTaken) => {
                write!(f, "two machines are node {node}, one of them at {address}")
            }
            Event::Refused(Refusal::BadToken) => write!(
                f,
                "the machine at {address} may not join: its token is wrong, used or expired"
            ),
        }
    }
}
