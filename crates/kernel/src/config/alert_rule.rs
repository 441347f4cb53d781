//! A rule for alerts: which measurement, beyond what, and for how long.
//!
//! `memory-low memory_free_bytes < 10% of memory_total_bytes for 30s critical` is one. Settings
//! and the shell write it alike; a comma is as good as a blank, for settings have none.

use core::iter::Peekable;
use core::str::Split;
use rayos_base::fixed::Text;
use rayos_base::limits::ALERT_RULE_BYTES_MAX;
use rayos_base::quantity::{Quantity, parse_span};
use rayos_base::time::Duration;
use rayos_base::unit::Unit;

const NAME_BYTES_MAX: usize = 24;
/// A rule behind its name.
pub const ALERT_LINE_BYTES_MAX: usize = NAME_BYTES_MAX + 1 + ALERT_RULE_BYTES_MAX;

pub type RuleLine = Text<ALERT_LINE_BYTES_MAX>;
pub type RuleName = Text<NAME_BYTES_MAX>;
pub type RuleText = Text<ALERT_RULE_BYTES_MAX>;
/// The name of a measurement, or the value of a label.
pub type MeasuredName = Text<48>;

/// How long a measurement has to be fine before its alert is over, unless the rule says more.
const QUIET: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    Info,
    Warning,
    Critical,
}

impl Severity {
    pub const ALL: [Self; 3] = [Self::Info, Self::Warning, Self::Critical];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    pub name: RuleName,
    /// All of it in its usual form, behind the name.
    pub text: RuleText,
    pub measured: MeasuredName,
    /// The value of a label; empty when the rule is for each label by itself.
    pub label: MeasuredName,
    pub condition: Condition,
    /// How long the condition has to hold.
    pub hold: Duration,
    /// How long it must not hold before the alert is over.
    pub quiet: Duration,
    pub severity: Severity,
    /// An alert that nobody has acknowledged for so long becomes critical.
    pub critical_after: Option<Duration>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    /// Nobody measures it.
    Absent,
    Beyond(Bound),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bound {
    pub is_above: bool,
    pub limit: Quantity,
    /// Where the alert may end; on the other side of the limit, or the limit itself.
    pub until: Quantity,
    pub scale: Scale,
    /// That of the limit: bytes, a time, or none.
    pub unit: Unit,
}

/// What of a measurement is compared.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Scale {
    Value,
    PerSecond,
    /// Its share of another measurement.
    Of(MeasuredName),
}

type Words<'a> = Peekable<Split<'a, char>>;

impl Rule {
    /// Reads a name and the rule behind it.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let text = tidy(text);
        if text.is_cut() {
            return Err("a rule has at most 160 characters");
        }
        let (name, text) = text.split_once(' ').unwrap_or((&text, ""));
        let mut words = text.split(' ').peekable();
        let (measured, label) = parse_measured(words.next().unwrap_or_default())?;
        let condition = match words.next() {
            Some("absent") => Condition::Absent,
            Some(side @ ("<" | ">")) => Condition::Beyond(parse_bound(side == ">", &mut words)?),
            _ => return Err("use MEASUREMENT < LIMIT, MEASUREMENT > LIMIT or MEASUREMENT absent"),
        };
        let mut rule = Self {
            name: parse_name(name)?,
            text: Text::cut_from(text),
            measured,
            label,
            condition,
            hold: Duration::ZERO,
            quiet: QUIET,
            severity: Severity::Warning,
            critical_after: None,
        };
        while let Some(word) = words.next() {
            rule.add_clause(word, &mut words)?;
        }
        Ok(rule)
    }

    /// The name and the rule, as `parse` reads them.
    pub fn line(&self) -> RuleLine {
        Text::format(format_args!("{} {}", self.name, self.text))
    }

    fn add_clause(&mut self, word: &str, words: &mut Words<'_>) -> Result<(), &'static str> {
        match word {
            "for" => self.hold = parse_time(words)?,
            "quiet" => self.quiet = parse_time(words)?,
            "until" => match &mut self.condition {
                Condition::Beyond(bound) => bound.set_until(words)?,
                Condition::Absent => return Err("until needs a limit"),
            },
            "critical" if words.next_if_eq(&"after").is_some() => {
                self.critical_after = Some(parse_time(words)?);
            }
            _ => {
                let name = word.strip_prefix("severity=").unwrap_or(word);
                let mut all = Severity::ALL.into_iter();
                self.severity = all.find(|severity| severity.name() == name).ok_or(
                    "behind the limit come for, until, quiet, info, warning, critical or critical after",
                )?;
            }
        }
        Ok(())
    }
}

impl Bound {
    fn set_until(&mut self, words: &mut Words<'_>) -> Result<(), &'static str> {
        let (until, kind, unit) = parse_limit(words)?;
        let is_alike = kind
            == match self.scale {
                Scale::Value => Kind::Value,
                Scale::PerSecond => Kind::PerSecond,
                Scale::Of(_) => Kind::Share,
            };
        let product = |a: Quantity, b: Quantity| a.numerator.saturating_mul(b.denominator.into());
        let (until_is, limit_is) = (product(until, self.limit), product(self.limit, until));
        let is_calmer = match self.is_above {
            true => until_is <= limit_is,
            false => until_is >= limit_is,
        };
        self.until = until;
        match is_alike && is_calmer && unit == self.unit {
            true => Ok(()),
            false => Err("until needs a value like the limit, on its other side"),
        }
    }
}

/// One blank between two words, and `<` and `>` are words.
fn tidy(text: &str) -> RuleLine {
    let mut tidy = Text::new();
    let words = text.split(|character: char| character.is_whitespace() || character == ',');
    for mut word in words {
        while !word.is_empty() {
            let end = word.find(['<', '>']).unwrap_or(word.len()).max(1);
            let (part, rest) = word.split_at(end);
            if !tidy.is_empty() {
                tidy.push_cut(" ");
            }
            tidy.push_cut(part);
            word = rest;
        }
    }
    tidy
}

fn parse_name(name: &str) -> Result<RuleName, &'static str> {
    let is_sign = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_name = !name.is_empty() && name.bytes().all(is_sign);
    let name = RuleName::cut_from(name);
    match is_name && !name.is_cut() {
        true => Ok(name),
        false => Err("the name of a rule has up to 24 small letters, digits and hyphens"),
    }
}

/// `disk_errors`, or `disk_errors{disk=0}` for one label.
fn parse_measured(word: &str) -> Result<(MeasuredName, MeasuredName), &'static str> {
    let (name, label) = match word.strip_suffix('}').and_then(|word| word.split_once('{')) {
        Some((name, label)) => (name, label.rsplit('=').next().unwrap_or_default()),
        None => (word, ""),
    };
    let is_sign = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    let is_name = !name.is_empty() && name.bytes().all(is_sign);
    let (name, label) = (Text::cut_from(name), Text::cut_from(label));
    match is_name && !name.is_cut() && !label.is_cut() {
        true => Ok((name, label)),
        false => Err("the first word must be a measurement, such as memory_free_bytes"),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Value,
    PerSecond,
    Share,
}

fn parse_bound(is_above: bool, words: &mut Words<'_>) -> Result<Bound, &'static str> {
    let (limit, kind, unit) = parse_limit(words)?;
    let scale = match kind {
        Kind::Value => Scale::Value,
        Kind::PerSecond => Scale::PerSecond,
        Kind::Share => {
            let of = words.next_if_eq(&"of").and_then(|_| words.next());
            let of = of.ok_or("a share needs the whole: 10% of MEASUREMENT")?;
            Scale::Of(parse_measured(of)?.0)
        }
    };
    Ok(Bound {
        is_above,
        limit,
        until: limit,
        scale,
        unit,
    })
}

/// `5`, `64MiB`, `20ms`, `10/s`, `1MiB/s` or `10%`.
fn parse_limit(words: &mut Words<'_>) -> Result<(Quantity, Kind, Unit), &'static str> {
    let word = words.next().unwrap_or_default();
    let (number, kind, unit) = match word.strip_suffix("/s") {
        Some(number) => (number, Kind::PerSecond, Unit::Plain),
        None if word.ends_with('%') => (word, Kind::Share, Unit::Share),
        None => (word, Kind::Value, Unit::Plain),
    };
    let has_unit = number.ends_with(|sign: char| sign.is_ascii_alphabetic());
    let named = if has_unit { Unit::Bytes } else { unit };
    let quantity = Quantity::parse(number, unit).map(|quantity| (quantity, named));
    let as_time = || Some((Quantity::parse(number, Unit::Span(1))?, Unit::Span(1)));
    let quantity = quantity.or_else(as_time);
    let quantity = quantity.filter(|(quantity, _)| quantity.numerator >= 0);
    let reason = "a limit is a number, such as 5, 64MiB, 20ms, 10/s or 10% of MEASUREMENT";
    let (quantity, unit) = quantity.ok_or(reason)?;
    Ok((quantity, kind, unit))
}

fn parse_time(words: &mut Words<'_>) -> Result<Duration, &'static str> {
    let time = words.next().and_then(parse_span);
    time.ok_or("a time is a number with a unit, such as 30s, 10m or 1h")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bound(text: &str) -> Bound {
        match Rule::parse(text).unwrap().condition {
            Condition::Beyond(bound) => bound,
            Condition::Absent => panic!("{text}"),
        }
    }

    #[test]
    fn a_rule_says_what_a_person_would_say() {
        let rule = "low memory_free_bytes < 10% of memory_total_bytes for 30s until 20% critical";
        let rule = Rule::parse(rule).unwrap();
        assert_eq!(rule.name.as_str(), "low");
        assert_eq!(rule.measured.as_str(), "memory_free_bytes");
        assert_eq!(rule.hold, Duration::from_secs(30));
        assert_eq!(rule.severity, Severity::Critical);
        let rule = Rule::parse("a disk_errors{disk=0}>0/s warning critical after 10m quiet 5m");
        let rule = rule.unwrap();
        assert_eq!(rule.label.as_str(), "0");
        assert_eq!(rule.severity, Severity::Warning);
        assert_eq!(rule.critical_after, Some(Duration::from_secs(600)));
        assert_eq!(rule.quiet, Duration::from_secs(300));
        assert!(Rule::parse("a raft_leader absent for 1m").is_ok());
    }

    #[test]
    fn settings_write_it_without_blanks_and_mean_the_same() {
        let typed = Rule::parse("slow  disk_latency > 20ms for 1m severity=info").unwrap();
        let set = Rule::parse("slow,disk_latency>20ms,for,1m,severity=info").unwrap();
        assert_eq!(typed, set);
        assert_eq!(
            set.text.as_str(),
            "disk_latency > 20ms for 1m severity=info"
        );
        assert_eq!(Rule::parse(&set.line()), Ok(set));
    }

    #[test]
    fn limits_have_units() {
        for (text, numerator, scale) in [
            ("a b > 64MiB", 64 << 20, Scale::Value),
            ("a b > 20ms", 20_000_000, Scale::Value),
            ("a b > 1KiB/s", 1024, Scale::PerSecond),
            ("a b > 10% of c", 10, Scale::Of(Text::cut_from("c"))),
        ] {
            let bound = bound(text);
            assert_eq!((bound.limit.numerator, bound.scale), (numerator, scale));
        }
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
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
            assert!(Rule::parse(text).is_err(), "{text}");
        }
    }
}
