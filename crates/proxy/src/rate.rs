//! Events per second, averaged over the last ten whole seconds.

use rayos_base::time::Instant;

const SECONDS: u64 = 10;
/// The number of buckets. There is one for each averaged second, and one for the current second.
const BUCKETS: usize = SECONDS as usize + 1;

#[derive(Clone, Debug, Default)]
pub struct EventRate {
    counts: [u32; BUCKETS],
    /// The time of the newest event, in seconds.
    newest: u64,
    first: Option<u64>,
}

const fn second_of(now: Instant) -> u64 {
    now.since(Instant::ZERO).as_millis() / 1000
}

impl EventRate {
    pub fn record_event(&mut self, now: Instant) {
        let second = second_of(now);
        if self.first.is_none() {
            self.first = Some(second);
            self.newest = second;
        }
        let skipped = (second - self.newest).min(BUCKETS as u64);
        for passed in 0..skipped {
            self.counts[((second - passed) % BUCKETS as u64) as usize] = 0;
        }
        self.newest = second;
        self.counts[(second % BUCKETS as u64) as usize] += 1;
    }

    /// Returns the average number of events per second.
    ///
    /// Returns `None` until the clock has moved past the second that contains the first event.
    pub fn per_second(&self, now: Instant) -> Option<u64> {
        let second = second_of(now);
        let span = (second - self.first?).min(SECONDS);
        let seconds = second - span..second;
        let known = seconds.filter(|at| *at <= self.newest && self.newest - at <= SECONDS);
        let counts = known.map(|at| self.counts[(at % BUCKETS as u64) as usize]);
        counts.map(u64::from).sum::<u64>().checked_div(span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::time::Duration;

    #[test]
    fn only_the_last_ten_whole_seconds_count() {
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        let mut rate = EventRate::default();
        assert_eq!(rate.per_second(at(5_000)), None);
        (5_000..8_000).for_each(|millis| rate.record_event(at(millis)));
        assert_eq!(rate.per_second(at(5_999)), None);
        assert_eq!(rate.per_second(at(7_500)), Some(1000));
        assert_eq!(rate.per_second(at(15_100)), Some(300));
        assert_eq!(rate.per_second(at(17_100)), Some(100));
        assert_eq!(rate.per_second(at(18_000)), Some(0));
        rate.record_event(at(60_000));
        assert_eq!(rate.per_second(at(69_999)), Some(0));
    }
}
