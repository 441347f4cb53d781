//! A circuit breaker that opens after consecutive failures.
//!
//! After a back-off it allows a single attempt. The back-off starts at `BACKOFF_MIN` and doubles with each failed
//! attempt, up to `BACKOFF_MAX`.

use rayos_base::time::{Duration, Instant};

const FAILURES_MAX: u8 = 3;
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(4);

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum BreakerState {
        Closed => "closed",
        Open => "open",
        /// The next attempt closes or reopens the breaker.
        HalfOpen => "half-open",
    }
}

#[derive(Clone, Debug, Default)]
pub struct CircuitBreaker {
    /// Consecutive failures.
    pub failures: u8,
    /// The time at which the back-off ends, or `None` while the breaker is closed.
    until: Option<Instant>,
    backoff: Duration,
    is_trying: bool,
}

impl CircuitBreaker {
    pub fn state(&self, now: Instant) -> BreakerState {
        match self.until {
            None => BreakerState::Closed,
            Some(until) if now < until => BreakerState::Open,
            Some(_) => BreakerState::HalfOpen,
        }
    }

    /// Records an attempt. A half-open breaker reopens while the result is pending.
    pub(crate) fn on_attempt(&mut self, now: Instant) {
        if self.state(now) == BreakerState::HalfOpen {
            self.until = Some(now + self.backoff);
            self.is_trying = true;
        }
    }

    /// Records a success. Returns `true` if it closed the breaker.
    pub(crate) fn on_success(&mut self) -> bool {
        let was_closed = self.until.is_none();
        *self = Self::default();
        !was_closed
    }

    /// Records a failure. Returns `true` if it opened the breaker.
    pub(crate) fn on_failure(&mut self, now: Instant) -> bool {
        self.failures = self.failures.saturating_add(1);
        let was_closed = self.until.is_none();
        // Ignore attempts that began before the breaker opened.
        let counts = was_closed || self.is_trying;
        if !was_closed {
            self.is_trying = false;
        }
        if self.failures < FAILURES_MAX || !counts {
            return false;
        }
        self.backoff = self.backoff.doubled(1).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.until = Some(now + self.backoff);
        was_closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    #[test]
    fn it_opens_after_three_failures_in_a_row_and_closes_after_a_try() {
        let mut breaker = CircuitBreaker::default();
        assert!(!breaker.on_failure(at(0)) && !breaker.on_failure(at(0)));
        assert!(!breaker.on_success());
        assert!(!breaker.on_failure(at(0)) && !breaker.on_failure(at(0)));
        assert!(breaker.on_failure(at(0)) && !breaker.on_failure(at(0)));
        assert_eq!(breaker.state(at(999)), BreakerState::Open);
        assert_eq!(breaker.state(at(1000)), BreakerState::HalfOpen);
        breaker.on_attempt(at(1000));
        assert_eq!(
            breaker.state(at(1000)),
            BreakerState::Open,
            "one try at a time"
        );
        assert!(breaker.on_success());
        assert_eq!(breaker.state(at(1000)), BreakerState::Closed);
    }

    #[test]
    fn each_failed_attempt_doubles_the_backoff() {
        let mut breaker = CircuitBreaker::default();
        for _ in 0..9 {
            breaker.on_failure(at(0));
        }
        let mut now = at(1000);
        for seconds in [2, 4, 4, 4] {
            assert_eq!(breaker.state(now), BreakerState::HalfOpen);
            breaker.on_attempt(now);
            assert!(!breaker.on_failure(now));
            now = now + Duration::from_secs(seconds);
        }
    }
}
