//! The storage subsystem: the system disk, the pool, and their commands.
//!
//! It runs files (`rayos_fat`), write-ahead logs (`rayos_wal`) and volumes (`rayos_volumes`) over shared disk queues
//! (`rayos_block`).

pub(crate) mod benchmark;
pub(crate) mod boot_volume;
mod buffer_pool;
pub(crate) mod commands;
pub mod limits;
pub(crate) mod pool;
mod queue_config;
pub(crate) mod raw_runner;
mod state;
mod subsystem;
mod system_disk;
pub(crate) mod volume_client;

pub use state::Storage;
pub use subsystem::ENTRY;
pub use system_disk::SubsystemLogs;
pub use system_disk::SystemDisk;
pub use volume_client::{VolumeClient, VolumeTransfer};
