//! Linux containers: each runs in a sandbox, a small virtual machine.
//!
//! The sandbox has no network card. Its init, `crates/init`, takes requests over vsock, and is not trusted.

pub mod archive;
mod download;
pub(super) mod exec;
mod health;
pub mod image;
pub(super) mod layers;
pub(super) mod load;
pub(super) mod progress;
mod relay;
pub(crate) mod replication;
mod space;

use self::health::Watchdog;
use self::image::LinuxImage;
use self::relay::ConnectionRelay;
use self::space::SpaceNotifier;
use super::container::{Container, InstanceSlot, State};
use super::program::{Instance, ProgramError};
use super::{ContainerSettings, ContainerTable, Lookup, volumes};
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::loading::LOAD_TIMEOUT;
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::{
    RootDisk, Sandbox, SandboxLimits, SandboxOptions, change_pool,
};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem::take;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::{Duration, Instant};
use rayos_editor::plain_text::PlainTextFilter;
use rayos_oci::{ContainerSpec, Event, ExecSpec, HostRequest, PORT, decode, encode};
use rayos_vmm::devices::vsock::VsockStream;
use rayos_volumes::{BLOCK_BYTES, VolumeChange, VolumeOwner};
use serde::de::DeserializeOwned;

/// The memory limit includes the guest's kernel, which needs this much to boot.
const MEMORY_BYTES_MIN: usize = 96 << 20;
pub(super) const MEMORY_BYTES_DEFAULT: usize = 256 << 20;
/// A container may have one client for each MiB of its memory, because their buffers are on the node's heap.
const CLIENTS_MAX: usize = 1024;
const VOLUMES_MAX: usize = 15;
/// How long the init may make no progress. Filling a new volume or replaying a journal can be slow.
const INIT_TIMEOUT: Duration = Duration::from_secs(600);
/// This long after its grace period, the machine is killed, even if it has not unmounted its volumes.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long slow clients have for the last bytes of a process that has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Root disks leave this part of the pool to its other users.
const POOL_RESERVE_DIVISOR: u64 = 16;
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);
const WATCH_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const PROTOCOL_ERROR: &str = "its virtual machine sent an invalid message";

/// The init of a sandbox.
struct Init {
    sandbox: Rc<Sandbox>,
    root: RootDisk,
    limits: SandboxLimits,
    /// Whether the root disk is becoming an image.
    is_unpacking: bool,
    pool_reserve_bytes: u64,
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
    Running(Box<LinuxProcess>),
}

pub(super) struct LinuxProcess {
    events: VsockStream,
    /// `None` for an exec probe, which runs in the sandbox of its parent.
    init: Option<Init>,
    relay: ConnectionRelay,
    space: SpaceNotifier,
    /// The answers to `Watch`. An exec probe has none.
    reports: Option<VsockStream>,
    /// The earliest time for another `Watch`.
    watch_again_at: Instant,
    watchdog: Watchdog,
    busy: Duration,
    /// The last `Stop` or `SetTime`, whose stream must stay open until it is delivered, and when it was sent.
    notice: Option<(VsockStream, Instant)>,
    kill_at: Option<Instant>,
    exit_code: Option<u8>,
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

/// Takes the next event, unless it is a failure.
fn next_event(stream: &VsockStream) -> Result<Option<Event>, Failure> {
    match receive(stream)? {
        Some(Event::Failed(why)) => Err(PlainTextFilter::default()
            .filter(why.as_bytes())
            .replace('\n', " ")
            .into()),
        event => Ok(event),
    }
}

impl Init {
    fn new(cx: &mut KernelContext, owner: &str, limits: SandboxLimits) -> Self {
        Self {
            sandbox: Sandbox::new(cx, owner),
            root: RootDisk::new(cx),
            limits,
            is_unpacking: true,
            pool_reserve_bytes: cx.get::<Storage>().volumes.view().size_bytes
                / POOL_RESERVE_DIVISOR,
        }
    }

    async fn boot(
        &self,
        cx: &mut TaskContext,
        memory_bytes: usize,
        volumes: Vec<String>,
    ) -> Result<(), Failure> {
        // Each caller's stack frame would hold copies of these large futures.
        let runtime = Box::pin(image::runtime(cx)).await?;
        let options = SandboxOptions {
            runtime,
            memory_bytes,
        };
        Box::pin(self.sandbox.boot(cx, options)).await?;
        self.sandbox.attach_disk(cx, self.root.name()).await?;
        for volume in &volumes {
            self.sandbox.attach_disk(cx, volume).await?;
        }
        Ok(())
    }

    /// Whether the pool is nearly full, and deleting the root disk would help.
    fn is_filling_pool(&self, cx: &KernelContext) -> bool {
        let volumes = &cx.get::<Storage>().volumes;
        if volumes.writable_blocks() * BLOCK_BYTES as u64 >= self.pool_reserve_bytes {
            return false;
        }
        // Overwriting a file of the image takes space too, although the disk holds no more than before.
        let mut new_bytes = 0;
        volumes.visit_volumes(VolumeOwner::Containers, &mut |it| {
            if it.name == self.root.name() {
                new_bytes = it.new_bytes;
            }
        });
        self.is_unpacking || new_bytes > self.pool_reserve_bytes / 2
    }

    fn request(&self, request: &HostRequest) -> VsockStream {
        let stream = self.sandbox.vsock.connect(PORT);
        stream.write_all(&encode(request));
        stream
    }

    /// Calls `poll` in every tick until it has a result, or the machine ends.
    async fn wait<T>(
        &self,
        cx: &mut TaskContext,
        mut poll: impl FnMut() -> Result<Option<T>, Failure>,
    ) -> Result<T, Failure> {
        let deadline = cx.with(|cx, _| cx.now() + INIT_TIMEOUT);
        let mut attempt = |cx: &mut KernelContext| {
            self.sandbox.supervise(cx, self.limits)?;
            if self.is_filling_pool(cx) {
                return Err("the pool has no room for the image; see storage status".into());
            } else if cx.now() >= deadline {
                return Err("its virtual machine does not answer".into());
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
    fn new(events: VsockStream, init: Option<Init>) -> Self {
        Self {
            events,
            reports: init.as_ref().map(|it| it.request(&HostRequest::Watch)),
            watch_again_at: Instant::ZERO,
            watchdog: Watchdog::default(),
            init,
            relay: ConnectionRelay::default(),
            space: SpaceNotifier::default(),
            busy: Duration::ZERO,
            notice: None,
            kill_at: None,
            exit_code: None,
        }
    }

    /// An init that is short of memory can lose the stream. The container would then never be ready again.
    fn renew_broken_watch(&mut self, now: Instant) {
        if let (Some(init), Some(reports)) = (&self.init, &mut self.reports)
            && now >= self.watch_again_at
            && reports.is_peer_finished()
        {
            *reports = init.request(&HostRequest::Watch);
            self.watch_again_at = now + WATCH_RETRY_INTERVAL;
        }
    }

    async fn start(
        cx: &mut TaskContext,
        image: LinuxImage,
        settings: ContainerSettings,
        spec: ContainerSpec,
        limits: SandboxLimits,
    ) -> Result<Self, Failure> {
        let user = cx.with(|cx, _| volumes::user_of(cx, &settings));
        image.unpack(cx, &settings.image, user).await?;
        let mut disks = Vec::new();
        for (name, _) in &settings.volumes {
            let disk = volumes::prepare_disk(cx, name, &settings).await;
            disks.push(disk.map_err(|why| format!("volume {name}: {}", why.text))?);
        }
        let init = cx.with(|cx, _| Init {
            is_unpacking: false,
            ..Init::new(cx, &settings.name, limits)
        });
        let snapshot = image::snapshot_of(&settings.digest);
        let name = init.root.name().clone();
        change_pool(
            cx,
            VolumeChange::Clone {
                snapshot,
                name,
                user,
            },
        )
        .await?;
        init.boot(cx, settings.memory_bytes, disks.clone()).await?;
        let read_only_disks = spec.read_only_disks.clone();
        let events = init.request(&HostRequest::Start(Box::new(spec)));
        // Until then, the init may have to format a read-only volume, or replay its journal.
        init.expect_event(cx, &events, Event::Mounted).await?;
        for slot in read_only_disks {
            cx.with(|cx, _| init.sandbox.write_protect(cx, slot, true))?;
        }
        events.write_all(&encode(&Event::Mounted));
        init.expect_event(cx, &events, Event::Started).await?;
        let mut process = Self::new(events, Some(init));
        process.space.volumes = disks;
        Ok(process)
    }
}

impl LinuxState {
    /// Sends the stop signal, if there is a process that takes one.
    pub(super) fn maybe_signal(&mut self, now: Instant, settings: &ContainerSettings) -> bool {
        let Self::Running(process) = self else {
            return false;
        };
        if let Some(init) = &process.init {
            process.notice = Some((init.request(&HostRequest::Stop), now));
        }
        let grace = Duration::from_secs(settings.linux.grace_seconds);
        process.kill_at = Some(now + grace + UNMOUNT_TIMEOUT);
        process.init.is_some()
    }

    /// Returns the instance once the process has started.
    pub(super) fn poll_start(&mut self) -> Result<Option<Box<Instance>>, ProgramError> {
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

    pub(super) fn is_crowded(&self) -> bool {
        matches!(self, Self::Running(process) if process.relay.is_crowded)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::None => None,
            Self::Starting { task, .. } => task.is_ready().then_some(Instant::ZERO),
            Self::Running(process) => {
                let deadlines = [process.kill_at, process.watchdog.next_deadline()];
                deadlines.into_iter().flatten().min()
            }
        }
    }
}

impl ContainerTable {
    /// Starts the process of a container. Returns `None` if its machine must boot first; see `LinuxState::poll_start`.
    pub(super) fn start_linux(
        &mut self,
        index: usize,
        image: &LinuxImage,
        mut instance: Box<Instance>,
        cx: &mut KernelContext,
    ) -> Result<Option<Box<Instance>>, ProgramError> {
        let mut settings = self.all[index].settings.clone();
        if let Some(parent) = &settings.parent {
            let events = self.exec_linux(
                parent,
                ExecSpec {
                    arguments: settings.arguments,
                    ..ExecSpec::default()
                },
            )?;
            self.all[index].linux = LinuxState::Running(Box::new(LinuxProcess::new(events, None)));
            return Ok(Some(instance));
        }
        if settings.volumes.len() > VOLUMES_MAX {
            return Err(format!(
                "too many volumes (a Linux container has at most {VOLUMES_MAX})"
            ));
        }
        let container = &mut self.all[index];
        let wasi = instance.wasi_mut();
        settings.memory_bytes = container.reserved_bytes;
        wasi.connections
            .allow_clients(CLIENTS_MAX.min(settings.memory_bytes >> 20));
        // The queue after those of the declared ports is for peers, which may connect to any port.
        wasi.connections.waiting.push(Default::default());
        let mut spec = image.process.clone().into_spec(&settings);
        spec.environment.append(&mut wasi.environment);
        spec.secrets = take(&mut wasi.secrets);
        let image = image.clone();
        let limits = container.sandbox_limits(0);
        let (sender, process) = channel();
        let task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
            let process = LinuxProcess::start(&mut cx, image, settings, spec, limits).await?;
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
        let request = HostRequest::Exec(spec);
        if let Some(container) = self.get(name)
            && container.state == State::Running
            && let LinuxState::Running(process) = &container.linux
            && let Some(init) = &process.init
        {
            return Ok(init.request(&request));
        }
        Err("the container is not running")
    }

    /// Serves the Linux containers that run. The CPU shares are halved `halvings` times.
    pub(super) fn step_linux(&mut self, halvings: u32, cx: &mut KernelContext) {
        for container in self
            .all
            .iter_mut()
            .filter(|it| matches!(it.linux, LinuxState::Running(_)))
        {
            let (state, why) = match container.step_linux(halvings, cx) {
                Ok(None) => continue,
                // The container keeps its state, so that its restart policy applies at the next boot.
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
            match container.state {
                State::Stopping => container.on_program_ended(
                    cx.now(),
                    State::Stopped,
                    format_args!("stopped: {why}"),
                ),
                _ => container.on_program_ended(cx.now(), state, format_args!("{why}")),
            }
        }
    }
}

impl Container {
    pub(super) fn is_linux(&self) -> bool {
        self.program
            .as_ref()
            .is_some_and(|it| it.linux_image().is_some())
    }

    /// Whether its init has stopped reporting.
    pub(crate) fn is_silent(&self) -> bool {
        matches!(&self.linux, LinuxState::Running(process) if process.watchdog == Watchdog::Expired)
    }

    fn sandbox_limits(&self, halvings: u32) -> SandboxLimits {
        // A small share would make the boot and the shutdown time out.
        let share = if self.state == State::Running {
            self.settings.cpu_percent
        } else {
            100
        };
        SandboxLimits {
            tenant: self.tenant(),
            cpu_percent: (share >> halvings).clamp(1, self.behaviour.cpu_cap.unwrap_or(100)),
            is_paused: self.state == State::Paused,
        }
    }

    /// Returns the exit code once the process has ended.
    fn step_linux(&mut self, halvings: u32, cx: &mut KernelContext) -> Result<Option<u8>, Failure> {
        self.end_if_rights_lost(cx);
        let now = cx.now();
        let limits = self.sandbox_limits(halvings);
        let (LinuxState::Running(process), InstanceSlot::Idle(instance)) =
            (&mut self.linux, &mut self.instance)
        else {
            return Ok(None);
        };
        let is_due = self.due.is_some_and(|due| due <= now);
        if is_due {
            self.due = None;
        }
        if let Some(init) = &process.init {
            let has_activity = init.sandbox.vsock.take_activity();
            if has_activity || is_due {
                let connections = &mut instance.wasi_mut().connections;
                self.due = process.relay.step(cx, init, connections);
            }
        }
        if let Some(reports) = &process.reports {
            // A broken stream counts as silence.
            while let Ok(Some(event)) = next_event(reports) {
                process.watchdog = Watchdog::Reset;
                match event {
                    Event::Listening(ports) => self.probes.on_listening(now, &ports),
                    Event::OutOfMemory => self.is_oom_killed = true,
                    _ => {}
                }
            }
            process.watchdog.step(now, limits.is_paused);
        }
        process.renew_broken_watch(now);
        while process.exit_code.is_none()
            && let Some(event) = next_event(&process.events)?
        {
            match event {
                Event::Output(bytes) => self.stdout.append(&bytes),
                Event::OutOfMemory => self.is_oom_killed = true,
                Event::Exited(code) => {
                    process.exit_code = Some(code);
                    process.kill_at = Some(now + DRAIN_TIMEOUT);
                }
                _ => {}
            }
        }
        let is_overdue = process.kill_at.is_some_and(|at| now >= at);
        if process.exit_code.is_some() && (is_overdue || process.relay.is_drained()) {
            return Ok(process.exit_code);
        }
        let Some(init) = &process.init else {
            return Ok(None);
        };
        let (busy, memory_bytes) = init.sandbox.supervise(cx, limits)?;
        let elapsed = Duration::from_nanos(busy.as_nanos().saturating_sub(process.busy.as_nanos()));
        process.busy = busy;
        self.busy = self.busy.saturating_add(elapsed);
        self.memory_bytes = memory_bytes;
        self.behaviour.cpu_time = self.busy;
        if is_overdue {
            return Err("killed, because its virtual machine did not answer".into());
        } else if init.is_filling_pool(cx) {
            return Err(
                "killed for filling the pool; keep large files in a --volume instead".into(),
            );
        }
        if process.kill_at.is_none()
            && let Err(why) = process.space.step(cx, init)
        {
            self.stdout
                .append(format!("rayos: {}\n", why.text).as_bytes());
        }
        let notified_at = match process.notice {
            Some((_, sent_at)) => sent_at,
            None => self.started,
        };
        if self.state == State::Running
            && now >= notified_at + CLOCK_INTERVAL
            && let Some(time) = cx.clock.at(now)
        {
            process.notice = Some((init.request(&HostRequest::SetTime(time.as_nanos())), now));
        }
        Ok(None)
    }
}
