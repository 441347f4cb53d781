//! The runs of a container, as the scheduler requests and observes them.
//!
//! A *run* lasts from a request to start a container until the container has ended for good. Restarts by the restart
//! policy belong to the same run.

use super::container::{Container, State};
use super::pause::KILL_REASON;
use super::probe::ProbeKind;
use crate::cluster::timeline::{EventKind, TimelineEvent};
use crate::subsystem::KernelContext;
use crate::workloads::vm::sandbox::is_damage_message;
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::time::Instant;
use rayos_workloads::run::{Health, RunState, RunStatus, StopOptions};

#[derive(Default)]
pub struct RunHistory {
    /// For a container that a Docker client has created, the number of the latest run that this node has begun. The
    /// number increases with each request to start the container.
    pub run: u32,
    /// Whether the container runs a cron job. Its exits get no event in the timeline, because `cron` records the
    /// result.
    pub is_job: bool,
    /// Whether no Docker client waits for a start, because the program has started in this run, or a restore has begun
    /// the run. Any further start is an automatic one, for example after a node failure.
    pub is_resumable: bool,
    /// When the container began to wait for the services that must be up before it starts.
    pub waiting_since: Option<Instant>,
    pub(super) starts: u32,
    /// When the program last ended in this run.
    pub(super) finished: Option<Instant>,
    pub(super) has_failed_to_start: bool,
    /// The signal and the timeout of the last stop request in this run.
    stop: Option<StopOptions>,
}

impl Container {
    /// Whether the container has ended, has finished syncing its disks, and is not about to start.
    pub(crate) fn is_at_rest(&self) -> bool {
        !self.state.is_alive() && !self.is_pending && !self.is_syncing()
    }

    /// Begins a run. `is_restart` says that the cluster brings the container back, for example after a node failure.
    pub(crate) fn begin_run(&mut self, planned: &RunStatus, is_restart: bool) {
        self.history = RunHistory {
            run: planned.run,
            starts: planned.starts,
            ..RunHistory::default()
        };
        // A container that a restore has created has never started, although the cluster starts it.
        self.restarts = if is_restart && planned.starts > 0 {
            planned.restarts.saturating_add(1)
        } else {
            0
        };
        self.exit_code = None;
        self.is_pending = true;
    }

    /// Stops the container. Repeating the call with the same options does not send the signal again.
    pub(crate) fn end_run(&mut self, now: Instant, options: StopOptions) {
        let is_repeated = self.history.stop.replace(options) == Some(options);
        if is_repeated && self.state == State::Stopping && !self.is_pending {
            return;
        }
        // Ignore the error, because the container may have ended already.
        let _ = self.stop_with(now, options);
    }

    /// Ends the run before the program executes another instruction.
    pub(crate) fn kill_run(&mut self, now: Instant) {
        if self.state.is_alive() || self.is_fenced() {
            self.kill(now);
            self.end_run(now, StopOptions::KILL);
        }
    }

    pub(crate) fn run_status(&self, cx: &KernelContext) -> RunStatus {
        let history = &self.history;
        let unix_ns = |at: Instant| cx.clock.at(at).map(|it| it.as_nanos());
        let mut status = RunStatus {
            state: self.run_state(),
            run: history.run,
            starts: history.starts,
            exit_code: self.exit_code.map(i32::from),
            is_oom_killed: self.is_oom_killed,
            started_unix_ns: unix_ns(self.started).filter(|_| self.has_run),
            finished_unix_ns: history.finished.and_then(unix_ns),
            restarts: self.restarts,
            ..RunStatus::default()
        };
        let is_down = matches!(self.state, State::Failed | State::Restarting);
        let has_met_damage =
            is_down && history.finished.is_some() && is_damage_message(&self.exit_reason);
        if history.has_failed_to_start || has_met_damage {
            status.error = self.exit_reason.to_string();
        }
        let mut probes = self.probes.0.iter();
        if let Some(probe) = probes.find(|it| it.settings.kind == ProbeKind::Health) {
            status.health = Health::parse(probe.state_name());
            status.failing_streak = probe.health.failures.min(probe.settings.failure_threshold);
        }
        status
    }

    /// Returns the event with which the timeline, the cluster's history of events, records the container's exit. There
    /// is an event only if the program has failed, was killed, or will be restarted.
    pub(super) fn exit_event(&self, node: u8) -> Option<TimelineEvent> {
        let settings = &self.settings;
        let name = &settings.name;
        let why = &self.exit_reason;
        let restarts = self.state == State::Restarting;
        let (kind, mut text) = match self.ended_as? {
            _ if settings.parent.is_some() || self.history.is_job => return None,
            _ if self.was_killed => (
                EventKind::Killed,
                format!("killed {name} on node {node} {KILL_REASON}"),
            ),
            State::Failed => (
                EventKind::Failed,
                format!("{name} failed on node {node}: {why}"),
            ),
            _ if restarts => (
                EventKind::Restarted,
                format!("{name} ended on node {node}: {why}"),
            ),
            _ => return None,
        };
        if self.is_oom_killed {
            text += "; it has run out of memory";
        }
        if restarts {
            text += "; it restarts";
        }
        Some(self.timeline_event(kind, text))
    }

    pub(super) fn timeline_event(&self, kind: EventKind, text: String) -> TimelineEvent {
        let mut event = TimelineEvent::new(kind, self.settings.service().as_str(), text);
        event.project = self.settings.project().map(ToString::to_string);
        event
    }

    fn run_state(&self) -> RunState {
        let is_starting = self.is_pending || self.state == State::Starting;
        match self.state {
            State::Running | State::Stopping => RunState::Running,
            State::Paused => RunState::Paused,
            State::Restarting => RunState::Restarting,
            State::Created => RunState::Created,
            _ if is_starting && self.history.finished.is_some() => RunState::Restarting,
            _ if is_starting => RunState::Created,
            // Report the container as running until its writes are on disk. A client that waits for the exit expects
            // that the files which the container has written are then safely stored.
            State::Exited | State::Failed
                if self.is_syncing() && !self.history.has_failed_to_start =>
            {
                RunState::Running
            }
            _ => RunState::Exited,
        }
    }
}
