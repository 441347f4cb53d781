//! RACK: time-based loss detection (RFC 8985).

use crate::scoreboard::{Scoreboard, SentRange};
use crate::sequence::Sequence;
use rayos_base::time::{Duration, Instant};

/// Once widened, the reordering window stays wide for this many loss recoveries.
const PERSISTENCE: u32 = 16;
/// A gap counts as lost once this many later segments have been SACKed (DupThresh in the RFC).
const DUPLICATE_THRESHOLD: usize = 3;

#[derive(Debug, Default)]
pub(crate) struct Rack {
    /// Of all delivered ranges, the one that was sent last. Holds its send time and its end sequence number.
    newest: Option<(Instant, Sequence)>,
    round_trip: Duration,
    /// The highest sequence number delivered (RACK.fack).
    highest: Option<Sequence>,
    has_seen_reordering: bool,
    window_multiple: u32,
    persistence: u32,
    /// Further D-SACKs do not widen the reordering window until this sequence number is acknowledged.
    widened_until: Option<Sequence>,
}

impl Rack {
    /// Records that a range was delivered.
    ///
    /// `is_for_original` is true if the ACK is known to answer the original transmission and not a retransmission.
    /// `min_rtt` is the shortest RTT seen.
    pub(crate) fn on_delivered(
        &mut self,
        now: Instant,
        range: &SentRange,
        is_for_original: bool,
        min_rtt: Duration,
    ) {
        let is_highest = self
            .highest
            .is_none_or(|highest| range.end.is_after(highest));
        if is_highest {
            self.highest = Some(range.end);
        } else if !range.was_retransmitted {
            self.has_seen_reordering = true;
        }
        if range.is_mixed {
            return;
        }
        let round_trip = now.since(range.sent);
        if range.was_retransmitted && (is_for_original || round_trip < min_rtt) {
            return;
        }
        if self
            .newest
            .is_none_or(|newest| was_sent_after((range.sent, range.end), newest))
        {
            self.newest = Some((range.sent, range.end));
            self.round_trip = round_trip;
        }
    }

    /// Widens the reordering window after a spurious retransmission.
    pub(crate) fn on_dsack(&mut self, first: Sequence, next: Sequence) {
        if self
            .widened_until
            .is_none_or(|until| !first.is_before(until))
        {
            self.widened_until = Some(next);
            self.window_multiple = (self.window_multiple + 1).min(16);
            self.persistence = PERSISTENCE;
        }
    }

    /// Widens the reordering window sharply after a spurious recovery.
    pub(crate) fn on_spurious_recovery(&mut self) {
        self.has_seen_reordering = true;
        self.window_multiple = (2 * self.window_multiple + 2).min(16);
        self.persistence = PERSISTENCE;
    }

    pub(crate) const fn on_recovered(&mut self) {
        self.persistence = self.persistence.saturating_sub(1);
        if self.persistence == 0 {
            self.window_multiple = 0;
        }
    }

    /// Marks overdue ranges as lost. Returns their size in bytes and when to check again.
    pub(crate) fn detect_losses(
        &self,
        now: Instant,
        scoreboard: &mut Scoreboard,
        smoothed: Duration,
        min_rtt: Duration,
        mss: usize,
        is_recovering: bool,
    ) -> (usize, Option<Instant>) {
        let Some(newest) = self.newest else {
            return (0, None);
        };

        let has_duplicates = scoreboard.sacked() >= DUPLICATE_THRESHOLD * mss;
        let reorder_window = if !self.has_seen_reordering && (is_recovering || has_duplicates) {
            Duration::ZERO
        } else {
            let quarters = u64::from(self.window_multiple) + 1;
            Duration::from_nanos(quarters.saturating_mul(min_rtt.as_nanos() / 4)).min(smoothed)
        };

        let mut recheck_at = None;
        let lost = scoreboard.mark_lost(|range| {
            if !was_sent_after(newest, (range.sent, range.end)) {
                return false;
            }
            let deadline = range.sent + self.round_trip + reorder_window;
            if deadline <= now {
                return true;
            }
            recheck_at = Some(recheck_at.map_or(deadline, |at: Instant| at.min(deadline)));
            false
        });
        (lost, recheck_at)
    }
}

fn was_sent_after(one: (Instant, Sequence), other: (Instant, Sequence)) -> bool {
    one.0 > other.0 || (one.0 == other.0 && one.1.is_after(other.1))
}
