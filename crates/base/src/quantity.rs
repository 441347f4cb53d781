//! Parses numbers with units, such as `1.5 MiB`, `20ms` or `0x2000`.

use crate::time::Duration;
use crate::unit::Unit;

/// The maximum number of digits after the decimal point.
const DECIMALS_MAX: usize = 6;

/// A parsed number, stored as an exact fraction. It uses the unit of a report column, so that it can be compared with
/// the column's values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Quantity {
    pub numerator: i128,
    pub denominator: u64,
}

/// Unit suffixes, each with its factor as numerator and denominator.
type Suffixes = &'static [(&'static str, u64, u64)];

const BYTES: Suffixes = &[
    ("b", 1, 1),
    ("k", 1 << 10, 1),
    ("kib", 1 << 10, 1),
    ("kb", 1_000, 1),
    ("m", 1 << 20, 1),
    ("mib", 1 << 20, 1),
    ("mb", 1_000_000, 1),
    ("g", 1 << 30, 1),
    ("gib", 1 << 30, 1),
    ("gb", 1_000_000_000, 1),
    ("t", 1 << 40, 1),
    ("tib", 1 << 40, 1),
    ("tb", 1_000_000_000_000, 1),
];
const TIME: Suffixes = &[
    ("ns", 1, 1),
    ("us", 1_000, 1),
    ("ms", 1_000_000, 1),
    ("s", 1_000_000_000, 1),
    ("min", 60_000_000_000, 1),
    ("h", 3_600_000_000_000, 1),
    ("d", 86_400_000_000_000, 1),
];
const FREQUENCY: Suffixes = &[
    ("hz", 1, 1),
    ("khz", 1_000, 1),
    ("mhz", 1_000_000, 1),
    ("ghz", 1_000_000_000, 1),
];
const SHARE: Suffixes = &[("%", 1, 100)];
const PER_SECOND: Suffixes = &[("/s", 1, 1)];

impl Quantity {
    /// Parses a number for a column with the given unit.
    pub fn parse(text: &str, unit: Unit) -> Option<Self> {
        let text = text.trim();
        let (sign, text) = match text.strip_prefix('-') {
            Some(rest) => (-1, rest),
            None => (1, text),
        };

        if let Some(digits) = text.strip_prefix("0x") {
            let number = u64::from_str_radix(digits, 16).ok()?;
            return Some(Self {
                numerator: sign * i128::from(number),
                denominator: 1,
            });
        }

        let is_digit = |character: char| character.is_ascii_digit() || character == '.';
        let end = text.find(|character| !is_digit(character));
        let (number, name) = text.split_at(end.unwrap_or(text.len()));
        let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
        if whole.is_empty() || decimals.len() > DECIMALS_MAX {
            return None;
        }

        let scale = 10u64.pow(decimals.len() as u32);
        let decimals = match decimals {
            "" => 0,
            digits => digits.parse::<u64>().ok()?,
        };
        let mantissa = i128::from(whole.parse::<u64>().ok()?) * i128::from(scale);

        let (factor, divisor) = factor_of(name.trim(), unit)?;
        let numerator = (mantissa + i128::from(decimals)).checked_mul(i128::from(factor))?;
        Some(Self {
            numerator: sign * numerator,
            denominator: scale * divisor,
        })
    }

    /// Returns the integer part, or `None` if the quantity is negative.
    pub fn integer_part(self) -> Option<u64> {
        let divisor = i128::from(self.denominator);
        u64::try_from(self.numerator / divisor.max(1)).ok()
    }
}

/// Parses a size such as `4096`, `32m` or `1.5GiB`, rounded down to whole bytes.
pub fn parse_size(text: &str) -> Option<u64> {
    Quantity::parse(text, Unit::Bytes)?.integer_part()
}

/// Parses a duration with a unit, such as `30s` or `2h`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let number = text.trim_end_matches(|character: char| character.is_ascii_alphabetic());
    // Accept `10m` for ten minutes, as other tools do, although the shell's own unit is `min`.
    let quantity = match &text[number.len()..] {
        "" => None,
        "m" => Quantity::parse(number, Unit::Plain).map(|minutes| Quantity {
            numerator: minutes.numerator * 60_000_000_000,
            ..minutes
        }),
        _ => Quantity::parse(text, Unit::Duration(1)),
    };
    quantity?.integer_part().map(Duration::from_nanos)
}

/// The factor that converts the named unit to the column's base unit, as a fraction.
fn factor_of(name: &str, unit: Unit) -> Option<(u64, u64)> {
    let name = match unit {
        Unit::BytesPerSecond => name.trim_suffix("/s"),
        _ => name,
    };
    if name.is_empty() {
        return Some((1, 1));
    }
    let (names, base) = match unit {
        Unit::Address => return None,
        // A plain count may also be a number of bytes, as in `limits`.
        Unit::Plain | Unit::Bytes | Unit::BytesPerSecond => (BYTES, 1),
        Unit::Instant => (TIME, 1),
        Unit::Duration(nanos) => (TIME, nanos),
        Unit::Hertz => (FREQUENCY, 1),
        Unit::Ratio => (SHARE, 1),
        Unit::PerSecond => (PER_SECOND, 1),
    };
    let mut names = names.iter();
    let (_, factor, divisor) = names.find(|(other, _, _)| other.eq_ignore_ascii_case(name))?;
    Some((*factor, divisor * base))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_a_whole_number_of_bytes() {
        for (text, expected) in [
            ("4096", Some(4096)),
            ("32m", Some(32 << 20)),
            ("32MB", Some(32_000_000)),
            ("0.1K", Some(102)),
            ("-1K", None),
            ("16777216T", None),
        ] {
            assert_eq!(parse_size(text), expected, "{text}");
        }
    }

    #[test]
    fn a_number_is_read_in_the_unit_of_its_column() {
        let cases = [
            ("12", Unit::Plain, Some((12, 1))),
            ("-3", Unit::Plain, Some((-3, 1))),
            ("0x20", Unit::Address, Some((32, 1))),
            ("1MiB", Unit::Bytes, Some((1 << 20, 1))),
            ("1MiB/s", Unit::BytesPerSecond, Some((1 << 20, 1))),
            ("1.5 kib", Unit::Bytes, Some((15 * 1024, 10))),
            ("2ms", Unit::Duration(1_000), Some((2_000_000, 1_000))),
            ("80 %", Unit::Ratio, Some((80, 100))),
            ("2.4GHz", Unit::Hertz, Some((24_000_000_000, 10))),
            ("1MiB", Unit::Address, None),
            ("abc", Unit::Plain, None),
            ("", Unit::Plain, None),
            ("1.2.3", Unit::Plain, None),
            (".", Unit::Plain, None),
            ("99999999999999999999999", Unit::Plain, None),
            ("1.0000001", Unit::Plain, None),
            ("18446744073709551615.000001d", Unit::Duration(1), None),
        ];
        for (text, unit, expected) in cases {
            let expected = expected.map(|(numerator, denominator)| Quantity {
                numerator,
                denominator,
            });
            assert_eq!(Quantity::parse(text, unit), expected, "{text}");
        }
    }
}
