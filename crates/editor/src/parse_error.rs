//! Syntax errors of a command line.

use crate::filter::FILTER_NAMES;
use core::fmt;
use rayos_base::closest::closest;
use rayos_base::fixed::Text;
use rayos_base::limits::{FILTERS_MAX, LINE_COMMANDS_MAX, LINE_FILTERS_MAX, LINE_MAX, WORDS_MAX};

/// Input quoted in an error message, truncated.
pub type InputExcerpt = Text<32>;

/// A syntax error. Positions are one-based and count characters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ParseError {
    TooLong {
        bytes: usize,
    },
    TooManyTokens,
    TooManyWords {
        position: usize,
    },
    TooManyFilters,
    TooManyCommands,
    ControlCharacter {
        position: usize,
    },
    UnclosedQuote {
        quote: char,
        position: usize,
    },
    TrailingBackslash {
        position: usize,
    },
    /// Nothing but `--json` was typed.
    NoCommand,
    NoCommandBeforeBar {
        position: usize,
    },
    NoFilter {
        position: usize,
    },
    UnknownFilter {
        name: InputExcerpt,
        suggestion: Option<&'static str>,
    },
    FilterUsage {
        usage: &'static str,
    },
    LimitNotANumber {
        given: InputExcerpt,
    },
    WatchUsage,
    NestedWatch,
    WatchSeconds {
        given: InputExcerpt,
    },
}

impl ParseError {
    pub(crate) fn unknown_filter(name: &str) -> Self {
        Self::UnknownFilter {
            name: excerpt(name),
            suggestion: closest(name, FILTER_NAMES),
        }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLong { bytes } => {
                write!(f, "line too long: {bytes} bytes (at most {LINE_MAX})")
            }
            Self::TooManyTokens => f.write_str("too many words in one line; split it"),
            Self::TooManyWords { position } => write!(
                f,
                "too many words from character {position} on (at most {WORDS_MAX} per command)"
            ),
            Self::TooManyFilters => write!(
                f,
                "too many filters (at most {FILTERS_MAX} per command, {LINE_FILTERS_MAX} per line)"
            ),
            Self::TooManyCommands => {
                write!(
                    f,
                    "too many commands in one line (at most {LINE_COMMANDS_MAX})"
                )
            }
            Self::ControlCharacter { position } => {
                write!(f, "control character at character {position}")
            }
            Self::UnclosedQuote { quote, position } => {
                write!(f, "unclosed quote {quote} at character {position}")
            }
            Self::TrailingBackslash { position } => write!(
                f,
                "nothing after the backslash at character {position}; write \\\\ for a backslash"
            ),
            Self::NoCommand => f.write_str("missing command; see help"),
            Self::NoCommandBeforeBar { position } => {
                write!(f, "missing command before the bar at character {position}")
            }
            Self::NoFilter { position } => {
                write!(f, "missing filter after the bar at character {position}; ")?;
                write_filter_names(f)
            }
            Self::UnknownFilter {
                name,
                suggestion: Some(suggestion),
            } => write!(
                f,
                "unknown filter \"{name}\"; did you mean \"{suggestion}\"?"
            ),
            Self::UnknownFilter {
                name,
                suggestion: None,
            } => {
                write!(f, "unknown filter \"{name}\"; ")?;
                write_filter_names(f)
            }
            Self::FilterUsage { usage } => write!(f, "invalid filter; usage: {usage}"),
            Self::LimitNotANumber { given } => {
                write!(f, "invalid limit \"{given}\"; expected a number of rows")
            }
            Self::WatchUsage => {
                f.write_str("usage: watch SECONDS COMMAND, for example watch 2 status")
            }
            Self::NestedWatch => f.write_str("watch cannot repeat watch"),
            Self::WatchSeconds { given } => {
                write!(f, "invalid SECONDS \"{given}\"; expected 0.1 to 86400")
            }
        }
    }
}

fn write_filter_names(f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.write_str("expected one of ")?;
    for (index, name) in FILTER_NAMES.iter().enumerate() {
        let separator = if index == 0 { "" } else { ", " };
        write!(f, "{separator}{name}")?;
    }
    Ok(())
}

/// Converts the byte offset `at` to a one-based character position.
pub(crate) fn position(line: &str, at: usize) -> usize {
    line[..at].chars().count() + 1
}

/// Truncates input for quoting in an error message.
pub(crate) fn excerpt(typed: &str) -> InputExcerpt {
    InputExcerpt::truncated(typed)
}
