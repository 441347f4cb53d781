//! Out-of-order ranges, and the SACK blocks for them (RFC 2018, 2883).
//!
//! Invariant: the ranges are sorted and non-empty, and do not touch.

use crate::header::{Range, SACK_BLOCKS_SENT_MAX, SackBlocks};
use crate::sequence::Sequence;
use crate::spill_vec::{SpillVec, VecPool};
use rayos_base::fixed::Full;

/// Number of ranges stored inline.
const INLINE: usize = 4;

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
    /// Holds the first overlapping part.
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

    /// Whether there is a free slot or the range can be merged with an existing one.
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
            assert!(start.is_after(before), "runs touch");
            assert!(end.is_after(*start), "an empty run");
            assert!(!end.is_after(edge), "a run beyond the window");
            before = *end;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::TCP_GAPS_MAX;
    use rayos_base::prng::Prng;

    const BASE: u32 = u32::MAX - 500;

    fn at(offset: usize) -> Sequence {
        Sequence::new(BASE) + offset
    }

    #[test]
    fn ranges_agree_with_a_bitmap() {
        let mut prng = Prng::new(9);
        let mut pool = VecPool::new(1, TCP_GAPS_MAX);
        for _ in 0..300 {
            let (mut queue, mut model, mut next) = (ReassemblyQueue::default(), [false; 1000], 0);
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
