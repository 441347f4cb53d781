//! How nodes find each other and agree on keys.
//!
//! Each node announces itself, and the one with the lower number begins the handshake. An
//! announcement proves nothing, so it only starts one; what there is stays until another
//! node has proved that it knows the cluster key.

use super::datagram::{Body, EVERYBODY, Refusal, VERSION};
use super::notice::{Event, Notice};
use super::peer::{Answered, Greeting, Peer};
use super::session::Session;
use super::{CLUSTER_PORT, Transport, noise};
use crate::base::time::{Duration, Instant};
use crate::net::packet::Endpoint;
use core::net::IpAddr;

const GREET_AGAIN_FIRST: Duration = Duration::from_millis(250);
/// Doubled with each try up to 4 s.
const GREET_DOUBLINGS_MAX: u32 = 4;
const ANNOUNCE_FIRST: Duration = Duration::from_millis(250);
/// Doubled with each time up to 8 s.
const ANNOUNCE_DOUBLINGS_MAX: u32 = 5;

impl Transport {
    /// Says where it is, to the whole network and to the nodes that it was told of.
    pub(super) fn maybe_announce(&mut self, now: Instant, lan: Option<IpAddr>) {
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
            self.announce_to(Endpoint { address, port });
        }
    }

    fn announce_to(&mut self, to: Endpoint) {
        let identity = self.identity;
        self.say(to, EVERYBODY, Body::Announce { identity });
    }

    pub(super) fn on_announce(&mut self, now: Instant, at: Endpoint, node: u8, identity: u64) {
        if node == self.setup.node {
            if identity != self.identity {
                self.note_refusal(now, node, at, Refusal::NumberTaken);
            }
            return;
        }
        let Some(index) = self.meet(now, node, at, identity) else {
            return;
        };
        let peer = &mut self.peers[index];
        if peer.is_joined_as(identity) {
            return;
        }
        if (peer.address, peer.identity) != (at, identity) {
            (peer.address, peer.identity) = (at, identity);
            peer.greeting = None;
        }
        if node < self.setup.node {
            // It is the one that begins, once it knows of us.
            self.announce_to(at);
        }
    }

    /// The place of a node in the table. A new one takes the place of one that never joined,
    /// for anybody can announce any number.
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
    pub(super) fn maybe_greet(&mut self, now: Instant) {
        let own = self.setup.node;
        let needs_one =
            |peer: &Peer| own < peer.node && peer.greeting.is_none() && peer.renew_at() <= now;
        let Some(index) = self.peers.iter().position(needs_one) else {
            return;
        };
        let prologue = prologue(own, self.peers[index].node);
        let (secret, identity) = (self.rng.bytes(), self.identity.to_le_bytes());
        let key = &self.setup.key;
        let (initiator, message) = noise::Initiator::new(key, &prologue, secret, &identity);
        self.peers[index].greeting = Some(Greeting {
            initiator,
            message,
            tries: 0,
            due: now,
        });
    }

    /// Says the first message of a handshake, and again while it has no answer.
    pub(super) fn maybe_repeat_greeting(&mut self, now: Instant, index: usize) {
        let peer = &mut self.peers[index];
        let (node, to) = (peer.node, peer.address);
        if let Some(greeting) = peer.greeting.as_mut().filter(|known| known.due <= now) {
            let doublings = greeting.tries.min(GREET_DOUBLINGS_MAX);
            greeting.due = now + Duration::from_nanos(GREET_AGAIN_FIRST.as_nanos() << doublings);
            greeting.tries += 1;
            let message = greeting.message.clone();
            self.say(to, node, Body::Hello(&message));
        }
    }

    pub(super) fn on_hello(&mut self, now: Instant, at: Endpoint, node: u8, question: &[u8]) {
        let known = self.peers.iter().find(|peer| peer.node == node);
        let known = known.and_then(|peer| peer.answered.as_ref());
        if let Some(answered) = known.filter(|known| known.question[..] == *question) {
            let answer = answered.answer.clone();
            return self.say(at, node, Body::Welcome(&answer));
        }
        if self.handshakes.take(now, 1).is_err() {
            self.counters.handshakes_refused += 1;
            return;
        }
        self.took_long = true;
        let (secret, own) = (self.rng.bytes(), self.identity.to_le_bytes());
        let prologue = prologue(node, self.setup.node);
        let answer = noise::answer(&self.setup.key, &prologue, &secret, &own, question);
        let Some(answer) = answer else {
            self.counters.other_key += 1;
            return self.refuse(now, at, node, Refusal::OtherKey);
        };
        let (Some(identity), Some(index)) = (
            identity_in(&answer.payload),
            self.meet(now, node, at, self.identity),
        ) else {
            return;
        };
        if self.is_double(index, identity) {
            return self.refuse(now, at, node, Refusal::NumberTaken);
        }
        let mut kept = noise::Message::new();
        // One that was understood is not longer than that.
        let _ = kept.extend_from_slice(question);
        self.say(at, node, Body::Welcome(&answer.message));
        self.peers[index].answered = Some(Answered {
            question: kept,
            answer: answer.message,
            session: Session::new(now, answer.keys, identity, at),
        });
    }

    pub(super) fn on_welcome(&mut self, now: Instant, at: Endpoint, node: u8, answer: &[u8]) {
        let Some(index) = self.peers.iter().position(|peer| peer.node == node) else {
            return;
        };
        let greeting = self.peers[index].greeting.as_ref();
        self.took_long = greeting.is_some();
        let finished = greeting.and_then(|greeting| greeting.initiator.finish(answer));
        let Some((keys, payload)) = finished else {
            self.counters.late += 1;
            return;
        };
        let Some(identity) = identity_in(&payload) else {
            return;
        };
        if self.is_double(index, identity) {
            return self.refuse(now, at, node, Refusal::NumberTaken);
        }
        self.adopt(now, index, Session::new(now, keys, identity, at));
        // The other side uses the session once it has seen that we do.
        self.peers[index].must_ping = true;
    }

    /// Does a boot speak that another one has followed, which is still there?
    fn is_double(&self, index: usize, identity: u64) -> bool {
        let peer = &self.peers[index];
        peer.has_joined && peer.former == Some(identity)
    }

    /// The other side has proved that it knows the key of a new session.
    pub(super) fn adopt(&mut self, now: Instant, index: usize, session: Session) {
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
        (peer.greeting, peer.answered, peer.refusal) = (None, None, None);
        peer.session = Some(session);
        self.counters.handshakes += 1;
        self.on_heard(now, index);
    }

    pub(super) fn on_heard(&mut self, now: Instant, index: usize) {
        let peer = &mut self.peers[index];
        peer.heard = now;
        if !peer.has_joined {
            peer.has_joined = true;
            self.notices.add(now, notice(peer, Event::Joined));
        }
    }

    /// Tells the other side and our log why nothing passes.
    pub(super) fn refuse(&mut self, now: Instant, at: Endpoint, node: u8, reason: Refusal) {
        self.say(at, node, Body::Refusal(reason));
        self.note_refusal(now, node, at, reason);
    }

    /// Nobody vouches for a refusal, so it is noted and changes nothing.
    pub(super) fn note_refusal(&mut self, now: Instant, node: u8, at: Endpoint, reason: Refusal) {
        let peer = self.peers.iter_mut().find(|peer| peer.node == node);
        // A token says nothing of the node whose number its bearer wants.
        if let Some(peer) = peer.filter(|_| reason != Refusal::BadToken) {
            peer.refusal = Some(reason);
        }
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

pub(super) fn notice(peer: &Peer, event: Event) -> Notice {
    Notice {
        node: peer.node,
        address: peer.address,
        event,
    }
}

/// What both sides must agree on: the protocol and who they are.
pub(super) fn prologue(initiator: u8, other: u8) -> [u8; 8] {
    let [a, b, c, d, e] = *b"rayos";
    [a, b, c, d, e, VERSION, initiator, other]
}

fn identity_in(payload: &noise::Payload) -> Option<u64> {
    let bytes = payload[..].try_into().ok()?;
    Some(u64::from_le_bytes(bytes))
}
