//! How a container runs or has ended, and what is asked of a retained one.

use alloc::format;
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// The exit code of a program that was lost with its node.
pub(crate) const EXIT_LOST: i32 = 255;
const LOST: &str = "has failed or restarted";

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    pub enum RunState {
        /// Its program has yet to start for the first time.
        #[default]
        Created => "created",
        Running => "running",
        Paused => "paused",
        /// Its program has ended, and will start again.
        Restarting => "restarting",
        Exited => "exited",
    }
}

impl RunState {
    pub const fn has_process(self) -> bool {
        matches!(self, Self::Running | Self::Paused)
    }

    pub const fn is_alive(self) -> bool {
        !matches!(self, Self::Created | Self::Exited)
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
    pub enum Health {
        Starting => "starting",
        Healthy => "healthy",
        Unhealthy => "unhealthy",
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RunStatus {
    pub state: RunState,
    /// How often the planner has let a retained replica run.
    pub run: u32,
    /// How often its program has started. A reader that misses a state still sees this grow.
    pub starts: u32,
    /// That of its last exit, even if it runs again.
    pub exit_code: Option<i32>,
    /// Why it could not start, or was lost.
    pub error: String,
    pub is_oom_killed: bool,
    pub started_unix_ns: Option<u64>,
    pub finished_unix_ns: Option<u64>,
    /// How often it has started again since a client started it, by its policy or after the failure of a node.
    pub restarts: u32,
    /// `None` without a health check.
    pub health: Option<Health>,
    /// Failed health checks in a row. The count stops when it is unhealthy.
    pub failing_streak: u32,
}

impl RunStatus {
    pub fn become_lost(&mut self, node: u8) {
        self.state = RunState::Exited;
        self.exit_code = Some(EXIT_LOST);
        self.error = format!("node {node} {LOST}");
    }

    pub fn is_lost(&self) -> bool {
        self.exit_code == Some(EXIT_LOST) && self.error.ends_with(LOST)
    }

    /// Takes a node's report, which knows nothing of earlier runs and boots.
    pub(crate) fn merge(&mut self, reported: &Self) {
        let old = core::mem::replace(self, reported.clone());
        if self.state == RunState::Created && old.state != RunState::Created {
            self.state = RunState::Restarting;
        }
        self.starts = self.starts.max(old.starts);
        // Adjustments of the node's clock must not change the plan.
        if self.starts == old.starts {
            self.started_unix_ns = old.started_unix_ns;
        }
        if self.exits() > old.exits() {
            self.exit_code.get_or_insert(EXIT_LOST);
        } else {
            self.exit_code = self.exit_code.or(old.exit_code);
            self.finished_unix_ns = old.finished_unix_ns;
        }
    }

    /// How often its program has ended.
    pub const fn exits(&self) -> u32 {
        if self.state.has_process() {
            self.starts.saturating_sub(1)
        } else {
            self.starts
        }
    }
}

/// Overrides `--stop-signal` and `--stop-timeout` for one stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StopOptions {
    pub signal: Option<u8>,
    pub seconds: Option<u32>,
}

impl StopOptions {
    pub const KILL: Self = Self {
        signal: Some(9),
        seconds: Some(0),
    };
}

/// What the configuration asks of a retained service.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RunRequest {
    /// Tells it from an earlier service of the same name.
    pub container: u64,
    /// Each higher number starts it once.
    pub number: u32,
    /// Whether a run goes on after its node has failed, rebooted or been drained.
    pub has_restart_policy: bool,
    /// Whether the policy also restarts a program that has failed by itself.
    pub restarts_after_crash: bool,
    pub stop: StopOptions,
}
