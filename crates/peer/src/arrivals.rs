//! Messages from other nodes: joined from their pieces, kept until taken.
//!
//! Limits: memory for `CLUSTER_LONG_MESSAGES_MAX` long ones at most and for
//! `CLUSTER_SHORT_MESSAGES` short ones; `CLUSTER_INBOX_MAX` wait in each channel.
//! Invariant: what finds no room is not confirmed, and so comes again.

use crate::content::{Piece, piece_count, piece_range};
use crate::{CLUSTER_INBOX_MAX, CLUSTER_LONG_MESSAGES_MAX, Channel};
use alloc::boxed::Box;
use rayos_base::fixed::{Queue, Table};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::carrier::{Carrier, OwnMemory};

/// The sender gives a message up earlier.
const PATIENCE: Duration = Duration::from_secs(2);

pub struct Arrivals {
    memory: OwnMemory,
    /// Only long ones stay here, so there is always a place for a short one.
    parts: Table<Incomplete, { CLUSTER_LONG_MESSAGES_MAX + 1 }>,
    /// By channel; together they would not fit on the stack.
    inboxes: [Box<Queue<Arrival, CLUSTER_INBOX_MAX>>; Channel::ALL.len()],
    /// What the last `take` has shown.
    taken: Option<Carrier>,
    refused: u64,
}

struct Incomplete {
    from: u8,
    number: u64,
    since: Instant,
    /// Pieces by their bits.
    missing: u64,
    message: Carrier,
}

struct Arrival {
    from: u8,
    message: Carrier,
}

/// What became of a piece.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    Kept,
    /// It was the last one that its message had waited for.
    Completed,
    Refused,
}

impl Arrivals {
    pub fn new(memory: OwnMemory) -> Self {
        Self {
            memory,
            parts: Table::default(),
            inboxes: Default::default(),
            taken: None,
            refused: 0,
        }
    }

    /// A piece that has not come before, of a message that is not complete.
    pub fn on_piece(&mut self, now: Instant, from: u8, piece: &Piece<'_>) -> Fate {
        let fate = self.keep(now, from, piece).unwrap_or(Fate::Refused);
        self.refused += u64::from(fate == Fate::Refused);
        fate
    }

    /// `None`: no room.
    fn keep(&mut self, now: Instant, from: u8, piece: &Piece<'_>) -> Option<Fate> {
        let total = piece.total as usize;
        let known = |part: &Incomplete| (part.from, part.number) == (from, piece.message);
        let index = match self.parts.iter().position(known) {
            Some(index) => index,
            None => {
                let part = Incomplete {
                    from,
                    number: piece.message,
                    since: now,
                    missing: u64::MAX >> (64 - piece_count(total)),
                    message: self.memory.take(total)?,
                };
                self.parts.push(part).ok()?;
                self.parts.len() - 1
            }
        };
        let inbox = &mut self.inboxes[piece.channel as usize];
        let part = &mut self.parts[index];
        let missing = part.missing & !(1 << piece.index);
        if missing == 0 && inbox.space() == 0 {
            return None;
        }
        let place = part.message.bytes_mut();
        let place = place.get_mut(piece_range(total, piece.index))?;
        place.copy_from_slice(piece.bytes);
        part.missing = missing;
        if missing != 0 {
            return Some(Fate::Kept);
        }
        let message = self.parts.remove(index)?.message;
        inbox.push(Arrival { from, message }).ok()?;
        Some(Fate::Completed)
    }

    /// Shows the oldest message of a channel, which is forgotten with the next call.
    pub fn take(&mut self, channel: Channel) -> Option<(u8, &[u8])> {
        if let Some(taken) = self.taken.take() {
            self.memory.put_back(taken);
        }
        let arrival = self.inboxes[channel as usize].pop()?;
        let message = self.taken.insert(arrival.message);
        Some((arrival.from, message.bytes()))
    }

    /// Forgets what a node has begun to send: it has started anew.
    pub fn forget(&mut self, from: u8) {
        self.drop_parts(|part| part.from == from);
    }

    /// Forgets what will not be completed.
    pub fn step(&mut self, now: Instant) {
        self.drop_parts(|part| part.since + PATIENCE <= now);
    }

    fn drop_parts(&mut self, is_over: impl Fn(&Incomplete) -> bool) {
        while let Some(index) = self.parts.iter().position(&is_over) {
            if let Some(part) = self.parts.remove(index) {
                self.memory.put_back(part.message);
            }
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let ends = self.parts.iter().map(|part| part.since + PATIENCE);
        ends.min()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.memory.short.usage("CLUSTER_SHORT_MESSAGES"));
        visit(&self.memory.long.usage("CLUSTER_LONG_MESSAGES_MAX"));
        for inbox in &self.inboxes {
            visit(&inbox.level("CLUSTER_INBOX_MAX"));
        }
    }
}
