//! Syntax errors of a command line.

use crate::filter::FILTER_NAMES;
use crate::limits::{FILTERS_MAX, LINE_COMMANDS_MAX, LINE_FILTERS_MAX, WORDS_MAX};
use core::fmt;
use rayos_base::closest::closest;
use rayos_base::fixed::Text;
use rayos_base::limits::LINE_MAX;

/// Input quoted in an error message, truncated.
pub type InputExcerpt = Text<32>;

/// A syntax error. Positions are one-based and count characters.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseError {
    #[error("line too long: {bytes} bytes (at most {LINE_MAX})")]
    TooLong { bytes: usize },
    #[error("too many words in one line; split it")]
    TooManyTokens,
    #[error("too many words from character {position} on (at most {WORDS_MAX} per command)")]
    TooManyWords { position: usize },
    #[error("too many filters (at most {FILTERS_MAX} per command, {LINE_FILTERS_MAX} per line)")]
    TooManyFilters,
    #[error("too many commands in one line (at most {LINE_COMMANDS_MAX})")]
    TooManyCommands,
    #[error("control character at character {position}")]
    ControlCharacter { position: usize },
    #[error("unclosed quote {quote} at character {position}")]
    UnclosedQuote { quote: char, position: usize },
    #[error("nothing after the backslash at character {position}; write \\\\ for a backslash")]
    TrailingBackslash { position: usize },
    /// Nothing but `--json` was typed.
    #[error("missing command; see help")]
    NoCommand,
    #[error("missing command before the bar at character {position}")]
    NoCommandBeforeBar { position: usize },
    #[error(
        "missing filter after the bar at character {position}; {}",
        filter_hint(None)
    )]
    NoFilter { position: usize },
    #[error("unknown filter \"{name}\"; {}", filter_hint(*.suggestion))]
    UnknownFilter {
        name: InputExcerpt,
        suggestion: Option<&'static str>,
    },
    #[error("invalid filter; usage: {usage}")]
    FilterUsage { usage: &'static str },
    #[error("invalid limit \"{given}\"; expected a number of rows")]
    LimitNotANumber { given: InputExcerpt },
    #[error("usage: watch SECONDS COMMAND, for example watch 2 status")]
    WatchUsage,
    #[error("watch cannot repeat watch")]
    NestedWatch,
    #[error("invalid SECONDS \"{given}\"; expected 0.1 to 86400")]
    WatchSeconds { given: InputExcerpt },
}

impl ParseError {
    pub(crate) fn unknown_filter(name: &str) -> Self {
        Self::UnknownFilter {
            name: excerpt(name),
            suggestion: closest(name, FILTER_NAMES),
        }
    }
}

fn filter_hint(suggestion: Option<&str>) -> impl fmt::Display {
    fmt::from_fn(move |f| match suggestion {
        Some(name) => write!(f, "did you mean \"{name}\"?"),
        None => write!(f, "expected one of {}", FILTER_NAMES.join(", ")),
    })
}

/// Converts the byte offset `at` to a one-based character position.
pub(crate) fn position(line: &str, at: usize) -> usize {
    line[..at].chars().count() + 1
}

/// Truncates input for quoting in an error message.
pub(crate) fn excerpt(typed: &str) -> InputExcerpt {
    InputExcerpt::truncated(typed)
}
