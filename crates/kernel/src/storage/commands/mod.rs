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

pub const ROWS: &[CommandTable] = &[
    disk::ROWS,
    io::ROWS,
    files::ROWS,
    disks::ROWS,
    logs::ROWS,
    pool::ROWS,
    volumes::ROWS,
    contents::ROWS,
];
