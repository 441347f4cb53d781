//! The life cycle of a container or virtual machine, with all its transitions.
//!
//! ```text
//!           enable, begin_run           start              on_started           pause
//!    Idle ────────────────────> Pending ─────> Starting ──────────────> Running <─────> Paused
//!     ^                            ^            ^   │                      │    resume    │
//!     │                            │    advance │   │                      │              │
//!     │                            │        Backoff │                      │              │
//!     │                            │            ^   └──────> on_exit <─────┴──────────────┘
//!     │                            │            │              │  ^
//!     └────────────────────────────┴────────────┴──────────────┘  └─── Stopping <─── stop
//!        otherwise        enabled while it stopped     it restarts
//! ```
//!
//! `stop` is possible in every phase but `Idle`. A user's `start` goes from `Idle` straight to `Starting`. `Wait` lists
//! everything that a start can wait for.
//!
//! Two things are independent of the phase. The `Assignment` is what the plan wants of the workload. A `Freeze` holds
//! the workload in any phase while the node has no lease. It is not `Phase::Paused`, so a user cannot end it, and it
//! does not end a user's pause.
//!
//! Invariant: a frozen workload does not restart, and its uptime stands still.

#[cfg(test)]
mod tests;

use crate::exit::{Exit, Outcome};
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;
use core::mem::replace;
use core::ops::RangeInclusive;
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};
use rayos_planner::run::{RunState, RunStatus, StopOptions};
use rayos_service_spec::lifecycle::RestartPolicy;
use serde::{Deserialize, Serialize};

pub const NOT_RUNNING: &str = "the container is not running";
/// The exit code of a program that SIGKILL has ended.
const KILLED_CODE: u8 = 137;
/// The uptime after which the delay before a restart is the shortest again.
const BACKOFF_RESET: Duration = Duration::from_secs(60);
/// How often a container is restarted on the mere prediction of a leak. A program that only grows to a plateau near its
/// limit would otherwise be restarted on its way there, for ever.
const UNPROVEN_RESTARTS_MAX: u32 = 3;
/// The time for the node to close the connections of a program that it restarts preventively.
const PREVENTION_DELAY: Duration = Duration::from_secs(1);
/// A preventive restart after this much uptime begins their count anew.
const PREVENTION_RESET: Duration = Duration::from_secs(24 * 3600);

named_enum! {
    /// The phase as users see it.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum State {
        /// Never started.
        Created => "created",
        Starting => "starting",
        Running => "running",
        Paused => "paused",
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

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    /// Nothing runs, and nothing is to start.
    Idle,
    /// The plan wants a start, which the reconciler has not allowed yet.
    Pending(Option<AwaitedService>),
    Starting(Wait),
    Running,
    Paused(PauseCause),
    /// The runtime has been told to end the process.
    Stopping(StopCause),
    Backoff {
        until: Instant,
    },
}

/// The dependency that a pending start waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AwaitedService {
    pub service: String,
    /// When the wait began to count towards its timeout. `None` while the dependency has no chance to start.
    pub since: Option<Instant>,
}

/// What a start waits for. It begins as `Program`. Each step then chooses the first that applies, until `Runtime`.
///
/// A workload can also wait before its start begins. These are all stages, with the functions that decide:
///
/// | stage | waits for | decided by | `schedule show` gives |
/// |---|---|---|---|
/// | not in the plan | a node with room, or a job | the planner's `grow` | the text of `RolloutProgress` |
/// | not on the node | the lease, a migration, the image, or its name | the reconciler's `create`, then the kernel's | the state |
/// | `Pending` | the lease, a predecessor, a power-off, or an `AwaitedService` | the reconciler's `start` | the awaited service |
/// | `Starting` | a variant of this enum, or the end of a `Freeze` | the kernel's `update_wait`, then the runtime's `poll_start` | the image or the secret |
/// | `Restarting` | the end of its delay | `on_exit` | the last exit |
///
/// The last three texts come from `Lifecycle::reason`. The kernel's `replica_status` puts them into the node's report,
/// and `replica_state` in its `schedule/commands.rs` shows them. The other waits give the last exit, if there was one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Wait {
    /// The image with this name has not reached the node.
    Image(String),
    /// The secret with this name does not exist.
    Secret(String),
    /// The program is being read or compiled.
    Program,
    /// The previous process may still write to its volumes.
    PreviousProcess,
    /// The runtime is preparing the process: it mounts volumes, boots a sandbox, or awaits a migration.
    Runtime,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PauseCause {
    User,
    /// The node has paused the container to relieve an overload.
    Overload,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopCause {
    Requested(StopOptions),
    /// A stop has been requested, and then another start. The workload is pending once it has ended.
    Superseded,
    /// The container is about to run out of memory, and starts again once it has ended.
    Prevention,
    LeaseLost,
}

/// What the plan wants of a workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Assignment {
    Disabled,
    Enabled,
    /// The plan has removed the replica, which may finish its requests.
    Draining {
        since: Instant,
    },
    /// The workload is removed as soon as it has ended.
    Retiring,
}

#[derive(Clone, Copy)]
struct Freeze {
    since: Instant,
    /// Whether the workload itself has been fenced, and not only its parent or a neighbour in its sandbox. The cluster
    /// may start such a workload again, so it restarts if it does not survive the freeze.
    was_fenced: bool,
}

/// A *run* lasts from a request to start until the workload has ended for good, and includes its restarts.
#[derive(Default)]
struct Run {
    /// For a retained replica, the number that the plan has given the run.
    number: u32,
    starts: u32,
    restarts: u32,
    /// The restarts that the policy has granted. They count towards the limit of `on-failure:N`.
    retries: u32,
    /// The restarts in quick succession.
    streak: u32,
    /// Whether no client waits for a start, because the program has started in this run, or the cluster has begun the
    /// run on its own.
    is_resumable: bool,
    /// Whether a process was killed for lack of memory.
    is_oom_killed: bool,
}

#[derive(Clone, Copy)]
enum Leak {
    Suspected {
        restarts: u32,
    },
    /// The container has crashed after `UNPROVEN_RESTARTS_MAX` preventive restarts, so the predictions were right.
    Proven,
}

/// What a life cycle takes along when its workload migrates.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct SavedLifecycle {
    uptime_ns: u64,
    starts: u32,
    restarts: u32,
    exit_code: Option<u8>,
}

pub struct Lifecycle {
    phase: Phase,
    assignment: Assignment,
    freeze: Option<Freeze>,
    run: Run,
    created: Instant,
    started: Option<Instant>,
    /// How long the workload has been frozen since it started.
    frozen_for: Duration,
    last_exit: Option<Exit>,
    /// When `last_exit` happened, unless that was on another node or before a reboot.
    finished: Option<Instant>,
    leak: Leak,
}

/// Transitions.
impl Lifecycle {
    pub fn new(now: Instant) -> Self {
        Self {
            phase: Phase::Idle,
            assignment: Assignment::Disabled,
            freeze: None,
            run: Run::default(),
            created: now,
            started: None,
            frozen_for: Duration::ZERO,
            last_exit: None,
            finished: None,
            leak: Leak::Suspected { restarts: 0 },
        }
    }

    /// Records what the plan wants. Only the change from `Disabled` to `Enabled` asks for a start, so that a program
    /// that has ended does not run again.
    pub fn assign(&mut self, assignment: Assignment) {
        let before = replace(&mut self.assignment, assignment);
        if (before, assignment) != (Assignment::Disabled, Assignment::Enabled) {
            return;
        }

        match self.phase {
            Phase::Idle => self.phase = Phase::Pending(None),
            Phase::Stopping(_) => self.phase = Phase::Stopping(StopCause::Superseded),
            _ => return,
        }
        self.run.is_resumable = false;
    }

    /// Begins the run of a retained replica that has ended. `is_resumed` says that the cluster brings the container
    /// back, for example after a node failure.
    pub fn begin_run(&mut self, planned: &RunStatus, is_resumed: bool) {
        // A container that a restore has created has never started, although the cluster starts it.
        let restarts = if is_resumed && planned.starts > 0 {
            planned.restarts.saturating_add(1)
        } else {
            0
        };
        self.run = Run {
            number: planned.run,
            starts: planned.starts,
            restarts,
            is_resumable: is_resumed,
            ..Run::default()
        };

        self.last_exit = None;
        self.finished = None;
        self.assignment = Assignment::Enabled;
        self.phase = Phase::Pending(None);
    }

    pub fn await_service(&mut self, awaited: AwaitedService) {
        if let Phase::Pending(own) = &mut self.phase {
            *own = Some(awaited);
        }
    }

    pub fn start(&mut self) -> Result<(), &'static str> {
        match self.phase {
            Phase::Idle => self.run.is_resumable = false,
            Phase::Pending(_) => self.forget_reason(),
            _ => return Err("the container is already running"),
        }

        self.phase = Phase::Starting(Wait::Program);
        self.run.retries = 0;
        self.run.streak = 0;
        self.run.is_oom_killed = false;
        Ok(())
    }

    /// Begins the restart, if its delay is over.
    pub fn advance(&mut self, now: Instant) {
        if self.restart_at().is_some_and(|at| at <= now) {
            self.run.restarts += 1;
            self.phase = Phase::Starting(Wait::Program);
        }
    }

    /// Records what the start waits for now.
    pub fn wait_for(&mut self, wait: Wait) {
        if let Phase::Starting(own) = &mut self.phase {
            *own = wait;
        }
        if self.is_blocked() {
            self.forget_reason();
        }
    }

    pub fn on_started(&mut self, now: Instant) {
        self.phase = Phase::Running;
        self.started = Some(now);
        self.frozen_for = Duration::ZERO;
        self.run.starts = self.run.starts.saturating_add(1);
        self.run.is_resumable = true;
    }

    pub fn pause(&mut self, cause: PauseCause) -> Result<(), &'static str> {
        if self.phase != Phase::Running {
            return Err(NOT_RUNNING);
        }
        self.phase = Phase::Paused(cause);
        Ok(())
    }

    pub fn resume(&mut self) -> Result<(), &'static str> {
        if !matches!(self.phase, Phase::Paused(_)) {
            return Err("the container is not paused");
        }
        self.phase = Phase::Running;
        Ok(())
    }

    /// Begins a stop, or changes one that is under way. The caller then ends the process, and calls `on_exit`.
    pub fn stop(&mut self, now: Instant, cause: StopCause) -> Result<(), &'static str> {
        if self.phase == Phase::Idle {
            return Err(NOT_RUNNING);
        }

        let uptime = self.uptime(now);
        if let (StopCause::Prevention, Leak::Suspected { restarts }) = (cause, &mut self.leak) {
            if uptime >= PREVENTION_RESET {
                *restarts = 0;
            }
            *restarts += 1;
        }

        if self.phase != Phase::Stopping(StopCause::LeaseLost) {
            self.phase = Phase::Stopping(cause);
        }
        Ok(())
    }

    pub const fn on_out_of_memory(&mut self) {
        self.run.is_oom_killed = true;
    }

    /// Records the end of the process or of the start, and applies the restart policy.
    pub fn on_exit(
        &mut self,
        now: Instant,
        exit: Exit,
        policy: RestartPolicy,
        delays: &RangeInclusive<Duration>,
    ) {
        let is_lost_in_freeze =
            exit.is_failure() && exit.code.is_none() && self.freeze.is_some_and(|it| it.was_fenced);
        let exit = self.classify(exit);

        let has_crashed = exit.outcome == Outcome::Failed;
        if let Leak::Suspected { restarts } = self.leak
            && has_crashed
            && restarts >= UNPROVEN_RESTARTS_MAX
        {
            self.leak = Leak::Proven;
        }

        self.phase = match self.phase {
            Phase::Stopping(StopCause::Superseded) => Phase::Pending(None),
            Phase::Stopping(StopCause::Prevention) => Phase::Backoff {
                until: now + PREVENTION_DELAY,
            },
            Phase::Stopping(_) => Phase::Idle,
            _ if exit.outcome == Outcome::Recycled => Phase::Backoff { until: now },
            _ if is_lost_in_freeze || self.is_restarted_by(policy, &exit) => {
                self.back_off(now, delays)
            }
            _ => Phase::Idle,
        };
        self.last_exit = Some(exit);
        self.finished = Some(now);
    }

    /// Adds to an exit what the runtime cannot know: in which phase it has happened.
    fn classify(&self, mut exit: Exit) -> Exit {
        exit.code.get_or_insert(KILLED_CODE);
        match (&self.phase, exit.outcome) {
            (Phase::Starting(_), Outcome::Failed) => exit.outcome = Outcome::FailedToStart,
            (Phase::Stopping(StopCause::LeaseLost), _) => {
                exit = Exit::new(Outcome::Killed, Some(KILLED_CODE), "killed");
            }
            (Phase::Stopping(_), Outcome::Stopped) => {}
            (Phase::Stopping(_), _) => {
                let reason = format_args!("stopped: {}", exit.reason);
                exit = Exit::new(Outcome::Stopped, exit.code, reason);
            }
            _ => {}
        }
        exit
    }

    fn is_restarted_by(&self, policy: RestartPolicy, exit: &Exit) -> bool {
        match policy {
            RestartPolicy::Never => false,
            // This policy does not restart a program that ends. It only retries a failed start, and only if the cluster
            // was bringing the container back. If the start that a client has requested fails, the client gets the
            // error.
            RestartPolicy::OnNodeFailure => {
                exit.outcome == Outcome::FailedToStart && self.run.is_resumable
            }
            RestartPolicy::OnFailure(limit) => {
                exit.is_failure() && limit.is_none_or(|it| self.run.retries < it.get())
            }
            RestartPolicy::Always => exit.outcome != Outcome::Stopped,
        }
    }

    fn back_off(&mut self, now: Instant, delays: &RangeInclusive<Duration>) -> Phase {
        // After a failed start, `started` is the time of an earlier start.
        if self.has_process() && now.since(self.started()) >= BACKOFF_RESET {
            self.run.streak = 0;
        }

        let delay = delays.start().doubled(self.run.streak).min(*delays.end());
        self.run.streak += 1;
        self.run.retries += 1;
        Phase::Backoff { until: now + delay }
    }

    /// Freezes the workload, or notes that a frozen one is now fenced itself. Returns whether a freeze has begun.
    pub fn freeze(&mut self, now: Instant, is_fenced: bool) -> bool {
        let is_new = self.freeze.is_none();
        let freeze = self.freeze.get_or_insert(Freeze {
            since: now,
            was_fenced: false,
        });
        freeze.was_fenced |= is_fenced;
        is_new
    }

    /// Ends the freeze, if there is one, and returns its length.
    pub fn thaw(&mut self, now: Instant) -> Option<Duration> {
        let span = now.since(self.freeze.take()?.since);
        self.frozen_for = self.frozen_for.saturating_add(span);
        Some(span)
    }

    /// Restores after a reboot how the workload had ended before. It then stays down.
    pub fn restore_exit(&mut self, state: State, reason: &str) {
        let outcome = match state {
            State::Created => None,
            State::Exited => Some(Outcome::Exited),
            State::Failed => Some(Outcome::Failed),
            _ => Some(Outcome::Stopped),
        };
        self.phase = Phase::Idle;
        self.last_exit = outcome.map(|it| Exit::new(it, None, reason));
    }

    /// Starts the workload for a process that is migrating here, in the run `number` that the source has begun.
    pub fn expect_migration(&mut self, number: u32) {
        self.run.number = number;
        self.assignment = Assignment::Enabled;
        self.phase = Phase::Starting(Wait::Program);
    }

    pub fn save(&self, now: Instant) -> SavedLifecycle {
        SavedLifecycle {
            uptime_ns: self.uptime(now).as_nanos(),
            starts: self.run.starts,
            restarts: self.run.restarts,
            exit_code: self.exit_code(),
        }
    }

    /// Continues the counts of a process that has migrated here and runs.
    pub fn on_migrated(&mut self, now: Instant, saved: SavedLifecycle) {
        let started_ns = now.as_nanos().saturating_sub(saved.uptime_ns);
        self.started = Some(Instant::from_nanos(started_ns));
        self.run.starts = saved.starts;
        self.run.restarts = saved.restarts;
        self.run.retries = saved.restarts;

        let exit = |code| Exit::new(Outcome::Stopped, Some(code), "");
        self.last_exit = saved.exit_code.map(exit);
    }

    fn forget_reason(&mut self) {
        if let Some(exit) = &mut self.last_exit {
            exit.reason = Text::new();
        }
    }
}

/// Questions.
impl Lifecycle {
    pub fn state(&self) -> State {
        match self.phase {
            Phase::Starting(_) => State::Starting,
            Phase::Running => State::Running,
            Phase::Paused(_) => State::Paused,
            Phase::Stopping(_) => State::Stopping,
            Phase::Backoff { .. } => State::Restarting,
            Phase::Idle | Phase::Pending(_) => match self.outcome() {
                None => State::Created,
                Some(Outcome::Exited) => State::Exited,
                Some(Outcome::Failed | Outcome::FailedToStart) => State::Failed,
                Some(Outcome::Stopped | Outcome::Killed | Outcome::Recycled) => State::Stopped,
            },
        }
    }

    /// Whether nothing runs, and nothing is to start.
    pub const fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    /// Whether the workload is to start once the reconciler allows that.
    pub const fn is_pending(&self) -> bool {
        matches!(
            self.phase,
            Phase::Pending(_) | Phase::Stopping(StopCause::Superseded)
        )
    }

    /// Whether the program has started, and has not ended.
    pub const fn has_process(&self) -> bool {
        matches!(
            self.phase,
            Phase::Running | Phase::Paused(_) | Phase::Stopping(_)
        )
    }

    pub const fn awaited_service(&self) -> Option<&AwaitedService> {
        match &self.phase {
            Phase::Pending(awaited) => awaited.as_ref(),
            _ => None,
        }
    }

    pub const fn wait(&self) -> Option<&Wait> {
        match &self.phase {
            Phase::Starting(wait) => Some(wait),
            _ => None,
        }
    }

    /// Whether the start waits for something that somebody else must supply.
    pub const fn is_blocked(&self) -> bool {
        matches!(self.wait(), Some(Wait::Image(_) | Wait::Secret(_)))
    }

    pub const fn pause_cause(&self) -> Option<PauseCause> {
        match self.phase {
            Phase::Paused(cause) => Some(cause),
            _ => None,
        }
    }

    pub const fn stop_cause(&self) -> Option<StopCause> {
        match self.phase {
            Phase::Stopping(cause) => Some(cause),
            _ => None,
        }
    }

    pub const fn restart_at(&self) -> Option<Instant> {
        match self.phase {
            Phase::Backoff { until } if self.freeze.is_none() => Some(until),
            _ => None,
        }
    }

    pub const fn assignment(&self) -> Assignment {
        self.assignment
    }

    /// Whether the workload is stopping, or the plan is about to stop it.
    pub const fn is_leaving(&self) -> bool {
        let is_dismissed = matches!(
            self.assignment,
            Assignment::Draining { .. } | Assignment::Retiring
        );
        is_dismissed || self.stop_cause().is_some()
    }

    pub const fn is_frozen(&self) -> bool {
        self.freeze.is_some()
    }

    /// The service, image or secret that the workload waits for, or else how it last ended. The text may be empty.
    pub fn reason(&self) -> Cow<'_, str> {
        match &self.phase {
            Phase::Pending(Some(awaited)) => format!("waiting for {}", awaited.service).into(),
            Phase::Starting(Wait::Image(name)) => format!("waiting for the image {name}").into(),
            Phase::Starting(Wait::Secret(name)) => format!("waiting for the secret {name}").into(),
            _ => self.last_exit().map_or("", |it| it.reason.as_str()).into(),
        }
    }

    pub const fn last_exit(&self) -> Option<&Exit> {
        self.last_exit.as_ref()
    }

    pub fn outcome(&self) -> Option<Outcome> {
        Some(self.last_exit()?.outcome)
    }

    pub fn exit_code(&self) -> Option<u8> {
        self.last_exit()?.code
    }

    /// Whether the last exit was a failure, and the program has not started again.
    pub fn has_failed(&self) -> bool {
        let is_down = matches!(self.state(), State::Failed | State::Restarting);
        is_down && self.last_exit().is_some_and(Exit::is_failure)
    }

    pub fn has_failed_to_start(&self) -> bool {
        self.outcome() == Some(Outcome::FailedToStart) && !self.has_process()
    }

    /// Whether the program has ever started on this node.
    pub const fn has_run(&self) -> bool {
        self.started.is_some()
    }

    /// When the program last started, or else when the workload was created.
    pub fn started(&self) -> Instant {
        self.started.unwrap_or(self.created)
    }

    pub const fn finished(&self) -> Option<Instant> {
        self.finished
    }

    /// How long the program has been up, without the time in which it was frozen.
    pub fn uptime(&self, now: Instant) -> Duration {
        let end = self.freeze.map_or(now, |it| it.since);
        end.since(self.started() + self.frozen_for)
    }

    pub const fn run_number(&self) -> u32 {
        self.run.number
    }

    pub const fn restarts(&self) -> u32 {
        self.run.restarts
    }

    pub const fn is_oom_killed(&self) -> bool {
        self.run.is_oom_killed
    }

    /// The number of restarts since the program last stayed up for a minute.
    pub fn restart_streak(&self, now: Instant) -> u32 {
        match self.phase {
            Phase::Backoff { .. } | Phase::Starting(_) => self.run.streak,
            Phase::Running if now.since(self.started()) < BACKOFF_RESET => self.run.streak,
            _ => 0,
        }
    }

    /// Whether the program has run and failed, is about to restart, and that is at most retry `retries_max`.
    pub fn is_retrying(&self, retries_max: u32) -> bool {
        let is_restarting = self.state() == State::Restarting;
        self.has_run() && self.has_failed() && is_restarting && self.run.retries <= retries_max
    }

    /// Whether the node may restart the container without being asked, because it predicts a lack of memory.
    pub fn allows_prevention(&self, now: Instant) -> bool {
        let Leak::Suspected { restarts } = self.leak else {
            return true;
        };
        restarts < UNPROVEN_RESTARTS_MAX
            || self.run.is_oom_killed
            || self.uptime(now) >= PREVENTION_RESET
    }

    /// Returns the status for the node's report, without the times and the health. `is_syncing` says that the last
    /// writes of the ended program are not durable yet.
    pub fn run_status(&self, is_syncing: bool) -> RunStatus {
        let is_starting = matches!(self.phase, Phase::Pending(_) | Phase::Starting(_));
        let state = match self.state() {
            State::Running | State::Stopping => RunState::Running,
            State::Paused => RunState::Paused,
            State::Restarting => RunState::Restarting,
            State::Created => RunState::Created,
            _ if is_starting && self.finished.is_some() => RunState::Restarting,
            _ if is_starting => RunState::Created,
            // A client that waits for the exit expects that the container's files are then safely stored.
            State::Exited | State::Failed if is_syncing && !self.has_failed_to_start() => {
                RunState::Running
            }
            _ => RunState::Exited,
        };

        RunStatus {
            state,
            run: self.run.number,
            starts: self.run.starts,
            exit_code: self.exit_code().map(i32::from),
            is_oom_killed: self.run.is_oom_killed,
            restarts: self.run.restarts,
            ..RunStatus::default()
        }
    }
}
