//! Linux containers, which run in sandboxes.
//!
//! RayOS has no Linux system calls, so it runs a Linux image under a real Linux kernel. A container may take over that
//! kernel, so the node trusts nothing that comes from it: requests have timeouts, and the node enforces limits and
//! measures usage from outside.
//!
//! The init takes a `HostRequest` on each vsock stream, and answers with `Event`s. In some of them, it reports a
//! container's resource usage or listening ports.

mod container;
pub(crate) mod copy;
mod dns_session;
pub(super) mod failpoint;
pub(crate) mod fetch;
pub(crate) mod files;
pub(crate) mod fsck;
pub(super) mod health;
mod inspect;
pub(crate) mod member;
pub(crate) mod migration;
pub(crate) mod overlay;
pub(super) mod resources;
pub(crate) mod rootfs;
pub(super) mod sandboxes;
mod sharing;
mod shutdown;
pub(crate) mod socket;
mod space;
mod splices;
mod stdio;
mod trust;
mod unpack;

use self::health::Watchdog;
use self::member::{Member, MemberPhase};
use self::migration::SandboxTransfer;
use self::socket::SocketAcceptor;
use self::stdio::{ExecProcess, FlowControl};
use super::{ContainerSettings, Lookup};
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::images::linux_image::{self, LinuxImage};
use crate::workloads::vm::sandbox::{Sandbox, SandboxLimits};
use alloc::boxed::Box;
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_base::time::{Duration, Instant};
use rayos_fabric::containers::{EndpointHandle, MTU};
use rayos_init_protocol::{
    ContainerCommand, ContainerResources, ContainerSpec, Event, HostPort, HostRequest,
    NetworkFaults, NetworkSpec, PORT, SIGKILL, decode, encode, signal_number,
};
use rayos_ip::forwarding::{GATEWAY, PREFIX_LENGTH};
use rayos_planner::run::StopOptions;
use rayos_service_spec::process::GRACE_SECONDS_MAX;
use rayos_shell::plain_text::PlainTextFilter;
use rayos_vmm::devices::vsock::VsockStream;
use rayos_volumes::{BLOCK_BYTES, VolumeName, VolumeOwner};
use serde::de::DeserializeOwned;

/// The memory of a sandbox that runs no container, and only unpacks layers or serves files.
pub(super) const INIT_MEMORY_BYTES: usize = 128 << 20;
const INIT_LIMITS: SandboxLimits = SandboxLimits::of_init(INIT_MEMORY_BYTES);
/// How long the init may make no progress. Filling a new volume or replaying a journal can be slow.
pub(super) const INIT_TIMEOUT: Duration = Duration::from_secs(600);
/// The extra time that a stopping container gets after its grace period, to flush its volumes. When this time is up,
/// the node kills the container.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);
/// Root disks must leave 1/16 of the storage pool free for other volumes.
const POOL_RESERVE_DIVISOR: u64 = 16;
const WATCH_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const HOST_PORTS_INTERVAL: Duration = Duration::from_millis(500);
const NO_ANSWER: &str = "its virtual machine does not answer";
const PROTOCOL_ERROR: &str = "its virtual machine sent an invalid message";

/// The node's handle to a sandbox and its init.
struct Init {
    sandbox: Rc<Sandbox>,
    limits: Cell<SandboxLimits>,
    /// Whether the sandbox is paused because the node has lost its lease.
    is_fenced: Cell<bool>,
    /// Whether the current disk change is taking a distributed volume over, and has not touched the sandbox yet.
    is_taking_over: Cell<bool>,
    /// The migration that is taking the sandbox to another node.
    departure: RefCell<Weak<SandboxTransfer>>,
    /// Whether the sandbox has migrated here, and has booted another runtime than this node has.
    is_outdated: Cell<bool>,
    next_container: Cell<u32>,
    usage: Cell<SandboxUsage>,
    /// If the sandbox unpacks an image, the time by which it must be done.
    unpack_deadline: Option<Instant>,
    pool_reserve_bytes: u64,
}

#[derive(Clone, Copy, Default)]
struct SandboxUsage {
    /// Processor time that the sandbox has used, and that is not yet added to the usage of any container.
    unclaimed_ns: u64,
    memory_bytes: usize,
    is_shared: bool,
}

/// The main process of a container, once the init has spawned it.
struct LinuxProcess {
    /// The container's number within its sandbox.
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
    /// a query is pending, the sandbox keeps running to answer it, even if the container is paused.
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
        let runtime = Box::pin(linux_image::runtime(cx)).await?;
        Box::pin(self.sandbox.boot(cx, runtime)).await
    }

    fn departure(&self) -> Option<Rc<SandboxTransfer>> {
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

    /// Calls `poll` in every tick of the control loop until `poll` returns a value. Fails if the sandbox ends or does
    /// not answer in time.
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
        image: Rc<LinuxImage>,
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
    /// break when the init is short of memory. Without a new stream, the node would take the sandbox for hung, and
    /// would never mark the container as ready again.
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
    /// only the whole sandbox, to the sum of the limits of its containers.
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
