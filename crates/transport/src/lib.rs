//! Authenticated, encrypted messages between the nodes of a cluster.
//!
//! [`ClusterTransport`] is one node. `receive` feeds it datagrams, `step` advances its timers, and `transmit` yields
//! outgoing datagrams. Other subsystems `send` and `take` messages on a [`ClusterChannel`]. A new node joins with a
//! [`JoinHandshake`] and a [`JoinToken`].
//!
//! Limits: see below; excess messages are rejected and counted per node.
//! Invariants: a message is delivered at most once, and only from a holder of a registered key or of the current
//! cluster key; an unresponsive node costs the others nothing; an unauthenticated datagram changes only counters and
//! the log.
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_transport::{ClusterChannel, ClusterTransport};
//! use rayos_socket::packet::Endpoint;
//!
//! // Nodes 1 and 2 have completed their handshake; `from` is the address of node 1.
//! fn greet(now: Instant, one: &mut ClusterTransport, from: Endpoint, two: &mut ClusterTransport) {
//!     one.send(2, ClusterChannel::Store, b"hello").unwrap();
//!     one.transmit(now, &mut |_to, datagram| {
//!         two.receive(now, from, datagram);
//!         true
//!     });
//!     assert_eq!(two.next_message(ClusterChannel::Store), Some((1, &b"hello"[..])));
//! }
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod admission;
pub mod bulk;
pub mod cipher;
pub mod datagram;
mod exchange;
mod fencing;
mod handshake;
mod join;
mod keyring;
pub mod link;
pub mod mux;
mod node_keys;
mod noise;
mod peer;
mod reassembly;
mod send_queue;
pub mod session;
#[cfg(test)]
mod tests;

pub use admission::{AdmissionCode, BEACON, BEACON_INTERVAL, BlankNodes, CodeProbe};
pub use cipher::Key;
pub use datagram::{PeerAuth, PeerRejection};
pub use exchange::DatagramSink;
pub use join::JoinId;
pub use join::{JoinHandshake, JoinOutcome};
pub use join::{JoinToken, TokenId};
pub use keyring::{ClusterKeyring, NodeRegistration, RotationReason};
pub use peer::PeerNotice;
pub use peer::{ClusterPeerStatus, PeerState};
pub use session::FRAGMENT_BYTES;

use admission::Invitation;
use core::net::IpAddr;
use datagram::{
    ANY_NODE, CONTROL_BYTES_MAX, ClusterDatagram, ClusterDatagramError, DatagramBody, is_authentic,
};
use fencing::Fencing;
use handshake::Announcer;
use join::PendingJoin;
use node_keys::NodeKeys;
use noise::NoisePattern;
use peer::{PeerEvent, PeerKeepalive, PeerNotices, TransportPeer};
use rayos_base::entropy::{Csprng, Seed};
use rayos_base::fixed::{Queue, Ring, Table, Vec};
use rayos_base::limits::CLUSTER_ADDRESSES_MAX;
use rayos_base::metric::Usage;
use rayos_base::pause::Pause;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::packet::Endpoint;
use rayos_socket::packet_buffer::{PacketPool, PacketPools};
use reassembly::MessageReassembler;

limits! {
    /// The maximum number of peers of a node. It allows a cluster of 32 voters and one learner.
    CLUSTER_PEERS_MAX = 32;
    /// The maximum size of a message in bytes. It fits 64 KiB of payload and the sender's headers.
    CLUSTER_MESSAGE_BYTES_MAX = 65 * 1024;
    /// The maximum number of messages that may be queued or in flight to one node.
    CLUSTER_PEER_MESSAGES_MAX = 64;
    /// The maximum number of unacknowledged datagrams per peer. The peer's socket holds this many.
    CLUSTER_IN_FLIGHT_MAX = 64;
    /// The number of buffers in each direction for messages that fit in one datagram.
    CLUSTER_SHORT_MESSAGES = 8 * CLUSTER_PEERS_MAX;
    /// The maximum number of long-message buffers in each direction. There is one per 16 MiB of memory.
    CLUSTER_LONG_MESSAGES_MAX = 64;
    /// The maximum number of received messages queued per channel. It is enough for one tick.
    CLUSTER_INBOX_MAX = 64;
    /// The maximum number of concurrent cluster pings. It equals the limit on network pings.
    CLUSTER_ECHOES_MAX = 8;
    /// The maximum number of incoming handshakes per second. It lets all nodes connect at once.
    CLUSTER_HANDSHAKES_PER_S = 2 * CLUSTER_PEERS_MAX;
    /// The maximum number of machines that may be joining with a token at once.
    CLUSTER_JOINS_MAX = 4;
    /// The maximum number of blank nodes that are listed. Others can still be admitted.
    CLUSTER_BLANK_NODES_MAX = 16;
}

/// The port on which nodes listen: UDP for the transport, TCP for its links.
pub const CLUSTER_PORT: u16 = 7077;

/// Delay before transmitting again after the socket was full.
const RESUME_AFTER: Duration = Duration::from_millis(1);

/// The maximum number of replies per second to unauthenticated datagrams. The source address of such a datagram may be
/// forged.
const REJECTS_PER_S: u64 = 16;

const MEMORY_PER_LONG_MESSAGE: u64 = 16 << 20;

named_enum! {
    /// The subsystem that receives a message; the discriminant is the number on the wire.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ClusterChannel {
        /// Messages on this channel are returned to the sender, to measure the round-trip time.
        Echo => "echo",
        Raft => "raft",
        Store => "store",
        Traces => "traces",
        Notary => "notary",
        Bulk => "bulk",
        Overlays => "overlays",
        Diststore => "diststore",
        /// Offers of keys for TCP connections.
        Links => "links",
    }
}

/// Start-up parameters of the transport.
pub struct TransportConfig {
    pub node: u8,
    pub key: Key,
    /// The addresses of nodes that cannot be reached by broadcast.
    pub peers: Vec<IpAddr, CLUSTER_ADDRESSES_MAX>,
    /// The random seed, which must be kept secret.
    pub seed: [u8; 32],
    /// The size of the machine's memory. It determines the number of buffers for long messages.
    pub memory_bytes: u64,
}

/// This node's place on the cluster's network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LanAddresses {
    pub own: IpAddr,
    /// The address at which a broadcast reaches the other nodes.
    pub broadcast: IpAddr,
}

/// Why a message was not accepted for sending.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClusterSendError {
    /// This machine is not in a cluster.
    #[error(
        "this machine is not in a cluster; boot with node=NUMBER cluster-key=SECRET, or see cluster join"
    )]
    NoCluster,
    /// No node with that ID has been seen.
    #[error("no such node; see cluster peers")]
    UnknownNode,
    /// The node is not responding.
    #[error("the node does not answer")]
    Unreachable,
    /// Too many messages are in flight; retry shortly.
    #[error("too many messages are in flight; try again")]
    Full,
    #[error("the message is too long")]
    TooLong,
}

pub struct ClusterTransport {
    config: TransportConfig,
    keys: NodeKeys,
    fencing: Fencing,
    /// Random ID of this boot.
    boot_id: u64,
    /// Number of handshake steps in this boot. See `Cookie`.
    epoch: u64,
    rng: Csprng,
    prng: Prng,
    now: Instant,
    peers: Table<TransportPeer, CLUSTER_PEERS_MAX>,
    /// Round-robin index of the peer that was served last.
    cursor: usize,
    outgoing: PacketPools,
    reassembler: MessageReassembler,
    /// The outgoing datagrams that belong to no session. If one is lost, a later retry replaces it.
    control_queue: Queue<(Endpoint, Vec<u8, CONTROL_BYTES_MAX>), { 2 * CLUSTER_PEERS_MAX }>,
    handshakes: TokenBucket,
    reject_limiter: TokenBucket,
    /// Used or expired tokens, remembered so that replayed join requests cause no further writes to the store.
    spent_tokens: Ring<TokenId, { 8 * CLUSTER_PEERS_MAX }>,
    joins: Table<PendingJoin, CLUSTER_JOINS_MAX>,
    last_join_id: JoinId,
    invitations: Table<Invitation, CLUSTER_JOINS_MAX>,
    /// Whether the last datagram caused an expensive key exchange.
    was_expensive: bool,
    /// The sender of the last datagram, if that was an authentic announcement to all nodes.
    announcer: Option<Announcer>,
    lan: Option<LanAddresses>,
    announced: u32,
    announce_at: Instant,
    notices: PeerNotices,
    /// When to retry after the socket was full.
    resume_at: Option<Instant>,
    counters: TransportCounters,
}

counters! {
    /// Counters of handshakes and ignored datagrams.
    #[derive(Copy)]
    pub struct TransportCounters: "cluster" {
        /// Handshakes completed with other nodes.
        handshakes,
        /// Handshakes that were refused.
        handshakes_refused,
        /// Machines that joined with a token.
        admitted,
        /// Machines that were refused because of their token.
        tokens_refused,
        /// Datagrams from nodes with a different cluster key.
        other_key,
        /// Datagrams from nodes with a different protocol version.
        other_version,
        /// Datagrams that do not belong to this protocol or are addressed to another node.
        foreign,
        /// Datagrams for a session or handshake that has already ended.
        late,
        /// Duplicate or replayed datagrams.
        replayed,
        /// Datagrams that failed authentication because they were modified or forged.
        damaged,
        /// Messages from cluster nodes that are malformed or of an unknown type.
        unknown,
    }
}

impl ClusterTransport {
    /// Creates the transport, allocating all of its memory up front.
    pub fn new(mut config: TransportConfig) -> Self {
        let mut rng = Csprng::new(core::mem::take(&mut config.seed));
        let boot_id = u64::from_le_bytes(rng.bytes());
        let long = (config.memory_bytes / MEMORY_PER_LONG_MESSAGE) as usize;
        let long = long.clamp(2, CLUSTER_LONG_MESSAGES_MAX);
        let memory = || PacketPools {
            short: PacketPool::new(CLUSTER_SHORT_MESSAGES, FRAGMENT_BYTES),
            long: PacketPool::new(long, CLUSTER_MESSAGE_BYTES_MAX),
        };
        let rate = CLUSTER_HANDSHAKES_PER_S as u64;

        Self {
            config,
            keys: NodeKeys::default(),
            fencing: Fencing::default(),
            boot_id,
            rng,
            prng: Prng::new(boot_id),
            now: Instant::ZERO,
            peers: Table::default(),
            cursor: 0,
            outgoing: memory(),
            reassembler: MessageReassembler::new(memory()),
            control_queue: Queue::new(),
            handshakes: TokenBucket::new(rate, rate),
            joins: Table::default(),
            last_join_id: 0,
            invitations: Table::default(),
            epoch: 0,
            reject_limiter: TokenBucket::new(REJECTS_PER_S, REJECTS_PER_S),
            spent_tokens: Ring::new(),
            was_expensive: false,
            announcer: None,
            lan: None,
            announced: 0,
            announce_at: Instant::ZERO,
            notices: PeerNotices::default(),
            resume_at: None,
            counters: TransportCounters::default(),
        }
    }

    /// Adds an address to which this node announces itself.
    pub fn add_contact(&mut self, address: IpAddr) {
        // If the list is full, there are enough contacts.
        let _ = self.config.peers.push(address);
    }

    /// Adds entropy for the keys of later sessions.
    pub fn reseed(&mut self, seed: &Seed) {
        self.rng.reseed(seed);
    }

    /// Handles an untrusted datagram. Returns `true` if handling it was expensive, in which case the next datagram
    /// should wait for the next tick.
    pub fn receive(&mut self, now: Instant, from: Endpoint, datagram: &[u8]) -> bool {
        self.was_expensive = false;
        self.announcer = None;
        self.now = now;
        self.on_datagram(from, datagram);
        self.was_expensive
    }

    fn on_datagram(&mut self, from: Endpoint, datagram: &[u8]) {
        let now = self.now;
        let repr = match ClusterDatagram::parse(datagram) {
            Ok(repr) => repr,
            Err(ClusterDatagramError::Malformed) => {
                self.counters.foreign += 1;
                return;
            }
            Err(ClusterDatagramError::Version { from: node, .. }) => {
                self.counters.other_version += 1;
                return self.reject_peer(now, from, node, PeerRejection::VersionMismatch);
            }
        };

        let is_for_all = matches!(
            repr.body,
            DatagramBody::Announce(_) | DatagramBody::Join { .. }
        );
        if repr.to != self.config.node && !(is_for_all && repr.to == ANY_NODE) {
            self.counters.foreign += 1;
            return;
        }

        let node = repr.from;
        let auth = repr.auth;
        if auth == PeerAuth::NodeKey && !self.check_node_key(from, datagram, &repr) {
            return;
        }

        match repr.body {
            DatagramBody::Sealed { .. } => self.on_sealed(from, datagram, &repr),
            DatagramBody::Superseded(echo) => self.on_superseded(datagram, echo),
            DatagramBody::Reject(reason) => {
                self.notices
                    .add(now, node, from, PeerEvent::Rejected(reason))
            }
            // This message is meant for a machine that is still joining, so here it has arrived late.
            DatagramBody::Admit(_) | DatagramBody::Invite(_) => self.counters.late += 1,
            DatagramBody::Join { token, .. }
                if !is_authentic(datagram, &self.join_token(token).key()) =>
            {
                self.counters.tokens_refused += 1;
                self.reject_peer(now, from, node, PeerRejection::BadToken);
            }
            DatagramBody::Join { token, initiation } => {
                self.on_join(now, from, node, token, initiation)
            }
            _ if auth == PeerAuth::ClusterKey && !is_authentic(datagram, &self.config.key) => {
                self.on_other_key(from, datagram, &repr)
            }
            DatagramBody::Introduce(key) => self.on_introduction(node, key),
            DatagramBody::Announce(sender) => self.on_announce(auth, from, node, repr.to, sender),
            DatagramBody::Offer(cookies) => self.on_offer(now, auth, from, node, cookies),
            DatagramBody::Hello(cookies, message) => {
                self.on_hello(now, auth, from, node, cookies, message)
            }
            DatagramBody::Welcome(cookies, message) => {
                self.on_welcome(now, auth, from, node, cookies, message)
            }
        }
    }

    /// Adjusts the peers' timeouts so that the time for which this node was paused does not count.
    pub fn on_pause(&mut self, pause: Pause) {
        for peer in self.peers.iter_mut() {
            pause.exclude_from_wait(&mut peer.last_seen);
        }
    }

    /// Handles expired timers. `lan` is `None` while this node has no link or no address.
    pub fn step(&mut self, now: Instant, lan: Option<LanAddresses>) {
        self.now = now;
        self.maybe_announce(now, lan);
        self.reassembler.step(now);
        let keepalive = PeerKeepalive::for_peers(self.peers.len());
        for index in 0..self.peers.len() {
            let peer = &mut self.peers[index];
            peer.send_queue.step(now, &mut self.outgoing);
            if peer.gone_at(keepalive).is_some_and(|at| at <= now) {
                peer.has_joined = false;
                self.notices
                    .add(now, peer.node, peer.address, PeerEvent::Gone);
            }
            peer.maybe_ping(now, keepalive);
            peer.ack_at.take_if(|at| *at <= now);
        }
        self.maybe_initiate(now);
        for index in 0..self.peers.len() {
            self.maybe_retry_handshake(now, index);
        }
    }

    /// When `step` must next run, even without input.
    pub fn next_deadline(&self) -> Option<Instant> {
        let own = self.config.node;
        let keepalive = PeerKeepalive::for_peers(self.peers.len());
        let peers = self.peers.iter();
        let peers = peers.filter_map(|peer| peer.next_deadline(own < peer.node, keepalive));
        let others = [
            Some(self.announce_at),
            self.reassembler.next_deadline(),
            self.resume_at,
        ];
        peers.chain(others.into_iter().flatten()).min()
    }

    /// Takes the next event to log.
    pub fn take_notice(&mut self) -> Option<PeerNotice> {
        self.notices.pending.pop()
    }

    /// Queues a datagram that belongs to no session, if this node has the key for it.
    fn send_control(&mut self, auth: PeerAuth, to: Endpoint, node: u8, body: DatagramBody<'_>) {
        match self.pattern(auth, node) {
            Some(NoisePattern::Psk(key)) => self.queue_control(auth, key, to, node, body),
            Some(NoisePattern::Static(keys)) => {
                self.queue_control(auth, keys.mac_key(), to, node, body)
            }
            None => {}
        }
    }

    fn send_control_with_key(&mut self, key: Key, to: Endpoint, node: u8, body: DatagramBody<'_>) {
        self.queue_control(PeerAuth::ClusterKey, key, to, node, body);
    }

    fn queue_control(
        &mut self,
        auth: PeerAuth,
        key: Key,
        to: Endpoint,
        node: u8,
        body: DatagramBody<'_>,
    ) {
        let from = self.config.node;
        let datagram = ClusterDatagram {
            from,
            to: node,
            auth,
            body,
        }
        .to_signed_bytes(&key);
        // If the queue is full, the datagram counts as lost and a retry follows.
        let _ = self.control_queue.push((to, datagram));
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.peers.usage("CLUSTER_PEERS_MAX"));
        visit(&self.joins.usage("CLUSTER_JOINS_MAX"));
        visit(&self.outgoing.short.usage("CLUSTER_SHORT_MESSAGES"));
        visit(&self.outgoing.long.usage("CLUSTER_LONG_MESSAGES_MAX"));
        self.reassembler.visit_usages(visit);
        for peer in self.peers.iter() {
            visit(&peer.send_queue.usage());
        }
    }
}
