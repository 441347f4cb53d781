//! The shell: sessions, the command table, and command dispatch.
//!
//! Line editing, parsing, paging and report rendering are in `rayos_editor`.

pub mod catalog;
pub mod commands;
pub mod invocation;
pub mod session;
pub mod suggest;
