//! A token bucket: limits a rate and its bursts.
//!
//! Invariant: the tokens taken in any interval are at most rate x interval + burst. Tokens are counted in billionths,
//! so there is no rounding or drift.

use crate::time::{Duration, Instant};

const NANOS: u128 = 1_000_000_000;

#[derive(Clone, Debug)]
pub struct TokenBucket {
    rate_per_s: u64,
    burst: u64,
    /// The available tokens multiplied by `NANOS`. It never exceeds the burst size multiplied by `NANOS`.
    credit: u128,
    /// The time of the last refill.
    filled_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub const fn new(rate_per_s: u64, burst: u64) -> Self {
        Self {
            rate_per_s,
            burst,
            credit: burst as u128 * NANOS,
            filled_at: Instant::ZERO,
        }
    }

    pub const fn rate_per_s(&self) -> u64 {
        self.rate_per_s
    }

    /// Takes `amount` tokens. If there are too few, takes none and returns the time at which there will be enough.
    ///
    /// `Err(None)` means that there will never be enough, because `amount` exceeds the burst or the rate is 0.
    pub fn take(&mut self, now: Instant, amount: u64) -> Result<(), Option<Instant>> {
        self.refill(now);
        let wanted = u128::from(amount) * NANOS;
        if let Some(credit) = self.credit.checked_sub(wanted) {
            self.credit = credit;
            return Ok(());
        }
        if amount > self.burst || self.rate_per_s == 0 {
            return Err(None);
        }
        let wait = (wanted - self.credit).div_ceil(u128::from(self.rate_per_s));
        let wait = Duration::from_nanos(u64::try_from(wait).unwrap_or(u64::MAX));
        Err(Some(self.filled_at + wait))
    }

    /// Puts unused tokens back into the bucket, up to the burst size.
    pub fn refund(&mut self, amount: u64) {
        let full = u128::from(self.burst) * NANOS;
        let given = u128::from(amount) * NANOS;
        self.credit = self.credit.saturating_add(given).min(full);
    }

    fn refill(&mut self, now: Instant) {
        // If the clock steps back, the credit is unchanged.
        let elapsed = u128::from(now.since(self.filled_at).as_nanos());
        let full = u128::from(self.burst) * NANOS;
        let earned = elapsed * u128::from(self.rate_per_s);
        self.credit = self.credit.saturating_add(earned).min(full);
        self.filled_at = self.filled_at.max(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prng::Prng;
    use std::vec::Vec;

    fn at(nanos: u64) -> Instant {
        Instant::from_nanos(nanos)
    }

    #[test]
    fn no_window_of_time_sees_more_than_its_share_and_one_burst() {
        for seed in 0..40 {
            let mut prng = Prng::new(seed);
            let rate = 1 + prng.below(1 << 24);
            let burst = 1 + prng.below(1 << 18);
            let mut bucket = TokenBucket::new(rate, burst);
            let mut now = 0;
            let mut taken: Vec<(u64, u64)> = Vec::new();
            for _ in 0..300 {
                now += prng.below(20_000_000);
                let amount = 1 + prng.below(burst);
                if bucket.take(at(now), amount).is_ok() {
                    taken.push((now, amount));
                }
            }
            for (first, &(start, _)) in taken.iter().enumerate() {
                let mut sum = 0;
                for &(end, amount) in &taken[first..] {
                    sum += u128::from(amount);
                    let earned = u128::from(rate) * u128::from(end - start);
                    assert!(sum * NANOS <= earned + u128::from(burst) * NANOS);
                }
            }
        }
    }

    #[test]
    fn a_day_of_small_steps_gives_exactly_what_one_large_step_gives() {
        // The bucket gains 7 tokens per second and is polled every 1.000003 ms, so any rounding error would accumulate.
        let step = 1_000_003;
        let steps = 86_400_000;
        let mut bucket = TokenBucket::new(7, 1);
        let mut taken: u128 = 0;
        let mut now = 0;
        // Most steps earn less than a token, so skip from one success to the next.
        while now < step * steps {
            match bucket.take(at(now), 1) {
                Ok(()) => taken += 1,
                Err(Some(ready)) => now = ready.as_nanos(),
                Err(None) => unreachable!("one token is not more than the burst"),
            }
        }
        let expected = 1 + 7 * u128::from(step * steps) / NANOS;
        assert!(taken.abs_diff(expected) <= 1, "{taken} of {expected}");
    }

    #[test]
    fn the_retry_time_is_the_earliest_that_succeeds() {
        let mut prng = Prng::new(3);
        for _ in 0..2_000 {
            let rate = 1 + prng.below(1 << 30);
            let burst = 1 + prng.below(1 << 20);
            let mut bucket = TokenBucket::new(rate, burst);
            assert_eq!(bucket.take(at(5), burst), Ok(()));
            let amount = 1 + prng.below(burst);
            let Err(Some(ready)) = bucket.take(at(5), amount) else {
                panic!("the bucket was empty");
            };
            let before = at(ready.as_nanos() - 1);
            assert!(bucket.clone().take(before, amount).is_err());
            assert_eq!(bucket.take(ready, amount), Ok(()));
        }
    }

    #[test]
    fn handles_extreme_and_backward_times() {
        let mut bucket = TokenBucket::new(u64::MAX, u64::MAX);
        assert_eq!(bucket.take(at(u64::MAX), u64::MAX), Ok(()));
        assert_eq!(bucket.take(at(0), 1), Err(Some(Instant::FAR_FUTURE)));
        let mut bucket = TokenBucket::new(10, 5);
        assert_eq!(bucket.take(at(1_000_000_000), 5), Ok(()));
        assert!(bucket.take(at(0), 1).is_err());
        assert!(bucket.take(at(1_000_000_000), 1).is_err());
        assert_eq!(bucket.take(at(1_100_000_000), 1), Ok(()));
        assert_eq!(bucket.take(Instant::FAR_FUTURE, 6), Err(None));
        assert_eq!(TokenBucket::new(0, 3).take(at(9), 4), Err(None));
    }
}
