//! Restarts a container that attacks other hosts, if the owner allows that.
//!
//! The restart ends the processes that an intruder has started. It needs both `threat mode respond` and the automatic
//! strategy that restarts containers.

use super::{RecoveryDecision, actions};
use crate::cmdline::foresight::RecoveryStrategy::RestartContainer;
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

        let containers = &cx.get::<Containers>().table;
        let mut attackers = cx.get::<ThreatMonitor>().attacking_containers(now);
        let target = attackers.find(|&name| {
            containers.may_restart_preventively(now, name)
                && recovery.has_cooled_down(now, RestartContainer, name)
                && actions::check_preconditions(RestartContainer, name, cx).is_ok()
        })?;

        recovery.begin(now, RestartContainer, target.clone(), None);
        recovery.history.back_mut()?.is_for_threat = true;
        Some(RecoveryDecision::Act(RestartContainer, target.clone()))
    }
}
