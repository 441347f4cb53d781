//! Measures the way to another node with messages that it confirms.
//!
//! A question is a zero byte, a number and as many bytes as are to be carried; the answer is
//! a one and the number.

use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Reply;
use rayos_base::time::{Duration, Instant};
use rayos_peer::{CLUSTER_ECHOES_MAX, Channel, Refused, Transport};

/// The transport gives a message up after a second, and the answer is another one.
pub const ECHO_PATIENCE: Duration = Duration::from_secs(2);

const QUESTION: u8 = 0;
const ANSWER: u8 = 1;
/// Bytes of the kind and the number.
pub const ECHO_BYTES_LEAST: usize = 9;

#[derive(Default)]
pub struct Echoes {
    waiting: Vec<Echo, CLUSTER_ECHOES_MAX>,
    asked: u64,
    refused: u64,
}

struct Echo {
    number: u64,
    node: u8,
    since: Instant,
    /// `None` is said when nothing came.
    reply: Reply<Option<Duration>>,
}

impl Echoes {
    pub fn ask(
        &mut self,
        now: Instant,
        transport: &mut Transport,
        (node, bytes): (u8, usize),
        reply: Reply<Option<Duration>>,
    ) -> Result<(), Refused> {
        if self.waiting.is_full() {
            self.refused += 1;
            return Err(Refused::Full);
        }
        let number = self.asked;
        let mut message = alloc::vec![QUESTION; bytes.max(ECHO_BYTES_LEAST)];
        message[1..ECHO_BYTES_LEAST].copy_from_slice(&number.to_le_bytes());
        transport.send(node, Channel::Echo, &message)?;
        self.asked += 1;
        let echo = Echo {
            number,
            node,
            since: now,
            reply,
        };
        self.waiting.push(echo).map_err(|_| Refused::Full)
    }

    /// Answers questions of others, and hears answers to own ones.
    pub fn receive(&mut self, now: Instant, transport: &mut Transport) {
        while let Some((from, message)) = transport.take(Channel::Echo) {
            let Some(([kind, number @ ..], _)) = message.split_first_chunk::<ECHO_BYTES_LEAST>()
            else {
                continue;
            };
            let (kind, number) = (*kind, u64::from_le_bytes(*number));
            if kind == QUESTION {
                let mut answer = [ANSWER; ECHO_BYTES_LEAST];
                answer[1..].copy_from_slice(&number.to_le_bytes());
                // One that finds no room is missed, and that is the truth about the way.
                let _ = transport.send(from, Channel::Echo, &answer);
            } else {
                self.end(
                    |echo| (echo.node, echo.number) == (from, number),
                    |echo| Some(now.since(echo.since)),
                );
            }
        }
    }

    pub fn step(&mut self, now: Instant) {
        self.end(|echo| echo.since + ECHO_PATIENCE <= now, |_| None);
    }

    fn end(&mut self, is_over: impl Fn(&Echo) -> bool, answer: impl Fn(&Echo) -> Option<Duration>) {
        self.waiting.retain(|echo| {
            let is_over = is_over(echo);
            if is_over {
                echo.reply.offer(answer(echo));
            }
            !is_over
        });
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let first = self.waiting.first()?;
        Some(first.since + ECHO_PATIENCE)
    }

    pub fn usage(&self) -> Usage {
        Usage::of("CLUSTER_ECHOES_MAX", CLUSTER_ECHOES_MAX)
            .used(self.waiting.len() as u64)
            .refused(self.refused)
    }
}
