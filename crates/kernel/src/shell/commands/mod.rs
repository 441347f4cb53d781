//! The shell's built-in commands.

pub mod echo;
pub mod help;
pub mod session;
pub mod watch;

use crate::subsystem::CommandTable;

pub const ROWS: &[CommandTable] = &[help::ROWS, echo::ROWS, session::ROWS, watch::ROWS];
