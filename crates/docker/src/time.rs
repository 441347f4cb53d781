//! Times as Docker writes and reads them: RFC 3339, and Unix timestamps.

use alloc::format;
use alloc::string::String;
use rayos_base::time::Duration;
use rayos_base::wall_time::{CalendarTime, WallTime};

/// Formats a time with all nine digits of its fraction. `None` is Go's zero time.
pub fn rfc3339(time: Option<WallTime>) -> String {
    let Some(time) = time else {
        return "0001-01-01T00:00:00Z".into();
    };
    let nanos = time.as_nanos() % 1_000_000_000;
    format!("{}.{nanos:09}Z", time.text().trim_end_matches('Z'))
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
