//! Anticipation: decides whether to wait for a reader's next request.
//!
//! A sequential reader submits its next request when the previous one completes. Serving another flow in between costs
//! two seeks; waiting costs only a moment.

use super::{FinishedIo, WaitingIo};
use rayos_base::disk::DiskOperation;
use rayos_base::time::{Duration, Instant};

/// Maximum time for which a disk idles.
pub(super) const IDLE_MAX: Duration = Duration::from_millis(8);
/// Consecutive adjacent requests that make a flow sequential.
const SEQUENTIAL_RUN: u8 = 4;
/// Sectors that may be left out between two sequential requests.
const GAP_SECTORS: u64 = 256;

/// The access history of a flow.
#[derive(Clone, Copy, Default)]
pub(super) struct AccessPattern {
    pub in_flight: u32,
    /// The sector of the last dispatched request, where the flow's next turn resumes. Resuming at the disk head instead
    /// could skip some requests for ever.
    pub position: u64,
    /// The sector after the last request.
    end: u64,
    /// The number of consecutive adjacent requests.
    run: u8,
    is_reading: bool,
    /// The time of the last completion.
    done_at: Option<Instant>,
    /// Time from a completion to the next request; a moving average with weight 1/8.
    think_time: Duration,
}

impl AccessPattern {
    pub(crate) fn on_add(&mut self, now: Instant, waiting: &WaitingIo) {
        let is_ahead = (self.end..=self.end.saturating_add(GAP_SECTORS)).contains(&waiting.sector);
        self.is_reading = waiting.operation == DiskOperation::Read;
        self.run = match is_ahead {
            true => self.run.saturating_add(1),
            false => 0,
        };
        self.end = waiting.sector.saturating_add(waiting.sectors);
        if self.in_flight == 0
            && let Some(done_at) = self.done_at.take()
        {
            let sample = now.since(done_at).as_nanos().min(4 * IDLE_MAX.as_nanos());
            self.think_time = Duration::from_nanos((self.think_time.as_nanos() * 7 + sample) / 8);
        }
    }

    pub(crate) fn on_done(&mut self, now: Instant, finished: &FinishedIo) {
        // Flushes bypass the scheduler.
        if finished.operation != DiskOperation::Flush {
            self.in_flight = self.in_flight.saturating_sub(1);
            self.done_at = Some(now);
        }
    }

    /// Whether access is sequential, so that a longer turn saves seeks.
    pub(crate) const fn is_sequential(&self) -> bool {
        self.run >= SEQUENTIAL_RUN
    }

    /// The time until which to idle for the flow's next request, if at all.
    pub(crate) fn idle_until(&self, now: Instant, turn_end: Instant) -> Option<Instant> {
        if !self.is_sequential() || !self.is_reading || self.think_time >= IDLE_MAX {
            return None;
        }
        let until = match (self.in_flight, self.done_at) {
            (0, Some(done_at)) => done_at + IDLE_MAX,
            (0, None) => return None,
            // The next request follows the pending completion.
            _ => turn_end,
        };
        (now < until.min(turn_end)).then_some(until.min(turn_end))
    }
}
