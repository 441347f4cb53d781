//! Time since boot in nanoseconds, and durations.

use alloc::boxed::Box;
use core::fmt;
use core::ops::{Add, Sub};

/// A point in time, in nanoseconds since the machine's clock started.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Instant(u64);

/// A span of time; saturates instead of wrapping.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Duration(u64);

/// A clock that can be read from any core.
pub type Clock = Box<dyn Fn() -> Instant + Send>;

impl Instant {
    pub const ZERO: Self = Self(0);
    /// Later than any reachable instant.
    pub const FAR_FUTURE: Self = Self(u64::MAX);

    #[inline]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    #[inline]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// The next whole multiple of `step`.
    pub const fn next_multiple(self, step: Duration) -> Self {
        Self((self.0 / step.0 + 1).saturating_mul(step.0))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is after `self`.
    #[inline]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration(self.0.saturating_sub(earlier.0))
    }
}

impl Duration {
    pub const ZERO: Self = Self(0);

    #[inline]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    pub const fn from_micros(micros: u64) -> Self {
        Self(micros.saturating_mul(1_000))
    }

    pub const fn from_millis(millis: u64) -> Self {
        Self(millis.saturating_mul(1_000_000))
    }

    pub const fn from_secs(secs: u64) -> Self {
        Self(secs.saturating_mul(1_000_000_000))
    }

    #[inline]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    pub const fn as_micros(self) -> u64 {
        self.0 / 1_000
    }

    pub const fn as_millis(self) -> u64 {
        self.0 / 1_000_000
    }

    #[inline]
    pub const fn saturating_add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    /// Doubles the duration `doublings` times, saturating on overflow. This is used for exponential back-off.
    pub const fn doubled(self, doublings: u32) -> Self {
        Self(self.0.saturating_mul(2u64.saturating_pow(doublings)))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration.0))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(duration.0))
    }
}

impl Sub<Instant> for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.since(earlier)
    }
}

impl fmt::Display for Instant {
    /// Formats the instant as seconds and microseconds, as in a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.0 / 1_000;
        write!(f, "{}.{:06}", micros / 1_000_000, micros % 1_000_000)
    }
}

impl fmt::Display for Duration {
    /// Uses the largest unit that gives a readable number.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanos = self.0;
        match nanos {
            0..1_000 => write!(f, "{nanos} ns"),
            1_000..1_000_000 => write!(f, "{}.{} us", nanos / 1_000, nanos / 100 % 10),
            1_000_000..1_000_000_000 => {
                write!(f, "{}.{} ms", nanos / 1_000_000, nanos / 100_000 % 10)
            }
            _ => fmt_long(nanos / 1_000_000_000, nanos / 100_000_000 % 10, f),
        }
    }
}

fn fmt_long(secs: u64, tenths: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let days = secs / 86_400;
    let hours = secs / 3_600 % 24;
    let minutes = secs / 60 % 60;
    match secs {
        0..60 => write!(f, "{secs}.{tenths} s"),
        60..3_600 => write!(f, "{minutes} min {} s", secs % 60),
        3_600..86_400 => write!(f, "{hours} h {minutes} min"),
        _ => write!(f, "{days} d {hours} h"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates() {
        assert_eq!(Duration(3).doubled(u32::MAX), Duration(u64::MAX));
        assert_eq!(Instant::ZERO.since(Instant::from_nanos(5)), Duration::ZERO);
        assert_eq!(
            Instant::FAR_FUTURE + Duration::from_secs(1),
            Instant::FAR_FUTURE
        );
    }

    #[test]
    fn a_duration_is_displayed_in_a_suitable_unit() {
        let cases = [
            (999, "999 ns"),
            (1_500, "1.5 us"),
            (2_000_000, "2.0 ms"),
            (59_900_000_000, "59.9 s"),
            (61_000_000_000, "1 min 1 s"),
            (3_600_000_000_000, "1 h 0 min"),
            (90_000_000_000_000, "1 d 1 h"),
        ];
        for (nanos, expected) in cases {
            assert_eq!(std::format!("{}", Duration::from_nanos(nanos)), expected);
        }
    }
}
