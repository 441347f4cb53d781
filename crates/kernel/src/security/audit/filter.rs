//! Filters for entries, parsed from clauses such as `kind=security`.

use super::entry::AuditEntry;
use super::vocabulary::{Kind, Level, Outcome, Verb};
use core::fmt;
use rayos_base::quantity::parse_duration;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};

/// An entry matches when all given clauses match.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AuditFilter<'a> {
    pub kind: Option<Kind>,
    pub level: Option<Level>,
    pub level_min: Option<Level>,
    pub subject: Option<Subject>,
    pub verb: Option<Verb>,
    pub outcome: Option<Outcome>,
    /// The maximum age.
    pub since: Option<Duration>,
    /// A case-insensitive substring of the object or text.
    pub text: Option<&'a str>,
}

/// Clauses offered by tab completion.
pub const OFFERED: &[&str] = &[
    "kind=security",
    "kind=performance",
    "kind=system",
    "kind=user",
    "kind=storage",
    "kind=network",
    "level>=notice",
    "level>=warning",
    "level>=error",
    "level=critical",
    "outcome=done",
    "outcome=allowed",
    "outcome=denied",
    "outcome=failed",
    "subject=kernel",
    "subject=api",
    "since=10m",
];

/// Why a clause is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FilterError {
    InvalidClause,
    /// The value must be one of these.
    NotOneOf(&'static [&'static str]),
    InvalidSubject,
    InvalidDuration,
}

impl fmt::Display for FilterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidClause => f.write_str(
                "use kind=, level=, level>=, subject=, verb=, outcome=, since= or text= with a value",
            ),
            Self::NotOneOf(names) => {
                f.write_str("the value must be one of ")?;
                for (index, name) in names.iter().enumerate() {
                    let comma = if index > 0 { ", " } else { "" };
                    write!(f, "{comma}{name}")?;
                }
                Ok(())
            }
            Self::InvalidSubject => f.write_str(
                "the value must be kernel, a console, tenant-NUMBER, ssh, api or visitor",
            ),
            Self::InvalidDuration => f.write_str("the value must be a number with s, m, h or d, such as 10m"),
        }
    }
}

impl<'a> AuditFilter<'a> {
    /// Parses clauses; an error includes the offending clause.
    pub fn parse(clauses: &[&'a str]) -> Result<Self, (&'a str, FilterError)> {
        let mut filter = Self::default();
        for clause in clauses {
            filter.add(clause).map_err(|error| (*clause, error))?;
        }
        Ok(filter)
    }

    fn add(&mut self, clause: &'a str) -> Result<(), FilterError> {
        let (key, value) = clause.split_once('=').ok_or(FilterError::InvalidClause)?;
        match key {
            "kind" => self.kind = Some(one_of(Kind::parse(value), Kind::NAMES)?),
            "level" => self.level = Some(one_of(Level::parse(value), Level::NAMES)?),
            "level>" => self.level_min = Some(one_of(Level::parse(value), Level::NAMES)?),
            "verb" => self.verb = Some(one_of(Verb::parse(value), Verb::NAMES)?),
            "outcome" => self.outcome = Some(one_of(Outcome::parse(value), Outcome::NAMES)?),
            "subject" => {
                self.subject = Some(Subject::parse(value).ok_or(FilterError::InvalidSubject)?);
            }
            "since" => {
                self.since = Some(parse_duration(value).ok_or(FilterError::InvalidDuration)?)
            }
            "text" if !value.is_empty() => self.text = Some(value),
            _ => return Err(FilterError::InvalidClause),
        }
        Ok(())
    }

    pub fn matches(&self, now: Instant, entry: &AuditEntry) -> bool {
        fn is<T: PartialEq>(wanted: Option<T>, found: T) -> bool {
            wanted.is_none_or(|wanted| wanted == found)
        }
        let has = |text: &str| {
            contains(entry.object.as_str(), text) || contains(entry.text.as_str(), text)
        };
        is(self.kind, entry.kind)
            && is(self.level, entry.level)
            && self.level_min.is_none_or(|min| entry.level >= min)
            && is(self.subject, entry.subject)
            && is(self.verb, entry.verb)
            && is(self.outcome, entry.outcome)
            && self.since.is_none_or(|since| now.since(entry.at) <= since)
            && self.text.is_none_or(has)
    }
}

fn one_of<T>(found: Option<T>, names: &'static [&'static str]) -> Result<T, FilterError> {
    found.ok_or(FilterError::NotOneOf(names))
}

/// Ignores the case of ASCII letters.
fn contains(text: &str, wanted: &str) -> bool {
    let (text, wanted) = (text.as_bytes(), wanted.as_bytes());
    let mut windows = text.windows(wanted.len().max(1));
    wanted.is_empty() || windows.any(|window| window.eq_ignore_ascii_case(wanted))
}
