//! `help`: lists, explains and searches commands.

use crate::shell::catalog::{self, commands};
use crate::shell::invocation::{unknown_action, unknown_command};
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_editor::filter::FILTER_USAGE;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Shell,
    "help",
    "list the commands, explain one, or search with -s",
    "Filters follow a command after a |: where COLUMN=VALUE, sort COLUMN [desc], limit N, match TEXT, json, text. A ; separates commands.",
    &[sole_action(
        &[any_number_of(
            "COMMAND|GROUP|-s",
            ArgumentKind::Phrase(offer),
        )],
        READ_ONLY,
        read_only(run),
    )],
)];

/// The option that searches the names and descriptions of commands.
const SEARCH: &str = "-s";

fn offer(words: &[&str], offer: &mut dyn FnMut(&'static str)) {
    if words.is_empty() {
        commands().for_each(|command| offer(command.name));
        Group::ALL.iter().for_each(|group| offer(group.name()));
    }
}

fn run(call: &Call, _: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let Some((word, rest)) = call.arguments.split_first() else {
        list(report);
        return Ok(());
    };
    if *word == SEARCH {
        return search(rest, report);
    }
    let group = Group::parse(word);
    match (catalog::find(word), group) {
        (Some(command), _) => explain(command, rest, report)?,
        (None, Some(_)) => {}
        (None, None) => return Err(unknown_command(word)),
    }
    if let Some(group) = group.filter(|_| rest.is_empty()) {
        list_group(group, report);
    }
    Ok(())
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
        let mut table = report.continue_table(group.name(), columns![command what]);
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
    let is_match = |text: alloc::string::String| {
        let text = text.to_lowercase();
        words.iter().all(|word| text.contains(&word.to_lowercase()))
    };
    let mut table = report.table("commands", columns![command what]);
    for command in commands() {
        let mut is_found = false;
        for action in command.actions {
            let name = FullCommandName { command, action };
            let description = description(command, action);
            if is_match(alloc::format!("{name} {description}")) {
                is_found = true;
                table.row(cells! { format_args!("{name}"), description });
            }
        }
        if !is_found && is_match(alloc::format!("{} {}", command.summary, command.details)) {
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

/// Explains a command, listing only the subcommands that begin with `words`.
fn explain(command: &'static Command, words: &[&str], report: &mut Report) -> Result<(), Failure> {
    let is_selected = |action: &&Action| action.name_starts_with(words);
    if let Some(word) = words.first()
        && !command.actions.iter().any(|action| is_selected(&action))
    {
        return Err(unknown_action(command, word));
    }
    let mut lines = report.text("");
    lines.line(format_args!("{}: {}", command.name, command.summary));
    if !command.details.is_empty() {
        lines.line(command.details);
    }
    let mut table = report.table("usage", columns![usage what]);
    for action in command.actions.iter().filter(is_selected) {
        let is_default = command.has_default
            && command.has_subcommands()
            && action.name == command.actions[0].name;
        let note = if is_default { " (default)" } else { "" };
        table.row(cells! {
            format_args!("{}", UsageLine { command, action }),
            format_args!("{}{note}", description(command, action))
        });
    }
    Ok(())
}
