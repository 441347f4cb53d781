//! The runtimes, and the features in which they differ.
//!
//! Code that must treat runtimes differently asks for a feature, and not for the runtime. So a new runtime needs one
//! more entry here, and no change where the features are used.

use core::ops::RangeInclusive;
use rayos_base::time::Duration;
use serde::{Deserialize, Serialize};

/// What executes a workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum RuntimeKind {
    #[default]
    Wasm,
    /// A Linux container, which runs in a sandbox.
    Linux,
    Vm,
}

/// The file system that a runtime puts on a container's volumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VolumeFormat {
    /// The node's own file system, which the node mounts.
    Native,
    Ext4,
}

pub struct RuntimeFeatures {
    /// Whether users know a workload as a container. Otherwise it is a virtual machine, which has no image, and takes
    /// neither a container's slot nor the containers' memory.
    pub is_container: bool,
    /// The platform that Docker's clients are told.
    pub platform: &'static str,
    /// Whether an image has layers, which become a container's root file system. Otherwise the image is one program.
    pub has_layers: bool,
    /// Whether a container runs in a sandbox, which it shares with those that have the same volumes, and which migrates
    /// as a whole.
    pub has_sandbox: bool,
    /// Whether a program gets a signal, and time to end, when it is stopped.
    pub has_stop_signal: bool,
    /// Whether a workload has its own TCP/IP stack. The node then routes packets to all of its ports. Otherwise the node
    /// listens and connects on its behalf, and only on the declared ports.
    pub has_network_stack: bool,
    /// Whether a replica has an address that the container routers of all nodes lead to, wherever the replica runs.
    pub is_routed: bool,
    /// Whether the node sees a workload's connections, and so can wait for their end before a stop.
    pub shows_clients: bool,
    pub volume_format: VolumeFormat,
    /// Whether a workload takes memory from its node as it needs it. Its limit is then optional, and can change while it
    /// runs. Otherwise the whole limit is reserved at the start.
    pub has_elastic_memory: bool,
    /// Whether a fence ends a migration, and leaves the workload on its source. Otherwise a workload whose node loses
    /// the lease during a migration is killed.
    pub fence_ends_migration: bool,
    /// How long a program may take to become ready. After that, the rollout of its service fails.
    pub ready_timeout: Duration,
    /// How often a health check runs until it first passes.
    pub start_interval: Duration,
    /// The first and the longest delay before a restart. It doubles each time that the program ends soon after starting.
    pub restart_delays: RangeInclusive<Duration>,
    /// How often a container of a Compose project may crash and restart before it is reported as failed.
    pub startup_retries_max: u32,
}

const WASM: RuntimeFeatures = RuntimeFeatures {
    is_container: true,
    platform: "wasi",
    has_layers: false,
    has_sandbox: false,
    has_stop_signal: false,
    has_network_stack: false,
    is_routed: false,
    shows_clients: true,
    volume_format: VolumeFormat::Native,
    has_elastic_memory: false,
    fence_ends_migration: false,
    ready_timeout: Duration::from_secs(60),
    start_interval: Duration::from_secs(1),
    restart_delays: Duration::from_secs(1)..=Duration::from_secs(60),
    startup_retries_max: 0,
};

const LINUX: RuntimeFeatures = RuntimeFeatures {
    is_container: true,
    platform: "linux",
    has_layers: true,
    has_sandbox: true,
    has_stop_signal: true,
    has_network_stack: true,
    is_routed: true,
    shows_clients: true,
    volume_format: VolumeFormat::Ext4,
    has_elastic_memory: true,
    fence_ends_migration: true,
    // A database may be initialising its volume, and ending the container halfway would leave the volume broken.
    ready_timeout: Duration::from_secs(15 * 60),
    // This is Docker's default.
    start_interval: Duration::from_secs(5),
    restart_delays: WASM.restart_delays,
    // Many applications crash until their database accepts connections. These restarts take about a minute.
    startup_retries_max: 6,
};

/// A virtual machine has neither a container's volumes nor probes.
const VM: RuntimeFeatures = RuntimeFeatures {
    is_container: false,
    has_network_stack: true,
    shows_clients: false,
    restart_delays: Duration::from_secs(5)..=Duration::from_secs(5),
    ..WASM
};

impl RuntimeKind {
    pub const fn features(self) -> &'static RuntimeFeatures {
        match self {
            Self::Wasm => &WASM,
            Self::Linux => &LINUX,
            Self::Vm => &VM,
        }
    }
}
