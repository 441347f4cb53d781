//! Storage: disk queues, files, logs and volumes, and commands on disks.

pub mod benchmark;
mod buffer_pool;
pub mod commands;
mod logs;
pub mod pool;
pub mod raw_command;
mod raw_runner;
mod state;
mod subsystem;
mod system_disk;

pub use logs::SubsystemLogs;
pub use raw_command::{RawDiskAction, RawDiskCommand};
pub use raw_runner::{RawDiskResult, RawDiskRunner};
pub use state::Storage;
pub use subsystem::ENTRY;
pub use system_disk::SystemDisk;
