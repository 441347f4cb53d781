//! Shell commands of the storage subsystem.

pub(crate) mod contents;
pub(crate) mod disk;
pub(crate) mod disks;
pub(crate) mod files;
pub(crate) mod io;
pub(crate) mod logs;
pub(crate) mod pool;
pub(crate) mod volumes;

use crate::subsystem::CommandTable;

pub(crate) const COMMANDS: &[CommandTable] = &[
    disk::COMMANDS,
    io::COMMANDS,
    files::COMMANDS,
    disks::COMMANDS,
    logs::COMMANDS,
    pool::COMMANDS,
    volumes::COMMANDS,
    contents::COMMANDS,
];
