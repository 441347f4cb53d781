//! The send side: buffer, windows and timers.
//!
//! Invariants: `unacked` <= `next`; the front of the ring is the byte `unacked`; the scoreboard covers `unacked..next`.
//! The FIN takes the sequence number after the last byte.

use crate::chunks::ChunkPool;
use crate::limits::TCP_CHUNK_BYTES;
use crate::rack::Rack;
use crate::ring::{RING_BYTES_MAX, Ring};
use crate::scoreboard::Scoreboard;
use crate::sequence::Sequence;
use rayos_base::time::{Duration, Instant};
use rayos_socket::cubic::Cubic;
use rayos_socket::rtt::RttEstimator;

/// Minimum size of the send buffer, however small the congestion window is.
const QUEUE_BYTES_MIN: usize = 256 * 1024;
/// Allowance for the peer's delayed ACK when a single segment is in flight.
const DELAYED_ACKNOWLEDGEMENT: Duration = Duration::from_millis(100);
/// Allowance for the peer's scheduling delay before a tail probe, in nanoseconds.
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

pub(crate) struct Sender {
    /// SND.UNA and SND.NXT: the oldest unacknowledged byte and the first unsent one.
    pub unacked: Sequence,
    pub next: Sequence,
    pub ring: Ring,
    /// Bytes in the ring.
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
    /// The retransmission timer counts from here.
    pub rto_start: Instant,
    pub reorder_at: Option<Instant>,
    pub probe_at: Option<Instant>,
    pub persist_at: Option<Instant>,
    pub is_probe_due: bool,
    pub is_window_probe_due: bool,
    /// The end of the last short segment.
    pub short_end: Sequence,
    /// The sequence number whose ACK ends this round trip, and the round's peak of bytes in flight.
    pub round_end: Sequence,
    pub peak_in_flight: usize,
    pub last_sent: Instant,
    /// Zero-window probes: the backoff exponent, and the number unanswered in a row.
    pub window_probes: u32,
    pub window_probes_unanswered: u32,
    /// A write left less than a quarter of the buffer free.
    pub was_low: bool,
}

impl Sender {
    /// `unacked` is the first byte of the stream, after the SYN.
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

    /// Bytes that were never sent.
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
    pub(crate) fn arm(&mut self, now: Instant, mss: usize, has_sack: bool) {
        self.probe_at = None;
        if self.scoreboard.is_empty() {
            self.reorder_at = None;
            let is_blocked = self.unsent() > 0 || self.is_fin_pending();
            if !is_blocked {
                self.persist_at = None;
            } else if self.persist_at.is_none() {
                // No backoff for a small but open window: it is used after the first timeout.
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
            let slack = match self.scoreboard.in_flight() <= mss {
                true => DELAYED_ACKNOWLEDGEMENT.as_nanos(),
                false => PROBE_SLACK,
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
        assert!(!self.next.is_after(end), "more was sent than there is");
        match self.scoreboard.is_empty() {
            true => assert_eq!(self.unacked, self.next),
            false => self.scoreboard.assert_consistent(self.unacked, self.next),
        }
        assert!(self.queued <= RING_BYTES_MAX + TCP_CHUNK_BYTES);
    }
}
