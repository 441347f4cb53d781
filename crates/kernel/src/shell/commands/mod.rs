//! The shell's built-in commands.

pub mod echo;
pub mod help;
pub mod session;
pub mod watch;

use crate::subsystem::CommandTable;

pub const COMMANDS: &[CommandTable] = &[
    help::COMMANDS,
    echo::COMMANDS,
    session::COMMANDS,
    watch::COMMANDS,
];
