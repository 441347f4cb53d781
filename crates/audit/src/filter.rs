//! Filters for entries, parsed from clauses such as `kind=security`.

use super::entry::{AuditEntry, Kind, Level, Outcome, Verb};
use alloc::string::String;
use rayos_base::failure::Failure;
use rayos_base::options::{self, OptionSpec};
use rayos_base::quantity::parse_duration;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};

/// A filter for audit entries. An entry matches if it satisfies every field that is set.
#[derive(Debug, Default)]
pub struct AuditFilter {
    pub kind: Option<Kind>,
    pub level: Option<Level>,
    pub level_min: Option<Level>,
    pub subject: Option<Subject>,
    pub verb: Option<Verb>,
    pub outcome: Option<Outcome>,
    /// The maximum age.
    pub since: Option<Duration>,
    /// A case-insensitive substring of the object or text.
    pub text: Option<String>,
}

pub const FILTER_CLAUSES: &[OptionSpec<AuditFilter>] = choices! { it, word;
    "--kind KIND" as "kind=" "only this kind of event",
        Kind::ONE_OF => it.kind = Some(Kind::parse(word)?);
    "--level LEVEL" as "level=" "only this level",
        Level::ONE_OF => it.level = Some(Level::parse(word)?);
    "--min-level LEVEL" as "level>=" "this level and more severe ones",
        Level::ONE_OF => it.level_min = Some(Level::parse(word)?);
    "--subject NAME" as "subject=" "only what this subject did",
        "kernel, a console, tenant-NUMBER, user-NAME, ssh, api or visitor" =>
        it.subject = Some(Subject::parse(word)?);
    "--verb VERB" as "verb=" "only this verb",
        Verb::ONE_OF => it.verb = Some(Verb::parse(word)?);
    "--outcome OUTCOME" as "outcome=" "only this outcome, such as denied",
        Outcome::ONE_OF => it.outcome = Some(Outcome::parse(word)?);
    "--since TIME" as "since=" "only the last TIME, such as 10m",
        "a number with a unit, such as 10m" => it.since = Some(parse_duration(word)?);
    "--text TEXT" as "text=" "only entries that contain TEXT",
        "a substring" => it.text = Some(word.into());
};

impl AuditFilter {
    pub fn parse(clauses: &[&str]) -> Result<Self, Failure> {
        let mut filter = Self::default();
        options::parse_options(clauses, &[FILTER_CLAUSES], &mut filter)?;
        Ok(filter)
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
            && self.text.as_deref().is_none_or(has)
    }
}

/// Whether `text` contains `wanted`, ignoring ASCII case.
fn contains(text: &str, wanted: &str) -> bool {
    let text = text.as_bytes();
    let wanted = wanted.as_bytes();
    let mut windows = text.windows(wanted.len().max(1));
    wanted.is_empty() || windows.any(|window| window.eq_ignore_ascii_case(wanted))
}
