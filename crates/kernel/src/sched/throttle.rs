//! Keeps a busy control loop from starving the workers on its core.
//!
//! They have a lower priority. Linux throttles its real-time class in the same way (`sched_rt_runtime_us`).

use rayos_base::time::{Duration, Instant};

/// How often the loop's share of the core is checked.
const PERIOD: Duration = Duration::from_millis(16);
/// The loop may run this many times as long as it leaves the core to others.
const RUN_TO_PAUSE_RATIO: u64 = 8;
/// Caps a pause, because a tick also looks long if a hypervisor has stopped the machine during it.
const PAUSE_MAX: Duration = Duration::from_millis(5);

/// The time that the control loop has run in the current period.
pub struct Throttle {
    period_start: Instant,
    runtime: Duration,
}

impl Throttle {
    pub fn new(now: Instant) -> Self {
        Self {
            period_start: now,
            runtime: Duration::ZERO,
        }
    }

    /// Charges a tick that has just ended. If the loop is over its share, returns the time at which its pause ends.
    pub fn charge(&mut self, tick_start: Instant, now: Instant) -> Option<Instant> {
        self.runtime = self.runtime.saturating_add(now.since(tick_start));
        let elapsed = now.since(self.period_start);
        if elapsed < PERIOD {
            return None;
        }
        let runtime = self.runtime.as_nanos();
        let given = elapsed.as_nanos().saturating_sub(runtime);
        let owed = (runtime / RUN_TO_PAUSE_RATIO).saturating_sub(given);
        let pause_end = now + Duration::from_nanos(owed).min(PAUSE_MAX);
        // The pause belongs to the period that has ended.
        *self = Self::new(pause_end);
        (owed > 0).then_some(pause_end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs ticks with a gap after each for a second, and returns the milliseconds of all pauses.
    fn paused_ms(tick: Duration, gap: Duration) -> u64 {
        let mut now = Instant::ZERO;
        let mut throttle = Throttle::new(now);
        let mut paused = Duration::ZERO;
        while now < Instant::ZERO + Duration::from_secs(1) {
            let tick_end = now + tick;
            let pause_end = throttle.charge(now, tick_end).unwrap_or(tick_end);
            paused = paused.saturating_add(pause_end.since(tick_end));
            now = pause_end + gap;
        }
        paused.as_millis()
    }

    #[test]
    fn a_loop_that_never_sleeps_leaves_a_ninth_of_the_core() {
        let paused = paused_ms(Duration::from_micros(100), Duration::ZERO);
        assert_eq!(paused, 110);
    }

    #[test]
    fn a_loop_that_sleeps_enough_is_never_paused() {
        let paused = paused_ms(Duration::from_micros(700), Duration::from_micros(100));
        assert_eq!(paused, 0);
    }

    #[test]
    fn the_pause_after_a_very_long_tick_is_short() {
        let paused = paused_ms(Duration::from_secs(10), Duration::ZERO);
        assert_eq!(paused, PAUSE_MAX.as_millis());
    }
}
