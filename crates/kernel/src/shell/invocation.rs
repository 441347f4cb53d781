//! Command lookup and argument validation.

use crate::shell::catalog;
use crate::shell::suggest;
use crate::subsystem::{
    Action, Argument, ArgumentKind, Call, Command, Failure, UsageLine, excerpt,
};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::closest::closest_match;
use rayos_base::limits::TENANTS_MAX;
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::verdict::Verdict;

/// Resolves `words` to a validated call.
pub(crate) fn resolve<'a>(words: &'a [&'a str], subject: Subject) -> Result<Call<'a>, Failure> {
    if let Some(call) = help_call(words, subject) {
        return Ok(call);
    }
    let (name, rest) = words.split_first().unwrap_or((&"", &[]));
    let command = catalog::find(name).ok_or_else(|| unknown_command(name))?;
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
    let is_action = || matches!(named.find_action(rest), Some((_, [])));
    let command = catalog::find("help").filter(|_| rest.is_empty() || is_action())?;
    Some(Call {
        command,
        action: &command.actions[0],
        arguments,
        subject,
    })
}

fn check(call: &Call) -> Result<(), Failure> {
    let (command, action) = (call.command, call.action);
    for (index, word) in call.arguments.iter().enumerate() {
        let Some(argument) = argument_at(action, index) else {
            let (word, usage) = (excerpt(word), UsageLine { command, action });
            let text = format_args!("unexpected argument \"{word}\"; usage: {usage}");
            return Err(Failure::malformed(text));
        };
        check_kind(argument, word)?;
    }
    match action.arguments.get(call.arguments.len()) {
        Some(argument) if argument.is_required => Err(call.missing_argument(call.arguments.len())),
        _ => Ok(()),
    }
}

/// Returns the argument at `index`. If `index` is past the end and the last argument is repeatable, returns that
/// argument.
pub(crate) fn argument_at(action: &'static Action, index: usize) -> Option<&'static Argument> {
    let repeated = action.arguments.last().filter(|last| last.is_repeated);
    action.arguments.get(index).or(repeated)
}

type Found<'a> = (&'static Action, &'a [&'a str]);

fn find_action<'a>(command: &'static Command, words: &'a [&'a str]) -> Result<Found<'a>, Failure> {
    if !command.has_subcommands() {
        return Ok((&command.actions[0], words));
    }
    let Some(word) = words.first() else {
        return match command.has_default {
            true => Ok((&command.actions[0], words)),
            false => {
                let (name, hint) = (command.name, expected_actions(command));
                let text = format_args!("missing subcommand of {name}; {hint}");
                Err(Failure::malformed(text))
            }
        };
    };
    match command.find_action(words) {
        Some(found) => Ok(found),
        None => Err(unknown_action(command, word)),
    }
}

pub(crate) fn unknown_command(word: &str) -> Failure {
    let hint = suggest::closest_command(word).map_or("see help".into(), did_you_mean);
    let text = format_args!("unknown command \"{}\"; {hint}", excerpt(word));
    Failure::with_verdict(Verdict::Unknown, text)
}

pub(crate) fn unknown_action(command: &'static Command, word: &str) -> Failure {
    let suggestion = closest_match(word, command.actions.iter().map(|action| action.name));
    let hint = suggestion.map_or_else(|| expected_actions(command), did_you_mean);
    let (word, name) = (excerpt(word), command.name);
    let text = format_args!("unknown subcommand \"{word}\" of {name}; {hint}");
    Failure::with_verdict(Verdict::Unknown, text)
}

fn check_kind(argument: &'static Argument, word: &str) -> Result<(), Failure> {
    let excerpt = excerpt(word);
    let invalid = |hint: String| format!("invalid {} \"{excerpt}\"; {hint}", argument.name);
    let text = match argument.kind {
        ArgumentKind::Text | ArgumentKind::File | ArgumentKind::Phrase(_) => return Ok(()),
        ArgumentKind::Keyword(words) if words.contains(&word) => return Ok(()),
        ArgumentKind::Keyword([only]) => format!("unexpected \"{excerpt}\"; expected {only}"),
        ArgumentKind::Keyword(words) => {
            let suggestion = closest_match(word, words.iter().copied());
            invalid(suggestion.map_or_else(|| expected(words), did_you_mean))
        }
        ArgumentKind::Command if catalog::find(word).is_some() => return Ok(()),
        ArgumentKind::Command => {
            let names = catalog::commands().map(|command| command.name);
            invalid(closest_match(word, names).map_or("see help".into(), did_you_mean))
        }
        ArgumentKind::Tenant { min } => match Tenant::parse(word) {
            Some(tenant) if tenant.index() >= min => return Ok(()),
            _ => format!(
                "no tenant \"{excerpt}\"; tenants are tenant-{min} to tenant-{}",
                TENANTS_MAX - 1
            ),
        },
        ArgumentKind::Number { min, max } => match word.parse() {
            Ok(number) if (min..=max).contains(&number) => return Ok(()),
            _ => invalid(format!("expected a number from {min} to {max}")),
        },
    };
    Err(Failure::malformed(format_args!("{text}")))
}

fn did_you_mean(suggestion: &str) -> String {
    format!("did you mean \"{suggestion}\"?")
}

fn expected(words: &[&str]) -> String {
    format!("expected one of {}", words.join(", "))
}

fn expected_actions(command: &Command) -> String {
    match command.has_subcommands() {
        true => expected(&Vec::from_iter(command.actions.iter().map(|it| it.name))),
        false => "it has none".into(),
    }
}
