//! The limits that the init sets in control groups.
//!
//! The *init* is RayOS's process 1 in the sandbox that runs the containers.

use serde::{Deserialize, Serialize};

/// The limit for the page cache that the init's own work may fill, such as unpacking layers and serving files.
pub const INIT_CACHE_BYTES_MAX: u64 = 48 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerResources {
    pub memory_limit_bytes: Option<u64>,
    /// The memory that is guaranteed to the container (`memory.low`). It is never less than `memory_limit_bytes`.
    pub memory_reservation_bytes: u64,
    /// The CPU limit, in percent of one core.
    pub cpu_percent: Option<u64>,
    pub pids_limit: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheAllowance {
    /// The sum of the memory that is guaranteed to the containers. They may use it for anything, including caches.
    pub reserved_bytes: u64,
    /// How much cache the containers may have beyond `reserved_bytes`. Zero means that the node is short of memory.
    pub cache_bytes: u64,
    /// Whether the node has run out of memory and has chosen this sandbox to free some. When this becomes true, the
    /// init must kill processes at once. Otherwise the node stops the whole sandbox.
    pub is_oom_victim: bool,
}
