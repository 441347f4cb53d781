//! Checks that `docs/guide/store.md` lists every command.

use crate::commands::COMMAND_GROUPS;
use std::fmt::Write;
use std::string::String;

const BOOK: &str = "../../docs/guide/store.md";
const START: &str = "<!-- From the table of commands; RAYOS_REWRITE=1 cargo test -p rayos-redis book writes it. -->\n";

fn table() -> String {
    let mut text = String::from("\n| | commands |\n|---|---|\n");
    for group in COMMAND_GROUPS {
        let names = group
            .commands
            .iter()
            .map(|command| command.name.to_uppercase());
        let names = names.collect::<std::vec::Vec<_>>().join(" ");
        writeln!(text, "| {} | {names} |", group.title).unwrap();
    }
    text += "\nThese differ from Redis:\n\n| command | difference |\n|---|---|\n";
    let commands = COMMAND_GROUPS.iter().flat_map(|group| group.commands);
    for command in commands.filter(|command| !command.note.is_empty()) {
        writeln!(
            text,
            "| {} | {} |",
            command.name.to_uppercase(),
            command.note
        )
        .unwrap();
    }
    text
}

#[test]
fn the_book_lists_all_commands() {
    let book = std::fs::read_to_string(BOOK).unwrap();
    let (before, _) = book.split_once(START).expect("the place of the table");
    let expected = [before, START, &table()].concat();
    if std::env::var_os("RAYOS_REWRITE").is_some() {
        std::fs::write(BOOK, expected).unwrap();
    } else {
        assert!(
            book == expected,
            "docs/guide/store.md is out of date; its table tells how to write it"
        );
    }
}
