//! The wall clock, derived from the time since boot.
//!
//! Invariants: the time since boot is never changed. Small errors are slewed, so that the time neither jumps nor runs
//! backwards; only large ones are stepped.

use crate::time::{Duration, Instant};
use crate::wall_time::WallTime;
use core::fmt;
use core::net::IpAddr;

/// Clock errors above this threshold are corrected at once rather than slewed (RFC 5905, 12).
const STEP_THRESHOLD: Duration = Duration::from_millis(128);
/// Slewing corrects the clock by 1 ns every 2,000 ns (500 ppm).
const SLEW_DIVISOR: i64 = 2_000;

/// Where the time comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeSource {
    /// The real-time clock of the machine, read at boot.
    Rtc,
    Ntp(IpAddr),
}

impl fmt::Display for TimeSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rtc => f.write_str("rtc"),
            Self::Ntp(server) => write!(f, "ntp {server}"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClockAdjustment {
    /// The instant at which the clock was set. `time` is the wall time at that instant.
    pub at: Instant,
    pub time: WallTime,
    pub source: TimeSource,
    /// How far the clock was behind, in nanoseconds, or `None` if it was set for the first time.
    pub offset_ns: Option<i64>,
    /// The part of the offset that is corrected gradually (slewed), starting at the instant `at`.
    slew_ns: i64,
}

impl ClockAdjustment {
    /// Whether the clock was stepped rather than slewed.
    pub fn is_step(&self) -> bool {
        self.offset_ns.is_none_or(is_large)
    }
}

const fn is_large(offset_ns: i64) -> bool {
    offset_ns.unsigned_abs() > STEP_THRESHOLD.as_nanos()
}

/// The wall clock; it has no time until it is first set.
#[derive(Clone, Copy, Default, Debug)]
pub struct WallClock(Option<ClockAdjustment>);

impl WallClock {
    /// The wall time at `moment`, which may be before the clock was set.
    pub fn at(&self, moment: Instant) -> Option<WallTime> {
        let adjustment = self.0?;
        let nanos = |span: Duration| i64::try_from(span.as_nanos()).unwrap_or(i64::MAX);
        let elapsed = nanos(moment.since(adjustment.at));
        let slewed = elapsed / SLEW_DIVISOR;
        let moved = adjustment.slew_ns.clamp(-slewed, slewed);
        let passed = elapsed - nanos(adjustment.at.since(moment)) + moved;
        let time = adjustment.time.as_nanos().saturating_add_signed(passed);
        Some(WallTime::from_nanos(time))
    }

    pub fn set(&mut self, now: Instant, time: WallTime, source: TimeSource) -> ClockAdjustment {
        let current = self.at(now);
        let offset = |current: WallTime| time.as_nanos().wrapping_sub(current.as_nanos()) as i64;
        let offset_ns = current.map(offset);
        let small = offset_ns.filter(|offset| !is_large(*offset));
        let adjustment = ClockAdjustment {
            at: now,
            time: current.filter(|_| small.is_some()).unwrap_or(time),
            source,
            offset_ns,
            slew_ns: small.unwrap_or(0),
        };
        self.0 = Some(adjustment);
        adjustment
    }

    pub const fn last_adjustment(&self) -> Option<&ClockAdjustment> {
        self.0.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME: WallTime = WallTime::EARLIEST_PLAUSIBLE;

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    fn after(millis: u64) -> Option<WallTime> {
        Some(TIME + Duration::from_millis(millis))
    }

    #[test]
    fn time_is_unknown_until_set_and_then_covers_earlier_instants() {
        let mut clock = WallClock::default();
        assert_eq!(clock.at(at(5)), None);
        clock.set(at(10_000), TIME + Duration::from_secs(10), TimeSource::Rtc);
        assert_eq!(clock.at(at(0)), after(0));
        assert_eq!(clock.at(at(70_000)), after(70_000));
    }

    #[test]
    fn large_errors_are_stepped_and_small_ones_slewed_monotonically() {
        let mut clock = WallClock::default();
        clock.set(at(0), TIME, TimeSource::Rtc);
        let step = clock.set(at(0), TIME + Duration::from_secs(3_600), TimeSource::Rtc);
        assert_eq!(
            (step.is_step(), step.offset_ns),
            (true, Some(3_600_000_000_000))
        );
        clock.set(at(0), TIME, TimeSource::Rtc);
        // The clock is 100 ms fast.
        let slew = clock.set(
            at(1_000),
            TIME + Duration::from_millis(900),
            TimeSource::Rtc,
        );
        assert_eq!(
            (slew.is_step(), slew.offset_ns),
            (false, Some(-100_000_000))
        );
        let mut before = clock.at(at(1_000));
        assert_eq!(before, after(1_000));
        for second in 2..400 {
            let now = clock.at(at(second * 1_000));
            assert!(now > before);
            before = now;
        }
        assert_eq!(clock.at(at(400_000)), after(399_900));
    }
}
