//! Numbers as Redis reads and writes them.

use crate::error::RedisError;
use core::fmt;

/// Parses an integer in canonical form: no plus, no leading zeros, no spaces.
pub(crate) fn integer(bytes: &[u8]) -> Result<i64, RedisError> {
    let digits = bytes.trim_prefix(b"-");
    let is_canonical = match digits {
        [b'0'] => digits.len() == bytes.len(),
        // Check the length first, because the input may be a stored string of any size.
        [first, ..] => digits.len() < 20 && (b'1'..=b'9').contains(first),
        [] => false,
    };
    let text = is_canonical
        .then(|| core::str::from_utf8(bytes).ok())
        .flatten();
    text.and_then(|text| text.parse().ok())
        .ok_or(RedisError::NotInteger)
}

pub(crate) fn float(bytes: &[u8]) -> Result<f64, RedisError> {
    core::str::from_utf8(bytes)
        .ok()
        .and_then(|text| text.parse().ok())
        .filter(|number: &f64| !number.is_nan())
        .ok_or(RedisError::NotFloat)
}

/// Formats a float as the shortest text that round-trips.
pub(crate) struct ShortestFloat(pub f64);

impl fmt::Display for ShortestFloat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.0;
        let size = number.abs();
        if number == 0.0 {
            f.write_str(if number.is_sign_negative() { "-0" } else { "0" })
        } else if size < 1e-6 {
            write!(f, "{number:e}")
        } else if (1e21..f64::INFINITY).contains(&size) {
            // Unlike Redis, Rust does not write a plus sign before a positive exponent.
            let text = rayos_base::fixed::Text::<32>::format(format_args!("{number:e}"));
            let (digits, exponent) = text.as_str().split_once('e').unwrap_or_default();
            write!(f, "{digits}e+{exponent}")
        } else {
            write!(f, "{number}")
        }
    }
}

/// Converts inclusive indexes into a range within `length`. Negative indexes count from the end.
pub(crate) fn span(first: i64, last: i64, length: usize) -> core::ops::Range<usize> {
    let resolve = |index: i64| match index {
        0.. => index,
        _ => index.saturating_add(length as i64),
    };
    let start = resolve(first).max(0) as usize;
    let end = resolve(last).saturating_add(1).clamp(0, length as i64) as usize;
    if start < end { start..end } else { 0..0 }
}
