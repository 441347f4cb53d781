//! A histogram of durations with logarithmic buckets.
//!
//! There are four buckets per power of two, so a percentile is at most 25% too high.

use crate::time::Duration;

/// Buckets per power of two.
const STEPS: u64 = 4;
/// The number of buckets. Durations above 2^44 ns (almost five hours) all fall into the last one.
const BUCKETS: usize = 43 * STEPS as usize;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Histogram {
    buckets: [u64; BUCKETS],
    sum: Duration,
    longest: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        Self {
            buckets: [0; BUCKETS],
            sum: Duration::ZERO,
            longest: Duration::ZERO,
        }
    }
}

impl Histogram {
    pub fn add(&mut self, sample: Duration) {
        self.buckets[bucket_of(sample.as_nanos())] += 1;
        self.sum = self.sum.saturating_add(sample);
        self.longest = self.longest.max(sample);
    }

    /// Combines the samples of both histograms.
    pub fn merged(mut self, other: &Self) -> Self {
        for (own, others) in self.buckets.iter_mut().zip(other.buckets) {
            *own += others;
        }
        self.sum = self.sum.saturating_add(other.sum);
        self.longest = self.longest.max(other.longest);
        self
    }

    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The sum of all samples.
    pub const fn sum(&self) -> Duration {
        self.sum
    }

    /// The number of samples below 2^`power` ns.
    pub fn count_below_pow2(&self, power: u32) -> u64 {
        let buckets = self.buckets.iter();
        buckets.take(bucket_of(1 << power)).sum()
    }

    /// Returns a histogram of the samples added since the snapshot `earlier`. Its `longest` value still covers the
    /// older samples too.
    pub fn since(&self, earlier: &Self) -> Self {
        let mut since = self.clone();
        let before = earlier.buckets.iter();
        for (count, before) in since.buckets.iter_mut().zip(before) {
            *count = count.saturating_sub(*before);
        }
        let sum = self.sum.as_nanos().saturating_sub(earlier.sum.as_nanos());
        since.sum = Duration::from_nanos(sum);
        since
    }

    /// The longest sample; `None` if there are none.
    pub fn longest(&self) -> Option<Duration> {
        (self.count() > 0).then_some(self.longest)
    }

    /// Returns the quantile for `share` in thousandths (990 is p99), or `None` if there are no samples.
    pub fn quantile_per_mille(&self, share: u64) -> Option<Duration> {
        let wanted = (self.count() * share.min(1000)).div_ceil(1000).max(1);
        let mut seen = 0;
        for (index, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                let upper = Duration::from_nanos(upper_bound(index));
                return Some(upper.min(self.longest));
            }
        }
        self.longest()
    }
}

fn bucket_of(nanos: u64) -> usize {
    if nanos < STEPS {
        return nanos as usize;
    }
    let doubling = u64::from(nanos.ilog2()) - 1;
    let step = (nanos >> (doubling - 1)) - STEPS;
    ((doubling * STEPS + step) as usize).min(BUCKETS - 1)
}

/// The largest value of a bucket.
const fn upper_bound(index: usize) -> u64 {
    let index = index as u64;
    if index < STEPS {
        return index;
    }
    let doubling = index / STEPS;
    let step = index % STEPS;
    ((STEPS + step + 1) << (doubling - 1)) - 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;
    use std::vec::Vec;

    #[test]
    fn every_value_is_in_a_bucket_whose_bounds_hold_it() {
        for shift in 0..44 {
            for value in [
                (1_u64 << shift) - 1,
                1 << shift,
                (1 << shift) + (1 << shift >> 1),
            ] {
                let bucket = bucket_of(value);
                assert!(value <= upper_bound(bucket), "{value}");
                assert!(bucket == 0 || value > upper_bound(bucket - 1), "{value}");
            }
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn counts_samples_below_a_power_of_two() {
        let mut histogram = Histogram::default();
        for nanos in [1023, 1024, 5000] {
            histogram.add(Duration::from_nanos(nanos));
        }
        assert_eq!(
            [10, 11, 20].map(|it| histogram.count_below_pow2(it)),
            [1, 2, 3]
        );
        let twice = histogram.clone().merged(&histogram);
        assert_eq!((twice.count(), twice.sum().as_nanos()), (6, 2 * 7047));
    }

    #[test]
    fn since_contains_only_later_samples() {
        let mut histogram = Histogram::default();
        let early = Duration::from_millis(10);
        let late = Duration::from_micros(10);
        histogram.add(early);
        let before = histogram.clone();
        assert_eq!(histogram.since(&before).quantile_per_mille(990), None);
        histogram.add(late);
        let since = histogram.since(&before);
        assert_eq!(since.count(), 1);
        assert!(
            since
                .quantile_per_mille(990)
                .is_some_and(|estimate| estimate < early)
        );
    }

    #[test]
    fn a_percentile_is_at_most_a_quarter_above_the_true_one() {
        let mut prng = Prng::new(7);
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile_per_mille(500), None);
        let mut values: Vec<u64> = (0..5000).map(|_| prng.below(1 << 30)).collect();
        for value in &values {
            histogram.add(Duration::from_nanos(*value));
        }
        values.sort_unstable();
        for share in [10, 500, 990, 1000] {
            let exact = values[(values.len() * share).div_ceil(1000) - 1];
            let estimate = histogram
                .quantile_per_mille(share as u64)
                .expect("it has values");
            let estimate = estimate.as_nanos();
            assert!(
                estimate >= exact && estimate <= exact + exact / 4 + 1,
                "{exact} {estimate}"
            );
        }
    }
}
