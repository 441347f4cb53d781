//! Batches in flight: they complete in any order, and count in theirs.

use crate::area::Place;
use rayos_base::buffer::Buffer;
use rayos_base::fixed::Queue;
use rayos_base::limits::LOG_BATCHES_MAX;

struct Flight {
    number: u64,
    /// Where the batch behind it begins.
    after: Place,
    step: Step,
    /// The second copy, ready to be sent.
    next_copy: Option<NextCopy>,
    has_lost_copy: bool,
}

pub struct NextCopy {
    pub sector: u64,
    pub sectors: u64,
    pub buffer: Buffer,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Writing,
    /// The disk has all copies, perhaps in its cache.
    Written,
    /// A flush is out that was sent when it was written.
    Flushing,
    Safe,
}

#[derive(Default)]
pub struct Flights {
    flights: Queue<Flight, LOG_BATCHES_MAX>,
    is_flushing: bool,
}

impl Flights {
    pub fn space(&self) -> usize {
        self.flights.space()
    }

    pub fn is_empty(&self) -> bool {
        self.flights.is_empty()
    }

    pub fn len(&self) -> usize {
        self.flights.len()
    }

    pub fn push(&mut self, number: u64, after: Place) {
        let pushed = self.flights.push(Flight {
            number,
            after,
            step: Step::Writing,
            next_copy: None,
            has_lost_copy: false,
        });
        invariant!(pushed.is_ok(), "a batch is sent beyond the bound");
    }

    fn find(&mut self, number: u64) -> Option<&mut Flight> {
        let mut flights = self.flights.iter_mut();
        flights.find(|flight| flight.number == number)
    }

    /// The first copy was written, and this one is sent next.
    pub fn send_next(&mut self, number: u64, next: NextCopy) {
        let flight = self.find(number);
        invariant!(
            flight.is_some(),
            "a batch was written that is not on its way"
        );
        if let Some(flight) = flight {
            flight.next_copy = Some(next);
        }
    }

    /// A copy could not be written. Is one left?
    pub fn lose_copy(&mut self, number: u64) -> bool {
        let flight = self.find(number);
        flight.is_some_and(|flight| !core::mem::replace(&mut flight.has_lost_copy, true))
    }

    pub fn has_next_copy(&self) -> bool {
        let mut flights = self.flights.iter();
        flights.any(|flight| flight.next_copy.is_some())
    }

    /// With the number of its batch.
    pub fn take_next_copy(&mut self) -> Option<(u64, NextCopy)> {
        let mut flights = self.flights.iter_mut();
        flights.find_map(|flight| Some((flight.number, flight.next_copy.take()?)))
    }

    /// The disk has taken a batch; without a cache it is safe with that.
    pub fn on_written(&mut self, number: u64, has_cache: bool) {
        if let Some(flight) = self.find(number) {
            flight.step = match has_cache {
                true => Step::Written,
                false => Step::Safe,
            };
        }
    }

    pub fn wants_flush(&self) -> bool {
        !self.is_flushing
            && self
                .flights
                .iter()
                .any(|flight| flight.step == Step::Written)
    }

    pub fn on_flush_sent(&mut self) {
        self.is_flushing = true;
        self.turn(Step::Written, Step::Flushing);
    }

    pub fn on_flushed(&mut self) {
        self.is_flushing = false;
        self.turn(Step::Flushing, Step::Safe);
    }

    fn turn(&mut self, from: Step, to: Step) {
        let flights = self.flights.iter_mut();
        flights
            .filter(|flight| flight.step == from)
            .for_each(|flight| flight.step = to);
    }

    /// The next batch that is safe together with all before it; where the one behind begins.
    pub fn take_safe(&mut self) -> Option<Place> {
        let is_safe = self.flights.front()?.step == Step::Safe;
        let flight = is_safe.then(|| self.flights.pop())??;
        Some(flight.after)
    }
}
