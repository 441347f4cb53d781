//! Alert rules: a measurement, a threshold and a duration.
//!
//! Example: `memory-low memory_free_bytes < 10% of memory_total_bytes for 30s critical`. Settings and the shell use the
//! same syntax. Commas count as spaces, because settings cannot contain spaces.

use super::ALERT_RULE_BYTES_MAX;
use core::iter::Peekable;
use core::str::Split;
use rayos_base::fixed::Text;
use rayos_base::quantity::{Quantity, parse_duration};
use rayos_base::time::Duration;
use rayos_base::unit::Unit;

const NAME_BYTES_MAX: usize = 24;
/// Maximum length of a rule including its name.
pub const ALERT_LINE_BYTES_MAX: usize = NAME_BYTES_MAX + 1 + ALERT_RULE_BYTES_MAX;

pub type RuleLine = Text<ALERT_LINE_BYTES_MAX>;
pub type RuleName = Text<NAME_BYTES_MAX>;
pub type RuleText = Text<ALERT_RULE_BYTES_MAX>;
/// The name of a measurement, or the value of a label.
pub type MeasurementName = Text<48>;

/// Default time that the condition must be false before an alert is resolved.
const DEFAULT_QUIET: Duration = Duration::from_secs(60);

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, serde::Serialize, serde::Deserialize)]
    pub enum Severity {
        Info => "info",
        Warning => "warning",
        Critical => "critical",
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlertRule {
    pub name: RuleName,
    /// The normalised text of the rule, without the name.
    pub text: RuleText,
    pub measurement: MeasurementName,
    /// The label value to match; if empty, the rule applies to each label separately.
    pub label: MeasurementName,
    pub condition: AlertCondition,
    /// How long the condition must be true before the alert fires.
    pub hold: Duration,
    /// How long the condition must be false before the alert is resolved.
    pub quiet: Duration,
    pub severity: Severity,
    /// Time after which an unacknowledged alert becomes critical.
    pub critical_after: Option<Duration>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AlertCondition {
    /// The measurement does not exist.
    Absent,
    Beyond(AlertThreshold),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AlertThreshold {
    pub is_above: bool,
    pub limit: Quantity,
    /// The value that the measurement must return to for the alert to end (hysteresis). Defaults to `limit`.
    pub until: Quantity,
    pub scale: ThresholdScale,
    /// The unit of the limit: bytes, a time, or none.
    pub unit: Unit,
}

/// The form in which a measurement is compared with the limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ThresholdScale {
    Value,
    PerSecond,
    /// As a fraction of another measurement.
    FractionOf(MeasurementName),
}

type Tokens<'a> = Peekable<Split<'a, char>>;

impl AlertRule {
    /// Parses a name followed by a rule.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let text = normalize(text);
        if text.is_truncated() {
            return Err("a rule has at most 160 characters");
        }

        let (name, text) = text.split_once(' ').unwrap_or((&text, ""));
        let mut tokens = text.split(' ').peekable();
        let (measurement, label) = parse_measurement(tokens.next().unwrap_or_default())?;
        let condition = match tokens.next() {
            Some("absent") => AlertCondition::Absent,
            Some(side @ ("<" | ">")) => {
                AlertCondition::Beyond(parse_bound(side == ">", &mut tokens)?)
            }
            _ => return Err("use MEASUREMENT < LIMIT, MEASUREMENT > LIMIT or MEASUREMENT absent"),
        };

        let mut rule = Self {
            name: parse_name(name)?,
            text: Text::truncated(text),
            measurement,
            label,
            condition,
            hold: Duration::ZERO,
            quiet: DEFAULT_QUIET,
            severity: Severity::Warning,
            critical_after: None,
        };
        while let Some(token) = tokens.next() {
            rule.add_clause(token, &mut tokens)?;
        }
        Ok(rule)
    }

    /// Formats the name and the rule as a line that `parse` accepts.
    pub fn to_line(&self) -> RuleLine {
        Text::format(format_args!("{} {}", self.name, self.text))
    }

    fn add_clause(&mut self, token: &str, tokens: &mut Tokens<'_>) -> Result<(), &'static str> {
        match token {
            "for" => self.hold = parse_time(tokens)?,
            "quiet" => self.quiet = parse_time(tokens)?,
            "until" => match &mut self.condition {
                AlertCondition::Beyond(bound) => bound.set_until(tokens)?,
                AlertCondition::Absent => return Err("until needs a limit"),
            },
            "critical" if tokens.next_if_eq(&"after").is_some() => {
                self.critical_after = Some(parse_time(tokens)?);
            }
            _ => {
                let name = token.trim_prefix("severity=");
                let mut all = Severity::ALL.into_iter();
                self.severity = all.find(|severity| severity.name() == name).ok_or(
                    "after the limit, expected for, until, quiet, info, warning, critical or critical after",
                )?;
            }
        }
        Ok(())
    }
}

impl AlertThreshold {
    fn set_until(&mut self, tokens: &mut Tokens<'_>) -> Result<(), &'static str> {
        let (until, kind, unit) = parse_limit(tokens)?;
        let is_same_kind = kind
            == match self.scale {
                ThresholdScale::Value => Kind::Value,
                ThresholdScale::PerSecond => Kind::PerSecond,
                ThresholdScale::FractionOf(_) => Kind::Share,
            };
        let product = |a: Quantity, b: Quantity| a.numerator.saturating_mul(b.denominator.into());
        let scaled_until = product(until, self.limit);
        let scaled_limit = product(self.limit, until);
        let is_on_healthy_side = if self.is_above {
            scaled_until <= scaled_limit
        } else {
            scaled_until >= scaled_limit
        };
        self.until = until;
        if is_same_kind && is_on_healthy_side && unit == self.unit {
            Ok(())
        } else {
            Err("until needs a value in the limit's unit, on the side where the alert ends")
        }
    }
}

/// Separates tokens by single spaces; `<` and `>` are tokens of their own.
fn normalize(text: &str) -> RuleLine {
    let mut normalized = Text::new();
    let tokens = text.split(|character: char| character.is_whitespace() || character == ',');
    for mut token in tokens {
        while !token.is_empty() {
            let end = token.find(['<', '>']).unwrap_or(token.len()).max(1);
            let (part, rest) = token.split_at(end);
            if !normalized.is_empty() {
                normalized.push_truncated(" ");
            }
            normalized.push_truncated(part);
            token = rest;
        }
    }
    normalized
}

fn parse_name(name: &str) -> Result<RuleName, &'static str> {
    let is_name_char =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_name = !name.is_empty() && name.bytes().all(is_name_char);
    let name = RuleName::truncated(name);
    if is_name && !name.is_truncated() {
        Ok(name)
    } else {
        Err("a rule name has up to 24 lower-case letters, digits and hyphens")
    }
}

/// Parses a measurement such as `disk_errors`, or `disk_errors{disk=0}` to select one label.
fn parse_measurement(token: &str) -> Result<(MeasurementName, MeasurementName), &'static str> {
    let (name, label) = match token
        .strip_suffix('}')
        .and_then(|token| token.split_once('{'))
    {
        Some((name, label)) => (name, label.rsplit('=').next().unwrap_or_default()),
        None => (token, ""),
    };
    let is_name_char =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let is_name = !name.is_empty() && name.bytes().all(is_name_char);
    let name = Text::truncated(name);
    let label = Text::truncated(label);
    if is_name && !name.is_truncated() && !label.is_truncated() {
        Ok((name, label))
    } else {
        Err("the first word must be a measurement, such as memory_free_bytes")
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Value,
    PerSecond,
    Share,
}

fn parse_bound(is_above: bool, tokens: &mut Tokens<'_>) -> Result<AlertThreshold, &'static str> {
    let (limit, kind, unit) = parse_limit(tokens)?;
    let scale = match kind {
        Kind::Value => ThresholdScale::Value,
        Kind::PerSecond => ThresholdScale::PerSecond,
        Kind::Share => {
            let of = tokens.next_if_eq(&"of").and_then(|_| tokens.next());
            let of = of.ok_or("a percentage needs a total, as in 10% of MEASUREMENT")?;
            ThresholdScale::FractionOf(parse_measurement(of)?.0)
        }
    };
    Ok(AlertThreshold {
        is_above,
        limit,
        until: limit,
        scale,
        unit,
    })
}

/// Parses a limit such as `5`, `64MiB`, `20ms`, `10/s`, `1MiB/s` or `10%`.
fn parse_limit(tokens: &mut Tokens<'_>) -> Result<(Quantity, Kind, Unit), &'static str> {
    let token = tokens.next().unwrap_or_default();
    let (number, kind, unit) = match token.strip_suffix("/s") {
        Some(number) => (number, Kind::PerSecond, Unit::Plain),
        None if token.ends_with('%') => (token, Kind::Share, Unit::Ratio),
        None => (token, Kind::Value, Unit::Plain),
    };
    let has_unit = number.ends_with(|character: char| character.is_ascii_alphabetic());
    let named = if has_unit { Unit::Bytes } else { unit };
    let quantity = Quantity::parse(number, unit).map(|quantity| (quantity, named));
    let as_time = || {
        Some((
            Quantity::parse(number, Unit::Duration(1))?,
            Unit::Duration(1),
        ))
    };
    let quantity = quantity.or_else(as_time);
    let quantity = quantity.filter(|(quantity, _)| quantity.numerator >= 0);
    let reason = "a limit is a number, such as 5, 64MiB, 20ms, 10/s or 10% of MEASUREMENT";
    let (quantity, unit) = quantity.ok_or(reason)?;
    Ok((quantity, kind, unit))
}

fn parse_time(tokens: &mut Tokens<'_>) -> Result<Duration, &'static str> {
    let time = tokens.next().and_then(parse_duration);
    time.ok_or("a time is a number with a unit, such as 30s, 10m or 1h")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(text: &str) -> AlertThreshold {
        match AlertRule::parse(text).unwrap().condition {
            AlertCondition::Beyond(bound) => bound,
            AlertCondition::Absent => panic!("{text}"),
        }
    }

    #[test]
    fn parses_all_clauses() {
        let rule = "low memory_free_bytes < 10% of memory_total_bytes for 30s until 20% critical";
        let rule = AlertRule::parse(rule).unwrap();
        assert_eq!(rule.name.as_str(), "low");
        assert_eq!(rule.measurement.as_str(), "memory_free_bytes");
        assert_eq!(rule.hold, Duration::from_secs(30));
        assert_eq!(rule.severity, Severity::Critical);
        let rule =
            AlertRule::parse("a disk_errors{disk=0}>0/s warning critical after 10m quiet 5m");
        let rule = rule.unwrap();
        assert_eq!(rule.label.as_str(), "0");
        assert_eq!(rule.severity, Severity::Warning);
        assert_eq!(rule.critical_after, Some(Duration::from_secs(600)));
        assert_eq!(rule.quiet, Duration::from_secs(300));
        assert!(AlertRule::parse("a raft_leader absent for 1m").is_ok());
    }

    #[test]
    fn commas_are_equivalent_to_spaces() {
        let typed = AlertRule::parse("slow  disk_latency > 20ms for 1m severity=info").unwrap();
        let set = AlertRule::parse("slow,disk_latency>20ms,for,1m,severity=info").unwrap();
        assert_eq!(typed, set);
        assert_eq!(
            set.text.as_str(),
            "disk_latency > 20ms for 1m severity=info"
        );
        assert_eq!(AlertRule::parse(&set.to_line()), Ok(set));
    }

    #[test]
    fn limits_have_units() {
        for (text, numerator, scale) in [
            ("a b > 64MiB", 64 << 20, ThresholdScale::Value),
            ("a b > 20ms", 20_000_000, ThresholdScale::Value),
            ("a b > 1KiB/s", 1024, ThresholdScale::PerSecond),
            (
                "a b > 10% of c",
                10,
                ThresholdScale::FractionOf(Text::truncated("c")),
            ),
        ] {
            let bound = bound(text);
            assert_eq!((bound.limit.numerator, bound.scale), (numerator, scale));
        }
    }

    #[test]
    fn rejects_invalid_rules() {
        let long = std::format!("a b > 1 {}", "for 1s ".repeat(40));
        for text in [
            "",
            "a",
            "a b",
            "a b 5",
            "a b >",
            "a b > x",
            "a b > -1",
            "a b > 10%",
            "a b > 10% of",
            "A b > 1",
            "a B > 1",
            "a b > 1 for",
            "a b > 1 for 5",
            "a b > 1 loud",
            "a b > 5 until 6",
            "a b < 5 until 4",
            "a b > 5 until 4/s",
            "a b absent until 4",
            "a b{x > 1",
            "a-name-that-is-longer-than-24 b > 1",
            &long,
        ] {
            assert!(AlertRule::parse(text).is_err(), "{text}");
        }
    }
}
