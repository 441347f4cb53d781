//! Command lookup and argument validation.

use crate::shell::catalog;
use crate::shell::command_error::CommandError;
use crate::shell::suggest;
use crate::subsystem::{Action, Argument, ArgumentKind, Call, Command};
use rayos_base::closest::closest;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;

/// Resolves `words` to a validated call.
pub fn resolve<'a>(words: &'a [&'a str], subject: Subject) -> Result<Call<'a>, CommandError> {
    if let Some(call) = help_call(words, subject) {
        return Ok(call);
    }
    let (name, rest) = words.split_first().unwrap_or((&"", &[]));
    let command = catalog::find(name).ok_or_else(|| CommandError::UnknownCommand {
        word: CommandError::excerpt(name),
        suggestion: suggest::command(name),
    })?;
    let (action, arguments) = find_action(command, rest)?;
    let call = Call {
        command,
        action,
        arguments,
        subject,
    };
    check(&call)?;
    Ok(call)
}

/// Treats `net ping --help` as `help net ping`. After other arguments `--help` is an ordinary argument, so that any
/// text can be printed or written to a file.
fn help_call<'a>(words: &'a [&'a str], subject: Subject) -> Option<Call<'a>> {
    let (&("--help" | "-h"), arguments) = words.split_last()? else {
        return None;
    };
    let (name, rest) = arguments.split_first()?;
    let named = catalog::find(name)?;
    let is_action = || matches!(named.action_of(rest), Some((_, [])));
    let command = catalog::find("help").filter(|_| rest.is_empty() || is_action())?;
    Some(Call {
        command,
        action: &command.actions[0],
        arguments,
        subject,
    })
}

fn check(call: &Call<'_>) -> Result<(), CommandError> {
    let (command, action) = (call.command, call.action);
    for (index, word) in call.arguments.iter().enumerate() {
        let Some(argument) = argument_at(action, index) else {
            return Err(CommandError::TooManyArguments {
                command,
                action,
                word: CommandError::excerpt(word),
            });
        };
        check_kind(argument, word)?;
    }
    match action.arguments.get(call.arguments.len()) {
        Some(argument) if argument.is_required => Err(CommandError::MissingArgument {
            command,
            action,
            argument,
        }),
        _ => Ok(()),
    }
}

/// The argument at `index`; past the end, the last argument if it is repeatable.
pub fn argument_at(action: &'static Action, index: usize) -> Option<&'static Argument> {
    let repeated = action.arguments.last().filter(|last| last.is_repeated);
    action.arguments.get(index).or(repeated)
}

type Found<'a> = (&'static Action, &'a [&'a str]);

fn find_action<'a>(
    command: &'static Command,
    words: &'a [&'a str],
) -> Result<Found<'a>, CommandError> {
    if !command.has_actions() {
        return Ok((&command.actions[0], words));
    }
    let Some(word) = words.first() else {
        return match command.has_default {
            true => Ok((&command.actions[0], words)),
            false => Err(CommandError::MissingAction { command }),
        };
    };
    match command.action_of(words) {
        Some(found) => Ok(found),
        None => Err(unknown_action(command, word)),
    }
}

pub fn unknown_action(command: &'static Command, word: &str) -> CommandError {
    CommandError::UnknownAction {
        command,
        word: CommandError::excerpt(word),
        suggestion: closest(word, command.actions.iter().map(|action| action.name)),
    }
}

fn check_kind(argument: &'static Argument, word: &str) -> Result<(), CommandError> {
    let not_one_of = |suggestion| CommandError::NotOneOf {
        argument,
        word: CommandError::excerpt(word),
        suggestion,
    };
    match argument.kind {
        ArgumentKind::Text | ArgumentKind::File | ArgumentKind::Phrase(_) => Ok(()),
        ArgumentKind::Keyword(words) if words.contains(&word) => Ok(()),
        ArgumentKind::Keyword(words) => Err(not_one_of(closest(word, words.iter().copied()))),
        ArgumentKind::Command if catalog::find(word).is_some() => Ok(()),
        ArgumentKind::Command => {
            let names = catalog::commands().map(|command| command.name);
            Err(not_one_of(closest(word, names)))
        }
        ArgumentKind::Tenant { min } => match Tenant::parse(word) {
            Some(tenant) if tenant.index() >= min => Ok(()),
            _ => Err(CommandError::NotATenant {
                min,
                word: CommandError::excerpt(word),
            }),
        },
        ArgumentKind::Number { min, max } => match word.parse() {
            Ok(number) if (min..=max).contains(&number) => Ok(()),
            _ => Err(CommandError::NotANumber {
                argument,
                min,
                max,
                word: CommandError::excerpt(word),
            }),
        },
    }
}
