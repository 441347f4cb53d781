//! Shell commands of the storage subsystem.

pub mod contents;
pub mod disk;
pub mod disks;
pub mod files;
pub mod io;
pub mod logs;
pub mod pool;
pub mod volumes;

use crate::subsystem::CommandTable;

pub const COMMANDS: &[CommandTable] = &[
    disk::COMMANDS,
    io::COMMANDS,
    files::COMMANDS,
    disks::COMMANDS,
    logs::COMMANDS,
    pool::COMMANDS,
    volumes::COMMANDS,
    contents::COMMANDS,
];
