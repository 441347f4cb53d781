//! Clauses such as `level>=warn` that select log records.

use alloc::string::String;
use rayos_base::failure::Failure;
use rayos_base::log::{Level, Record};
use rayos_base::options::{self, OptionSpec};
use rayos_base::quantity::parse_duration;
use rayos_base::span::TraceId;
use rayos_base::time::{Duration, Instant};

/// A filter for log records. A record passes if it matches every clause that is set.
#[derive(Debug, Default)]
pub(super) struct LogFilter {
    level: Option<Level>,
    /// Matches this level and all more severe ones.
    level_min: Option<Level>,
    source: Option<String>,
    /// The maximum age of a matching record.
    since: Option<Duration>,
    trace: Option<TraceId>,
}

const LEVELS: &str = "critical, error, warn, info, debug or trace";
pub(super) const CLAUSES: &[OptionSpec<LogFilter>] = choices! { it, word;
    "--level LEVEL" as "level=" "only this level",
        LEVELS => it.level = Some(Level::parse(word)?);
    "--min-level LEVEL" as "level>=" "this level and more severe ones",
        LEVELS => it.level_min = Some(Level::parse(word)?);
    "--source NAME" as "source=" "only this subsystem",
        "a name" => it.source = Some(word.into());
    "--since TIME" as "since=" "only the last TIME, such as 10m",
        "a number with a unit, such as 10m" => it.since = Some(parse_duration(word)?);
    "--trace ID" as "trace=" "only the records of this trace",
        "the id of a trace, as trace spans shows it" =>
        it.trace = Some(TraceId::new(u128::from_str_radix(word, 16).ok()?.to_be_bytes())?);
};

impl LogFilter {
    pub(super) fn parse(clauses: &[&str]) -> Result<Self, Failure> {
        let mut filter = Self::default();
        options::parse_options(clauses, &[CLAUSES], &mut filter)?;
        Ok(filter)
    }

    pub(super) fn matches(&self, now: Instant, record: &Record) -> bool {
        self.level.is_none_or(|level| record.level == level)
            && self.level_min.is_none_or(|min| record.level <= min)
            && self.source.as_deref().is_none_or(|it| record.source == it)
            && self.since.is_none_or(|since| now.since(record.at) <= since)
            && (self.trace.is_none() || record.trace == self.trace)
    }
}
