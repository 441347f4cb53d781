//! The kernel's control loop, which runs ticks on a given machine.
//!
//! Each tick senses, decides, acts and observes, and then the loop sleeps. The loop only sequences and routes work: it
//! has no policy. The only subsystem that it names is `Web`, whose API workers are consoles of shell sessions.
//! `Machine` is implemented by drivers on bare metal, and by a seeded model in the simulator.

use crate::api::web::limits::API_WORKERS_MAX;
use crate::api::web::{Api, Web};
use crate::cmdline::ShellMode;
use crate::registry::{PROVIDERS, REGISTRY};
use crate::shell::CATALOG;
use crate::shell::session::{RemoteSession, ShellSession};
use crate::subsystem::{ContextOwner, KernelContext, Machine, PhaseView, Registered};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::any::{Any, type_name};
use rayos_base::console::Console;
use rayos_base::limits::CONSOLES_MAX;
use rayos_base::time::{Duration, Instant};
use rayos_base::trace::TraceEventKind;

/// The phases of a tick, with their time budgets.
const PHASES: [(&str, Duration); 4] = [
    ("sense", Duration::from_millis(1)),
    ("decide", Duration::from_millis(1)),
    ("shell", Duration::from_millis(10)),
    ("act", Duration::from_millis(2)),
];

/// A longer phase is a stall. Overruns are no sign of overload: a healthy emulated machine has dozens per second.
const STALL: Duration = Duration::from_millis(100);

/// Everything that runs on one machine.
pub struct Kernel {
    cx: ContextOwner,
    sessions: Vec<(ShellSession, Attachment)>,
    remotes: Vec<RemoteSession>,
    /// Whether the machine has powered off or rebooted. Only a simulated machine keeps executing afterwards.
    is_stopped: bool,
    /// Whether the last tick was long, and so ran no commands.
    has_deferred_shell: bool,
}

/// The console that a session is attached to.
#[derive(Clone, Copy)]
enum Attachment {
    /// A console of the machine.
    Machine(usize),
    /// A worker of the HTTP API.
    ApiWorker(usize),
}

impl Attachment {
    fn all() -> impl Iterator<Item = Self> {
        let workers = (0..API_WORKERS_MAX).map(Self::ApiWorker);
        (0..CONSOLES_MAX).map(Self::Machine).chain(workers)
    }

    fn console(self, cx: &mut KernelContext) -> Option<&mut dyn Console> {
        match self {
            Self::Machine(index) => cx.machine.console(index),
            Self::ApiWorker(index) => api(cx).console(index),
        }
    }

    fn is_idle(self, cx: &KernelContext) -> bool {
        matches!(self, Self::ApiWorker(_)) && !cx.is_awake(Web::INDEX)
    }

    /// Whether the session can wait until the next round.
    fn may_skip(self, session: &ShellSession, cx: &KernelContext) -> bool {
        let is_skipped = match self {
            Self::Machine(_) => !cx.is_end_of_round(),
            Self::ApiWorker(_) => self.is_idle(cx),
        };
        is_skipped && session.is_idle()
    }
}

impl Kernel {
    /// Creates the kernel, and allocates all the memory that the control loop needs.
    pub fn new(machine: impl Machine) -> Self {
        let config = &machine.boot().config;
        machine.log().set_levels(config.log_levels.clone());
        let shell = config.shell;
        let sessions = Attachment::all().map(|attachment| {
            let session = match attachment {
                // Only the serial line may be driven by a program; the other consoles are interactive.
                Attachment::Machine(0) => ShellSession::new(shell).at_console(0),
                Attachment::Machine(index) => {
                    ShellSession::new(ShellMode::Interactive).at_console(index)
                }
                Attachment::ApiWorker(_) => ShellSession::for_requests(),
            };
            (session, attachment)
        });
        let sessions = sessions.collect();
        let mut cx = KernelContext::new(Box::new(machine), REGISTRY, PROVIDERS, CATALOG);
        cx.tick.phases = PHASES.map(|(name, budget)| PhaseView {
            name,
            budget,
            ..PhaseView::default()
        });
        Self {
            cx: ContextOwner::new(cx),
            sessions,
            remotes: Vec::new(),
            is_stopped: false,
            has_deferred_shell: false,
        }
    }

    pub fn cx(&mut self) -> &mut KernelContext {
        &mut self.cx
    }

    /// The machine, downcast to its concrete type.
    pub fn machine<M: Machine>(&self) -> &M {
        let machine: &dyn Any = &*self.cx.machine;
        machine
            .downcast_ref()
            .unwrap_or_else(|| wrong_machine::<M>())
    }

    pub fn machine_mut<M: Machine>(&mut self) -> &mut M {
        let machine: &mut dyn Any = &mut *self.cx.machine;
        machine
            .downcast_mut()
            .unwrap_or_else(|| wrong_machine::<M>())
    }

    /// Runs one tick. Returns the time at which the next tick is due if no input arrives. Also call this when a console
    /// receives input or has space for output again.
    pub fn tick(&mut self) -> Option<Instant> {
        if self.is_stopped {
            return None;
        }
        let next = self.run_phases();
        self.cx.pauses.on_sleep(next);
        next
    }

    fn run_phases(&mut self) -> Option<Instant> {
        let mut now = self.cx.now();
        self.cx.begin_tick(now);
        let phases = [Self::sense, Self::decide, Self::shell, Self::act];
        for (index, phase) in phases.into_iter().enumerate() {
            phase(self);
            now = self.record_phase(index, now);
        }

        self.cx.start_batch_jobs(now);
        self.cx.end_tick();
        self.cx.extend_timeouts_after_pause(now);

        let polls_at = self.cx.polls_at.take();
        if polls_at.is_none() && self.cx.machine.prepare_sleep(now) {
            return Some(now);
        }

        let cx = &*self.cx;
        let sessions = self.sessions.iter();
        let sessions = sessions.filter_map(|(session, _)| session.next_deadline(now));
        let sessions = sessions.chain(self.remotes.iter().filter_map(|it| it.next_deadline(now)));
        let own = [
            cx.subsystems_deadline(),
            (!cx.logins.is_empty()).then_some(now),
            cx.machine.next_device_deadline(now),
            polls_at,
            cx.power_deadline(),
            cx.jobs.offload.next_deadline(),
            cx.background_deadline(now),
        ];
        let own = own.into_iter().flatten();
        sessions.chain(own).min()
    }

    /// Records the duration of a phase and returns its end time.
    fn record_phase(&mut self, index: usize, start: Instant) -> Instant {
        let now = self.cx.now();
        let used = now.since(start);
        self.cx.tick.stalls += u64::from(used > STALL);
        let phase = &mut self.cx.tick.phases[index];
        phase.longest = phase.longest.max(used);
        phase.recent.push(saturating_nanos(used));
        if used > phase.budget {
            phase.overruns += 1;
            let used = used.as_nanos();
            let budget = phase.budget.as_nanos();
            let trace = self.cx.trace_ring();
            trace.push(now, 0, TraceEventKind::SlowTick, used, budget);
        }
        now
    }

    /// Polls devices and delivers their input: disk completions, frames and keys.
    fn sense(&mut self) {
        let now = self.cx.now();
        self.cx.extend_timeouts_after_pause(now);
        self.cx.machine.poll_devices(now);
        if self.cx.machine.take_power_button() {
            self.cx.on_power_button();
        }
        self.cx.deliver_job_results();
        self.cx.step_offload(now);
        self.cx.for_each_awake(|it, cx| it.receive(cx));
        // Subsystems that are quiescing might not save what a command changes.
        if !self.cx.accepts_commands() || self.cx.power_deadline().is_some() {
            return;
        }
        for (session, attachment) in &mut self.sessions {
            if !attachment.is_idle(&self.cx)
                && let Some(console) = attachment.console(&mut self.cx)
            {
                session.receive(console);
            }
        }
        let is_due = |it: &ShellSession| it.next_deadline(now).is_some_and(|due| due <= now);
        if all_sessions(&self.sessions, &self.remotes).any(is_due) {
            self.cx.wake_all();
        }
    }

    /// Steps the awake subsystems, and performs a power action if it is due.
    fn decide(&mut self) {
        self.cx.for_each_awake(|it, cx| it.step(cx));
        self.is_stopped = self.cx.maybe_run_power_action();
    }

    /// Runs background tasks and shell commands.
    fn shell(&mut self) {
        // The long steps of a subsystem and of a command must not add up. Commands still run in every second tick.
        self.has_deferred_shell = !self.has_deferred_shell && self.cx.is_tick_long();
        if self.has_deferred_shell {
            return self.cx.request_tick();
        }

        self.cx.poll_background_tasks();
        // A line that arrives in this tick runs in the next one.
        if all_sessions(&self.sessions, &self.remotes).any(ShellSession::may_run) {
            self.snapshot_sessions();
        }
        while let Some(login) = self.cx.logins.pop() {
            self.remotes.push(RemoteSession::new(login, &self.cx));
        }
        self.remotes.retain_mut(|it| it.step(&mut self.cx));
        for (session, attachment) in &mut self.sessions {
            if attachment.may_skip(session, &self.cx) {
                continue;
            }
            let Some(console) = attachment.console(&mut self.cx) else {
                session.disconnect();
                if let Attachment::ApiWorker(index) = *attachment {
                    api(&mut self.cx).on_session_reset(index);
                }
                continue;
            };
            // A command line from the API runs in the same tick in which it arrives.
            if let Attachment::ApiWorker(index) = *attachment {
                session.receive(console);
                let api = api(&mut self.cx);
                session.set_caller(api.caller(index));
                session.stdin = api.stdin(index);
            }
            session.step(&mut self.cx);
            if session.has_been_ready() && self.cx.tick.ready_at.is_none() {
                self.cx.tick.ready_at = Some(self.cx.now());
            }
            session.audit_started_line(&mut self.cx);
        }
    }

    fn snapshot_sessions(&mut self) {
        let snapshot = &mut *self.cx.snapshot;
        snapshot.modes.clear();
        snapshot.usages.clear();
        for session in all_sessions(&self.sessions, &self.remotes) {
            snapshot.modes.push(session.mode());
            session.visit_usages(&mut |usage| snapshot.usages.push(*usage));
        }
    }

    /// Sends console output, runs the actions that were waiting for that output to be sent, and submits disk requests
    /// and packets.
    fn act(&mut self) {
        let now = self.cx.now();
        for (session, attachment) in &mut self.sessions {
            if attachment.may_skip(session, &self.cx) {
                continue;
            }
            let Some(console) = attachment.console(&mut self.cx) else {
                continue;
            };
            let deferred = session.send(now, console);
            if let Some(arrived) = console.take_arrival() {
                let took = self.cx.now().since(arrived);
                self.cx.tick.input_latencies.push(saturating_nanos(took));
            }
            if let Some(deferred) = deferred {
                deferred(&mut self.cx);
            }
        }
        for remote in &mut self.remotes {
            remote.send(&mut self.cx);
        }
        if !self.cx.evidence.is_empty() {
            self.cx.wake_all();
        }
        self.cx.for_each_awake_rev(|it, cx| it.send(cx));
        if !self.is_stopped {
            self.is_stopped = self.cx.maybe_run_power_action();
        }
    }
}

fn api(cx: &mut KernelContext) -> &mut Api {
    &mut cx.get_without_waking::<Web>().api
}

fn all_sessions<'a>(
    attached: &'a [(ShellSession, Attachment)],
    remotes: &'a [RemoteSession],
) -> impl Iterator<Item = &'a ShellSession> {
    let attached = attached.iter().map(|(session, _)| session);
    attached.chain(remotes.iter().map(RemoteSession::session))
}

fn saturating_nanos(span: Duration) -> u32 {
    span.as_nanos().try_into().unwrap_or(u32::MAX)
}

#[cold]
fn wrong_machine<M>() -> ! {
    panic!("the kernel does not run on a {}", type_name::<M>())
}
