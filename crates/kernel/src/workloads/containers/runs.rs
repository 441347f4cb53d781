//! Saves the states of node-bound containers across reboots.
//!
//! The configuration says only whether the operator wants a bound service to run. Whether and why its container has
//! ended is this node's own state, which is saved here.

use super::{Container, ContainerTable};
use alloc::string::String;
use rayos_base::sort::IndirectSort;
use rayos_planner::state::Binding;
use rayos_reconciler::{Assignment, State};
use rayos_service_spec::lifecycle::RestartPolicy;

/// The maximum total size of the saved exit reasons of all containers. It is small because the reasons are saved in the
/// same disk space as the configuration.
const SAVED_REASONS_BYTES: usize = 1024;

/// A container's name, state and exit reason.
pub(super) type SavedRun = [String; 3];

impl ContainerTable {
    /// Returns the name, state and exit reason of each container of a bound service. Containers that are waiting to
    /// start or are being replaced are left out. Without a saved state, they start normally after a reboot.
    pub(super) fn saved_runs(&self) -> impl Iterator<Item = SavedRun> {
        let mut room = SAVED_REASONS_BYTES;
        let is_settled = |it: &&Container| {
            let lifecycle = &it.lifecycle;
            let is_retiring = lifecycle.assignment() == Assignment::Retiring;
            !lifecycle.is_blocked() && !lifecycle.is_pending() && !is_retiring
        };
        let settled = self.replicas(Binding::Node).filter(is_settled);
        settled.map(move |it| {
            let (state, mut reason) = if it.is_alive() {
                (State::Running, String::new())
            } else {
                (it.state(), it.lifecycle.reason().into())
            };
            if reason.len() > room {
                reason.clear();
            }
            room -= reason.len();
            [
                it.settings.name.as_str().into(),
                state.name().into(),
                reason,
            ]
        })
    }

    /// Restores the containers' order and states after a boot. A container that was running starts again, unless its
    /// restart policy is `never`.
    pub(super) fn restore_runs(&mut self, runs: &[SavedRun]) {
        for [name, state, reason] in runs {
            let Some(container) = self.find(name).ok().filter(|it| it.program.is_none()) else {
                continue;
            };
            let (state, reason) = match State::parse(state) {
                Some(state) if !state.is_alive() => (state, reason.as_str()),
                _ if container.lifecycle.assignment() == Assignment::Disabled => {
                    (State::Stopped, "stopped")
                }
                _ if container.settings.spec.lifecycle.restart != RestartPolicy::Never => continue,
                _ => (State::Stopped, "the node was restarted"),
            };
            container.lifecycle.restore_exit(state, reason);
        }
        self.all.sort_indirect_by_key(|container| {
            let name = container.settings.name.as_str();
            let position = runs.iter().position(|[saved, ..]| saved == name);
            position.unwrap_or(runs.len())
        });
    }
}
