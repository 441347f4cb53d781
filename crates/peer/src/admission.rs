//! Admits machines that have a join token instead of the cluster key.
//!
//! Invariant: the key is sent only after the token has been consumed in the replicated store, so a token works once. A
//! repeated request gets the same response.

use crate::datagram::{ANY_NODE, DatagramBody, PeerRejection};
use crate::handshake::prologue;
use crate::join_token::{JoinToken, TokenId};
use crate::{ClusterTransport, noise};
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// Lifetime of a join attempt; a later request starts a new one.
const JOIN_LIFETIME: Duration = Duration::from_secs(30);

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
    /// Holds the response, which is computed only for a valid token.
    Admitted(noise::NoiseMessage),
}

impl ClusterTransport {
    pub fn join_token(&self, id: TokenId) -> JoinToken {
        JoinToken::new(&self.config.key, id)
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
                let (key, response) = (self.join_token(join.token).key(), response.clone());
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
        // If the table is full, the machine retries.
        let _ = self.joins.push(join);
    }

    fn reject_join(&mut self, at: Endpoint, node: u8, token: TokenId, reason: PeerRejection) {
        self.counters.tokens_refused += u64::from(reason == PeerRejection::BadToken);
        self.send_control_with_key(
            self.join_token(token).key(),
            at,
            node,
            DatagramBody::Reject(reason),
        );
        self.log_rejection(self.now, node, at, reason);
    }

    /// The next presented token, which must be consumed before its machine is admitted.
    pub fn next_presented_token(&mut self) -> Option<(JoinId, TokenId)> {
        let mut guests = self.joins.iter_mut();
        let join = guests.find(|join| matches!(join.stage, Stage::Received))?;
        join.stage = Stage::Validating;
        Some((join.id, join.token))
    }

    /// `was_valid` is `None` if validation was inconclusive; the machine may then retry.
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
        let (key, prologue) = (self.join_token(token).key(), prologue(node, ANY_NODE));
        let initiation = &self.joins[index].initiation;
        if was_valid == Some(true)
            && let Some(response) = noise::respond(
                &key,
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
