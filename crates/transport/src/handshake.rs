//! Peer discovery and session handshakes.
//!
//! ```text
//! lower number              higher number
//!     announcement  ------>               also in answer to the other's announcement
//!                   <------  offer
//!            hello  ------>
//!                   <------  welcome
//! ```
//!
//! All datagrams here have a valid MAC, but may be replayed from any address. An announcement therefore only triggers a
//! reply, and other datagrams are accepted only if they echo a cookie newer than the last handshake with their sender.
//! Replies go to each datagram's source address, so that a replay from elsewhere cannot divert them.
//!
//! Announcements and offers are sent with each kind of key that the peer may accept. The initiator prefers node keys.

use crate::datagram::{ANY_NODE, Cookie, Cookies, DatagramBody, PeerAuth, PeerRejection, VERSION};
use crate::peer::{AcceptedHandshake, InitiatedHandshake, PeerEvent, TransportPeer};
use crate::session::PeerSession;
use crate::{CLUSTER_PORT, ClusterTransport, LanAddresses, noise};
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

const HELLO_INITIAL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of times that the handshake retry interval doubles. The longest interval is 4 s.
const HELLO_DOUBLINGS_MAX: u32 = 4;
const ANNOUNCE_INITIAL_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of times that the announcement interval doubles. The longest interval is 8 s.
const ANNOUNCE_DOUBLINGS_MAX: u32 = 5;

/// The sender of an announcement.
#[derive(Clone, Copy)]
pub(crate) struct Announcer {
    node: u8,
    boot_id: u64,
    address: Endpoint,
}

impl ClusterTransport {
    /// Announces this node by broadcast and to the configured peers.
    pub(crate) fn maybe_announce(&mut self, now: Instant, lan: Option<LanAddresses>) {
        if lan != self.lan {
            self.lan = lan;
            self.announced = 0;
            self.announce_at = now;
            // A sealed datagram tells each peer that this node is back, and at which address.
            for peer in self.peers.iter_mut() {
                peer.must_ping = true;
            }
        }
        if now < self.announce_at {
            return;
        }
        let doublings = self.announced.min(ANNOUNCE_DOUBLINGS_MAX);
        let wait = ANNOUNCE_INITIAL_INTERVAL.doubled(doublings).as_nanos();
        self.announced += 1;
        // Jitter keeps nodes that started together from staying in step.
        let jitter = self.prng.below(wait / 4);
        self.announce_at = now + Duration::from_nanos(wait + jitter);
        let known = self.config.peers.clone();
        for address in known.iter().copied().chain(lan.map(|it| it.broadcast)) {
            let port = CLUSTER_PORT;
            self.announce_to(PeerAuth::ClusterKey, Endpoint { address, port }, ANY_NODE);
        }
        self.request_upgrades();
    }

    pub(crate) fn announce_to(&mut self, weakest: PeerAuth, to: Endpoint, node: u8) {
        self.greet(weakest, to, node, DatagramBody::Announce(self.cookie()));
    }

    fn greet(&mut self, weakest: PeerAuth, to: Endpoint, node: u8, body: DatagramBody<'_>) {
        self.send_control(PeerAuth::NodeKey, to, node, body);
        if weakest == PeerAuth::ClusterKey {
            self.send_control(weakest, to, node, body);
        }
    }

    const fn cookie(&self) -> Cookie {
        Cookie {
            boot_id: self.boot_id,
            epoch: self.epoch,
        }
    }

    const fn cookies(&self, echo: Cookie) -> Cookies {
        Cookies {
            sender: self.cookie(),
            echo,
        }
    }

    /// Invalidates all cookies that the peer has echoed so far.
    fn expire_cookies(&mut self, index: usize) {
        self.epoch += 1;
        self.peers[index].epoch_min = self.epoch;
    }

    pub(crate) fn peer(&self, node: u8) -> Option<&TransportPeer> {
        self.peers.iter().find(|peer| peer.node == node)
    }

    pub(crate) fn on_announce(
        &mut self,
        auth: PeerAuth,
        at: Endpoint,
        node: u8,
        to: u8,
        sender: Cookie,
    ) {
        if to == ANY_NODE && node != self.config.node {
            self.announcer = Some(Announcer {
                node,
                boot_id: sender.boot_id,
                address: at,
            });
        }

        let is_joined = self
            .peer(node)
            .is_some_and(|peer| peer.is_joined_as(sender.boot_id));
        // Ignore broadcasts from a peer that has already joined. If such a peer addresses an announcement to this node,
        // it is asking for new keys.
        if sender.boot_id == self.boot_id || is_joined && to == ANY_NODE {
            return;
        }
        if self.config.node < node {
            self.announce_to(auth, at, node)
        } else {
            self.greet(auth, at, node, DatagramBody::Offer(self.cookies(sender)))
        }
    }

    /// Call this after `receive` for a broadcast on a link where addresses can change. Returns the sender's ID if the
    /// datagram was an authentic announcement.
    ///
    /// Two nodes that have both changed their address hear nothing of each other but announcements. An announcement
    /// may be a replay, so it only causes a ping to its source. The session moves when the peer answers from there.
    pub fn follow_announcer(&mut self) -> Option<u8> {
        let announcer = self.announcer.take()?;
        if let Some(peer) = self.peers.iter_mut().find(|it| it.node == announcer.node)
            && let Some(session) = &peer.session
            && session.boot_id == announcer.boot_id
            && session.address != announcer.address
        {
            peer.candidate_address = Some(announcer.address);
        }
        Some(announcer.node)
    }

    /// Returns the sender's index in the peer table. Returns `None` if the datagram is stale or another machine has the
    /// sender's node ID.
    fn accept(
        &mut self,
        now: Instant,
        auth: PeerAuth,
        at: Endpoint,
        node: u8,
        cookies: Cookies,
    ) -> Option<usize> {
        let Cookies { sender, echo } = cookies;
        let peer = self.peer(node);
        // The cluster key can claim the number of a node that has lost its disk, but not of one that still answers.
        let is_downgrade = auth == PeerAuth::ClusterKey
            && peer.and_then(TransportPeer::auth) == Some(PeerAuth::NodeKey);
        if is_downgrade
            || echo.boot_id != self.boot_id
            || peer.is_some_and(|peer| echo.epoch < peer.epoch_min)
        {
            self.counters.late += 1;
            return None;
        }

        // If the peer's previous boot is still active, two machines share the node ID.
        let is_duplicate =
            |peer: &TransportPeer| peer.has_joined && peer.previous_boot_id == Some(sender.boot_id);
        if node == self.config.node || peer.is_some_and(is_duplicate) {
            self.reject_peer(now, at, node, PeerRejection::DuplicateNodeId);
            return None;
        }

        if let Some(index) = self.peers.iter().position(|peer| peer.node == node) {
            return Some(index);
        }

        // If the table is full, the new node replaces a peer that never joined or was removed.
        if self.peers.is_full() {
            let index = self
                .peers
                .iter()
                .position(|peer| peer.session.is_none() || peer.is_revoked());
            let mut replaced = self.peers.remove(index?)?;
            replaced.send_queue.clear(&mut self.outgoing);
            self.reassembler.forget(replaced.node);
        }

        let peer = TransportPeer::new(now, node, at, sender.boot_id);
        self.peers.push(peer).ok()?;
        Some(self.peers.len() - 1)
    }

    pub(crate) fn on_offer(
        &mut self,
        now: Instant,
        auth: PeerAuth,
        at: Endpoint,
        node: u8,
        cookies: Cookies,
    ) {
        let Some(index) = self.accept(now, auth, at, node, cookies) else {
            return;
        };
        let peer = &mut self.peers[index];
        let is_stuck = peer
            .initiated
            .as_ref()
            .is_some_and(|it| it.tries > HELLO_DOUBLINGS_MAX);
        if auth == PeerAuth::ClusterKey && peer.offers_node_key() && !is_stuck {
            return;
        }
        peer.boot_id = cookies.sender.boot_id;
        peer.offer = Some((at, cookies.sender, auth));
        peer.initiated.take_if(|it| it.auth != auth);
        self.maybe_send_hello(index);
    }

    /// Starts a handshake with the next peer that needs one. Each call starts only one, because handshakes are
    /// expensive and there may be many peers.
    pub(crate) fn maybe_initiate(&mut self, now: Instant) {
        let own = self.config.node;
        let needs_one = |peer: &TransportPeer| {
            own < peer.node && peer.initiated.is_none() && peer.renew_at() <= now
        };
        let Some(index) = self.peers.iter().position(needs_one) else {
            return;
        };
        let TransportPeer { node, offer, .. } = self.peers[index];
        let preferred = offer.map_or(PeerAuth::NodeKey, |it| it.2);
        let (auth, pattern) = match self.pattern(preferred, node) {
            Some(pattern) => (preferred, pattern),
            None => (
                PeerAuth::ClusterKey,
                noise::NoisePattern::Psk(self.config.key),
            ),
        };
        let (initiator, message) =
            noise::Initiator::new(pattern, &prologue(own, node), self.rng.bytes(), &[]);
        self.peers[index].initiated = Some(InitiatedHandshake {
            auth,
            initiator,
            message,
            tries: 0,
            due: now,
        });
    }

    /// Sends the first handshake message, and retries until there is a response.
    pub(crate) fn maybe_retry_handshake(&mut self, now: Instant, index: usize) {
        let peer = &mut self.peers[index];
        let node = peer.node;
        let to = peer.address;
        if let Some(handshake) = peer.initiated.as_mut().filter(|known| known.due <= now) {
            let doublings = handshake.tries.min(HELLO_DOUBLINGS_MAX);
            handshake.due = now + HELLO_INITIAL_INTERVAL.doubled(doublings);
            handshake.tries += 1;
            // If a hello went unanswered, the peer's offer may be stale, so request a new one.
            if peer.offer.is_none() || handshake.tries > 1 {
                self.announce_to(PeerAuth::ClusterKey, to, node);
            }
            self.maybe_send_hello(index);
        }
    }

    fn maybe_send_hello(&mut self, index: usize) {
        let peer = &self.peers[index];
        if let (Some(handshake), Some((to, echo, auth))) = (&peer.initiated, peer.offer) {
            let node = peer.node;
            let message = handshake.message.clone();
            self.send_control(
                auth,
                to,
                node,
                DatagramBody::Hello(self.cookies(echo), &message),
            );
        }
    }

    pub(crate) fn on_hello(
        &mut self,
        now: Instant,
        auth: PeerAuth,
        at: Endpoint,
        node: u8,
        cookies: Cookies,
        initiation: &[u8],
    ) {
        let reply = self.cookies(cookies.sender);

        // A retransmitted Hello gets the stored response, which needs no new key exchange.
        let known = self.peer(node).and_then(|peer| peer.accepted.as_ref());
        if let Some(responder) = known.filter(|known| known.initiation[..] == *initiation) {
            let response = responder.response.clone();
            return self.send_control(auth, at, node, DatagramBody::Welcome(reply, &response));
        }

        let Some(index) = self.accept(now, auth, at, node, cookies) else {
            return;
        };
        if self.handshakes.take(now, 1).is_err() {
            self.counters.handshakes_refused += 1;
            return;
        }

        self.was_expensive = true;
        let secret = self.rng.bytes();
        let prologue = prologue(node, self.config.node);
        let Some(response) = self
            .pattern(auth, node)
            .and_then(|it| noise::respond(it, &prologue, &secret, &[], initiation))
        else {
            self.counters.damaged += 1;
            return;
        };

        self.expire_cookies(index);
        let mut copy = noise::NoiseMessage::new();
        // Cannot fail: a valid message fits.
        let _ = copy.extend_from_slice(initiation);
        self.send_control(
            auth,
            at,
            node,
            DatagramBody::Welcome(reply, &response.message),
        );

        self.peers[index].accepted = Some(AcceptedHandshake {
            initiation: copy,
            response: response.message,
            session: PeerSession::new(now, response.keys, auth, cookies.sender.boot_id, at),
        });
    }

    pub(crate) fn on_welcome(
        &mut self,
        now: Instant,
        auth: PeerAuth,
        at: Endpoint,
        node: u8,
        cookies: Cookies,
        response: &[u8],
    ) {
        let Some(index) = self.accept(now, auth, at, node, cookies) else {
            return;
        };
        let handshake = self.peers[index]
            .initiated
            .as_ref()
            .filter(|it| it.auth == auth);
        self.was_expensive = handshake.is_some();
        let finished = handshake.and_then(|handshake| handshake.initiator.finish(response));
        let Some((keys, _)) = finished else {
            self.counters.late += 1;
            return;
        };
        let session = PeerSession::new(now, keys, auth, cookies.sender.boot_id, at);
        self.install_session(now, index, session);
        // Send a ping, because the responder starts using the new session only after receiving a datagram in that
        // session.
        self.peers[index].must_ping = true;
    }

    /// Switches to a new session. The peer must have proved that it knows the session's key.
    pub(crate) fn install_session(&mut self, now: Instant, index: usize, session: PeerSession) {
        let peer = &mut self.peers[index];
        let before = peer.session.as_ref().map(|before| before.boot_id);
        if before.is_some_and(|before| before != session.boot_id) {
            peer.previous_boot_id = before;
            peer.completed = Default::default();
            peer.send_queue.clear(&mut self.outgoing);
            self.reassembler.forget(peer.node);
            peer.has_joined = false;
        }
        peer.send_queue.resend_all();
        peer.address = session.address;
        peer.boot_id = session.boot_id;
        peer.initiated = None;
        peer.accepted = None;
        peer.offer = None;
        peer.session = Some(session);
        self.expire_cookies(index);
        self.counters.handshakes += 1;
        self.mark_alive(now, index);
    }

    pub(crate) fn mark_alive(&mut self, now: Instant, index: usize) {
        let peer = &mut self.peers[index];
        peer.last_seen = now;
        if !peer.has_joined {
            peer.has_joined = true;
            self.notices
                .add(now, peer.node, peer.address, PeerEvent::Joined);
        }
    }

    /// Sends the reason for a rejection, and logs it.
    pub(crate) fn reject_peer(
        &mut self,
        now: Instant,
        at: Endpoint,
        node: u8,
        reason: PeerRejection,
    ) {
        if self.reject_limiter.take(now, 1).is_ok() {
            // Use an all-zero key. A MAC made with the cluster key would let the peer test guesses of that key offline.
            self.send_control_with_key([0; 32], at, node, DatagramBody::Reject(reason));
        }
        self.notices.add(now, node, at, PeerEvent::Rejected(reason));
    }
}

/// The Noise prologue, which binds the protocol version and both node IDs.
pub(crate) fn prologue(initiator: u8, responder: u8) -> [u8; 8] {
    let [a, b, c, d, e] = *b"rayos";
    [a, b, c, d, e, VERSION, initiator, responder]
}
