//! The units of numbers in reports, derived from their keys.

/// The unit of a number, given by the suffix of its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    Plain,
    Bytes,
    /// A point in time, in nanoseconds since boot.
    Instant,
    /// A duration, with the number of nanoseconds per unit.
    Duration(u64),
    Hertz,
    PerSecond,
    BytesPerSecond,
    Ratio,
    /// Shown in base 16.
    Address,
}

pub const UNIT_SUFFIXES: &[(&str, Unit)] = &[
    ("_bytes", Unit::Bytes),
    ("_per_s", Unit::PerSecond),
    ("_ns", Unit::Duration(1)),
    ("_us", Unit::Duration(1_000)),
    ("_ms", Unit::Duration(1_000_000)),
    ("_hz", Unit::Hertz),
    ("_ratio", Unit::Ratio),
    ("_address", Unit::Address),
];

impl Unit {
    pub fn of_key(key: &str) -> Self {
        if key == "at_ns" || key.ends_with("_at_ns") {
            return Self::Instant;
        }
        if key.ends_with("bytes_per_s") {
            return Self::BytesPerSecond;
        }
        let suffix = UNIT_SUFFIXES
            .iter()
            .find(|(suffix, _)| key.ends_with(suffix));
        suffix.map_or(Self::Plain, |(_, unit)| *unit)
    }
}
