//! Lets only one subsystem sample all others in a tick.
//!
//! The sampler, the check for full tables and the health signals are sometimes due at once, and together they would
//! exceed the tick's budget. For the same reason, none of them runs in a tick that is already long.

use rayos_base::time::{Duration, Instant};

/// A tick that has lasted this long leaves its samplers and commands to the next one.
const LONG_TICK: Duration = Duration::from_millis(10);
/// If ticks are so slow that the first sampler is due in each, the others go ahead after this time.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct SamplingGate {
    /// When the current tick began, or `None` before the first.
    tick_start: Option<Instant>,
    is_claimed: bool,
    has_refused: bool,
    /// Since when every tick has refused a sampler.
    refusing_since: Option<Instant>,
}

impl SamplingGate {
    pub(super) fn begin_tick(&mut self, now: Instant) {
        if !self.has_refused {
            self.refusing_since = None;
        }
        // The first tick has no room for a sampler, because it audits the boot.
        self.is_claimed = self.tick_start.is_none();
        self.tick_start = Some(now);
        self.has_refused = false;
    }

    pub(super) fn is_tick_long(&self, now: Instant) -> bool {
        self.tick_start.is_some_and(|it| now.since(it) >= LONG_TICK)
    }

    pub(super) fn maybe_claim(&mut self, now: Instant) -> bool {
        if !self.is_claimed && !self.is_tick_long(now) {
            self.is_claimed = true;
            return true;
        }
        let since = *self.refusing_since.get_or_insert(now);
        if now >= since + WAIT_MAX {
            return true;
        }
        self.has_refused = true;
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns which of three samplers that are due may run.
    fn tick(gate: &mut SamplingGate, millis: u64) -> [bool; 3] {
        let now = Instant::ZERO + Duration::from_millis(millis);
        gate.begin_tick(now);
        [(); 3].map(|()| gate.maybe_claim(now))
    }

    #[test]
    fn no_sampler_runs_in_a_long_tick_unless_it_would_starve() {
        let mut gate = SamplingGate::default();
        gate.begin_tick(Instant::ZERO);
        for (start, may_run) in [(Instant::ZERO, false), (Instant::ZERO + WAIT_MAX, true)] {
            gate.begin_tick(start);
            assert_eq!(gate.maybe_claim(start + LONG_TICK), may_run);
        }
    }

    #[test]
    fn one_sampler_runs_in_a_tick_unless_the_others_would_starve() {
        let mut gate = SamplingGate::default();
        assert_eq!(tick(&mut gate, 0), [false; 3]);
        assert_eq!(tick(&mut gate, 0), [true, false, false]);
        assert_eq!(tick(&mut gate, 999), [true, false, false]);
        assert_eq!(tick(&mut gate, 1000), [true, true, true]);
        assert_eq!(tick(&mut gate, 5000), [true, false, false]);
    }
}
