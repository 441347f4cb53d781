//! The shell: sessions, the command table, and command dispatch.
//!
//! Line editing, parsing, paging and report rendering are in `rayos_editor`.

pub mod aliases;
mod arguments;
pub mod catalog;
pub(crate) mod commands;
pub mod invocation;
pub(crate) mod session;
pub(crate) mod suggest;
