//! The way in: what has arrived, may arrive, is to be confirmed.
//!
//! Invariants: the ring's front is the oldest byte that the user has not consumed,
//! `readable` before `next`; the window's edge never moves back; nothing is stored beyond
//! it. Bytes behind a gap lie in the ring where they belong.

use crate::chunks::ChunkPool;
use crate::context::TcpContext;
use crate::header::Range;
use crate::reassembly::{Insertion, ReassemblyQueue};
use crate::ring::{RING_BYTES_MAX, Ring};
use crate::sequence::Sequence;
use rayos_base::limits::TCP_CHUNK_BYTES;
use rayos_base::time::{Duration, Instant};

/// What a connection may have unread at first; it doubles while the user keeps up.
const INITIAL_CAPACITY: usize = 128 * 1024;
/// How long a confirmation may wait for data to travel with (RFC 9293, section 3.8.6.3).
const ACK_DELAY: Duration = Duration::from_millis(40);
/// Confirmations that are sent at once at the start, while the peer's window is small, and
/// after one that has waited in vain.
const QUICK_ACKS: u8 = 16;
/// A timestamp that old says nothing any more (RFC 7323, section 5.5).
const TIMESTAMP_LIFETIME: Duration = Duration::from_secs(24 * 86_400);

/// When the peer is to be told what has arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AckDue {
    No,
    By(Instant),
    Now,
}

pub struct Receiver {
    pub ring: Ring,
    /// The next byte in order.
    pub next: Sequence,
    /// Bytes before `next` that the user has not consumed.
    pub readable: usize,
    pub reassembly: ReassemblyQueue,
    /// The end of what the peer was told that it may send.
    pub edge: Sequence,
    pub window_shift: u8,
    capacity: usize,
    /// When this is reached, the capacity is looked at again.
    measure_end: Sequence,
    /// The sequence number of the end of the stream, once it has arrived.
    pub end: Option<Sequence>,
    pub is_ended: bool,
    pub ack_due: AckDue,
    unacked: usize,
    quick_acks: u8,
    duplicate: Option<Range>,
    /// The `next` that the peer was told last.
    last_ack_sent: Sequence,
    timestamp: Option<(u32, Instant)>,
}

impl Receiver {
    /// `next` is the first byte of the stream, behind the peer's SYN.
    pub fn new(next: Sequence, ring: Ring, window_shift: u8, edge: Sequence) -> Self {
        Self {
            ring,
            next,
            readable: 0,
            reassembly: ReassemblyQueue::default(),
            edge,
            window_shift,
            capacity: INITIAL_CAPACITY,
            measure_end: next.wrapping_add(INITIAL_CAPACITY),
            end: None,
            is_ended: false,
            ack_due: AckDue::No,
            unacked: 0,
            quick_acks: QUICK_ACKS,
            duplicate: None,
            last_ack_sent: next,
            timestamp: None,
        }
    }

    /// The peer's first sequence number is known: the stream begins at `next`.
    pub const fn restart(&mut self, next: Sequence, window: usize) {
        self.next = next;
        self.edge = next.wrapping_add(window);
        self.last_ack_sent = next;
        self.measure_end = next.wrapping_add(INITIAL_CAPACITY);
    }

    pub fn timestamp_echo(&self) -> u32 {
        self.timestamp.map_or(0, |(value, _)| value)
    }

    pub const fn start_timestamps(&mut self, now: Instant, value: u32) {
        self.timestamp = Some((value, now));
    }

    /// Is it older than one that was seen before (RFC 7323, section 5.3)?
    pub fn is_old_timestamp(&self, now: Instant, value: u32) -> bool {
        self.timestamp.is_some_and(|(recent, at)| {
            Sequence::new(value).is_before(Sequence::new(recent))
                && now.since(at) < TIMESTAMP_LIFETIME
        })
    }

    /// A segment that begins at `start` is acceptable: its timestamp may be the next echo.
    pub fn update_timestamp(&mut self, now: Instant, start: Sequence, value: u32) {
        if !start.is_after(self.last_ack_sent) && !self.is_old_timestamp(now, value) {
            self.timestamp = Some((value, now));
        }
    }

    /// RFC 9293, section 3.4: does any of it lie in the window?
    pub fn is_acceptable(&self, start: Sequence, length: usize) -> bool {
        let window = self.edge.since(self.next);
        match (length, window) {
            (0, 0) => start == self.next,
            (0, _) => !start.is_before(self.next) && start.is_before(self.edge),
            (_, 0) => false,
            _ => start.is_before(self.edge) && (start + length).is_after(self.next),
        }
    }

    /// Takes the payload of an acceptable segment. `segment` is the largest that the peer
    /// sends on the wire. Says whether there is something new to read.
    pub fn receive(
        &mut self,
        context: &mut TcpContext<'_>,
        start: Sequence,
        payload: &[u8],
        has_fin: bool,
        mss: usize,
    ) -> bool {
        let before = (self.next, self.is_ended);
        if self.is_ended {
            self.ack_due = AckDue::Now;
            return false;
        }
        if has_fin {
            self.record_fin(start + payload.len());
        }
        let (start, payload) = self.trim(context, start, payload);
        if !payload.is_empty() {
            context.counters.bytes_received += payload.len() as u64;
            if start == self.next {
                self.receive_in_order(context, payload, mss);
            } else {
                self.receive_out_of_order(context, start, payload);
            }
        }
        if self.end == Some(self.next) {
            self.next = self.next + 1;
            self.edge = self.edge.later(self.next);
            self.is_ended = true;
        }
        if has_fin {
            self.ack_due = AckDue::Now;
        }
        before != (self.next, self.is_ended)
    }

    /// The stream ends once; an end that contradicts what has arrived is none.
    fn record_fin(&mut self, end: Sequence) {
        let is_beyond = self.reassembly.overlap(end, end + RING_BYTES_MAX).is_none();
        let is_possible = !end.is_before(self.next) && !end.is_after(self.edge) && is_beyond;
        if self.end.is_none() && is_possible {
            self.end = Some(end);
        }
    }

    /// Cuts off what is there already and what the window has no room for.
    fn trim<'a>(
        &mut self,
        context: &mut TcpContext<'_>,
        start: Sequence,
        payload: &'a [u8],
    ) -> (Sequence, &'a [u8]) {
        let end = start + payload.len();
        let old = self.next.saturating_since(start).min(payload.len());
        if old > 0 {
            context.counters.duplicates += 1;
            self.duplicate = Some((start, self.next.earlier(end)));
            self.ack_due = AckDue::Now;
        }
        let edge = self.end.map_or(self.edge, |end| end.earlier(self.edge));
        let excess = end.saturating_since(edge).min(payload.len() - old);
        if excess > 0 {
            context.counters.beyond_window += 1;
            self.ack_due = AckDue::Now;
        }
        (start + old, &payload[old..payload.len() - excess])
    }

    fn receive_in_order(&mut self, context: &mut TcpContext<'_>, payload: &[u8], mss: usize) {
        let stored = self.ring.store(context.pool, self.readable, payload);
        if stored < payload.len() {
            context.counters.beyond_window += 1;
            self.ack_due = AckDue::Now;
        }
        let start = self.next;
        self.next = start + stored;
        self.readable += stored;
        if !self.reassembly.is_empty() {
            if let Some(range) = self.reassembly.overlap(start, self.next) {
                context.counters.duplicates += 1;
                self.duplicate = Some(range);
            }
            let joined = self.reassembly.advance(self.next);
            self.readable += joined.since(self.next);
            self.next = joined;
            if self.reassembly.is_empty() {
                self.reassembly.release(&mut context.pool.reassembly);
            }
            self.ack_due = AckDue::Now;
        }
        self.schedule_ack(context.now, stored, mss);
        self.maybe_grow();
    }

    fn receive_out_of_order(
        &mut self,
        context: &mut TcpContext<'_>,
        start: Sequence,
        payload: &[u8],
    ) {
        context.counters.out_of_order += 1;
        self.ack_due = AckDue::Now;
        self.reassembly.reserve(&mut context.pool.reassembly);
        if !self.reassembly.can_insert(start, start + payload.len()) {
            context.counters.beyond_window += 1;
            return;
        }
        let offset = self.readable + start.since(self.next);
        let stored = self.ring.store(context.pool, offset, payload);
        if stored < payload.len() {
            context.counters.beyond_window += 1;
        }
        if stored == 0 {
            return;
        }
        if let Ok(Insertion::Duplicate(range)) = self.reassembly.insert(start, start + stored) {
            context.counters.duplicates += 1;
            self.duplicate = Some(range);
        }
    }

    /// At once for every second full segment, for one that was a row of them, and at the
    /// start; else within `CONFIRM_WITHIN`.
    fn schedule_ack(&mut self, now: Instant, bytes: usize, mss: usize) {
        self.unacked += bytes;
        let is_due = self.unacked >= 2 * mss || bytes > mss;
        if is_due || self.quick_acks > 0 {
            self.ack_due = AckDue::Now;
        } else if self.ack_due == AckDue::No {
            self.ack_due = AckDue::By(now + ACK_DELAY);
        }
    }

    /// No data has come to travel with the confirmation, and the peer may have sent nothing
    /// more before it: the next ones do not wait.
    pub const fn on_ack_timeout(&mut self) {
        self.ack_due = AckDue::Now;
        self.quick_acks = QUICK_ACKS;
    }

    /// A whole capacity has come in and the user has kept up: it may be more.
    fn maybe_grow(&mut self) {
        if self.next.is_before(self.measure_end) {
            return;
        }
        if self.readable <= self.capacity / 2 {
            self.capacity = (2 * self.capacity).min(RING_BYTES_MAX);
        }
        self.measure_end = self.next + self.capacity;
    }

    pub fn consume(&mut self, pool: &mut ChunkPool, count: usize) -> usize {
        let count = count.min(self.readable);
        self.ring.advance(pool, count);
        self.readable -= count;
        if self.readable == 0 && self.reassembly.is_empty() {
            self.ring.clear(pool);
        }
        count
    }

    /// What may be unread now: what the user keeps up with, as far as there is memory.
    fn effective_capacity(&self, pool: &ChunkPool) -> usize {
        let capacity = self.capacity.min(self.ring.max_capacity(pool));
        let capacity = capacity.max(self.ring.owned_bytes());
        capacity.min(RING_BYTES_MAX)
    }

    /// The largest window that a header can tell.
    const fn window_max(&self) -> usize {
        (u16::MAX as usize) << self.window_shift
    }

    /// How far the window could reach now.
    fn target_edge(&self, pool: &ChunkPool) -> Sequence {
        let free = self.effective_capacity(pool).saturating_sub(self.readable);
        self.next + free.min(self.window_max())
    }

    /// Has the user made so much room, and has the peer so little left, that it should
    /// know at once? Otherwise the next confirmation tells it. Both are measured against
    /// what the peer can be told at all, else it would wait for ever.
    pub fn needs_window_update(&self, pool: &ChunkPool, mss: usize) -> bool {
        let capacity = self.effective_capacity(pool).min(self.window_max());
        let capacity = capacity.max(TCP_CHUNK_BYTES);
        let left = self.edge.since(self.next);
        if self.is_ended || left > capacity / 8 * 3 {
            return false;
        }
        let opened = self.target_edge(pool).saturating_since(self.edge);
        opened >= (capacity / 4).max((2 * mss).min(capacity / 2))
            || (left == 0 && opened >= mss.min(TCP_CHUNK_BYTES / 2))
    }

    /// The edge that the next header may tell. It moves in steps that are worth a segment
    /// (RFC 9293, section 3.8.6.2.2).
    fn edge_to_advertise(&self, pool: &ChunkPool, mss: usize) -> Sequence {
        let wanted = self.target_edge(pool);
        if wanted.saturating_since(self.edge) >= mss.min(TCP_CHUNK_BYTES / 2) && !self.is_ended {
            wanted
        } else {
            self.edge
        }
    }

    /// The window for the next header.
    pub fn window(&self, pool: &ChunkPool, mss: usize) -> u16 {
        let window = self.edge_to_advertise(pool, mss).since(self.next) >> self.window_shift;
        window.min(usize::from(u16::MAX)) as u16
    }

    /// What the peer is to be told of gaps; a duplicate is told once.
    pub fn sack_blocks(&self) -> crate::header::SackBlocks {
        self.reassembly.blocks(self.duplicate)
    }

    /// A whole segment was there already (RFC 2883).
    pub fn record_duplicate(&mut self, start: Sequence, end: Sequence) {
        if start.is_before(end) && !end.is_after(self.next) {
            self.duplicate = Some((start, end));
        }
    }

    /// A segment has carried the confirmation and the window.
    pub fn on_ack_sent(&mut self, pool: &ChunkPool, mss: usize) {
        self.edge = self.edge_to_advertise(pool, mss);
        if self.unacked > 0 {
            self.quick_acks = self.quick_acks.saturating_sub(1);
        }
        self.ack_due = AckDue::No;
        self.unacked = 0;
        self.duplicate = None;
        self.last_ack_sent = self.next;
    }

    #[cfg(test)]
    pub fn assert_consistent(&self) {
        self.ring.assert_consistent();
        assert!(!self.edge.is_before(self.next), "the window is negative");
        assert!(self.readable + self.edge.since(self.next) <= RING_BYTES_MAX + 65_536);
        if !self.is_ended {
            self.reassembly.assert_consistent(self.next, self.edge);
        }
        if let Some(end) = self.end {
            assert_eq!(self.is_ended, self.next.is_after(end));
        }
    }
}
