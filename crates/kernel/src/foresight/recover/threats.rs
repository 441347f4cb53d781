//! Restarts a container that attacks other hosts, if the owner allows that.
//!
//! The restart ends the processes that an intruder has started. It needs both `threat mode respond` and the automatic
//! strategy that restarts containers.

use super::{RecoveryDecision, actions};
use crate::config::foresight::RecoveryStrategy::RestartContainer;
use crate::foresight::{Foresight, Lookup};
use crate::subsystem::KernelContext;
use crate::threats::ThreatMonitor;
use crate::workloads::containers::Containers;

impl Foresight {
    pub(super) fn respond_to_threat(&mut self, cx: &KernelContext) -> Option<RecoveryDecision> {
        let now = cx.now();
        let recovery = &mut self.recovery;
        if recovery.is_busy() || !recovery.automatic.contains(RestartContainer) {
            return None;
        }

        let target = cx.get::<ThreatMonitor>().attacking_container(now)?;
        let containers = &cx.get::<Containers>().table;
        let may_restart = containers.may_restart_preventively(now, target)
            && recovery.has_cooled_down(now, RestartContainer, target)
            && actions::check_preconditions(RestartContainer, target, cx).is_ok();
        if !may_restart {
            return None;
        }

        recovery.begin(now, RestartContainer, target.clone(), None);
        recovery.history.back_mut()?.is_for_threat = true;
        Some(RecoveryDecision::Act(RestartContainer, target.clone()))
    }
}
