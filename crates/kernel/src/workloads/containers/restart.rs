//! Restarts a container in good order, before it runs out of memory.
//!
//! The container gets its stop signal and its grace period, and then starts again as after a crash: on the same node,
//! in the same run, and with the same volumes. The desired state does not change, so the restart needs no quorum,
//! cannot leave a service stopped, and cannot undo a stop that somebody requests meanwhile.

use super::ContainerTable;
use super::container::{Container, State};
use rayos_base::time::{Duration, Instant};
use rayos_service::lifecycle::RestartPolicy;

/// How often a container is restarted on a mere prediction. A program that only grows to a plateau near its limit would
/// otherwise be restarted on its way there, for ever.
const UNPROVEN_RESTARTS_MAX: u32 = 3;
/// A restart after this much uptime begins the count anew.
const COUNT_RESET: Duration = Duration::from_secs(24 * 3600);
/// The time for the connections of the ended program to be closed.
const DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct PreventiveRestarts {
    /// Whether the container is stopping in order to start again.
    pub is_underway: bool,
    count: u32,
    /// Whether the container has crashed after `UNPROVEN_RESTARTS_MAX` restarts, so that the predictions were right.
    is_leak_proven: bool,
}

impl Container {
    /// Whether recovery may restart the container without being asked.
    pub(super) fn may_restart_preventively(&self, now: Instant) -> bool {
        let is_allowed = self.preventive.count < UNPROVEN_RESTARTS_MAX
            || self.preventive.is_leak_proven
            || self.is_oom_killed
            || self.uptime(now) >= COUNT_RESET;
        // A Compose service without a policy counts too: it is also started again when its node is drained.
        is_allowed && self.settings.spec.lifecycle.restart != RestartPolicy::Never
    }

    /// Runs after the end of the program, when the restart policy has been applied.
    pub(super) fn continue_preventive_restart(&mut self, now: Instant) {
        let has_crashed = self.ended_as == Some(State::Failed) && !self.history.has_failed_to_start;
        if has_crashed && self.preventive.count >= UNPROVEN_RESTARTS_MAX {
            self.preventive.is_leak_proven = true;
        }

        if core::mem::take(&mut self.preventive.is_underway) {
            self.state = State::Restarting;
            self.due = Some(now + DELAY);
            // This restart must not use up one of the retries of `on-failure:N`.
            self.restarts_at_start += 1;
        }
    }
}

impl ContainerTable {
    /// Checks that recovery may restart this container without being asked.
    pub fn may_restart_preventively(&self, now: Instant, name: &str) -> bool {
        self.get(name)
            .is_some_and(|it| it.may_restart_preventively(now))
    }

    /// Checks that `restart` can restart this container now.
    pub fn check_restart(&self, name: &str) -> Result<(), &'static str> {
        let container = self
            .get(name)
            .filter(|it| it.is_serving() && it.settings.parent.is_none());
        let container = container.ok_or("name a running container; see containers list")?;
        if container.shown_state() == State::Paused {
            return Err("the container is paused");
        }
        if container.state != State::Running
            || container.is_retiring
            || container.draining_since.is_some()
        {
            return Err("the container is being stopped");
        }
        Ok(())
    }

    /// Begins to restart a container.
    pub fn restart(&mut self, now: Instant, name: &str) -> Result<(), &'static str> {
        self.check_restart(name)?;
        let container = self.find(name)?;
        if container.uptime(now) >= COUNT_RESET {
            container.preventive.count = 0;
        }

        container.stop(now)?;
        container.preventive.count += 1;
        container.preventive.is_underway = true;
        // A WebAssembly program has ended already, unless a core was running it.
        if !container.state.is_alive() {
            container.continue_preventive_restart(now);
        }
        Ok(())
    }
}
