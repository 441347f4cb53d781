//! `help`: lists, explains and searches commands.

use super::aliases::{candidates, expand_noun, rest_of_name, subcommands};
use super::suggest::{next_words, unknown_name};
use crate::shell::catalog::{self, commands};
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_shell::filter::FILTER_USAGE;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Shell,
    "help",
    "list the commands, explain one, or search with -s",
    "TOPIC is a command, maybe with its subcommand, a group, or all. Filters follow a command after a |: where COLUMN=VALUE, sort COLUMN [desc], limit N, match TEXT, json, text. A ; separates commands.",
    &[sole_action(
        &[any_number_of(
            "TOPIC",
            ArgumentKind::Phrase(offer),
        )],
        READ_ONLY,
        read_only(run),
    )],
).with_examples(&["help storage", "help storage create", "help -s certificate"])];

/// The option that searches the names and descriptions of commands.
const SEARCH: &str = "-s";

/// The lines below the names of the commands. Together they fit a terminal of 60 by 24.
const NEXT_STEPS: [(&str, &str); 5] = [
    ("status", "is everything all right?"),
    ("tour", "walk through the systems of this machine"),
    (
        "help schedule",
        "explain a command; this one deploys services",
    ),
    ("help all", "what each command is for, and the filters"),
    ("help -s WORD", "search"),
];

fn offer(words: &[&str], offer: &mut dyn FnMut(&'static str)) {
    match words {
        [] => {
            commands().for_each(|command| offer(command.name));
            Group::ALL.iter().for_each(|group| offer(group.name()));
        }
        [noun, rest @ ..] => {
            let next = catalog::find(noun).map(|it| next_words(it, rest));
            next.into_iter().flatten().for_each(offer);
        }
    }
}

fn run(call: &Call, _: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    match call.arguments {
        [] => overview(report),
        ["all"] => list(report),
        [SEARCH, words @ ..] => search(words, report)?,
        [word] if let (Some(group), None) = (Group::parse(word), catalog::find(word)) => {
            list_group(group, report)
        }
        words => explain(words, report)?,
    }
    Ok(())
}

/// Lists the names of all commands, by group.
fn overview(report: &mut Report) {
    let mut groups = report.fields("");
    for group in Group::ALL {
        let members = commands().filter(|command| command.group == group);
        let mut names = Vec::from_iter(members.map(|command| command.name));
        names.sort_indirect();
        groups.text(group.name(), &names.join(" "));
    }

    let mut steps = report.fields("");
    for (line, purpose) in NEXT_STEPS {
        steps.text(line, purpose);
    }
}

fn list(report: &mut Report) {
    Group::ALL
        .into_iter()
        .for_each(|group| list_group(group, report));
    let mut table = report.table("filters", columns![filter]);
    for (_, usage) in FILTER_USAGE {
        table.row(cells! { usage });
    }
    report.text("").line(
        "help COMMAND explains a command, help -s WORD searches; COMMAND | FILTER filters an answer; a semicolon separates commands",
    );
}

fn list_group(group: Group, report: &mut Report) {
    for command in commands().filter(|command| command.group == group) {
        let mut table = report.continue_table(group.name(), columns![command description]);
        table.row(cells! { command.name, command.summary });
    }
}

/// Lists the subcommands whose name and summary contain all of `words`. If a command has no matching subcommand, its
/// own summary and details are searched instead.
fn search(words: &[&str], report: &mut Report) -> Result<(), Failure> {
    if words.is_empty() {
        return Err(Failure::malformed(format_args!(
            "missing WORD; usage: help {SEARCH} WORD..."
        )));
    }
    let is_match = |text: String| {
        let text = text.to_lowercase();
        words.iter().all(|word| text.contains(&word.to_lowercase()))
    };
    let mut table = report.table("commands", columns![command description]);
    for command in commands() {
        let mut is_found = false;
        for (name, action) in subcommands(command) {
            let name = full_name(command, name);
            let description = description(command, action);
            if is_match(format!("{name} {description}")) {
                is_found = true;
                table.row(cells! { format_args!("{name}"), description });
            }
        }
        if !is_found && is_match(format!("{} {}", command.summary, command.details)) {
            table.row(cells! { command.name, command.summary });
        }
    }
    Ok(())
}

/// The action's summary, or the command's if the action has none.
fn description(command: &'static Command, action: &'static Action) -> &'static str {
    match action.summary {
        "" => command.summary,
        summary => summary,
    }
}

fn full_name(command: &Command, subcommand: &str) -> String {
    format!("{} {subcommand}", command.name).trim_end().into()
}

/// Explains a command, or those of its subcommands that begin with the other words.
fn explain(topic: &[&str], report: &mut Report) -> Result<(), Failure> {
    let words = expand_noun(topic);
    let by_prefix = catalog::find(words[0]).map(|command| {
        let mut all = subcommands(command);
        all.retain(|it| rest_of_name(it.0, &words[1..]).is_some());
        (command, all)
    });
    let by_alias = || {
        let found = candidates(topic)
            .into_iter()
            .find(|it| it.argument_count == 0)?;
        Some((
            found.command,
            Vec::from([(found.action.name, found.action)]),
        ))
    };
    let found = by_prefix.filter(|it| !it.1.is_empty()).or_else(by_alias);
    let (command, selected) = found.ok_or_else(|| unknown_name(topic))?;

    let is_whole = selected.len() >= command.actions.len();
    let mut lines = report.text("");
    match selected[..] {
        [(name, action)] => lines
            .line(format_args!(
                "{}: {}",
                full_name(command, name),
                description(command, action)
            ))
            .line(format_args!(
                "usage: {}{}",
                full_name(command, name),
                action.syntax(|_| true)
            )),
        _ => lines.line(format_args!("{}: {}", command.name, command.summary)),
    };

    let mut placeholders = selected
        .iter()
        .flat_map(|it| it.1.arguments)
        .map(|it| it.name);
    let explains_arguments =
        placeholders.any(|it| !["", "NAME", "FILE"].contains(&it) && command.details.contains(it));
    if !command.details.is_empty() && (is_whole || explains_arguments) {
        lines.line(command.details);
    }

    for example in command.examples {
        if is_whole
            || selected
                .iter()
                .any(|it| example.starts_with(&full_name(command, it.0)))
        {
            report
                .continue_text("examples")
                .line(format_args!("  {example}"));
        }
    }

    if selected.len() > 1 {
        list_subcommands(command, &selected, !is_whole, report);
    }
    if let [(_, action)] = selected[..] {
        list_options(action, report);
    }

    if let Some(group) = Group::parse(command.name).filter(|_| is_whole) {
        let others = commands().filter(|it| it.group == group && it.name != command.name);
        let names = Vec::from_iter(others.map(|it| it.name)).join(", ");
        report.text("see also").line(names.as_str());
    }
    Ok(())
}

fn list_subcommands(
    command: &'static Command,
    selected: &[(&str, &'static Action)],
    shows_options: bool,
    report: &mut Report,
) {
    let mut table = report.table("", columns![subcommand description]);
    let mut example = None;
    for (name, action) in selected {
        let is_default = command.has_default && *name == command.actions[0].name;
        let note = if is_default { " (default)" } else { "" };
        let usage = if shows_options || action.arguments.iter().all(Argument::is_positional) {
            format!("{name}{}", action.syntax(|_| true))
        } else {
            example.get_or_insert(name);
            format!("{name}{} *", action.syntax(Argument::is_positional))
        };
        table.row(cells! { usage.as_str(), format_args!("{}{note}", action.summary) });
    }
    if let Some(name) = example {
        report.text("").line(format_args!(
            "* has options, as in: help {} {name}",
            command.name
        ));
    }
}

fn list_options(action: &Action, report: &mut Report) {
    let mut add = |option: &str, what: &str| {
        report
            .continue_table("", columns![argument description])
            .row(cells! { option, what });
    };
    for argument in action.arguments {
        match argument.kind {
            ArgumentKind::Keyword(words @ [_, _, ..]) => {
                add(&argument.to_string(), &words.join(", "))
            }
            ArgumentKind::Options(table) => table().iter().for_each(|it| add(it.usage, it.summary)),
            _ => {}
        }
    }
}
