//! A value in a report: exact, or explicitly unknown.

use crate::time::{Duration, Instant};
use core::cmp::Ordering;
use core::fmt;

/// A value that a command handler produces and a front end displays.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    /// The value was not measured in this boot. It is never shown as 0.
    Unknown,
    Bool(bool),
    Count(u64),
    Signed(i64),
    /// An exact fraction; unknown if `to` is 0.
    Ratio {
        of: u64,
        to: u64,
    },
    Text(&'a str),
    /// Text that is written straight into the report's memory.
    Format(fmt::Arguments<'a>),
    /// A line that is formatted when it is sent.
    Line(Line<'a>),
}

/// Lines formatted on demand, for output that may exceed a report's memory.
pub trait LazyLines {
    fn count(&self) -> usize;
    /// Writes a line without its terminator. May be called repeatedly for the same line.
    fn write(&self, index: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result;
}

/// One line of a `LazyLines`.
#[derive(Clone, Copy)]
pub struct Line<'a> {
    pub lines: &'a dyn LazyLines,
    pub index: usize,
}

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines.write(self.index, f)
    }
}

impl Value<'_> {
    pub const fn is_number(&self) -> bool {
        matches!(self, Self::Count(_) | Self::Signed(_) | Self::Ratio { .. })
    }

    /// A total order: numbers by value, then booleans, then text, then unknown values.
    ///
    /// `Format` is not compared: a report stores it as `Text`.
    pub fn total_cmp(&self, other: &Self) -> Ordering {
        match (self.fraction(), other.fraction()) {
            (Some(left), Some(right)) => compare_fractions(left, right),
            _ => match (self, other) {
                (Self::Bool(left), Self::Bool(right)) => left.cmp(right),
                (Self::Text(left), Self::Text(right)) => left.cmp(right),
                _ => self.rank().cmp(&other.rank()),
            },
        }
    }

    /// Compares a number with `numerator / denominator`; `None` for other values.
    pub fn cmp_ratio(&self, numerator: i128, denominator: u64) -> Option<Ordering> {
        let limit = i128::from(u64::MAX);
        let other = (numerator.clamp(-limit, limit), denominator.max(1));
        Some(compare_fractions(self.fraction()?, other))
    }

    /// Returns the numerator and denominator if the value is a number.
    fn fraction(&self) -> Option<(i128, u64)> {
        match *self {
            Self::Count(count) => Some((i128::from(count), 1)),
            Self::Signed(number) => Some((i128::from(number), 1)),
            Self::Ratio { of, to } if to > 0 => Some((i128::from(of), to)),
            _ => None,
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Self::Count(_) | Self::Signed(_) => 0,
            Self::Ratio { to, .. } if *to > 0 => 0,
            Self::Bool(_) => 1,
            Self::Text(_) | Self::Format(_) | Self::Line(_) => 2,
            Self::Unknown | Self::Ratio { .. } => 3,
        }
    }
}

/// Compares two fractions by cross-multiplying. Both denominators must be positive.
fn compare_fractions(left: (i128, u64), right: (i128, u64)) -> Ordering {
    let (left, left_denominator) = left;
    let (right, right_denominator) = right;
    match (u128::try_from(left), u128::try_from(right)) {
        // The factors have 64 bits, so their products fit in 128.
        (Ok(left), Ok(right)) => {
            (left * u128::from(right_denominator)).cmp(&(right * u128::from(left_denominator)))
        }
        (Err(_), Err(_)) => {
            (left * i128::from(right_denominator)).cmp(&(right * i128::from(left_denominator)))
        }
        _ => left.cmp(&right),
    }
}

impl From<bool> for Value<'_> {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<u64> for Value<'_> {
    fn from(value: u64) -> Self {
        Self::Count(value)
    }
}

impl From<u32> for Value<'_> {
    fn from(value: u32) -> Self {
        Self::Count(u64::from(value))
    }
}

impl From<u8> for Value<'_> {
    fn from(value: u8) -> Self {
        Self::Count(u64::from(value))
    }
}

impl From<usize> for Value<'_> {
    fn from(value: usize) -> Self {
        Self::Count(value as u64)
    }
}

impl From<Instant> for Value<'_> {
    /// Converts the instant to nanoseconds. Use it with a key that ends in `_ns`.
    fn from(value: Instant) -> Self {
        Self::Count(value.as_nanos())
    }
}

impl From<Duration> for Value<'_> {
    /// Converts the duration to nanoseconds. Use it with a key that ends in `_ns`.
    fn from(value: Duration) -> Self {
        Self::Count(value.as_nanos())
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(value: &'a str) -> Self {
        Self::Text(value)
    }
}

impl<'a> From<fmt::Arguments<'a>> for Value<'a> {
    fn from(value: fmt::Arguments<'a>) -> Self {
        Self::Format(value)
    }
}

impl<'a, T: Into<Value<'a>>> From<Option<T>> for Value<'a> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Unknown, Into::into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_ordered_by_size_whatever_their_kind() {
        let ratio = |of, to| Value::Ratio { of, to };
        let cases = [
            (Value::Count(2), Value::Count(10), Ordering::Less),
            (Value::Signed(-1), Value::Count(0), Ordering::Less),
            (ratio(1, 3), ratio(2, 6), Ordering::Equal),
            (ratio(u64::MAX, 1), Value::Count(u64::MAX), Ordering::Equal),
            (
                ratio(u64::MAX, u64::MAX - 1),
                ratio(u64::MAX - 1, u64::MAX),
                Ordering::Greater,
            ),
            (Value::Unknown, Value::Text("z"), Ordering::Greater),
            (ratio(1, 0), Value::Count(9), Ordering::Greater),
        ];
        for (left, right, expected) in cases {
            assert_eq!(left.total_cmp(&right), expected);
            assert_eq!(right.total_cmp(&left), expected.reverse());
        }
    }
}
