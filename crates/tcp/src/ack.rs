//! ACK processing: loss detection and congestion window updates.

use crate::context::{TcpContext, clock_at};
use crate::header::{Header, Range};
use crate::scoreboard::SentRange;
use crate::sender::{Phase, Sender, Undo};
use crate::sequence::Sequence;
use rayos_base::time::{Duration, Instant};

/// The negotiated connection parameters that ACK processing needs.
#[derive(Clone, Copy)]
pub(crate) struct NegotiatedOptions {
    pub has_sack: bool,
    pub mss: usize,
    pub clock_offset: u32,
}

/// The effect of one ACK.
#[derive(Default)]
struct AckOutcome {
    /// Bytes newly acknowledged or SACKed.
    delivered: usize,
    /// RTT of the most recently sent of those bytes.
    sample: Option<Duration>,
    advanced: usize,
}

impl Sender {
    /// `header` must not acknowledge unsent data. `is_duplicate_ack` means that it carries neither data nor a window
    /// update.
    pub(crate) fn on_acknowledgement(
        &mut self,
        context: &mut TcpContext<'_>,
        header: &Header,
        negotiated: NegotiatedOptions,
        is_duplicate_ack: bool,
    ) {
        let now = context.now;
        self.peak_in_flight = self.peak_in_flight.max(self.scoreboard.in_flight());
        let duplicate = self.dsack_block(header);
        if !header.sack.as_slice().is_empty() {
            self.scoreboard.spill(&mut context.pool.sent_ranges);
        }
        let mut outcome = self.update_scoreboard(now, header, negotiated);
        if let Some(range) = duplicate {
            self.rack.on_dsack(self.unacked, self.next);
            self.on_probe_dsack(range);
        }
        self.advance(context, header, &mut outcome);
        if !negotiated.has_sack {
            self.count_duplicate_acks(context, negotiated, is_duplicate_ack, outcome.advanced);
        }
        self.check_tail_probe(context, header, negotiated.mss);
        if outcome.advanced > 0 {
            self.maybe_undo(context, header);
            self.maybe_leave_recovery();
        }
        let has_new_loss = self.detect_losses(context, negotiated);
        self.update_congestion_window(context, negotiated.mss, &outcome, has_new_loss);
        if self.scoreboard.is_empty() {
            self.scoreboard.release(&mut context.pool.sent_ranges);
        }
        self.arm(now, negotiated.mss, negotiated.has_sack);
    }

    /// Runs RACK loss detection, on an ACK or the reordering timer. Returns whether it found a loss.
    pub(crate) fn detect_losses(
        &mut self,
        context: &mut TcpContext<'_>,
        negotiated: NegotiatedOptions,
    ) -> bool {
        if !negotiated.has_sack {
            return false;
        }
        let smoothed = self.rtt.smoothed().unwrap_or_default();
        let minimum = self.rtt.minimum().unwrap_or_default();
        let (lost, recheck_at) = self.rack.detect(
            context.now,
            &mut self.scoreboard,
            smoothed,
            minimum,
            negotiated.mss,
            self.phase != Phase::Open,
        );
        self.reorder_at = recheck_at;
        if lost > 0 && self.phase == Phase::Open {
            self.enter_recovery(context, negotiated);
        }
        lost > 0
    }

    /// Handles a retransmission timeout (RFC 6298, section 5).
    pub(crate) fn on_timeout(
        &mut self,
        context: &mut TcpContext<'_>,
        negotiated: NegotiatedOptions,
    ) {
        context.counters.timeouts += 1;
        if self.phase == Phase::Open {
            self.save_undo(context.now, negotiated.clock_offset);
            self.congestion.on_loss(negotiated.mss);
        }
        self.scoreboard.spill(&mut context.pool.sent_ranges);
        self.scoreboard.mark_all_lost();
        self.congestion.set_window(negotiated.mss);
        self.phase = Phase::Loss { until: self.next };
        self.tail_probe = None;
        self.reorder_at = None;
        self.probe_at = None;
        self.is_probe_due = false;
        self.duplicate_acks = 0;
        self.rtt.back_off();
        self.rto_start = context.now;
    }

    fn save_undo(&mut self, now: Instant, clock_offset: u32) {
        self.undo = Some(Undo {
            window: self.congestion.window(),
            threshold: self.congestion.threshold(),
            clock: clock_at(now, clock_offset),
        });
    }

    fn enter_recovery(&mut self, context: &mut TcpContext<'_>, negotiated: NegotiatedOptions) {
        context.counters.fast_recoveries += 1;
        self.save_undo(context.now, negotiated.clock_offset);
        let initial_in_flight = self.next.since(self.unacked);
        self.congestion.on_loss(negotiated.mss);
        self.phase = Phase::Recovery {
            until: self.next,
            initial_in_flight: initial_in_flight.max(negotiated.mss),
            delivered: 0,
            sent: 0,
        };
        self.tail_probe = None;
        // Fast retransmit: allow one segment regardless of the bytes in flight.
        let in_flight = self.scoreboard.in_flight();
        self.congestion.set_window(in_flight + negotiated.mss);
    }

    /// Applies the cumulative ACK and the SACK blocks to the scoreboard.
    fn update_scoreboard(
        &mut self,
        now: Instant,
        header: &Header,
        negotiated: NegotiatedOptions,
    ) -> AckOutcome {
        let mut outcome = AckOutcome::default();
        let minimum = self.rtt.minimum().unwrap_or_default();
        let echo = header.timestamps.map(|timestamps| timestamps.echo);
        let (first, next) = (self.unacked, self.next);
        let rack = &mut self.rack;
        let mut visit = |range: &SentRange| {
            let sent = clock_at(range.sent, negotiated.clock_offset);
            let is_for_original =
                echo.is_some_and(|echo| Sequence::new(echo).is_before(Sequence::new(sent)));
            rack.on_delivered(now, range, is_for_original, minimum);
            outcome.delivered += range.bytes();
            // Sample retransmitted data only if the ACK is for the latest transmission (Karn's rule and RFC 7323).
            let is_unambiguous = !range.was_retransmitted || (echo.is_some() && !is_for_original);
            if is_unambiguous && !range.is_mixed {
                let span = now.since(range.sent);
                outcome.sample = Some(outcome.sample.map_or(span, |other| other.min(span)));
            }
        };
        self.scoreboard
            .acknowledge(header.acknowledgement, &mut visit);
        if negotiated.has_sack {
            for (start, end) in header.sack.as_slice() {
                let is_plausible = start.is_before(*end)
                    && !start.is_before(first.later(header.acknowledgement))
                    && !end.is_after(next);
                if is_plausible {
                    self.scoreboard.mark_sacked(*start, *end, &mut visit);
                }
            }
        }
        outcome
    }

    /// Frees cumulatively acknowledged data and updates the RTT estimate.
    fn advance(&mut self, context: &mut TcpContext<'_>, header: &Header, outcome: &mut AckOutcome) {
        let now = context.now;
        outcome.advanced = header.acknowledgement.saturating_since(self.unacked);
        if outcome.advanced > 0 {
            let data = outcome.advanced.min(self.queued);
            self.ring.advance(context.pool, data);
            self.queued -= data;
            if self.queued == 0 {
                self.ring.clear(context.pool);
            }
            self.unacked = header.acknowledgement;
            self.rto_start = now;
            self.rtt.reset_backoff();
            self.duplicate_acks = 0;
        }
        if let Some(sample) = outcome.sample {
            self.rtt.add_sample(now, sample);
        }
    }

    /// The first SACK block, if it reports a duplicate (D-SACK, RFC 2883).
    fn dsack_block(&self, header: &Header) -> Option<Range> {
        let (first, rest) = header.sack.as_slice().split_first()?;
        let is_old =
            first.0.is_before(header.acknowledgement) && !first.1.is_after(header.acknowledgement);
        let is_inside = rest
            .first()
            .is_some_and(|run| !first.0.is_before(run.0) && !first.1.is_after(run.1));
        // A window probe repeats a byte on purpose.
        let is_probe = *first == (self.unacked - 1, self.unacked);
        ((is_old || is_inside) && first.0.is_before(first.1) && !is_probe).then_some(*first)
    }

    /// A D-SACK for the tail probe shows that the original arrived too, so nothing was lost.
    fn on_probe_dsack(&mut self, duplicate: Range) {
        if self
            .tail_probe
            .is_some_and(|probe| probe.was_retransmission && duplicate.1 == probe.end)
        {
            self.tail_probe = None;
        }
    }

    /// RFC 8985, section 7.4: a probe that filled a hole means that something was lost.
    fn check_tail_probe(&mut self, context: &mut TcpContext<'_>, header: &Header, mss: usize) {
        let Some(probe) = self.tail_probe else {
            return;
        };
        if header.acknowledgement.is_before(probe.end) {
            return;
        }
        if !probe.was_retransmission {
            self.tail_probe = None;
        } else if header.acknowledgement.is_after(probe.end) {
            self.tail_probe = None;
            if self.phase == Phase::Open {
                context.counters.fast_recoveries += 1;
                self.congestion.on_loss(mss);
                self.set_window_to_threshold();
            }
        }
    }

    /// Without SACK, three duplicate ACKs mark the first segment as lost (RFC 6582).
    fn count_duplicate_acks(
        &mut self,
        context: &mut TcpContext<'_>,
        negotiated: NegotiatedOptions,
        is_duplicate_ack: bool,
        advanced: usize,
    ) {
        if advanced > 0 {
            if matches!(self.phase, Phase::Recovery { until, .. } if self.unacked.is_before(until))
            {
                self.scoreboard.mark_first_lost(negotiated.mss);
            }
            return;
        }
        if !is_duplicate_ack || self.scoreboard.is_empty() {
            return;
        }
        self.duplicate_acks += 1;
        if self.duplicate_acks == 3 && self.phase == Phase::Open {
            self.scoreboard.mark_first_lost(negotiated.mss);
            self.enter_recovery(context, negotiated);
        }
    }

    /// Undoes a spurious recovery if the ACK is for the original transmission (RFC 3522).
    fn maybe_undo(&mut self, context: &mut TcpContext<'_>, header: &Header) {
        let (Some(undo), Some(timestamps)) = (self.undo, header.timestamps) else {
            return;
        };
        if self.phase == Phase::Open {
            return;
        }
        let is_for_original = Sequence::new(timestamps.echo).is_before(Sequence::new(undo.clock));
        // Only the first ACK after the loss is conclusive; later ones may be for the retransmission.
        self.undo = None;
        if timestamps.echo != 0 && is_for_original {
            context.counters.spurious_recoveries += 1;
            let window = self.congestion.window().max(undo.window);
            self.congestion.restore(window, undo.threshold);
            self.scoreboard.mark_none_lost();
            self.phase = Phase::Open;
            self.rack.on_spurious_recovery();
        }
    }

    fn maybe_leave_recovery(&mut self) {
        match self.phase {
            Phase::Recovery { until, .. } if !self.unacked.is_before(until) => {
                self.set_window_to_threshold();
                self.rack.on_recovered();
                self.phase = Phase::Open;
                self.undo = None;
            }
            Phase::Loss { until } if !self.unacked.is_before(until) => {
                self.phase = Phase::Open;
                self.undo = None;
            }
            _ => {}
        }
    }

    fn set_window_to_threshold(&mut self) {
        if let Some(threshold) = self.congestion.threshold() {
            self.congestion.set_window(threshold);
        }
    }

    /// Grows the congestion window, or reduces it gradually during recovery.
    fn update_congestion_window(
        &mut self,
        context: &TcpContext<'_>,
        mss: usize,
        outcome: &AckOutcome,
        has_new_loss: bool,
    ) {
        if let Phase::Recovery {
            initial_in_flight,
            delivered,
            sent,
            until,
        } = self.phase
        {
            let delivered = delivered + outcome.delivered;
            self.phase = Phase::Recovery {
                initial_in_flight,
                delivered,
                sent,
                until,
            };
            if outcome.delivered > 0 {
                self.reduce(mss, outcome, has_new_loss);
            }
            return;
        }
        let window = self.congestion.window();
        let is_used = self.peak_in_flight + mss.max(window / 8) >= window
            || (self.congestion.is_in_slow_start() && 2 * self.peak_in_flight >= window);
        if outcome.advanced > 0 && is_used {
            let smoothed = self.rtt.smoothed().unwrap_or_default();
            self.congestion.on_acknowledged(
                context.now,
                outcome.advanced,
                mss,
                outcome.sample,
                smoothed,
            );
        }
        if outcome.advanced > 0 && !self.unacked.is_before(self.round_end) {
            self.round_end = self.next;
            self.peak_in_flight = self.scoreboard.in_flight();
            self.congestion.on_round();
        }
    }

    /// Proportional rate reduction (RFC 6937): sends in proportion to the bytes delivered.
    fn reduce(&mut self, mss: usize, outcome: &AckOutcome, has_new_loss: bool) {
        let Phase::Recovery {
            initial_in_flight,
            delivered,
            sent,
            ..
        } = self.phase
        else {
            return;
        };
        let in_flight = self.scoreboard.in_flight();
        let threshold = self.congestion.threshold().unwrap_or(2 * mss);
        let allowed = if in_flight > threshold {
            (delivered as u64 * threshold as u64)
                .div_ceil(initial_in_flight as u64)
                .saturating_sub(sent as u64) as usize
        } else {
            let mut limit = delivered.saturating_sub(sent).max(outcome.delivered);
            if outcome.advanced > 0 && !has_new_loss {
                limit += mss;
            }
            limit.min(threshold - in_flight)
        };
        let min = if sent == 0 { mss } else { 0 };
        self.congestion.set_window(in_flight + allowed.max(min));
    }
}
