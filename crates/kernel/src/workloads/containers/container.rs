//! A container: a life cycle, a process, and what the node holds for them.
//!
//! The `Lifecycle` decides what the container does next, and the `Process` of its runtime does it. This file joins the
//! two. Every start completes in `finish_start`, and every process and every failed start ends in `end`.
//!
//! A scheduled virtual machine is a `Container` too, which the commands for containers do not list.

use super::behaviour::BehaviourCounters;
use super::network::NetworkState;
use super::probe::{ProbeReport, Probes};
use super::process::attach::AttachedClients;
use super::runtime::{Process, Program, ProgramError, RuntimeStatus};
use super::service::settings::ContainerSettings;
use super::tenants::{RightsSnapshot, SharedTenant};
use super::wakeup::Wakeup;
use crate::security::accounts::WorkloadCredential;
use crate::workloads::stdout::StdoutBuffer;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::any::Any;
use rayos_base::oneshot::Sender;
use rayos_base::time::{Duration, Instant};
use rayos_diststore::volume::VolumeAttachment;
use rayos_init_protocol::{SIGTERM, signal_exit_code, start_failure_code};
use rayos_planner::run::StopOptions;
use rayos_reconciler::{
    Cleanup, Exit, Lifecycle, NOT_RUNNING, Outcome, PauseCause, State, StopCause, Wait,
};
use rayos_service_spec::lifecycle::RestartPolicy;
use rayos_service_spec::mounts::VolumeMount;
use rayos_service_spec::runtime::RuntimeFeatures;

pub(crate) enum Role {
    /// The container has its own process on this node.
    Own,
    /// The container only stands in for a process on another node: one that is migrating here, or has just left.
    Placeholder,
    /// The container runs the command of an exec probe, and sends the result here.
    Probe(Sender<ProbeReport>),
}

/// A command that waits to learn whether a container has started.
pub(super) enum Starter {
    Start(Sender<Result<(), ProgramError>>),
    /// `containers run`, which removes the container and its service if this first start fails.
    Run(Sender<Result<(), ProgramError>>),
}

/// An exit that the node has yet to record, and for which it has yet to close the container's ports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnreportedExit {
    Ended,
    /// The command that has created the container gets the error, so the exit is not logged.
    Refused,
}

pub struct Container {
    pub settings: ContainerSettings,
    pub(crate) role: Role,
    /// The revision of the service that the container runs. It is `None` until the reconciler has seen the container.
    pub(crate) revision: Option<u32>,
    pub lifecycle: Lifecycle,
    /// `None` until the program has been loaded.
    pub(super) program: Option<Rc<dyn Program>>,
    /// The current process, or else the last one.
    pub(super) process: Option<Box<dyn Process>>,
    pub(super) wakeup: Wakeup,
    pub(super) starter: Option<Starter>,
    pub(super) unreported_exit: Option<UnreportedExit>,
    /// Set while the container must not act, because the node has lost its lease. It holds the attachments that the
    /// container's distributed volumes had at that time.
    pub(super) fence: Option<Vec<VolumeAttachment>>,
    pub network: NetworkState,
    pub stdout: StdoutBuffer,
    pub(super) clients: AttachedClients,
    pub probes: Probes,
    /// The container's own volumes, and those that it inherits from its pod. The list is computed at each start.
    pub(super) volumes: Vec<VolumeMount>,
    pub credential: Option<Rc<WorkloadCredential>>,
    pub(super) checked: Option<RightsSnapshot>,
    /// The temporary tenant of a container without `--tenant`. It gets one at its first start, and shares it with the
    /// rest of its pod.
    pub(super) temporary_tenant: Option<SharedTenant>,
    pub(super) behaviour: BehaviourCounters,
    pub busy: Duration,
    pub memory_bytes: usize,
    /// The memory that is reserved for the container while it is alive.
    pub reserved_bytes: usize,
}

impl Container {
    /// Returns a container that has not been started.
    pub(super) fn new(settings: ContainerSettings, now: Instant) -> Self {
        Self {
            program: super::vm::program_of(&settings),
            settings,
            role: Role::Own,
            revision: None,
            lifecycle: Lifecycle::new(now),
            process: None,
            wakeup: Wakeup::default(),
            starter: None,
            unreported_exit: None,
            fence: None,
            network: NetworkState::default(),
            stdout: StdoutBuffer::default(),
            clients: AttachedClients::default(),
            probes: Probes::default(),
            volumes: Vec::new(),
            credential: None,
            checked: None,
            temporary_tenant: None,
            behaviour: BehaviourCounters::default(),
            busy: Duration::ZERO,
            memory_bytes: 0,
            reserved_bytes: 0,
        }
    }

    /// Starts the container, and tells `starter` the result.
    pub(super) fn start_for(&mut self, starter: Starter) -> Result<(), &'static str> {
        self.lifecycle.start()?;
        self.starter = Some(starter);
        Ok(())
    }

    pub(super) fn finish_start(&mut self, now: Instant, result: Result<(), ProgramError>) {
        let starter = self.starter.take();
        match &result {
            Ok(()) => self.on_started(now),
            Err(error) => {
                // Nobody would remove the service if `containers run` has stopped waiting.
                let is_discarded = matches!(&starter, Some(Starter::Run(it)) if !it.is_closed());
                if is_discarded {
                    self.settings.spec.lifecycle.restart = RestartPolicy::Never;
                }

                let code = start_failure_code(error);
                self.end(now, Exit::new(Outcome::Failed, Some(code), error));
                if is_discarded {
                    self.unreported_exit = Some(UnreportedExit::Refused);
                }
            }
        }

        if let Some(Starter::Start(sender) | Starter::Run(sender)) = starter {
            sender.send(result);
        }
    }

    fn on_started(&mut self, now: Instant) {
        self.lifecycle.on_started(now);
        self.wake();
        self.clients.on_started(1);
        self.network.outgoing = Default::default();
        self.apply_bandwidth_limit();

        let probes = self.program.as_ref().map(|it| it.probes(&self.settings));
        self.probes = Probes::new(now, &probes.unwrap_or_default(), self.features());
    }

    /// Replaces the settings. A running container must be able to take them, as `can_become` says.
    pub(crate) fn change_settings(&mut self, settings: ContainerSettings) {
        if self.settings == settings {
            return;
        }
        if self.settings.digest != settings.digest {
            self.program = None;
        }
        self.settings = settings;
        self.apply_bandwidth_limit();
    }

    fn apply_bandwidth_limit(&mut self) {
        let bytes_per_s = self.settings.spec.resources.network_bytes_per_s;
        self.network.meter.configure(self.tenant(), bytes_per_s);
    }

    pub(crate) fn pause(&mut self, cause: PauseCause) -> Result<(), &'static str> {
        self.lifecycle.pause(cause)?;
        self.probes.cancel();
        Ok(())
    }

    /// Stops the container with its own signal and timeout. Fails if such a stop is under way.
    pub(crate) fn stop(&mut self, now: Instant) -> Result<(), &'static str> {
        if let Some(StopCause::Requested(_) | StopCause::LeaseLost) = self.lifecycle.stop_cause() {
            return Err(NOT_RUNNING);
        }
        self.stop_for(now, StopCause::Requested(StopOptions::default()))
    }

    /// Stops the container, or shortens a stop that is under way.
    pub(crate) fn stop_for(&mut self, now: Instant, cause: StopCause) -> Result<(), &'static str> {
        let options = match cause {
            StopCause::Requested(options) => options,
            StopCause::LeaseLost => StopOptions::KILL,
            StopCause::Superseded | StopCause::Prevention => StopOptions::default(),
        };
        let is_in_runtime = self.is_serving() || self.lifecycle.wait() == Some(&Wait::Runtime);
        let code = match self.state() {
            State::Restarting => self.lifecycle.exit_code(),
            _ => Some(signal_exit_code(options.signal.map_or(SIGTERM, i32::from))),
        };
        self.lifecycle.stop(now, cause)?;

        let exit = match &mut self.process {
            Some(process) if is_in_runtime => process.stop(now, &self.settings, options),
            _ => Some(Exit::stopped(code)),
        };
        if let Some(exit) = exit {
            self.end(now, exit);
        }
        Ok(())
    }

    /// Ends the container before it executes another instruction, because the node has lost its lease.
    pub(crate) fn kill(&mut self, now: Instant) {
        self.fence = None;
        if let Some(process) = &mut self.process {
            process.kill();
        }

        let cause = if self.is_serving() {
            StopCause::LeaseLost
        } else {
            StopCause::Requested(StopOptions::KILL)
        };
        // Ignore the error, because the container may have ended already.
        let _ = self.stop_for(now, cause);
    }

    /// Records the end of the process or of the start, and drops what the node has held for it.
    pub(super) fn end(&mut self, now: Instant, exit: Exit) {
        if let Some(mut process) = self.process.take() {
            process.on_ended(self);
            self.process = Some(process);
        }
        let policy = self.settings.spec.lifecycle.restart;
        let delays = &self.features().restart_delays;
        self.lifecycle.on_exit(now, exit, policy, delays);
        self.unreported_exit = Some(UnreportedExit::Ended);

        // The temporary container of an `exec` command tells its clients later, once its writes are durable.
        if self.settings.parent.is_none()
            && let Some(Exit {
                code: Some(code),
                reason,
                outcome,
            }) = self.lifecycle.last_exit()
        {
            let error = (*outcome == Outcome::FailedToStart).then_some(reason.as_str());
            core::mem::take(&mut self.clients).on_exit(*code, error);
        }

        self.starter = None;
        self.credential = None;
        self.checked = None;
        self.memory_bytes = 0;
        self.probes.cancel();
        self.network.backlog.clear();
    }

    pub fn state(&self) -> State {
        self.lifecycle.state()
    }

    /// Whether the program is running or is going to run.
    pub fn is_alive(&self) -> bool {
        self.state().is_alive()
    }

    /// Whether the program can use its connections. It keeps them while it shuts down.
    pub(super) const fn is_serving(&self) -> bool {
        self.lifecycle.has_process()
    }

    pub(crate) const fn is_placeholder(&self) -> bool {
        matches!(self.role, Role::Placeholder)
    }

    /// Whether the commands for containers show this one.
    pub(super) const fn is_listed(&self) -> bool {
        !matches!(self.role, Role::Probe(_)) && self.settings.vm.is_none()
    }

    /// Whether the container cannot start until its program has been loaded.
    pub(super) fn is_awaiting_program(&self) -> bool {
        self.lifecycle.wait() == Some(&Wait::Program) && self.program.is_none()
    }

    /// Whether the last process has ended, and holds nothing that the next one needs.
    pub(super) fn is_released(&self) -> bool {
        self.process.as_ref().is_none_or(|it| it.is_released(self))
    }

    /// Whether the program has ended, but its last changes to volumes are not durable yet.
    pub(crate) fn is_syncing(&self) -> bool {
        !self.is_alive() && !self.is_released()
    }

    /// Whether the container has ended, has finished syncing its disks, and is not about to start.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.lifecycle.is_idle() && self.is_released()
    }

    pub(crate) fn cleanup(&self) -> Cleanup {
        if self.unreported_exit.is_some() {
            Cleanup::Exit
        } else if self.is_syncing() {
            Cleanup::Volumes
        } else {
            Cleanup::Done
        }
    }

    /// The features of the container's runtime. Until the program is loaded, they are those of the default runtime.
    pub(crate) fn features(&self) -> &'static RuntimeFeatures {
        let runtime = self.program.as_ref().map(|it| it.runtime());
        runtime.unwrap_or_default().features()
    }

    pub(crate) fn runtime_status(&self) -> RuntimeStatus {
        let status = self.process.as_ref().map(|it| it.status(self));
        status.unwrap_or_default()
    }

    pub(crate) fn can_migrate(&self) -> bool {
        self.program.as_ref().is_some_and(|it| it.can_migrate(self))
    }

    /// Whether the program has pages of its own (for `is_compiled == true`), or runs in the interpreter (for `false`).
    /// Returns `false` in both cases if the program is not loaded.
    pub(super) fn uses_engine(&self, is_compiled: bool) -> bool {
        let program = self.program.as_ref();
        program.is_some_and(|it| it.interpreter_bytes().is_none() == is_compiled)
    }

    /// Returns the process if it is a `P`. Only a runtime can name its own type of process.
    pub(super) fn process_as<P: Process>(&self) -> Option<&P> {
        let process: &dyn Any = self.process.as_deref()?;
        process.downcast_ref()
    }

    pub(super) fn process_as_mut<P: Process>(&mut self) -> Option<&mut P> {
        let process: &mut dyn Any = self.process.as_deref_mut()?;
        process.downcast_mut()
    }

    /// If the process is a `P`, calls `work` with it and with the rest of the container.
    pub(super) fn with_process<P: Process, R>(
        &mut self,
        work: impl FnOnce(&mut P, &mut Self) -> R,
    ) -> Option<R> {
        let mut process = self.process.take()?;
        let any: &mut dyn Any = &mut *process;
        let result = any.downcast_mut().map(|it| work(it, self));
        self.process = Some(process);
        result
    }

    /// When the container needs its next turn, if no event comes first.
    pub(super) fn own_deadline(&self) -> Option<Instant> {
        let is_frozen = self.lifecycle.is_frozen();
        let own = match self.state() {
            _ if self.unreported_exit.is_some() => return Some(Instant::ZERO),
            _ if is_frozen => None,
            State::Starting if self.program.is_some() => {
                (self.lifecycle.wait() == Some(&Wait::Program)).then_some(Instant::ZERO)
            }
            State::Running => self.probes.next_deadline(),
            _ => self.lifecycle.restart_at(),
        };
        let of_process = self.process.as_ref().and_then(|it| it.next_deadline(self));
        own.into_iter().chain(of_process).min()
    }
}
