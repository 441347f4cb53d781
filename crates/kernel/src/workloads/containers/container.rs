//! One container: its program's state, and what follows from it.
//!
//! Invariant: while a core runs its program, nothing of it is here.

use super::behaviour::BehaviourCounters;
use super::links::Links;
use super::outgoing::Outgoing;
use super::probe::{ProbeResult, Probes};
use super::program::{Instance, Program, ProgramError, SliceOutcome};
use super::rights::RightsSnapshot;
use super::settings::{ContainerSettings, RestartPolicy};
use super::stdout::StdoutBuffer;
use super::tenants::TenantLease;
use crate::net::fabric::NetworkAttachment;
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::time::{Duration, Instant};
use rayos_wasi::Mount;

/// The first pause before a restart; each one that follows soon is twice as long.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A program that has run so long without waiting lets the others go first.
const BURST: Duration = Duration::from_millis(2);
/// A program that has computed so long has started well.
const STARTUP_CPU_TIME: Duration = Duration::from_millis(100);
/// A program that ran so long has not failed at once.
const BACKOFF_RESET: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// Was never started.
    Created,
    /// Waits for its program, which is read from the disk.
    Starting,
    Running,
    Paused,
    /// Until a core has given its program back.
    Stopping,
    Stopped,
    /// Its program has ended by itself.
    Exited,
    Failed,
    /// Waits until it is started again.
    Restarting,
}

impl State {
    /// Those without a program that runs, or will.
    pub const ENDED: [Self; 4] = [Self::Created, Self::Stopped, Self::Exited, Self::Failed];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Exited => "exited",
            Self::Failed => "failed",
            Self::Restarting => "restarting",
        }
    }

    /// Does it have a program that runs, or will?
    pub const fn is_alive(self) -> bool {
        !matches!(
            self,
            Self::Created | Self::Stopped | Self::Exited | Self::Failed
        )
    }
}

/// What a core gives back.
pub struct SliceResult {
    pub instance: Box<Instance>,
    pub outcome: SliceOutcome,
    pub elapsed: Duration,
}

pub enum InstanceSlot {
    /// None is there.
    Empty,
    Idle(Box<Instance>),
    /// A core runs it.
    OnWorker(Receiver<SliceResult>),
}

/// Answered once a program runs, or cannot.
pub type StartSender = Sender<Result<(), ProgramError>>;

pub struct Container {
    pub settings: ContainerSettings,
    /// Once it was read.
    pub program: Option<Program>,
    pub state: State,
    pub instance: InstanceSlot,
    pub links: Links,
    /// A scheduled one has an address that goes with it from node to node.
    pub address: Option<core::net::IpAddr>,
    pub stdout: StdoutBuffer,
    /// When it goes on at the latest; `None` while only news lets it.
    pub due: Option<Instant>,
    /// It has used its share of a core until then, whatever news there is.
    pub(super) throttled_until: Instant,
    pub started: Instant,
    pub restarts: u32,
    /// Restarts that followed each other soon.
    tries: u32,
    pub exit_reason: Text<160>,
    /// Its ending has not been told yet.
    pub has_unreported_exit: bool,
    pub busy: Duration,
    pub behaviour: BehaviourCounters,
    /// Since it has last waited for something.
    burst: Duration,
    has_waited: bool,
    pub memory_bytes: usize,
    /// Its memory limit, while it is alive.
    pub reserved_bytes: usize,
    /// Its volumes, while it has a program.
    pub mounts: Vec<Mount>,
    /// Another program has one of them now.
    pub lacks_volume: bool,
    /// Its own volumes and those of its pod, as they were at its start.
    pub volumes: Vec<(Name, String)>,
    pub probes: Probes,
    /// The exec probe that waits for its end.
    pub prober: Option<Sender<ProbeResult>>,
    pub outgoing: Outgoing,
    pub checked: Option<RightsSnapshot>,
    /// Its pod's own tenant, from its first start on.
    pub lease: Option<TenantLease>,
    /// Its ports are open.
    pub has_ports: bool,
    pub attachment: Option<Box<NetworkAttachment>>,
    /// Who waits for it to run.
    pub starter: Option<StartSender>,
    /// It has never run, and whoever wanted it to has heard why.
    pub is_discarded: bool,
    pub has_run: bool,
    /// It came from `run`, and is not kept if it cannot start.
    pub is_provisional: bool,
    /// Recovery has paused it.
    pub is_shed: bool,
}

impl Container {
    /// One that has never run.
    pub fn new(settings: ContainerSettings, now: Instant) -> Self {
        Self {
            settings,
            program: None,
            state: State::Starting,
            instance: InstanceSlot::Empty,
            links: Links::default(),
            address: None,
            stdout: StdoutBuffer::default(),
            due: Some(now),
            throttled_until: now,
            started: now,
            restarts: 0,
            tries: 0,
            exit_reason: Text::new(),
            has_unreported_exit: false,
            busy: Duration::ZERO,
            behaviour: BehaviourCounters::default(),
            burst: Duration::ZERO,
            has_waited: false,
            memory_bytes: 0,
            reserved_bytes: 0,
            mounts: Vec::new(),
            lacks_volume: false,
            volumes: Vec::new(),
            probes: Probes::default(),
            prober: None,
            outgoing: Outgoing::default(),
            checked: None,
            lease: None,
            has_ports: false,
            attachment: None,
            starter: None,
            is_discarded: false,
            has_run: false,
            is_provisional: false,
            is_shed: false,
        }
    }

    /// Is to run, as soon as its program is there.
    pub fn start(&mut self, now: Instant, starter: StartSender) -> Result<(), &'static str> {
        if self.state.is_alive() {
            return Err("the container is already running");
        }
        (self.state, self.due, self.tries) = (State::Starting, Some(now), 0);
        self.starter = Some(starter);
        Ok(())
    }

    /// A core has given its program back.
    pub fn on_slice(&mut self, now: Instant, slice: SliceResult, halvings: u32) {
        let SliceResult {
            mut instance,
            outcome,
            elapsed,
        } = slice;
        self.busy = self.busy.plus(elapsed);
        self.has_waited |= matches!(outcome, SliceOutcome::Blocked(_));
        self.burst = match outcome {
            SliceOutcome::Preempted => self.burst.plus(elapsed),
            SliceOutcome::Blocked(Some(until)) if until <= now => self.burst.plus(elapsed),
            _ => Duration::ZERO,
        };
        self.memory_bytes = instance.memory_bytes();
        let has_output = self.stdout.take(&mut instance.wasi_mut().output);
        self.instance = InstanceSlot::Idle(instance);
        // Whoever uses less than a whole core pauses after each slice.
        let share = (self.settings.cpu_percent >> halvings).max(1);
        let pause = Duration::from_nanos(elapsed.as_nanos() * (100 - share) / share);
        self.throttled_until = now + pause;
        self.due = match outcome {
            SliceOutcome::Preempted => Some(now),
            SliceOutcome::Blocked(_) if has_output => Some(now),
            SliceOutcome::Blocked(until) => until,
            SliceOutcome::Exited(0) => return self.end(now, State::Exited, format_args!("exited")),
            SliceOutcome::Exited(code) => {
                return self.end(now, State::Failed, format_args!("exit code {code}"));
            }
            SliceOutcome::Failed(error) => {
                return self.end(now, State::Failed, format_args!("{error}"));
            }
        };
        if self.state == State::Stopping {
            self.end(now, State::Stopped, format_args!("stopped"));
        }
    }

    /// Its program is gone, and maybe comes back.
    pub fn end(&mut self, now: Instant, state: State, why: core::fmt::Arguments<'_>) {
        self.exit_reason = Text::format(why);
        self.has_unreported_exit = true;
        self.memory_bytes = 0;
        self.due = None;
        self.starter = None;
        self.probes.cancel();
        (self.checked, self.is_provisional, self.is_shed) = (None, false, false);
        let should_restart = match self.settings.restart {
            _ if self.state == State::Stopping => false,
            RestartPolicy::Never => false,
            RestartPolicy::OnFailure => state == State::Failed,
            RestartPolicy::Always => state != State::Stopped,
        };
        // After a failed start, `started` still refers to an earlier run.
        let was_running = self.state != State::Starting;
        self.state = state;
        if should_restart {
            if was_running && now.since(self.started) >= BACKOFF_RESET {
                self.tries = 0;
            }
            let pause = BACKOFF_MIN.as_nanos() << self.tries.min(6);
            self.tries += 1;
            self.due = Some(now + Duration::from_nanos(pause.min(BACKOFF_MAX.as_nanos())));
            self.state = State::Restarting;
        }
    }

    /// What the interpreter leaves of the limit as linear memory.
    pub fn memory_bytes_max(&self) -> usize {
        let footprint = self
            .program
            .as_ref()
            .map(Program::footprint)
            .unwrap_or_default();
        self.reserved_bytes
            .saturating_sub(footprint.charged_bytes(self.reserved_bytes))
    }

    /// Does it wait for a program that has to be read first?
    pub const fn lacks_program(&self) -> bool {
        matches!(self.state, State::Starting) && self.program.is_none()
    }

    /// Is it time to begin? Only once.
    pub fn take_start(&mut self, now: Instant) -> bool {
        let is_due = self.due.is_some_and(|due| due <= now);
        match self.state {
            State::Restarting if is_due => {
                self.restarts += 1;
                self.state = State::Starting;
            }
            State::Starting => {}
            _ => return false,
        }
        self.program.is_some()
    }

    /// Runs from now on, or cannot.
    pub fn begin(&mut self, now: Instant, instance: Result<Box<Instance>, ProgramError>) {
        let starter = self.starter.take();
        let result = match instance {
            Ok(instance) => {
                self.instance = InstanceSlot::Idle(instance);
                (self.state, self.started, self.due) = (State::Running, now, Some(now));
                (self.has_run, self.lacks_volume) = (true, false);
                self.probes = Probes::new(now, &self.settings.probes);
                self.outgoing = Outgoing::default();
                self.apply_bandwidth();
                Ok(())
            }
            Err(error) => {
                if self.is_provisional {
                    self.is_discarded = true;
                    self.settings.restart = RestartPolicy::Never;
                }
                self.end(now, State::Failed, format_args!("{error}"));
                Err(error)
            }
        };
        if let Some(starter) = starter {
            starter.send(result);
        }
    }

    pub fn apply_bandwidth(&mut self) {
        let settings = &self.settings;
        self.links
            .meter
            .set(self.tenant(), settings.network_bytes_per_s);
    }

    pub fn stop(&mut self, now: Instant) -> Result<(), &'static str> {
        match (self.state, &self.instance) {
            (State::Running | State::Paused, InstanceSlot::OnWorker(_)) => {
                self.state = State::Stopping
            }
            (State::Starting | State::Running | State::Paused | State::Restarting, _) => {
                self.state = State::Stopping;
                self.end(now, State::Stopped, format_args!("stopped"));
            }
            _ => return Err("the container is not running"),
        }
        Ok(())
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
        (self.due, self.is_shed) = (Some(now), false);
        Ok(())
    }

    /// Does it compute without end, as far as anybody can tell?
    pub fn is_busy(&self) -> bool {
        self.burst >= BURST
    }

    /// Is its program past its start: has it waited for something, or computed for a while?
    pub fn has_come_up(&self) -> bool {
        self.has_waited || self.burst >= STARTUP_CPU_TIME
    }

    fn next_slice(&self) -> Option<Instant> {
        self.due.map(|due| due.max(self.throttled_until))
    }

    /// Takes the program out if it is to run now.
    pub fn take_due(&mut self, now: Instant) -> Option<Box<Instance>> {
        let is_due =
            self.state == State::Running && self.next_slice().is_some_and(|due| due <= now);
        match core::mem::replace(&mut self.instance, InstanceSlot::Empty) {
            InstanceSlot::Idle(instance) if is_due => Some(instance),
            instance => {
                self.instance = instance;
                None
            }
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        // Pipes are served in the next tick, and so is what an ended program has left.
        if self.links.has_pipe_activity
            || (matches!(self.instance, InstanceSlot::Idle(_))
                && !matches!(self.state, State::Running | State::Paused))
        {
            return Some(Instant::ZERO);
        }
        match (self.state, &self.instance) {
            (_, InstanceSlot::OnWorker(receiver)) => receiver.is_ready().then_some(Instant::ZERO),
            _ if self.lacks_volume => None,
            (State::Starting, _) => self.due.filter(|_| self.program.is_some()),
            (State::Running, _) => {
                let deadlines = [
                    self.next_slice(),
                    self.probes.next_deadline(),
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
