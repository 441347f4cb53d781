//! Commands run by the session itself: `clear`, `exit`, `history`, `pager`.

use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_shell::history::History;

pub(crate) const COMMANDS: CommandTable = &[
    command(
        Group::Shell,
        "clear",
        "clear the screen",
        "",
        &[sole_action(
            &[],
            READ_ONLY,
            ActionHandler::Session(SessionAction::ClearScreen),
        )],
    ).with_examples(&["clear"]),
    command(
        Group::Shell,
        "exit",
        "end an SSH session, or log out of a console",
        "So does Ctrl-D on an empty line.",
        &[sole_action(
            &[],
            READ_ONLY,
            ActionHandler::Session(SessionAction::Exit),
        )],
    ).with_examples(&["exit"]),
    command(
        Group::Shell,
        "history",
        "show the command history of this console",
        "",
        &[sole_action(
            &[],
            READ_ONLY,
            ActionHandler::Session(SessionAction::History),
        )],
    ).with_examples(&["history | match vm"]),
    command(
        Group::Shell,
        "pager",
        "switch the pager of this console on or off",
        "The pager shows answers that are longer than the screen page by page: space, b, j, k, g and G move, /TEXT searches, n searches again, q quits.",
        &[sole_action(
            &[required("on|off", ArgumentKind::Keyword(&["on", "off"]))],
            READ_ONLY,
            ActionHandler::Session(SessionAction::Pager),
        )],
    ).with_examples(&["pager off"]),
    command(
        Group::Shell,
        "width",
        "set the width of a terminal that does not report it",
        "",
        &[sole_action(
            &[required("COLUMNS", ArgumentKind::Number { min: 20, max: 1000 })],
            READ_ONLY,
            ActionHandler::Session(SessionAction::Width),
        )],
    ).with_examples(&["width 60"]),
];

/// Lists the calling console's history, oldest first.
pub(crate) fn history(history: Option<&History>, report: &mut Report) {
    let mut table = report.table("history", columns![number line]);
    let Some(history) = history else {
        return;
    };
    for (index, line) in history.oldest_first().enumerate() {
        let number = history.evicted_count() + index as u64 + 1;
        table.row(cells! { number, line });
    }
}
