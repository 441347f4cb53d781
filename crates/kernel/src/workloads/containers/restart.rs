//! Restarts a container in good order, before it runs out of memory.
//!
//! The container gets its stop signal and its grace period, and then starts again as after a crash: on the same node,
//! in the same run, and with the same volumes. The desired state does not change, so the restart needs no quorum,
//! cannot leave a service stopped, and cannot undo a stop that somebody requests meanwhile.

use super::ContainerTable;
use rayos_base::time::Instant;
use rayos_reconciler::{State, StopCause};
use rayos_service_spec::lifecycle::RestartPolicy;

impl ContainerTable {
    /// Checks that recovery may restart this container without being asked.
    pub fn may_restart_preventively(&self, now: Instant, name: &str) -> bool {
        self.get(name).is_some_and(|it| {
            // A Compose service without a policy counts too: it is also started again when its node is drained.
            let may_restart = it.settings.spec.lifecycle.restart != RestartPolicy::Never;
            may_restart && it.lifecycle.allows_prevention(now)
        })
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
        if container.lifecycle.is_leaving() {
            return Err("the container is being stopped");
        }
        Ok(())
    }

    /// Begins to restart a container.
    pub fn restart(&mut self, now: Instant, name: &str) -> Result<(), &'static str> {
        self.check_restart(name)?;
        self.find(name)?.stop_for(now, StopCause::Prevention)
    }
}
