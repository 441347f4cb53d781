//! Why a command was not run, and what the user can do about it.

use crate::subsystem::{Action, Argument, ArgumentKind, Command, FullName, UsageLine};
use core::fmt;
use rayos_base::failure::{Excerpt, Failure};
use rayos_base::fixed::Text;
use rayos_base::limits::{SCRIPT_DEPTH_MAX, TENANTS_MAX};
use rayos_base::verdict::Verdict;

/// Command errors; see `ParseError` for syntax errors.
pub enum CommandError {
    UnknownCommand {
        word: Excerpt,
        suggestion: Option<&'static str>,
    },
    UnknownAction {
        command: &'static Command,
        word: Excerpt,
        suggestion: Option<&'static str>,
    },
    /// The command requires a subcommand.
    MissingAction {
        command: &'static Command,
    },
    MissingArgument {
        command: &'static Command,
        action: &'static Action,
        argument: &'static Argument,
    },
    TooManyArguments {
        command: &'static Command,
        action: &'static Action,
        word: Excerpt,
    },
    NotOneOf {
        argument: &'static Argument,
        word: Excerpt,
        suggestion: Option<&'static str>,
    },
    NotANumber {
        argument: &'static Argument,
        min: u64,
        max: u64,
        word: Excerpt,
    },
    /// `watch` in the middle of a command.
    MustBeFirst {
        command: &'static Command,
    },
    NotATenant {
        min: usize,
        word: Excerpt,
    },
    /// The command changes something, and the request had no token.
    NeedsToken {
        command: &'static Command,
        action: &'static Action,
    },
    /// A request gets one response, but a script produces many.
    ScriptNeedsAConsole,
    ScriptTooDeep,
    WatchNotInteractive,
    WatchNotReadOnly,
    NeedsATerminal,
    NotInteractive,
}

impl CommandError {
    /// The error class reported to API clients.
    pub const fn verdict(&self) -> Verdict {
        match self {
            Self::UnknownCommand { .. } | Self::UnknownAction { .. } => Verdict::Unknown,
            Self::NeedsToken { .. } => Verdict::NotReadOnly,
            Self::ScriptTooDeep => Verdict::Failed,
            _ => Verdict::Malformed,
        }
    }

    pub fn excerpt(typed: &str) -> Excerpt {
        Text::truncated(typed)
    }
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::of(error.verdict(), format_args!("{}", ErrorMessage(&error)))
    }
}

struct ErrorMessage<'a>(&'a CommandError);

impl fmt::Display for ErrorMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            CommandError::UnknownCommand { word, suggestion } => {
                write!(f, "unknown command \"{word}\"; ")?;
                fmt_suggestion(*suggestion, "see help", f)
            }
            CommandError::UnknownAction {
                command,
                word,
                suggestion,
            } => {
                write!(f, "unknown subcommand \"{word}\" of {}; ", command.name)?;
                match suggestion {
                    Some(suggestion) => fmt_suggestion(Some(suggestion), "", f),
                    None => fmt_actions(command, f),
                }
            }
            CommandError::MissingAction { command } => {
                write!(f, "missing subcommand of {}; ", command.name)?;
                fmt_actions(command, f)
            }
            CommandError::MissingArgument {
                command,
                action,
                argument,
            } => write!(
                f,
                "missing {}; usage: {}",
                argument.display_name(),
                UsageLine { command, action }
            ),
            CommandError::TooManyArguments {
                command,
                action,
                word,
            } => write!(
                f,
                "unexpected argument \"{word}\"; usage: {}",
                UsageLine { command, action }
            ),
            CommandError::NotOneOf {
                argument,
                word,
                suggestion,
            } => {
                if let ArgumentKind::Keyword([only]) = argument.kind {
                    return write!(f, "unexpected \"{word}\"; expected {only}");
                }
                write!(f, "invalid {} \"{word}\"; ", argument.name)?;
                match (suggestion, argument.kind) {
                    (None, ArgumentKind::Keyword(words)) => fmt_expected(words.iter().copied(), f),
                    _ => fmt_suggestion(*suggestion, "see help", f),
                }
            }
            CommandError::NotANumber {
                argument,
                min,
                max,
                word,
            } => write!(
                f,
                "invalid {} \"{word}\"; expected a number from {min} to {max}",
                argument.name
            ),
            CommandError::MustBeFirst { command } => {
                write!(f, "{} must be the first word of a command", command.name)
            }
            CommandError::NotATenant { min, word } => {
                let last = TENANTS_MAX - 1;
                write!(
                    f,
                    "no tenant \"{word}\"; tenants are tenant-{min} to tenant-{last}"
                )
            }
            CommandError::NeedsToken { command, action } => write!(
                f,
                "{} needs POST and the kernel's token",
                FullName { command, action }
            ),
            CommandError::ScriptNeedsAConsole => f.write_str("scripts run only at a console"),
            CommandError::ScriptTooDeep => write!(
                f,
                "scripts are nested too deep (at most {SCRIPT_DEPTH_MAX}); does one run itself?"
            ),
            CommandError::WatchNotInteractive => f.write_str("watch needs an interactive console"),
            CommandError::NotInteractive => f.write_str("this needs an interactive console"),
            CommandError::NeedsATerminal => f.write_str(
                "edit needs a terminal of known size; press Enter at an empty prompt and try again, or use ssh -t",
            ),
            CommandError::WatchNotReadOnly => {
                f.write_str("watch repeats only commands that show something")
            }
        }
    }
}

fn fmt_suggestion(
    suggestion: Option<&str>,
    otherwise: &str,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    match suggestion {
        Some(suggestion) => write!(f, "did you mean \"{suggestion}\"?"),
        None => f.write_str(otherwise),
    }
}

fn fmt_actions(command: &Command, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if !command.has_actions() {
        return f.write_str("it has none");
    }
    fmt_expected(command.actions.iter().map(|action| action.name), f)
}

fn fmt_expected<'a>(
    names: impl Iterator<Item = &'a str>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    f.write_str("expected one of ")?;
    for (index, name) in names.enumerate() {
        let separator = if index == 0 { "" } else { ", " };
        write!(f, "{separator}{name}")?;
    }
    Ok(())
}
