//! Linearizable reads for this node's clients (Raft's ReadIndex).
//!
//! Reads are batched into rounds. A round asks the leader for one read index, and is served from local data once that
//! index is applied. Reads that arrive meanwhile wait for the next round.

use super::writes::{LeaderTerm, RESEND_PERIOD, TIMEOUT};
use alloc::vec::Vec;
use rayos_base::pause::Pause;
use rayos_base::time::Instant;
use rayos_raft::{Index, ReadState, ReadTicket};
use rayos_redis::clients::ClientId;

#[derive(Default)]
pub(super) struct ReadQueue {
    waiting: Vec<ClientId>,
    round: Option<Round>,
    rounds: u64,
}

struct Round {
    clients: Vec<ClientId>,
    since: Instant,
    state: RoundState,
}

#[derive(Clone, Copy)]
enum RoundState {
    Unsent,
    /// This node is the leader, and is waiting for its own Raft instance to confirm the read.
    Ticket(ReadTicket),
    Sent(LeaderTerm, Instant),
    Applying(Index),
}

impl ReadQueue {
    pub(super) fn add(&mut self, client: ClientId) {
        self.waiting.push(client);
    }

    /// Begins a round if none is active. Its timeout runs even while there is no leader.
    fn begin(&mut self, now: Instant) {
        if self.round.is_none() && !self.waiting.is_empty() {
            self.rounds += 1;
            self.round = Some(Round {
                clients: core::mem::take(&mut self.waiting),
                since: now,
                state: RoundState::Unsent,
            });
        }
    }

    /// Returns the round's number if a request to the leader is due.
    pub(super) fn next_due_round(&mut self, now: Instant, leader: LeaderTerm) -> Option<u64> {
        self.begin(now);
        let is_due = match self.round.as_ref()?.state {
            RoundState::Unsent => true,
            RoundState::Sent(sent_to, at) => sent_to != leader || now >= at + RESEND_PERIOD,
            RoundState::Ticket(_) | RoundState::Applying(_) => false,
        };
        is_due.then_some(self.rounds)
    }

    pub(super) fn on_sent(&mut self, now: Instant, leader: LeaderTerm) {
        self.set(RoundState::Sent(leader, now));
    }

    pub(super) fn on_ticket(&mut self, ticket: ReadTicket) {
        self.set(RoundState::Ticket(ticket));
    }

    pub(super) fn on_read_index(&mut self, number: u64, index: Index) {
        if number == self.rounds
            && let Some(Round {
                state: state @ RoundState::Sent(..),
                ..
            }) = &mut self.round
        {
            *state = RoundState::Applying(index);
        }
    }

    fn set(&mut self, state: RoundState) {
        if let Some(round) = &mut self.round {
            round.state = state;
        }
    }

    /// Removes and returns the clients that can be served now.
    pub(super) fn take_ready(
        &mut self,
        applied: Index,
        state_of: impl FnOnce(ReadTicket) -> ReadState,
    ) -> Vec<ClientId> {
        let is_ready = match self.round.as_ref().map(|round| round.state) {
            Some(RoundState::Applying(index)) => applied >= index,
            Some(RoundState::Ticket(ticket)) => match state_of(ticket) {
                ReadState::Ready => true,
                ReadState::Waiting => false,
                ReadState::Aborted => {
                    self.set(RoundState::Unsent);
                    false
                }
            },
            _ => false,
        };
        if !is_ready {
            return Vec::new();
        }
        let round = self.round.take();
        round.map_or_else(Vec::new, |round| round.clients)
    }

    pub(super) fn on_pause(&mut self, pause: Pause) {
        if let Some(round) = &mut self.round {
            pause.exclude_from_wait(&mut round.since);
        }
    }

    /// Removes and returns the clients whose round has timed out.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<ClientId> {
        self.begin(now);
        let is_late = |round: &mut Round| now >= round.since + TIMEOUT;
        let round = self.round.take_if(is_late);
        round.map_or_else(Vec::new, |round| round.clients)
    }

    /// Returns the earlier of the next timeout and the next resend. Resends count only if there is a leader.
    pub(super) fn next_deadline(&self, has_leader: bool) -> Option<Instant> {
        let round = self.round.as_ref()?;
        let end = round.since + TIMEOUT;
        Some(match round.state {
            RoundState::Sent(_, at) if has_leader => end.min(at + RESEND_PERIOD),
            _ => end,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::time::Duration;
    use rayos_raft::NodeId;

    #[test]
    fn later_reads_wait_for_the_next_round() {
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        let leader = LeaderTerm {
            node: NodeId(2),
            term: 1,
        };
        let mut reads = ReadQueue::default();
        let never = |_: ReadTicket| -> ReadState { unreachable!("another node leads") };
        reads.add(1);
        assert_eq!(reads.next_due_round(at(0), leader), Some(1));
        reads.on_sent(at(0), leader);
        reads.add(2);
        assert_eq!(reads.next_due_round(at(1), leader), None);
        assert_eq!(reads.next_due_round(at(1000), leader), Some(1));
        reads.on_read_index(1, 7);
        assert!(reads.take_ready(6, never).is_empty());
        assert_eq!(reads.take_ready(7, never), [1]);
        assert_eq!(reads.next_due_round(at(1001), leader), Some(2));
        assert!(reads.expire(at(1002)).is_empty());
        assert_eq!(reads.expire(at(6001)), [2]);
        // There is no leader.
        reads.add(3);
        assert!(reads.expire(at(7000)).is_empty());
        assert_eq!(reads.expire(at(10000)), [3]);
    }
}
