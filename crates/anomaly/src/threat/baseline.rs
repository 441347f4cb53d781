//! Learns the normal level of a rate, and detects a lasting excess.
//!
//! The level is a moving average of about 8 samples, and the baseline is the level's peak. The threshold is twice the
//! baseline plus a floor. A running sum adds any excess over the threshold and subtracts any shortfall (Page's CUSUM).
//!
//! Invariant: after the learning period, the baseline rises slowly and only while there is no excess, so an attacker
//! cannot raise it quickly.

use rayos_base::time::Duration;

/// The number of fractional bits in the fixed-point levels.
const FRACTION_BITS: u32 = 16;
const AVERAGED: u64 = 8;
/// The divisors that limit how fast the baseline changes. It takes at least 12 minutes to double, and about a week to
/// halve.
const RISE_OVER: u64 = 1 << 10;
const FALL_OVER: u64 = 1 << 20;

#[derive(Clone, Copy)]
pub struct BaselineThresholds {
    /// The level at or below which nothing counts as excess.
    pub floor: u64,
    /// The total excess that raises an alarm. Excess is the amount above the threshold multiplied by its duration in
    /// seconds.
    pub budget: u64,
    pub learning_seconds: u32,
}

#[derive(Clone, Copy, Default)]
pub struct Baseline {
    level: u64,
    normal: u64,
    excess: u64,
    watched: Duration,
}

impl Baseline {
    /// Adds a per-second rate measured over `span`. If the excess reaches the budget, resets the excess and returns
    /// true.
    pub fn add_sample(
        &mut self,
        amount: u64,
        span: Duration,
        allowance: BaselineThresholds,
    ) -> bool {
        let amount = amount.min(u64::from(u32::MAX)) << FRACTION_BITS;
        self.level = (self.level * (AVERAGED - 1) + amount) / AVERAGED;
        let is_learning = self.is_learning(allowance);
        self.watched = self.watched.saturating_add(span);
        if is_learning {
            self.normal = self.normal.max(self.level);
            return false;
        }
        let limit = self.limit_scaled(allowance);
        self.excess = (self.excess + self.level).saturating_sub(limit);
        if self.excess == 0 {
            let highest = self.normal + limit / 2 / RISE_OVER;
            self.normal = (self.normal - self.normal / FALL_OVER).max(self.level.min(highest));
        }
        let is_over = self.excess >> FRACTION_BITS >= allowance.budget;
        if is_over {
            self.excess = 0;
        }
        is_over
    }

    /// Accepts the current level as normal, and restarts the learning period.
    pub fn accept_as_normal(&mut self) {
        self.normal = self.normal.max(self.level);
        self.excess = 0;
        self.watched = Duration::ZERO;
    }

    pub const fn is_learning(&self, allowance: BaselineThresholds) -> bool {
        self.watched.as_millis() < allowance.learning_seconds as u64 * 1000
    }

    const fn limit_scaled(&self, allowance: BaselineThresholds) -> u64 {
        2 * self.normal + (allowance.floor << FRACTION_BITS)
    }

    /// Returns the current level, the baseline, and the threshold above which the level counts as excess.
    pub fn levels(&self, allowance: BaselineThresholds) -> [u64; 3] {
        [self.level, self.normal, self.limit_scaled(allowance)].map(|it| it >> FRACTION_BITS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALLOWANCE: BaselineThresholds = BaselineThresholds {
        floor: 10,
        budget: 1000,
        learning_seconds: 100,
    };

    fn first_alarm(amount: impl Fn(u64) -> u64) -> Option<u64> {
        let mut baseline = Baseline::default();
        (0..20_000).find(|at| baseline.add_sample(amount(*at), Duration::from_secs(1), ALLOWANCE))
    }

    #[test]
    fn learned_bursts_are_normal_and_new_ones_are_not() {
        let burst = |at: u64| if at % 3600 < 20 { 500 } else { 0 };
        assert_eq!(first_alarm(burst), None);
        let alarm = first_alarm(|at| burst(at + 1800));
        assert!(matches!(alarm, Some(1800..1820)), "{alarm:?}");
    }

    #[test]
    fn slow_growth_is_learned_and_doubling_each_minute_is_not() {
        assert_eq!(first_alarm(|at| 100 + at / 20), None);
        let alarm = first_alarm(|at| 100 << (at.saturating_sub(100) / 60).min(20));
        assert!(matches!(alarm, Some(..300)), "{alarm:?}");
    }

    #[test]
    fn the_largest_amounts_overflow_nothing() {
        assert_eq!(first_alarm(|_| u64::MAX), None);
    }
}
