//! Kyber: adapts the queue depths of reads and writes to their latency.
//!
//! Each kind of request (read, write or other) has its own tokens, and each transfer in flight takes one. Latencies are
//! evaluated ten times a second, as in Linux's Kyber. When the disk itself is slow for reads or writes, the kinds that
//! are well within their target get fewer tokens. A kind that misses its target gets more.
//!
//! Linux waits for 500 samples or a second before it evaluates the latency of reads or writes. Here 100 samples are
//! enough, or fewer if the target is certain to be missed, so that depths converge within `ADAPTATION_TIME`.

use super::sorted::SortedSlots;
use super::table::WaitingTable;
use super::{DispatchState, FinishedIo, IoKind, IoScheduler, SlotIndex, WaitingIo};
use rayos_base::time::{Duration, Instant};

const KINDS: usize = IoKind::COUNT;
/// The target p99 latency for each `IoKind`: 2 ms for reads and 10 ms for writes. Other requests have in effect no
/// target.
const TARGETS: [Duration; KINDS] = [
    Duration::from_millis(2),
    Duration::from_millis(10),
    Duration::from_secs(5),
];
/// For each `IoKind`, how many requests are dispatched in a row while another kind waits.
const BATCHES: [u32; KINDS] = [16, 8, 1];
/// The number of histogram buckets for latencies that meet the target.
const GOOD_BUCKETS: usize = 4;
const BUCKETS: usize = 2 * GOOD_BUCKETS;
const WINDOW: Duration = Duration::from_millis(100);
/// The number of samples needed to compute the p99 latency. Once a second has passed, fewer are accepted.
const SAMPLES: u32 = 100;
const SAMPLES_FOR: Duration = Duration::from_secs(1);
/// The time that Kyber may need to meet its targets again after the disk or the load changes (ten windows).
pub const ADAPTATION_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Kyber {
    table: WaitingTable,
    by_arrival: SortedSlots,
    kinds: [Kind; KINDS],
    /// The disk's queue depth. No kind of request gets more tokens than this.
    depth: usize,
    /// The index of the `IoKind` whose batch is being dispatched.
    current_kind: usize,
    dispatched: u32,
    /// The time of the next evaluation.
    window_end: Option<Instant>,
}

#[derive(Default)]
struct Kind {
    tokens: usize,
    /// The latency from arrival to completion. `disk` holds the part of that time spent in the disk.
    total: Latencies,
    disk: Latencies,
    /// The bucket of the most recent p99 latency. It is reused if a window has too few samples.
    last_p99: Option<usize>,
}

/// A latency histogram whose buckets are fractions of the target latency.
#[derive(Default)]
struct Latencies {
    buckets: [u32; BUCKETS],
    since: Option<Instant>,
}

const fn kind_of(waiting: &WaitingIo) -> usize {
    IoKind::of(waiting.operation) as usize
}

impl Latencies {
    fn add(&mut self, now: Instant, took: Duration, target: Duration) {
        let part = (target.as_nanos() / GOOD_BUCKETS as u64).max(1);
        let bucket = (took.as_nanos().saturating_sub(1) / part).min(BUCKETS as u64 - 1);
        self.buckets[bucket as usize] += 1;
        self.since.get_or_insert(now);
    }

    /// Returns the bucket of the percentile and resets the histogram, if there are enough samples.
    fn take_percentile(&mut self, now: Instant, percent: u32) -> Option<usize> {
        let samples: u32 = self.buckets.iter().sum();
        let misses: u32 = self.buckets[GOOD_BUCKETS..].iter().sum();
        // With this many misses, the percentile exceeds the target whatever the remaining samples are.
        let is_bad = misses * 100 > SAMPLES * (100 - percent);
        let is_enough = samples >= SAMPLES || is_bad || now.since(self.since?) >= SAMPLES_FOR;
        if samples == 0 || !is_enough {
            return None;
        }
        let mut left = (samples * percent).div_ceil(100);
        let bucket = self.buckets.iter().position(|count| {
            left = left.saturating_sub(*count);
            left == 0
        });
        *self = Self::default();
        bucket
    }
}

impl Kyber {
    fn dispatchable(&self, kind: usize, disk: DispatchState) -> Option<SlotIndex> {
        let (_, slot) = self.by_arrival.first(kind as u16)?;
        (disk.in_flight_by_kind[kind] < self.kinds[kind].tokens).then_some(slot)
    }

    fn pick(&mut self, disk: DispatchState) -> Option<SlotIndex> {
        if self.dispatched < BATCHES[self.current_kind]
            && let Some(slot) = self.dispatchable(self.current_kind, disk)
        {
            self.dispatched += 1;
            return Some(slot);
        }
        let candidates = (1..=KINDS).map(|step| (self.current_kind + step) % KINDS);
        let found = candidates.filter_map(|kind| Some((kind, self.dispatchable(kind, disk)?)));
        let (kind, slot) = found.into_iter().next()?;
        self.current_kind = kind;
        self.dispatched = 1;
        Some(slot)
    }

    /// Adjusts the number of tokens for each `IoKind` according to the measured latencies. The tokens limit how many
    /// requests are in flight.
    fn adjust(&mut self, now: Instant) {
        // The targets are p99 latencies, so use that percentile here too. Linux uses the p90.
        let slow = |kind: &mut Kind| kind.disk.take_percentile(now, 99) >= Some(GOOD_BUCKETS);
        // Evaluate both kinds without short-circuiting, so that both histograms are reset.
        let is_slow = self.kinds[..2]
            .iter_mut()
            .map(slow)
            .fold(false, |a, b| a | b);

        for kind in &mut self.kinds {
            let fresh = kind.total.take_percentile(now, 99);
            let p99 = if is_slow {
                fresh.or(kind.last_p99.take())
            } else {
                kind.last_p99 = fresh.or(kind.last_p99);
                fresh
            };
            let Some(p99) = p99 else {
                continue;
            };

            // Scale the tokens by latency / target. Round up when growing, or a kind with one token would never get
            // more.
            let scaled = kind.tokens.saturating_mul(p99 + 1);
            let tokens = if p99 >= GOOD_BUCKETS {
                scaled.div_ceil(GOOD_BUCKETS)
            } else if is_slow {
                scaled / GOOD_BUCKETS
            } else {
                kind.tokens
            };
            kind.tokens = tokens.clamp(1, self.depth.max(1));
        }
    }
}

impl IoScheduler for Kyber {
    fn add(&mut self, _: Instant, waiting: WaitingIo) {
        let arrival = self.table.add(waiting);
        let kind = kind_of(&waiting) as u16;
        self.by_arrival.insert(kind, arrival, waiting.slot);
    }

    fn next(&mut self, now: Instant, disk: DispatchState) -> Option<WaitingIo> {
        if self.depth != disk.depth {
            // Token counts that were tuned for the old queue depth do not apply to the new one.
            self.depth = disk.depth;
            self.kinds
                .iter_mut()
                .for_each(|it| it.tokens = self.depth.max(1));
        }
        let slot = self.pick(disk)?;
        self.take(now, slot)
    }

    fn take(&mut self, _: Instant, slot: SlotIndex) -> Option<WaitingIo> {
        let (waiting, arrival) = self.table.remove(slot)?;
        let kind = kind_of(&waiting) as u16;
        self.by_arrival.remove(kind, arrival, slot);
        Some(waiting)
    }

    fn on_done(&mut self, now: Instant, finished: &FinishedIo) {
        let index = IoKind::of(finished.operation) as usize;
        let kind = &mut self.kinds[index];
        let total = finished.waited.saturating_add(finished.served);
        kind.total.add(now, total, TARGETS[index]);
        kind.disk.add(now, finished.served, TARGETS[index]);
        let end = *self.window_end.get_or_insert(now + WINDOW);
        if now >= end {
            self.window_end = Some(now + WINDOW);
            self.adjust(now);
        }
    }

    fn table(&self) -> &WaitingTable {
        &self.table
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{DISK, at, done, read, sent, write};
    use super::*;

    const DEEP: DispatchState = DispatchState { depth: 32, ..DISK };

    fn complete(kyber: &mut Kyber, millis: u64, of: &WaitingIo, served: Duration) {
        let finished = FinishedIo { served, ..done(of) };
        kyber.on_done(at(millis), &finished);
    }

    /// Reports three seconds of reads and writes with the given latencies.
    fn run(kyber: &mut Kyber, read_us: u64, write_us: u64) {
        for millis in 0..3_000 {
            complete(kyber, millis, &read(0, 0), Duration::from_micros(read_us));
            complete(kyber, millis, &write(1, 0), Duration::from_micros(write_us));
        }
    }

    fn writes_at_once(kyber: &mut Kyber) -> usize {
        let mut disk = DEEP;
        for slot in 0..32 {
            kyber.add(at(9_000), write(slot, u64::from(slot)));
        }
        while let Some(picked) = kyber.next(at(9_000), disk) {
            sent(&mut disk, &picked);
        }
        assert_eq!(kyber.next_deadline(), None);
        disk.in_flight
    }

    #[test]
    fn writes_make_way_when_the_disk_is_slow_for_reads() {
        let mut kyber = Kyber::default();
        assert!(kyber.next(at(0), DEEP).is_none());
        run(&mut kyber, 5_000, 4_000);
        let few = writes_at_once(&mut kyber);
        assert!((1..=16).contains(&few), "{few}");
    }

    #[test]
    fn all_kinds_get_the_full_depth_while_targets_are_met() {
        let mut kyber = Kyber::default();
        assert!(kyber.next(at(0), DEEP).is_none());
        run(&mut kyber, 400, 2_000);
        assert_eq!(writes_at_once(&mut kyber), 32);
    }

    #[test]
    fn a_kind_that_misses_its_target_regains_tokens() {
        let mut kyber = Kyber::default();
        assert!(kyber.next(at(0), DEEP).is_none());
        kyber.kinds[1].tokens = 1;
        run(&mut kyber, 400, 30_000);
        assert!(writes_at_once(&mut kyber) >= 16);
    }

    #[test]
    fn a_depth_change_resets_the_tokens() {
        let mut kyber = Kyber::default();
        let shallow = DispatchState { depth: 1, ..DISK };
        assert!(kyber.next(at(0), shallow).is_none());
        assert_eq!(writes_at_once(&mut kyber), 32);
    }

    #[test]
    fn two_slow_samples_miss_the_target_but_one_in_a_hundred_does_not() {
        let target = TARGETS[0];
        let quick = Duration::from_micros(100);
        let slow = Duration::from_millis(3);
        let mut latencies = Latencies::default();
        latencies.add(at(0), slow, target);
        assert_eq!(
            latencies.take_percentile(at(1), 99),
            None,
            "it may be the one"
        );
        latencies.add(at(2), slow, target);
        assert!(latencies.take_percentile(at(3), 99) >= Some(GOOD_BUCKETS));
        latencies.add(at(4), slow, target);
        (0..99).for_each(|_| latencies.add(at(5), quick, target));
        assert_eq!(latencies.take_percentile(at(6), 99), Some(0));
    }

    #[test]
    fn kinds_take_turns_in_batches() {
        let mut kyber = Kyber::default();
        for slot in 0..60 {
            kyber.add(at(0), read(slot, 0));
            kyber.add(at(0), write(100 + slot, 0));
        }
        let disk = DispatchState { depth: 100, ..DISK };
        let picks = (0..48).map(|_| kyber.next(at(0), disk).expect("some wait"));
        let is_read: Vec<_> = picks.map(|it| kind_of(&it) == 0).collect();
        let expected = [[true; 16].as_slice(), &[false; 8], &[true; 16], &[false; 8]].concat();
        assert_eq!(is_read, expected);
    }
}
