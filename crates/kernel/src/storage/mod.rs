//! The storage subsystem: the system disk, the pool, and their commands.
//!
//! It runs files (`rayos_fat`), write-ahead logs (`rayos_wal`) and volumes (`rayos_volumes`) over shared disk queues
//! (`rayos_block`).

pub(crate) mod benchmark;
pub(crate) mod boot_volume;
mod buffer_pool;
pub(crate) mod bundle;
pub(crate) mod bundle_source;
pub mod chunks;
pub(crate) mod commands;
pub mod limits;
pub(crate) mod maintenance;
pub(crate) mod pool;
mod queue_config;
pub(crate) mod raw_runner;
mod state;
mod subsystem;
mod system_disk;
pub(crate) mod volume_client;

pub use state::Storage;
pub(crate) use state::run_raw_request;
pub use system_disk::SubsystemLogs;
pub use system_disk::SystemDisk;
pub use volume_client::{VolumeClient, VolumeTransfer};

use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;

uses!(Storage);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: commands::COMMANDS,
    limits: &[
        limits::LIMITS,
        rayos_block::limits::LIMITS,
        rayos_partition::limits::LIMITS,
        rayos_fat::limits::LIMITS,
        rayos_wal::limits::LIMITS,
        rayos_volumes::limits::LIMITS,
    ],
    controllers: &[queue_config::CONTROLLER],
    ..SubsystemEntry::with_constructor(new)
};

fn new(cx: &mut KernelContext) -> Box<dyn Subsystem> {
    let areas = cx.log_areas().collect();
    let seed = u64::from_le_bytes(cx.random_bytes());
    let mut storage = Box::new(Storage::new(seed, areas, &mut cx.machine));
    storage.queues.offload = cx.jobs.offload.clone();
    storage.volumes.set_offload(cx.jobs.offload.clone());
    storage.volumes.set_memory_bytes(cx.memory().total_bytes);
    storage
}
