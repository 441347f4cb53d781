//! Per-peer state, and its status and events for reports.

use crate::datagram::{Cookie, PeerAuth, PeerRejection, VERSION};
use crate::send_queue::PeerSendQueue;
use crate::session::{PeerSession, ReplayWindow};
use crate::{CLUSTER_PEERS_MAX, ClusterTransport, TransportCounters, noise};
use core::fmt;
use rayos_base::fixed::{Queue, Ring};
use rayos_base::log::Level;
use rayos_base::sorted::SortedSet;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// A peer that is silent for this long may have lost its keys, so a new handshake starts.
const REKEY_AFTER_SILENCE: Duration = Duration::from_secs(15);
/// Interval between unanswered pings.
const PING_INTERVAL: Duration = Duration::from_millis(500);

/// Minimum interval before the same rejection of the same node is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of rejections that are logged per interval. A limit is needed because anyone can cause a
/// rejection.
const REJECTIONS_MAX: usize = 16;

/// The timeouts for silent peers. They grow with the cluster's size, because pings would otherwise keep the idle nodes
/// of a large cluster awake.
#[derive(Clone, Copy)]
pub(crate) struct PeerKeepalive {
    /// How long a peer may be silent before it is pinged.
    ping_after: Duration,
    /// How long a peer may be silent before it is considered gone.
    gone_after: Duration,
}

impl PeerKeepalive {
    pub(crate) fn for_peers(peers: usize) -> Self {
        let factor = (peers as u64 / 8).max(1);
        Self {
            ping_after: Duration::from_secs(factor),
            gone_after: Duration::from_secs(3 * factor),
        }
    }
}

pub(crate) struct TransportPeer {
    pub node: u8,
    /// The peer's last known address.
    pub address: Endpoint,
    /// Another address from which the peer has announced itself, until one ping has been sent there.
    pub candidate_address: Option<Endpoint>,
    /// ID of the peer's latest known boot.
    pub boot_id: u64,
    pub session: Option<PeerSession>,
    /// A handshake that this node has initiated.
    pub initiated: Option<InitiatedHandshake>,
    /// A handshake that the peer initiated. It stays here until the peer uses the resulting session.
    pub accepted: Option<AcceptedHandshake>,
    /// The ID of the peer's previous boot. If that ID reappears, two machines share the node ID.
    pub previous_boot_id: Option<u64>,
    /// The source address, cookie and authentication of the peer's last offer.
    pub offer: Option<(Endpoint, Cookie, PeerAuth)>,
    /// The lowest cookie epoch that this peer may echo. Datagrams with an earlier one are stale.
    pub epoch_min: u64,
    pub send_queue: PeerSendQueue,
    /// The message numbers of the messages that have been received in full.
    pub completed: ReplayWindow,
    pub last_seen: Instant,
    pub has_joined: bool,
    pub pinged_at: Instant,
    pub must_ping: bool,
    /// The number of received datagrams that are owed an acknowledgement.
    pub unacked_count: usize,
    /// Until when their acknowledgement may wait for a message to carry it.
    pub ack_at: Option<Instant>,
    pub counters: PeerCounters,
}

pub(crate) struct InitiatedHandshake {
    pub auth: PeerAuth,
    pub initiator: noise::Initiator,
    pub message: noise::NoiseMessage,
    pub tries: u32,
    /// Time of the next retry.
    pub due: Instant,
}

pub(crate) struct AcceptedHandshake {
    /// The peer's first handshake message, kept so that a repeat of it gets the same response.
    pub initiation: noise::NoiseMessage,
    pub response: noise::NoiseMessage,
    pub session: PeerSession,
}

counters! {
    /// Per-peer traffic counters.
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
        /// Outgoing messages that were refused because the queue was full or the node was unreachable.
        refused,
    }
}

impl TransportPeer {
    pub(crate) fn new(now: Instant, node: u8, address: Endpoint, boot_id: u64) -> Self {
        Self {
            node,
            address,
            candidate_address: None,
            boot_id,
            session: None,
            initiated: None,
            accepted: None,
            previous_boot_id: None,
            offer: None,
            epoch_min: 0,
            send_queue: PeerSendQueue::default(),
            completed: ReplayWindow::default(),
            last_seen: now,
            has_joined: false,
            pinged_at: now,
            must_ping: false,
            unacked_count: 0,
            ack_at: None,
            counters: PeerCounters::default(),
        }
    }

    /// Returns whether the peer is reachable, and its session belongs to the boot with ID `boot_id`.
    pub(crate) fn is_joined_as(&self, boot_id: u64) -> bool {
        let session = self.session.as_ref();
        self.has_joined && session.is_some_and(|session| session.boot_id == boot_id)
    }

    /// How the peer has authenticated, if it is reachable.
    pub(crate) fn auth(&self) -> Option<PeerAuth> {
        self.session.as_ref()?.auth.filter(|_| self.has_joined)
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.session.as_ref().is_some_and(|it| it.auth.is_none())
    }

    pub(crate) const fn offers_node_key(&self) -> bool {
        matches!(self.offer, Some((.., PeerAuth::NodeKey)))
    }

    /// Ends the session and the handshakes that rely on this kind of key.
    pub(crate) fn revoke(&mut self, auth: PeerAuth) {
        self.offer.take_if(|it| it.2 == auth);
        self.initiated.take_if(|it| it.auth == auth);
        self.accepted.take_if(|it| it.session.auth == Some(auth));
        if let Some(session) = self.session.as_mut().filter(|it| it.auth == Some(auth)) {
            session.auth = None;
            self.has_joined = false;
        }
    }

    /// Returns when the session must be renewed. A time in the past means at once.
    pub(crate) fn renew_at(&self) -> Instant {
        match &self.session {
            // The peer may have revoked the session, or node keys can replace the cluster key.
            Some(session)
                if self.offers_node_key()
                    && (!self.has_joined || session.auth != Some(PeerAuth::NodeKey)) =>
            {
                Instant::ZERO
            }
            Some(session) if session.boot_id == self.boot_id => {
                session.rekey_at().min(self.last_seen + REKEY_AFTER_SILENCE)
            }
            _ => Instant::ZERO,
        }
    }

    /// Schedules a ping if the peer has been silent for a while.
    pub(crate) fn maybe_ping(&mut self, now: Instant, keepalive: PeerKeepalive) {
        if self.ping_at(keepalive).is_some_and(|at| at <= now) {
            self.must_ping = true;
            self.pinged_at = now;
        }
    }

    fn ping_at(&self, keepalive: PeerKeepalive) -> Option<Instant> {
        self.session.as_ref()?.auth?;
        let interval = if self.has_joined {
            PING_INTERVAL
        } else {
            keepalive.ping_after
        };
        Some((self.last_seen + keepalive.ping_after).max(self.pinged_at + interval))
    }

    /// When the peer is considered gone, if it stays silent.
    pub(crate) fn gone_at(&self, keepalive: PeerKeepalive) -> Option<Instant> {
        self.has_joined
            .then(|| self.last_seen + keepalive.gone_after)
    }

    /// Returns when the peer's next timer expires. `is_initiator` is set if this node starts the handshakes.
    pub(crate) fn next_deadline(
        &self,
        is_initiator: bool,
        keepalive: PeerKeepalive,
    ) -> Option<Instant> {
        let initiated = self.initiated.as_ref().map(|initiated| initiated.due);
        let renewal = (is_initiator && self.initiated.is_none()).then(|| self.renew_at());
        let silence = [self.gone_at(keepalive), self.ping_at(keepalive)];
        let own = [
            initiated,
            renewal,
            self.ack_at,
            self.send_queue.next_deadline(),
        ];
        own.into_iter().chain(silence).flatten().min()
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PeerState {
        /// A session is established, and the peer responds.
        Joined => "joined",
        /// The peer has stopped responding.
        Gone => "gone",
        /// The peer is discovered, but has no session yet.
        Handshaking => "handshaking",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterPeerStatus {
    pub node: u8,
    pub address: Endpoint,
    pub state: PeerState,
    /// `None` if the peer is unreachable.
    pub auth: Option<PeerAuth>,
    /// The round-trip time, or `None` if it has not been measured yet.
    pub round_trip: Option<Duration>,
    pub counters: PeerCounters,
    /// Datagrams that were sent more than once.
    pub resent: u64,
    /// Messages that expired unacknowledged.
    pub expired: u64,
    /// Identifies the peer's boot, once there is a session.
    pub boot_id: Option<u64>,
}

impl ClusterTransport {
    /// This node's ID.
    pub const fn node(&self) -> u8 {
        self.config.node
    }

    pub const fn counters(&self) -> &TransportCounters {
        &self.counters
    }

    /// The smoothed round-trip time; `None` for an unreachable node.
    pub fn round_trip_time(&self, node: u8) -> Option<Duration> {
        let peer = self.peer(node)?;
        let round_trip = peer.send_queue.round_trip.smoothed();
        round_trip.filter(|_| peer.has_joined)
    }

    /// The IDs of the peers that have a session and respond.
    pub fn joined_nodes(&self) -> alloc::vec::Vec<u8> {
        let joined = self.peers.iter().filter(|peer| peer.has_joined);
        joined.map(|peer| peer.node).collect()
    }

    pub fn peers(&self) -> impl Iterator<Item = ClusterPeerStatus> {
        self.peers
            .iter()
            .filter(|peer| !peer.is_revoked())
            .map(|peer| ClusterPeerStatus {
                auth: peer.auth(),
                node: peer.node,
                address: peer.address,
                state: if peer.has_joined {
                    PeerState::Joined
                } else if peer.session.is_some() {
                    PeerState::Gone
                } else {
                    PeerState::Handshaking
                },
                round_trip: peer.send_queue.round_trip.smoothed(),
                counters: peer.counters,
                resent: peer.send_queue.resent,
                expired: peer.send_queue.expired,
                boot_id: peer.session.as_ref().map(|it| it.boot_id),
            })
    }

    /// The nodes that have not answered a ping in time, whether or not they count as gone yet.
    pub fn suspected_nodes(&self, now: Instant) -> SortedSet<u8> {
        let keepalive = PeerKeepalive::for_peers(self.peers.len());
        let timeout = keepalive.ping_after.saturating_add(PING_INTERVAL);
        let suspected = self.peers.iter().filter(|it| now >= it.last_seen + timeout);
        suspected.map(|it| it.node).collect()
    }

    /// The nodes that have recently claimed another version of the protocol. Such a claim is not authenticated.
    pub fn nodes_of_other_versions(&self, now: Instant) -> SortedSet<u8> {
        let mut nodes = SortedSet::new();
        for &(at, node, reason) in self.notices.logged.iter() {
            // A lasting mismatch is logged again soon after one interval.
            let expires = at + REPEAT_INTERVAL + REPEAT_INTERVAL;
            if reason == PeerRejection::VersionMismatch && now < expires {
                nodes.insert(node);
            }
        }
        nodes
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerNotice {
    pub node: u8,
    pub address: Endpoint,
    pub event: PeerEvent,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerEvent {
    Joined,
    Gone,
    /// The nodes cannot communicate, for this reason.
    Rejected(PeerRejection),
}

/// Events waiting to be logged, and recently logged rejections.
#[derive(Default)]
pub(crate) struct PeerNotices {
    pub pending: Queue<PeerNotice, { 2 * CLUSTER_PEERS_MAX }>,
    logged: Ring<(Instant, u8, PeerRejection), REJECTIONS_MAX>,
}

impl PeerNotices {
    pub(crate) fn add(&mut self, now: Instant, node: u8, address: Endpoint, event: PeerEvent) {
        if let PeerEvent::Rejected(reason) = event {
            let is_recent = |at| now.since(at) < REPEAT_INTERVAL;
            let recent = || self.logged.iter().filter(|it| is_recent(it.0));
            let is_known = recent().any(|it| (it.1, it.2) == (node, reason));
            if is_known || recent().count() == REJECTIONS_MAX {
                return;
            }
            self.logged.push((now, node, reason));
        }
        // The queue is drained in every tick. If it overflows anyway, the notice is lost, but `cluster peers` still
        // shows the peer's state.
        let _ = self.pending.push(PeerNotice {
            node,
            address,
            event,
        });
    }
}

impl PeerNotice {
    pub const fn level(&self) -> Level {
        match self.event {
            PeerEvent::Joined => Level::Info,
            PeerEvent::Gone | PeerEvent::Rejected(_) => Level::Warn,
        }
    }
}

impl fmt::Display for PeerNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node;
        let address = self.address.address;
        match self.event {
            PeerEvent::Joined => write!(f, "node {node} at {address} has joined"),
            PeerEvent::Gone => write!(f, "node {node} at {address} has stopped answering"),
            PeerEvent::Rejected(PeerRejection::KeyMismatch | PeerRejection::Removed) => {
                write!(f, "node {node} at {address} has a different cluster-key")
            }
            PeerEvent::Rejected(PeerRejection::VersionMismatch) => write!(
                f,
                "node {node} at {address} does not speak version {VERSION} of the cluster protocol"
            ),
            PeerEvent::Rejected(PeerRejection::DuplicateNodeId) => {
                write!(f, "two machines are node {node}, one of them at {address}")
            }
            PeerEvent::Rejected(PeerRejection::BadToken) => write!(
                f,
                "the machine at {address} may not join: its token is wrong, used or expired"
            ),
        }
    }
}
