//! Containers: isolated WebAssembly programs, and Linux images.
//!
//! Every container has the same life cycle, which `container.rs` joins with a process of its runtime. `runtime.rs` has
//! the interface that the runtimes implement, and `subsystem.rs` the tick that drives them.
//!
//! See `fence.rs` for what happens when the node loses its lease, `rayos_reconciler::Wait` for why a start may wait, and
//! `docs/design/workloads.md` for an overview.
//!
//! `exec` commands and exec probes run in temporary containers, which have a `parent`.
//!
//! The files in this folder have what all runtimes share. Each subfolder has one subject:
//!
//! | folder | subject |
//! |---|---|
//! | `service` | what the user asks for: definitions of services, and their stored form |
//! | `project` | the names in a project, and what belongs to it |
//! | `images` | the names of programs, their files and layers, pulls from registries, and copies between nodes |
//! | `wasm` | the WebAssembly runtime |
//! | `linux` | the runtime of Linux containers: their sandboxes and disks |
//! | `vm.rs` | the runtime of scheduled virtual machines |
//! | `network` | ports, peers and outgoing connections |
//! | `volumes` | the file systems that outlast a container |
//! | `process` | `attach`, `exec` and signals |
//!
//! Limits: `CONTAINERS_MAX`; a share of the heap for all interpreted programs, and a share of the remaining memory for
//! compiled ones.

mod behaviour;
mod commands;
pub(crate) mod container;
mod fence;
pub(crate) mod grants;
pub mod images;
pub mod linux;
pub(crate) mod loader;
mod logs;
pub(crate) mod migration;
pub(crate) mod network;
mod pods;
pub(crate) mod probe;
pub mod process;
mod project;
mod restart;
mod runs;
pub(crate) mod runtime;
pub(super) mod secrets;
pub mod service;
pub(crate) mod shared_paths;
mod status;
mod subsystem;
mod tenants;
mod throttle;
mod time_zone;
mod vm;
pub(crate) mod volumes;
mod wakeup;
pub mod wasm;

pub(super) use self::commands::{confirm, resolve_image, wait_for_program};
pub(crate) use self::commands::{image_of, limit_to_author};
pub(super) use self::container::Container;
pub use self::images::IMAGE_TIMEOUT;
pub(crate) use self::images::prefetch::PulledImages;
pub use self::images::pull::MANIFEST_MEDIA_TYPE;
pub(super) use self::images::{ImageResource, command_task, image_task};
pub(crate) use self::network::http_port::{HttpPortResource, add_to_mesh, routes_to};
pub(crate) use self::project::contents::{ProjectCatalog, ProjectVolume};
pub(crate) use self::project::rehearsal::Rehearsal;
pub(crate) use self::project::versions::{KeptVersions, ProjectVersion, keep_run_count};
pub use self::secrets::SECRET_BYTES_MAX;
pub use self::service::settings::ContainerSettings;
pub(crate) use self::service::settings::ScheduledReplica;
pub use self::throttle::ProgramUsage;
pub(crate) use self::volumes::backup::{ProjectParts, pull_secret_key, volume_groups};
pub(super) use self::volumes::growth::change_local;
pub(crate) use self::volumes::storage_names;
pub(super) use rayos_reconciler::State as ContainerState;

use self::loader::{PROGRAM_BYTES_MAX, ProgramLoader};
use self::volumes::ContainerVolumes;
use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::net::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::chunks::Chunks;
use crate::subsystem::{Call, KernelContext, SubsystemEntry, uses};
use crate::workloads::vm::Guests;
use alloc::boxed::Box;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_monitoring::logs::LogWriters;
use rayos_planner::state::Binding;

uses!(Containers: Security, Storage, Chunks, Network, NetClients, Cluster, Guests);

limits! {
    /// The maximum number of containers on a node, including stopped ones.
    CONTAINERS_MAX = 128;
}

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[
        commands::COMMANDS,
        images::COMMANDS,
        images::pull::COMMANDS,
        process::exec::COMMANDS,
        linux::failpoint::COMMANDS,
        pods::COMMANDS,
        secrets::COMMANDS,
        time_zone::COMMANDS,
        volumes::commands::COMMANDS,
    ],
    limits: &[
        LIMITS,
        images::LIMITS,
        volumes::LIMITS,
        pods::LIMITS,
        secrets::LIMITS,
    ],
    controllers: &[service::resource::CONTROLLER, time_zone::CONTROLLER],
    ..SubsystemEntry::with_constructor(|cx| Box::new(Containers::new(cx)))
};

/// Interpreted WebAssembly programs may together reserve at most 1/4 of the kernel's heap.
const PROGRAM_HEAP_DIVISOR: u64 = 4;
/// Container output that has not been written to the disk yet may take at most 1/16 of the heap.
const LOG_HEAP_DIVISOR: usize = 16;
/// Compiled programs may use the memory that is free at boot, except for a reserve that is left for devices and other
/// subsystems. The reserve is a quarter of that free memory, but at most `RESERVE_BYTES_MAX`.
const RESERVE_DIVISOR: u64 = 4;
const RESERVE_BYTES_MAX: u64 = 128 << 20;
/// The upper bound of the reserve is raised by 1/64 of the free memory, to leave room for the *template*. That is a
/// booted Linux from which sandboxes are cloned. Its Linux kernel needs a descriptor (`struct page`) for each page of
/// its memory.
const TEMPLATE_DIVISOR: u64 = 64;
/// A program's file may be at most 1/8 of the node's memory, because loading the program also needs memory for its
/// compiled machine code.
const PROGRAM_FILE_DIVISOR: u64 = 8;

counters! {
    /// Container life cycle and request counters.
    pub struct Counters: "containers" {
        /// Containers that were started, restarts included.
        started,
        /// Programs that ended with an error.
        failed,
        /// Turns that ticks have given to containers.
        steps,
        /// Program time slices executed.
        slices,
        /// Failed probe attempts.
        probes_failed,
        /// Outgoing connections that were not allowed.
        connections_denied,
        /// Containers refused because a limit was reached.
        refused,
        /// HTTP requests that handlers have answered.
        requests_answered,
        /// HTTP handler requests that were refused or whose program failed.
        requests_failed,
    }
}

#[derive(Default)]
pub struct Containers {
    pub table: ContainerTable,
    pub(crate) logs: LogWriters,
    pub(super) programs: images::program_files::ProgramFiles,
    disk_keys: wasm::disk_key::DiskKeys,
    tenants: tenants::TemporaryTenants,
    /// Responses to requests for the node's image registry API: the URL path after `/v2/`, and the response body. The
    /// command `containers serve` adds them, and the web server takes them out to send them.
    pub served: Vec<(String, Vec<u8>)>,
    volumes: ContainerVolumes,
    loader: ProgramLoader,
    compiler: wasm::loader::CompilerState,
    layers: images::layers::LayerStore,
    replicator: images::replication::LayerReplicator,
    image_progress: Vec<Weak<images::progress::ImageProgress>>,
    /// Counts the image layers that are being downloaded from registries. Each download holds a clone of this `Rc`, so
    /// the reference count gives their number.
    downloading: Rc<()>,
    unpacking: images::unpack_queue::UnpackQueue,
    pub(super) fscks: linux::fsck::FsckTable,
    pub(super) migration: Option<migration::ActiveMigration>,
    /// The step at which `debug migration` stalls the next migration.
    failpoint: Option<linux::failpoint::MigrationStep>,
    slices: wasm::scheduler::SliceScheduler,
    network: network::ContainerNetwork,
    pub(super) memory: MemoryBudget,
    pub throttle: throttle::ContainerThrottle,
    conditions: wakeup::NodeConditions,
    counters: Counters,
    /// How often a container has ended with a failure. `Counters::failed` leaves out the Docker containers that have
    /// failed and will not restart; this number includes them.
    pub(crate) failed_runs: u64,
}

/// The node's containers and scheduled virtual machines, in any state.
#[derive(Default)]
pub struct ContainerTable {
    all: Vec<Container>,
    sandboxes: linux::sandboxes::SharedSandboxes,
    /// New clients of Docker sockets, which the Docker API takes from here.
    pub(crate) socket_clients: Vec<linux::socket::SocketClient>,
    /// Whether the state of any container may differ from the state that is saved on disk.
    pub(super) is_dirty: bool,
    /// Whether a container is frozen, so that a new one may have to be frozen with it.
    has_frozen: bool,
    high_water: usize,
    /// Number of containers refused because of `CONTAINERS_MAX`.
    too_many: u64,
}

/// The memory that all programs together may reserve.
#[derive(Default)]
pub struct MemoryBudget {
    interpreted_bytes: usize,
    compiled_bytes: usize,
    /// Scales `compiled_bytes`: at 150, compiled programs may reserve 1.5 times that much. It can exceed 100 only while
    /// the compression of rarely used memory pages is turned on.
    pub overcommit_percent: usize,
}

impl Containers {
    fn new(cx: &mut KernelContext) -> Self {
        let boot = u64::from_le_bytes(cx.random_bytes());
        wasm::program::trust_digests(&cx.boot_view().config.native);
        let memory = cx.memory();
        let reserve_max = RESERVE_BYTES_MAX + memory.free_bytes / TEMPLATE_DIVISOR;
        let reserve = reserve_max.min(memory.free_bytes / RESERVE_DIVISOR);

        Self {
            logs: LogWriters::new(boot, memory.heap_bytes as usize / LOG_HEAP_DIVISOR),
            volumes: ContainerVolumes::new(memory.heap_bytes as usize),
            memory: MemoryBudget {
                interpreted_bytes: (memory.heap_bytes / PROGRAM_HEAP_DIVISOR) as usize,
                compiled_bytes: (memory.free_bytes - reserve) as usize,
                overcommit_percent: 100,
            },
            ..Self::default()
        }
    }

    /// Returns the maximum size of a program file.
    pub fn program_bytes_max(cx: &KernelContext) -> usize {
        PROGRAM_BYTES_MAX.min((cx.memory().total_bytes / PROGRAM_FILE_DIVISOR) as usize)
    }

    pub const TOO_LARGE: &str = "the program is larger than 1/8 of the node's memory, or than 1 GiB; strip it, or give the node more memory";

    const NO_IMAGE: &str =
        "no such image; see containers images, or give a .wasm file or HOST/NAME:TAG";

    /// The memory that compiled or interpreted programs may reserve together.
    pub(super) fn budget_bytes(&self, is_compiled: bool) -> usize {
        if is_compiled {
            return self.memory.compiled_bytes * self.memory.overcommit_percent / 100;
        }
        // Volumes are allocated on the heap.
        let volumes = self.volumes.reserved_bytes();
        self.memory.interpreted_bytes.saturating_sub(volumes)
    }

    /// Returns how many containers, and how many bytes of memory, the cluster's scheduler may use on this node. That is
    /// the node's capacity minus what the containers of bound services take. `is_compiled` selects the memory budget of
    /// compiled or of interpreted programs.
    pub fn schedulable_capacity(&self, is_compiled: bool) -> (usize, usize) {
        let manual = self
            .table
            .listed()
            .filter(|it| !it.settings.is_scheduled())
            .count();
        let alike = self
            .table
            .all
            .iter()
            .filter(|it| it.uses_engine(is_compiled));
        let scheduled = alike
            .filter(|it| it.settings.is_scheduled())
            .map(|it| it.reserved_bytes);
        (
            CONTAINERS_MAX.saturating_sub(manual),
            self.free_bytes(is_compiled) + scheduled.sum::<usize>(),
        )
    }

    /// Returns the memory that compiled WebAssembly programs have reserved but not yet allocated. This memory looks
    /// free, but must not be given to sandboxes.
    fn unallocated_bytes(&self) -> usize {
        let awake = self.table.all.iter().filter(|it| !it.is_asleep());
        let fixed = awake.filter(|it| it.uses_engine(true) && !it.features().has_elastic_memory);
        let unallocated = fixed.map(|it| it.reserved_bytes.saturating_sub(it.memory_bytes));
        unallocated.sum::<usize>() * 100 / self.memory.overcommit_percent.max(100)
    }

    /// Memory still available to compiled or to interpreted programs.
    fn free_bytes(&self, is_compiled: bool) -> usize {
        let alike = |it: &&Container| it.uses_engine(is_compiled);
        let taken = self
            .table
            .all
            .iter()
            .filter(alike)
            .map(|it| it.reserved_bytes);
        self.budget_bytes(is_compiled).saturating_sub(taken.sum())
    }
}

impl ContainerTable {
    /// Adds a container without starting it.
    pub(super) fn add(
        &mut self,
        now: Instant,
        settings: ContainerSettings,
    ) -> Result<&mut Container, Failure> {
        self.check_name(&settings)?;
        self.check_pod(&settings)?;
        let container = Container::new(settings, now);
        let count = self.listed().count() + usize::from(container.is_listed());
        if count > CONTAINERS_MAX {
            self.too_many += 1;
            return Err(format_args!(
                "too many containers on this node (at most {CONTAINERS_MAX}); remove one"
            )
            .into());
        }

        self.high_water = self.high_water.max(count);
        Ok(self.all.push_mut(container))
    }

    /// Returns how much heap may be used to load one more program. First, the worst-case sizes of the programs that are
    /// already loaded are subtracted from the spare heap. A quarter of the rest is left for other subsystems.
    fn load_budget_bytes(&self, cx: &KernelContext) -> usize {
        let mut loaded = SortedMap::new();
        for container in &self.all {
            if let Some(bytes) = container
                .program
                .as_ref()
                .and_then(|it| it.interpreter_bytes())
            {
                loaded.insert(container.settings.digest, bytes);
            }
        }
        cx.spare_heap_bytes().saturating_sub(loaded.values().sum()) / 4 * 3
    }

    const UNKNOWN: &str = "no such container on this node; see containers list";

    /// Returns the containers that users can see: all but those of exec probes and virtual machines.
    pub(super) fn listed(&self) -> impl Iterator<Item = &Container> {
        self.all.iter().filter(|it| it.is_listed())
    }

    /// Returns the containers of bound services for `Binding::Node`, and those of scheduled services for
    /// `Binding::Cluster`. The temporary containers of `exec` commands and probes are left out.
    pub(super) fn replicas(&self, binding: Binding) -> impl Iterator<Item = &Container> {
        self.workloads(binding).filter(|it| it.is_listed())
    }

    /// Like `replicas`, but with the virtual machines.
    pub(super) fn workloads(&self, binding: Binding) -> impl Iterator<Item = &Container> {
        let own = self.all.iter().filter(|it| it.settings.parent.is_none());
        own.filter(move |it| it.settings.binding() == binding)
    }

    /// Returns a container or virtual machine for a change, and wakes it.
    pub(super) fn workload_mut(&mut self, name: &str) -> Option<&mut Container> {
        let container = self.all.iter_mut().find(|it| it.settings.name == *name)?;
        container.wake();
        Some(container)
    }

    pub(super) fn remove_workload(&mut self, name: &str) {
        self.all.retain(|it| it.settings.name != *name);
    }

    pub(super) fn find(&mut self, name: &str) -> Result<&mut Container, &'static str> {
        let found = self.workload_mut(name).filter(|it| it.is_listed());
        found.ok_or(Self::UNKNOWN)
    }

    pub fn get(&self, name: &str) -> Option<&Container> {
        self.listed().find(|it| it.settings.name == *name)
    }

    pub fn find_scheduled(&self, name: &str) -> Option<&Container> {
        self.get(name).filter(|it| it.settings.is_scheduled())
    }

    /// The container named by the command's first argument.
    fn named_by(&self, call: &Call) -> Result<&Container, &'static str> {
        let name = call.text(0).unwrap_or_default();
        self.get(name).ok_or(Self::UNKNOWN)
    }

    /// Fails if another container has the name in `settings`.
    fn check_name(&self, settings: &ContainerSettings) -> Result<(), Failure> {
        let has_name = |it: &Container| it.settings.name == settings.name;
        if self.all.iter().any(has_name) {
            Err(Failure::new(format_args!(
                "there is already a container named {}; choose another --name, or remove it",
                settings.name
            )))
        } else {
            Ok(())
        }
    }

    /// Removes a container that is not running.
    fn remove(&mut self, name: &str) -> Result<(), &'static str> {
        if self.find(name)?.is_alive() {
            return Err("the container is running; stop it first");
        }
        self.remove_workload(name);
        Ok(())
    }

    /// Names of the containers, running or not, that use this program.
    fn users(&self, digest: Digest) -> impl Iterator<Item = &str> {
        let users = self.listed().filter(move |it| it.settings.digest == digest);
        users.map(|it| it.settings.name.as_str())
    }
}
