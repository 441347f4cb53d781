//! Collects the statuses of this node's containers for the other nodes.
//!
//! Each node publishes the statuses in its report in the replicated store.

use super::Lookup;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use alloc::string::{String, ToString};
use rayos_base::sorted::SortedMap;
use rayos_planner::run::RunStatus;
use rayos_planner::state::{Binding, Plan, ReplicaId};

pub(super) fn bound_runs(cx: &KernelContext) -> SortedMap<String, RunStatus> {
    // Round the times to seconds. A node writes a new report whenever a status changes, and the exact times change with
    // each adjustment of the clock.
    let whole_seconds = |ns: u64| ns - ns % 1_000_000_000;
    let mut runs = SortedMap::new();
    for container in cx.get::<Containers>().table.replicas(Binding::Node) {
        let mut status = container.run_status(cx);
        status.started_unix_ns = status.started_unix_ns.map(whole_seconds);
        status.finished_unix_ns = status.finished_unix_ns.map(whole_seconds);
        runs.insert(container.settings.name.to_string(), status);
    }
    runs
}

/// Returns the statuses of the replicas that the leader has placed on this node. Stopped Docker containers are left
/// out, because the leader's plan already records their last statuses.
pub(super) fn replica_runs(plan: &Plan, cx: &KernelContext) -> SortedMap<ReplicaId, RunStatus> {
    let mut runs = SortedMap::new();
    for container in cx.get::<Containers>().table.replicas(Binding::Cluster) {
        if let Some(replica) = &container.settings.replica
            && !container.is_placeholder()
            && plan.replicas.iter().any(|it| it.id == replica.id)
        {
            runs.insert(replica.id, container.run_status(cx));
        }
    }
    runs
}
