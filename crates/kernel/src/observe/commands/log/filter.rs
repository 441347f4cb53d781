//! Clauses such as `level>=warn` that select log records.

use rayos_base::log::{Level, Record};
use rayos_base::quantity::parse_duration;
use rayos_base::span::TraceId;
use rayos_base::time::{Duration, Instant};

pub const COMPLETIONS: &[&str] = &[
    "level>=error",
    "level>=warn",
    "level=critical",
    "level=info",
    "source=net",
    "since=10m",
];

/// A record matches when all given clauses match.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogFilter<'a> {
    level: Option<Level>,
    /// Matches this level and all more severe ones.
    level_min: Option<Level>,
    source: Option<&'a str>,
    /// The maximum age.
    since: Option<Duration>,
    trace: Option<TraceId>,
}

impl<'a> LogFilter<'a> {
    /// Parses clauses; an error includes the offending clause.
    pub fn parse(clauses: &[&'a str]) -> Result<Self, (&'a str, &'static str)> {
        let mut filter = Self::default();
        for clause in clauses {
            filter.add(clause).map_err(|reason| (*clause, reason))?;
        }
        Ok(filter)
    }

    fn add(&mut self, clause: &'a str) -> Result<(), &'static str> {
        const CLAUSES: &str = "use level=, level>=, source=, since= or trace= with a value";
        let level = |name| {
            let level = Level::parse(name);
            level.ok_or("levels are critical, error, warn, info, debug and trace")
        };
        let (key, value) = clause.split_once('=').ok_or(CLAUSES)?;
        match key {
            "level" => self.level = Some(level(value)?),
            "level>" => self.level_min = Some(level(value)?),
            "source" => self.source = Some(value),
            "since" => {
                let span = parse_duration(value);
                self.since = Some(span.ok_or("use a number with a unit, such as 10m")?);
            }
            "trace" => {
                let id = u128::from_str_radix(value, 16).ok();
                let trace = id.and_then(|id| TraceId::new(id.to_be_bytes()));
                self.trace = Some(trace.ok_or("use the id of a trace, as trace spans shows it")?);
            }
            _ => return Err(CLAUSES),
        }
        Ok(())
    }

    pub fn matches(&self, now: Instant, record: &Record) -> bool {
        self.level.is_none_or(|level| record.level == level)
            && self.level_min.is_none_or(|min| record.level <= min)
            && self.source.is_none_or(|source| record.source == source)
            && self.since.is_none_or(|since| now.since(record.at) <= since)
            && (self.trace.is_none() || record.trace == self.trace)
    }
}
