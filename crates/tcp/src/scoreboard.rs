//! The scoreboard: unacknowledged ranges with their send time and state.
//!
//! Invariants: the ranges are contiguous, and the per-state byte counts match them. When the list is full, new data is
//! merged into the last range and SACK blocks do not split ranges.

use crate::sequence::Sequence;
use crate::spill_vec::{SpillVec, VecPool};
use rayos_base::time::Instant;

/// Number of ranges stored inline.
const INLINE: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RangeState {
    InFlight,
    /// The range was selectively acknowledged. The peer buffers it until the data before it arrives.
    Sacked,
    /// Considered lost; awaits retransmission.
    Lost,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SentRange {
    pub start: Sequence,
    pub end: Sequence,
    pub sent: Instant,
    pub state: RangeState,
    pub was_retransmitted: bool,
    /// Whether the range was merged from parts sent at different times. If so, `sent` is the latest of those times.
    pub is_mixed: bool,
}

impl SentRange {
    pub(crate) const fn bytes(&self) -> usize {
        self.end.since(self.start)
    }
}

#[derive(Default)]
pub(crate) struct Scoreboard {
    ranges: SpillVec<SentRange, INLINE>,
    in_flight: usize,
    sacked: usize,
    lost: usize,
}

impl Scoreboard {
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(crate) const fn in_flight(&self) -> usize {
        self.in_flight
    }

    pub(crate) const fn sacked(&self) -> usize {
        self.sacked
    }

    pub(crate) const fn lost(&self) -> usize {
        self.lost
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &SentRange> {
        self.ranges.iter()
    }

    /// Returns whether new data can be recorded, either as a new range or as part of the last range.
    pub(crate) fn can_push(&self) -> bool {
        self.ranges.len() < self.push_limit() || self.ranges.last().is_some_and(is_mergeable)
    }

    /// Returns how many range slots new data may use. The last quarter is reserved for splitting ranges.
    const fn push_limit(&self) -> usize {
        self.ranges.capacity() - self.ranges.capacity() / 4
    }

    /// Switches to a larger list, for finer tracking during loss or with much data in flight.
    pub(crate) fn spill(&mut self, pool: &mut VecPool<SentRange>) {
        self.ranges.spill(pool);
    }

    pub(crate) fn spill_if_busy(&mut self, pool: &mut VecPool<SentRange>) {
        if self.ranges.len() >= INLINE / 2 {
            self.ranges.spill(pool);
        }
    }

    /// Clears the scoreboard and returns borrowed memory.
    pub(crate) fn release(&mut self, pool: &mut VecPool<SentRange>) {
        self.ranges.release(pool);
        self.in_flight = 0;
        self.sacked = 0;
        self.lost = 0;
    }

    /// Records newly sent data. Once the list is half full, send times within `tolerance_ns` count as equal.
    pub(crate) fn push(&mut self, start: Sequence, end: Sequence, now: Instant, tolerance_ns: u64) {
        self.in_flight += end.since(start);
        let is_long = self.ranges.len() >= self.ranges.capacity() / 2;
        let is_full = self.ranges.len() >= self.push_limit();
        if let Some(last) = self.ranges.last_mut()
            && is_mergeable(last)
            && (last.sent == now
                || is_full
                || (is_long && now.since(last.sent).as_nanos() <= tolerance_ns))
        {
            last.is_mixed |= now.since(last.sent).as_nanos() > tolerance_ns;
            last.end = end;
            last.sent = now;
            return;
        }
        let pushed = self.ranges.push(SentRange {
            start,
            end,
            sent: now,
            state: RangeState::InFlight,
            was_retransmitted: false,
            is_mixed: false,
        });
        invariant!(pushed.is_ok(), "the scoreboard overflowed");
    }

    /// Removes all data before `end`. Calls `visit` for each removed range that had not been SACKed.
    pub(crate) fn acknowledge(&mut self, end: Sequence, mut visit: impl FnMut(&SentRange)) {
        let mut passed = 0;
        while let Some(range) = self.ranges.get(passed).copied()
            && range.start.is_before(end)
        {
            let acked = SentRange {
                end: range.end.earlier(end),
                ..range
            };
            *self.count(range.state) -= acked.bytes();
            if range.state != RangeState::Sacked {
                visit(&acked);
            }
            if range.end.is_after(end) {
                self.ranges[passed].start = end;
                break;
            }
            passed += 1;
        }
        if passed > 0 {
            self.ranges.drop_first(passed);
        }
    }

    /// Applies a SACK block; calls `visit` for newly SACKed ranges.
    pub(crate) fn mark_sacked(
        &mut self,
        start: Sequence,
        end: Sequence,
        mut visit: impl FnMut(&SentRange),
    ) {
        let mut index = self
            .ranges
            .partition_point(|range| !range.end.is_after(start));
        while let Some(range) = self.ranges.get(index).copied()
            && range.start.is_before(end)
        {
            if range.state == RangeState::Sacked {
                index += 1;
                continue;
            }

            if range.start.is_before(start) {
                if !self.split(index, start) {
                    return;
                }
                index += 1;
            }
            if self.ranges[index].end.is_after(end) && !self.split(index, end) {
                return;
            }

            visit(&self.ranges[index]);
            self.set_state(index, RangeState::Sacked);
            if self.merge_sacked(index) {
                continue;
            }
            index += 1;
        }
    }

    /// Marks the in-flight ranges that match `is_lost` as lost. Returns their size in bytes.
    pub(crate) fn mark_lost(&mut self, mut is_lost: impl FnMut(&SentRange) -> bool) -> usize {
        let before = self.lost;
        for index in 0..self.ranges.len() {
            let range = self.ranges[index];
            if range.state == RangeState::InFlight && is_lost(&range) {
                self.set_state(index, RangeState::Lost);
            }
        }
        self.lost - before
    }

    /// Marks the first `bytes` as lost, or the whole first range if it cannot be split.
    pub(crate) fn mark_first_lost(&mut self, bytes: usize) {
        let Some(range) = self.ranges.first().copied() else {
            return;
        };
        if range.state == RangeState::InFlight {
            if range.bytes() > bytes {
                self.split(0, range.start + bytes);
            }
            self.set_state(0, RangeState::Lost);
        }
    }

    /// Marks everything in flight as lost after a timeout.
    ///
    /// SACKed ranges keep their state, unless the first range is one of them. In that case the peer has discarded data
    /// that it had SACKed.
    pub(crate) fn mark_all_lost(&mut self) {
        let has_reneged = self
            .ranges
            .first()
            .is_some_and(|range| range.state == RangeState::Sacked);
        for index in 0..self.ranges.len() {
            if has_reneged || self.ranges[index].state == RangeState::InFlight {
                self.set_state(index, RangeState::Lost);
            }
        }
    }

    /// Marks all lost ranges as in flight again.
    pub(crate) fn mark_none_lost(&mut self) {
        for index in 0..self.ranges.len() {
            if self.ranges[index].state == RangeState::Lost {
                self.set_state(index, RangeState::InFlight);
            }
        }
    }

    /// The first range to retransmit.
    pub(crate) fn first_lost(&self) -> Option<&SentRange> {
        if self.lost == 0 {
            return None;
        }
        self.ranges
            .iter()
            .find(|range| range.state == RangeState::Lost)
    }

    /// Records the retransmission of `start..end`, which must lie within one range.
    pub(crate) fn mark_retransmitted(&mut self, start: Sequence, end: Sequence, now: Instant) {
        let mut index = self
            .ranges
            .partition_point(|range| !range.end.is_after(start));
        let Some(range) = self.ranges.get(index).copied() else {
            return;
        };
        // If the range cannot be split, all of it counts as retransmitted.
        if range.start.is_before(start) && self.split(index, start) {
            index += 1;
        }
        if self.ranges[index].end.is_after(end) {
            self.split(index, end);
        }
        self.set_state(index, RangeState::InFlight);
        self.ranges[index].sent = now;
        self.ranges[index].was_retransmitted = true;
        self.ranges[index].is_mixed = false;
        self.merge_retransmitted(index);
    }

    fn count(&mut self, state: RangeState) -> &mut usize {
        match state {
            RangeState::InFlight => &mut self.in_flight,
            RangeState::Sacked => &mut self.sacked,
            RangeState::Lost => &mut self.lost,
        }
    }

    fn set_state(&mut self, index: usize, state: RangeState) {
        let range = self.ranges[index];
        *self.count(range.state) -= range.bytes();
        *self.count(state) += range.bytes();
        self.ranges[index].state = state;
    }

    /// Splits a range in two. Returns false if the list is full.
    fn split(&mut self, index: usize, at: Sequence) -> bool {
        let front = self.ranges[index];
        if self
            .ranges
            .insert(index + 1, SentRange { start: at, ..front })
            .is_err()
        {
            return false;
        }
        self.ranges[index].end = at;
        true
    }

    /// Merges a SACKed range into a SACKed predecessor; their send times no longer matter.
    fn merge_sacked(&mut self, index: usize) -> bool {
        if index > 0 && self.ranges[index - 1].state == RangeState::Sacked {
            self.ranges[index - 1].end = self.ranges[index].end;
            self.ranges.remove(index);
            return true;
        }
        false
    }

    /// Merges adjacent ranges that were retransmitted at the same time.
    fn merge_retransmitted(&mut self, index: usize) {
        if index == 0 {
            return;
        }
        let before = self.ranges[index - 1];
        let range = self.ranges[index];
        if before.state == range.state && before.sent == range.sent && before.was_retransmitted {
            self.ranges[index - 1].end = range.end;
            self.ranges.remove(index);
        }
    }

    #[cfg(test)]
    pub(crate) fn assert_consistent(&self, start: Sequence, end: Sequence) {
        let mut at = start;
        let mut sums = [0; 3];
        for range in self.ranges.iter() {
            assert_eq!(range.start, at, "a gap between flights");
            assert!(
                range.end.is_after(range.start),
                "an empty range is in flight"
            );
            sums[range.state as usize] += range.bytes();
            at = range.end;
        }
        assert_eq!(at, end, "flights do not end where sending ends");
        assert_eq!(sums, [self.in_flight, self.sacked, self.lost]);
    }
}

fn is_mergeable(range: &SentRange) -> bool {
    range.state == RangeState::InFlight && !range.was_retransmitted
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::TCP_SENT_RANGES_MAX;
    use rayos_base::prng::Prng;

    fn at(offset: u64) -> Sequence {
        Sequence::new(u32::MAX - 1000) + offset as usize
    }

    #[test]
    fn any_order_of_events_keeps_the_counts() {
        let mut prng = Prng::new(11);
        let mut pool = VecPool::new(1, TCP_SENT_RANGES_MAX);
        for round in 0..200 {
            let mut scoreboard = Scoreboard::default();
            let mut una = 0;
            let mut next = 0;
            if round % 2 == 0 {
                scoreboard.spill(&mut pool);
            }

            for step in 0..300 {
                let now = Instant::from_nanos(step);
                let start = una + prng.below(next - una + 1);
                let end = start + prng.below(next - start + 1);

                match prng.below(6) {
                    0 | 1 if scoreboard.can_push() => {
                        let length = 1 + prng.below(50);
                        scoreboard.push(at(next), at(next + length), now, 0);
                        next += length;
                    }
                    2 if start < end => scoreboard.mark_sacked(at(start), at(end), |range| {
                        assert_ne!(range.state, RangeState::Sacked);
                    }),
                    3 => {
                        scoreboard.mark_lost(|_| prng.one_in(3));
                    }
                    4 => {
                        if let Some(range) = scoreboard.first_lost().copied() {
                            let length = 1 + prng.below(range.bytes() as u64) as usize;
                            scoreboard.mark_retransmitted(range.start, range.start + length, now);
                        }
                    }
                    _ if prng.one_in(4) => {
                        scoreboard.acknowledge(at(start), |_| {});
                        una = start;
                    }
                    _ => {}
                }

                scoreboard.assert_consistent(at(una), at(next));
            }
            scoreboard.release(&mut pool);
        }
    }

    #[test]
    fn a_full_scoreboard_leaves_ranges_unsplit() {
        let mut scoreboard = Scoreboard::default();
        scoreboard.push(at(0), at(1000), Instant::ZERO, 0);
        for index in 0..TCP_SENT_RANGES_MAX as u64 {
            scoreboard.mark_sacked(at(4 * index + 1), at(4 * index + 2), |_| {});
            scoreboard.assert_consistent(at(0), at(1000));
        }
        assert!(scoreboard.sacked() < TCP_SENT_RANGES_MAX);
        scoreboard.acknowledge(at(1000), |_| {});
        assert!(scoreboard.is_empty() && scoreboard.sacked() == 0);
    }
}
