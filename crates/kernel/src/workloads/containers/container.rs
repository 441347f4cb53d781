//! A container and its life cycle.
//!
//! `Container` is the state machine for both WebAssembly and Linux containers. A start waits in `State::Starting` until
//! the program is loaded, and `finish_start` completes it. Every run ends in `on_program_ended`, which applies the
//! restart policy. A *run* lasts from one start to the next exit.
//!
//! A WebAssembly program runs in *slices*: its *instance*, which holds its memory and WASI context, is moved to a
//! worker core for a short time and then comes back. A stop must therefore wait for the instance to return.
//!
//! Invariant: while a worker core runs the program, that core owns the whole instance.

use super::behaviour::BehaviourCounters;
use super::linux::LinuxState;
use super::linux::member::Member;
use super::network::OutgoingState;
use super::network::links::ConnectionLinks;
use super::pause::Pause;
use super::probe::{ProbeReport, Probes};
use super::process::attach::AttachedClients;
use super::restart::PreventiveRestarts;
use super::service::settings::ContainerSettings;
use super::shared_paths::MountedShares;
use super::status::RunHistory;
use super::tenants::{RightsSnapshot, TenantLease};
use super::volumes::VolumeHandle;
use super::wasm::program::{Instance, Program, ProgramError, SliceOutcome};
use crate::net::fabric::NetworkAttachment;
use crate::security::accounts::WorkloadCredential;
use crate::workloads::stdout::StdoutBuffer;
use alloc::boxed::Box;
use alloc::rc::{Rc, Weak};
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::time::{Duration, Instant};
use rayos_fabric::containers::EndpointHandle;
use rayos_objects::volume::VolumeAttachment;
use rayos_oci::{SIGKILL, SIGTERM, signal_exit_code, start_failure_code};
use rayos_service::lifecycle::RestartPolicy;
use rayos_service::mounts::VolumeMount;
use rayos_workloads::run::StopOptions;

/// The initial delay before a restart. It doubles each time that the program ends soon after starting.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A program that runs this long without blocking counts as CPU-bound. Its slices then get a lower priority than those
/// of other programs.
const BURST: Duration = Duration::from_millis(2);
/// A program that has used this much CPU time without ever blocking is assumed to have finished starting up.
const STARTUP_CPU_TIME: Duration = Duration::from_millis(100);
/// Uptime after which the restart backoff is reset.
const BACKOFF_RESET: Duration = Duration::from_secs(60);
/// How often a Linux container of a Compose project may crash and restart before it is reported as failed; see
/// `is_retrying_startup`. With the growing delay between them, these restarts take about a minute.
const STARTUP_RESTARTS_MAX: u32 = 6;
/// The exit code of a WebAssembly program that traps. Like Wasmtime, this uses 128 + SIGABRT.
const TRAP_EXIT_CODE: u8 = 134;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub enum State {
        /// Never started.
        #[default]
        Created => "created",
        /// Waiting for the program to be read from disk.
        Starting => "starting",
        Running => "running",
        Paused => "paused",
        /// Waiting for a worker core to return the instance, or for a Linux process to exit.
        Stopping => "stopping",
        Stopped => "stopped",
        /// The program exited by itself.
        Exited => "exited",
        Failed => "failed",
        /// Waiting for the restart delay.
        Restarting => "restarting",
    }
}

impl State {
    /// Whether the program is running or is going to run.
    pub const fn is_alive(self) -> bool {
        !matches!(
            self,
            Self::Created | Self::Stopped | Self::Exited | Self::Failed
        )
    }
}

/// The result of one time slice on a worker core.
pub struct SliceResult {
    pub instance: Box<Instance>,
    pub outcome: SliceOutcome,
    pub elapsed: Duration,
}

#[derive(Default)]
pub enum InstanceSlot {
    #[default]
    Empty,
    Idle(Box<Instance>),
    OnWorker(Receiver<SliceResult>),
}

/// The channel on which a caller learns whether its program has started.
pub(crate) type StartSender = Sender<Result<(), ProgramError>>;

#[derive(Default)]
pub struct Container {
    pub settings: ContainerSettings,
    /// The container's program, or `None` until it has been loaded.
    pub program: Option<Program>,
    pub state: State,
    pub instance: InstanceSlot,
    pub(super) linux: LinuxState,
    /// The record through which a virtual machine tracks this Linux container. The record exists until the virtual
    /// machine has ended the container's processes and released its disks, which may be after the container has ended.
    pub(super) member: Weak<Member>,
    pub(super) shares: MountedShares,
    pub links: ConnectionLinks,
    /// The container's IP address, if the cluster has scheduled the container. The address stays the same when the
    /// container moves to another node.
    pub address: Option<core::net::IpAddr>,
    pub stdout: StdoutBuffer,
    pub(super) clients: AttachedClients,
    /// The exit code of the last run that has ended. It is 128 plus the signal's number if a signal ended the run, and
    /// 126 to 128 if the program could not start.
    pub exit_code: Option<u8>,
    /// The exit code of the current run, as soon as it is known. `on_program_ended` moves it to `exit_code`. If it is
    /// still `None` then, the run counts as killed by SIGKILL.
    pub(super) pending_exit_code: Option<u8>,
    /// When the next slice, or the next restart, is due. `None` if only an event, such as input, can wake the program.
    pub due: Option<Instant>,
    /// To enforce its CPU limit, the container gets no slice before this time, even if an event wakes its program.
    pub(super) throttled_until: Instant,
    pub started: Instant,
    pub restarts: u32,
    /// Number of restarts in quick succession.
    tries: u32,
    /// The value of `restarts` at the last call of `start`. The difference between the two is how often the restart
    /// policy has restarted the container since then.
    pub(super) restarts_at_start: u32,
    pub(super) preventive: PreventiveRestarts,
    /// Whether Linux has killed one of the container's processes for lack of memory since the last call of `start`.
    pub(super) is_oom_killed: bool,
    pub exit_reason: Text<160>,
    /// How the last run ended: `Exited`, `Failed` or `Stopped`. `state` does not tell, because it changes to
    /// `Restarting` if a restart follows.
    pub ended_as: Option<State>,
    /// Whether the program has ended, and `report_exits` has not yet logged the exit and released the container's
    /// ports.
    pub has_unreported_exit: bool,
    pub busy: Duration,
    pub behaviour: BehaviourCounters,
    /// CPU time since the program last blocked.
    burst: Duration,
    has_waited: bool,
    pub memory_bytes: usize,
    /// The memory reserved for the container. While the container is alive, this equals its memory limit.
    pub reserved_bytes: usize,
    /// The handles that keep the container's volumes mounted, from its start until its last changes are durable.
    pub mounts: Vec<VolumeHandle>,
    /// Whether the container is waiting for a volume that another program is using.
    pub lacks_volume: bool,
    /// The volumes that the container mounts: its own, and those that it inherits from the other containers in its pod.
    /// The list is computed at each start.
    pub volumes: Vec<VolumeMount>,
    pub probes: Probes,
    /// Where to send the result, if this container is an exec probe.
    pub prober: Option<Sender<ProbeReport>>,
    pub outgoing: OutgoingState,
    pub credential: Option<Rc<WorkloadCredential>>,
    pub checked: Option<RightsSnapshot>,
    /// Keeps a temporary tenant allocated for the container. A tenant is the identity that rights and quotas apply to.
    /// A container without `--tenant` gets a temporary one at its first start, and shares it with the rest of its pod.
    pub lease: Option<TenantLease>,
    /// Whether the ports are open.
    pub has_ports: bool,
    pub attachment: Option<Box<NetworkAttachment>>,
    /// The channel to the caller that is waiting for the container to start.
    pub starter: Option<StartSender>,
    /// Set when the first start of a container has failed and `containers run` gets the error. That command then
    /// removes the container, so the exit is not logged.
    pub is_discarded: bool,
    pub has_run: bool,
    pub history: RunHistory,
    /// The revision (version) of the service definition that this container runs. The reconciler, which keeps the
    /// node's containers in line with their services, sets it. Until then it is `None`.
    pub revision: Option<u32>,
    /// Whether the container's service asks for it to run.
    pub is_enabled: bool,
    /// Whether the container should start, but has not been started yet, for example because it waits for the services
    /// that it depends on.
    pub is_pending: bool,
    /// Whether the memory limit has changed since the container was started.
    pub has_outdated_limit: bool,
    /// Whether the container is no longer wanted, and will be removed as soon as it has ended.
    pub is_retiring: bool,
    pub draining_since: Option<Instant>,
    /// Whether the start is waiting for an image or a secret. `exit_reason` names what is missing.
    pub is_waiting: bool,
    /// Whether `containers run` is starting the container for the first time. If that start fails, the container is
    /// discarded.
    pub is_provisional: bool,
    /// Whether the node has paused the container automatically, to relieve an overload.
    pub is_shed: bool,
    /// Whether this Linux container only stands in for one that runs on another node: it is still migrating here, or
    /// has just migrated away.
    pub is_placeholder: bool,
    /// A Linux container's endpoint in the container network, while it starts or runs.
    pub(super) endpoint: Option<EndpointHandle>,
    /// Set while the container must not act, because the node has lost its lease. It holds the attachments that the
    /// container's distributed volumes had at that time.
    pub(super) fence: Option<Vec<VolumeAttachment>>,
    /// Set while a fence pauses the container. That may be the fence of its parent, or one in its virtual machine.
    pub(super) pause: Option<Pause>,
    /// How long fences have paused the program since it started.
    pub(super) paused_for: Duration,
    /// Whether `kill` has ended the program, and the timeline has yet to record that.
    pub(super) was_killed: bool,
}

impl Container {
    pub fn new(settings: ContainerSettings, now: Instant) -> Self {
        Self {
            settings,
            state: State::Starting,
            due: Some(now),
            throttled_until: now,
            started: now,
            ..Self::default()
        }
    }

    /// Requests a start as soon as the program is loaded.
    pub fn start(
        &mut self,
        now: Instant,
        starter: Option<StartSender>,
    ) -> Result<(), &'static str> {
        if self.state.is_alive() {
            return Err("the container is already running");
        }

        self.state = State::Starting;
        self.due = Some(now);
        self.tries = 0;
        self.restarts_at_start = self.restarts;
        self.is_oom_killed = false;
        self.starter = starter;
        self.has_outdated_limit = false;
        if self.is_pending {
            self.is_pending = false;
            self.exit_reason = Text::new();
        }
        Ok(())
    }

    /// Takes the instance back after a slice, and schedules the next slice. `halvings` says how often an overloaded
    /// node halves each container's share of the CPU: with 2, the container gets a quarter of its usual share.
    pub fn on_slice_finished(&mut self, now: Instant, slice: SliceResult, halvings: u32) {
        let SliceResult {
            instance,
            outcome,
            elapsed,
        } = slice;

        self.busy = self.busy.saturating_add(elapsed);
        self.has_waited |= matches!(outcome, SliceOutcome::Blocked(_));
        self.burst = match outcome {
            SliceOutcome::Preempted => self.burst.saturating_add(elapsed),
            SliceOutcome::Blocked(Some(until)) if until <= now => {
                self.burst.saturating_add(elapsed)
            }
            _ => Duration::ZERO,
        };
        self.memory_bytes = instance.memory_bytes();
        self.instance = InstanceSlot::Idle(instance);

        let has_output = !self.clients.holds_output() && self.maybe_take_output();

        // A container limited to less than a whole core pauses after each slice.
        let resources = &self.settings.spec.resources;
        let percent = resources.cpu_percent().unwrap_or(100).min(100);
        let share = (percent >> halvings).max(1);
        let pause = Duration::from_nanos(elapsed.as_nanos() * (100 - share) / share);
        self.throttled_until = now + pause;

        self.due = match outcome {
            SliceOutcome::Preempted => Some(now),
            SliceOutcome::Blocked(_) if has_output => Some(now),
            SliceOutcome::Blocked(until) => until,
            SliceOutcome::Exited(0) => {
                self.pending_exit_code = Some(0);
                return self.on_program_ended(now, State::Exited, format_args!("exited"));
            }
            SliceOutcome::Exited(code) => {
                self.pending_exit_code = Some(u8::try_from(code).unwrap_or(u8::MAX));
                return self.on_program_ended(now, State::Failed, format_args!("exit code {code}"));
            }
            SliceOutcome::MemoryTrap(error) | SliceOutcome::Failed(error) => {
                self.pending_exit_code = Some(TRAP_EXIT_CODE);
                return self.on_program_ended(now, State::Failed, format_args!("{error}"));
            }
        };

        if self.state == State::Stopping {
            self.on_program_ended(now, State::Stopped, format_args!("stopped"));
        }
    }

    /// Records the program's end and applies the restart policy.
    pub fn on_program_ended(&mut self, now: Instant, state: State, why: core::fmt::Arguments<'_>) {
        self.exit_reason = Text::format(why);
        let is_lost_in_pause = state == State::Failed
            && self.pending_exit_code.is_none()
            && self.pause.is_some_and(|it| it.was_fenced);
        let code = self
            .pending_exit_code
            .take()
            .unwrap_or(signal_exit_code(SIGKILL));
        self.exit_code = Some(code);
        self.maybe_take_output();

        // Tell the attached clients about the exit. The temporary container of an `exec` command (it has a `parent`)
        // does that later, once its changes to volumes are durable.
        if self.settings.parent.is_none() {
            let error = (self.state == State::Starting).then_some(self.exit_reason.as_str());
            core::mem::take(&mut self.clients).on_exit(code, error);
        }

        self.ended_as = Some(state);
        self.history.finished = Some(now);
        self.history.has_failed_to_start = self.state == State::Starting;

        self.credential = None;
        self.drop_endpoint();
        self.linux = LinuxState::None;
        self.has_unreported_exit = true;
        self.memory_bytes = 0;
        self.due = None;
        self.starter = None;
        self.is_waiting = false;
        self.lacks_volume = false;
        self.probes.cancel();
        self.checked = None;
        self.is_provisional = false;
        self.is_shed = false;

        let should_restart = match self.settings.spec.lifecycle.restart {
            _ if self.state == State::Stopping => false,
            _ if is_lost_in_pause => true,
            RestartPolicy::Never => false,
            // This policy does not restart a program that ends. It only retries a failed start, and only if the cluster
            // was bringing back a container that had already run, for example after a node failure. If the start that a
            // client has requested fails, there is no retry: the client gets the error.
            RestartPolicy::OnNodeFailure => {
                state == State::Failed
                    && self.history.has_failed_to_start
                    && self.history.is_resumable
            }
            RestartPolicy::OnFailure(limit) => {
                let retries = self.restarts.saturating_sub(self.restarts_at_start);
                state == State::Failed && limit.is_none_or(|it| retries < it.get())
            }
            RestartPolicy::Always => state != State::Stopped,
        };

        // The restart delay is reset if the program has run for long enough. Skip that after a failed start, because
        // `self.started` is then the start time of an earlier run.
        let was_running = self.state != State::Starting;
        self.state = state;
        if should_restart {
            if was_running && now.since(self.started) >= BACKOFF_RESET {
                self.tries = 0;
            }
            self.due = Some(now + BACKOFF_MIN.doubled(self.tries).min(BACKOFF_MAX));
            self.tries += 1;
            self.state = State::Restarting;
        }
        self.continue_preventive_restart(now);
    }

    /// The number of restarts since the container last stayed up for `BACKOFF_RESET`.
    pub(super) fn restart_streak(&self, now: Instant) -> u32 {
        match self.state {
            State::Restarting | State::Starting => self.tries,
            State::Running if now.since(self.started) < BACKOFF_RESET => self.tries,
            _ => 0,
        }
    }

    /// Whether this is a Linux container of a Compose project that has crashed, is about to restart, and has had only a
    /// few restarts. Such a container is not reported as failed yet, because many Compose applications crash and
    /// restart until their database accepts connections.
    pub fn is_retrying_startup(&self) -> bool {
        let has_crashed = self.has_run && self.ended_as == Some(State::Failed);
        let retries = self.restarts.saturating_sub(self.restarts_at_start);
        let has_retry = self.state == State::Restarting && retries < STARTUP_RESTARTS_MAX;
        self.is_linux() && self.settings.spec.project.is_some() && has_crashed && has_retry
    }

    /// Returns how large the WebAssembly program's own (linear) memory may grow. That is the container's memory limit,
    /// minus the part of the interpreter's memory that is charged to the container.
    pub fn memory_bytes_max(&self) -> usize {
        let footprint = self
            .program
            .as_ref()
            .map(Program::footprint)
            .unwrap_or_default();
        self.reserved_bytes
            .saturating_sub(footprint.charged_bytes(self.reserved_bytes))
    }

    /// Whether the program runs as compiled code (for `is_compiled == true`) or in the interpreter (for `false`).
    /// Returns `false` in both cases if the program is not loaded.
    pub fn uses_engine(&self, is_compiled: bool) -> bool {
        self.program.as_ref().map(Program::is_compiled) == Some(is_compiled)
    }

    /// Returns whether the container is waiting for its program to load before it can start.
    pub const fn is_awaiting_program(&self) -> bool {
        matches!(self.state, State::Starting) && self.program.is_none() && !self.is_waiting
    }

    /// Changes the state to `Starting` if a restart is due. Returns whether the program can start now.
    pub fn prepare_start(&mut self, now: Instant) -> bool {
        let is_due = self.due.is_some_and(|due| due <= now);
        match self.state {
            _ if self.pause.is_some() => return false,
            State::Restarting if is_due => {
                self.restarts += 1;
                self.state = State::Starting;
            }
            State::Starting => {}
            _ => return false,
        }
        self.program.is_some() && !self.is_waiting
    }

    /// Completes a start with the new instance or the error.
    pub fn finish_start(&mut self, now: Instant, instance: Result<Box<Instance>, ProgramError>) {
        let starter = self.starter.take();
        let result = match instance {
            Ok(instance) => {
                self.instance = InstanceSlot::Idle(instance);
                self.state = State::Running;
                self.started = now;
                self.paused_for = Duration::ZERO;
                self.due = Some(now);
                self.has_run = true;
                self.history.starts = self.history.starts.saturating_add(1);
                self.history.has_failed_to_start = false;
                self.clients.on_started(1);
                let probes = match self.program.as_ref().and_then(Program::linux_image) {
                    Some(image) => image.process.probes(&self.settings),
                    None => self.settings.probes(),
                };
                self.probes = Probes::new(now, &probes, self.is_linux());
                self.outgoing = OutgoingState::default();
                self.apply_bandwidth_limit();
                Ok(())
            }
            Err(error) => {
                self.pending_exit_code = Some(start_failure_code(&error));
                // If the first start fails, `containers run` removes the container and its service. So mark the
                // container as discarded only if that command is still waiting; otherwise nobody would remove the
                // service.
                if self.is_provisional && starter.as_ref().is_some_and(|it| !it.is_closed()) {
                    self.is_discarded = true;
                    self.settings.spec.lifecycle.restart = RestartPolicy::Never;
                }
                self.on_program_ended(now, State::Failed, format_args!("{error}"));
                Err(error)
            }
        };

        if let Some(starter) = starter {
            starter.send(result);
        }
    }

    pub fn apply_bandwidth_limit(&mut self) {
        let settings = &self.settings;
        self.links
            .meter
            .configure(self.tenant(), settings.spec.resources.network_bytes_per_s);
    }

    pub fn stop(&mut self, now: Instant) -> Result<(), &'static str> {
        if self.state == State::Stopping && !self.is_pending && !self.preventive.is_underway {
            return Err("the container is not running");
        }
        self.stop_with(now, StopOptions::default())
    }

    /// Stops the container with the signal and timeout in `options`, or shortens a stop that is under way. A
    /// WebAssembly program has no signal handlers, so it ends at once.
    pub fn stop_with(&mut self, now: Instant, options: StopOptions) -> Result<(), &'static str> {
        let must_wait = match (self.state, &self.instance) {
            (State::Running | State::Paused | State::Stopping, InstanceSlot::OnWorker(_)) => true,
            (State::Running | State::Paused | State::Stopping, _) => {
                self.linux.maybe_stop(now, &self.settings, options)
            }
            (State::Starting | State::Restarting, _) => false,
            _ if self.is_pending => false,
            _ => return Err("the container is not running"),
        };

        if self.state == State::Restarting {
            self.pending_exit_code = self.exit_code;
        } else if !self.is_linux() {
            self.pending_exit_code
                .get_or_insert(signal_exit_code(options.signal.map_or(SIGTERM, i32::from)));
        }

        self.is_pending = false;
        self.preventive.is_underway = false;
        self.state = State::Stopping;
        if !must_wait {
            self.on_program_ended(now, State::Stopped, format_args!("stopped"));
        }
        Ok(())
    }

    /// Ends a Linux container and its whole virtual machine at once, without giving its processes time to shut down.
    /// The caller must also stop the container, which ends a WebAssembly program or a start at once.
    pub fn kill(&mut self, now: Instant) {
        if let Some(member) = self.member.upgrade() {
            member.end_machine();
        }
        self.fence = None;
        self.preventive.is_underway = false;
        self.was_killed |= self.is_serving();
        if self.is_linux() && self.is_serving() {
            self.on_program_ended(now, State::Stopped, format_args!("killed"));
        }
    }

    /// Whether the program has ended, but its last changes to volumes are not durable yet.
    pub fn is_syncing(&self) -> bool {
        !self.state.is_alive() && (!self.mounts.is_empty() || self.member.strong_count() > 0)
    }

    /// Whether the program can use its connections. A Linux process keeps them while it shuts down.
    pub(super) const fn is_serving(&self) -> bool {
        matches!(self.state, State::Running | State::Paused) || self.linux.has_process()
    }

    pub fn pause(&mut self) -> Result<(), &'static str> {
        match self.state {
            State::Running => self.state = State::Paused,
            _ => return Err("the container is not running"),
        }
        self.probes.cancel();
        Ok(())
    }

    pub fn resume(&mut self, now: Instant) -> Result<(), &'static str> {
        match self.state {
            State::Paused => self.state = State::Running,
            _ => return Err("the container is not paused"),
        }
        self.due = Some(now);
        self.is_shed = false;
        Ok(())
    }

    /// Whether the program appears to be CPU-bound.
    pub fn is_cpu_bound(&self) -> bool {
        self.burst >= BURST
    }

    /// Returns whether the program has finished starting up. That is assumed once it has blocked or has used
    /// `STARTUP_CPU_TIME`.
    pub fn is_initialised(&self) -> bool {
        self.has_waited || self.is_linux() || self.burst >= STARTUP_CPU_TIME
    }

    fn next_slice(&self) -> Option<Instant> {
        self.due.map(|due| due.max(self.throttled_until))
    }

    /// Takes the instance if its next slice is due.
    pub fn take_due_instance(&mut self, now: Instant) -> Option<Box<Instance>> {
        let is_due = self.state == State::Running
            && self.pause.is_none()
            && self.next_slice().is_some_and(|due| due <= now);
        match core::mem::replace(&mut self.instance, InstanceSlot::Empty) {
            InstanceSlot::Idle(instance) if is_due && !self.linux.has_process() => Some(instance),
            instance => {
                self.instance = instance;
                None
            }
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        // Ask to be run again at once if work is waiting: activity on an in-memory connection (a pipe), a network
        // request, or the clean-up after an exit.
        if self.links.has_pipe_activity
            || self.has_due_request()
            || self.has_mounts_to_close()
            || (matches!(self.instance, InstanceSlot::Idle(_)) && !self.is_serving())
        {
            return Some(Instant::ZERO);
        }

        match (self.state, &self.instance) {
            (_, InstanceSlot::OnWorker(receiver)) => receiver.is_ready().then_some(Instant::ZERO),
            _ if self.lacks_volume || self.is_waiting || self.pause.is_some() => None,
            (State::Starting, _) if self.program.is_none() => self.linux.next_deadline(),
            (State::Starting, _) => self.due.or(self.linux.next_deadline()),
            (State::Running | State::Stopping, _) => {
                let next_probe = if self.state == State::Running {
                    self.probes.next_deadline()
                } else {
                    None
                };
                let deadlines = [
                    self.next_slice(),
                    next_probe,
                    self.linux.next_deadline(),
                    self.outgoing.next_deadline(),
                    self.links.meter.held_until,
                ];
                deadlines.into_iter().flatten().min()
            }
            (State::Restarting, _) => self.due,
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::linux::image::{ImageProcess, LinuxImage};
    use super::*;

    fn linux_program() -> Program {
        Program::from_linux_image(LinuxImage {
            repository: "registry".into(),
            secret: None,
            layers: Vec::new(),
            process: ImageProcess::default(),
            config: "{}".into(),
        })
    }

    #[test]
    fn a_linux_container_may_have_clients_without_a_declared_port() {
        let settings = ContainerSettings::parse("a", &["--name=a"]).unwrap();
        let mut container = Container::new(settings, Instant::ZERO);
        assert!(!container.may_have_clients());
        container.program = Some(linux_program());
        assert!(container.may_have_clients());
    }

    #[test]
    fn a_linux_service_of_a_project_may_crash_for_a_minute() {
        let settings =
            ContainerSettings::parse("a", &["--project=p", "--name=p-a", "--restart=always"])
                .unwrap();
        let mut now = Instant::ZERO;
        let mut container = Container::new(settings, now);
        container.program = Some(linux_program());
        container.has_run = true;

        for _ in 0..8 {
            container.on_program_ended(now, State::Failed, format_args!("exit code 1"));
            let is_early = now.since(Instant::ZERO) < Duration::from_secs(60);
            assert_eq!(container.is_retrying_startup(), is_early);
            now = container.due.unwrap();
            container.prepare_start(now);
        }
    }
}
