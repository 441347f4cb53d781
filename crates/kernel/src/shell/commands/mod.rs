//! The shell's built-in commands.

pub(crate) mod echo;
pub(crate) mod session;
pub(crate) mod tour;
pub(crate) mod watch;

use crate::subsystem::CommandTable;

pub(crate) const COMMANDS: &[CommandTable] = &[
    tour::COMMANDS,
    echo::COMMANDS,
    session::COMMANDS,
    watch::COMMANDS,
];
