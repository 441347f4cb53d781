//! Computes the next plan: one step towards the desired state.
//!
//! The planner is stateless and has no clock, so any node can take over at any time, and repeating a step is harmless.
//! Invariants: a replica leaves the plan only when it cannot be running, or its node is gone; an exclusive service gets
//! no new replica while the plan has the desired number; an update stops a ready replica only when its replacement is
//! ready, unless both do not fit.

use super::REPLICAS_MAX;
use super::colocation::ColocationGroup;
use super::dependency::awaited_job;
use super::memory::{self, SandboxNeed};
use super::placement::PlacementRequest;
use super::state::{
    DesiredState, MigrationOutcome, MigrationResult, NodeNumber, PastMigration, Plan,
    PlannedMigration, RejectedRevision, Replica, ReplicaId, ReplicaPhase, Rollout, ScheduleState,
    ServiceTemplate, port_of,
};
use super::{homes, retained};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::{SortedMap, SortedSet};

const HISTORY_MAX: usize = 16;
/// If a replica must leave its node, it is replaced after this many failed migrations.
const TRIES_MAX: u8 = 2;
const SHARES_SANDBOX: &str = "it shares a machine with a container that cannot migrate";

/// Computes the next plan, or returns `None` if the current plan needs no change.
pub fn next_plan(state: &ScheduleState) -> Option<Plan> {
    let mut planner = Planner {
        state: state.clone(),
        nominated: SortedMap::new(),
    };

    retained::follow_reports(&mut planner.state);
    planner.record_completions();
    homes::record_homes(&mut planner.state);
    planner.forget_stopped();
    planner.end_migrations();
    planner.choose_versions();
    retained::follow_requests(&mut planner.state);
    for id in stray_replicas(&planner.state) {
        planner.stop(id);
    }

    for name in placement_order(&planner.state) {
        let name = name.as_str();
        let wanted = planner.state.desired.services[name].replicas;
        let template = planner.state.plan.rollouts[name].target.clone();
        planner.begin_migrations(name);
        planner.shrink(name, wanted);
        planner.grow(name, wanted, &template);
    }
    memory::record_needs(&mut planner.state);

    let mut plan = planner.state.plan;
    if plan == state.plan {
        return None;
    }
    plan.number += 1;
    Some(plan)
}

/// Within a priority, large services come first, so that small ones can fill the gaps.
fn placement_order(state: &ScheduleState) -> Vec<String> {
    let mut services = Vec::new();
    for (name, Rollout { target, .. }) in &state.plan.rollouts {
        let sandbox = SandboxNeed::new(state, PlacementRequest::for_template(name, target));
        let priority = Reverse(target.needs.priority);
        let reserved_bytes = Reverse(target.needs.resources.memory_bytes);
        services.push(((priority, sandbox.order(), reserved_bytes), name));
    }
    services.sort_indirect_by_key(|(order, _)| *order);
    services.into_iter().map(|(_, name)| name.clone()).collect()
}

/// Computes the plan for the services that are bound to `node`. There is nothing to choose, so it takes one step.
pub fn bound_plan(node: NodeNumber, desired: &DesiredState) -> Plan {
    let mut plan = Plan::default();
    for (name, service) in &desired.services {
        let replica = plan.add_replica(None, name, &service.template, node);
        if service.replicas == 0 {
            replica.phase = ReplicaPhase::Leaving(0);
        }
        plan.rollouts.entry(name.clone()).or_default().target = service.template.clone();
    }
    plan
}

impl Plan {
    pub(crate) fn next_id(&mut self) -> ReplicaId {
        let running = self.replicas.iter().map(|it| it.id);
        let taken = running.chain(self.retained.values().map(|it| it.id));
        self.last_id += 1;
        while taken.clone().any(|it| port_of(it) == port_of(self.last_id)) {
            self.last_id += 1;
        }
        self.last_id
    }

    /// Without `id`, the replica gets a new one.
    fn add_replica(
        &mut self,
        id: Option<ReplicaId>,
        service: &str,
        template: &ServiceTemplate,
        node: NodeNumber,
    ) -> &mut Replica {
        let id = id.unwrap_or_else(|| self.next_id());
        self.replicas.push_mut(Replica {
            id,
            service: service.into(),
            revision: template.revision,
            node,
            needs: template.needs.clone(),
            ..Replica::default()
        })
    }
}

/// Returns the replicas that migrate as one with `replica`, including that replica. Linux containers that share volumes
/// run in one sandbox, even if only a stopped service connects them.
fn migration_group<'a>(state: &'a ScheduleState, replica: &'a Replica) -> Vec<&'a Replica> {
    if !replica.needs.features().has_sandbox {
        return Vec::from([replica]);
    }
    let group = ColocationGroup::with_dormant(&state.plan, &[&replica.needs]);
    let neighbours = state.plan.replicas_on(replica.node);
    neighbours
        .filter(|it| it.id == replica.id || group.contains(&it.needs))
        .collect()
}

/// Returns the reason, if any, why a replica cannot migrate to any node.
pub fn migration_blocker(state: &ScheduleState, replica: &Replica) -> Option<&'static str> {
    if let Some(why) = own_blocker(state, replica) {
        return Some(why);
    }
    let mut others = migration_group(state, replica);
    others.retain(|it| it.id != replica.id);
    let is_blocked = |it: &&Replica| it.migration.is_some() || own_blocker(state, it).is_some();
    if others.iter().any(is_blocked) {
        return Some(SHARES_SANDBOX);
    }
    None
}

/// Like `migration_blocker`, but ignores the replicas that share a sandbox with `replica`.
pub(crate) fn own_blocker(state: &ScheduleState, replica: &Replica) -> Option<&'static str> {
    let has_sandbox = replica.needs.features().has_sandbox;
    let report = state.reports.get(&replica.node);
    let rollout = state.plan.rollouts.get(&replica.service);
    let reason = if replica.needs.node.is_some() {
        "--node pins it to its node"
    } else if !has_sandbox && state.plan.retained_of(replica).is_some() {
        "it is retained"
    } else if state.desired.jobs.contains(&replica.service) {
        "it is a job"
    } else if replica.needs.pod.is_some() {
        "it is part of a pod"
    } else if rollout.is_some_and(|it| it.target.spec.network.lan.is_some()) {
        "it has an address on the LAN"
    } else if rollout.is_none_or(|it| it.target.revision != replica.revision)
        || state.desired.moves.contains_key(&replica.id)
    {
        "it is being replaced"
    } else if !state.is_ready(replica) {
        "it is not ready"
    } else if replica.needs.is_machine()
        || report.is_some_and(|it| it.savable.contains(&replica.id))
    {
        return None;
    } else if has_sandbox {
        "it has --network"
    } else {
        "it has --volume or --network, or its program cannot be saved; see cargo xtask migratable"
    };
    Some(reason)
}

/// Returns the Linux services that a drain restarts although they run well, each with the reason.
pub fn restarted_by_drain(state: &ScheduleState) -> SortedMap<&str, &'static str> {
    let mut services = SortedMap::new();
    if state.reports.len() < 2 {
        return services;
    }

    for replica in &state.plan.replicas {
        let is_job = state.desired.jobs.contains(&replica.service);
        let is_moved = replica.needs.can_change_node() && !is_job;
        let is_settled =
            state.is_ready(replica) && state.is_current(replica) && replica.migration.is_none();
        if replica.needs.features().has_sandbox
            && is_moved
            && is_settled
            && let Some(why) = own_blocker(state, replica)
        {
            // The search is costly, and one for each sandbox is enough.
            if !services.contains_key(replica.service.as_str()) {
                let group = migration_group(state, replica);
                services.extend(group.iter().map(|it| (it.service.as_str(), SHARES_SANDBOX)));
            }
            services.insert(replica.service.as_str(), why);
        }
    }
    services
}

/// Whether the replica's address can follow it to the node `to`. That of a Linux container is routed to any node.
fn is_routable(state: &ScheduleState, replica: &Replica, to: NodeNumber) -> bool {
    replica.needs.features().is_routed || state.migration_address(replica.node, to).is_some()
}

/// Returns the reason, if any, why a replica that must leave its node is replaced instead of migrated.
pub fn evacuation_blocker(state: &ScheduleState, replica: &Replica) -> Option<&'static str> {
    if let Some(why) = migration_blocker(state, replica) {
        return Some(why);
    }
    let features = replica.needs.features();
    if features.is_routed {
        return None;
    }
    // Such a replica finishes its requests while its successor takes the new ones.
    let can_drain = features.shows_clients && !replica.needs.is_exclusive;
    if can_drain && state.cluster_address(replica.node).is_none() {
        return Some("a migration would reset its connections; see cluster address add");
    }
    None
}

/// The migration's result; `None` while either node may still receive or hand over the container.
fn resolution(
    state: &ScheduleState,
    from: NodeNumber,
    migration: PlannedMigration,
) -> Option<MigrationResult> {
    let source = state.migration_outcome(from, migration);
    let destination = state.migration_outcome(migration.to, migration);
    if source.is_none() && !state.gone.contains(&from) {
        return None;
    }
    if destination.is_none() && !state.gone.contains(&migration.to) {
        return None;
    }
    Some(match (source, destination) {
        (Some(&MigrationOutcome::Left(stats)), Some(&MigrationOutcome::Arrived { broken })) => {
            MigrationResult::Migrated { stats, broken }
        }
        (_, Some(&MigrationOutcome::Arrived { broken })) => MigrationResult::Migrated {
            stats: None,
            broken,
        },
        (Some(MigrationOutcome::Kept(why)), _) => MigrationResult::Stayed(why.clone()),
        (_, Some(MigrationOutcome::Missed(why))) => MigrationResult::Replaced(why.clone()),
        _ => MigrationResult::Replaced(format!("node {} is gone", migration.to)),
    })
}

/// Chooses the version of one service: the desired one, or the stable one if the desired one has failed.
fn advance_rollout(
    state: &ScheduleState,
    service: &str,
    desired: &ServiceTemplate,
    rollout: &mut Rollout,
) {
    // A job never becomes stable, so that its group fails over without it if necessary.
    if state.desired.jobs.contains(service) {
        *rollout = Rollout {
            target: desired.clone(),
            ..Rollout::default()
        };
        return;
    }

    let revision = desired.revision;
    let staying = state.plan.staying_replicas(service);
    // A retained service is never rolled back.
    if state.desired.retained.contains_key(service) {
        rollout.stable.take_if(|it| it.revision != revision);
    }
    // A job that is done has nothing to keep running, and going back would repeat it.
    if rollout.stable.is_some() && staying.clone().any(|it| state.is_completed(it)) {
        rollout.previous = rollout.stable.take();
    }

    let updated = staying.clone().filter(|it| it.revision == revision);
    let crash = match rollout.rejected.take() {
        Some(rejected) if rejected.revision == revision => Some(rejected.crash),
        _ => updated.clone().find_map(|it| state.crash_of(it)).cloned(),
    };
    let fallback = rollout.stable.as_ref().filter(|it| it.revision != revision);
    if let Some(crash) = crash
        && let Some(fallback) = fallback
    {
        rollout.rejected = Some(RejectedRevision { revision, crash });
        rollout.target = fallback.clone();
        return;
    }

    rollout.target = desired.clone();
    let ready = updated.filter(|it| state.is_ready(it)).count();
    if ready > 0 && ready == staying.count() {
        if fallback.is_some() {
            rollout.previous = rollout.stable.take();
        }
        rollout.stable = Some(desired.clone());
    }
}

/// Returns the replicas that must leave their node, because their group has outgrown it, or because a new service
/// joins groups that run on different nodes.
fn stray_replicas(state: &ScheduleState) -> Vec<ReplicaId> {
    let mut rest = Vec::from_iter(&state.plan.replicas);
    rest.retain(|it| it.phase == ReplicaPhase::Active && it.needs.is_exclusive);
    let mut strays = Vec::new();
    while let Some(last) = rest.pop() {
        let group = ColocationGroup::of(&state.plan, &last.needs);
        let mut members = Vec::from_iter(rest.extract_if(.., |it| group.contains(&it.needs)));
        members.push(last);

        let mut requests = Vec::new();
        for (name, Rollout { target, .. }) in &state.plan.rollouts {
            // A job that is due must not restart the services whose volumes it mounts.
            let is_job = state.desired.jobs.contains(name);
            if group.contains(&target.needs) && state.wanted_running(name) > 0 && !is_job {
                requests.push(PlacementRequest::for_template(name, target));
            }
        }
        let is_placed = |request: &PlacementRequest<'_>| {
            let mut own = state.plan.staying_replicas(request.service);
            own.any(|it| it.revision == request.revision)
        };
        let is_growing = requests.len() > 1 && !requests.iter().all(is_placed);
        let is_split = members.iter().any(|it| it.node != last.node);
        if !is_growing && !is_split {
            continue;
        }

        let fitting = nodes_for_group(state, &group, PlacementRequest::for_replica(last));
        // A replica that would not start again keeps its group where it is.
        let anchors = members.iter().filter(|it| state.plan.runs_once(it));
        let suits_anchors = |node: &NodeNumber| anchors.clone().all(|it| it.node == *node);
        let is_movable = anchors.clone().next().is_none();
        let mut nodes = members.iter().map(|it| it.node).filter(suits_anchors);
        if is_split && let Some(home) = nodes.find(|it| fitting.contains(it)) {
            strays.extend(members.iter().filter(|it| it.node != home).map(|it| it.id));
        } else if is_movable && fits_only_elsewhere(state, &group, &requests, last.node) {
            strays.extend(members.iter().map(|it| it.id));
        }
    }
    strays
}

/// Whichever service comes first chooses the new node, so all must agree, or the group could move for ever.
fn fits_only_elsewhere(
    state: &ScheduleState,
    group: &ColocationGroup<'_>,
    requests: &[PlacementRequest<'_>],
    home: NodeNumber,
) -> bool {
    let mut choices = requests.iter().map(|it| nodes_for_group(state, group, *it));
    let first = choices.next().unwrap_or_default();
    !first.is_empty() && !first.contains(&home) && choices.all(|it| it == first)
}

/// The nodes on which a service could start with all of its group.
fn nodes_for_group(
    state: &ScheduleState,
    group: &ColocationGroup<'_>,
    request: PlacementRequest<'_>,
) -> Vec<NodeNumber> {
    let nodes = request.candidates(state, &|it| it.is_leaving() || group.contains(&it.needs));
    let fitting = nodes.iter().filter(|it| it.rejection.is_none());
    fitting.map(|it| it.node).collect()
}

struct Planner {
    state: ScheduleState,
    /// Nodes on which a preemption is in progress, each with the priority of the preempting replica.
    nominated: SortedMap<NodeNumber, u8>,
}

impl Planner {
    fn record_completions(&mut self) {
        let state = &self.state;
        let completed = state
            .plan
            .replicas
            .iter()
            .filter(|it| it.migration.is_none() && state.is_completed(it));
        for id in Vec::from_iter(completed.map(|it| it.id)) {
            self.set_phase(id, ReplicaPhase::Completed);
        }
    }

    /// Removes stopped replicas from the plan.
    ///
    /// A replica on a lost node stays for one more plan, marked as leaving. If the node returns, that plan tells it to
    /// stop the replica before the node gets a new lease.
    fn forget_stopped(&mut self) {
        let lost = self.state.lost_nodes();
        let ScheduleState {
            desired,
            plan,
            reports,
            gone,
            ..
        } = &mut self.state;

        plan.replicas.retain_mut(|replica| {
            if let ReplicaPhase::Leaving(since) = replica.phase {
                return replica.nodes().any(|node| {
                    let report = reports.get(&node);
                    let has_stopped = report.is_some_and(|it| {
                        it.plan >= since && !it.replicas.contains_key(&replica.id)
                    });
                    !has_stopped && !gone.contains(&node)
                });
            }
            if replica.phase == ReplicaPhase::Completed {
                return desired.services.contains_key(&replica.service);
            }
            let is_lost = lost.contains(&replica.node) && replica.migration.is_none();
            replica.phase = if is_lost || !desired.services.contains_key(&replica.service) {
                ReplicaPhase::Leaving(plan.number + 1)
            } else {
                // `preempt` sets `Yielding` again if the capacity is still needed.
                ReplicaPhase::Active
            };
            true
        });
    }

    /// Begins updates, ends them, and rolls back those that fail.
    fn choose_versions(&mut self) {
        let mut before = core::mem::take(&mut self.state.plan.rollouts);
        for (name, service) in &self.state.desired.services {
            let mut rollout = before.remove(name).unwrap_or_default();
            advance_rollout(&self.state, name, &service.template, &mut rollout);
            self.state.plan.rollouts.insert(name.clone(), rollout);
        }
    }

    fn count(&self, service: &str, predicate: fn(&ScheduleState, &Replica) -> bool) -> usize {
        self.state
            .plan
            .replicas_of(service)
            .filter(|it| predicate(&self.state, it))
            .count()
    }

    fn set_phase(&mut self, id: ReplicaId, phase: ReplicaPhase) {
        let mut replicas = self.state.plan.replicas.iter_mut();
        if let Some(replica) = replicas.find(|it| it.id == id && !it.is_leaving()) {
            replica.phase = phase;
        }
    }

    fn stop(&mut self, id: ReplicaId) {
        self.note_replacement(id);
        self.set_phase(id, ReplicaPhase::Leaving(self.state.plan.number + 1));
    }

    /// Stops surplus replicas, and outdated ones that are no longer needed.
    fn shrink(&mut self, service: &str, wanted: usize) {
        loop {
            let state = &self.state;
            let has_too_many = self.count(service, ScheduleState::is_current) > wanted;
            let up = self.count(service, |state, it| {
                state.is_ready(it) || (state.is_completed(it) && state.is_current(it))
            });
            let has_spare = up > wanted;
            let staying = || state.plan.staying_replicas(service);
            let spare = staying().filter(|it| {
                if state.is_current(it) {
                    has_too_many
                } else {
                    let is_useless = !state.is_ready(it) && !self.must_stay(it, wanted);
                    has_spare || is_useless || state.stops_for_reboot(it)
                }
            });
            let first = spare.min_by_key(|it| {
                let neighbours = staying().filter(|other| other.node == it.node).count();
                (
                    state.is_ready(it),
                    state.is_current(it),
                    Reverse((neighbours, it.id)),
                )
            });
            let Some(first) = first else { return };
            self.stop(first.id);
        }
    }

    /// Whether a drain must leave a replica running, although it is not ready, because its successor would lack memory.
    fn must_stay(&self, replica: &Replica, wanted: usize) -> bool {
        let state = &self.state;
        let service = &replica.service;
        let is_needed = state.plan.staying_replicas(service).count() <= wanted;
        is_needed
            && state.desired.drained.contains(&replica.node)
            && (state.awaits_other_move(replica) || state.memory_shortage(service).is_some())
    }

    /// Adds missing replicas. Replacements for old replicas are added one at a time.
    fn grow(&mut self, service: &str, wanted: usize, template: &ServiceTemplate) {
        let state = &self.state;
        let is_queued = |it| state.awaits_other_move(it);
        if state.plan.staying_replicas(service).any(is_queued) && !state.is_short(service) {
            return;
        }

        let mut request = PlacementRequest::for_template(service, template);
        if self.count(service, ScheduleState::is_current) < wanted {
            request.omits_new_members = self.must_omit_new_members(request);
        }
        while self.count(service, ScheduleState::is_current) < wanted
            && self.count(service, |_, it| !it.is_leaving()) <= wanted
        {
            let is_full = self.state.plan.replicas.len() >= REPLICAS_MAX
                || (template.needs.is_exclusive && self.count(service, |_, _| true) >= wanted);
            if !is_full
                && let Some(node) = self.choose(request)
                && !retained::has_stale_move(&self.state, service, node)
            {
                let id = retained::begin_run(&mut self.state, service, node);
                self.state.plan.add_replica(id, service, template, node);
                homes::on_placed(&mut self.state, service, node);
                continue;
            }
            // Preempt other services if a replica is missing, even during an update. Stopping an old replica only makes
            // room for that replica's replacement.
            let is_short = self.count(service, |_, it| !it.is_leaving()) < wanted;
            let is_replacing = self.maybe_stop_first(request, wanted);
            if !is_full && (is_short || !is_replacing) {
                self.preempt(request);
            }
            return;
        }
    }

    /// A new member that makes a group too large for every node must not keep the others from failing over.
    fn must_omit_new_members(&self, request: PlacementRequest<'_>) -> bool {
        let state = &self.state;
        let rollout = state.plan.rollouts.get(request.service);
        let group = ColocationGroup::of(&state.plan, request.needs);
        rollout.is_some_and(Rollout::is_stable)
            && group.contains(request.needs)
            && nodes_for_group(state, &group, request).is_empty()
    }

    fn is_open(&self, node: NodeNumber, request: PlacementRequest<'_>) -> bool {
        self.nominated
            .get(&node)
            .is_none_or(|priority| *priority <= request.needs.priority)
    }

    fn choose(&self, request: PlacementRequest<'_>) -> Option<NodeNumber> {
        let state = &self.state;
        let mut moved = state.plan.staying_replicas(request.service);
        let requested = moved.find_map(|it| state.desired.moves.get(&it.id));
        if requested.is_none()
            && let Some(home) = homes::open_home(state, request)
            && self.is_open(home, request)
        {
            // This finds no node while members of the colocation group are still stopping elsewhere.
            return request.choose_node(state, &|node| node == home);
        }

        let preferred_nodes = retained::preferred_nodes(state, request.service);
        for &preferred in requested.into_iter().chain(&preferred_nodes) {
            if self.is_open(preferred, request)
                && let Some(node) = request.choose_node(state, &|node| node == preferred)
            {
                return Some(node);
            }
        }
        request.choose_node(state, &|node| self.is_open(node, request))
    }

    /// Stops one old replica first if the old and new replicas cannot run side by side. Returns whether that frees
    /// enough capacity.
    fn maybe_stop_first(&mut self, request: PlacementRequest<'_>, wanted: usize) -> bool {
        let state = &self.state;
        if wanted == 1 && !request.needs.is_exclusive {
            return false;
        }

        let own = state.plan.replicas_of(request.service);
        // A colocation group leaves its node as a whole.
        let is_moving = |old: &Replica| {
            let is_pinned_elsewhere = request.needs.node.is_some_and(|node| node != old.node);
            is_pinned_elsewhere || state.desired.drained.contains(&old.node)
        };
        let blocking = own.clone().filter(|it| !state.is_current(it)).find(|old| {
            let group = ColocationGroup::of(&state.plan, &old.needs);
            let nodes = request.candidates(state, &|it| {
                it.id == old.id || (is_moving(old) && group.contains(&it.needs))
            });
            nodes
                .iter()
                .any(|it| it.rejection.is_none() && self.is_open(it.node, request))
        });
        let Some(old) = blocking else {
            return false;
        };

        // A job that fails must not leave the service without a replica.
        let must_wait = !is_moving(old) && awaited_job(state, request.service).is_some();
        let are_up = own
            .into_iter()
            .all(|it| state.is_ready(it) || state.is_completed(it));
        if are_up && !must_wait {
            self.stop(old.id);
        }
        true
    }

    /// Frees capacity by evicting lower-priority replicas, on the node that needs the fewest evictions. The evicted
    /// replicas move elsewhere if they can.
    fn preempt(&mut self, request: PlacementRequest<'_>) {
        let is_preemptible =
            |it: &Replica| it.is_leaving() || it.needs.priority < request.needs.priority;
        let nodes = request.candidates(&self.state, &is_preemptible);
        let nodes = nodes
            .iter()
            .filter(|it| it.rejection.is_none() && self.is_open(it.node, request));
        let choices = nodes.map(|it| (it.node, self.victims(request, it.node)));
        let Some((node, victims)) = choices.min_by_key(|(_, victims)| victims.len()) else {
            return;
        };

        self.nominated.insert(node, request.needs.priority);
        // Victims that are migrating are reconsidered afterwards.
        for victim in victims.iter().filter(|it| it.migration.is_none()) {
            let state = &self.state;
            let wanted = state
                .desired
                .services
                .get(&victim.service)
                .map_or(0, |it| it.replicas);
            let own = state.plan.staying_replicas(&victim.service);
            let is_failing = own.clone().any(|it| state.crash_of(it).is_some());
            let replacement = match state.plan.rollouts.get(&victim.service) {
                Some(rollout) => PlacementRequest::for_template(&victim.service, &rollout.target),
                None => PlacementRequest::for_replica(victim),
            };
            let can_move = own.count() > wanted || self.choose(replacement).is_some();
            if can_move && !is_failing {
                self.set_phase(victim.id, ReplicaPhase::Yielding)
            } else {
                self.stop(victim.id)
            }
        }
    }

    /// Chooses the replicas to evict. Starts with all lower-priority replicas, then leaves out each one that can stay,
    /// highest priority first.
    fn victims(&self, request: PlacementRequest<'_>, node: NodeNumber) -> Vec<Replica> {
        let on_node = self
            .state
            .plan
            .replicas_on(node)
            .filter(|it| !it.is_leaving());
        let mut preemptible: Vec<_> = on_node
            .filter(|it| it.needs.priority < request.needs.priority)
            .collect();
        preemptible
            .sort_indirect_by_key(|it| (it.target_node() != node, Reverse(it.needs.priority)));
        let mut leaving: SortedSet<_> = preemptible.iter().map(|it| it.id).collect();
        let mut victims = Vec::new();
        for replica in preemptible {
            leaving.remove(&replica.id);
            let nodes = request.candidates(&self.state, &|it| {
                !it.is_on(node) || it.is_leaving() || leaving.contains(&it.id)
            });
            let fits = nodes
                .iter()
                .any(|it| it.node == node && it.rejection.is_none());
            if !fits {
                leaving.insert(replica.id);
                victims.push(replica.clone());
            }
        }
        victims
    }

    fn end_migrations(&mut self) {
        for index in 0..self.state.plan.replicas.len() {
            let replica = &self.state.plan.replicas[index];
            if let Some(migration) = replica.migration
                && !replica.is_leaving()
                && let Some(resolution) = resolution(&self.state, replica.node, migration)
            {
                self.record(
                    index,
                    Some(migration.to),
                    migration.request_id,
                    resolution.clone(),
                );

                if let MigrationResult::Migrated { .. } = resolution {
                    let service = self.state.plan.replicas[index].service.clone();
                    retained::on_migrated(&mut self.state, &service, migration.to);
                    homes::on_placed(&mut self.state, &service, migration.to);
                }

                let replica = &mut self.state.plan.replicas[index];
                match resolution {
                    MigrationResult::Migrated { .. } => {
                        replica.node = migration.to;
                        replica.failed_migrations = 0;
                    }
                    MigrationResult::Stayed(_) => {
                        if migration.request_id.is_none() {
                            replica.failed_migrations += 1;
                        }
                    }
                    MigrationResult::Replaced(_) => {
                        replica.phase = ReplicaPhase::Leaving(self.state.plan.number + 1)
                    }
                }
                // A node that seems to be gone may still be running the container, so both nodes must stop the
                // container.
                if !replica.is_leaving() {
                    replica.migration = None;
                }
            }
        }
    }

    fn begin_migrations(&mut self, service: &str) {
        for index in 0..self.state.plan.replicas.len() {
            let replica = &self.state.plan.replicas[index];
            if replica.service != service || replica.is_leaving() || replica.migration.is_some() {
                continue;
            }
            if let Some(&(to, request_id)) = self.state.desired.migrations.get(&replica.id)
                && replica.last_request_id != Some(request_id)
            {
                match self.rejection_reason(replica, to) {
                    None => self.begin_migration(index, to, Some(request_id)),
                    Some(why) => self.record(
                        index,
                        Some(to),
                        Some(request_id),
                        MigrationResult::Stayed(why),
                    ),
                }
                self.state.plan.replicas[index].last_request_id = Some(request_id);
            }
            if let Some(to) = self.evacuation_target(&self.state.plan.replicas[index]) {
                self.begin_migration(index, to, None);
            }
        }
    }

    fn must_evacuate(&self, replica: &Replica) -> bool {
        let is_unwanted = replica.phase == ReplicaPhase::Yielding
            || self.state.desired.drained.contains(&replica.node);
        let is_running = matches!(replica.phase, ReplicaPhase::Active | ReplicaPhase::Yielding);
        is_unwanted && is_running && replica.migration.is_none()
    }

    /// The migration target for a replica that must leave its node.
    fn evacuation_target(&self, replica: &Replica) -> Option<NodeNumber> {
        let state = &self.state;
        let request = PlacementRequest::for_replica(replica);
        let is_possible = self.must_evacuate(replica)
            && replica.failed_migrations < TRIES_MAX
            && evacuation_blocker(state, replica).is_none()
            && !state.awaits_other_move(replica);
        if !is_possible {
            return None;
        }
        let is_allowed = |node| {
            node != replica.node && self.is_open(node, request) && is_routable(state, replica, node)
        };
        let group = migration_group(state, replica);
        let is_member = |other: &Replica| group.iter().any(|it| it.id == other.id);
        request.choose_node_without(state, &is_member, &is_allowed)
    }

    fn rejection_reason(&self, replica: &Replica, to: NodeNumber) -> Option<String> {
        let state = &self.state;
        let request = PlacementRequest::for_replica(replica);
        let why = if replica.node == to {
            "it is already there"
        } else if let Some(why) = migration_blocker(state, replica) {
            why
        } else if !is_routable(state, replica, to) {
            "that node is not in the subnet of the others"
        } else if !self.is_open(to, request) {
            "that node is reserved for a replica of higher priority"
        } else {
            let group = migration_group(state, replica);
            let nodes =
                request.candidates(state, &|other| group.iter().any(|it| it.id == other.id));
            let target = nodes.iter().find(|it| it.node == to)?;
            return target.rejection.map(|it| it.to_string());
        };
        Some(why.into())
    }

    fn begin_migration(&mut self, index: usize, to: NodeNumber, request_id: Option<u32>) {
        let group = migration_group(&self.state, &self.state.plan.replicas[index]);
        let ids = Vec::from_iter(group.iter().map(|it| it.id));

        let plan = &mut self.state.plan;
        plan.last_migration += 1;
        for replica in plan.replicas.iter_mut().filter(|it| ids.contains(&it.id)) {
            replica.migration = Some(PlannedMigration {
                number: plan.last_migration,
                to,
                request_id,
            });
            replica.phase = ReplicaPhase::Active;
        }
    }

    /// Records why a replica is being replaced instead of migrated.
    fn note_replacement(&mut self, id: ReplicaId) {
        let replicas = &self.state.plan.replicas;
        if let Some(index) = replicas
            .iter()
            .position(|it| it.id == id && self.must_evacuate(it))
        {
            let why =
                evacuation_blocker(&self.state, &replicas[index]).unwrap_or("it could not migrate");
            self.record(index, None, None, MigrationResult::Replaced(why.into()));
        }
    }

    fn record(
        &mut self,
        index: usize,
        to: Option<NodeNumber>,
        request_id: Option<u32>,
        resolution: MigrationResult,
    ) {
        let plan = &mut self.state.plan;
        let replica = &plan.replicas[index];
        let past = &mut plan.past_migrations;
        past.push(PastMigration {
            container: replica.name(),
            from: replica.node,
            to,
            request_id,
            result: resolution,
        });
        past.drain(..past.len().saturating_sub(HISTORY_MAX));
    }
}
