//! The joining side: exchanges a token for the cluster key.

use crate::cipher::Key;
use crate::datagram::{
    ANY_NODE, CONTROL_BYTES_MAX, ClusterDatagram, DatagramBody, PeerRejection, is_authentic,
};
use crate::handshake::prologue;
use crate::join_token::JoinToken;
use crate::noise;
use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The other side may have to wait for a leader.
const TIMEOUT: Duration = Duration::from_secs(10);

pub struct Joiner {
    node: u8,
    token: JoinToken,
    /// A rejection of a wrong token cannot be authenticated, so it is reported only at the timeout.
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

impl Joiner {
    /// `node` is the requested node ID; `secret` must be random.
    pub fn new(now: Instant, node: u8, token: &JoinToken, secret: Key) -> Self {
        let prologue = prologue(node, ANY_NODE);
        let (initiator, initiation) = noise::Initiator::new(&token.key(), &prologue, secret, &[]);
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
        let (from, to) = (self.node, ANY_NODE);
        Some(ClusterDatagram { from, to, body }.sign(&self.token.key()))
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
