//! How far this node is in a power-off of the cluster.
//!
//! `nodes::power_off` goes through the stages. The scheduler enters the first one itself, when it reads the request,
//! because from then on the reports of the other nodes are incomplete, and no plan may be made from them.

use super::Lookup;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use rayos_base::time::Instant;
use rayos_planner::state::{Binding, NodeReport, ReplicaStatus};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) enum PowerStage {
    #[default]
    On,
    /// The node follows a request that arrives before this time.
    Expected(Instant),
    StoppingContainers,
    /// The node stops its other workloads, as for `poweroff`.
    ShuttingDown,
    WaitingForOthers,
    Off,
}

impl PowerStage {
    pub(crate) fn has_begun(self) -> bool {
        self >= Self::StoppingContainers
    }

    /// Makes a report list only what has yet to stop. The planner must not learn how the containers have ended, or it
    /// would not start them again.
    pub(super) fn amend(self, report: &mut NodeReport, cx: &KernelContext) {
        if !self.has_begun() {
            return;
        }
        report.runs.clear();
        report.is_ready_for_power_off = self >= Self::WaitingForOthers;
        if self > Self::StoppingContainers {
            report.replicas.clear();
            return;
        }

        for container in cx.get::<Containers>().table.replicas(Binding::Cluster) {
            let Some(replica) = &container.settings.replica else {
                continue;
            };
            if container.is_syncing() {
                report.replicas.insert(replica.id, ReplicaStatus::Starting);
            } else if !container.is_alive() {
                report.replicas.remove(&replica.id);
            }
        }
        // A replica that waits for its image has no container, and nothing to stop.
        report
            .replicas
            .retain(|_, status| *status != ReplicaStatus::Pulling);
    }
}
