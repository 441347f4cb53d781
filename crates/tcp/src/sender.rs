//! The send side: buffer, windows, timers and ACK processing.
//!
//! Invariants: `unacked` <= `next`; the front of the ring is the byte `unacked`; the scoreboard covers `unacked..next`.
//! The FIN takes the sequence number after the last byte.

use crate::chunks::ChunkPool;
use crate::connection::{TcpContext, clock_at};
use crate::header::{Header, Range};
use crate::limits::TCP_CHUNK_BYTES;
use crate::rack::Rack;
use crate::ring::{RING_BYTES_MAX, Ring};
use crate::scoreboard::{Scoreboard, SentRange};
use crate::sequence::Sequence;
use rayos_base::time::{Duration, Instant};
use rayos_socket::cubic::Cubic;
use rayos_socket::rtt::RttEstimator;

/// Minimum size of the send buffer, however small the congestion window is.
const QUEUE_BYTES_MIN: usize = 256 * 1024;
/// Allowance for the peer's delayed ACK when a single segment is in flight.
const DELAYED_ACKNOWLEDGEMENT: Duration = Duration::from_millis(100);
/// Extra time to wait before a tail probe, in nanoseconds. It allows for scheduling delays at the peer.
const PROBE_SLACK: u64 = 10_000_000;

/// Maximum interval between zero-window probes.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The loss recovery state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    Open,
    /// Fast recovery, which ends when `until` is acknowledged. The other fields are for proportional rate reduction
    /// (RFC 6937).
    Recovery {
        until: Sequence,
        initial_in_flight: usize,
        delivered: usize,
        sent: usize,
    },
    /// Recovery after a timeout; everything is retransmitted.
    Loss {
        until: Sequence,
    },
}

/// The congestion state to restore if a loss proves spurious (RFC 4015).
#[derive(Clone, Copy, Debug)]
pub(crate) struct Undo {
    pub window: usize,
    pub threshold: Option<usize>,
    /// Our timestamp at the first retransmission.
    pub clock: u32,
}

/// An outstanding tail loss probe (RFC 8985, section 7).
#[derive(Clone, Copy, Debug)]
pub(crate) struct TailProbe {
    pub end: Sequence,
    pub was_retransmission: bool,
}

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
    /// The RTT measured for the delivered range that was sent last.
    sample: Option<Duration>,
    advanced: usize,
}

pub(crate) struct Sender {
    /// SND.UNA and SND.NXT: the oldest unacknowledged byte and the first unsent one.
    pub unacked: Sequence,
    pub next: Sequence,
    pub ring: Ring,
    /// The number of bytes in the ring.
    pub queued: usize,
    /// The owner has shut down writing.
    pub is_finished: bool,
    pub has_sent_fin: bool,
    pub window: usize,
    pub window_max: usize,
    /// SND.WL1 and SND.WL2: sequence and ACK numbers of the last window update.
    pub last_window_update: (Sequence, Sequence),
    pub window_shift: u8,
    pub scoreboard: Scoreboard,
    pub rtt: RttEstimator,
    pub congestion: Cubic,
    pub rack: Rack,
    pub phase: Phase,
    pub undo: Option<Undo>,
    pub tail_probe: Option<TailProbe>,
    /// Consecutive duplicate ACKs from a peer without SACK.
    pub duplicate_acks: u32,
    /// The time from which the retransmission timer counts.
    pub rto_start: Instant,
    pub reorder_at: Option<Instant>,
    pub probe_at: Option<Instant>,
    pub persist_at: Option<Instant>,
    pub is_probe_due: bool,
    pub is_window_probe_due: bool,
    /// The end of the last short segment.
    pub short_end: Sequence,
    /// The current round trip ends when this sequence number is acknowledged. The next field is the largest number of
    /// bytes in flight during the round trip.
    pub round_end: Sequence,
    pub peak_in_flight: usize,
    pub last_sent: Instant,
    /// The backoff exponent for zero-window probes. The next field counts consecutive unanswered probes.
    pub window_probes: u32,
    pub window_probes_unanswered: u32,
    /// Whether a write has left less than a quarter of the buffer free.
    pub was_low: bool,
}

impl Sender {
    /// Creates a sender. `unacked` is the sequence number of the first byte after the SYN.
    pub(crate) fn new(unacked: Sequence, ring: Ring, mss: usize) -> Self {
        Self {
            unacked,
            next: unacked,
            ring,
            queued: 0,
            is_finished: false,
            has_sent_fin: false,
            window: 0,
            window_max: 0,
            last_window_update: (unacked, unacked),
            window_shift: 0,
            scoreboard: Scoreboard::default(),
            rtt: RttEstimator::default(),
            congestion: Cubic::new(mss),
            rack: Rack::default(),
            phase: Phase::Open,
            undo: None,
            tail_probe: None,
            duplicate_acks: 0,
            rto_start: Instant::ZERO,
            reorder_at: None,
            probe_at: None,
            persist_at: None,
            is_probe_due: false,
            is_window_probe_due: false,
            short_end: unacked,
            round_end: unacked,
            peak_in_flight: 0,
            last_sent: Instant::ZERO,
            window_probes: 0,
            window_probes_unanswered: 0,
            was_low: false,
        }
    }

    /// The sequence number after the last byte written.
    pub(crate) fn data_end(&self) -> Sequence {
        self.unacked + self.queued
    }

    /// Returns the number of queued bytes that have not been sent yet.
    pub(crate) fn unsent(&self) -> usize {
        self.data_end().saturating_since(self.next)
    }

    /// Whether the FIN has yet to be sent.
    pub(crate) const fn is_fin_pending(&self) -> bool {
        self.is_finished && !self.has_sent_fin
    }

    /// Whether everything, including the FIN, has been acknowledged.
    pub(crate) fn is_fin_acked(&self) -> bool {
        self.has_sent_fin && self.unacked == self.next
    }

    /// The unused part of the peer's window, in bytes.
    pub(crate) fn usable_window(&self) -> usize {
        (self.unacked + self.window).saturating_since(self.next)
    }

    /// Size of the send buffer: enough for two congestion windows, as memory allows.
    pub(crate) fn capacity(&self, pool: &ChunkPool) -> usize {
        let wanted = QUEUE_BYTES_MIN.max(2 * self.congestion.window());
        wanted.min(self.ring.max_capacity(pool))
    }

    pub(crate) fn space(&self, pool: &ChunkPool) -> usize {
        if self.is_finished {
            return 0;
        }
        let free = self.capacity(pool).saturating_sub(self.queued);
        // Free space in chunks already allocated is always writable.
        let allocated = self.ring.owned_bytes().min(RING_BYTES_MAX);
        let free = free.max(allocated.saturating_sub(self.queued));
        free.min(self.ring.space_after(pool, self.queued))
    }

    pub(crate) fn write(&mut self, pool: &mut ChunkPool, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.space(pool));
        let stored = self.ring.store(pool, self.queued, &bytes[..count]);
        self.queued += stored;
        self.check_space(pool, stored < bytes.len());
        stored
    }

    fn check_space(&mut self, pool: &mut ChunkPool, has_more: bool) {
        self.was_low |= !self.is_writable(pool);
        if has_more && self.ring.space_after(pool, self.queued) == 0 {
            pool.record_failure();
        }
    }

    /// Returns all buffers to the pool.
    pub(crate) fn release(&mut self, pool: &mut ChunkPool) {
        self.ring.clear(pool);
        self.scoreboard.release(&mut pool.sent_ranges);
    }

    pub(crate) fn is_writable(&self, pool: &ChunkPool) -> bool {
        let quarter = (self.capacity(pool) / 4).min(TCP_CHUNK_BYTES * 8);
        self.space(pool) > quarter
    }

    /// Sets the timers after data was sent or acknowledged.
    pub(crate) fn arm_timers(&mut self, now: Instant, mss: usize, has_sack: bool) {
        self.probe_at = None;
        if self.scoreboard.is_empty() {
            self.reorder_at = None;
            let is_blocked = self.unsent() > 0 || self.is_fin_pending();
            if !is_blocked {
                self.persist_at = None;
            } else if self.persist_at.is_none() {
                // Back off only if the window is closed. If it is merely small, we send data after the first timeout.
                let backoffs = match self.usable_window() {
                    0 => self.window_probes.min(16),
                    _ => 0,
                };
                let wait = self.rtt.rto().doubled(backoffs);
                self.persist_at = Some(now + wait.min(PROBE_INTERVAL_MAX));
            }
            return;
        }

        self.persist_at = None;
        let can_probe = self.phase == Phase::Open
            && self.scoreboard.sacked() == 0
            && self.scoreboard.lost() == 0
            && self.tail_probe.is_none();
        if let Some(smoothed) = self.rtt.smoothed()
            && can_probe
            && has_sack
        {
            let slack = if self.scoreboard.in_flight() <= mss {
                DELAYED_ACKNOWLEDGEMENT.as_nanos()
            } else {
                PROBE_SLACK
            };
            let wait = Duration::from_nanos(2 * smoothed.as_nanos() + slack);
            self.probe_at = Some(now + wait).filter(|at| *at < self.retransmit_at());
        }
    }

    pub(crate) fn retransmit_at(&self) -> Instant {
        self.rto_start + self.rtt.rto()
    }

    /// The earliest deadline of the send timers.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.scoreboard.is_empty() {
            return self.persist_at;
        }
        let earlier = self.probe_at.into_iter().chain(self.reorder_at);
        earlier.chain([self.retransmit_at()]).min()
    }

    #[cfg(test)]
    pub(crate) fn assert_consistent(&self) {
        self.ring.assert_consistent();
        let end = self.data_end() + usize::from(self.has_sent_fin && self.unacked != self.next);
        assert!(
            !self.next.is_after(end),
            "more bytes were sent than are queued"
        );
        if self.scoreboard.is_empty() {
            assert_eq!(self.unacked, self.next);
        } else {
            self.scoreboard.assert_consistent(self.unacked, self.next);
        }
        assert!(self.queued <= RING_BYTES_MAX + TCP_CHUNK_BYTES);
    }

    /// Processes an ACK. `header` must not acknowledge unsent data. `is_duplicate_ack` means that the segment carries
    /// neither data nor a window update.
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
        self.arm_timers(now, negotiated.mss, negotiated.has_sack);
    }

    /// Runs RACK loss detection and returns whether a loss was found. Called when an ACK arrives or the reordering
    /// timer fires.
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
        let (lost, recheck_at) = self.rack.detect_losses(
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
            threshold: self.congestion.slow_start_threshold(),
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
        let first = self.unacked;
        let next = self.next;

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
        // A window probe repeats a byte on purpose, so its D-SACK is ignored.
        let is_probe = *first == (self.unacked - 1, self.unacked);
        ((is_old || is_inside) && first.0.is_before(first.1) && !is_probe).then_some(*first)
    }

    /// Handles a D-SACK for the tail probe, which shows that the original arrived too and nothing was lost.
    fn on_probe_dsack(&mut self, duplicate: Range) {
        self.tail_probe
            .take_if(|probe| probe.was_retransmission && duplicate.1 == probe.end);
    }

    /// Handles the ACK of a tail probe. If the probe delivered missing data, the sender reacts as it does to a loss
    /// (RFC 8985, section 7.4).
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
            self.congestion.undo_reduction(window, undo.threshold);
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
        if let Some(threshold) = self.congestion.slow_start_threshold() {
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
        if let Phase::Recovery { delivered, .. } = &mut self.phase {
            *delivered += outcome.delivered;
            if outcome.delivered > 0 {
                self.reduce(mss, outcome, has_new_loss);
            }
            return;
        }

        // The window grows only while the sender uses most of it.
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
        let threshold = self.congestion.slow_start_threshold().unwrap_or(2 * mss);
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
