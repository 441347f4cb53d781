//! The shell: edits and parses lines, runs commands, renders reports.

pub mod catalog;
pub mod command_error;
pub mod commands;
pub mod invocation;
pub mod session;
pub mod suggest;
