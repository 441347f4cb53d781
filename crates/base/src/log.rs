//! The kernel log: a ring of text records, with a level for each source.
//!
//! Limits: each call site may write `LOG_SITE_RECORDS_MAX` records per `WINDOW`, so that a repeating message does not
//! evict all others. At most `LOG_SITES_MAX` sites are tracked at a time.

use crate::fixed::{Map, Ring, Text, Vec};
use crate::limits::{
    LOG_FILTERS_MAX, LOG_RECORDS_MAX, LOG_SITE_RECORDS_MAX, LOG_SITES_MAX, LOG_TEXT_MAX,
};
use crate::span::TraceId;
use crate::sync::IrqLock;
use crate::time::{Duration, Instant};
use core::fmt;
use core::panic::Location;

const WINDOW: Duration = Duration::from_secs(10);

crate::named_enum! {
    /// The severity of a log record. `Info`, the default, is 0, so that a new log is all zeros and goes into `.bss`.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    #[repr(i8)]
    pub enum Level {
        /// Requires immediate attention.
        Critical = -3 => "critical",
        Error = -2 => "error",
        Warn = -1 => "warn",
        Info = 0 => "info",
        Debug = 1 => "debug",
        Trace = 2 => "trace",
    }
}

impl Level {
    /// The level's index in `ALL`.
    const fn index(self) -> usize {
        (self as i8 - Self::Critical as i8) as usize
    }
}

#[derive(Clone, Debug)]
pub struct Record {
    /// The sequence number since boot.
    pub number: u64,
    pub at: Instant,
    pub level: Level,
    pub source: &'static str,
    /// The trace of the sampled request that was being handled.
    pub trace: Option<TraceId>,
    pub text: Text<LOG_TEXT_MAX>,
}

type SourceName = heapless::String<16>;

/// The log filter: a default level, with overrides for named sources.
#[derive(Clone, Debug)]
pub struct LogFilter {
    default: Level,
    sources: Map<SourceName, Level, LOG_FILTERS_MAX>,
}

impl LogFilter {
    pub const fn new() -> Self {
        Self {
            default: Level::Info,
            sources: Map::new(),
        }
    }

    /// Parses a filter such as `info,raft=debug`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        Self::new().with_directives(text)
    }

    /// Returns a copy of the filter with the directives in `text` applied. If `text` sets a default level, all earlier
    /// levels are replaced. Otherwise, only the sources that it names change.
    pub fn with_directives(&self, text: &str) -> Result<Self, &'static str> {
        let has_default = text.split(',').any(|part| !part.contains('='));
        let mut levels = if has_default {
            Self::new()
        } else {
            self.clone()
        };
        for part in text.split(',') {
            let (source, name) = match part.split_once('=') {
                Some((source, name)) => (Some(source), name),
                None => (None, part),
            };
            let level = Level::parse(name)
                .ok_or("levels are critical, error, warn, info, debug and trace")?;
            let Some(source) = source else {
                levels.default = level;
                continue;
            };
            let source = SourceName::try_from(source)
                .map_err(|_| "names of log sources have at most 16 characters")?;
            levels
                .sources
                .insert(source, level)
                .map_err(|_| "too many log sources")?;
        }
        Ok(levels)
    }

    pub fn is_enabled(&self, level: Level, source: &str) -> bool {
        level <= self.level_of(source).unwrap_or(self.default)
    }

    /// Returns the level that was set specifically for `source`, if any.
    pub fn level_of(&self, source: &str) -> Option<Level> {
        let mut sources = self.sources.iter();
        let own = sources.find(|(name, _)| name.as_str() == source);
        own.map(|(_, level)| *level)
    }
}

impl fmt::Display for LogFilter {
    /// Formats the filter in the syntax that `parse` accepts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.default.name())?;
        let mut sources = self.sources.iter();
        sources.try_for_each(|(source, level)| write!(f, ",{source}={}", level.name()))
    }
}

impl Default for LogFilter {
    fn default() -> Self {
        Self::new()
    }
}

struct State {
    levels: LogFilter,
    records: Ring<Record, LOG_RECORDS_MAX>,
    next: u64,
    by_level: [u64; Level::ALL.len()],
    /// The number of records discarded because of their level.
    filtered: u64,
    sites: LogRateLimiter,
}

impl State {
    fn push(
        &mut self,
        trace: Option<TraceId>,
        at: Instant,
        level: Level,
        source: &'static str,
        text: fmt::Arguments<'_>,
    ) {
        let number = self.next;
        self.next += 1;
        self.by_level[level.index()] += 1;
        self.records.push(Record {
            number,
            at,
            level,
            source,
            trace,
            text: Text::format(text),
        });
    }
}

pub struct Log {
    state: IrqLock<State>,
}

impl Log {
    pub const fn new() -> Self {
        Self {
            state: IrqLock::new(State {
                levels: LogFilter::new(),
                records: Ring::new(),
                next: 0,
                by_level: [0; Level::ALL.len()],
                filtered: 0,
                sites: LogRateLimiter::new(),
            }),
        }
    }

    pub fn set_levels(&self, levels: LogFilter) {
        self.state.with(|state| state.levels = levels);
    }

    pub fn levels(&self) -> LogFilter {
        self.state.with(|state| state.levels.clone())
    }

    /// Writes a record. Each call site is rate-limited.
    #[track_caller]
    pub fn write(&self, at: Instant, level: Level, source: &'static str, text: fmt::Arguments<'_>) {
        self.write_traced(None, at, level, source, text);
    }

    /// Writes a record that belongs to a trace.
    #[track_caller]
    pub fn write_traced(
        &self,
        trace: Option<TraceId>,
        at: Instant,
        level: Level,
        source: &'static str,
        text: fmt::Arguments<'_>,
    ) {
        let location = Location::caller();
        self.state.with(|state| {
            if !state.levels.is_enabled(level, source) {
                state.filtered += 1;
                return;
            }
            while let Some(expired) = state.sites.take_expired(at) {
                let text = format_args!("{expired}");
                state.push(None, at, expired.level, expired.source, text);
            }
            if state.sites.admit(at, level, source, location) {
                state.push(trace, at, level, source, text);
            }
        });
    }

    /// Calls `visit` for each call site that is currently rate-limited.
    pub fn visit_rate_limited(&self, visit: impl FnMut(&LogSite)) {
        self.state
            .with(|state| state.sites.rate_limited_sites().for_each(visit));
    }

    /// Calls `visit` for each record from `number` on, oldest first.
    pub fn visit_from(&self, number: u64, mut visit: impl FnMut(&Record)) {
        self.state.with(|state| {
            let wanted = state
                .records
                .iter()
                .filter(|record| record.number >= number);
            wanted.for_each(&mut visit);
        });
    }

    /// Like `visit_from`, for the panic path: does nothing if the log is locked.
    pub fn try_visit_from(&self, number: u64, mut visit: impl FnMut(&Record)) {
        self.state.try_with(|state| {
            let wanted = state
                .records
                .iter()
                .filter(|record| record.number >= number);
            wanted.for_each(&mut visit);
        });
    }

    pub fn view(&self) -> LogView {
        self.state.with(|state| LogView {
            retained: state.records.len() as u64,
            written: state.next,
            by_level: state.by_level,
            dropped: state.records.dropped_count(),
            filtered: state.filtered,
            suppressed: state.sites.suppressed(),
        })
    }
}

impl Default for Log {
    fn default() -> Self {
        Self::new()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogView {
    pub retained: u64,
    pub written: u64,
    /// The number of records written at each level, in the order of `Level::ALL`.
    pub by_level: [u64; Level::ALL.len()],
    /// The number of records evicted by newer ones.
    pub dropped: u64,
    /// The number of records discarded because of their level.
    pub filtered: u64,
    /// The number of records suppressed by the rate limit.
    pub suppressed: u64,
}

/// Writes a line to the kernel log.
pub type LogFn<'a> = dyn FnMut(Level, fmt::Arguments<'_>) + 'a;

/// A call site that has logged recently.
#[derive(Clone, Copy, Debug)]
pub struct LogSite {
    pub location: &'static Location<'static>,
    pub level: Level,
    pub source: &'static str,
    /// The number of records suppressed in the current window.
    pub suppressed: u64,
    window_start: Instant,
    written: usize,
}

#[derive(Debug)]
pub(crate) struct LogRateLimiter {
    sites: Vec<LogSite, LOG_SITES_MAX>,
    /// The number of call sites that are over the rate limit.
    flooding: usize,
    suppressed: u64,
}

impl LogRateLimiter {
    pub(crate) const fn new() -> Self {
        Self {
            sites: Vec::new(),
            flooding: 0,
            suppressed: 0,
        }
    }

    /// Counts a record from this call site; returns whether it may be written.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        level: Level,
        source: &'static str,
        location: &'static Location<'static>,
    ) -> bool {
        let new = LogSite {
            location,
            level,
            source,
            suppressed: 0,
            window_start: now,
            written: 1,
        };

        // Compare line numbers first: they differ more often than file names and are cheaper to compare.
        let is_same =
            |site: &LogSite| site.location.line() == location.line() && site.location == location;
        let Some(site) = self.sites.iter_mut().find(|site| is_same(site)) else {
            let is_old = |site: &&mut LogSite| site.suppressed == 0 && site.is_expired(now);
            match self.sites.iter_mut().find(is_old) {
                Some(old) => *old = new,
                // If the table is full, the records come from many different sites, so leave this one untracked.
                None => {
                    let _ = self.sites.push(new);
                }
            }
            return true;
        };

        if site.suppressed == 0 && site.is_expired(now) {
            *site = new;
            return true;
        }
        if site.written < LOG_SITE_RECORDS_MAX {
            site.written += 1;
            return true;
        }

        self.flooding += usize::from(site.suppressed == 0);
        site.suppressed += 1;
        self.suppressed += 1;
        false
    }

    /// Removes a rate-limited site whose window has ended.
    pub(crate) fn take_expired(&mut self, now: Instant) -> Option<LogSite> {
        if self.flooding == 0 {
            return None;
        }
        let is_due = |site: &LogSite| site.suppressed > 0 && site.is_expired(now);
        let index = self.sites.iter().position(is_due)?;
        self.flooding -= 1;
        self.sites.remove(index)
    }

    /// The sites that are currently over the limit.
    pub(crate) fn rate_limited_sites(&self) -> impl Iterator<Item = &LogSite> {
        self.sites.iter().filter(|site| site.suppressed > 0)
    }

    /// Returns the number of records suppressed since boot.
    pub(crate) const fn suppressed(&self) -> u64 {
        self.suppressed
    }
}

impl LogSite {
    fn is_expired(&self, now: Instant) -> bool {
        now >= self.window_start + WINDOW
    }
}

impl fmt::Display for LogSite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suppressed = self.suppressed;
        let file = self.location.file();
        let line = self.location.line();
        write!(f, "left out {suppressed} more messages of {file}:{line}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::LOG_SITE_RECORDS_MAX;
    use crate::time::Duration;

    #[test]
    fn a_source_has_its_own_level() {
        let levels = LogFilter::parse("warn,raft=debug").unwrap();
        assert!(levels.is_enabled(Level::Debug, "raft"));
        assert!(!levels.is_enabled(Level::Info, "net"));
        assert!(LogFilter::parse("loud").is_err());
        assert!(LogFilter::parse("raft=").is_err());
    }

    #[test]
    fn the_level_of_one_source_changes_without_the_others() {
        let levels = LogFilter::parse("warn,raft=debug").unwrap();
        let updated = levels.with_directives("net=trace,raft=info").unwrap();
        assert_eq!(std::format!("{updated}"), "warn,net=trace,raft=info");
        let whole = levels.with_directives("error").unwrap();
        assert_eq!(std::format!("{whole}"), "error");
    }

    #[test]
    fn suppressed_records_are_reported_when_the_window_ends() {
        let log = std::boxed::Box::new(Log::new());
        for second in [0, 1, 2, 11] {
            let at = Instant::ZERO + Duration::from_secs(second);
            for _ in 0..LOG_SITE_RECORDS_MAX / 2 {
                log.write(at, Level::Warn, "net", format_args!("lost a frame"));
            }
        }
        let mut notices = std::vec::Vec::new();
        log.visit_from(0, |record| {
            if record.text.as_str() != "lost a frame" {
                notices.push(record.text.as_str().to_owned());
            }
        });
        let suppressed = LOG_SITE_RECORDS_MAX / 2;
        assert_eq!(notices.len(), 1);
        assert!(notices[0].starts_with(&std::format!("left out {suppressed} more messages of ")));
        assert_eq!(log.view().suppressed, suppressed as u64);
    }

    #[test]
    fn a_filtered_record_is_counted_and_discarded() {
        let log = std::boxed::Box::new(Log::new());
        log.write(Instant::ZERO, Level::Debug, "boot", format_args!("quiet"));
        log.write(
            Instant::ZERO,
            Level::Warn,
            "boot",
            format_args!("loud {}", 1),
        );
        let mut texts = std::vec::Vec::new();
        log.visit_from(0, |record| texts.push(record.text.as_str().to_owned()));
        assert_eq!(texts, ["loud 1"]);
        assert_eq!((log.view().retained, log.view().filtered), (1, 1));
        assert_eq!(log.view().by_level, [0, 0, 1, 0, 0, 0]);
    }

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[track_caller]
    fn write(sites: &mut LogRateLimiter, now: Instant) -> bool {
        sites.admit(now, Level::Info, "test", Location::caller())
    }

    #[test]
    fn only_the_flooding_site_is_suppressed() {
        let mut sites = LogRateLimiter::new();
        let flood =
            |now, sites: &mut LogRateLimiter| (0..200).filter(|_| write(sites, now)).count();
        assert_eq!(flood(at(0), &mut sites), LOG_SITE_RECORDS_MAX);
        assert!(write(&mut sites, at(0)));
        assert_eq!(flood(at(9), &mut sites), 0);
        assert!(sites.take_expired(at(9)).is_none());
        let expired = sites.take_expired(at(10)).unwrap();
        assert_eq!(expired.suppressed, 400 - LOG_SITE_RECORDS_MAX as u64);
        assert!(sites.take_expired(at(10)).is_none());
        assert_eq!(flood(at(10), &mut sites), LOG_SITE_RECORDS_MAX);
    }

    #[test]
    fn idle_sites_are_replaced() {
        let mut sites = LogRateLimiter::new();
        let location = Location::caller();
        for _ in 0..LOG_SITES_MAX {
            sites
                .sites
                .push(LogSite {
                    location,
                    level: Level::Info,
                    source: "test",
                    suppressed: 0,
                    window_start: at(0),
                    written: 1,
                })
                .unwrap();
        }
        assert!((0..200).all(|_| write(&mut sites, at(1))));
        assert_eq!(
            (0..200).filter(|_| write(&mut sites, at(10))).count(),
            LOG_SITE_RECORDS_MAX
        );
    }
}
