//! The wall clock, derived from the time since boot.
//!
//! Invariants: the time since boot is never changed. Slewing and a change of the rate make the time neither jump nor
//! run backwards.

use crate::time::{Duration, Instant};
use crate::wall_time::WallTime;
use core::fmt;
use core::net::IpAddr;

/// `WallClock::set` corrects errors above this threshold at once (RFC 5905, 12).
const STEP_THRESHOLD: Duration = Duration::from_millis(128);
/// Slewing corrects the clock by 1 ns every 2,000 ns (500 ppm).
pub const SLEW_DIVISOR: i64 = 2_000;
/// The number of fraction bits in a rate correction.
pub const RATE_SHIFT: u32 = 32;

/// Where the time comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeSource {
    /// The real-time clock of the machine, read at boot.
    Rtc,
    Ntp(IpAddr),
    /// The clocks of the other nodes.
    Cluster,
    /// The command `date set`.
    Admin,
}

impl fmt::Display for TimeSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rtc => f.write_str("rtc"),
            Self::Ntp(server) => write!(f, "ntp {server}"),
            Self::Cluster => f.write_str("cluster"),
            Self::Admin => f.write_str("admin"),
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
    /// The offset is corrected by 1 ns in this many ns, starting at the instant `at`. `None` if the clock was stepped.
    slew_divisor: Option<i64>,
    /// The rate correction that applies until the next adjustment.
    rate: i64,
}

impl ClockAdjustment {
    /// Whether the clock was stepped rather than slewed.
    pub const fn is_step(&self) -> bool {
        self.slew_divisor.is_none()
    }

    /// The part of the offset that slewing has corrected at `moment`.
    fn slewed_ns(&self, moment: Instant) -> i64 {
        let Some((offset_ns, divisor)) = self.offset_ns.zip(self.slew_divisor) else {
            return 0;
        };
        let limit = signed_nanos(moment.since(self.at)) / divisor;
        offset_ns.clamp(-limit, limit)
    }
}

fn signed_nanos(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).unwrap_or(i64::MAX)
}

/// The wall clock; it has no time until it is first set.
#[derive(Clone, Copy, Default, Debug)]
pub struct WallClock {
    last: Option<ClockAdjustment>,
    /// How much faster true time passes than the time since boot, as a fraction with `RATE_SHIFT` bits. A change takes
    /// effect with the next adjustment.
    pub rate: i64,
}

impl WallClock {
    /// The wall time at `moment`, which may be before the clock was set.
    pub fn at(&self, moment: Instant) -> Option<WallTime> {
        let last = self.last.as_ref()?;
        let elapsed = signed_nanos(moment.since(last.at)) - signed_nanos(last.at.since(moment));
        let drift = ((i128::from(elapsed) * i128::from(last.rate)) >> RATE_SHIFT) as i64;
        let passed = elapsed.saturating_add(drift + last.slewed_ns(moment));
        let time = last.time.as_nanos().saturating_add_signed(passed);
        Some(WallTime::from_nanos(time))
    }

    /// How far the clock is behind `time`, in nanoseconds.
    pub fn offset_ns(&self, now: Instant, time: WallTime) -> Option<i64> {
        Some(time.nanos_after(self.at(now)?))
    }

    /// Steps the clock to `time`, or slews it if the error is small.
    pub fn set(&mut self, now: Instant, time: WallTime, source: TimeSource) -> ClockAdjustment {
        let offset_ns = self.offset_ns(now, time);
        let is_small = offset_ns.is_some_and(|it| it.unsigned_abs() <= STEP_THRESHOLD.as_nanos());
        self.adjust(now, time, source, is_small.then_some(SLEW_DIVISOR))
    }

    /// Moves the clock towards `time` by 1 ns in every `divisor` ns, which must be above 1. Only a clock that has no
    /// time yet is stepped.
    pub fn slew(
        &mut self,
        now: Instant,
        time: WallTime,
        source: TimeSource,
        divisor: i64,
    ) -> ClockAdjustment {
        self.adjust(now, time, source, self.last.map(|_| divisor))
    }

    fn adjust(
        &mut self,
        now: Instant,
        time: WallTime,
        source: TimeSource,
        slew_divisor: Option<i64>,
    ) -> ClockAdjustment {
        let adjustment = ClockAdjustment {
            at: now,
            time: slew_divisor.and(self.at(now)).unwrap_or(time),
            source,
            offset_ns: self.offset_ns(now, time),
            slew_divisor,
            rate: self.rate,
        };
        self.last = Some(adjustment);
        adjustment
    }

    /// Whether a part of the last adjustment is still to be applied.
    pub fn is_slewing(&self, now: Instant) -> bool {
        self.last
            .is_some_and(|it| !it.is_step() && it.offset_ns != Some(it.slewed_ns(now)))
    }

    pub const fn last_adjustment(&self) -> Option<&ClockAdjustment> {
        self.last.as_ref()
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
