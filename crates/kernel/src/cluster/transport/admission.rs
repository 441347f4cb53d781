//! Lets machines in that have a token instead of the cluster key.
//!
//! Invariant: the key leaves only after the replicated data has given the token up, so it is good once. A question that
//! comes again gets the same answer.

use super::datagram::{Body, EVERYBODY, Refusal};
use super::join_token::{JoinToken, TokenId};
use super::meeting::prologue;
use super::{Transport, noise};
use crate::base::time::{Duration, Instant};
use crate::net::packet::Endpoint;

/// A machine that still asks after that starts anew.
const KEPT_FOR: Duration = Duration::from_secs(30);

pub type GuestId = u64;

pub struct Guest {
    id: GuestId,
    node: u8,
    at: Endpoint,
    since: Instant,
    token: TokenId,
    question: noise::Message,
    answer: noise::Message,
    stage: Stage,
}

#[derive(PartialEq, Eq)]
enum Stage {
    Heard,
    /// It is being found out whether the token is good.
    Checked,
    Admitted,
}

impl Transport {
    pub fn join_token(&self, id: TokenId) -> JoinToken {
        JoinToken::new(&self.setup.key, id)
    }

    pub(super) fn on_join(
        &mut self,
        now: Instant,
        at: Endpoint,
        node: u8,
        (token, question): (TokenId, &[u8]),
    ) {
        self.guests
            .retain(|guest| now.since(guest.since) < KEPT_FOR);
        if let Some(guest) = self.guests.iter().find(|it| it.question[..] == *question) {
            if guest.stage == Stage::Admitted {
                let answer = guest.answer.clone();
                self.say(at, node, Body::Admit(&answer));
            }
            return;
        }
        if self.handshakes.take(now, 1).is_err() {
            self.counters.handshakes_refused += 1;
            return;
        }
        self.took_long = true;
        let mut joined = self.peers.iter().filter(|peer| peer.has_joined);
        if node == self.setup.node || joined.any(|peer| peer.node == node) {
            return self.refuse(now, at, node, Refusal::NumberTaken);
        }
        let (secret, prologue) = (self.rng.bytes(), prologue(node, EVERYBODY));
        let key = self.join_token(token).key();
        let answer = noise::answer(&key, &prologue, &secret, &self.setup.key, question);
        let Some(answer) = answer else {
            return self.refuse_token(now, at, node);
        };
        let mut kept = noise::Message::new();
        // One that was understood is not longer than that.
        let _ = kept.extend_from_slice(question);
        self.guests_heard += 1;
        let guest = Guest {
            id: self.guests_heard,
            node,
            at,
            since: now,
            token,
            question: kept,
            answer: answer.message,
            stage: Stage::Heard,
        };
        // One that finds no room asks again.
        let _ = self.guests.push(guest);
    }

    fn refuse_token(&mut self, now: Instant, at: Endpoint, node: u8) {
        self.counters.tokens_refused += 1;
        self.refuse(now, at, node, Refusal::BadToken);
    }

    /// A token that somebody has shown, and that has to be given up before he gets in.
    pub fn next_shown_token(&mut self) -> Option<(GuestId, TokenId)> {
        let mut guests = self.guests.iter_mut();
        let guest = guests.find(|guest| guest.stage == Stage::Heard)?;
        guest.stage = Stage::Checked;
        Some((guest.id, guest.token))
    }

    /// `was_good` is `None` if that could not be found out; then the machine may ask again.
    pub fn on_token_checked(&mut self, now: Instant, guest: GuestId, was_good: Option<bool>) {
        let Some(index) = self.guests.iter().position(|it| it.id == guest) else {
            return;
        };
        let guest = &mut self.guests[index];
        let (at, node) = (guest.at, guest.node);
        if was_good == Some(true) {
            guest.stage = Stage::Admitted;
            let answer = guest.answer.clone();
            self.counters.admitted += 1;
            return self.say(at, node, Body::Admit(&answer));
        }
        self.guests.remove(index);
        if was_good == Some(false) {
            self.refuse_token(now, at, node);
        }
    }
}
