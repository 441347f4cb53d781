//! Why a command was not run, and what the user can do about it.

use crate::subsystem::{Action, Argument, Command, FullName, UsageLine, Word};
use core::fmt;
use rayos_base::failure::{Failure, Shown};
use rayos_base::fixed::Text;
use rayos_base::limits::{SCRIPT_DEPTH_MAX, TENANTS_MAX};
use rayos_base::verdict::Verdict;

/// Errors of commands; those of a line's syntax are `ParseError`.
pub enum CommandError {
    UnknownCommand {
        word: Shown,
        meant: Option<&'static str>,
    },
    UnknownAction {
        command: &'static Command,
        word: Shown,
        meant: Option<&'static str>,
    },
    /// The command does nothing without a subcommand.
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
        word: Shown,
    },
    NotOneOf {
        argument: &'static Argument,
        word: Shown,
        meant: Option<&'static str>,
    },
    NotANumber {
        argument: &'static Argument,
        least: u64,
        most: u64,
        word: Shown,
    },
    /// `watch` in the middle of a command.
    OnlyInFront {
        command: &'static Command,
    },
    NotATenant {
        least: usize,
        word: Shown,
    },
    /// The command changes something, and the request had no token.
    NeedsToken {
        command: &'static Command,
        action: &'static Action,
    },
    /// A request gets one answer, and a script has many.
    ScriptNeedsAConsole,
    ScriptTooDeep,
    WatchNeedsAPerson,
    WatchOfAnAct,
    NeedsATerminal,
    NeedsAPerson,
}

impl CommandError {
    /// What a program is told that asked.
    pub const fn verdict(&self) -> Verdict {
        match self {
            Self::UnknownCommand { .. } | Self::UnknownAction { .. } => Verdict::Unknown,
            Self::NeedsToken { .. } => Verdict::NotALook,
            Self::ScriptTooDeep => Verdict::Failed,
            _ => Verdict::Malformed,
        }
    }

    pub fn shown(typed: &str) -> Shown {
        Text::cut_from(typed)
    }
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::of(error.verdict(), format_args!("{}", Sentence(&error)))
    }
}

struct Sentence<'a>(&'a CommandError);

impl fmt::Display for Sentence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            CommandError::UnknownCommand { word, meant } => {
                write!(f, "unknown command \"{word}\"; ")?;
                fmt_meant(*meant, "see help", f)
            }
            CommandError::UnknownAction {
                command,
                word,
                meant,
            } => {
                write!(f, "unknown subcommand \"{word}\" of {}; ", command.name)?;
                match meant {
                    Some(meant) => fmt_meant(Some(meant), "", f),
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
                argument.shown(),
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
                meant,
            } => {
                if let Word::Keyword([only]) = argument.kind {
                    return write!(f, "unexpected \"{word}\"; expected {only}");
                }
                write!(f, "invalid {} \"{word}\"; ", argument.name)?;
                match (meant, argument.kind) {
                    (None, Word::Keyword(words)) => fmt_expected(words.iter().copied(), f),
                    _ => fmt_meant(*meant, "see help", f),
                }
            }
            CommandError::NotANumber {
                argument,
                least,
                most,
                word,
            } => write!(
                f,
                "invalid {} \"{word}\"; expected a number from {least} to {most}",
                argument.name
            ),
            CommandError::OnlyInFront { command } => {
                write!(f, "{} must be the first word of a command", command.name)
            }
            CommandError::NotATenant { least, word } => {
                let last = TENANTS_MAX - 1;
                write!(
                    f,
                    "no tenant \"{word}\"; tenants are tenant-{least} to tenant-{last}"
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
            CommandError::WatchNeedsAPerson => f.write_str("watch needs an interactive console"),
            CommandError::NeedsAPerson => f.write_str("this needs an interactive console"),
            CommandError::NeedsATerminal => f.write_str(
                "edit needs a terminal of known size; press Enter at an empty prompt and try again, or use ssh -t",
            ),
            CommandError::WatchOfAnAct => {
                f.write_str("watch repeats only commands that show something")
            }
        }
    }
}

fn fmt_meant(meant: Option<&str>, otherwise: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match meant {
        Some(meant) => write!(f, "did you mean \"{meant}\"?"),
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
