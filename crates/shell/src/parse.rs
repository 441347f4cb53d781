//! Parses a line into commands and their filters.
//!
//! A line is `watch SECONDS CMD WORD... | FILTER | FILTER ; CMD ...`; `--json` may appear anywhere as a separate word.

pub use crate::lexer::{TokenBuffer, redact_environment};

use crate::filter::{FILTER_NAMES, Filter, OutputFormat, PipelineStage};
use crate::lexer::{LexerState, Token};
use crate::limits::{FILTERS_MAX, LINE_COMMANDS_MAX, LINE_FILTERS_MAX, LINE_TOKENS_MAX, WORDS_MAX};
use core::fmt;
use core::ops::Range;
use rayos_base::closest::closest_match;
use rayos_base::fixed::{Text, Vec};
use rayos_base::limits::LINE_MAX;
use rayos_base::time::Duration;

const WATCH_MILLIS_MIN: u64 = 100;
const WATCH_MILLIS_MAX: u64 = 86_400_000;

/// One command of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParsedCommand<'l> {
    /// Interval at which to repeat the command until the user stops it.
    pub watch: Option<Duration>,
    /// The unquoted words of the command, without `watch SECONDS` and `--json`. There is always at least one.
    pub words: &'l [&'l str],
    pub filters: &'l [Filter<'l>],
    /// Set by `--json`, `| json` or `| text`.
    pub format: Option<OutputFormat>,
    /// The command as typed, including filters.
    pub source: &'l str,
}

/// The commands of one line, in order. An empty line or a comment (`# ...`) has no commands.
#[derive(Debug, Default)]
pub struct ParsedLine<'a> {
    words: Vec<&'a str, LINE_TOKENS_MAX>,
    filters: Vec<Filter<'a>, LINE_FILTERS_MAX>,
    commands: Vec<Parts<'a>, LINE_COMMANDS_MAX>,
}

#[derive(Debug)]
struct Parts<'a> {
    watch: Option<Duration>,
    words: Range<usize>,
    filters: Range<usize>,
    format: Option<OutputFormat>,
    source: &'a str,
}

impl<'a> ParsedLine<'a> {
    pub fn parse(text: &'a str, scratch: &'a mut TokenBuffer) -> Result<Self, ParseError> {
        let text = if text.trim_start().starts_with('#') {
            ""
        } else {
            text
        };

        match scratch.tokenize(text)? {
            LexerState::Normal => {}
            LexerState::InQuote { quote, at } => {
                return Err(ParseError::UnclosedQuote {
                    quote,
                    position: position(text, at),
                });
            }
            LexerState::InBackslash { at } => {
                return Err(ParseError::TrailingBackslash {
                    position: position(text, at),
                });
            }
        }

        let mut line = Self::default();
        let source = Source {
            typed: text,
            words: scratch.text(),
        };
        let tokens = scratch.tokens();
        for tokens in tokens.split(|token| matches!(token, Token::Semicolon { .. })) {
            // Skip empty commands.
            if !tokens.is_empty() {
                line.add_command(&source, tokens)?;
            }
        }
        Ok(line)
    }

    pub fn commands(&self) -> impl ExactSizeIterator<Item = ParsedCommand<'_>> {
        self.commands.iter().map(|parts| ParsedCommand {
            watch: parts.watch,
            words: &self.words[parts.words.clone()],
            filters: &self.filters[parts.filters.clone()],
            format: parts.format,
            source: parts.source,
        })
    }

    fn add_command(&mut self, source: &Source<'a>, tokens: &[Token]) -> Result<(), ParseError> {
        let mut stages = tokens.split(|token| matches!(token, Token::Bar { .. }));
        let command = stages.next().unwrap_or_default();
        let words_start = self.words.len();
        self.add_words(source, command)?;
        let (watch, skipped) = watch_prefix(&self.words[words_start..])?;
        let words = words_start + skipped..self.words.len();
        if words.is_empty() {
            return Err(match tokens.get(command.len()) {
                Some(bar) => ParseError::NoCommandBeforeBar {
                    position: position(source.typed, bar.raw().start),
                },
                None => ParseError::NoCommand,
            });
        }

        let filters_start = self.filters.len();
        let has_flag = tokens.iter().any(|t| matches!(t, Token::JsonFlag { .. }));
        let mut format = has_flag.then_some(OutputFormat::Json);
        let mut stage_end = command.len();
        for stage in stages {
            if stage.is_empty() {
                return Err(ParseError::NoFilter {
                    position: position(source.typed, tokens[stage_end].raw().start),
                });
            }
            stage_end += 1 + stage.len();
            format = self.add_filter(source, stage)?.or(format);
            if self.filters.len() - filters_start > FILTERS_MAX {
                return Err(ParseError::TooManyFilters);
            }
        }

        self.commands
            .push(Parts {
                watch,
                words,
                filters: filters_start..self.filters.len(),
                format,
                source: source.typed_as(tokens),
            })
            .map_err(|_| ParseError::TooManyCommands)
    }

    fn add_words(&mut self, source: &Source<'a>, tokens: &[Token]) -> Result<(), ParseError> {
        let start = self.words.len();
        for token in tokens {
            let Token::Word { text, raw } = token else {
                continue;
            };
            if self.words.len() - start == WORDS_MAX {
                return Err(ParseError::TooManyWords {
                    position: position(source.typed, raw.start),
                });
            }
            self.words
                .push(&source.words[text.clone()])
                .map_err(|_| ParseError::TooManyTokens)?;
        }
        Ok(())
    }

    /// Adds a row filter, or returns the output format that the stage selects.
    fn add_filter(
        &mut self,
        source: &Source<'a>,
        stage: &[Token],
    ) -> Result<Option<OutputFormat>, ParseError> {
        let start = self.words.len();
        self.add_words(source, stage)?;
        if self.words.len() == start {
            return Ok(None);
        }
        let parsed = Filter::parse(&self.words[start..], source.arguments(stage))?;
        self.words.truncate(start);
        match parsed {
            PipelineStage::Format(format) => Ok(Some(format)),
            PipelineStage::Filter(filter) => {
                let pushed = self.filters.push(filter);
                pushed.map_err(|_| ParseError::TooManyFilters)?;
                Ok(None)
            }
        }
    }
}

/// The line as it was typed, and its words without quotes.
struct Source<'a> {
    typed: &'a str,
    words: &'a str,
}

impl<'a> Source<'a> {
    /// Returns the words after the stage's first word, as one string.
    fn arguments(&self, stage: &[Token]) -> &'a str {
        let mut ranges = stage.iter().filter_map(|token| match token {
            Token::Word { text, .. } => Some(text),
            _ => None,
        });
        let _name = ranges.next();
        match (ranges.next(), ranges.next_back()) {
            (Some(first), Some(last)) => &self.words[first.start..last.end],
            (Some(only), None) => &self.words[only.clone()],
            (None, _) => "",
        }
    }

    fn typed_as(&self, tokens: &[Token]) -> &'a str {
        match (tokens.first(), tokens.last()) {
            (Some(first), Some(last)) => &self.typed[first.raw().start..last.raw().end],
            _ => "",
        }
    }
}

/// Parses an optional `watch SECONDS` prefix. Returns the period and the number of words consumed.
fn watch_prefix(words: &[&str]) -> Result<(Option<Duration>, usize), ParseError> {
    match words {
        ["watch"] | ["watch", _] => Err(ParseError::WatchUsage),
        ["watch", _, "watch", ..] => Err(ParseError::NestedWatch),
        ["watch", seconds, ..] => match period(seconds) {
            Some(period) => Ok((Some(period), 2)),
            None => Err(ParseError::WatchSeconds {
                given: excerpt(seconds),
            }),
        },
        _ => Ok((None, 0)),
    }
}

/// Parses seconds with at most three decimals, within the range that `watch` accepts.
fn period(seconds: &str) -> Option<Duration> {
    let (whole, decimals) = seconds.split_once('.').unwrap_or((seconds, "0"));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    if !is_number(whole) || !is_number(decimals) || decimals.len() > 3 {
        return None;
    }
    let scale = [100, 10, 1][decimals.len() - 1];
    let millis = decimals.parse::<u64>().ok()? * scale;
    let millis = whole
        .parse::<u64>()
        .ok()?
        .checked_mul(1000)?
        .checked_add(millis)?;
    (WATCH_MILLIS_MIN..=WATCH_MILLIS_MAX)
        .contains(&millis)
        .then_some(Duration::from_millis(millis))
}

/// A short piece of the input, for quoting in an error message.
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
            suggestion: closest_match(name, FILTER_NAMES),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filter::ComparisonOperator;
    use std::string::{String, ToString};

    fn check(line: &str, inspect: impl FnOnce(&[ParsedCommand<'_>])) {
        let mut scratch = TokenBuffer::default();
        let line = ParsedLine::parse(line, &mut scratch).unwrap();
        let commands: std::vec::Vec<_> = line.commands().collect();
        inspect(&commands);
    }

    fn error(line: &str) -> String {
        let mut scratch = TokenBuffer::default();
        ParsedLine::parse(line, &mut scratch)
            .unwrap_err()
            .to_string()
    }

    #[test]
    fn an_empty_line_has_no_commands() {
        for line in ["", "  ", ";", " ; ;", "# it's a comment", "  #; help"] {
            check(line, |commands| assert!(commands.is_empty(), "{line}"));
        }
    }

    #[test]
    fn commands_have_words_and_filters_of_their_own() {
        let line = "mem status | where used > 10 | sort used desc|limit 3;; echo 'a;b' ";
        check(line, |commands| {
            let [mem, echo] = commands else {
                panic!("{commands:?}");
            };
            assert_eq!(mem.words, ["mem", "status"]);
            let used = Filter::Where {
                column: "used",
                relation: ComparisonOperator::Greater,
                value: "10",
            };
            let sorted = Filter::Sort {
                column: "used",
                is_descending: true,
            };
            assert_eq!(mem.filters, [used, sorted, Filter::Limit(3)]);
            assert_eq!(
                mem.source,
                "mem status | where used > 10 | sort used desc|limit 3"
            );
            assert_eq!((mem.format, mem.watch), (None, None));
            assert_eq!(echo.words, ["echo", "a;b"]);
            assert_eq!(echo.source, "echo 'a;b'");
            assert!(echo.filters.is_empty());
        });
    }

    #[test]
    fn json_is_asked_for_as_a_word_or_as_a_filter() {
        for line in [
            "--json cpu",
            "cpu --json",
            "cpu|json",
            "cpu | sort core --json",
        ] {
            check(line, |commands| {
                assert_eq!(commands[0].words, ["cpu"], "{line}");
                assert_eq!(commands[0].format, Some(OutputFormat::Json), "{line}");
            });
        }
        check("echo '--json'; cpu --json", |commands| {
            assert_eq!(commands[0].words, ["echo", "--json"]);
            assert_eq!(
                [commands[0].format, commands[1].format],
                [None, Some(OutputFormat::Json)]
            );
        });
    }

    #[test]
    fn watch_is_a_prefix_with_seconds() {
        check("watch 0.5 cpu | limit 1; watch 2 --json mem", |commands| {
            assert_eq!(commands[0].watch, Some(Duration::from_millis(500)));
            assert_eq!(commands[0].words, ["cpu"]);
            assert_eq!(commands[1].watch, Some(Duration::from_secs(2)));
            assert_eq!(
                (commands[1].words, commands[1].format),
                (&["mem"][..], Some(OutputFormat::Json))
            );
        });
        check("help watch", |commands| {
            assert_eq!((commands[0].watch, commands[0].words.len()), (None, 2));
        });
    }

    #[test]
    fn a_match_takes_all_its_words_as_one_text() {
        check("log | match 'raft  :' vote", |commands| {
            assert_eq!(commands[0].filters, [Filter::Match("raft  : vote")]);
        });
    }

    #[test]
    fn errors_give_a_position_and_a_hint() {
        let many_words = "a ".repeat(WORDS_MAX + 1);
        let many_filters = std::format!("a{}", "|limit 1".repeat(FILTERS_MAX + 1));
        let many_commands = "a;".repeat(LINE_COMMANDS_MAX + 1);
        let long = "a".repeat(2000);
        let cases = [
            ("echo é 'b", "unclosed quote ' at character 8"),
            (
                "echo \\",
                "nothing after the backslash at character 6; write \\\\ for a backslash",
            ),
            ("| limit 1", "missing command before the bar at character 1"),
            (
                "--json | limit 1",
                "missing command before the bar at character 8",
            ),
            ("--json", "missing command; see help"),
            (
                "cpu | | limit 1",
                "missing filter after the bar at character 5; expected one of where, sort, limit, match, json, text",
            ),
            (
                "cpu |",
                "missing filter after the bar at character 5; expected one of where, sort, limit, match, json, text",
            ),
            (
                "cpu | srot core",
                "unknown filter \"srot\"; did you mean \"sort\"?",
            ),
            (
                "cpu | xyzzy",
                "unknown filter \"xyzzy\"; expected one of where, sort, limit, match, json, text",
            ),
            ("cpu | limit", "invalid filter; usage: limit N"),
            (
                "cpu | limit ten",
                "invalid limit \"ten\"; expected a number of rows",
            ),
            (
                "cpu | sort core down",
                "invalid filter; usage: sort COLUMN [desc]",
            ),
            (
                "cpu | where core",
                "invalid filter; usage: where COLUMN=VALUE (or != < > <= >=)",
            ),
            (
                "watch 2",
                "usage: watch SECONDS COMMAND, for example watch 2 status",
            ),
            (
                "watch soon cpu",
                "invalid SECONDS \"soon\"; expected 0.1 to 86400",
            ),
            (
                "watch 0 cpu",
                "invalid SECONDS \"0\"; expected 0.1 to 86400",
            ),
            ("watch 1 watch 2 cpu", "watch cannot repeat watch"),
            ("echo a\x07", "control character at character 7"),
            (
                &many_words,
                "too many words from character 129 on (at most 64 per command)",
            ),
            (
                &many_filters,
                "too many filters (at most 8 per command, 32 per line)",
            ),
            (&many_commands, "too many commands in one line (at most 16)"),
            (&long, "line too long: 2000 bytes (at most 1024)"),
        ];

        for (line, expected) in cases {
            assert_eq!(error(line), expected, "{line}");
        }
    }
}
