//! Units of measurement, their formatting, and target ratios.

use serde_json::Value;

/// The unit of a comparison's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Seconds.
    Time,
    Bytes,
    BytesPerSecond,
    /// A rate per second. The string names what is counted.
    PerSecond(&'static str),
    /// Instructions per unit of work. The string names the unit.
    InstructionsPer(&'static str),
    /// A cost that may be a fraction. The strings name what is counted, and the unit of work.
    CountPer(&'static str, &'static str),
}

impl Unit {
    /// Formats a value for display.
    pub fn format(self, value: f64) -> String {
        match self {
            Unit::Time if value < 0.01 => format!("{:.0}us", value * 1e6),
            Unit::Time => format!("{:.1}ms", value * 1000.0),
            Unit::Bytes => format!("{:.0}KiB", value / 1024.0),
            Unit::BytesPerSecond => format!("{:.1}MB/s", value / 1e6),
            Unit::PerSecond(what) => format!("{value:.0} {what}/s"),
            Unit::InstructionsPer(what) => format!("{value:.0} a {what}"),
            Unit::CountPer(what, work) => format!("{value:.1} {what} per {work}"),
        }
    }

    /// Unit suffix for JSON keys.
    pub fn key_suffix(self) -> &'static str {
        match self {
            Unit::Time => "_us",
            Unit::Bytes => "_bytes",
            Unit::BytesPerSecond => "_bytes_per_s",
            Unit::PerSecond(_) => "_per_s",
            Unit::InstructionsPer(_) => "_instructions",
            Unit::CountPer(..) => "_count",
        }
    }

    pub fn as_json(self, value: f64) -> Value {
        let whole = match self {
            Unit::CountPer(..) => return value.into(),
            Unit::Time => value * 1e6,
            Unit::Bytes | Unit::BytesPerSecond | Unit::PerSecond(_) | Unit::InstructionsPer(_) => {
                value
            }
        };
        // Measured values are far below `u64::MAX`, and the cast saturates.
        Value::from(whole.round() as u64)
    }
}

/// Target for the ratio of our result to the peer's.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum RatioTarget {
    /// An upper bound, used for times.
    AtMost(f64),
    /// A lower bound, used for rates.
    AtLeast(f64),
    /// There is no target, and the ratio is shown only for information.
    Nothing,
}

impl RatioTarget {
    pub fn verdict(self, ratio: f64) -> String {
        let (text, is_met) = match self {
            RatioTarget::AtMost(bound) => (format!("at most {bound}"), ratio <= bound),
            RatioTarget::AtLeast(bound) => (format!("at least {bound}"), ratio >= bound),
            RatioTarget::Nothing => return String::new(),
        };
        format!("{text} ({})", if is_met { "met" } else { "missed" })
    }

    /// The JSON key and value.
    pub fn as_json(self) -> Option<(&'static str, f64)> {
        match self {
            RatioTarget::AtMost(bound) => Some(("ratio_max", bound)),
            RatioTarget::AtLeast(bound) => Some(("ratio_min", bound)),
            RatioTarget::Nothing => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_an_upper_or_a_lower_bound() {
        assert_eq!(RatioTarget::AtMost(0.25).verdict(0.2), "at most 0.25 (met)");
        assert_eq!(
            RatioTarget::AtMost(0.25).verdict(0.3),
            "at most 0.25 (missed)"
        );
        assert_eq!(RatioTarget::AtLeast(1.0).verdict(1.5), "at least 1 (met)");
        assert_eq!(
            RatioTarget::AtLeast(1.0).verdict(0.5),
            "at least 1 (missed)"
        );
    }

    #[test]
    fn values_are_written_in_units_that_people_read() {
        assert_eq!(Unit::Time.format(0.1302), "130.2ms");
        assert_eq!(Unit::Time.format(0.000_21), "210us");
        assert_eq!(Unit::BytesPerSecond.format(123_456_789.0), "123.5MB/s");
        assert_eq!(
            Unit::PerSecond("packets").format(12345.6),
            "12346 packets/s"
        );
        assert_eq!(Unit::Time.as_json(0.1302), 130_200);
    }
}
