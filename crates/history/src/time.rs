//! Ranges of time, and the values of `--since` and `--until`.

use alloc::format;
use rayos_base::failure::{Failure, excerpt};
use rayos_base::quantity::parse_duration;
use rayos_base::time::Duration;
use rayos_base::wall_time::{CalendarTime, WallTime};

/// Unix times in nanoseconds. Both ends are included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeRange {
    pub since_ns: u64,
    pub until_ns: u64,
}

impl TimeRange {
    pub const ALL: Self = Self::new(0, u64::MAX);

    pub const fn new(since_ns: u64, until_ns: u64) -> Self {
        Self { since_ns, until_ns }
    }

    /// Parses the values of `--since` and `--until`. A missing one leaves its end open.
    pub fn parse(since: Option<&str>, until: Option<&str>, now_ns: u64) -> Result<Self, Failure> {
        let parse = |text: &str| {
            parse_moment(text, now_ns).ok_or_else(|| {
                let text = excerpt(text);
                Failure::malformed(format_args!(
                    "invalid time \"{text}\"; use a duration such as 8h, or a time such as 2030-01-31T12:00"
                ))
            })
        };
        let since_ns = since.map_or(Ok(0), parse)?;
        let until_ns = until.map_or(Ok(u64::MAX), parse)?;
        if since_ns > until_ns {
            return Err(Failure::malformed(format_args!("--since is after --until")));
        }
        Ok(Self { since_ns, until_ns })
    }

    pub const fn contains(self, time_ns: u64) -> bool {
        self.since_ns <= time_ns && time_ns <= self.until_ns
    }

    pub const fn overlaps(self, other: Self) -> bool {
        self.since_ns <= other.until_ns && other.since_ns <= self.until_ns
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self::new(
            self.since_ns.min(other.since_ns),
            self.until_ns.max(other.until_ns),
        )
    }
}

/// Parses a duration before now, `SECONDS[.FRACTION]`, or RFC 3339 that may end after the month or any later field.
/// The default zone is UTC.
fn parse_moment(text: &str, now_ns: u64) -> Option<u64> {
    const TEMPLATE: &str = "1970-01-01T00:00:00";
    if let Some(ago) = parse_duration(text) {
        return Some(now_ns.saturating_sub(ago.as_nanos()));
    }
    if !text.contains('-') {
        return parse_time(text).map(WallTime::as_nanos);
    }
    let clock_at = text.find('T').unwrap_or(text.len());
    let (local, zone) = match text[clock_at..].find(['Z', '+', '-']) {
        Some(offset) => text.split_at(clock_at + offset),
        None => (text, "Z"),
    };
    let missing = TEMPLATE.get(local.len()..).unwrap_or_default();
    let ends_inside_field = missing.starts_with(|it: char| it.is_ascii_digit());
    if ends_inside_field {
        return None;
    }
    parse_time(&format!("{local}{missing}{zone}")).map(WallTime::as_nanos)
}

/// Parses `SECONDS[.FRACTION]` or RFC 3339.
pub fn parse_time(text: &str) -> Option<WallTime> {
    let Some((date, rest)) = text.split_once('T') else {
        let (seconds, fraction) = split_fraction(text)?;
        return Some(WallTime::from_secs(seconds.parse().ok()?) + fraction);
    };
    let (clock, zone) = rest.split_at(rest.find(['Z', '+', '-'])?);
    let (clock, fraction) = split_fraction(clock)?;
    let mut parts = date.splitn(3, '-').chain(clock.splitn(3, ':'));
    let year = parts.next()?.parse().ok()?;
    let mut next = || parts.next()?.parse::<u8>().ok();
    let local = WallTime::from_calendar(&CalendarTime {
        year,
        month: next()?,
        day: next()?,
        hour: next()?,
        minute: next()?,
        second: next()?,
    })?;
    let seconds = local
        .as_secs()
        .checked_add_signed(-zone_offset_secs(zone)?)?;
    Some(WallTime::from_secs(seconds) + fraction)
}

fn split_fraction(text: &str) -> Option<(&str, Duration)> {
    let (whole, digits) = text.split_once('.').unwrap_or((text, ""));
    let nanos = format!("{digits:0<9.9}").parse().ok()?;
    Some((whole, Duration::from_nanos(nanos)))
}

fn zone_offset_secs(zone: &str) -> Option<i64> {
    if zone == "Z" {
        return Some(0);
    }
    let (hours, minutes) = zone.strip_prefix(['+', '-'])?.split_once(':')?;
    let hours = i64::from(hours.parse::<u8>().ok()?);
    let minutes = i64::from(minutes.parse::<u8>().ok()?);
    let offset = (hours * 60 + minutes) * 60;
    Some(if zone.starts_with('-') {
        -offset
    } else {
        offset
    })
}
