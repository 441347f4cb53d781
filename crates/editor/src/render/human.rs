//! Human-readable values; the key's suffix determines the unit.

use core::fmt::{self, Display, Write};
use rayos_base::report::Value;
use rayos_base::time::{Duration, Instant};
use rayos_base::unit::{SUFFIXES, Unit};

/// Headings for poorly named keys that must stay unchanged in JSON.
const HEADINGS: &[(&str, &str)] = &[
    ("acts_in_ns", "next_action_in"),
    ("anchors_that_fit", "anchors_verified"),
    ("anchors_that_left", "anchors_expired"),
    ("at_once", "per_sample"),
    ("average_ns", "avg"),
    ("because", "reason"),
    ("begun", "created"),
    ("body_bytes_per_s", "speed"),
    ("broken_off", "aborted_by_client"),
    ("demand", "description"),
    ("deviation_ns", "mdev"),
    ("ended_with_it", "also_revoked"),
    ("ends_in_ns", "expires_in"),
    ("entries_behind", "entries_not_anchored"),
    ("fits", "log_matches_pcrs"),
    ("fitting", "matching"),
    ("for_a_time", "temporary"),
    ("forgotten", "dropped"),
    ("highest_bytes_per_s", "highest"),
    ("holds_now", "contents"),
    ("is_allowed", "allowed"),
    ("last_lie", "last_error"),
    ("left_without_one", "dropped_unanchored"),
    ("lies", "protocol_errors"),
    ("lock_outs_refused", "lockouts_refused"),
    ("longest_ns", "max"),
    ("lowest_bytes_per_s", "lowest"),
    ("mtu_bytes", "mtu"),
    ("now_bytes_per_s", "now"),
    ("of_foreign_pages", "cross-origin"),
    ("on_its_way", "pending"),
    ("pushed_out", "evicted"),
    ("pushed_out_for_tenant", "evicted_for_tenant"),
    ("records_that_made_room", "records_dropped"),
    ("refused_for_room", "dropped_(table_full)"),
    ("rejected_without_a_word", "rejected,_no_reply_(rate_limit)"),
    ("says", "result"),
    ("shortest_ns", "min"),
    ("shut_out", "rate_limited"),
    ("still_kept", "in_memory"),
    ("value_bytes_per_s", "value"),
    ("with_findings", "failed"),
];

/// The key's entry in `HEADINGS`, or else the key without its unit suffix.
pub(crate) fn name_of_key(key: &str) -> &str {
    if let Some((_, heading)) = HEADINGS.iter().find(|(shipped, _)| *shipped == key) {
        return heading;
    }
    let name = SUFFIXES
        .iter()
        .find_map(|(suffix, _)| key.strip_suffix(suffix));
    name.filter(|name| !name.is_empty()).unwrap_or(key)
}

/// Displays a key as a heading: no unit, and spaces for underscores.
pub(crate) struct Heading<'a>(pub &'a str);

impl fmt::Display for Heading<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in name_of_key(self.0).chars() {
            f.write_char(if character == '_' { ' ' } else { character })?;
        }
        Ok(())
    }
}

/// Displays a value in human-readable form.
pub struct HumanValue<'a> {
    pub unit: Unit,
    pub value: Value<'a>,
}

impl fmt::Display for HumanValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.value {
            Value::Unknown | Value::Ratio { to: 0, .. } => f.write_str("unknown"),
            Value::Bool(true) => f.write_str("yes"),
            Value::Bool(false) => f.write_str("no"),
            Value::Count(count) => fmt_number(count, self.unit, f),
            Value::Signed(number) => {
                f.write_str(if number < 0 { "-" } else { "" })?;
                fmt_number(number.unsigned_abs(), self.unit, f)
            }
            Value::Ratio { of, to } if self.unit == Unit::Ratio => fmt_percent(of, to, f),
            // Some durations are fractions of a nanosecond.
            Value::Ratio { of, to } if self.unit == Unit::Duration(1) => {
                fmt_tenths(u128::from(of), u128::from(to), f)?;
                f.write_str(" ns")
            }
            Value::Ratio { of, to } => fmt_tenths(u128::from(of), u128::from(to), f),
            Value::Text(text) => Escaped(text).fmt(f),
            Value::Format(text) => f.write_fmt(text),
            Value::Line(line) => line.fmt(f),
        }
    }
}

fn fmt_number(number: u64, unit: Unit, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match unit {
        Unit::Plain => write!(f, "{number}"),
        Unit::Bytes => fmt_bytes(number, f),
        Unit::Instant => write!(f, "{} s", Instant::from_nanos(number)),
        Unit::Duration(nanos) => Duration::from_nanos(number.saturating_mul(nanos)).fmt(f),
        Unit::Hertz => fmt_hertz(number, f),
        Unit::PerSecond => write!(f, "{number} /s"),
        Unit::BytesPerSecond => {
            fmt_bytes(number, f)?;
            f.write_str("/s")
        }
        Unit::Ratio => fmt_percent(number, 1, f),
        Unit::Address => write!(f, "{number:#x}"),
    }
}

fn fmt_bytes(bytes: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    const NAMES: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return write!(f, "{bytes} B");
    }
    // Use the next unit if rounding reaches 1024: 1023.96 KiB is shown as 1.0 MiB.
    let is_rounded_up = |power: u32| u128::from(bytes) * 20 >= 20479 << (10 * power);
    let mut power = bytes.ilog2() / 10;
    if is_rounded_up(power) && (power as usize) < NAMES.len() {
        power += 1;
    }
    fmt_tenths(u128::from(bytes), 1 << (10 * power), f)?;
    write!(f, " {}", NAMES[power as usize - 1])
}

fn fmt_hertz(hertz: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let (divisor, name) = match hertz {
        0..1_000 => return write!(f, "{hertz} Hz"),
        1_000..1_000_000 => (1_000, "kHz"),
        1_000_000..1_000_000_000 => (1_000_000, "MHz"),
        _ => (1_000_000_000, "GHz"),
    };
    let hundredths = hertz / (divisor / 100);
    write!(f, "{}.{:02} {name}", hundredths / 100, hundredths % 100)
}

fn fmt_percent(of: u64, to: u64, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    fmt_tenths(u128::from(of) * 100, u128::from(to), f)?;
    f.write_str(" %")
}

/// One digit after the point, rounded.
fn fmt_tenths(of: u128, to: u128, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let tenths = (of * 10 + to / 2) / to;
    write!(f, "{}.{}", tenths / 10, tenths % 10)
}

/// Displays text with control characters escaped, so that none reaches a terminal.
pub struct Escaped<'a>(pub &'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0;
        while let Some(at) = rest.find(char::is_control) {
            f.write_str(&rest[..at])?;
            let mut characters = rest[at..].chars();
            if let Some(control) = characters.next() {
                write!(f, "{}", control.escape_default())?;
            }
            rest = characters.as_str();
        }
        f.write_str(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn human(key: &str, value: Value<'_>) -> std::string::String {
        let unit = Unit::of_key(key);
        std::format!("{}", HumanValue { unit, value })
    }

    #[test]
    fn the_suffix_of_the_key_decides_how_a_number_reads() {
        let cases = [
            ("total_bytes", 0, "0 B"),
            ("total_bytes", 1023, "1023 B"),
            ("total_bytes", 133_169_152, "127.0 MiB"),
            ("total_bytes", 1_048_575, "1.0 MiB"),
            ("total_bytes", u64::MAX, "16.0 EiB"),
            ("longest_ns", 1_500, "1.5 us"),
            ("wait_us", 2_500, "2.5 ms"),
            ("wait_ms", 1_500, "1.5 s"),
            ("at_ns", 1_234_567_890, "1.234567 s"),
            ("clock_hz", 2_450_000_000, "2.45 GHz"),
            ("clock_hz", 999, "999 Hz"),
            ("packets_per_s", 12, "12 /s"),
            ("body_bytes_per_s", 3 << 20, "3.0 MiB/s"),
            ("mtu_bytes", 1500, "1500"),
            ("start_address", 0x20_0000, "0x200000"),
            ("used", 7, "7"),
        ];
        for (key, count, expected) in cases {
            assert_eq!(human(key, Value::Count(count)), expected, "{key}");
        }
    }

    #[test]
    fn a_share_is_a_percentage_and_unknown_is_never_zero() {
        assert_eq!(human("used_ratio", Value::Ratio { of: 1, to: 8 }), "12.5 %");
        assert_eq!(human("used_ratio", Value::Ratio { of: 2, to: 3 }), "66.7 %");
        assert_eq!(
            human("used_ratio", Value::Ratio { of: 0, to: 0 }),
            "unknown"
        );
        assert_eq!(human("used_bytes", Value::Unknown), "unknown");
        assert_eq!(human("delta_bytes", Value::Signed(-2048)), "-2.0 KiB");
        assert_eq!(human("is_on", Value::Bool(true)), "yes");
    }

    #[test]
    fn control_characters_do_not_reach_a_terminal() {
        assert_eq!(
            human("x", Value::Text("a\x03\u{9b}\nb")),
            "a\\u{3}\\u{9b}\\nb"
        );
    }

    #[test]
    fn the_page_has_the_same_headings() {
        let page = include_str!("../../../kernel/src/api/page/reports.js");
        for (key, heading) in HEADINGS {
            let entry = std::format!("{key}: \"{}\",", heading.replace('_', " "));
            assert!(page.contains(&entry), "{entry}");
        }
    }

    #[test]
    fn a_heading_has_no_unit_and_no_underscores() {
        assert_eq!(std::format!("{}", Heading("heap_used_bytes")), "heap used");
        assert_eq!(std::format!("{}", Heading("packets_per_s")), "packets");
        assert_eq!(std::format!("{}", Heading("last_lie")), "last error");
    }
}
