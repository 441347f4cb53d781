//! What an operator wants of the leader, from whichever node.
//!
//! An order goes to the leader once. If no answer comes, a person looks first what has happened.

use super::DATABASE_ORDERS_MAX;
use alloc::string::String;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Reply;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{Change, NodeId, Raft, Refusal};

/// The transport gives a message up after a second, and the answer is another one.
pub const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// To that node, or to the one that is the furthest.
    Transfer(Option<NodeId>),
    Remove(NodeId),
}

/// Carried out, or why not.
pub type Outcome = Result<(), String>;

struct Waiting {
    number: u64,
    order: Order,
    since: Instant,
    is_sent: bool,
    reply: Reply<Outcome>,
}

#[derive(Default)]
pub struct Orders {
    waiting: Vec<Waiting, DATABASE_ORDERS_MAX>,
    newest: u64,
    refused: u64,
}

impl Order {
    pub fn carry_out(self, now: Instant, raft: &mut Raft) -> Result<(), Refusal> {
        match self {
            Self::Transfer(to) => raft.hand_over(now, to),
            Self::Remove(node) => raft.change(&[Change::Remove(node)]).map(drop),
        }
    }

    pub fn emit<'a, 'b>(self, out: &'b mut Writer<'a>) -> &'b mut Writer<'a> {
        match self {
            Self::Transfer(to) => out.u8(1).u8(to.map_or(0, |to| to.0)),
            Self::Remove(node) => out.u8(2).u8(node.0),
        }
    }

    pub fn parse(reader: &mut Reader<'_>) -> Result<Self, Unreadable> {
        let (kind, node) = (reader.u8()?, NodeId(reader.u8()?));
        match kind {
            1 => Ok(Self::Transfer((node.0 > 0).then_some(node))),
            2 => Ok(Self::Remove(node)),
            _ => Err(Unreadable::Malformed),
        }
    }
}

impl Orders {
    pub fn add(
        &mut self,
        now: Instant,
        order: Order,
        reply: Reply<Outcome>,
    ) -> Result<(), &'static str> {
        let waiting = Waiting {
            number: self.newest + 1,
            order,
            since: now,
            is_sent: false,
            reply,
        };
        if self.waiting.push(waiting).is_err() {
            self.refused += 1;
            return Err("too many commands wait for the leader; try again");
        }
        self.newest += 1;
        Ok(())
    }

    /// The next one that the leader has to hear of.
    pub fn next(&mut self) -> Option<(u64, Order)> {
        let next = self.waiting.iter_mut().find(|it| !it.is_sent)?;
        next.is_sent = true;
        Some((next.number, next.order))
    }

    pub fn end(&mut self, number: u64, outcome: Outcome) {
        let place = self.waiting.iter().position(|it| it.number == number);
        if let Some(waiting) = place.and_then(|place| self.waiting.remove(place)) {
            waiting.reply.send(outcome);
        }
    }

    pub fn give_up(&mut self, now: Instant) {
        while let Some(oldest) = self.waiting.first()
            && now >= oldest.since + PATIENCE
        {
            let text = "the leader did not answer; see raft nodes whether it was done";
            self.end(oldest.number, Err(text.into()));
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let wait = |it: &Waiting| match it.is_sent {
            true => it.since + PATIENCE,
            false => Instant::ZERO,
        };
        self.waiting.iter().map(wait).min()
    }

    pub fn usage(&self) -> Usage {
        usage!(DATABASE_ORDERS_MAX, used: self.waiting.len(), refused: self.refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::oneshot::question;

    #[test]
    fn an_order_is_sent_once_and_answered_once() {
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        let mut orders = Orders::default();
        let (first, second) = (question(), question());
        let remove = Order::Remove(NodeId(3));
        assert_eq!(orders.add(at(0), remove, first.0), Ok(()));
        assert_eq!(orders.add(at(1), Order::Transfer(None), second.0), Ok(()));
        assert_eq!(orders.next(), Some((1, remove)));
        assert_eq!(orders.next(), Some((2, Order::Transfer(None))));
        assert_eq!(orders.next(), None);
        orders.end(2, Ok(()));
        assert_eq!(second.1.take(), Some(Ok(Ok(()))));
        orders.end(2, Ok(()));
        orders.give_up(at(1999));
        assert_eq!(first.1.take(), None);
        orders.give_up(at(2000));
        assert!(matches!(first.1.take(), Some(Ok(Err(_)))));
        assert_eq!(orders.next_deadline(), None);
    }
}
