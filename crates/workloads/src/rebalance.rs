//! Returns replicas to the nodes from which they have failed over.
//!
//! A move is a pause or a restart, so nothing moves back by itself. The plan remembers a service's *homes*, the nodes
//! with which the service has lost replicas, and the planner places the service's next replica there.

use super::colocation::ColocationGroup;
use super::placement::PlacementRequest;
use super::state::{NodeNumber, Replica, ReplicaId, ReplicaPhase, ScheduleState};
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;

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
    first_fitting(state, request, &homes, &Replica::is_leaving)
}

fn first_fitting(
    state: &ScheduleState,
    request: PlacementRequest<'_>,
    homes: &[NodeNumber],
    ignored: &dyn Fn(&Replica) -> bool,
) -> Option<NodeNumber> {
    if homes.iter().all(|it| !state.has_current_report(*it)) {
        return None;
    }
    let nodes = request.candidates(state, ignored);
    let fits = |home: &NodeNumber| {
        let mut all = nodes.iter();
        all.any(|it| it.node == *home && it.rejection.is_none())
    };
    homes.iter().copied().find(fits)
}

/// Returns the replicas that must be replaced to fill the homes that have returned, each with its new node.
pub fn moves_home(mut state: ScheduleState) -> SortedMap<ReplicaId, NodeNumber> {
    let mut moves = SortedMap::new();
    for (service, homes) in state.plan.homes.clone() {
        for home in homes {
            // Later moves must see the room that this one takes.
            let ids = replicas_to_move(&state, &service, home, &moves).unwrap_or_default();
            for id in ids {
                assume_moved(&mut state, id, home);
                moves.insert(id, home);
            }
        }
    }
    moves
}

fn assume_moved(state: &mut ScheduleState, id: ReplicaId, node: NodeNumber) -> Option<()> {
    let replica = state.plan.replicas.iter_mut().find(|it| it.id == id)?;
    let from = core::mem::replace(&mut replica.node, node);
    let bytes = state.reports.get_mut(&from)?.memory.needs.remove(&id)?;
    state.reports.get_mut(&node)?.memory.needs.insert(id, bytes);
    Some(())
}

/// Chooses a replica from the node that has the most of the service, together with the replicas that must be beside it.
fn replicas_to_move(
    state: &ScheduleState,
    service: &str,
    home: NodeNumber,
    moved: &SortedMap<ReplicaId, NodeNumber>,
) -> Option<Vec<ReplicaId>> {
    let plan = &state.plan;
    let is_active = |it: &&Replica| it.phase == ReplicaPhase::Active;
    let own = Vec::from_iter(plan.replicas_of(service).filter(is_active));
    let mut counts = SortedMap::<NodeNumber, usize>::new();
    for replica in &own {
        *counts.entry(replica.node).or_default() += 1;
    }
    let away = own
        .iter()
        .filter(|it| it.node != home && !moved.contains_key(&it.id));
    let chosen = *away.max_by_key(|it| counts.get(&it.node))?;

    let group = ColocationGroup::of(plan, &chosen.needs);
    let is_member = |it: &Replica| it.id == chosen.id || group.contains(&it.needs);
    let members = plan.replicas.iter().filter(is_active);
    let members = Vec::from_iter(members.filter(|it| is_member(it)));
    // A group changes its node only if all of it stops at once, and starts again.
    let can_move = |it: &&Replica| {
        let stops_first = it.needs.is_exclusive || members.len() == 1;
        stops_first && it.migration.is_none() && it.needs.can_change_node() && !plan.runs_once(it)
    };
    if !members.iter().all(can_move) {
        return None;
    }

    let request = PlacementRequest::for_replica(chosen);
    first_fitting(state, request, &[home], &is_member)?;
    Some(members.iter().map(|it| it.id).collect())
}
