//! Echo requests, which measure the round-trip time to another node.
//!
//! A request is a 0 byte, a sequence number and padding; the reply is a 1 byte and the same number.

use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::time::{Duration, Instant};
use rayos_transport::{CLUSTER_ECHOES_MAX, ClusterChannel, ClusterSendError, ClusterTransport};

/// The timeout of an echo request. The transport allows one second for delivering the request, and one for the reply.
pub(super) const ECHO_TIMEOUT: Duration = Duration::from_secs(2);

const REQUEST: u8 = 0;
const REPLY: u8 = 1;
/// Size of the header: kind and sequence number.
pub(super) const ECHO_BYTES_MIN: usize = 9;

#[derive(Default)]
pub(super) struct EchoService {
    waiting: Vec<Echo, CLUSTER_ECHOES_MAX>,
    next_number: u64,
    refused: u64,
}

struct Echo {
    number: u64,
    node: u8,
    since: Instant,
    /// Receives the round-trip time, or `None` on timeout.
    reply: Sender<Option<Duration>>,
}

impl EchoService {
    pub(super) fn ping(
        &mut self,
        now: Instant,
        transport: &mut ClusterTransport,
        node: u8,
        bytes: usize,
        reply: Sender<Option<Duration>>,
    ) -> Result<(), ClusterSendError> {
        if self.waiting.is_full() {
            self.refused += 1;
            return Err(ClusterSendError::Full);
        }
        let number = self.next_number;
        let mut message = alloc::vec![REQUEST; bytes.max(ECHO_BYTES_MIN)];
        message[1..ECHO_BYTES_MIN].copy_from_slice(&number.to_le_bytes());
        transport.send(node, ClusterChannel::Echo, &message)?;
        self.next_number += 1;
        let echo = Echo {
            number,
            node,
            since: now,
            reply,
        };
        self.waiting.push(echo).map_err(|_| ClusterSendError::Full)
    }

    /// Replies to incoming echo requests, and matches incoming replies to pending requests.
    pub(super) fn receive(&mut self, now: Instant, transport: &mut ClusterTransport) {
        while let Some((from, message)) = transport.next_message(ClusterChannel::Echo) {
            let Some(([kind, number @ ..], _)) = message.split_first_chunk::<ECHO_BYTES_MIN>()
            else {
                continue;
            };
            let kind = *kind;
            let number = u64::from_le_bytes(*number);
            let is_answered = |echo: &Echo| (echo.node, echo.number) == (from, number);
            if kind == REQUEST {
                let mut response = [REPLY; ECHO_BYTES_MIN];
                response[1..].copy_from_slice(&number.to_le_bytes());
                // If the send queue is full, the reply is dropped and the peer's ping times out.
                let _ = transport.send(from, ClusterChannel::Echo, &response);
            } else if let Some(index) = self.waiting.iter().position(is_answered)
                && let Some(echo) = self.waiting.remove(index)
            {
                echo.reply.send(Some(now.since(echo.since)));
            }
        }
    }

    pub(super) fn step(&mut self, now: Instant) {
        while self.next_deadline().is_some_and(|at| at <= now)
            && let Some(echo) = self.waiting.remove(0)
        {
            echo.reply.send(None);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let first = self.waiting.first()?;
        Some(first.since + ECHO_TIMEOUT)
    }

    pub(super) fn usage(&self) -> Usage {
        usage!(CLUSTER_ECHOES_MAX, used: self.waiting.len(), refused: self.refused)
    }
}
