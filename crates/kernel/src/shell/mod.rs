//! L7: from bytes to commands to reports.

pub mod catalog;
pub mod command_error;
pub mod commands;
pub mod invocation;
pub mod session;
pub mod suggest;
