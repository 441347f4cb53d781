//! Reads of this node's clients, which see all that was acknowledged.
//!
//! All that come together ask the leader once, and are answered from this node's own data as soon as that is as new
//! as the leader says. Others wait for the next round.

use super::writes::{Lead, PATIENCE, RESEND};
use alloc::vec::Vec;
use rayos_base::pause::Pause;
use rayos_base::time::Instant;
use rayos_raft::{Index, ReadState, ReadTicket};
use rayos_redis::clients::ClientId;

#[derive(Default)]
pub struct Reads {
    waiting: Vec<ClientId>,
    round: Option<Round>,
    rounds: u64,
}

struct Round {
    clients: Vec<ClientId>,
    since: Instant,
    way: Way,
}

/// How far a round is.
#[derive(Clone, Copy)]
enum Way {
    Unasked,
    /// This node leads.
    Ticket(ReadTicket),
    Asked(Lead, Instant),
    From(Index),
}

impl Reads {
    pub fn add(&mut self, client: ClientId) {
        self.waiting.push(client);
    }

    /// Begins a round when there is none. That counts also while nobody leads.
    fn begin(&mut self, now: Instant) {
        if self.round.is_none() && !self.waiting.is_empty() {
            self.rounds += 1;
            self.round = Some(Round {
                clients: core::mem::take(&mut self.waiting),
                since: now,
                way: Way::Unasked,
            });
        }
    }

    /// Is the leader to be asked? Then by that number.
    pub fn next(&mut self, now: Instant, lead: Lead) -> Option<u64> {
        self.begin(now);
        let is_due = match self.round.as_ref()?.way {
            Way::Unasked => true,
            Way::Asked(asked, at) => asked != lead || now >= at + RESEND,
            Way::Ticket(_) | Way::From(_) => false,
        };
        is_due.then_some(self.rounds)
    }

    pub fn on_asked(&mut self, now: Instant, lead: Lead) {
        self.set(Way::Asked(lead, now));
    }

    pub fn on_ticket(&mut self, ticket: ReadTicket) {
        self.set(Way::Ticket(ticket));
    }

    /// The leader's answer.
    pub fn on_answer(&mut self, number: u64, index: Index) {
        if number == self.rounds
            && let Some(Round {
                way: way @ Way::Asked(..),
                ..
            }) = &mut self.round
        {
            *way = Way::From(index);
        }
    }

    fn set(&mut self, way: Way) {
        if let Some(round) = &mut self.round {
            round.way = way;
        }
    }

    /// Those who can be answered now.
    pub fn take_ready(
        &mut self,
        applied: Index,
        state_of: impl FnOnce(ReadTicket) -> ReadState,
    ) -> Vec<ClientId> {
        let is_ready = match self.round.as_ref().map(|round| round.way) {
            Some(Way::From(index)) => applied >= index,
            Some(Way::Ticket(ticket)) => match state_of(ticket) {
                ReadState::Ready => true,
                ReadState::Waiting => false,
                ReadState::Void => {
                    self.set(Way::Unasked);
                    false
                }
            },
            _ => false,
        };
        let round = self.round.take_if(|_| is_ready);
        round.map_or_else(Vec::new, |round| round.clients)
    }

    pub fn on_pause(&mut self, pause: Pause) {
        if let Some(round) = &mut self.round {
            pause.exclude(&mut round.since);
        }
    }

    /// Those who have waited too long.
    pub fn give_up(&mut self, now: Instant) -> Vec<ClientId> {
        self.begin(now);
        let is_late = |round: &mut Round| now >= round.since + PATIENCE;
        let round = self.round.take_if(is_late);
        round.map_or_else(Vec::new, |round| round.clients)
    }

    /// Without a leader there is nobody to ask again.
    pub fn next_deadline(&self, has_leader: bool) -> Option<Instant> {
        let round = self.round.as_ref()?;
        let end = round.since + PATIENCE;
        Some(match round.way {
            Way::Asked(_, at) if has_leader => end.min(at + RESEND),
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
    fn those_who_come_later_ask_again() {
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        let lead = Lead {
            node: NodeId(2),
            term: 1,
        };
        let mut reads = Reads::default();
        let never = |_: ReadTicket| -> ReadState { unreachable!("another node leads") };
        reads.add(1);
        assert_eq!(reads.next(at(0), lead), Some(1));
        reads.on_asked(at(0), lead);
        reads.add(2);
        assert_eq!(reads.next(at(1), lead), None);
        assert_eq!(reads.next(at(1000), lead), Some(1));
        reads.on_answer(1, 7);
        assert!(reads.take_ready(6, never).is_empty());
        assert_eq!(reads.take_ready(7, never), [1]);
        assert_eq!(reads.next(at(1001), lead), Some(2));
        assert!(reads.give_up(at(1002)).is_empty());
        assert_eq!(reads.give_up(at(6001)), [2]);
        // Nobody leads.
        reads.add(3);
        assert!(reads.give_up(at(7000)).is_empty());
        assert_eq!(reads.give_up(at(10000)), [3]);
    }
}
