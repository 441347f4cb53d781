//! A command as it was called: found in the catalog, its arguments checked.

use crate::shell::catalog;
use crate::shell::command_error::CommandError;
use crate::shell::suggest;
use crate::subsystem::{Action, Argument, Call, Command, Word};
use rayos_base::closest::closest;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;

/// Finds and checks what the words ask for.
pub fn resolve<'a>(words: &'a [&'a str], subject: Subject) -> Result<Call<'a>, CommandError> {
    if let Some(call) = of_help(words, subject) {
        return Ok(call);
    }
    let (name, rest) = words.split_first().unwrap_or((&"", &[]));
    let command = catalog::find(name).ok_or_else(|| CommandError::UnknownCommand {
        word: CommandError::shown(name),
        meant: suggest::command(name),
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

/// `net ping --help` is `help net ping`. Behind arguments it is one of them, so that every
/// text can be printed and written to files.
fn of_help<'a>(words: &'a [&'a str], subject: Subject) -> Option<Call<'a>> {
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
                word: CommandError::shown(word),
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

/// What stands at that place, the last argument again when it may be repeated.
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
        word: CommandError::shown(word),
        meant: closest(word, command.actions.iter().map(|action| action.name)),
    }
}

fn check_kind(argument: &'static Argument, word: &str) -> Result<(), CommandError> {
    let not_one_of = |meant| CommandError::NotOneOf {
        argument,
        word: CommandError::shown(word),
        meant,
    };
    match argument.kind {
        Word::Text | Word::File | Word::Phrase(_) => Ok(()),
        Word::Keyword(words) if words.contains(&word) => Ok(()),
        Word::Keyword(words) => Err(not_one_of(closest(word, words.iter().copied()))),
        Word::Command if catalog::find(word).is_some() => Ok(()),
        Word::Command => {
            let names = catalog::commands().map(|command| command.name);
            Err(not_one_of(closest(word, names)))
        }
        Word::Tenant { least } => match Tenant::parse(word) {
            Some(tenant) if tenant.index() >= least => Ok(()),
            _ => Err(CommandError::NotATenant {
                least,
                word: CommandError::shown(word),
            }),
        },
        Word::Number { least, most } => match word.parse() {
            Ok(number) if (least..=most).contains(&number) => Ok(()),
            _ => Err(CommandError::NotANumber {
                argument,
                least,
                most,
                word: CommandError::shown(word),
            }),
        },
    }
}
