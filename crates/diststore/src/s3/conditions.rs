//! Conditional requests (RFC 9110, 13).

use super::exchange::S3Request;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::objects::ObjectRecord;
use rayos_base::wall_time::{CalendarTime, WallTime};

/// Parses a date such as `Sun, 06 Nov 1994 08:49:37 GMT`.
pub fn parse_http_date(text: &str) -> Option<u64> {
    const MONTHS: &str = "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec";
    let mut words = text.split([' ', ':']).skip(1);
    let mut next = || words.next();
    let day = next()?.parse().ok()?;
    let month = next()?;
    let calendar = CalendarTime {
        day,
        month: MONTHS.split(' ').position(|it| it == month)? as u8 + 1,
        // `WallTime` overflows in the 26th century.
        year: next()?.parse::<u16>().ok()?.min(2496),
        hour: next()?.parse().ok()?,
        minute: next()?.parse().ok()?,
        second: next()?.parse().ok()?,
    };
    let time = WallTime::from_calendar(&calendar)?;
    matches!(next()?, "GMT" | "UTC" | "+0000" | "-0000").then_some(time.as_secs())
}

/// Whether a list such as that of `If-Match` has this ETag.
pub fn lists_etag(list: &str, etag: &str) -> bool {
    let mut named = list.split(',').map(|it| it.trim().trim_matches('"'));
    named.any(|it| it == "*" || it == etag)
}

pub(super) fn require(is_met: bool) -> ObjectStoreResult<()> {
    is_met.ok_or(ObjectStoreError::PreconditionFailed)
}

/// Checks `If-Match` and `If-Unmodified-Since`, and returns whether `If-None-Match` and `If-Modified-Since` hold. The
/// names of the headers start with `prefix`. An ETag takes precedence over a date, and an invalid date is ignored.
pub(super) fn check_read(
    request: &S3Request,
    prefix: &str,
    object: &ObjectRecord,
) -> ObjectStoreResult<bool> {
    let header = |name: &str| request.header(&[prefix, name].concat());
    let is_unchanged = |etags: &str, date: &str| match header(etags) {
        Some(list) => Some(lists_etag(list, &object.etag)),
        None => Some(object.modified_secs <= parse_http_date(header(date)?)?),
    };
    require(is_unchanged("if-match", "if-unmodified-since") != Some(false))?;
    Ok(is_unchanged("if-none-match", "if-modified-since") != Some(true))
}

/// Checks the conditions of a request that creates or replaces an object.
pub(super) fn check_write(
    request: &S3Request,
    object: Option<&ObjectRecord>,
) -> ObjectStoreResult<()> {
    match object {
        Some(object) => {
            let is_changed = check_read(request, "", object)?;
            // `If-Modified-Since` applies only to reads.
            require(is_changed || request.header("if-none-match").is_none())
        }
        None if request.header("if-match").is_some() => Err(ObjectStoreError::NoObject),
        None => Ok(()),
    }
}

/// Whether an object has the size and the time that a deletion names.
pub(super) fn has_size_and_time(
    object: &ObjectRecord,
    size: Option<&str>,
    time: Option<&str>,
) -> bool {
    size.is_none_or(|it| it.parse() == Ok(object.size_bytes()))
        && time.is_none_or(|it| parse_http_date(it) == Some(object.modified_secs))
}

/// Whether `Range` applies, according to `If-Range`.
pub(super) fn is_range_current(request: &S3Request, object: &ObjectRecord) -> bool {
    request.header("if-range").is_none_or(|it| {
        lists_etag(it, &object.etag) || parse_http_date(it) == Some(object.modified_secs)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn an_etag_takes_precedence_over_a_date() {
        let object = ObjectRecord {
            etag: "tag".into(),
            modified_secs: 784_111_777,
            ..ObjectRecord::default()
        };
        let failed = Err(ObjectStoreError::PreconditionFailed);
        for (etags, date, second, expected) in [
            ("Other: x", "If-Modified-Since", "36", Ok(true)),
            ("Other: x", "If-Modified-Since", "37", Ok(false)),
            ("Other: x", "If-Modified-Since", "99", Ok(true)),
            ("Other: x", "If-Unmodified-Since", "36", failed),
            ("Other: x", "If-Unmodified-Since", "37", Ok(true)),
            ("If-Match: \"tag\"", "If-Unmodified-Since", "36", Ok(true)),
            ("If-Match: \"old\"", "If-Unmodified-Since", "37", failed),
            (
                "If-None-Match: a, tag",
                "If-Modified-Since",
                "36",
                Ok(false),
            ),
            ("If-None-Match: old", "If-Modified-Since", "37", Ok(true)),
        ] {
            let head = format!(
                "GET /a/b HTTP/1.1\r\n{etags}\r\n{date}: Sun, 06 Nov 1994 08:49:{second} GMT\r\n\r\n"
            );
            let request = S3Request::parse(head.as_bytes()).unwrap();
            assert_eq!(check_read(&request, "", &object), expected, "{head}");
        }
    }
}
