//! The receive side: buffering, the receive window and ACK scheduling.
//!
//! Invariants: the front of the ring is the oldest unconsumed byte, `readable` bytes before `next`; the right edge of
//! the window never moves back, and nothing is stored beyond it. Out-of-order bytes are stored at their final offset in
//! the ring.
//!
//! Out-of-order ranges are reported in SACK blocks (RFC 2018, 2883). Invariant: the ranges are sorted and non-empty,
//! and do not touch.

use crate::chunks::ChunkPool;
use crate::connection::TcpContext;
use crate::header::{Range, SACK_BLOCKS_SENT_MAX, SackBlocks};
use crate::limits::TCP_CHUNK_BYTES;
use crate::ring::{RING_BYTES_MAX, Ring};
use crate::sequence::Sequence;
use crate::spill_vec::{SpillVec, VecPool};
use rayos_base::fixed::Full;
use rayos_base::time::{Duration, Instant};

/// Initial size of the receive buffer; it doubles while the reader keeps up.
const INITIAL_CAPACITY: usize = 128 * 1024;
/// Maximum delay of an ACK (RFC 9293, section 3.8.6.3).
const ACK_DELAY: Duration = Duration::from_millis(40);
/// The number of ACKs that quick-ACK mode sends without delay.
///
/// A connection starts in this mode, because the peer's window is still small. It returns to the mode after a
/// delayed-ACK timeout.
const QUICK_ACKS: u8 = 16;
/// A recorded timestamp is invalid after this time (RFC 7323, section 5.5).
const TIMESTAMP_LIFETIME: Duration = Duration::from_secs(24 * 86_400);

/// Number of ranges stored inline.
const INLINE: usize = 4;

/// When the next ACK is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AckDue {
    No,
    By(Instant),
    Now,
}

pub(crate) struct Receiver {
    pub ring: Ring,
    /// RCV.NXT: the next sequence number expected.
    pub next: Sequence,
    /// The number of bytes before `next` that the owner has not consumed.
    pub readable: usize,
    pub reassembly: ReassemblyQueue,
    /// The right edge of the advertised window.
    pub edge: Sequence,
    pub window_shift: u8,
    capacity: usize,
    /// The buffer's capacity is reconsidered when `next` reaches this sequence number.
    measure_end: Sequence,
    /// The sequence number of the FIN, once received.
    pub end: Option<Sequence>,
    pub is_ended: bool,
    pub ack_due: AckDue,
    unacked: usize,
    quick_acks: u8,
    duplicate: Option<Range>,
    /// The value of `next` in the last ACK sent.
    last_ack_sent: Sequence,
    timestamp: Option<(u32, Instant)>,
}

impl Receiver {
    /// Creates a receiver. Its sequence numbers are zero until `restart`.
    pub(crate) fn new(ring: Ring) -> Self {
        let next = Sequence::default();
        Self {
            ring,
            next,
            readable: 0,
            reassembly: ReassemblyQueue::default(),
            edge: next,
            window_shift: 0,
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

    /// Starts the stream at `next` once the peer's initial sequence number is known.
    pub(crate) const fn restart(&mut self, next: Sequence, window: usize) {
        self.next = next;
        self.edge = next.wrapping_add(window);
        self.last_ack_sent = next;
        self.measure_end = next.wrapping_add(INITIAL_CAPACITY);
    }

    pub(crate) fn timestamp_echo(&self) -> u32 {
        self.timestamp.map_or(0, |(value, _)| value)
    }

    pub(crate) const fn start_timestamps(&mut self, now: Instant, value: u32) {
        self.timestamp = Some((value, now));
    }

    /// Whether `value` is older than the recorded timestamp (PAWS, RFC 7323, section 5.3).
    pub(crate) fn is_old_timestamp(&self, now: Instant, value: u32) -> bool {
        self.timestamp.is_some_and(|(recent, at)| {
            Sequence::new(value).is_before(Sequence::new(recent))
                && now.since(at) < TIMESTAMP_LIFETIME
        })
    }

    /// Updates the timestamp to echo, given an acceptable segment that begins at `start`.
    pub(crate) fn update_timestamp(&mut self, now: Instant, start: Sequence, value: u32) {
        if !start.is_after(self.last_ack_sent) && !self.is_old_timestamp(now, value) {
            self.timestamp = Some((value, now));
        }
    }

    /// Whether any part of the segment is in the window (RFC 9293, section 3.4).
    pub(crate) fn is_acceptable(&self, start: Sequence, length: usize) -> bool {
        let window = self.edge.since(self.next);
        match (length, window) {
            (0, 0) => start == self.next,
            (0, _) => !start.is_before(self.next) && start.is_before(self.edge),
            (_, 0) => false,
            _ => start.is_before(self.edge) && (start + length).is_after(self.next),
        }
    }

    /// Stores the payload of an acceptable segment. `mss` is the largest payload that the peer sends on the wire.
    /// Returns whether there is something new to read.
    pub(crate) fn receive(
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

        // The FIN takes one sequence number, once all data before it has arrived.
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

    /// Records the first FIN that is consistent with the data received.
    fn record_fin(&mut self, end: Sequence) {
        let is_beyond = self.reassembly.overlap(end, end + RING_BYTES_MAX).is_none();
        let is_possible = !end.is_before(self.next) && !end.is_after(self.edge) && is_beyond;
        if self.end.is_none() && is_possible {
            self.end = Some(end);
        }
    }

    /// Trims bytes that were already received or are beyond the window.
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

    /// Schedules an ACK. It is immediate for every second full segment, for coalesced segments and in quick-ACK mode.
    /// Otherwise it is sent within `ACK_DELAY`.
    fn schedule_ack(&mut self, now: Instant, bytes: usize, mss: usize) {
        self.unacked += bytes;
        let is_due = self.unacked >= 2 * mss || bytes > mss;
        if is_due || self.quick_acks > 0 {
            self.ack_due = AckDue::Now;
        } else if self.ack_due == AckDue::No {
            self.ack_due = AckDue::By(now + ACK_DELAY);
        }
    }

    /// Handles the delayed-ACK timer. Re-enters quick-ACK mode, as the peer may have been waiting for the ACK.
    pub(crate) const fn on_ack_timeout(&mut self) {
        self.ack_due = AckDue::Now;
        self.quick_acks = QUICK_ACKS;
    }

    /// Doubles the capacity if a buffer's worth of data has arrived and the reader kept up.
    fn maybe_grow(&mut self) {
        if self.next.is_before(self.measure_end) {
            return;
        }
        if self.readable <= self.capacity / 2 {
            self.capacity = (2 * self.capacity).min(RING_BYTES_MAX);
        }
        self.measure_end = self.next + self.capacity;
    }

    pub(crate) fn consume(&mut self, pool: &mut ChunkPool, count: usize) -> usize {
        let count = count.min(self.readable);
        self.ring.advance(pool, count);
        self.readable -= count;
        if self.readable == 0 && self.reassembly.is_empty() {
            self.ring.clear(pool);
        }
        count
    }

    /// The buffer capacity, limited by available memory.
    fn effective_capacity(&self, pool: &ChunkPool) -> usize {
        let capacity = self.capacity.min(self.ring.max_capacity(pool));
        let capacity = capacity.max(self.ring.owned_bytes());
        capacity.min(RING_BYTES_MAX)
    }

    /// The largest window that a header can advertise.
    const fn window_max(&self) -> usize {
        (u16::MAX as usize) << self.window_shift
    }

    /// The right edge of the receive window that the free buffer space would allow.
    fn target_edge(&self, pool: &ChunkPool) -> Sequence {
        let free = self.effective_capacity(pool).saturating_sub(self.readable);
        self.next + free.min(self.window_max())
    }

    /// Returns whether a window update should be sent at once.
    ///
    /// An update is needed if the window can grow far enough and the peer has used most of the old window. Both
    /// thresholds scale with the largest window that can be advertised. Otherwise the peer could wait for ever.
    pub(crate) fn needs_window_update(&self, pool: &ChunkPool, mss: usize) -> bool {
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

    /// The right edge of the receive window to advertise in the next header. The edge moves in steps of about one
    /// segment, to avoid silly window syndrome (RFC 9293, section 3.8.6.2.2).
    fn edge_to_advertise(&self, pool: &ChunkPool, mss: usize) -> Sequence {
        let wanted = self.target_edge(pool);
        if wanted.saturating_since(self.edge) >= mss.min(TCP_CHUNK_BYTES / 2) && !self.is_ended {
            wanted
        } else {
            self.edge
        }
    }

    /// The receive window to advertise in the next header.
    pub(crate) fn window(&self, pool: &ChunkPool, mss: usize) -> u16 {
        let window = self.edge_to_advertise(pool, mss).since(self.next) >> self.window_shift;
        window.min(usize::from(u16::MAX)) as u16
    }

    /// Returns the SACK blocks for the next header. Duplicate data is reported only once.
    pub(crate) fn sack_blocks(&self) -> crate::header::SackBlocks {
        self.reassembly.blocks(self.duplicate)
    }

    /// Records a fully duplicate segment for D-SACK (RFC 2883).
    pub(crate) fn record_duplicate(&mut self, start: Sequence, end: Sequence) {
        if start.is_before(end) && !end.is_after(self.next) {
            self.duplicate = Some((start, end));
        }
    }

    /// Records that a segment carried the current ACK and window.
    pub(crate) fn on_ack_sent(&mut self, pool: &ChunkPool, mss: usize) {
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
    pub(crate) fn assert_consistent(&self) {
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

#[derive(Default)]
pub(crate) struct ReassemblyQueue {
    ranges: SpillVec<Range, INLINE>,
    /// Starts of the most recently updated ranges, newest first.
    latest: [Sequence; SACK_BLOCKS_SENT_MAX],
}

/// Whether an inserted range overlapped data already received.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Insertion {
    New,
    /// The range overlapped data already received. Holds the first overlapping part.
    Duplicate(Range),
}

impl ReassemblyQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Reserves space for another range, if the pool has memory.
    pub(crate) fn reserve(&mut self, pool: &mut VecPool<Range>) {
        if self.ranges.is_full() {
            self.ranges.spill(pool);
        }
    }

    /// Clears the queue and returns borrowed memory.
    pub(crate) fn release(&mut self, pool: &mut VecPool<Range>) {
        self.ranges.release(pool);
    }

    /// Returns whether the range can be inserted, either into a free slot or by merging it with an existing range.
    pub(crate) fn can_insert(&self, start: Sequence, end: Sequence) -> bool {
        !self.ranges.is_full()
            || self
                .ranges
                .iter()
                .any(|run| !run.1.is_before(start) && !run.0.is_after(end))
    }

    /// Records `start..end` as received.
    pub(crate) fn insert(&mut self, start: Sequence, end: Sequence) -> Result<Insertion, Full> {
        let first = self.ranges.partition_point(|run| run.1.is_before(start));
        let last = self.ranges.partition_point(|run| !run.0.is_after(end));
        if first == last {
            self.ranges.insert(first, (start, end))?;
            self.mark_latest(start);
            return Ok(Insertion::New);
        }
        let mut insertion = Insertion::New;
        for run in &self.ranges[first..last] {
            let shared = (run.0.later(start), run.1.earlier(end));
            if shared.0.is_before(shared.1) && insertion == Insertion::New {
                insertion = Insertion::Duplicate(shared);
            }
        }
        let merged = (
            self.ranges[first].0.earlier(start),
            self.ranges[last - 1].1.later(end),
        );
        self.ranges[first] = merged;
        for _ in first + 1..last {
            self.ranges.remove(first + 1);
        }
        self.mark_latest(merged.0);
        Ok(insertion)
    }

    /// Removes the ranges that `next` has reached. Returns the new end of the in-order data.
    pub(crate) fn advance(&mut self, next: Sequence) -> Sequence {
        let mut end = next;
        while let Some(run) = self.ranges.first().copied()
            && !run.0.is_after(end)
        {
            end = end.later(run.1);
            self.ranges.remove(0);
        }
        end
    }

    /// The first part of `start..end` that was already received.
    pub(crate) fn overlap(&self, start: Sequence, end: Sequence) -> Option<Range> {
        let run = self.ranges.iter().find(|run| run.1.is_after(start))?;
        let shared = (run.0.later(start), run.1.earlier(end));
        shared.0.is_before(shared.1).then_some(shared)
    }

    /// The SACK blocks to send: the D-SACK block, then the ranges, newest first.
    pub(crate) fn blocks(&self, duplicate: Option<Range>) -> SackBlocks {
        let mut blocks = SackBlocks::default();
        if let Some(range) = duplicate {
            blocks.push(range);
        }
        let max = SACK_BLOCKS_SENT_MAX - blocks.as_slice().len();
        let mut added = 0;
        for start in self.latest {
            let run = self.ranges.iter().find(|run| run.0 == start);
            if let Some(run) = run
                && added < max
                && !blocks.as_slice()[usize::from(duplicate.is_some())..].contains(run)
            {
                blocks.push(*run);
                added += 1;
            }
        }
        blocks
    }

    fn mark_latest(&mut self, start: Sequence) {
        let at = self.latest.iter().position(|other| *other == start);
        let end = at.unwrap_or(self.latest.len() - 1);
        self.latest[..=end].rotate_right(1);
        self.latest[0] = start;
    }

    #[cfg(test)]
    pub(crate) fn assert_consistent(&self, next: Sequence, edge: Sequence) {
        let mut before = next;
        for (start, end) in self.ranges.iter() {
            assert!(start.is_after(before), "adjacent ranges were not merged");
            assert!(end.is_after(*start), "an empty range");
            assert!(!end.is_after(edge), "a range lies beyond the window");
            before = *end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::TCP_OUT_OF_ORDER_MAX;
    use rayos_base::prng::Prng;

    const BASE: u32 = u32::MAX - 500;

    fn at(offset: usize) -> Sequence {
        Sequence::new(BASE) + offset
    }

    #[test]
    fn ranges_agree_with_a_bitmap() {
        let mut prng = Prng::new(9);
        let mut pool = VecPool::new(1, TCP_OUT_OF_ORDER_MAX);
        for _ in 0..300 {
            let mut queue = ReassemblyQueue::default();
            let mut model = [false; 1000];
            let mut next = 0;

            for _ in 0..40 {
                let start = next + 1 + prng.below(900 - next as u64) as usize;
                let end = start + 1 + prng.below(60) as usize;
                let had = model[start..end].iter().any(|is_set| *is_set);
                queue.reserve(&mut pool);
                let insertion = queue.insert(at(start), at(end)).unwrap();
                assert_eq!(insertion != Insertion::New, had);
                model[start..end].fill(true);

                if prng.one_in(8) {
                    next = (next + prng.below(50) as usize).min(890);
                    model[..next].fill(true);
                    while model[next] {
                        next += 1;
                    }
                    next = next.min(890);
                    let joined = queue.advance(at(next));
                    next = joined.since(at(0));
                    assert!(!model[next]);
                    if next > 880 {
                        break;
                    }
                }

                queue.assert_consistent(at(next), at(1000));
                for (start, end) in queue.ranges.iter() {
                    let run = start.since(at(0))..end.since(at(0));
                    assert!(model[run].iter().all(|is_set| *is_set));
                }
            }
            queue.release(&mut pool);
        }
    }

    #[test]
    fn sack_blocks_list_the_duplicate_then_the_newest_range() {
        let mut queue = ReassemblyQueue::default();
        for start in [10, 30, 50, 70] {
            assert_eq!(queue.insert(at(start), at(start + 5)), Ok(Insertion::New));
        }
        let run = |start: usize| (at(start), at(start + 5));
        assert_eq!(queue.blocks(None).as_slice(), [run(70), run(50), run(30)]);
        let duplicate = (at(0), at(4));
        assert_eq!(
            queue.blocks(Some(duplicate)).as_slice(),
            [duplicate, run(70), run(50)]
        );
        assert_eq!(queue.insert(at(35), at(50)), Ok(Insertion::New));
        assert_eq!(queue.blocks(None).as_slice()[0], (at(30), at(55)));
        assert_eq!(queue.overlap(at(0), at(12)), Some((at(10), at(12))));
        assert_eq!(queue.overlap(at(15), at(30)), None);
    }

    #[test]
    fn a_full_queue_accepts_adjacent_ranges() {
        let mut queue = ReassemblyQueue::default();
        for index in 0..INLINE {
            assert!(queue.insert(at(10 * index), at(10 * index + 5)).is_ok());
        }
        assert!(!queue.can_insert(at(7), at(8)));
        assert_eq!(queue.insert(at(7), at(8)), Err(Full));
        assert!(queue.can_insert(at(5), at(8)));
        assert_eq!(queue.insert(at(5), at(8)), Ok(Insertion::New));
    }
}
