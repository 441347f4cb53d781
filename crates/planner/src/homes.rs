//! Returns a replica, at its next start, to the node that it failed over from.
//!
//! The plan remembers a service's *homes*, the nodes with which the service has lost replicas, and the planner places
//! the service's next replica there. That is the only way back for a replica that cannot migrate; see `rebalance`.

use super::colocation::ColocationGroup;
use super::placement::PlacementRequest;
use super::state::{NodeNumber, Replica, ReplicaPhase, ScheduleState};
use alloc::vec::Vec;

/// Records the homes of the replicas that are about to fail over, and forgets those of deleted services.
pub(crate) fn record_homes(state: &mut ScheduleState) {
    let lost = state.lost_nodes();
    let plan = &mut state.plan;
    for replica in &plan.replicas {
        let is_failing_over = lost.contains(&replica.node)
            && replica.phase == ReplicaPhase::Active
            && replica.migration.is_none();
        if is_failing_over && replica.needs.can_change_node() {
            let homes = plan.homes.entry(replica.service.clone()).or_default();
            homes.push(replica.node);
        }
    }

    plan.homes.retain(|name, homes| {
        let Some(service) = state.desired.services.get(name) else {
            return false;
        };
        // A replica that fails over twice keeps its first home, and a stopped service keeps one.
        homes.truncate(service.replicas.max(1));
        !homes.is_empty()
    });
}

/// Records that the service has got a replica on `node`.
pub(crate) fn on_placed(state: &mut ScheduleState, service: &str, node: NodeNumber) {
    if let Some(homes) = state.plan.homes.get_mut(service)
        && let Some(index) = homes.iter().position(|it| *it == node)
    {
        homes.remove(index);
    }
}

/// Returns the home, its own or its colocation group's, that can take a new replica once the leaving ones have stopped.
pub(crate) fn open_home(
    state: &ScheduleState,
    request: PlacementRequest<'_>,
) -> Option<NodeNumber> {
    let plan = &state.plan;
    // A move loses the files outside of volumes. A container accepts that by its restart policy, and only once it has
    // run, because a client may have copied files into it for its first start.
    let keeps_files = (plan.retained.get(request.service))
        .is_some_and(|it| !it.request.has_restart_policy || it.status.run == 0);
    if plan.homes.is_empty() || keeps_files {
        return None;
    }

    let group = ColocationGroup::of(plan, request.needs);
    let mut homes: Vec<NodeNumber> = Vec::new();
    for (name, nodes) in &plan.homes {
        let rollout = plan.rollouts.get(name);
        if name == request.service || rollout.is_some_and(|it| group.contains(&it.target.needs)) {
            homes.extend(nodes);
        }
    }
    if homes.iter().all(|it| !state.has_current_report(*it)) {
        return None;
    }
    let nodes = request.candidates(state, &Replica::is_leaving);
    let fits = |home: &NodeNumber| {
        let mut all = nodes.iter();
        all.any(|it| it.node == *home && it.rejection.is_none())
    };
    homes.iter().copied().find(fits)
}
