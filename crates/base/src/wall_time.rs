//! Wall time in UTC: nanoseconds since 1970, and the calendar (ISO 8601).

use crate::fixed::Text;
use crate::time::Duration;
use core::fmt;

const NANOS_PER_SECOND: u64 = 1_000_000_000;
const SECONDS_PER_DAY: u64 = 86_400;
/// Days from 0000-03-01 to 1970-01-01.
const DAYS_BEFORE_1970: u64 = 719_468;
const DAYS_PER_CYCLE: u64 = 146_097;

/// An absolute time in UTC, unlike an `Instant`, which counts from boot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct WallTime(u64);

/// A date and a time of day.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CalendarTime {
    pub year: u16,
    pub month: u8,
    pub day: u8,
    pub hour: u8,
    pub minute: u8,
    pub second: u8,
}

impl WallTime {
    /// The earliest plausible time, 2025-01-01. A clock that shows an earlier time is assumed never to have been set.
    pub const EARLIEST_PLAUSIBLE: Self = Self::from_secs(1_735_689_600);

    pub const fn from_secs(secs: u64) -> Self {
        Self::from_nanos(secs.saturating_mul(NANOS_PER_SECOND))
    }

    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    pub const fn as_secs(self) -> u64 {
        self.0 / NANOS_PER_SECOND
    }

    /// The nanoseconds from `other` to this time, which are negative if `other` is later. The result saturates.
    pub fn nanos_after(self, other: Self) -> i64 {
        let distance = i64::try_from(self.0.abs_diff(other.0)).unwrap_or(i64::MAX);
        if self < other { -distance } else { distance }
    }

    /// Converts a calendar time. Returns `None` if it is invalid or before 1970.
    pub fn from_calendar(calendar: &CalendarTime) -> Option<Self> {
        let CalendarTime {
            year, month, day, ..
        } = *calendar;
        let is_time = calendar.hour < 24 && calendar.minute < 60 && calendar.second < 60;
        if year < 1970 || !(1..=12).contains(&month) || !(1..=31).contains(&day) || !is_time {
            return None;
        }
        // Years start in March, so that the leap day comes last.
        let year = u64::from(year) - u64::from(month < 3);
        let day_of_year = (153 * ((u64::from(month) + 9) % 12) + 2) / 5 + u64::from(day) - 1;
        let days = year * 365 + year / 4 - year / 100 + year / 400 + day_of_year;
        let minutes = u64::from(calendar.hour) * 60 + u64::from(calendar.minute);
        let secs = (days - DAYS_BEFORE_1970) * SECONDS_PER_DAY + minutes * 60;
        let time = Self::from_secs(secs + u64::from(calendar.second));
        // The round trip rejects dates such as 30 February.
        (time.to_calendar() == *calendar).then_some(time)
    }

    /// The `Display` form as a `Text`, for tables.
    pub fn text(self) -> Text<20> {
        Text::format(format_args!("{self}"))
    }

    pub const fn to_calendar(self) -> CalendarTime {
        let days = self.as_secs() / SECONDS_PER_DAY;
        let second = self.as_secs() % SECONDS_PER_DAY;
        let days = days + DAYS_BEFORE_1970;
        let cycle = days / DAYS_PER_CYCLE;
        let day = days % DAYS_PER_CYCLE;
        let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        CalendarTime {
            year: (cycle * 400 + year + (month >= 10) as u64) as u16,
            month: (month + if month < 10 { 3 } else { 0 } - if month >= 10 { 9 } else { 0 }) as u8,
            day: (day - (153 * month + 2) / 5 + 1) as u8,
            hour: (second / 3_600) as u8,
            minute: (second / 60 % 60) as u8,
            second: (second % 60) as u8,
        }
    }
}

impl core::ops::Add<Duration> for WallTime {
    type Output = Self;

    fn add(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span.as_nanos()))
    }
}

impl fmt::Display for WallTime {
    /// Formats the time like `2026-01-31T23:59:59Z`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.to_calendar();
        write!(f, "{}-{:02}-{:02}T", at.year, at.month, at.day)?;
        write!(f, "{:02}:{:02}:{:02}Z", at.hour, at.minute, at.second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calendar_agrees_with_known_dates() {
        // The expected values come from `date -u -d @SECONDS`.
        let cases = [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (951_868_800, "2000-03-01T00:00:00Z"),
            (1_735_689_600, "2025-01-01T00:00:00Z"),
            (1_798_761_599, "2026-12-31T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ];
        for (secs, text) in cases {
            let time = WallTime::from_secs(secs);
            assert_eq!(std::format!("{time}"), text);
            assert_eq!(WallTime::from_calendar(&time.to_calendar()), Some(time));
        }
    }

    #[test]
    fn every_day_follows_the_one_before() {
        let mut before = WallTime::from_secs(0).to_calendar();
        for day in 1..80_000 {
            let time = WallTime::from_secs(day * SECONDS_PER_DAY);
            let at = time.to_calendar();
            let is_next = (at.year, at.month, at.day)
                == (before.year, before.month, before.day + 1)
                || (at.year, at.month, at.day) == (before.year, before.month + 1, 1)
                || (at.year, at.month, at.day) == (before.year + 1, 1, 1);
            assert!(is_next, "{time}");
            assert_eq!(WallTime::from_calendar(&at), Some(time));
            before = at;
        }
    }

    #[test]
    fn rejects_invalid_dates() {
        let good = WallTime::EARLIEST_PLAUSIBLE.to_calendar();
        let bad = [
            CalendarTime { month: 0, ..good },
            CalendarTime { month: 13, ..good },
            CalendarTime { day: 0, ..good },
            CalendarTime {
                month: 2,
                day: 29,
                ..good
            },
            CalendarTime { hour: 24, ..good },
            CalendarTime { second: 60, ..good },
            CalendarTime { year: 1969, ..good },
        ];
        for calendar in bad {
            assert_eq!(WallTime::from_calendar(&calendar), None, "{calendar:?}");
        }
    }
}
