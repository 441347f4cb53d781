//! The way out: what waits, what is on its way, what may be sent.
//!
//! Invariants: `first` <= `next`; the ring's front is the byte `first`; flights cover
//! `first..next`. The end of the stream takes one sequence number behind the last byte.

use crate::chunks::ChunkPool;
use crate::rack::Rack;
use crate::ring::{RING_BYTES_MAX, Ring};
use crate::scoreboard::Scoreboard;
use crate::sequence::Sequence;
use rayos_base::limits::TCP_CHUNK_BYTES;
use rayos_base::time::{Duration, Instant};
use rayos_socket::cubic::Cubic;
use rayos_socket::rtt::RttEstimator;

/// What is kept for sending however small the window of congestion is.
const QUEUE_BYTES_MIN: usize = 256 * 1024;
/// How long a single segment may wait for the other side's delayed acknowledgement.
const DELAYED_ACKNOWLEDGEMENT: Duration = Duration::from_millis(100);
/// Room for the other side's own scheduling before a tail probe.
const PROBE_SLACK: u64 = 10_000_000;

/// Probes of a closed window never get rarer than that.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// How losses are dealt with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    Open,
    /// Something was found lost; over when `until` is confirmed. The rest is the
    /// proportional reduction of RFC 6937.
    Recovery {
        until: Sequence,
        initial_in_flight: usize,
        delivered: usize,
        sent: usize,
    },
    /// Nothing was heard; everything is sent again.
    Loss {
        until: Sequence,
    },
}

/// What was before a loss, should it turn out to be none (RFC 4015).
#[derive(Clone, Copy, Debug)]
pub struct Undo {
    pub window: usize,
    pub threshold: Option<usize>,
    /// Our clock when something was first sent again.
    pub clock: u32,
}

/// A probe for a lost tail that is not answered yet (RFC 8985, section 7).
#[derive(Clone, Copy, Debug)]
pub struct TailProbe {
    pub end: Sequence,
    pub was_retransmission: bool,
}

pub struct Sender {
    /// The oldest byte that is not confirmed, and the next one to be sent for the first time.
    pub unacked: Sequence,
    pub next: Sequence,
    pub ring: Ring,
    /// Bytes in the ring.
    pub queued: usize,
    /// The user writes nothing more; the end of the stream has been sent.
    pub is_finished: bool,
    pub has_sent_fin: bool,
    pub window: usize,
    pub window_max: usize,
    /// The segment that told the window: its sequence number and acknowledgement.
    pub last_window_update: (Sequence, Sequence),
    pub window_shift: u8,
    pub scoreboard: Scoreboard,
    pub rtt: RttEstimator,
    pub congestion: Cubic,
    pub rack: Rack,
    pub phase: Phase,
    pub undo: Option<Undo>,
    pub tail_probe: Option<TailProbe>,
    /// Acknowledgements in a row that say nothing new, from a peer without SACK.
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
    /// A round trip ends when this is confirmed; the most that was in flight in it.
    pub round_end: Sequence,
    pub peak_in_flight: usize,
    pub last_sent: Instant,
    pub retransmitted: u64,
    /// Probes of a closed window: how far apart, and how many in a row had no answer.
    pub window_probes: u32,
    pub window_probes_unanswered: u32,
    /// Fewer than a quarter of the buffer was free when the user wrote last.
    pub was_low: bool,
}

impl Sender {
    /// `first` is the first byte of the stream, behind the SYN.
    pub fn new(unacked: Sequence, ring: Ring, mss: usize) -> Self {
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
            retransmitted: 0,
            window_probes: 0,
            window_probes_unanswered: 0,
            was_low: false,
        }
    }

    /// Behind the last byte that was written.
    pub fn data_end(&self) -> Sequence {
        self.unacked + self.queued
    }

    /// Bytes that were never sent.
    pub fn unsent(&self) -> usize {
        self.data_end().saturating_since(self.next)
    }

    /// The end of the stream is still to be sent.
    pub const fn is_fin_pending(&self) -> bool {
        self.is_finished && !self.has_sent_fin
    }

    /// Everything, the end of the stream included, has been confirmed.
    pub fn is_fin_acked(&self) -> bool {
        self.has_sent_fin && self.unacked == self.next
    }

    /// Bytes by which the peer's window reaches beyond what was sent.
    pub fn usable_window(&self) -> usize {
        (self.unacked + self.window).saturating_since(self.next)
    }

    /// Bytes of the buffer: enough for two windows of congestion, as memory allows.
    pub fn capacity(&self, pool: &ChunkPool) -> usize {
        let wanted = QUEUE_BYTES_MIN.max(2 * self.congestion.window());
        wanted.min(self.ring.max_capacity(pool))
    }

    pub fn space(&self, pool: &ChunkPool) -> usize {
        if self.is_finished {
            return 0;
        }
        let free = self.capacity(pool).saturating_sub(self.queued);
        // What a piece that is there has room for can always be written.
        let allocated = self.ring.owned_bytes().min(RING_BYTES_MAX);
        let free = free.max(allocated.saturating_sub(self.queued));
        free.min(self.ring.space_after(pool, self.queued))
    }

    pub fn write(&mut self, pool: &mut ChunkPool, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.space(pool));
        let stored = self.ring.store(pool, self.queued, &bytes[..count]);
        self.queued += stored;
        self.check_space(pool, stored < bytes.len());
        stored
    }

    pub fn write_with(
        &mut self,
        pool: &mut ChunkPool,
        count: usize,
        fill: impl FnOnce(&mut [u8]) -> usize,
    ) -> usize {
        let count = count.min(self.space(pool));
        let written = match self.ring.slice_mut(pool, self.queued, count) {
            Some(buffer) if count > 0 => {
                let length = buffer.len();
                fill(buffer).min(length)
            }
            _ => 0,
        };
        self.queued += written;
        self.check_space(pool, count == 0);
        written
    }

    fn check_space(&mut self, pool: &mut ChunkPool, has_more: bool) {
        self.was_low |= !self.is_writable(pool);
        if has_more && self.ring.space_after(pool, self.queued) == 0 {
            pool.record_failure();
        }
    }

    /// Nobody will ask for anything of it any more.
    pub fn release(&mut self, pool: &mut ChunkPool) {
        self.ring.clear(pool);
        self.scoreboard.release(&mut pool.sent_ranges);
    }

    pub fn is_writable(&self, pool: &ChunkPool) -> bool {
        let quarter = (self.capacity(pool) / 4).min(TCP_CHUNK_BYTES * 8);
        self.space(pool) > quarter
    }

    /// Sets the timers after something was sent or confirmed.
    pub fn arm(&mut self, now: Instant, mss: usize, has_sack: bool) {
        self.probe_at = None;
        if self.scoreboard.is_empty() {
            self.reorder_at = None;
            let is_blocked = self.unsent() > 0 || self.is_fin_pending();
            if !is_blocked {
                self.persist_at = None;
            } else if self.persist_at.is_none() {
                // A window that is only small is used after the first wait.
                let backoffs = match self.usable_window() {
                    0 => self.window_probes.min(16),
                    _ => 0,
                };
                let wait = self.rtt.rto().as_nanos() << backoffs;
                self.persist_at = Some(now + Duration::from_nanos(wait).min(PROBE_INTERVAL_MAX));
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

    pub fn retransmit_at(&self) -> Instant {
        self.rto_start + self.rtt.rto()
    }

    /// The next moment at which something is to be done though nothing is heard.
    pub fn deadline(&self) -> Option<Instant> {
        if self.scoreboard.is_empty() {
            return self.persist_at;
        }
        let earlier = self.probe_at.into_iter().chain(self.reorder_at);
        earlier.chain([self.retransmit_at()]).min()
    }

    #[cfg(test)]
    pub fn assert_consistent(&self) {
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
