//! The command table, merged from the shell and all subsystems.

pub mod aliases;
mod help;
pub(super) mod suggest;

use super::commands;
use crate::registry::REGISTRY;
use crate::subsystem::Command;
use alloc::vec::Vec;
use rayos_base::sort::IndirectSort;
use spin::Once;

/// All commands, by group, in the order that `help` lists them.
pub fn commands() -> impl Iterator<Item = &'static Command> + Clone {
    static ALL: Once<Vec<Command>> = Once::new();
    ALL.call_once(merge_rows).iter()
}

/// Merges rows with the same name into one command, even if they come from different subsystems.
fn merge_rows() -> Vec<Command> {
    let registered = REGISTRY.iter().flat_map(|entry| entry.commands);
    let rows = || {
        core::iter::once(&help::COMMANDS)
            .chain(commands::COMMANDS)
            .chain(registered.clone())
            .copied()
            .flat_map(|rows| rows.iter())
    };
    let (heads, others): (Vec<&Command>, Vec<_>) = rows().partition(|row| !row.summary.is_empty());
    let mut all: Vec<Command> = heads.into_iter().cloned().collect();
    all.sort_indirect_by_key(|command| command.group);
    for row in others {
        if let Some(known) = all.iter_mut().find(|known| known.name == row.name) {
            known.actions = [known.actions, row.actions].concat().leak();
        }
    }
    all
}

pub fn find(name: &str) -> Option<&'static Command> {
    commands().find(|command| command.name == name)
}
