//! A machine that has a token, and asks a node for the cluster key.

use crate::cipher::Key;
use crate::datagram::{Body, EVERYBODY, GREETING_BYTES_MAX, Refusal, Repr, is_authentic};
use crate::join_token::JoinToken;
use crate::meeting::prologue;
use crate::noise;
use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};

const ASK_AGAIN: Duration = Duration::from_millis(500);
/// The other side may have to wait for a leader.
const PATIENCE: Duration = Duration::from_secs(10);

pub struct Joiner {
    node: u8,
    token: JoinToken,
    /// A node cannot authenticate its refusal of a wrong token, so that counts only at the timeout.
    unverified: Option<Refusal>,
    initiator: noise::Initiator,
    question: noise::Message,
    ask_at: Instant,
    until: Instant,
}

/// What became of it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Admitted(Key),
    Refused(Refusal),
    /// Nobody has answered.
    Silence,
}

impl Joiner {
    /// `node` is the number that this machine wants to have, and `secret` must be random.
    pub fn new(now: Instant, node: u8, token: &JoinToken, secret: Key) -> Self {
        let prologue = prologue(node, EVERYBODY);
        let (initiator, question) = noise::Initiator::new(&token.key(), &prologue, secret, &[]);
        Self {
            node,
            token: *token,
            unverified: None,
            initiator,
            question,
            ask_at: now,
            until: now + PATIENCE,
        }
    }

    /// What is to be sent now.
    pub fn next_datagram(&mut self, now: Instant) -> Option<Vec<u8, GREETING_BYTES_MAX>> {
        if now < self.ask_at {
            return None;
        }
        self.ask_at = now + ASK_AGAIN;
        let body = Body::Join {
            token: self.token.id,
            question: &self.question,
        };
        let (from, to) = (self.node, EVERYBODY);
        Some(Repr { from, to, body }.sign(&self.token.key()))
    }

    /// Takes a datagram from the network, whatever it is.
    pub fn receive(&mut self, datagram: &[u8]) -> Option<Outcome> {
        let repr = Repr::parse(datagram)
            .ok()
            .filter(|repr| repr.to == self.node)?;
        let is_authentic = is_authentic(datagram, &self.token.key());
        match repr.body {
            Body::Admit(answer) if is_authentic => {
                let (_, payload) = self.initiator.finish(answer)?;
                payload[..].try_into().ok().map(Outcome::Admitted)
            }
            Body::Refusal(reason) if is_authentic => Some(Outcome::Refused(reason)),
            Body::Refusal(reason) => {
                self.unverified = Some(reason);
                None
            }
            _ => None,
        }
    }

    pub fn give_up(&self, now: Instant) -> Option<Outcome> {
        (now >= self.until).then_some(self.unverified.map_or(Outcome::Silence, Outcome::Refused))
    }

    pub fn next_deadline(&self) -> Instant {
        self.ask_at.min(self.until)
    }
}
