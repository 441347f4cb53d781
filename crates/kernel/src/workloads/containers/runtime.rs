//! The interface between a container's life cycle and its runtime.
//!
//! It plays the part of Kubernetes' CRI. A runtime implements three traits: `Program` for what it has loaded, `Process`
//! for one execution of that, and `Migration` for moving a process to another node. The runtimes are `wasm`, `linux`
//! and `vm`. Each keeps its state in types that are private to its module.
//!
//! A new runtime needs:
//!
//! 1. A module beside these, which `RUNTIMES` in `xtask/lint/src/runtimes.rs` names.
//! 2. A `RuntimeKind` with its features, in `crates/service-spec`.
//! 3. A way to get its `Program`: from a file in `Load::run` of `loader.rs`, or without one, as `vm::program_of` does.
//! 4. A case in the other files that `CHOOSERS` lists in that lint. Most of them fall back to WebAssembly, so the
//!    compiler does not point them out.
//! 5. If it has state for the whole node, a field in `Containers`, and a call in the `step` of `subsystem.rs`.
//! 6. If it has layers or ext4 volumes, a way to tell its images and services from those of `linux`. `has_layers` and
//!    `marked_runtime` assume Linux, and the code for backups, snapshots and ext4 checks calls `linux` directly.

use super::container::Container;
use super::probe::ProbeSettings;
use super::process::attach::AttachedClients;
use super::volumes::storage_names;
use super::{ContainerSettings, ContainerTable, Containers, Lookup};
use crate::security::accounts::generate_secret;
use crate::subsystem::{Failure, KernelContext};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::any::Any;
use rayos_base::digest::Digest;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::{ContainerUsage, ExecSpec, NetworkFaults, ProcessEntry};
use rayos_planner::run::StopOptions;
use rayos_planner::state::MigrationOutcome;
use rayos_reconciler::{Exit, NOT_RUNNING};
use rayos_service_spec::runtime::RuntimeKind;

/// Why a program cannot start, or has failed.
pub(crate) type ProgramError = String;

/// A question to a process. It is polled with the time until it returns the answer.
pub(super) type Query<T> = Box<dyn FnMut(Instant) -> Option<Result<T, Failure>>>;

/// A program that a runtime has loaded. All containers of one image share it.
pub(super) trait Program {
    fn runtime(&self) -> RuntimeKind;

    /// The name that `containers list` shows.
    fn engine_name(&self) -> &'static str;

    /// The digest that the measured boot log gets before the program runs. An interpreted program has none.
    fn code_digest(&self) -> Option<Digest> {
        None
    }

    /// The heap that the interpreter needs for the program, or `None` if the program gets pages of its own.
    fn interpreter_bytes(&self) -> Option<usize> {
        None
    }

    fn probes(&self, settings: &ContainerSettings) -> Vec<ProbeSettings> {
        ProbeSettings::all(&settings.spec.health)
    }

    /// The names of the block volumes that a process may write to.
    fn block_volumes(&self, container: &Container) -> Vec<String> {
        let mounts = container.volumes.iter();
        mounts.flat_map(|it| storage_names(&it.volume)).collect()
    }

    fn can_migrate(&self, container: &Container) -> bool;

    /// Returns a process that has yet to start.
    fn create_process(self: Rc<Self>) -> Box<dyn Process>;
}

/// One execution of a program, from its start until its last writes are durable.
///
/// A process follows its container: it pauses while the container's state is `Paused`, and takes its limits from the
/// container's settings.
pub(super) trait Process: Any {
    /// Prepares and starts the program. Returns `false` until the program runs.
    fn poll_start(
        &mut self,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError>;

    /// Handles the events of the process, and serves its input and output. Returns the exit once. It is also called
    /// during the start, and after `on_ended` until the process is released.
    fn step(&mut self, host: &mut Host<'_>, cx: &mut KernelContext) -> Option<Exit>;

    /// When `step` must be called at the latest.
    fn next_deadline(&self, container: &Container) -> Option<Instant>;

    /// Whether the running process sets the container's `WakeFlag` for all that `step` has to react to.
    fn may_sleep(&self, _container: &Container) -> bool {
        false
    }

    /// Tells the program to end. Returns the exit if the program ends at once; otherwise `step` returns it later.
    fn stop(
        &mut self,
        now: Instant,
        settings: &ContainerSettings,
        options: StopOptions,
    ) -> Option<Exit>;

    /// Makes sure that nothing of the process runs again, even if the process is hostile or has ended already. The
    /// following `stop` waits for nothing but a core that is running the program.
    fn kill(&mut self) {}

    /// Like `kill`, and drops what the process has not written to its volumes yet.
    fn abandon_volumes(&mut self, _why: &str) {
        self.kill();
    }

    /// Drops the program, because the container has ended for any reason. It may be called again.
    fn on_ended(&mut self, container: &mut Container);

    /// Whether the process has ended and holds nothing that its successor needs.
    fn is_released(&self, container: &Container) -> bool;

    /// Keeps the process from acting, or lets it act again.
    fn set_fenced(&mut self, is_fenced: bool, cx: &mut KernelContext);

    /// Whether the fence of another container holds this process too.
    fn shares_fence(&self) -> bool {
        false
    }

    /// Delays the timeouts of the process by the length of a freeze.
    fn postpone(&mut self, _span: Duration) {}

    /// Sends a signal other than SIGKILL. Returns `false` if the program has no handler, so that the signal stops it.
    fn signal(&mut self, _signal: i32) -> Result<bool, &'static str> {
        Ok(false)
    }

    /// Whether `exec` runs a command in this process. Otherwise the command gets a temporary container.
    fn has_exec(&self) -> bool {
        false
    }

    fn exec(&mut self, _spec: ExecSpec) -> Result<&mut AttachedClients, &'static str> {
        Err(NOT_RUNNING)
    }

    fn top(
        &self,
        _now: Instant,
        _container: &Container,
    ) -> Result<Query<Vec<ProcessEntry>>, Failure> {
        Err(NOT_RUNNING.into())
    }

    fn usage(
        &self,
        _now: Instant,
        _container: &Container,
    ) -> Result<Query<ContainerUsage>, Failure> {
        Err(NOT_RUNNING.into())
    }

    fn status(&self, container: &Container) -> RuntimeStatus;
}

/// What a runtime knows about a process.
#[derive(Clone, Copy, Default)]
pub(crate) struct RuntimeStatus {
    pub condition: Condition,
    /// Whether a worker core holds the program, so that the program cannot be ended now.
    pub is_on_core: bool,
    pub is_cpu_bound: bool,
    /// Whether the node holds connections for the program.
    pub has_connections: bool,
    /// The memory in use, without caches.
    pub memory_bytes: u64,
    /// `None` if the process may take all of the node's memory.
    pub memory_limit_bytes: Option<u64>,
    pub faults: NetworkFaults,
}

/// How a running process is doing, apart from its probes.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Condition {
    #[default]
    Initializing,
    /// It counts as up once it has run for this long, so that a program that fails at once never does.
    Up { after: Duration },
    /// A command of the runtime itself has paused it.
    Paused,
    /// Its sandbox has stopped sending reports.
    Silent,
}

/// The condition of a container whose program has been initialised.
pub(super) const UP: Condition = Condition::Up {
    after: Duration::from_millis(300),
};

/// One node's side of a migration.
pub(crate) trait Migration {
    /// Advances the migration, and returns its outcome once that is final.
    fn step(
        &mut self,
        table: &mut ContainerTable,
        cx: &mut KernelContext,
    ) -> Option<MigrationOutcome>;

    /// Asks to cancel the migration. It may be too late for that, which the outcome will show.
    fn cancel(&mut self, why: String);

    /// The other node has begun its side.
    fn on_peer_ready(&mut self) {}

    fn on_lease_lost(&mut self) {}

    /// Whether this node is the destination, and has accepted a process that a stop would end without a shutdown.
    fn has_accepted(&self) -> bool {
        false
    }

    /// Whether the copy is taking more and more of this node's memory.
    fn is_filling_memory(&self) -> bool {
        false
    }
}

/// What the node offers to a process. The process has been taken out of its container meanwhile.
pub(super) struct Host<'a> {
    pub node: &'a mut Containers,
    /// The position of the process's container in the table.
    pub index: usize,
}

impl Host<'_> {
    pub(super) fn container(&mut self) -> &mut Container {
        &mut self.node.table.all[self.index]
    }

    /// Gives the container its volumes and its tenant, and checks the tenant's rights, once for each start.
    pub(super) fn authorize(&mut self, cx: &mut KernelContext) -> Result<(), ProgramError> {
        let index = self.index;
        let table = &mut self.node.table;
        if table.all[index].checked.is_some() {
            return Ok(());
        }

        table.all[index].volumes = table.volumes_of(&table.all[index].settings);
        self.node.tenants.assign(&mut table.all, index, cx)?;
        table.all[index].check_rights(cx)
    }

    /// The memory that the container could reserve, including what it has reserved already.
    pub(super) fn available_bytes(&self) -> usize {
        let container = &self.node.table.all[self.index];
        self.node.free_bytes(container.uses_engine(true)) + container.reserved_bytes
    }

    /// Reserves memory for a start, which takes `heap_bytes` of the kernel's heap at once.
    pub(super) fn reserve(
        &mut self,
        bytes: usize,
        heap_bytes: usize,
        cx: &KernelContext,
    ) -> Result<(), ProgramError> {
        let container = &mut self.node.table.all[self.index];
        container.reserved_bytes = bytes;
        self.node.throttle.admit(container, cx)?;
        if cx.spare_heap_bytes() <= heap_bytes {
            return Err("the node is short of memory; see mem".into());
        }
        Ok(())
    }

    /// Returns the environment of the program, with a new credential if the container needs one.
    pub(super) fn environment(&mut self, cx: &mut KernelContext) -> Vec<String> {
        let container = self.container();
        let mut environment = if container.settings.needs_credential() {
            container.issue_credential(&generate_secret(cx), cx)
        } else {
            Vec::new()
        };
        environment.extend_from_slice(&container.settings.spec.process.environment);
        environment
    }

    pub(super) fn open_ports(&mut self, cx: &mut KernelContext) -> Result<(), ProgramError> {
        let container = &mut self.node.table.all[self.index];
        container.open_ports(cx.now(), cx.get_mut(), &mut self.node.network.ports)
    }
}
