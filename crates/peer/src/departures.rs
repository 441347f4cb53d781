//! Messages on their way to one node: what is sent next, what was lost.
//!
//! Limits: `CLUSTER_PEER_MESSAGES_MAX` wait, `CLUSTER_FLIGHT_MAX` datagrams are on their way.
//! Invariant: a message is held until all of it was confirmed or its time has passed, so a
//! node that does not answer costs no more than that.

use crate::content::{Piece, piece_count, piece_range};
use crate::window::{WINDOW_SPAN, Window};
use crate::{CLUSTER_FLIGHT_MAX, CLUSTER_PEER_MESSAGES_MAX, Channel};
use rayos_base::fixed::{Queue, Vec};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::carrier::{Carrier, OwnMemory};
use rayos_socket::round_trip::RoundTrip;

// The other side remembers as many messages, so that none is taken twice.
const _: () = assert!(CLUSTER_PEER_MESSAGES_MAX as u64 <= WINDOW_SPAN);

/// Whoever sends something knows something newer after that time.
const PATIENCE: Duration = Duration::from_secs(1);
/// Until a round trip was measured.
const FIRST_WAIT: Duration = Duration::from_millis(100);
/// What a busy machine may need to answer.
const SLACK: Duration = Duration::from_millis(10);
/// A datagram is lost when one that was sent so much later has arrived (RFC 9002 6.1.1).
const REORDERED_MAX: u64 = 3;
const ROOM_FIRST: usize = 16;
const ROOM_LEAST: usize = 4;

pub struct Departures {
    queue: Queue<Departure, CLUSTER_PEER_MESSAGES_MAX>,
    next_message: u64,
    /// In the order of their numbers.
    flight: Vec<Flown, CLUSTER_FLIGHT_MAX>,
    /// How many datagrams may be on their way: fewer after losses.
    room: usize,
    /// Confirmed since `room` last grew.
    credit: usize,
    /// Losses below this number have made `room` smaller already.
    answered_below: u64,
    timeouts: u32,
    /// A datagram that was not confirmed in time, and when it was sent. If it still is, the way
    /// has become longer; else nobody would ever know.
    overdue: Option<(u64, Instant)>,
    pub round_trip: RoundTrip,
    pub resent: u64,
    pub expired: u64,
}

struct Departure {
    number: u64,
    channel: Channel,
    until: Instant,
    /// `None` once it is over; it leaves when those before it have.
    message: Option<Carrier>,
    /// Pieces by their bits.
    unsent: u64,
    unconfirmed: u64,
}

struct Flown {
    number: u64,
    at: Instant,
    /// `None` for a ping.
    piece: Option<PieceId>,
}

#[derive(Clone, Copy)]
pub struct PieceId {
    pub message: u64,
    pub index: u8,
}

impl Departure {
    /// A piece was lost; says how many have to leave again.
    const fn send_again(&mut self, piece: u64) -> u64 {
        let missing = self.unconfirmed & piece;
        self.unsent |= missing;
        missing.count_ones() as u64
    }

    const fn end(&mut self) {
        self.unsent = 0;
        self.unconfirmed = 0;
    }
}

impl Departures {
    pub fn backlog(&self) -> usize {
        self.queue.len()
    }

    pub fn long_backlog(&self) -> usize {
        let messages = self.queue.iter().filter_map(|it| it.message.as_ref());
        messages
            .filter(|it| piece_count(it.bytes().len()) > 1)
            .count()
    }

    pub fn has_room(&self) -> bool {
        self.queue.space() > 0
    }

    /// Takes a message, for which there must be room.
    pub fn push(&mut self, now: Instant, channel: Channel, message: Carrier) {
        let all = u64::MAX >> (64 - piece_count(message.bytes().len()));
        let kept = self.queue.push(Departure {
            number: self.next_message,
            channel,
            until: now + PATIENCE,
            message: Some(message),
            unsent: all,
            unconfirmed: all,
        });
        invariant!(kept.is_ok(), "a message for a full queue");
        self.next_message += 1;
    }

    /// The next piece that may leave now.
    pub fn next_piece(&self) -> Option<Piece<'_>> {
        if self.flight.len() >= self.room {
            return None;
        }
        let departure = self.queue.iter().find(|departure| departure.unsent != 0)?;
        let bytes = departure.message.as_ref()?.bytes();
        let index = departure.unsent.trailing_zeros() as u8;
        Some(Piece {
            channel: departure.channel,
            message: departure.number,
            index,
            total: bytes.len() as u32,
            bytes: &bytes[piece_range(bytes.len(), index)],
        })
    }

    /// Datagram `number` has left, with a piece or as a ping.
    pub fn on_sent(&mut self, now: Instant, number: u64, piece: Option<PieceId>) {
        if let Some(piece) = piece
            && let Some(departure) = find(&mut self.queue, piece.message)
        {
            departure.unsent &= !(1 << piece.index);
        }
        let at = now;
        // A ping that finds no room is one of many.
        let _ = self.flight.push(Flown { number, at, piece });
    }

    /// The other side tells what it has received.
    pub fn on_confirmed(&mut self, now: Instant, received: &Window, memory: &mut OwnMemory) {
        let (mut confirmed, mut newest, mut lost) = (0, None, None);
        let (queue, resent) = (&mut self.queue, &mut self.resent);
        self.flight.retain(|flown| {
            let departure = flown.piece.and_then(|piece| find(queue, piece.message));
            let bit = flown.piece.map_or(0, |piece| 1 << piece.index);
            if received.has(flown.number) == Some(true) {
                confirmed += 1;
                newest = Some(flown.at);
                if let Some(departure) = departure {
                    departure.unconfirmed &= !bit;
                    departure.unsent &= !bit;
                }
                return false;
            }
            let is_lost = flown.number + REORDERED_MAX < received.end;
            if let (true, Some(departure)) = (is_lost, departure) {
                lost = Some(flown.number);
                *resent += departure.send_again(bit);
            }
            !is_lost
        });
        if let Some((_, at)) = self.overdue.take_if(|it| received.has(it.0) == Some(true)) {
            newest = newest.or(Some(at));
        }
        if let Some(at) = newest {
            self.round_trip.measured(now, now.since(at));
            self.timeouts = 0;
            self.grow(confirmed);
        }
        if lost.is_some_and(|number| number >= self.answered_below) {
            self.answered_below = received.end;
            self.shrink();
        }
        self.release(memory);
    }

    /// One more datagram for each time that as many as may fly have arrived.
    fn grow(&mut self, confirmed: usize) {
        self.credit += confirmed;
        if self.credit >= self.room {
            self.credit = 0;
            self.room = (self.room + 1).min(CLUSTER_FLIGHT_MAX);
        }
    }

    fn shrink(&mut self) {
        self.room = (self.room / 2).max(ROOM_LEAST);
    }

    /// Gives up what is too old, and sends again what was not confirmed for long.
    pub fn step(&mut self, now: Instant, memory: &mut OwnMemory) {
        for departure in self.queue.iter_mut() {
            if departure.until <= now && departure.unconfirmed != 0 {
                departure.end();
                self.expired += 1;
            }
        }
        self.release(memory);
        if self.resend_at().is_some_and(|at| at <= now) {
            self.timeouts += 1;
            self.shrink();
            let first = self.flight.first().map(|flown| (flown.number, flown.at));
            let overdue = self.overdue.filter(|(_, at)| now < *at + PATIENCE);
            self.resend_all();
            self.overdue = overdue.or(first);
        }
    }

    /// Nothing that is on its way will be confirmed.
    pub fn resend_all(&mut self) {
        for flown in &self.flight {
            if let Some(piece) = flown.piece
                && let Some(departure) = find(&mut self.queue, piece.message)
            {
                self.resent += departure.send_again(1 << piece.index);
            }
        }
        self.flight.clear();
        self.overdue = None;
    }

    /// Forgets all messages: who they were for is gone.
    pub fn clear(&mut self, memory: &mut OwnMemory) {
        self.queue.iter_mut().for_each(Departure::end);
        self.flight.clear();
        self.release(memory);
    }

    fn release(&mut self, memory: &mut OwnMemory) {
        for departure in self.queue.iter_mut() {
            if departure.unconfirmed == 0
                && let Some(message) = departure.message.take()
            {
                memory.put_back(message);
            }
        }
        while self
            .queue
            .front()
            .is_some_and(|first| first.message.is_none())
        {
            self.queue.pop();
        }
    }

    fn resend_at(&self) -> Option<Instant> {
        let first = self.flight.first()?;
        let once = match self.round_trip.smoothed() {
            Some(span) => Duration::from_nanos(span.as_nanos().saturating_mul(3)).plus(SLACK),
            None => FIRST_WAIT,
        };
        let wait = once.as_nanos() << self.timeouts.min(5);
        Some(first.at + Duration::from_nanos(wait))
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let until = self.queue.front().map(|first| first.until);
        until.into_iter().chain(self.resend_at()).min()
    }

    pub fn level(&self) -> Usage {
        self.queue.level("CLUSTER_PEER_MESSAGES_MAX")
    }
}

impl Default for Departures {
    fn default() -> Self {
        Self {
            queue: Queue::new(),
            next_message: 0,
            flight: Vec::new(),
            room: ROOM_FIRST,
            credit: 0,
            answered_below: 0,
            timeouts: 0,
            overdue: None,
            round_trip: RoundTrip::default(),
            resent: 0,
            expired: 0,
        }
    }
}

fn find(
    queue: &mut Queue<Departure, CLUSTER_PEER_MESSAGES_MAX>,
    number: u64,
) -> Option<&mut Departure> {
    queue
        .iter_mut()
        .find(|departure| departure.number == number)
}
