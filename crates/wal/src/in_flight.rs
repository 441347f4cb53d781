//! Batches in flight: completed in any order, acknowledged in log order.

use crate::area::LogCursor;
use crate::limits::LOG_BATCHES_MAX;
use rayos_base::buffer::Buffer;
use rayos_base::fixed::Queue;

struct InFlightBatch {
    number: u64,
    /// Start of the next batch.
    after: LogCursor,
    step: Step,
    /// The second copy, ready to be sent.
    next_copy: Option<NextCopy>,
    has_lost_copy: bool,
}

pub(crate) struct NextCopy {
    pub sector: u64,
    pub sectors: u64,
    pub buffer: Buffer,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Writing,
    /// The disk has all copies, perhaps in its cache.
    Written,
    /// Covered by the flush in flight.
    Flushing,
    Durable,
}

#[derive(Default)]
pub(crate) struct InFlightBatches {
    batches: Queue<InFlightBatch, LOG_BATCHES_MAX>,
    is_flushing: bool,
}

impl InFlightBatches {
    pub(crate) fn space(&self) -> usize {
        self.batches.space()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.batches.len()
    }

    pub(crate) fn push(&mut self, number: u64, after: LogCursor) {
        let pushed = self.batches.push(InFlightBatch {
            number,
            after,
            step: Step::Writing,
            next_copy: None,
            has_lost_copy: false,
        });
        invariant!(pushed.is_ok(), "a batch is sent beyond the bound");
    }

    fn find(&mut self, number: u64) -> Option<&mut InFlightBatch> {
        let mut batches = self.batches.iter_mut();
        batches.find(|batch| batch.number == number)
    }

    /// Queues the second copy, once the first has completed.
    pub(crate) fn send_next(&mut self, number: u64, next: NextCopy) {
        let batch = self.find(number);
        invariant!(some batch, "a written batch is in flight").next_copy = Some(next);
    }

    /// Records a failed copy. Returns whether another one remains.
    pub(crate) fn lose_copy(&mut self, number: u64) -> bool {
        let batch = self.find(number);
        batch.is_some_and(|batch| !core::mem::replace(&mut batch.has_lost_copy, true))
    }

    pub(crate) fn has_next_copy(&self) -> bool {
        let mut batches = self.batches.iter();
        batches.any(|batch| batch.next_copy.is_some())
    }

    /// Takes a queued second copy, with its batch number.
    pub(crate) fn take_next_copy(&mut self) -> Option<(u64, NextCopy)> {
        let mut batches = self.batches.iter_mut();
        batches.find_map(|batch| Some((batch.number, batch.next_copy.take()?)))
    }

    /// Marks a batch as written, or as durable if the disk has no write cache.
    pub(crate) fn on_written(&mut self, number: u64, has_cache: bool) {
        if let Some(batch) = self.find(number) {
            batch.step = match has_cache {
                true => Step::Written,
                false => Step::Durable,
            };
        }
    }

    pub(crate) fn wants_flush(&self) -> bool {
        !self.is_flushing && self.batches.iter().any(|batch| batch.step == Step::Written)
    }

    pub(crate) fn on_flush_sent(&mut self) {
        self.is_flushing = true;
        self.transition(Step::Written, Step::Flushing);
    }

    pub(crate) fn on_flushed(&mut self) {
        self.is_flushing = false;
        self.transition(Step::Flushing, Step::Durable);
    }

    fn transition(&mut self, from: Step, to: Step) {
        let batches = self.batches.iter_mut();
        batches
            .filter(|batch| batch.step == from)
            .for_each(|batch| batch.step = to);
    }

    /// Removes the oldest batch if it is durable, and returns the start of the next.
    pub(crate) fn pop_durable(&mut self) -> Option<LogCursor> {
        let is_durable = self.batches.front()?.step == Step::Durable;
        let batch = is_durable.then(|| self.batches.pop())??;
        Some(batch.after)
    }
}
