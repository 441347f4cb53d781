//! Joining with a token instead of the cluster key: both sides.
//!
//! Invariant: the key is sent only after the token has been consumed in the replicated store, so a token works once. A
//! repeated request gets the same response.
//!
//! A token is derived from the key and a random ID, so any node can verify it without stored state. Expiry and reuse
//! are checked elsewhere.

use crate::cipher::Key;
use crate::datagram::{
    ANY_NODE, CONTROL_BYTES_MAX, ClusterDatagram, DatagramBody, PeerAuth, PeerRejection,
    is_authentic,
};
use crate::handshake::prologue;
use crate::noise::NoisePattern;
use crate::peer::PeerEvent;
use crate::{ClusterTransport, noise};
use core::fmt;
use rayos_base::digest::{Hex, parse_hex, sha256};
use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// How long a join attempt is remembered. A request that arrives later starts a new attempt.
const JOIN_LIFETIME: Duration = Duration::from_secs(30);

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of a join attempt. It allows for the admitting node having to wait for a leader.
const TIMEOUT: Duration = Duration::from_secs(10);

pub type JoinId = u64;

pub(crate) struct PendingJoin {
    id: JoinId,
    node: u8,
    at: Endpoint,
    since: Instant,
    token: TokenId,
    initiation: noise::NoiseMessage,
    stage: Stage,
}

enum Stage {
    Received,
    /// The token is being validated.
    Validating,
    /// The token was valid. The field holds the response to the joining machine.
    Admitted(noise::NoiseMessage),
}

impl ClusterTransport {
    pub fn join_token(&self, id: TokenId) -> JoinToken {
        self.invited_token(id)
            .unwrap_or_else(|| JoinToken::new(&self.config.key, id))
    }

    pub(crate) fn on_join(
        &mut self,
        now: Instant,
        at: Endpoint,
        node: u8,
        token: TokenId,
        initiation: &[u8],
    ) {
        self.joins
            .retain(|join| now.since(join.since) < JOIN_LIFETIME);
        if let Some(join) = self
            .joins
            .iter()
            .find(|it| it.initiation[..] == *initiation)
        {
            if let Stage::Admitted(response) = &join.stage {
                let key = self.join_token(join.token).key();
                let response = response.clone();
                self.send_control_with_key(key, at, node, DatagramBody::Admit(&response));
            }
            return;
        }

        if self.spent_tokens.iter().any(|spent| *spent == token) {
            return self.reject_join(at, node, token, PeerRejection::BadToken);
        }
        let mut joined = self.peers.iter().filter(|peer| peer.has_joined);
        if node == self.config.node || joined.any(|peer| peer.node == node) {
            return self.reject_join(at, node, token, PeerRejection::DuplicateNodeId);
        }

        let mut copy = noise::NoiseMessage::new();
        if copy.extend_from_slice(initiation).is_err() {
            self.counters.foreign += 1;
            return;
        }

        self.last_join_id += 1;
        let join = PendingJoin {
            id: self.last_join_id,
            node,
            at,
            since: now,
            token,
            initiation: copy,
            stage: Stage::Received,
        };
        // If the table is full, the request is dropped and the joining machine sends it again.
        let _ = self.joins.push(join);
    }

    fn reject_join(&mut self, at: Endpoint, node: u8, token: TokenId, reason: PeerRejection) {
        self.counters.tokens_refused += u64::from(reason == PeerRejection::BadToken);
        let key = self.join_token(token).key();
        self.send_control_with_key(key, at, node, DatagramBody::Reject(reason));
        self.notices
            .add(self.now, node, at, PeerEvent::Rejected(reason));
    }

    /// Returns the next token that a joining machine has presented. The token must be marked as used before the machine
    /// is admitted.
    pub fn next_presented_token(&mut self) -> Option<(JoinId, TokenId)> {
        let mut guests = self.joins.iter_mut();
        let join = guests.find(|join| matches!(join.stage, Stage::Received))?;
        join.stage = Stage::Validating;
        Some((join.id, join.token))
    }

    /// Handles the result of validating a token. If `was_valid` is `None`, validation was inconclusive and the machine
    /// may retry.
    pub fn on_token_checked(&mut self, now: Instant, join: JoinId, was_valid: Option<bool>) {
        let Some(index) = self.joins.iter().position(|it| it.id == join) else {
            return;
        };
        self.now = now;

        let PendingJoin {
            at, node, token, ..
        } = self.joins[index];
        if was_valid.is_some() {
            self.spent_tokens.push(token);
        }

        let key = self.join_token(token).key();
        let prologue = prologue(node, ANY_NODE);
        let initiation = &self.joins[index].initiation;
        if was_valid == Some(true)
            && let Some(response) = noise::respond(
                NoisePattern::Psk(key),
                &prologue,
                &self.rng.bytes(),
                &self.config.key,
                initiation,
            )
        {
            self.counters.admitted += 1;
            self.send_control_with_key(key, at, node, DatagramBody::Admit(&response.message));
            self.joins[index].stage = Stage::Admitted(response.message);
            return;
        }

        self.joins.remove(index);
        if was_valid.is_some() {
            self.reject_join(at, node, token, PeerRejection::BadToken);
        }
    }
}

pub type TokenId = [u8; 4];

/// A join token. Its text form is an ID, such as `4f1c22a0`, followed by a dot and a secret. The secret does not reveal
/// the cluster key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct JoinToken {
    pub id: TokenId,
    secret: [u8; 16],
}

impl JoinToken {
    pub(crate) fn new(cluster: &Key, id: TokenId) -> Self {
        let digest = sha256(&[b"rayos join token", cluster, &id]);
        let mut secret = [0; 16];
        secret.copy_from_slice(&digest[..16]);
        Self { id, secret }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.split_once('.')?;
        Some(Self {
            id: parse_hex(id, &mut [0; 4])?.try_into().ok()?,
            secret: parse_hex(secret, &mut [0; 16])?.try_into().ok()?,
        })
    }

    /// The handshake's pre-shared key, used instead of the cluster key.
    pub(crate) fn key(&self) -> Key {
        sha256(&[b"rayos join key", &self.secret])
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", Hex(&self.id), Hex(&self.secret))
    }
}

pub struct JoinHandshake {
    node: u8,
    token: JoinToken,
    /// A rejection which claims that the token is wrong. The claim cannot be authenticated, so it is reported only if
    /// the join times out.
    unverified: Option<PeerRejection>,
    initiator: noise::Initiator,
    initiation: noise::NoiseMessage,
    send_at: Instant,
    deadline: Instant,
}

/// Result of a join attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum JoinOutcome {
    Admitted(Key),
    Rejected(PeerRejection),
    TimedOut,
}

impl JoinHandshake {
    /// Starts a join attempt that requests the node ID `node`. `secret` must be random.
    pub fn new(now: Instant, node: u8, token: &JoinToken, secret: Key) -> Self {
        let prologue = prologue(node, ANY_NODE);
        let (initiator, initiation) =
            noise::Initiator::new(NoisePattern::Psk(token.key()), &prologue, secret, &[]);
        Self {
            node,
            token: *token,
            unverified: None,
            initiator,
            initiation,
            send_at: now,
            deadline: now + TIMEOUT,
        }
    }

    /// The join request, if it is due to be sent.
    pub fn next_datagram(&mut self, now: Instant) -> Option<Vec<u8, CONTROL_BYTES_MAX>> {
        if now < self.send_at {
            return None;
        }
        self.send_at = now + RETRY_INTERVAL;
        let body = DatagramBody::Join {
            token: self.token.id,
            initiation: &self.initiation,
        };
        let from = self.node;
        let to = ANY_NODE;
        Some(
            ClusterDatagram {
                from,
                to,
                auth: PeerAuth::ClusterKey,
                body,
            }
            .to_signed_bytes(&self.token.key()),
        )
    }

    /// Handles an untrusted datagram.
    pub fn receive(&mut self, datagram: &[u8]) -> Option<JoinOutcome> {
        let repr = ClusterDatagram::parse(datagram)
            .ok()
            .filter(|repr| repr.to == self.node)?;
        let is_authentic = is_authentic(datagram, &self.token.key());
        match repr.body {
            DatagramBody::Admit(response) if is_authentic => {
                let (_, payload) = self.initiator.finish(response)?;
                payload[..].try_into().ok().map(JoinOutcome::Admitted)
            }
            DatagramBody::Reject(reason) if is_authentic => Some(JoinOutcome::Rejected(reason)),
            DatagramBody::Reject(reason) => {
                self.unverified = Some(reason);
                None
            }
            _ => None,
        }
    }

    pub fn check_timeout(&self, now: Instant) -> Option<JoinOutcome> {
        (now >= self.deadline).then_some(
            self.unverified
                .map_or(JoinOutcome::TimedOut, JoinOutcome::Rejected),
        )
    }

    pub fn next_deadline(&self) -> Instant {
        self.send_at.min(self.deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::ToString;

    #[test]
    fn a_token_round_trips_and_malformed_text_is_rejected() {
        let token = JoinToken::new(&[7; 32], *b"abcd");
        let text = token.to_string();
        assert_eq!(text.len(), 41);
        assert!(JoinToken::parse(&text) == Some(token));
        for bad in ["", ".", &text[1..], &text[..40], &text.replace('.', "0")] {
            assert!(JoinToken::parse(bad).is_none(), "{bad}");
        }
        assert!(JoinToken::new(&[8; 32], *b"abcd") != token);
    }
}
