//! What a node knows of another one: its address, keys and messages.

use crate::datagram::Cookie;
use crate::departures::Departures;
use crate::noise;
use crate::session::Session;
use crate::window::Window;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// A node that was not heard for so long may have lost its keys, and is asked for new ones.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(15);
/// Until the answer to a ping must have come.
const PING_AGAIN: Duration = Duration::from_millis(500);

/// How patient a node is with silent ones. Where there are many, each is asked less often:
/// else nodes that have nothing to say would never rest.
#[derive(Clone, Copy)]
pub struct Patience {
    /// A node that was not heard for so long is asked whether it is there.
    ask_after: Duration,
    /// One that was not heard for so long is gone.
    gone_after: Duration,
}

impl Patience {
    pub fn among(peers: usize) -> Self {
        let factor = (peers as u64 / 8).max(1);
        Self {
            ask_after: Duration::from_secs(factor),
            gone_after: Duration::from_secs(3 * factor),
        }
    }
}

pub struct Peer {
    pub node: u8,
    /// Where it was last heard.
    pub address: Endpoint,
    /// Of the boot that was heard last.
    pub identity: u64,
    pub session: Option<Session>,
    /// We have asked for a session.
    pub greeting: Option<Greeting>,
    /// It has asked for one, and did not use it yet.
    pub answered: Option<Answered>,
    /// The boot before this one; should it speak again, two machines have the number.
    pub former: Option<u64>,
    /// The source and the cookie of its last offer.
    pub offer: Option<(Endpoint, Cookie)>,
    /// Datagrams that echo an earlier epoch of this node are stale.
    pub epoch_min: u64,
    pub departures: Departures,
    /// Its messages that are complete.
    pub completed: Window,
    pub heard: Instant,
    pub has_joined: bool,
    pub pinged: Instant,
    pub must_ping: bool,
    pub must_confirm: bool,
    pub counters: PeerCounters,
}

pub struct Greeting {
    pub initiator: noise::Initiator,
    pub message: noise::Message,
    pub tries: u32,
    /// When it is sent again.
    pub due: Instant,
}

pub struct Answered {
    /// What was answered; the same question gets the same answer.
    pub question: noise::Message,
    pub answer: noise::Message,
    pub session: Session,
}

counters! {
    /// What goes to and comes from another node.
    #[derive(Copy)]
    pub struct PeerCounters: "peer" {
        /// Messages sent to a node.
        sent,
        /// Bytes of messages sent to a node.
        sent_bytes,
        /// Messages received from a node.
        received,
        /// Bytes of messages received from a node.
        received_bytes,
        /// Messages to a node that were not taken: too many wait, or the node is gone.
        refused,
    }
}

impl Peer {
    pub fn new(now: Instant, node: u8, address: Endpoint, identity: u64) -> Self {
        Self {
            node,
            address,
            identity,
            session: None,
            greeting: None,
            answered: None,
            former: None,
            offer: None,
            epoch_min: 0,
            departures: Departures::default(),
            completed: Window::default(),
            heard: now,
            has_joined: false,
            pinged: now,
            must_ping: false,
            must_confirm: false,
            counters: PeerCounters::default(),
        }
    }

    /// Is the boot with that identity there and can be talked to?
    pub fn is_joined_as(&self, identity: u64) -> bool {
        let session = self.session.as_ref();
        self.has_joined && session.is_some_and(|session| session.identity == identity)
    }

    /// When a new session is better than what there is; the past is at once.
    pub fn renew_at(&self) -> Instant {
        match &self.session {
            Some(session) if session.identity == self.identity => {
                session.worn_at().min(self.heard + FORGOTTEN_AFTER)
            }
            _ => Instant::ZERO,
        }
    }

    /// Asks it for a sign of life when it was not heard for a while.
    pub fn maybe_ping(&mut self, now: Instant, patience: Patience) {
        if self.ping_at(patience).is_some_and(|at| at <= now) {
            self.must_ping = true;
            self.pinged = now;
        }
    }

    fn ping_at(&self, patience: Patience) -> Option<Instant> {
        self.session.as_ref()?;
        let again = match self.has_joined {
            true => PING_AGAIN,
            false => patience.ask_after,
        };
        Some((self.heard + patience.ask_after).max(self.pinged + again))
    }

    /// When it counts as gone if it stays silent.
    pub fn gone_at(&self, patience: Patience) -> Option<Instant> {
        self.has_joined.then(|| self.heard + patience.gone_after)
    }

    /// `begins`: is it we who begin handshakes with it?
    pub fn next_deadline(&self, begins: bool, patience: Patience) -> Option<Instant> {
        let greeting = self.greeting.as_ref().map(|greeting| greeting.due);
        let renewal = (begins && self.greeting.is_none()).then(|| self.renew_at());
        let silence = [self.gone_at(patience), self.ping_at(patience)];
        let own = [greeting, renewal, self.departures.next_deadline()];
        own.into_iter().chain(silence).flatten().min()
    }
}
