//! Lets machines in that have a token instead of the cluster key.
//!
//! Invariant: the key leaves only after the replicated data has given the token up, so it is good once. A question that
//! comes again gets the same answer.

use crate::datagram::{Body, EVERYBODY, Refusal};
use crate::join_token::{JoinToken, TokenId};
use crate::meeting::prologue;
use crate::{Transport, noise};
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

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
    stage: Stage,
}

enum Stage {
    Heard,
    /// It is being found out whether the token is good.
    Checked,
    /// With the answer, which is computed only for a good token.
    Admitted(noise::Message),
}

impl Transport {
    pub fn join_token(&self, id: TokenId) -> JoinToken {
        JoinToken::new(&self.setup.key, id)
    }

    pub(crate) fn on_join(
        &mut self,
        now: Instant,
        at: Endpoint,
        node: u8,
        (token, question): (TokenId, &[u8]),
    ) {
        self.guests
            .retain(|guest| now.since(guest.since) < KEPT_FOR);
        if let Some(guest) = self.guests.iter().find(|it| it.question[..] == *question) {
            if let Stage::Admitted(answer) = &guest.stage {
                let (key, answer) = (self.join_token(guest.token).key(), answer.clone());
                self.say_with_key(key, at, node, Body::Admit(&answer));
            }
            return;
        }
        if self.spent_tokens.iter().any(|spent| *spent == token) {
            return self.refuse_guest(at, node, token, Refusal::BadToken);
        }
        let mut joined = self.peers.iter().filter(|peer| peer.has_joined);
        if node == self.setup.node || joined.any(|peer| peer.node == node) {
            return self.refuse_guest(at, node, token, Refusal::NumberTaken);
        }
        let mut kept = noise::Message::new();
        if kept.extend_from_slice(question).is_err() {
            self.counters.foreign += 1;
            return;
        }
        self.guests_heard += 1;
        let guest = Guest {
            id: self.guests_heard,
            node,
            at,
            since: now,
            token,
            question: kept,
            stage: Stage::Heard,
        };
        // One that finds no room asks again.
        let _ = self.guests.push(guest);
    }

    fn refuse_guest(&mut self, at: Endpoint, node: u8, token: TokenId, reason: Refusal) {
        self.counters.tokens_refused += u64::from(reason == Refusal::BadToken);
        self.say_with_key(
            self.join_token(token).key(),
            at,
            node,
            Body::Refusal(reason),
        );
        self.note_refusal(self.now, node, at, reason);
    }

    /// A token that somebody has shown, and that has to be given up before he gets in.
    pub fn next_shown_token(&mut self) -> Option<(GuestId, TokenId)> {
        let mut guests = self.guests.iter_mut();
        let guest = guests.find(|guest| matches!(guest.stage, Stage::Heard))?;
        guest.stage = Stage::Checked;
        Some((guest.id, guest.token))
    }

    /// `was_good` is `None` if that could not be found out; then the machine may ask again.
    pub fn on_token_checked(&mut self, now: Instant, guest: GuestId, was_good: Option<bool>) {
        let Some(index) = self.guests.iter().position(|it| it.id == guest) else {
            return;
        };
        self.now = now;
        let Guest {
            at, node, token, ..
        } = self.guests[index];
        if was_good.is_some() {
            self.spent_tokens.push(token);
        }
        let (key, prologue) = (self.join_token(token).key(), prologue(node, EVERYBODY));
        let question = &self.guests[index].question;
        if was_good == Some(true)
            && let Some(answer) = noise::answer(
                &key,
                &prologue,
                &self.rng.bytes(),
                &self.setup.key,
                question,
            )
        {
            self.counters.admitted += 1;
            self.say_with_key(key, at, node, Body::Admit(&answer.message));
            self.guests[index].stage = Stage::Admitted(answer.message);
            return;
        }
        self.guests.remove(index);
        if was_good.is_some() {
            self.refuse_guest(at, node, token, Refusal::BadToken);
        }
    }
}
