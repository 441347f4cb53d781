//! `clear`, `exit`, `history`, `pager`: what a session does itself.

use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_editor::history::History;

pub const ROWS: Rows = &[
    command(
        Group::Shell,
        "clear",
        "clear the screen",
        "",
        &[only(&[], LOOK, Run::Session(Act::ClearScreen))],
    ),
    command(
        Group::Shell,
        "exit",
        "end an SSH session",
        "So does Ctrl-D on an empty line.",
        &[only(&[], LOOK, Run::Session(Act::Exit))],
    ),
    command(
        Group::Shell,
        "history",
        "show the command history of this console",
        "",
        &[only(&[], LOOK, Run::Session(Act::History))],
    ),
    command(
        Group::Shell,
        "pager",
        "switch the pager of this console on or off",
        "The pager shows answers that are longer than the screen page by page: space, b, j, k, g and G move, /TEXT searches, n searches again, q quits.",
        &[only(
            &[required("on|off", Word::Keyword(&["on", "off"]))],
            LOOK,
            Run::Session(Act::Pager),
        )],
    ),
];

/// The lines that the asking console remembers, oldest first.
pub fn history(history: Option<&History>, report: &mut Report) {
    let mut table = report.table("history", &["number", "line"]);
    let Some(history) = history else {
        return;
    };
    for (index, line) in history.oldest_first().enumerate() {
        let number = history.forgotten() + index as u64 + 1;
        table.row(&[number.into(), line.into()]);
    }
}
