//! What the node's report, the timeline and `status` say about a container.

use super::container::Container;
use super::fence::KILL_REASON;
use super::probe::ProbeKind;
use super::runtime::Condition;
use crate::cluster::timeline::{EventKind, TimelineEvent};
use crate::subsystem::KernelContext;
use crate::workloads::vm::sandbox::is_damage_message;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt::Arguments;
use rayos_base::time::Instant;
use rayos_planner::run::{Health, RunStatus};
use rayos_planner::state::{ProbeStatus, Readiness, ReplicaCrash, ReplicaStatus};
use rayos_reconciler::{Outcome, State};

/// The maximum number of lines of a failed program's output that a report includes.
pub(super) const OUTPUT_LINES: usize = 4;
const OUTPUT_BYTES: usize = 256;

impl Container {
    pub(crate) fn run_status(&self, cx: &KernelContext) -> RunStatus {
        let lifecycle = &self.lifecycle;
        let unix_ns = |at: Instant| cx.clock.at(at).map(|it| it.as_nanos());
        let mut status = lifecycle.run_status(self.is_syncing());
        status.started_unix_ns = unix_ns(lifecycle.started()).filter(|_| lifecycle.has_run());
        status.finished_unix_ns = lifecycle.finished().and_then(unix_ns);

        let reason = lifecycle.reason();
        let has_met_damage =
            lifecycle.has_failed() && lifecycle.finished().is_some() && is_damage_message(&reason);
        if lifecycle.has_failed_to_start() || has_met_damage {
            status.error = reason.into();
        }

        let mut probes = self.probes.0.iter();
        if let Some(probe) = probes.find(|it| it.settings.kind == ProbeKind::Health) {
            status.health = Health::parse(probe.state_name());
            status.failing_streak = probe.health.failures.min(probe.settings.failure_threshold);
        }
        status
    }

    pub(crate) fn replica_status(&self, now: Instant) -> ReplicaStatus {
        let lifecycle = &self.lifecycle;
        let reason = lifecycle.reason();
        let is_retrying_startup = self.settings.spec.project.is_some()
            && lifecycle.is_retrying(self.features().startup_retries_max);
        // The node has stopped the container in order to restart it, which is no crash.
        let is_recycled = matches!(
            lifecycle.outcome(),
            Some(Outcome::Stopped | Outcome::Recycled)
        );

        match self.state() {
            _ if lifecycle.is_pending() && reason.is_empty() => ReplicaStatus::Starting,
            _ if lifecycle.is_blocked() => ReplicaStatus::Blocked(reason.into()),
            _ if lifecycle.is_pending() || is_retrying_startup => {
                ReplicaStatus::Unready(reason.into())
            }
            State::Running => self.running_status(now),
            State::Paused => ReplicaStatus::Blocked("paused".into()),
            State::Exited if self.is_syncing() => ReplicaStatus::Starting,
            State::Exited => ReplicaStatus::Completed,
            State::Stopped if self.settings.is_scheduled() => ReplicaStatus::Starting,
            State::Restarting if is_recycled => ReplicaStatus::Starting,
            State::Restarting | State::Failed | State::Stopped => {
                ReplicaStatus::Failed(ReplicaCrash {
                    is_clean_exit: lifecycle.outcome() == Some(Outcome::Exited),
                    ..self.crash(&reason)
                })
            }
            State::Created | State::Starting | State::Stopping => ReplicaStatus::Starting,
        }
    }

    fn running_status(&self, now: Instant) -> ReplicaStatus {
        let uptime = self.lifecycle.uptime(now);
        match self.runtime_status().condition {
            Condition::Up { after } if uptime >= after => {}
            Condition::Up { .. } | Condition::Initializing => return ReplicaStatus::Starting,
            Condition::Paused => return ReplicaStatus::Blocked("paused".into()),
            Condition::Silent => {
                return ReplicaStatus::Unready("its virtual machine does not answer".into());
            }
        }

        let probes = &self.probes;
        let readiness = if !probes.is_ready() {
            Readiness::Unready
        } else if probes.is_healthy() {
            return ReplicaStatus::Ready;
        } else if self.has_own_health_check() {
            Readiness::Accepting
        } else {
            Readiness::Ready
        };

        let mut errors = probes.0.iter().map(|it| &it.error);
        let error = errors.find(|it| !it.is_empty());
        let failure = error.filter(|_| uptime >= probes.grace_period());
        ReplicaStatus::Probing(ProbeStatus {
            readiness,
            error: error.cloned().unwrap_or_default(),
            failure: failure.map(|it| self.crash(&format!("its probe fails: {it}"))),
        })
    }

    fn crash(&self, reason: &str) -> ReplicaCrash {
        let mut output = String::new();
        self.stdout
            .visit_lines(OUTPUT_LINES, |line| output.extend([line, "\n"]));
        output.truncate(output.floor_char_boundary(OUTPUT_BYTES));
        ReplicaCrash {
            reason: reason.into(),
            output,
            is_clean_exit: false,
        }
    }

    /// Returns the event with which the timeline records the container's exit. There is an event only if the program
    /// has failed, was killed, or will be restarted.
    pub(super) fn exit_event(&self, node: u8) -> Option<TimelineEvent> {
        let settings = &self.settings;
        let name = &settings.name;
        let exit = self.lifecycle.last_exit()?;
        let why = &exit.reason;
        let restarts = self.state() == State::Restarting;
        let (kind, mut text) = match exit.outcome {
            _ if settings.parent.is_some() || settings.is_job => return None,
            Outcome::Killed => (
                EventKind::Killed,
                format!("killed {name} on node {node} {KILL_REASON}"),
            ),
            Outcome::Failed | Outcome::FailedToStart => (
                EventKind::Failed,
                format!("{name} failed on node {node}: {why}"),
            ),
            _ if restarts => (
                EventKind::Restarted,
                format!("{name} ended on node {node}: {why}"),
            ),
            _ => return None,
        };

        if self.lifecycle.is_oom_killed() {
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

    pub(super) fn visit_warnings(&self, visit: &mut dyn FnMut(&str, Arguments<'_>)) {
        let name = &self.settings.name;
        let is_over =
            self.state() == State::Stopped || (self.settings.is_retained && !self.is_alive());
        if self.lifecycle.is_oom_killed() && !is_over {
            let (cause, remedy) = match self.settings.spec.resources.memory_bytes {
                Some(_) => ("has reached its memory limit", "raise"),
                None => ("could not get more memory", "reserve some with"),
            };
            visit(
                "containers",
                format_args!(
                    "{name} {cause}, and a process was killed; {remedy} mem_limit or --memory"
                ),
            );
        }

        if self.state() != State::Running {
            return;
        }

        let status = self.runtime_status();
        if status.faults.has_lost_lease {
            visit(
                "containers",
                format_args!(
                    "no DHCP server renews the address of {name}; fix it with the label rayos.lan-ip"
                ),
            );
        }
        if status.faults.has_silent_share {
            visit(
                "project shared list",
                format_args!("a file server of {name} does not answer"),
            );
        }
        if status.condition == Condition::Silent {
            visit(
                "vm list",
                format_args!("the virtual machine of {name} does not answer"),
            );
        } else if let Some(probe) = self.probes.0.iter().find(|it| it.is_unhealthy()) {
            visit(
                "containers health",
                format_args!("{name} is unhealthy: {}", probe.error),
            );
        }
    }
}
