//! Selects the subsystems that a tick visits.
//!
//! A full round visits all subsystems. A short tick visits only the subsystems that have work. When ticks are frequent,
//! a full round would delay the next request, so a sweep visits the idle subsystems one at a time instead.
//!
//! Invariant: every subsystem sees the changes of a tick within `ROUND_INTERVAL`. An idle subsystem may therefore react
//! late, but misses nothing.

use rayos_base::time::{Duration, Instant};

const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// The time that a sweep waits between one subsystem and the next. The whole sweep must finish within half of
/// `ROUND_INTERVAL`.
const SWEEP_STEP: Duration = Duration::from_micros(100);
/// The maximum number of short ticks between two rounds. It ensures progress if the clock stands still, as it can in
/// the simulator.
const SHORT_TICKS_MAX: u32 = 512;

/// The awake subsystems, as bit sets indexed by registry position.
pub(super) struct WakeSet {
    all: u64,
    awake: u64,
    /// Subsystems mutated in this tick; they stay awake for the whole next tick.
    touched: u64,
    /// The start of the last completed round or sweep. Every subsystem has been visited since then.
    last_round: Instant,
    short_ticks: u32,
    /// The index of the next subsystem in the sweep, and when to visit it.
    sweep: (usize, Instant),
    sweep_start: Instant,
    /// Whether this tick is a full round or completes a sweep.
    ends_round: bool,
    /// The earliest deadline of the idle subsystems.
    due: Instant,
}

impl WakeSet {
    pub(super) fn new(count: usize) -> Self {
        invariant!(count < 64, "too many subsystems for a 64-bit set");
        let all = (1 << count) - 1;
        Self {
            all,
            awake: all,
            touched: 0,
            last_round: Instant::ZERO,
            short_ticks: 0,
            sweep: (0, Instant::ZERO),
            sweep_start: Instant::ZERO,
            ends_round: true,
            due: Instant::FAR_FUTURE,
        }
    }

    pub(super) fn begin_tick(&mut self, now: Instant) {
        self.touched = 0;
        self.short_ticks += 1;
        if self.is_all_awake()
            || self.short_ticks > SHORT_TICKS_MAX
            || now >= self.due.min(self.last_round + ROUND_INTERVAL)
        {
            self.awake = self.all;
            self.due = Instant::FAR_FUTURE;
            self.last_round = now;
            self.short_ticks = 0;
            self.sweep = (0, now + SWEEP_STEP);
            self.ends_round = true;
        } else {
            self.ends_round = now >= self.sweep.1 && self.advance_sweep(now);
        }
    }

    /// Wakes the next subsystem of the sweep; returns whether it was the last.
    fn advance_sweep(&mut self, now: Instant) -> bool {
        let index = self.sweep.0;
        if index == 0 {
            self.sweep_start = now;
        }
        self.awake |= 1 << index;
        let is_last = self.all >> index == 1;
        self.sweep = (if is_last { 0 } else { index + 1 }, now + SWEEP_STEP);
        if is_last {
            self.last_round = self.sweep_start;
            self.short_ticks = 1;
        }
        is_last
    }

    #[inline]
    const fn is_all_awake(&self) -> bool {
        self.awake == self.all
    }

    /// Whether work that runs once per round is due.
    #[inline]
    pub(super) const fn ends_round(&self) -> bool {
        self.ends_round || self.is_all_awake()
    }

    #[inline]
    pub(super) const fn is_awake(&self, index: usize) -> bool {
        self.awake >> index & 1 == 1
    }

    /// The first awake subsystem at or after `index`.
    #[inline]
    pub(super) fn awake_from(&self, index: usize) -> Option<usize> {
        Some(index + (self.awake >> index).lowest_one()? as usize)
    }

    /// The last awake subsystem before `index`.
    #[inline]
    pub(super) fn awake_before(&self, index: usize) -> Option<usize> {
        Some((self.awake & ((1 << index) - 1)).highest_one()? as usize)
    }

    #[inline]
    pub(super) const fn touch(&mut self, index: usize) {
        self.awake |= 1 << index;
        self.touched |= 1 << index;
    }

    pub(super) const fn touch_all(&mut self) {
        self.awake = self.all;
        self.touched = self.all;
    }

    #[inline]
    pub(super) const fn is_touched(&self, index: usize) -> bool {
        self.touched >> index & 1 == 1
    }

    pub(super) fn set_idle(&mut self, index: usize, deadline: Option<Instant>) {
        self.awake &= !(1 << index);
        self.due = deadline.map_or(self.due, |it| it.min(self.due));
    }

    /// When the idle subsystems next need a round.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self.short_ticks {
            0 => Some(self.due).filter(|due| *due != Instant::FAR_FUTURE),
            _ => Some(self.due.min(self.last_round + ROUND_INTERVAL)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    /// Returns a set of three subsystems. The middle one became idle in a round at 100 ms.
    fn with_one_idle(deadline: Option<Instant>) -> WakeSet {
        let mut wake_set = WakeSet::new(3);
        wake_set.begin_tick(at(100));
        wake_set.set_idle(1, deadline);
        wake_set
    }

    #[test]
    fn a_short_tick_skips_idle_subsystems_and_schedules_a_round() {
        let mut wake_set = with_one_idle(None);
        assert_eq!(wake_set.next_deadline(), None);
        wake_set.begin_tick(at(101));
        assert_eq!(wake_set.awake_from(1), Some(2));
        assert_eq!(wake_set.awake_before(2), Some(0));
        assert_eq!(wake_set.next_deadline(), Some(at(120)));
        wake_set.begin_tick(at(120));
        assert!(wake_set.is_all_awake() && wake_set.next_deadline().is_none());
    }

    #[test]
    fn frequent_ticks_sweep_idle_subsystems_without_a_full_round() {
        let mut wake_set = with_one_idle(None);
        let mut visits = 0;
        for millis in 101..161 {
            wake_set.set_idle(1, None);
            wake_set.set_idle(2, None);
            wake_set.begin_tick(at(millis));
            assert!(!wake_set.is_all_awake());
            visits += u32::from(wake_set.is_awake(1));
        }
        assert_eq!((visits, wake_set.next_deadline()), (20, Some(at(178))));
    }

    #[test]
    fn an_idle_subsystem_wakes_at_its_deadline() {
        let mut wake_set = with_one_idle(Some(at(102)));
        assert_eq!(wake_set.next_deadline(), Some(at(102)));
        wake_set.begin_tick(at(102));
        assert!(wake_set.is_awake(1));
    }

    #[test]
    fn a_stopped_clock_starves_no_subsystem() {
        let mut wake_set = with_one_idle(None);
        let woken = (1..1000).find(|_| {
            wake_set.begin_tick(at(100));
            wake_set.is_awake(1)
        });
        assert_eq!(woken, Some(SHORT_TICKS_MAX + 1));
    }
}
