//! Linux containers, which run in small virtual machines.
//!
//! RayOS has no Linux system calls, so it runs a Linux image under a real Linux kernel. A container may take over that
//! kernel, so the node trusts nothing that comes from it: requests have timeouts, and the node enforces limits and
//! measures usage from outside. Terms:
//!
//! - A *machine*, or *sandbox*, is such a virtual machine. Containers that share a pod or a volume share a machine.
//! - The *init* is the first process of a machine. It takes a `HostRequest` on each vsock stream, answers with
//!   `Event`s, and starts the containers.
//! - A `Member` is a container's place in a machine, with the disks that it needs.
//! - The *pool* is the node's storage pool, which holds images, root disks and volumes.
//! - A *root disk* is a container's writable clone of its unpacked image.
//! - A *report* is an event in which the init tells the node a container's resource usage or listening ports.

pub mod archive;
pub(crate) mod backup;
pub(crate) mod copy;
mod download;
pub(super) mod failpoint;
pub(crate) mod fetch;
pub(crate) mod files;
pub(crate) mod fsck;
mod health;
pub mod image;
pub(super) mod inspect;
pub(super) mod layers;
pub(crate) mod load;
pub(super) mod machine;
pub(crate) mod member;
pub(crate) mod migration;
pub(crate) mod overlay;
pub(super) mod progress;
pub(crate) mod replication;
mod resources;
pub(crate) mod rootfs;
pub(crate) mod save;
pub(crate) mod scratch;
mod sharing;
mod shutdown;
pub(crate) mod socket;
mod space;
pub(crate) mod standby;
mod stdio;
pub mod tar;
mod trust;
pub(super) mod unpack_queue;

use self::health::Watchdog;
use self::image::LinuxImage;
use self::member::{Member, MemberPhase};
use self::migration::MachineTransfer;
use self::socket::{SocketAcceptor, SocketClient};
use self::stdio::{ExecProcess, FlowControl, output_of};
use super::container::{Container, State};
use super::process::NOT_RUNNING;
use super::shared_paths::{self, MountedShares};
use super::wasm::program::{Instance, ProgramError};
use super::{ContainerSettings, ContainerTable, Lookup, Rehearsal};
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::loading::LOAD_TIMEOUT;
use crate::workloads::stdout::{OutputStream, log_time_ns};
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::{Sandbox, SandboxLimits, worker_count};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::mem::take;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::{Duration, Instant};
use rayos_editor::plain_text::PlainTextFilter;
use rayos_fabric::containers::{EndpointHandle, MTU};
use rayos_ip::forwarding::{GATEWAY, PREFIX_LENGTH};
use rayos_oci::{
    ContainerCommand, ContainerResources, ContainerSpec, ContainerUsage, Event, ExecSpec, HostPort,
    HostRequest, NetworkFaults, NetworkSpec, PORT, SIGKILL, decode, encode, signal_number,
};
use rayos_service::network::LanMode;
use rayos_service::process::GRACE_SECONDS_MAX;
use rayos_vmm::devices::vsock::VsockStream;
use rayos_volumes::{BLOCK_BYTES, VolumeName, VolumeOwner};
use rayos_workloads::run::StopOptions;
use serde::de::DeserializeOwned;

/// The memory of a virtual machine that runs no container, and only unpacks layers or serves files.
const INIT_MEMORY_BYTES: usize = 128 << 20;
const INIT_LIMITS: SandboxLimits = SandboxLimits::of_init(INIT_MEMORY_BYTES);
/// How long the init may make no progress. Filling a new volume or replaying a journal can be slow.
const INIT_TIMEOUT: Duration = Duration::from_secs(600);
/// The extra time that a stopping container gets after its grace period, to flush its volumes. When this time is up,
/// the node kills the container.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// Root disks must leave 1/16 of the storage pool free for other volumes.
const POOL_RESERVE_DIVISOR: u64 = 16;
const WATCH_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const HOST_PORTS_INTERVAL: Duration = Duration::from_millis(500);
const NO_ANSWER: &str = "its virtual machine does not answer";
const PROTOCOL_ERROR: &str = "its virtual machine sent an invalid message";

/// The node's handle to a virtual machine and its init, the process that takes requests and starts containers.
struct Init {
    sandbox: Rc<Sandbox>,
    limits: Cell<SandboxLimits>,
    /// Whether the virtual machine is paused because the node has lost its lease.
    is_fenced: Cell<bool>,
    /// Whether the current disk change is taking a distributed volume over, and has not touched the machine yet.
    is_taking_over: Cell<bool>,
    /// The migration that is taking the virtual machine to another node.
    departure: RefCell<Weak<MachineTransfer>>,
    /// Whether the virtual machine has migrated here, and has booted another runtime than this node has.
    is_outdated: Cell<bool>,
    next_container: Cell<u32>,
    usage: Cell<MachineUsage>,
    /// If the virtual machine unpacks an image, the time by which it must be done.
    unpack_deadline: Option<Instant>,
    pool_reserve_bytes: u64,
}

#[derive(Clone, Copy, Default)]
struct MachineUsage {
    /// Processor time that the virtual machine has used, and that is not yet added to the usage of any container.
    unclaimed_ns: u64,
    memory_bytes: usize,
    is_shared: bool,
}

#[derive(Default)]
pub(super) enum LinuxState {
    #[default]
    None,
    Starting {
        instance: Box<Instance>,
        process: Receiver<LinuxProcess>,
        task: Receiver<Result<(), Failure>>,
    },
    /// The container is a placeholder that waits for its process to migrate to this node.
    Arriving(Box<Instance>),
    Running(Box<LinuxProcess>),
    /// This entry of the container table is an exec probe: a health check that runs a command inside another container.
    /// The stream carries the command's output and exit code.
    Probing(VsockStream),
}

pub(super) struct LinuxProcess {
    /// The container's number within its virtual machine.
    id: u32,
    member: Rc<Member>,
    /// The stream on which the init reports the container's usage and listening ports, in answer to
    /// `HostRequest::Watch`.
    reports: VsockStream,
    /// The earliest time at which `reports` is opened again if it breaks.
    watch_again_at: Instant,
    watchdog: Watchdog,
    reported_cpu_us: u64,
    /// The container's memory without caches, as the init has last reported it.
    unreclaimable_bytes: u64,
    /// The limits that were last sent to the container's cgroup.
    resources: ContainerResources,
    is_frozen: bool,
    /// If the node is stopping the container in order to start it again, the reason for that.
    restart_reason: Option<&'static str>,
    stop_signal: Option<i32>,
    /// Whether a user has sent `stop_signal` to the container. As in Docker, it is then not restarted when it exits.
    is_stop_requested: bool,
    kill_at: Option<Instant>,
    flow: FlowControl,
    execs: Vec<ExecProcess>,
    docker_socket: SocketAcceptor,
    /// The ports that were last sent with `SetHostPorts`, and when to compare them next.
    host_ports: Vec<HostPort>,
    check_ports_at: Instant,
    faults: NetworkFaults,
    /// Counts the pending queries for the container's processes or usage: each query holds a clone of this `Rc`. While
    /// a query is pending, the virtual machine keeps running to answer it, even if the container is paused.
    queries: Rc<()>,
}

/// Takes the next message from a stream.
fn receive<T: DeserializeOwned>(stream: &VsockStream) -> Result<Option<T>, &'static str> {
    let mut decoded = Ok(None);
    stream.read(|bytes| {
        decoded = decode(bytes);
        match decoded {
            Ok(Some((_, length))) => length,
            _ => 0,
        }
    });
    match decoded.map_err(|_| PROTOCOL_ERROR)? {
        None if stream.is_peer_finished() => Err("the container's init has ended"),
        None => Ok(None),
        Some((message, _)) => Ok(Some(message)),
    }
}

/// Takes the next event from a stream, and turns `Event::Failed` into an error.
fn next_event(stream: &VsockStream) -> Result<Option<Event>, Failure> {
    check_event(receive(stream)?)
}

fn check_event(event: Option<Event>) -> Result<Option<Event>, Failure> {
    match event {
        Some(Event::Failed(why)) => Err(PlainTextFilter::default()
            .filter(why.as_bytes())
            .replace('\n', " ")
            .into()),
        event => Ok(event),
    }
}

/// Returns the root disks to which much has been written, if the pool's free space has fallen below its reserve.
/// Otherwise the result is empty.
pub(crate) fn roots_filling_pool(cx: &KernelContext) -> Vec<VolumeName> {
    let volumes = &cx.get::<Storage>().volumes;
    let reserve_bytes = volumes.view().size_bytes / POOL_RESERVE_DIVISOR;
    let free_bytes = volumes.writable_blocks() * BLOCK_BYTES as u64;
    let mut roots = Vec::new();
    volumes.visit_volumes(VolumeOwner::Containers, &mut |it| {
        // Count the newly written bytes, not the size of the disk's contents. When a container overwrites a file of its
        // image, its disk gets no fuller, but the new copy of the file takes space in the pool.
        if free_bytes < reserve_bytes && it.new_bytes > reserve_bytes / 2 {
            roots.push(it.name.clone());
        }
    });
    roots
}

impl Init {
    fn new(cx: &mut KernelContext, owner: &str, limits: SandboxLimits) -> Self {
        Self {
            sandbox: Sandbox::new(cx, owner),
            limits: Cell::new(limits),
            is_fenced: Cell::new(false),
            is_taking_over: Cell::new(false),
            departure: RefCell::default(),
            is_outdated: Cell::new(false),
            next_container: Cell::new(0),
            usage: Cell::default(),
            unpack_deadline: None,
            pool_reserve_bytes: cx.get::<Storage>().volumes.view().size_bytes
                / POOL_RESERVE_DIVISOR,
        }
    }

    async fn boot(&self, cx: &mut TaskContext) -> Result<(), Failure> {
        // Box these large futures, or each caller's stack frame would hold copies of them.
        let runtime = Box::pin(image::runtime(cx)).await?;
        Box::pin(self.sandbox.boot(cx, runtime)).await
    }

    fn departure(&self) -> Option<Rc<MachineTransfer>> {
        self.departure.borrow().upgrade()
    }

    fn is_pool_short(&self, cx: &KernelContext) -> bool {
        let free_bytes = cx.get::<Storage>().volumes.writable_blocks() * BLOCK_BYTES as u64;
        free_bytes < self.pool_reserve_bytes
    }

    fn is_filling_pool(&self, cx: &KernelContext, root: &VolumeName) -> bool {
        self.is_pool_short(cx) && roots_filling_pool(cx).contains(root)
    }

    fn request(&self, request: &HostRequest) -> VsockStream {
        let stream = self.sandbox.vsock.connect(PORT);
        stream.write_all(&encode(request));
        stream
    }

    async fn call(&self, cx: &mut TaskContext, request: HostRequest) -> Result<(), Failure> {
        let stream = self.request(&request);
        self.expect_event(cx, &stream, Event::Exited(0)).await
    }

    /// Calls `poll` in every tick of the control loop until `poll` returns a value. Fails if the virtual machine ends
    /// or does not answer in time.
    async fn wait<T>(
        &self,
        cx: &mut TaskContext,
        mut poll: impl FnMut() -> Result<Option<T>, Failure>,
    ) -> Result<T, Failure> {
        let mut deadline = cx.with(|cx, _| cx.now() + INIT_TIMEOUT);
        let mut attempt = |cx: &mut KernelContext| {
            self.sandbox.supervise(cx, self.limits.get())?;
            if self.is_fenced.get() {
                deadline = cx.now() + INIT_TIMEOUT;
            }
            if self.unpack_deadline.is_some() && self.is_pool_short(cx) {
                return Err("the pool has no room for the image; see storage status".into());
            } else if self.unpack_deadline.is_some_and(|it| cx.now() >= it) {
                return Err("unpacking takes too long for an image of this size".into());
            } else if cx.now() >= deadline {
                return Err(NO_ANSWER.into());
            }
            poll()
        };
        cx.poll_each_tick(|cx| attempt(cx).transpose()).await
    }

    async fn expect_event(
        &self,
        cx: &mut TaskContext,
        stream: &VsockStream,
        expected: Event,
    ) -> Result<(), Failure> {
        let event = self.wait(cx, || next_event(stream)).await?;
        if event != expected {
            return Err(PROTOCOL_ERROR.into());
        }
        Ok(())
    }
}

impl LinuxProcess {
    /// Begins to watch the running container `id`, whose cgroup has the limits `resources`.
    fn new(init: &Init, id: u32, member: Rc<Member>, resources: ContainerResources) -> Self {
        Self {
            id,
            member,
            reports: init.request(&HostRequest::Watch { container: id }),
            watch_again_at: Instant::ZERO,
            watchdog: Watchdog::default(),
            reported_cpu_us: 0,
            unreclaimable_bytes: 0,
            resources,
            is_frozen: false,
            restart_reason: None,
            stop_signal: None,
            is_stop_requested: false,
            kill_at: None,
            flow: FlowControl::default(),
            execs: Vec::new(),
            docker_socket: SocketAcceptor::default(),
            host_ports: Vec::new(),
            check_ports_at: Instant::ZERO,
            faults: NetworkFaults::default(),
            queries: Rc::default(),
        }
    }

    async fn start(
        cx: &mut TaskContext,
        image: LinuxImage,
        settings: ContainerSettings,
        mut spec: ContainerSpec,
        member: Rc<Member>,
        endpoint: EndpointHandle,
    ) -> Result<Self, Failure> {
        (spec.root, spec.mounts) = Box::pin(member.attach(cx, &image, &settings)).await?;
        let resources = spec.resources;
        let stop_signal = signal_number(&spec.stop_signal);

        let init = member.init()?;
        let id = init.next_container.get();
        init.next_container.set(id.wrapping_add(1));
        spec.id = id;

        let mac = cx.with(|cx, _| init.sandbox.mac(cx))?;
        let vlan = endpoint.borrow().lan_vlan();
        let lan = cx.with(|cx, _| {
            let network = cx.get_mut::<Network>();
            network
                .container_router
                .borrow_mut()
                .set_card(&endpoint, mac);
            settings.lan_spec(vlan, network)
        })?;
        spec.network = NetworkSpec {
            address: endpoint.borrow().address.octets(),
            prefix_length: PREFIX_LENGTH,
            gateway: GATEWAY.octets(),
            gateway_mac: endpoint.borrow().gateway_mac,
            mac,
            mtu: MTU,
            lan,
        };

        member
            .events
            .get_or_init(|| init.request(&HostRequest::Start(Box::new(spec))));
        drop(init);
        if let Err(why) = member.expect_event(cx, |it| *it == Event::Mounted).await {
            cx.with(|cx, _| member.on_init_failed(cx, &why.text));
            return Err(why);
        }

        member.phase.set(MemberPhase::Mounted);
        member.wait_for_phase(cx, MemberPhase::Running).await?;
        member.send(&ContainerCommand::Run);
        member
            .expect_event(cx, |it| matches!(it, Event::Spawned(_)))
            .await?;

        let init = member.init()?;
        Ok(Self {
            stop_signal,
            ..Self::new(&init, id, member, resources)
        })
    }

    /// Reopens the stream on which the init reports the container's usage and ports, if that stream has broken. It can
    /// break when the init is short of memory. Without a new stream, the node would take the virtual machine for hung,
    /// and would never mark the container as ready again.
    fn renew_broken_watch(&mut self, now: Instant, init: &Init) {
        if now >= self.watch_again_at && self.reports.is_peer_finished() {
            self.reports = init.request(&HostRequest::Watch { container: self.id });
            self.watch_again_at = now + WATCH_RETRY_INTERVAL;
        }
    }

    /// Tells a container with the host's network which ports of its `localhost` are published ports.
    fn update_host_ports(&mut self, cx: &KernelContext, settings: &ContainerSettings) {
        let has_room = self.member.events.get().is_some_and(VsockStream::has_room);
        if cx.now() < self.check_ports_at || !has_room {
            return;
        }
        self.check_ports_at = cx.now() + HOST_PORTS_INTERVAL;

        let router = cx.get::<Network>().container_router.borrow();
        let ports = router
            .host_ports()
            .map(|(protocol, port)| HostPort { protocol, port });
        let has_host_ports = settings.has_host_ports(cx);
        let ports = Vec::from_iter(ports.filter(|_| has_host_ports));
        if ports != self.host_ports {
            self.member
                .send(&ContainerCommand::SetHostPorts(ports.clone()));
            self.host_ports = ports;
        }
    }

    /// Applies the container's resource limits. The init enforces them with the container's cgroup. The node limits
    /// only the whole virtual machine, to the sum of the limits of its containers.
    fn apply_limits(&mut self, mut limits: SandboxLimits, pids_limit: Option<u64>) {
        if self.restart_reason.is_some() {
            limits.is_paused = false;
        }
        if self.is_frozen != limits.is_paused {
            self.is_frozen = limits.is_paused;
            self.member.send(&if self.is_frozen {
                ContainerCommand::Freeze
            } else {
                ContainerCommand::Thaw
            });
        }
        if Rc::strong_count(&self.queries) > 1 {
            limits.is_paused = false;
        }
        self.member.limits.set(limits);
        let resources = ContainerResources {
            memory_limit_bytes: limits.memory_limit_bytes.map(|it| it as u64),
            memory_reservation_bytes: limits.memory_reservation_bytes as u64,
            cpu_percent: limits.cpu_percent,
            pids_limit,
        };
        if self.resources != resources {
            self.resources = resources;
            self.member.send(&ContainerCommand::Limit(resources));
        }
    }

    fn stop(&mut self, now: Instant, settings: &ContainerSettings, options: StopOptions) {
        let signal = options.signal.map(i32::from);
        let grace_seconds = match options.seconds {
            _ if signal == Some(SIGKILL) => 0,
            Some(seconds) => GRACE_SECONDS_MAX.min(seconds.into()),
            None => settings.spec.process.grace_seconds(),
        };
        let kill_at = now + Duration::from_secs(grace_seconds) + SYNC_TIMEOUT;
        if self.kill_at.is_none_or(|at| kill_at < at) {
            self.member.send(&ContainerCommand::Stop {
                signal,
                grace_seconds,
            });
            self.kill_at = Some(kill_at);
        }
    }
}

impl LinuxState {
    /// Sends the stop signal if the container's process is running. Returns whether it is running.
    pub(super) fn maybe_stop(
        &mut self,
        now: Instant,
        settings: &ContainerSettings,
        options: StopOptions,
    ) -> bool {
        let Self::Running(process) = self else {
            return false;
        };
        process.stop(now, settings, options);
        true
    }

    pub(super) fn signal(&mut self, signal: i32) -> Result<(), &'static str> {
        let Self::Running(process) = self else {
            return Err(NOT_RUNNING);
        };
        if !process
            .member
            .events
            .get()
            .is_some_and(VsockStream::has_room)
        {
            return Err(NO_ANSWER);
        }
        // The stream may have been saved already, and the destination would then never see the signal.
        let departure = process.member.init().ok().and_then(|it| it.departure());
        if departure.is_some_and(|it| it.paused_at.get().is_some()) {
            return Err("the container is migrating; try again");
        }

        process.member.send(&ContainerCommand::Signal(signal));
        process.is_stop_requested |= process.stop_signal == Some(signal);
        Ok(())
    }

    pub(super) fn maybe_limit_memory(&self, settings: &ContainerSettings) -> bool {
        let Self::Running(process) = self else {
            return false;
        };
        let limit_bytes = settings.memory_bytes();
        if limit_bytes.is_some_and(|it| it < resources::MEMORY_BYTES_MIN) {
            return false;
        }
        let resources = settings.linux_resources();
        process.member.limits.set(SandboxLimits {
            memory_reservation_bytes: resources.memory_reservation_bytes as usize,
            memory_limit_bytes: resources.memory_limit_bytes.map(|it| it as usize),
            ..process.member.limits.get()
        });
        true
    }

    /// Extends a stop that is under way by the length of a pause.
    pub(super) fn postpone(&mut self, span: Duration) {
        if let Self::Running(process) = self {
            process.kill_at = process.kill_at.map(|at| at + span);
        }
    }

    pub(super) const fn has_process(&self) -> bool {
        matches!(self, Self::Running(_) | Self::Probing(_))
    }

    /// Polls the task that starts the container. Once the Linux process runs, changes to `Running`, and returns the
    /// `Instance` that was passed to `start_linux`. Returns `None` until then.
    fn poll_start(&mut self) -> Result<Option<Box<Instance>>, ProgramError> {
        match take(self) {
            Self::Starting {
                instance,
                process,
                task,
            } if task.is_ready() => {
                if let Some(Ok(Err(failure))) = task.try_recv() {
                    return Err(failure.text);
                }
                let Some(Ok(process)) = process.try_recv() else {
                    return Err("the start was cancelled".into());
                };
                *self = Self::Running(Box::new(process));
                Ok(Some(instance))
            }
            other => {
                *self = other;
                Ok(None)
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::None | Self::Arriving(_) | Self::Probing(_) => None,
            Self::Starting { task, .. } => task.is_ready().then_some(Instant::ZERO),
            Self::Running(process) => {
                let deadlines = [process.kill_at, process.watchdog.next_deadline()];
                deadlines.into_iter().flatten().min()
            }
        }
    }
}

impl ContainerTable {
    /// Starts the process of a Linux container in a background task, and returns `None`. `LinuxState::poll_start` hands
    /// `instance` back when the process runs. An exec probe (a health check command) needs no task, so for a probe
    /// `instance` is returned at once.
    pub(super) fn start_linux(
        &mut self,
        index: usize,
        image: &LinuxImage,
        mut instance: Box<Instance>,
        cx: &mut KernelContext,
    ) -> Result<Option<Box<Instance>>, ProgramError> {
        let settings = self.all[index].settings.clone();
        if let Some(parent) = &settings.parent {
            let events = self.exec_linux(
                parent,
                ExecSpec {
                    arguments: settings.spec.process.arguments,
                    ..ExecSpec::default()
                },
            )?;
            self.all[index].linux = LinuxState::Probing(events);
            return Ok(Some(instance));
        }

        self.all[index].shares = MountedShares::current(cx, &settings.spec.mounts.shared);
        if self.all[index].is_placeholder {
            self.all[index].linux = LinuxState::Arriving(instance);
            self.all[index].due = None;
            return Ok(None);
        }

        let endpoint = self.add_endpoint(index, cx)?;
        let container = &mut self.all[index];
        let wasi = instance.wasi_mut();
        let resources = settings.linux_resources();
        let mut spec = image.process.clone().into_spec(&settings);
        spec.environment.append(&mut wasi.environment);
        spec.secrets = take(&mut wasi.secrets);
        spec.peer_subnets = settings.peer_subnets(cx.config.current());
        if let Some(localtime) = &settings.spec.mounts.localtime {
            spec.time_zone = Some(super::time_zone::resolve(cx.config.current(), localtime)?);
        }
        for mount in &settings.spec.mounts.shared {
            spec.options
                .network_mounts
                .push(shared_paths::resolve(cx, mount)?);
        }
        if Rehearsal::includes(cx.config.current(), &settings) {
            for share in &mut spec.options.network_mounts {
                share.add_option("ro");
            }
        }
        let image = image.clone();
        spec.resources = resources;
        spec.io.has_input = settings.spec.process.is_interactive;
        if settings.spec.process.has_terminal {
            spec.io.terminal = Some(container.clients.new_size.unwrap_or_default());
        }

        if !container.has_run
            && let Some(line) = rootfs::warning(cx, &settings)
        {
            container
                .stdout
                .record(OutputStream::Stderr, log_time_ns(cx), line);
        }

        let root = rootfs::root_disk(cx, &settings);
        let limits = container.initial_limits(cx);
        let member = Member::of_container(cx, &settings, root, container.tenant(), limits);
        let member = Rc::new(member);
        container.member = Rc::downgrade(&member);

        let (sender, process) = channel();
        let task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
            let process =
                LinuxProcess::start(&mut cx, image, settings, spec, member, endpoint).await?;
            sender.send(process);
            Ok(())
        });
        container.linux = LinuxState::Starting {
            instance,
            process,
            task,
        };
        container.due = None;
        Ok(None)
    }

    fn exec_linux(&self, name: &str, spec: ExecSpec) -> Result<VsockStream, &'static str> {
        if let Some(container) = self.get(name)
            && container.state == State::Running
            && let LinuxState::Running(process) = &container.linux
            && let Ok(init) = process.member.init()
        {
            return Ok(init.request(&HostRequest::Exec {
                container: process.id,
                spec,
            }));
        }
        Err(NOT_RUNNING)
    }

    /// Advances the virtual machines and the running Linux containers, and handles the containers' exits. `halvings`
    /// throttles an overloaded node: each container's CPU limit is halved that many times.
    pub(super) fn step_linux(&mut self, halvings: u32, cx: &mut KernelContext) {
        self.machines.step(cx);
        for container in self.all.iter_mut().filter(|it| it.linux.has_process()) {
            let restart_reason = match &container.linux {
                LinuxState::Running(process) => process.restart_reason,
                _ => None,
            };
            let is_stop_requested =
                matches!(&container.linux, LinuxState::Running(it) if it.is_stop_requested);
            let result = container.step_linux(halvings, cx);
            if let Some(client) = container.accept_socket_client(cx.now()) {
                self.socket_clients.push(client);
                cx.wake_all();
            }
            if let Ok(Some(code)) = result {
                container.pending_exit_code = Some(code);
            }

            let (state, why) = match result {
                Ok(None) => continue,
                // The node is shutting down. Leave the container's state as it is, so that its restart policy applies
                // at the next boot.
                _ if cx.get::<Guests>().is_shutting_down()
                    && container.state != State::Stopping =>
                {
                    container.linux = LinuxState::None;
                    continue;
                }
                Ok(Some(0)) => (State::Exited, "exited".into()),
                Ok(Some(code)) => (State::Failed, format!("exit code {code}")),
                Err(failure) => (State::Failed, failure.text),
            };

            if is_stop_requested {
                container.state = State::Stopping;
            }
            match (container.state, restart_reason) {
                (State::Stopping, _) => container.on_program_ended(
                    cx.now(),
                    State::Stopped,
                    format_args!("stopped: {why}"),
                ),
                (_, Some(reason)) => {
                    container.on_program_ended(cx.now(), State::Stopped, format_args!("{reason}"));
                    container.state = State::Restarting;
                    container.due = Some(cx.now());
                }
                _ => container.on_program_ended(cx.now(), state, format_args!("{why}")),
            }
        }
    }
}

impl Container {
    pub(crate) fn is_linux(&self) -> bool {
        self.program
            .as_ref()
            .is_some_and(|it| it.linux_image().is_some())
    }

    /// Like `LinuxState::poll_start`, but abandons a start whose shares are outdated, so that it begins again.
    pub(super) fn poll_linux_start(
        &mut self,
        cx: &KernelContext,
    ) -> Result<Option<Box<Instance>>, ProgramError> {
        let instance = self.linux.poll_start()?;
        let shared = &self.settings.spec.mounts.shared;
        if matches!(self.linux, LinuxState::Starting { .. }) && self.shares.is_outdated(cx, shared)
        {
            self.drop_endpoint();
            self.linux = LinuxState::None;
        }
        Ok(instance)
    }

    /// Whether the container's virtual machine seems to hang, because its init has stopped sending the periodic reports
    /// about the container.
    pub(crate) fn is_silent(&self) -> bool {
        matches!(&self.linux, LinuxState::Running(process) if process.watchdog == Watchdog::Expired)
    }

    pub(crate) fn network_faults(&self) -> NetworkFaults {
        match &self.linux {
            LinuxState::Running(process) => process.faults,
            _ => NetworkFaults::default(),
        }
    }

    /// Returns the container's memory without caches, and its limit if it has one. Linux fills a container with caches,
    /// whose growth would look like a leak.
    pub(super) fn memory_and_limit_bytes(&self) -> (u64, Option<u64>) {
        match &self.linux {
            LinuxState::Running(process) => (
                process.unreclaimable_bytes,
                process.resources.memory_limit_bytes,
            ),
            _ => (
                self.memory_bytes as u64,
                Some(self.memory_bytes_max() as u64),
            ),
        }
    }

    fn accept_socket_client(&mut self, now: Instant) -> Option<SocketClient> {
        let project = self.settings.spec.socket_project()?;
        let LinuxState::Running(process) = &mut self.linux else {
            return None;
        };
        let init = process.member.init().ok()?;
        process.docker_socket.poll(now, &init, process.id, project)
    }

    fn initial_limits(&self, cx: &KernelContext) -> SandboxLimits {
        let resources = self.settings.linux_resources();
        SandboxLimits {
            cpu_percent: self.cpu_share(0, cx),
            is_paused: false,
            memory_reservation_bytes: resources.memory_reservation_bytes as usize,
            memory_limit_bytes: resources.memory_limit_bytes.map(|it| it as usize),
        }
    }

    fn cpu_share(&self, halvings: u32, cx: &KernelContext) -> Option<u64> {
        let mut share = self.settings.spec.resources.cpu_percent();
        // Allow at least one core while the container starts or stops, because a small CPU share would make that time
        // out.
        if self.state != State::Running {
            share = share.map(|it| it.max(100));
        }
        if halvings > 0 {
            let whole = share.unwrap_or_else(|| 100 * worker_count(cx) as u64);
            share = Some((whole >> halvings).max(1));
        }
        share.into_iter().chain(self.behaviour.cpu_cap).min()
    }

    /// Exchanges events, input and limits with the container's virtual machine. Returns the exit code once the process
    /// has ended.
    fn step_linux(&mut self, halvings: u32, cx: &mut KernelContext) -> Result<Option<u8>, Failure> {
        self.end_if_rights_lost(cx);
        let now = cx.now();
        let is_due = self.linux.has_process() && self.due.is_some_and(|due| due <= now);
        if is_due {
            self.due = None;
        }

        while let LinuxState::Probing(events) = &self.linux
            && let Some(event) = next_event(events)?
        {
            match event {
                Event::Output(bytes) | Event::ErrorOutput(bytes) => self.stdout.append(&bytes),
                Event::Exited(code) => return Ok(Some(code)),
                _ => {}
            }
        }

        self.read_reports(now)?;
        let cpu_percent = self.cpu_share(halvings, cx);
        let LinuxState::Running(process) = &mut self.linux else {
            return Ok(None);
        };
        let init = process.member.init()?;
        process.execs.retain_mut(ExecProcess::step);
        if self.settings.spec.network.lan == Some(LanMode::Host) {
            process.update_host_ports(cx, &self.settings);
        }
        if process.kill_at.is_some() {
            self.clients.detach_full();
        }

        while !self.clients.is_full()
            && let Some(event) = process.member.next_event()?
        {
            if let Some((stream, bytes)) = output_of(&event) {
                self.stdout.record(stream, log_time_ns(cx), bytes);
            }
            match event {
                Event::OutOfMemory => self.is_oom_killed = true,
                Event::Exited(code) => return Ok(Some(code)),
                _ => process.flow.on_event(&event, &self.clients),
            }
        }

        if let Some(stream) = process.member.events.get() {
            let closes_input = self.settings.spec.process.is_stdin_once;
            process
                .flow
                .send_commands(stream, &mut self.clients, closes_input);
        }

        let is_overdue = self.pause.is_none() && process.kill_at.is_some_and(|at| now >= at);
        if is_overdue {
            return Err("killed, because its virtual machine did not answer".into());
        } else if init.is_filling_pool(cx, process.member.root()?) {
            return Err(
                "killed for filling the pool; keep large files in a --volume instead".into(),
            );
        }

        let shared = &self.settings.spec.mounts.shared;
        let restart_reason = if process.member.is_evicted.get() {
            Some("restarted to share a machine")
        } else if self.state == State::Running && self.shares.is_outdated(cx, shared) {
            Some("restarted because a shared path has changed")
        } else {
            None
        };
        if restart_reason.is_some() && process.kill_at.is_none() {
            process.restart_reason = restart_reason;
            process.stop(now, &self.settings, StopOptions::default());
        }

        let limits = SandboxLimits {
            cpu_percent,
            is_paused: self.state == State::Paused,
            ..process.member.limits.get()
        };
        process.apply_limits(limits, self.settings.spec.resources.pids_limit);
        Ok(None)
    }

    fn read_reports(&mut self, now: Instant) -> Result<(), Failure> {
        let LinuxState::Running(process) = &mut self.linux else {
            return Ok(());
        };

        let init = process.member.init()?;
        let mut reported_us: u64 = 0;
        // Ignore errors of the stream. A broken stream is reopened below, and if reports still do not arrive, the
        // watchdog expires.
        while let Ok(Some(event)) = next_event(&process.reports) {
            process.watchdog = Watchdog::Reset;
            match event {
                Event::Listening(ports) => self.probes.on_listening(now, &ports),
                Event::OutOfMemory => self.is_oom_killed = true,
                Event::Faults(faults) => process.faults = faults,
                Event::Unreclaimable(bytes) => process.unreclaimable_bytes = bytes,
                Event::Usage(ContainerUsage {
                    cpu_us,
                    memory_bytes,
                    ..
                }) => {
                    reported_us += cpu_us.saturating_sub(process.reported_cpu_us);
                    process.reported_cpu_us = cpu_us.max(process.reported_cpu_us);
                    self.memory_bytes = memory_bytes as usize;
                }
                _ => {}
            }
        }

        let is_paused = process.is_frozen || self.pause.is_some();
        process.watchdog.step(now, is_paused);
        process.renew_broken_watch(now, &init);

        // Take the container's CPU and memory usage from the node's own measurement of the whole virtual machine,
        // because the init is not trusted. The init's figures are used only to divide the measured totals among several
        // containers in one machine.
        let usage = init.usage.get();
        let mut elapsed_ns = usage.unclaimed_ns;
        if usage.is_shared {
            elapsed_ns = elapsed_ns.min(reported_us.saturating_mul(1000));
            self.memory_bytes = self.memory_bytes.min(usage.memory_bytes);
        } else {
            self.memory_bytes = usage.memory_bytes;
        }

        init.usage.set(MachineUsage {
            unclaimed_ns: usage.unclaimed_ns - elapsed_ns,
            ..usage
        });
        self.busy = self.busy.saturating_add(Duration::from_nanos(elapsed_ns));
        self.behaviour.cpu_time = self.busy;
        Ok(())
    }
}
