//! The log: the newest records of text, with a level for each source.

use crate::fixed::{Map, Ring, Text};
use crate::limits::{LOG_FILTERS_MAX, LOG_RECORDS_MAX, LOG_TEXT_MAX};
use crate::log_sites::{Site, Sites};
use crate::span::TraceId;
use crate::sync::IrqLock;
use crate::time::Instant;
use core::fmt;
use core::panic::Location;

/// The usual level is 0, so that a log that nobody has written to is nothing but zeros.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(i8)]
pub enum Level {
    /// Somebody has to look at once.
    Critical = -3,
    Error = -2,
    Warn = -1,
    Info = 0,
    Debug = 1,
    Trace = 2,
}

impl Level {
    pub const ALL: [Self; 6] = [
        Self::Critical,
        Self::Error,
        Self::Warn,
        Self::Info,
        Self::Debug,
        Self::Trace,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Error => "error",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Debug => "debug",
            Self::Trace => "trace",
        }
    }

    /// Its place in `ALL`.
    const fn index(self) -> usize {
        (self as i8 - Self::Critical as i8) as usize
    }

    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.name() == name)
    }
}

#[derive(Clone, Debug)]
pub struct Record {
    /// Counts all records since boot.
    pub number: u64,
    pub at: Instant,
    pub level: Level,
    pub source: &'static str,
    /// Of the sampled request that was worked on.
    pub trace: Option<TraceId>,
    pub text: Text<LOG_TEXT_MAX>,
}

type SourceName = heapless::String<16>;

/// Which records are kept: a level for all, and others for named sources.
#[derive(Clone, Debug)]
pub struct Levels {
    default: Level,
    sources: Map<SourceName, Level, LOG_FILTERS_MAX>,
}

impl Levels {
    pub const fn new() -> Self {
        Self {
            default: Level::Info,
            sources: Map::new(),
        }
    }

    /// Reads `info,raft=debug`; says in words what is wrong with the text.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        Self::new().changed(text)
    }

    /// A text with a default level replaces all levels, another one only those of the sources
    /// that it names.
    pub fn changed(&self, text: &str) -> Result<Self, &'static str> {
        let is_whole = text.split(',').any(|part| !part.contains('='));
        let mut levels = match is_whole {
            true => Self::new(),
            false => self.clone(),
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

    pub fn keeps(&self, level: Level, source: &str) -> bool {
        level <= self.of(source).unwrap_or(self.default)
    }

    /// The source's own level.
    pub fn of(&self, source: &str) -> Option<Level> {
        let mut sources = self.sources.iter();
        let own = sources.find(|(name, _)| name.as_str() == source);
        own.map(|(_, level)| *level)
    }
}

impl fmt::Display for Levels {
    /// As `parse` reads it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.default.name())?;
        let mut sources = self.sources.iter();
        sources.try_for_each(|(source, level)| write!(f, ",{source}={}", level.name()))
    }
}

impl Default for Levels {
    fn default() -> Self {
        Self::new()
    }
}

struct State {
    levels: Levels,
    records: Ring<Record, LOG_RECORDS_MAX>,
    next: u64,
    by_level: [u64; Level::ALL.len()],
    /// Records not kept because of their level.
    filtered: u64,
    sites: Sites,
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
                levels: Levels::new(),
                records: Ring::new(),
                next: 0,
                by_level: [0; Level::ALL.len()],
                filtered: 0,
                sites: Sites::new(),
            }),
        }
    }

    pub fn set_levels(&self, levels: Levels) {
        self.state.with(|state| state.levels = levels);
    }

    pub fn levels(&self) -> Levels {
        self.state.with(|state| state.levels.clone())
    }

    /// Places in the code that repeat themselves are cut off for a while.
    #[track_caller]
    pub fn write(&self, at: Instant, level: Level, source: &'static str, text: fmt::Arguments<'_>) {
        self.write_for(None, at, level, source, text);
    }

    /// Writes a record that belongs to a trace.
    #[track_caller]
    pub fn write_for(
        &self,
        trace: Option<TraceId>,
        at: Instant,
        level: Level,
        source: &'static str,
        text: fmt::Arguments<'_>,
    ) {
        let place = Location::caller();
        self.state.with(|state| {
            if !state.levels.keeps(level, source) {
                state.filtered += 1;
                return;
            }
            while let Some(over) = state.sites.take_over(at) {
                let text = format_args!("{over}");
                state.push(None, at, over.level, over.source, text);
            }
            if state.sites.admit(at, level, source, place) {
                state.push(trace, at, level, source, text);
            }
        });
    }

    /// Calls `visit` for each place that writes too much now.
    pub fn visit_flooding(&self, visit: impl FnMut(&Site)) {
        self.state
            .with(|state| state.sites.flooding().for_each(visit));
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

    /// As `visit_from`, for the panic path: gives up when the log is being written.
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
            kept: state.records.len() as u64,
            written: state.next,
            by_level: state.by_level,
            forgotten: state.records.forgotten(),
            filtered: state.filtered,
            left_out: state.sites.left_out(),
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
    pub kept: u64,
    pub written: u64,
    /// The same, in the order of `Level::ALL`.
    pub by_level: [u64; Level::ALL.len()],
    /// Records that newer ones pushed out.
    pub forgotten: u64,
    /// Records whose level was not wanted.
    pub filtered: u64,
    /// Records of places that had written too much.
    pub left_out: u64,
}

/// Writes a line to the kernel log.
pub type Tell<'a> = dyn FnMut(Level, fmt::Arguments<'_>) + 'a;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::LOG_SITE_RECORDS_MAX;
    use crate::time::Duration;

    #[test]
    fn a_source_has_its_own_level() {
        let levels = Levels::parse("warn,raft=debug").unwrap();
        assert!(levels.keeps(Level::Debug, "raft"));
        assert!(!levels.keeps(Level::Info, "net"));
        assert!(Levels::parse("loud").is_err());
        assert!(Levels::parse("raft=").is_err());
    }

    #[test]
    fn the_level_of_one_source_changes_without_the_others() {
        let levels = Levels::parse("warn,raft=debug").unwrap();
        let changed = levels.changed("net=trace,raft=info").unwrap();
        assert_eq!(std::format!("{changed}"), "warn,net=trace,raft=info");
        let whole = levels.changed("error").unwrap();
        assert_eq!(std::format!("{whole}"), "error");
    }

    #[test]
    fn what_was_left_out_is_told_once_the_place_may_write_again() {
        let log = std::boxed::Box::new(Log::new());
        for second in [0, 1, 2, 11] {
            let at = Instant::ZERO + Duration::from_secs(second);
            for _ in 0..LOG_SITE_RECORDS_MAX / 2 {
                log.write(at, Level::Warn, "net", format_args!("lost a frame"));
            }
        }
        let mut told = std::vec::Vec::new();
        log.visit_from(0, |record| {
            if record.text.as_str() != "lost a frame" {
                told.push(record.text.as_str().to_owned());
            }
        });
        let left_out = LOG_SITE_RECORDS_MAX / 2;
        assert_eq!(told.len(), 1);
        assert!(told[0].starts_with(&std::format!("left out {left_out} more messages of ")));
        assert_eq!(log.view().left_out, left_out as u64);
    }

    #[test]
    fn a_filtered_record_is_counted_and_not_kept() {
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
        assert_eq!((log.view().kept, log.view().filtered), (1, 1));
        assert_eq!(log.view().by_level, [0, 0, 1, 0, 0, 0]);
    }
}
