//! A Linux image as the program of a container, and its process.
//!
//! The process runs in a sandbox, and the node only exchanges messages with the sandbox's init. A fence pauses the whole
//! sandbox, and a kill ends it, because the init is not trusted to do either for a single container.

use super::health::Watchdog;
use super::member::Member;
use super::resources::MEMORY_BYTES_MIN;
use super::splices::Splices;
use super::stdio::{ExecProcess, output_of};
use super::{LinuxProcess, NO_ANSWER, SandboxUsage, next_event, rootfs};
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::images::linux_image::LinuxImage;
use crate::workloads::containers::probe::ProbeSettings;
use crate::workloads::containers::process::attach::AttachedClients;
use crate::workloads::containers::runtime::{
    Condition, Host, Process, Program, ProgramError, Query, RuntimeStatus, UP,
};
use crate::workloads::containers::shared_paths::{self, MountedShares};
use crate::workloads::containers::{
    Container, ContainerSettings, Lookup, Rehearsal, secrets, time_zone,
};
use crate::workloads::loading::LOAD_TIMEOUT;
use crate::workloads::stdout::{OutputStream, log_time_ns};
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::{SandboxLimits, worker_count};
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::evidence::{Suspect, SuspectAction};
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::{
    ContainerCommand, ContainerSpec, ContainerUsage, Event, ExecSpec, ProcessEntry,
};
use rayos_planner::run::StopOptions;
use rayos_reconciler::{Exit, NOT_RUNNING, Outcome, State};
use rayos_service_spec::network::LanMode;
use rayos_service_spec::runtime::RuntimeKind;
use rayos_vmm::devices::vsock::VsockStream;

pub(super) struct LinuxContainer {
    image: Rc<LinuxImage>,
    pub stage: Stage,
    /// The container's place in its sandbox. It exists until the sandbox has ended the container's processes and
    /// released its disks, which may be after the container has ended.
    pub member: Weak<Member>,
    shares: MountedShares,
    pub splices: Splices,
    /// Evidence of a scan that the container had not been reported for when it left the network.
    last_scan: Option<SuspectAction>,
}

pub(super) enum Stage {
    Created,
    /// A task attaches the disks, and has the init spawn the process.
    Starting(Receiver<Result<LinuxProcess, Failure>>),
    /// The container is a placeholder that waits for its process to migrate to this node.
    Arriving,
    Running(Box<LinuxProcess>),
    /// The container is that of an exec probe, whose command runs inside the parent. The stream carries the command's
    /// output and exit code.
    Probing(VsockStream),
    Ended,
}

impl Program for LinuxImage {
    fn runtime(&self) -> RuntimeKind {
        RuntimeKind::Linux
    }

    fn engine_name(&self) -> &'static str {
        "linux"
    }

    fn code_digest(&self) -> Option<Digest> {
        Some(self.digest())
    }

    fn probes(&self, settings: &ContainerSettings) -> Vec<ProbeSettings> {
        self.process.probes(settings)
    }

    fn can_migrate(&self, container: &Container) -> bool {
        container.settings.spec.network.virtual_network.is_none()
    }

    fn create_process(self: Rc<Self>) -> Box<dyn Process> {
        Box::new(LinuxContainer {
            image: self,
            stage: Stage::Created,
            member: Weak::new(),
            shares: MountedShares::default(),
            splices: Splices::default(),
            last_scan: None,
        })
    }
}

impl Container {
    pub(super) fn member(&self) -> Option<Rc<Member>> {
        self.process_as::<LinuxContainer>()?.member.upgrade()
    }

    pub(super) fn linux_process(&self) -> Option<&LinuxProcess> {
        self.process_as::<LinuxContainer>()?.process().ok()
    }

    pub(super) fn initial_limits(&self, cx: &KernelContext) -> SandboxLimits {
        let resources = self.settings.linux_resources();
        SandboxLimits {
            cpu_percent: self.cpu_share(0, cx),
            is_paused: false,
            memory_reservation_bytes: resources.memory_reservation_bytes as usize,
            memory_limit_bytes: resources.memory_limit_bytes.map(|it| it as usize),
        }
    }

    /// `halvings` throttles an overloaded node: the container's CPU limit is halved that many times.
    fn cpu_share(&self, halvings: u32, cx: &KernelContext) -> Option<u64> {
        let mut share = self.settings.spec.resources.cpu_percent();
        // Allow at least one core while the container starts or stops, because a small CPU share would make that time
        // out.
        if self.state() != State::Running {
            share = share.map(|it| it.max(100));
        }
        if halvings > 0 {
            let whole = share.unwrap_or_else(|| 100 * worker_count(cx) as u64);
            share = Some((whole >> halvings).max(1));
        }
        share.into_iter().chain(self.behaviour.cpu_cap).min()
    }
}

impl LinuxContainer {
    fn process(&self) -> Result<&LinuxProcess, &'static str> {
        match &self.stage {
            Stage::Running(process) => Ok(process),
            _ => Err(NOT_RUNNING),
        }
    }

    fn process_mut(&mut self) -> Result<&mut LinuxProcess, &'static str> {
        match &mut self.stage {
            Stage::Running(process) => Ok(process),
            _ => Err(NOT_RUNNING),
        }
    }

    /// Reserves what the container needs of the node, and returns the stage in which its start goes on.
    fn prepare(
        &mut self,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> Result<Stage, ProgramError> {
        host.authorize(cx)?;
        let settings = host.container().settings.clone();
        settings
            .check_image_kind(RuntimeKind::Linux)
            .map_err(|it| it.text)?;

        if let Some(parent) = &settings.parent {
            let parent = host.node.table.get(parent);
            let running = parent.filter(|it| it.state() == State::Running);
            let process = running.and_then(Container::linux_process);
            let events = process.ok_or(NOT_RUNNING)?.request_exec(ExecSpec {
                arguments: settings.spec.process.arguments,
                ..ExecSpec::default()
            })?;
            return Ok(Stage::Probing(events));
        }

        if settings
            .memory_bytes()
            .is_some_and(|it| it < MEMORY_BYTES_MIN)
        {
            return Err(format!(
                "a Linux container needs at least {} MiB; raise mem_limit or --memory",
                MEMORY_BYTES_MIN >> 20
            ));
        }
        let bytes = settings.linux_reserved_bytes();
        settings.check_free_memory(bytes, host.available_bytes())?;
        host.reserve(bytes, 0, cx)?;

        let secrets = secrets::files(cx.config.current(), &settings.spec.mounts.secrets)?;
        host.open_ports(cx)?;
        self.shares = MountedShares::current(cx, &settings.spec.mounts.shared);
        if host.container().is_placeholder() {
            return Ok(Stage::Arriving);
        }

        let endpoint = host.node.table.add_endpoint(host.index, cx)?;
        let mut spec = self.container_spec(host.container(), cx)?;
        spec.environment.extend(host.environment(cx));
        spec.secrets = secrets;

        let container = host.container();
        if !container.lifecycle.has_run()
            && let Some(line) = rootfs::warning(cx, &settings)
        {
            container
                .stdout
                .record(OutputStream::Stderr, log_time_ns(cx), line);
        }

        let root = rootfs::root_disk(cx, &settings);
        let limits = container.initial_limits(cx);
        let mut member = Member::of_container(cx, &settings, root, container.tenant(), limits);
        member.wake_flag = container.wakeup.flag.clone();
        let member = Rc::new(member);
        self.member = Rc::downgrade(&member);

        let image = self.image.clone();
        let task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
            LinuxProcess::start(&mut cx, image, settings, spec, member, endpoint).await
        });
        Ok(Stage::Starting(task))
    }

    /// Returns what the init is told about the container, without its environment, secrets and disks.
    fn container_spec(
        &self,
        container: &Container,
        cx: &KernelContext,
    ) -> Result<ContainerSpec, ProgramError> {
        let settings = &container.settings;
        let config = cx.config.current();
        let mut spec = self.image.process.clone().into_spec(settings);
        spec.resources = settings.linux_resources();
        spec.peer_subnets = settings.peer_subnets(config);
        if let Some(localtime) = &settings.spec.mounts.localtime {
            spec.time_zone = Some(time_zone::resolve(config, localtime)?);
        }

        let shares = &mut spec.options.network_mounts;
        for mount in &settings.spec.mounts.shared {
            shares.push(shared_paths::resolve(cx, mount)?);
        }
        if Rehearsal::includes(config, settings) {
            for share in shares {
                share.add_option("ro");
            }
        }

        spec.io.has_input = settings.spec.process.is_interactive;
        if settings.spec.process.has_terminal {
            spec.io.terminal = Some(container.clients.new_size.unwrap_or_default());
        }
        Ok(spec)
    }

    /// Takes the container off the network. A scanner may end before its first check, so check it once more.
    fn leave_network(&mut self, container: &mut Container) {
        if let Some(endpoint) = container.network.endpoint.take() {
            self.last_scan = endpoint.borrow().contacts.scan();
        }
    }

    fn serve_network(&mut self, host: &mut Host<'_>, cx: &mut KernelContext) {
        let now = cx.now();
        let node = &mut *host.node;
        node.network
            .route(&mut node.table.all, host.index, &mut node.counters, cx);
        self.splices.step(host, cx);

        let container = host.container();
        let scan = match &container.network.endpoint {
            Some(endpoint) => endpoint.borrow_mut().contacts.poll(now),
            None => self.last_scan.take(),
        };
        if let Some(action) = scan {
            let suspect = Suspect::Container(container.settings.name.clone());
            cx.evidence.push(now, suspect, action);
        }
    }

    /// Exchanges events, input and limits with the sandbox. Returns the exit code once the process has ended.
    fn exchange(
        &mut self,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> Result<Option<u8>, Failure> {
        let now = cx.now();
        let container = host.container();
        while let Stage::Probing(events) = &self.stage
            && let Some(event) = next_event(events)?
        {
            match event {
                Event::Output(bytes) | Event::ErrorOutput(bytes) => container.stdout.append(&bytes),
                Event::Exited(code) => return Ok(Some(code)),
                _ => {}
            }
        }
        let Stage::Running(process) = &mut self.stage else {
            return Ok(None);
        };

        process.read_reports(now, container)?;
        process.execs.retain_mut(ExecProcess::step);
        if container.settings.spec.network.lan == Some(LanMode::Host) {
            process.update_host_ports(cx, &container.settings);
        }
        if let Some(code) = process.exchange_stdio(container, cx)? {
            return Ok(Some(code));
        }

        let init = process.member.init()?;
        let is_frozen = container.lifecycle.is_frozen();
        if !is_frozen && process.kill_at.is_some_and(|at| now >= at) {
            return Err("killed, because its virtual machine did not answer".into());
        } else if init.is_filling_pool(cx, process.member.root()?) {
            return Err(
                "killed for filling the pool; keep large files in a --volume instead".into(),
            );
        }

        let shared = &container.settings.spec.mounts.shared;
        let restart_reason = if process.member.is_evicted.get() {
            Some("restarted to share a machine")
        } else if container.state() == State::Running && self.shares.is_outdated(cx, shared) {
            Some("restarted because a shared path has changed")
        } else {
            None
        };
        if restart_reason.is_some() && process.kill_at.is_none() {
            process.restart_reason = restart_reason;
            process.stop(now, &container.settings, StopOptions::default());
        }

        process.follow_limits(host, cx);
        if let Some(project) = host.container().settings.spec.socket_project()
            && let Some(client) = process.docker_socket.poll(now, &init, process.id, project)
        {
            host.node.table.socket_clients.push(client);
            cx.wake_all();
        }
        Ok(None)
    }
}

impl LinuxProcess {
    /// Moves the input and output of the main process. Returns the exit code once the process has ended.
    fn exchange_stdio(
        &mut self,
        container: &mut Container,
        cx: &KernelContext,
    ) -> Result<Option<u8>, Failure> {
        let clients = &mut container.clients;
        if self.kill_at.is_some() {
            clients.detach_full();
        }

        while !clients.is_full()
            && let Some(event) = self.member.next_event()?
        {
            if let Some((stream, bytes)) = output_of(&event) {
                container.stdout.record(stream, log_time_ns(cx), bytes);
            }
            match event {
                Event::OutOfMemory => container.lifecycle.on_out_of_memory(),
                Event::Exited(code) => return Ok(Some(code)),
                _ => self.flow.on_event(&event, clients),
            }
        }

        if let Some(stream) = self.member.events.get() {
            let closes_input = container.settings.spec.process.is_stdin_once;
            self.flow.send_commands(stream, clients, closes_input);
        }
        Ok(None)
    }

    /// Applies the container's pause and its current limits. If the node cannot reserve the memory for a changed memory
    /// limit, a later call tries again.
    fn follow_limits(&mut self, host: &mut Host<'_>, cx: &KernelContext) {
        let container = &host.node.table.all[host.index];
        let settings = &container.settings;
        let mut limits = self.member.limits.get();
        let mut reserved_bytes = container.reserved_bytes;
        if limits.memory_limit_bytes != settings.memory_bytes()
            && settings
                .memory_bytes()
                .is_none_or(|it| it >= MEMORY_BYTES_MIN)
            && settings.linux_reserved_bytes() <= host.available_bytes()
        {
            limits = container.initial_limits(cx);
            reserved_bytes = settings.linux_reserved_bytes();
        }

        limits.cpu_percent = container.cpu_share(host.node.throttle.halvings, cx);
        limits.is_paused = container.state() == State::Paused;
        self.apply_limits(limits, settings.spec.resources.pids_limit);
        host.container().reserved_bytes = reserved_bytes;
    }

    fn read_reports(&mut self, now: Instant, container: &mut Container) -> Result<(), Failure> {
        let init = self.member.init()?;
        let mut reported_us: u64 = 0;
        // Ignore errors of the stream. A broken stream is reopened below, and if reports still do not arrive, the
        // watchdog expires.
        while let Ok(Some(event)) = next_event(&self.reports) {
            self.watchdog = Watchdog::Reset;
            match event {
                Event::Listening(ports) => container.probes.on_listening(now, &ports),
                Event::OutOfMemory => container.lifecycle.on_out_of_memory(),
                Event::Faults(faults) => self.faults = faults,
                Event::Unreclaimable(bytes) => self.unreclaimable_bytes = bytes,
                Event::Usage(ContainerUsage {
                    cpu_us,
                    memory_bytes,
                    ..
                }) => {
                    reported_us += cpu_us.saturating_sub(self.reported_cpu_us);
                    self.reported_cpu_us = cpu_us.max(self.reported_cpu_us);
                    container.memory_bytes = memory_bytes as usize;
                }
                _ => {}
            }
        }

        let is_paused = self.is_frozen || container.lifecycle.is_frozen();
        self.watchdog.step(now, is_paused);
        self.renew_broken_watch(now, &init);

        // Take the container's CPU and memory usage from the node's own measurement of the whole sandbox, because the
        // init is not trusted. The init's figures are used only to divide the measured totals among several containers
        // in one sandbox.
        let usage = init.usage.get();
        let mut elapsed_ns = usage.unclaimed_ns;
        if usage.is_shared {
            elapsed_ns = elapsed_ns.min(reported_us.saturating_mul(1000));
            container.memory_bytes = container.memory_bytes.min(usage.memory_bytes);
        } else {
            container.memory_bytes = usage.memory_bytes;
        }

        init.usage.set(SandboxUsage {
            unclaimed_ns: usage.unclaimed_ns - elapsed_ns,
            ..usage
        });
        container.busy = container
            .busy
            .saturating_add(Duration::from_nanos(elapsed_ns));
        container.behaviour.cpu_time = container.busy;
        Ok(())
    }
}

impl Process for LinuxContainer {
    fn poll_start(
        &mut self,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> Result<bool, ProgramError> {
        let container = host.container();
        let shared = &container.settings.spec.mounts.shared;
        match &self.stage {
            Stage::Created if self.member.strong_count() == 0 => {
                self.stage = self.prepare(host, cx)?
            }
            Stage::Starting(task) if let Some(result) = task.try_recv() => {
                let result = result.map_err(|_| "the start was cancelled")?;
                let process = result.map_err(|it| it.text)?;
                self.stage = Stage::Running(Box::new(process));
            }
            // Linux cannot move a mount to another server, so the start begins again.
            Stage::Starting(_) if self.shares.is_outdated(cx, shared) => {
                self.leave_network(container);
                self.stage = Stage::Created;
            }
            _ => {}
        }
        Ok(matches!(self.stage, Stage::Running(_) | Stage::Probing(_)))
    }

    fn step(&mut self, host: &mut Host<'_>, cx: &mut KernelContext) -> Option<Exit> {
        let exit = match self.exchange(host, cx) {
            Ok(None) => {
                self.serve_network(host, cx);
                return None;
            }
            Ok(Some(code)) => Exit::with_code(code),
            Err(failure) => Exit::failed(failure.text),
        };

        if host.container().state() == State::Stopping {
            return Some(exit);
        }
        // Leave the container's state as it is during a shutdown, so that its restart policy applies at the next boot.
        if cx.get::<Guests>().is_shutting_down() {
            self.stage = Stage::Ended;
            return None;
        }
        Some(match self.process() {
            Ok(process) if process.is_stop_requested => {
                let reason = format_args!("stopped: {}", exit.reason);
                Exit::new(Outcome::Stopped, exit.code, reason)
            }
            Ok(process) if let Some(reason) = process.restart_reason => {
                Exit::new(Outcome::Recycled, exit.code, reason)
            }
            _ => exit,
        })
    }

    fn next_deadline(&self, container: &Container) -> Option<Instant> {
        let network = &container.network;
        let of_network = network.endpoint.as_ref().and_then(|endpoint| {
            let has_requests = !endpoint.borrow().requests.is_empty();
            has_requests.then(|| network.outgoing.held_until.unwrap_or(Instant::ZERO))
        });
        let own = match &self.stage {
            _ if container.lifecycle.is_frozen() => [None, None],
            Stage::Starting(task) => [task.is_ready().then_some(Instant::ZERO), None],
            // The container has been resumed, and the init has yet to be told.
            Stage::Running(process) if process.is_frozen && container.state() != State::Paused => {
                [Some(Instant::ZERO), None]
            }
            Stage::Running(process) => [process.kill_at, process.watchdog.next_deadline()],
            _ => [None, None],
        };
        own.into_iter().flatten().chain(of_network).min()
    }

    /// The node's listeners and streams, and attached clients, raise no events.
    fn may_sleep(&self, container: &Container) -> bool {
        self.process().is_ok_and(|it| it.execs.is_empty())
            && container.clients.is_empty()
            && self.splices.is_empty()
            && container.network.backlog.is_empty()
            && container.settings.direct_ports().next().is_none()
    }

    fn stop(
        &mut self,
        now: Instant,
        settings: &ContainerSettings,
        options: StopOptions,
    ) -> Option<Exit> {
        match self.process_mut() {
            Ok(process) if !process.member.ends_sandbox.get() => {
                process.stop(now, settings, options);
                None
            }
            _ => Some(Exit::stopped(None)),
        }
    }

    fn kill(&mut self) {
        if let Some(member) = self.member.upgrade() {
            member.end_sandbox();
        }
    }

    fn on_ended(&mut self, container: &mut Container) {
        self.leave_network(container);
        self.stage = Stage::Ended;
    }

    fn is_released(&self, _: &Container) -> bool {
        let has_ended = matches!(self.stage, Stage::Ended);
        has_ended && self.member.strong_count() == 0 && self.splices.is_empty()
    }

    fn set_fenced(&mut self, is_fenced: bool, _: &mut KernelContext) {
        if let Some(member) = self.member.upgrade() {
            member.set_fenced(is_fenced);
        }
    }

    fn shares_fence(&self) -> bool {
        self.member
            .upgrade()
            .is_some_and(|it| it.is_sandbox_fenced())
    }

    fn postpone(&mut self, span: Duration) {
        if let Ok(process) = self.process_mut() {
            process.kill_at = process.kill_at.map(|at| at + span);
        }
    }

    fn signal(&mut self, signal: i32) -> Result<bool, &'static str> {
        let process = self.process_mut()?;
        let member = &process.member;
        if !member.events.get().is_some_and(VsockStream::has_room) {
            return Err(NO_ANSWER);
        }
        // The stream may have been saved already, and the destination would then never see the signal.
        let departure = member.init().ok().and_then(|it| it.departure());
        if departure.is_some_and(|it| it.paused_at.get().is_some()) {
            return Err("the container is migrating; try again");
        }

        member.send(&ContainerCommand::Signal(signal));
        process.is_stop_requested |= process.stop_signal == Some(signal);
        Ok(true)
    }

    fn has_exec(&self) -> bool {
        true
    }

    fn exec(&mut self, spec: ExecSpec) -> Result<&mut AttachedClients, &'static str> {
        self.process_mut()?.exec(spec)
    }

    fn top(&self, now: Instant, _: &Container) -> Result<Query<Vec<ProcessEntry>>, Failure> {
        self.process()?.top(now)
    }

    fn usage(&self, now: Instant, _: &Container) -> Result<Query<ContainerUsage>, Failure> {
        self.process()?.usage(now)
    }

    fn status(&self, _: &Container) -> RuntimeStatus {
        let Ok(process) = self.process() else {
            return RuntimeStatus::default();
        };
        RuntimeStatus {
            condition: match process.watchdog {
                Watchdog::Expired => Condition::Silent,
                _ => UP,
            },
            memory_bytes: process.unreclaimable_bytes,
            memory_limit_bytes: process.resources.memory_limit_bytes,
            faults: process.faults,
            ..RuntimeStatus::default()
        }
    }
}
