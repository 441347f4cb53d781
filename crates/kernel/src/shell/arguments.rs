//! Matches the words of a command line to an action's arguments.
//!
//! This happens before authorisation, so that a role's check and the handler see the same values.

use super::catalog;
use super::catalog::suggest::{did_you_mean, expected};
use crate::subsystem::{Action, Argument, ArgumentKind, Failure, UsageLine, excerpt};
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use rayos_base::closest::closest_match;
use rayos_base::limits::TENANTS_MAX;
use rayos_base::tenant::Tenant;

const SHORT_OPTIONS: [(&str, &str); 6] = [
    ("-c", "--count"),
    ("-f", "--follow"),
    ("-f", "--force"),
    ("-n", "--count"),
    ("-n", "--tail"),
    ("-o", "--output"),
];

fn spells(word: &str, option: &str) -> bool {
    word == option || SHORT_OPTIONS.contains(&(word, option))
}

/// Returns the validated arguments in the order of their declaration.
pub(super) fn bind<'a>(usage: &UsageLine, words: &[&'a str]) -> Result<Vec<Cow<'a, str>>, Failure> {
    let action = usage.action;
    let slots = if action.has_named_arguments() {
        sort_into_slots(usage, words)?
    } else {
        names_first(usage, words).into_iter().map(Some).collect()
    };
    for (index, word) in slots.iter().enumerate() {
        match (word, argument_at(action, index)) {
            (Some(word), Some(argument)) => check_kind(argument, word)?,
            (Some(word), None) => {
                return Err(usage.error(format_args!("unexpected argument \"{}\"", excerpt(word))));
            }
            (None, _) => {}
        }
    }
    for (index, argument) in action.arguments.iter().enumerate() {
        if argument.is_required && !matches!(slots.get(index), Some(Some(_))) {
            return Err(usage.error(format_args!("missing {argument}")));
        }
    }
    let words = Vec::from_iter(slots.into_iter().map(Option::unwrap_or_default));
    Ok(respell_options(action, &words))
}

/// Moves the required arguments in front of the options that the handler parses.
fn names_first<'a>(usage: &UsageLine, words: &[&'a str]) -> Vec<&'a str> {
    let table = usage.action.option_table();
    let mut words = words.to_vec();
    // These follow Docker, for which the order matters.
    if matches!(
        (usage.command.name, usage.action.name),
        ("containers", "run" | "create")
    ) {
        return words;
    }
    for index in 0..usage
        .action
        .arguments
        .iter()
        .filter(|it| it.is_required)
        .count()
    {
        let mut at = index;
        while let Some((name, attached)) = words.get(at).map(|it| split_value(it))
            && let Some(option) = table.iter().find(|it| spells(name, it.long_name()))
        {
            at += 1 + usize::from(option.value_name().is_some() && attached.is_none());
        }
        match words.get_mut(index..=at) {
            Some(options_and_name) => options_and_name.rotate_right(1),
            None => words.truncate(index),
        }
    }
    words
}

/// Returns the argument at `index`, or else the last one if that may be repeated.
fn argument_at(action: &Action, index: usize) -> Option<&'static Argument> {
    let repeated = action.arguments.last().filter(|last| last.is_repeated);
    action.arguments.get(index).or(repeated)
}

/// Puts each option in its slot, and the other words in the positional slots. Words that are left over follow.
fn sort_into_slots<'a>(
    usage: &UsageLine,
    words: &[&'a str],
) -> Result<Vec<Option<&'a str>>, Failure> {
    let declared = usage.action.arguments;
    let mut slots = vec![None; declared.iter().filter(|it| !it.is_repeated).count()];
    let mut words = words.iter().copied();
    let mut bare = Vec::new();
    while let Some(word) = words.next().filter(|it| *it != "--") {
        let (name, attached) = split_value(word);
        let is_named = |it: &Argument| spells(name, it.option);
        let Some(index) = declared
            .iter()
            .position(is_named)
            .filter(|_| !name.is_empty())
        else {
            // A mode such as `---r--r--` is a value.
            if name.starts_with("--") && !name[1..].contains("--") {
                return Err(usage.error(format_args!("unknown option \"{}\"", excerpt(name))));
            }
            bare.push(word);
            continue;
        };

        let value = match (declared[index].kind, attached) {
            (ArgumentKind::Flag, None) => declared[index].option,
            (ArgumentKind::Flag, Some(_)) => {
                return Err(usage.error(format_args!("{name} takes no value")));
            }
            _ => attached.or_else(|| words.next()).unwrap_or_default(),
        };
        if slots[index].replace(value).is_some() {
            return Err(usage.error(format_args!("{name} is given twice")));
        }
    }

    let mut bare = bare.into_iter().chain(words);
    for (slot, argument) in slots.iter_mut().zip(declared) {
        if argument.is_positional() {
            *slot = bare.next();
        }
        if *slot == Some("") && !(argument.is_required && argument.is_positional()) {
            return Err(usage.error(format_args!("missing {}", argument.name)));
        }
    }
    slots.extend(bare.map(Some));
    Ok(slots)
}

/// Writes the options that the handler parses as its table names them: `--memory=1G` may become `mem=1G`.
fn respell_options<'a>(action: &Action, words: &[&'a str]) -> Vec<Cow<'a, str>> {
    // In Docker's order, with options before the image, the words after it belong to the program.
    let is_name_first = !action
        .arguments
        .iter()
        .zip(words)
        .any(|(it, word)| it.is_required && word.starts_with('-'));
    let table = if is_name_first {
        action.option_table()
    } else {
        Vec::new()
    };

    let mut words = words.iter().copied().peekable();
    let mut out = Vec::new();
    while let Some(word) = words.next_if(|it| *it != "--") {
        let (name, attached) = split_value(word);
        match table.iter().find(|it| spells(name, it.long_name())) {
            Some(option) if option.value_name().is_some() => {
                let value = attached.or_else(|| words.next());
                if option.name.ends_with('=') {
                    out.push([option.name, value.unwrap_or_default()].concat().into())
                } else {
                    out.extend([option.name].into_iter().chain(value).map(Cow::from))
                }
            }
            Some(flag) if attached.is_none() => out.push(flag.name.into()),
            _ => out.push(word.into()),
        }
    }
    out.extend(words.map(Cow::from));
    out
}

/// Splits `--size=1G` into name and value.
fn split_value(word: &str) -> (&str, Option<&str>) {
    word.split_once('=')
        .map_or((word, None), |(name, value)| (name, Some(value)))
}

fn check_kind(argument: &'static Argument, word: &str) -> Result<(), Failure> {
    let excerpt = excerpt(word);
    let invalid = |hint: String| format!("invalid {} \"{excerpt}\"; {hint}", argument.name);
    let text = match argument.kind {
        ArgumentKind::Text
        | ArgumentKind::File
        | ArgumentKind::Service
        | ArgumentKind::Phrase(_)
        | ArgumentKind::Options(_)
        | ArgumentKind::Flag => return Ok(()),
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
