//! The shell: sessions, the command table, and command dispatch.
//!
//! Line editing, parsing, paging and report rendering are in `rayos_shell`.

mod arguments;
pub mod catalog;
pub(crate) mod commands;
pub mod invocation;
pub(crate) mod session;

use crate::subsystem::CommandCatalog;

pub const CATALOG: CommandCatalog = CommandCatalog {
    commands: || catalog::commands().collect(),
    find_action: |words| Some(invocation::candidates(words).first()?.action),
};
