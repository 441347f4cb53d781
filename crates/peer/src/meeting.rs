//! How nodes find each other and agree on keys.
//!
//! ```text
//! lower number              higher number
//!     announcement  ------>               also in answer to the other's announcement
//!                   <------  offer
//!            hello  ------>
//!                   <------  welcome
//! ```
//!
//! All datagrams here have a valid MAC, but may be replays from any address. So an announcement is only answered, and
//! the others count only if they echo a cookie that is newer than the last handshake with their sender. Answers go to
//! the source of each datagram, so that a copy from elsewhere does not divert them.

use crate::datagram::{Body, Cookie, Cookies, EVERYBODY, Refusal, VERSION};
use crate::notice::{Event, Notice};
use crate::peer::{Answered, Greeting, Peer};
use crate::session::Session;
use crate::{CLUSTER_PORT, Transport, noise};
use core::net::IpAddr;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

const GREET_AGAIN_FIRST: Duration = Duration::from_millis(250);
/// Doubled with each try up to 4 s.
const GREET_DOUBLINGS_MAX: u32 = 4;
const ANNOUNCE_FIRST: Duration = Duration::from_millis(250);
/// Doubled with each time up to 8 s.
const ANNOUNCE_DOUBLINGS_MAX: u32 = 5;

impl Transport {
    /// Says where it is, to the whole network and to the nodes that it was told of.
    pub(crate) fn maybe_announce(&mut self, now: Instant, lan: Option<IpAddr>) {
        if lan != self.lan {
            self.lan = lan;
            self.announced = 0;
            self.announce_at = now;
        }
        if now < self.announce_at {
            return;
        }
        let doublings = self.announced.min(ANNOUNCE_DOUBLINGS_MAX);
        let wait = ANNOUNCE_FIRST.as_nanos() << doublings;
        self.announced += 1;
        // Nodes that started together must not go on together.
        let spread = self.prng.below(wait / 4);
        self.announce_at = now + Duration::from_nanos(wait + spread);
        let known = self.setup.peers.clone();
        for address in known.iter().copied().chain(lan) {
            let port = CLUSTER_PORT;
            self.announce_to(Endpoint { address, port }, EVERYBODY);
        }
    }

    fn announce_to(&mut self, to: Endpoint, node: u8) {
        self.say(to, node, Body::Announce(self.cookie()));
    }

    const fn cookie(&self) -> Cookie {
        Cookie {
            identity: self.identity,
            epoch: self.epoch,
        }
    }

    const fn cookies(&self, echo: Cookie) -> Cookies {
        Cookies {
            sender: self.cookie(),
            echo,
        }
    }

    /// Makes everything stale that the peer has sent so far.
    fn expire_cookies(&mut self, index: usize) {
        self.epoch += 1;
        self.peers[index].epoch_min = self.epoch;
    }

    fn peer(&self, node: u8) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.node == node)
    }

    pub(crate) fn on_announce(&mut self, at: Endpoint, node: u8, to: u8, sender: Cookie) {
        let is_joined = self
            .peer(node)
            .is_some_and(|peer| peer.is_joined_as(sender.identity));
        // A joined peer that addresses this node wants new keys.
        if sender.identity == self.identity || is_joined && to == EVERYBODY {
            return;
        }
        match self.setup.node < node {
            true => self.announce_to(at, node),
            false => self.say(at, node, Body::Offer(self.cookies(sender))),
        }
    }

    /// Returns the sender's index in the table, unless the datagram is stale or the sender's number is taken.
    fn accept(&mut self, now: Instant, at: Endpoint, node: u8, cookies: Cookies) -> Option<usize> {
        let (Cookies { sender, echo }, peer) = (cookies, self.peer(node));
        if echo.identity != self.identity || peer.is_some_and(|peer| echo.epoch < peer.epoch_min) {
            self.counters.late += 1;
            return None;
        }
        // The boot that the current one has replaced is still running.
        let is_double = |peer: &Peer| peer.has_joined && peer.former == Some(sender.identity);
        if node == self.setup.node || peer.is_some_and(is_double) {
            self.refuse_stranger(now, at, node, Refusal::NumberTaken);
            return None;
        }
        self.meet(now, node, at, sender.identity)
    }

    pub(crate) fn on_offer(&mut self, now: Instant, at: Endpoint, node: u8, cookies: Cookies) {
        let Some(index) = self.accept(now, at, node, cookies) else {
            return;
        };
        let peer = &mut self.peers[index];
        peer.identity = cookies.sender.identity;
        peer.offer = Some((at, cookies.sender));
        self.maybe_say_hello(index);
    }

    /// The index of a node in the table. If that is full, a new node replaces one that never joined.
    fn meet(&mut self, now: Instant, node: u8, at: Endpoint, identity: u64) -> Option<usize> {
        if let Some(index) = self.peers.iter().position(|peer| peer.node == node) {
            return Some(index);
        }
        if self.peers.is_full() {
            let is_stranger = |peer: &Peer| peer.session.is_none();
            let index = self.peers.iter().position(is_stranger);
            index.and_then(|index| self.peers.remove(index));
        }
        self.peers.push(Peer::new(now, node, at, identity)).ok()?;
        Some(self.peers.len() - 1)
    }

    /// Begins a handshake with the next node that needs one. Only one at a time, because
    /// that takes long, and there may be many nodes.
    pub(crate) fn maybe_greet(&mut self, now: Instant) {
        let own = self.setup.node;
        let needs_one =
            |peer: &Peer| own < peer.node && peer.greeting.is_none() && peer.renew_at() <= now;
        let Some(index) = self.peers.iter().position(needs_one) else {
            return;
        };
        let prologue = prologue(own, self.peers[index].node);
        let (key, secret) = (&self.setup.key, self.rng.bytes());
        let (initiator, message) = noise::Initiator::new(key, &prologue, secret, &[]);
        self.peers[index].greeting = Some(Greeting {
            initiator,
            message,
            tries: 0,
            due: now,
        });
    }

    /// Says the first message of a handshake, and again while it has no answer.
    pub(crate) fn maybe_repeat_greeting(&mut self, now: Instant, index: usize) {
        let peer = &mut self.peers[index];
        let (node, to) = (peer.node, peer.address);
        if let Some(greeting) = peer.greeting.as_mut().filter(|known| known.due <= now) {
            let doublings = greeting.tries.min(GREET_DOUBLINGS_MAX);
            greeting.due = now + Duration::from_nanos(GREET_AGAIN_FIRST.as_nanos() << doublings);
            greeting.tries += 1;
            // If a hello had no answer, its offer may be out of date.
            if peer.offer.is_none() || greeting.tries > 1 {
                self.announce_to(to, node);
            }
            self.maybe_say_hello(index);
        }
    }

    fn maybe_say_hello(&mut self, index: usize) {
        let peer = &self.peers[index];
        if let (Some(greeting), Some((to, echo))) = (&peer.greeting, peer.offer) {
            let (node, message) = (peer.node, greeting.message.clone());
            self.say(to, node, Body::Hello(self.cookies(echo), &message));
        }
    }

    pub(crate) fn on_hello(
        &mut self,
        now: Instant,
        at: Endpoint,
        node: u8,
        cookies: Cookies,
        question: &[u8],
    ) {
        let reply = self.cookies(cookies.sender);
        let known = self.peer(node).and_then(|peer| peer.answered.as_ref());
        if let Some(answered) = known.filter(|known| known.question[..] == *question) {
            let answer = answered.answer.clone();
            return self.say(at, node, Body::Welcome(reply, &answer));
        }
        let Some(index) = self.accept(now, at, node, cookies) else {
            return;
        };
        if self.handshakes.take(now, 1).is_err() {
            self.counters.handshakes_refused += 1;
            return;
        }
        self.took_long = true;
        let (secret, prologue) = (self.rng.bytes(), prologue(node, self.setup.node));
        let Some(answer) = noise::answer(&self.setup.key, &prologue, &secret, &[], question) else {
            self.counters.damaged += 1;
            return;
        };
        self.expire_cookies(index);
        let mut kept = noise::Message::new();
        // One that was understood is not longer than that.
        let _ = kept.extend_from_slice(question);
        self.say(at, node, Body::Welcome(reply, &answer.message));
        self.peers[index].answered = Some(Answered {
            question: kept,
            answer: answer.message,
            session: Session::new(now, answer.keys, cookies.sender.identity, at),
        });
    }

    pub(crate) fn on_welcome(
        &mut self,
        now: Instant,
        at: Endpoint,
        node: u8,
        cookies: Cookies,
        answer: &[u8],
    ) {
        let Some(index) = self.accept(now, at, node, cookies) else {
            return;
        };
        let greeting = self.peers[index].greeting.as_ref();
        self.took_long = greeting.is_some();
        let finished = greeting.and_then(|greeting| greeting.initiator.finish(answer));
        let Some((keys, _)) = finished else {
            self.counters.late += 1;
            return;
        };
        self.adopt(
            now,
            index,
            Session::new(now, keys, cookies.sender.identity, at),
        );
        // The other side uses the session once it has seen that we do.
        self.peers[index].must_ping = true;
    }

    /// The other side has proved that it knows the key of a new session.
    pub(crate) fn adopt(&mut self, now: Instant, index: usize, session: Session) {
        let peer = &mut self.peers[index];
        let before = peer.session.as_ref().map(|before| before.identity);
        if before.is_some_and(|before| before != session.identity) {
            peer.former = before;
            peer.completed = Default::default();
            peer.departures.clear(&mut self.outgoing);
            self.arrivals.forget(peer.node);
            peer.has_joined = false;
        }
        peer.departures.resend_all();
        (peer.address, peer.identity) = (session.address, session.identity);
        (peer.greeting, peer.answered, peer.offer) = (None, None, None);
        peer.session = Some(session);
        self.expire_cookies(index);
        self.counters.handshakes += 1;
        self.on_heard(now, index);
    }

    pub(crate) fn on_heard(&mut self, now: Instant, index: usize) {
        let peer = &mut self.peers[index];
        peer.heard = now;
        if !peer.has_joined {
            peer.has_joined = true;
            self.notices.add(now, notice(peer, Event::Joined));
        }
    }

    /// Tells the other side and our log why nothing passes.
    pub(crate) fn refuse_stranger(
        &mut self,
        now: Instant,
        at: Endpoint,
        node: u8,
        reason: Refusal,
    ) {
        if self.refusals.take(now, 1).is_ok() {
            // A MAC with the cluster key would let the stranger test guesses offline.
            self.say_with_key([0; 32], at, node, Body::Refusal(reason));
        }
        self.note_refusal(now, node, at, reason);
    }

    /// Anybody can send a refusal, so it is only logged.
    pub(crate) fn note_refusal(&mut self, now: Instant, node: u8, at: Endpoint, reason: Refusal) {
        let event = Event::Refused(reason);
        let address = at;
        self.notices.add(
            now,
            Notice {
                node,
                address,
                event,
            },
        );
    }
}

pub(crate) fn notice(peer: &Peer, event: Event) -> Notice {
    Notice {
        node: peer.node,
        address: peer.address,
        event,
    }
}

/// What both sides must agree on: the protocol and who they are.
pub(crate) fn prologue(initiator: u8, other: u8) -> [u8; 8] {
    let [a, b, c, d, e] = *b"rayos";
    [a, b, c, d, e, VERSION, initiator, other]
}
