//! Authenticated, encrypted messages between the nodes of a cluster.
//!
//! `Transport` is one node. It is given datagrams by `receive` and the time by `step`, and
//! `transmit` hands over what is to leave. Other subsystems `send` and `take` messages.
//!
//! Limits: those below; what finds no room is refused and counted, for each node on its own.
//! Invariants: a message is taken at most once; nothing of it is taken from who does not know
//! the cluster key; a node that does not answer costs the others nothing; a datagram that is not
//! authentic changes only counters and the log.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod admission;
mod arrivals;
pub mod bulk;
pub mod cipher;
pub mod content;
pub mod datagram;
mod departures;
mod exchange;
mod join_token;
mod joiner;
mod meeting;
mod noise;
mod notice;
mod peer;
mod session;
#[cfg(test)]
mod tests;
mod view;
pub mod window;

pub use admission::GuestId;
pub use cipher::Key;
pub use content::PIECE_BYTES;
pub use datagram::Refusal;
pub use exchange::Wire;
pub use join_token::{JoinToken, TokenId};
pub use joiner::{Joiner, Outcome};
pub use notice::Notice;
pub use view::{PeerState, PeerView};

use admission::Guest;
use arrivals::Arrivals;
use core::fmt;
use core::net::IpAddr;
use datagram::{Body, EVERYBODY, Flaw, GREETING_BYTES_MAX, Repr, is_authentic};
use notice::{Event, Notices};
use peer::{Patience, Peer};
use rayos_base::csprng::{Csprng, Seed};
use rayos_base::fixed::{Queue, Ring, Table, Vec};
use rayos_base::limits::CLUSTER_ADDRESSES_MAX;
use rayos_base::metric::Usage;
use rayos_base::pause::Pause;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::carrier::{OwnFrames, OwnMemory};
use rayos_socket::packet::Endpoint;

limits! {
    /// Other nodes: 32 that vote, this one among them, and one that learns.
    CLUSTER_PEERS_MAX = 32;
    /// Bytes of a message: 64 KiB and what its sender writes before them.
    CLUSTER_MESSAGE_BYTES_MAX = 65 * 1024;
    /// Messages on their way to one node.
    CLUSTER_PEER_MESSAGES_MAX = 64;
    /// Unconfirmed datagrams to one node; the socket on the other side holds as many.
    CLUSTER_FLIGHT_MAX = 64;
    /// Messages of one datagram, in each direction: some for each node.
    CLUSTER_SHORT_MESSAGES = 8 * CLUSTER_PEERS_MAX;
    /// Longer messages, in each direction; a machine has one for each 16 MiB of its memory.
    CLUSTER_LONG_MESSAGES_MAX = 64;
    /// Received messages of one channel: what one tick can bring.
    CLUSTER_INBOX_MAX = 64;
    /// Pings at the same time, as many as of the network.
    CLUSTER_ECHOES_MAX = 8;
    /// Handshakes that others begin in a second: all nodes at once.
    CLUSTER_HANDSHAKES_PER_S = 2 * CLUSTER_PEERS_MAX;
    /// Machines that join with tokens at the same time.
    CLUSTER_GUESTS_MAX = 4;
}

/// The UDP port at which nodes hear each other.
pub const CLUSTER_PORT: u16 = 7077;

/// How long a wire that takes no more is left alone.
const RESUME_AFTER: Duration = Duration::from_millis(1);

/// Answers to datagrams that are not authentic, whose source address may be forged.
const REFUSALS_PER_S: u64 = 16;

const MEMORY_OVER_LONG_MESSAGES: u64 = 16 << 20;

/// Who takes a message at the other node; the place is the number on the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Channel {
    /// Comes back to its sender, to measure the way.
    Echo,
    Raft,
    Store,
    Traces,
    Notary,
    Images,
    Bulk,
    Overlays,
    Diststore,
}

impl Channel {
    pub const ALL: [Self; 9] = [
        Self::Echo,
        Self::Raft,
        Self::Store,
        Self::Traces,
        Self::Notary,
        Self::Images,
        Self::Bulk,
        Self::Overlays,
        Self::Diststore,
    ];

    fn of(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).copied()
    }
}

/// What is known before the first node is met.
pub struct Setup {
    pub node: u8,
    pub key: Key,
    /// Nodes that broadcasts do not reach.
    pub peers: Vec<IpAddr, CLUSTER_ADDRESSES_MAX>,
    /// Random, and nobody else's to know.
    pub seed: [u8; 32],
    /// The machine's memory, from which the number of long messages follows.
    pub memory_bytes: u64,
}

/// Why a message was not taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    /// This machine is no node.
    NoCluster,
    /// No node with that number was ever heard.
    Unknown,
    /// The node does not answer at present.
    Gone,
    /// Too much is on its way already; some will have arrived soon.
    Full,
    TooLong,
}

pub struct Transport {
    setup: Setup,
    /// A random number of this boot.
    identity: u64,
    /// See `Cookie`.
    epoch: u64,
    rng: Csprng,
    prng: Prng,
    now: Instant,
    peers: Table<Peer, CLUSTER_PEERS_MAX>,
    /// Whose turn to send was the last one.
    turn: usize,
    outgoing: OwnMemory,
    arrivals: Arrivals,
    /// Datagrams outside of sessions; who misses one says something again.
    greetings: Queue<(Endpoint, Vec<u8, GREETING_BYTES_MAX>), { 2 * CLUSTER_PEERS_MAX }>,
    handshakes: TokenBucket,
    refusals: TokenBucket,
    /// Used or expired; replaying their requests causes no further writes to the store.
    spent_tokens: Ring<TokenId, { 8 * CLUSTER_PEERS_MAX }>,
    guests: Table<Guest, CLUSTER_GUESTS_MAX>,
    guests_heard: GuestId,
    /// The datagram that came last belonged to a handshake, which is a lot of arithmetic.
    took_long: bool,
    /// The broadcast address of the cluster's network.
    lan: Option<IpAddr>,
    announced: u32,
    announce_at: Instant,
    notices: Notices,
    /// When the wire, which took no more, is tried again.
    resume_at: Option<Instant>,
    counters: Counters,
}

counters! {
    /// What came and was ignored, and the handshakes.
    #[derive(Copy)]
    pub struct Counters: "cluster" {
        /// Handshakes with other nodes.
        handshakes,
        /// Handshakes that were refused.
        handshakes_refused,
        /// Machines that joined with a token.
        admitted,
        /// Machines that were refused because of their token.
        tokens_refused,
        /// Datagrams of nodes with another key.
        other_key,
        /// Datagrams of nodes with another version.
        other_version,
        /// Datagrams that are none of this protocol, or for another node.
        foreign,
        /// Datagrams of a session or handshake that is over.
        late,
        /// Datagrams that came twice.
        replayed,
        /// Datagrams that were changed, or not sealed by the node that they name.
        damaged,
        /// Messages of a node of the cluster that are not understood.
        unknown,
    }
}

impl Transport {
    /// Takes all the memory that it will ever use.
    pub fn new(mut setup: Setup) -> Self {
        let mut rng = Csprng::new(core::mem::take(&mut setup.seed));
        let identity = u64::from_le_bytes(rng.bytes());
        let long = (setup.memory_bytes / MEMORY_OVER_LONG_MESSAGES) as usize;
        let long = long.clamp(2, CLUSTER_LONG_MESSAGES_MAX);
        let memory = || OwnMemory {
            short: OwnFrames::new(CLUSTER_SHORT_MESSAGES, PIECE_BYTES),
            long: OwnFrames::new(long, CLUSTER_MESSAGE_BYTES_MAX),
        };
        let rate = CLUSTER_HANDSHAKES_PER_S as u64;
        Self {
            setup,
            identity,
            rng,
            prng: Prng::new(identity),
            now: Instant::ZERO,
            peers: Table::default(),
            turn: 0,
            outgoing: memory(),
            arrivals: Arrivals::new(memory()),
            greetings: Queue::new(),
            handshakes: TokenBucket::new(rate, rate),
            guests: Table::default(),
            guests_heard: 0,
            epoch: 0,
            refusals: TokenBucket::new(REFUSALS_PER_S, REFUSALS_PER_S),
            spent_tokens: Ring::new(),
            took_long: false,
            lan: None,
            announced: 0,
            announce_at: Instant::ZERO,
            notices: Notices::default(),
            resume_at: None,
            counters: Counters::default(),
        }
    }

    /// Adds entropy for the keys of later sessions.
    pub fn reseed(&mut self, seed: &Seed) {
        self.rng.reseed(seed);
    }

    /// Takes a datagram from the network; whatever it is, it does no harm. Says whether it
    /// took long, so that the next one should wait for the next tick.
    pub fn receive(&mut self, now: Instant, from: Endpoint, datagram: &[u8]) -> bool {
        self.took_long = false;
        self.now = now;
        self.on_datagram(from, datagram);
        self.took_long
    }

    fn on_datagram(&mut self, from: Endpoint, datagram: &[u8]) {
        let now = self.now;
        let repr = match Repr::parse(datagram) {
            Ok(repr) => repr,
            Err(Flaw::Foreign) => {
                self.counters.foreign += 1;
                return;
            }
            Err(Flaw::Version { from: node, .. }) => {
                self.counters.other_version += 1;
                return self.refuse_stranger(now, from, node, Refusal::OtherVersion);
            }
        };
        let is_for_all = matches!(repr.body, Body::Announce(_) | Body::Join { .. });
        if repr.to != self.setup.node && !(is_for_all && repr.to == EVERYBODY) {
            self.counters.foreign += 1;
            return;
        }
        let node = repr.from;
        match repr.body {
            Body::Sealed { .. } => self.on_sealed(from, datagram, &repr),
            Body::Refusal(reason) => self.note_refusal(now, node, from, reason),
            // For a machine that is no node yet.
            Body::Admit(_) => self.counters.late += 1,
            Body::Join { token, .. } if !is_authentic(datagram, &self.join_token(token).key()) => {
                self.counters.tokens_refused += 1;
                self.refuse_stranger(now, from, node, Refusal::BadToken);
            }
            Body::Join { token, question } => self.on_join(now, from, node, (token, question)),
            _ if !is_authentic(datagram, &self.setup.key) => {
                self.counters.other_key += 1;
                self.refuse_stranger(now, from, node, Refusal::OtherKey);
            }
            Body::Announce(sender) => self.on_announce(from, node, repr.to, sender),
            Body::Offer(cookies) => self.on_offer(now, from, node, cookies),
            Body::Hello(cookies, message) => self.on_hello(now, from, node, cookies, message),
            Body::Welcome(cookies, message) => self.on_welcome(now, from, node, cookies, message),
        }
    }

    /// A peer is not gone because this node was paused.
    pub fn on_pause(&mut self, pause: Pause) {
        for peer in self.peers.iter_mut() {
            pause.exclude(&mut peer.heard);
        }
    }

    /// Does what its time has come for. `lan` is where a broadcast reaches other nodes.
    pub fn step(&mut self, now: Instant, lan: Option<IpAddr>) {
        self.now = now;
        self.maybe_announce(now, lan);
        self.arrivals.step(now);
        let patience = Patience::among(self.peers.len());
        for index in 0..self.peers.len() {
            let peer = &mut self.peers[index];
            peer.departures.step(now, &mut self.outgoing);
            if peer.gone_at(patience).is_some_and(|at| at <= now) {
                peer.has_joined = false;
                self.notices.add(now, meeting::notice(peer, Event::Gone));
            }
            peer.maybe_ping(now, patience);
        }
        self.maybe_greet(now);
        for index in 0..self.peers.len() {
            self.maybe_repeat_greeting(now, index);
        }
    }

    /// When it wants to be called again though nothing arrives.
    pub fn next_deadline(&self) -> Option<Instant> {
        let (own, patience) = (self.setup.node, Patience::among(self.peers.len()));
        let peers = self.peers.iter();
        let peers = peers.filter_map(|peer| peer.next_deadline(own < peer.node, patience));
        let others = [
            Some(self.announce_at),
            self.arrivals.next_deadline(),
            self.resume_at,
        ];
        peers.chain(others.into_iter().flatten()).min()
    }

    /// What the log should tell, once.
    pub fn take_notice(&mut self) -> Option<Notice> {
        self.notices.take()
    }

    /// Says something outside of a session.
    fn say(&mut self, to: Endpoint, node: u8, body: Body<'_>) {
        self.say_with_key(self.setup.key, to, node, body);
    }

    fn say_with_key(&mut self, key: Key, to: Endpoint, node: u8, body: Body<'_>) {
        let from = self.setup.node;
        let datagram = Repr {
            from,
            to: node,
            body,
        }
        .sign(&key);
        // What finds no room is said again, as if it were lost.
        let _ = self.greetings.push((to, datagram));
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.peers.usage("CLUSTER_PEERS_MAX"));
        visit(&self.guests.usage("CLUSTER_GUESTS_MAX"));
        visit(&self.outgoing.short.usage("CLUSTER_SHORT_MESSAGES"));
        visit(&self.outgoing.long.usage("CLUSTER_LONG_MESSAGES_MAX"));
        self.arrivals.visit_usages(visit);
        for peer in self.peers.iter() {
            visit(&peer.departures.level());
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoCluster => {
                "this machine is not in a cluster; boot with node=NUMBER cluster-key=SECRET, or see raft join"
            },
            Self::Unknown => "no such node; see cluster peers",
            Self::Gone => "the node does not answer",
            Self::Full => "too many messages are on their way; try again",
            Self::TooLong => "the message is too long",
        })
    }
}
