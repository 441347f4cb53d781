//! Retained replicas, which stay on their node when they do not run.
//!
//! Such a replica is in `Plan::replicas` only during a run, so it holds nothing in between.
//! Invariant: without a restart policy, a request leads to at most one run, which belongs to one boot of one node.

use super::colocation::ColocationGroup;
use super::placement::PlacementRequest;
use super::run::{RunRequest, RunState, RunStatus, StopOptions};
use super::state::{
    NodeNumber, NodeReport, Plan, Replica, ReplicaId, ReplicaPhase, ScheduleState, ServiceTemplate,
};
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

const REMOVED_MAX: usize = 16;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RetainedReplica {
    /// It gets a new one when it starts on another node, as any replica does. A migration keeps it.
    pub id: ReplicaId,
    pub node: NodeNumber,
    /// Its number is the last that the planner has accepted.
    pub request: RunRequest,
    progress: RequestProgress,
    /// The boot of its node that may start this run.
    pub boot: u64,
    /// The number of the plan since which another node may take over.
    pub fails_over_since: Option<u64>,
    pub status: RunStatus,
    /// Whether its service has asked for a replica ever since that request.
    was_enabled: bool,
    origin: RunOrigin,
}

/// What has become of the last request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
enum RequestProgress {
    /// The replica runs for it, or has yet to.
    Open,
    #[default]
    Over,
    /// The program of a service was meant to keep running, but has failed, and its policy does not restart it.
    Crashed,
}

/// Who has asked for a replica's current run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum RunOrigin {
    /// A client, which waits for the first start. `starts_before` is `status.starts` when the planner accepted that.
    Client { starts_before: u32 },
    /// A restore or a rollback has brought back an earlier request, whose client is gone.
    Restore,
}

impl Default for RunOrigin {
    fn default() -> Self {
        Self::Client { starts_before: 0 }
    }
}

/// What a node does with a retained replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunAction {
    /// Begin the run, unless this node has begun it already.
    Run,
    Keep,
    /// Pause it, because it may start elsewhere. It resumes if a new lease finds the same run in the plan.
    Fence,
    /// Kill it, because its run is over and the next one may start elsewhere at any moment.
    Kill,
    Stop,
}

impl RetainedReplica {
    pub fn action(&self, plan: &Plan, holds_lease: bool, boot: u64) -> RunAction {
        let mut replicas = plan.replicas.iter();
        let is_active = replicas.any(|it| it.id == self.id && !it.is_leaving());
        let may_have_run = boot != self.boot && !self.request.has_restart_policy;
        if !holds_lease && self.fails_over_since.is_some() {
            if is_active {
                RunAction::Fence
            } else {
                RunAction::Kill
            }
        } else if !is_active {
            RunAction::Stop
        } else if !holds_lease || may_have_run {
            RunAction::Keep
        } else {
            RunAction::Run
        }
    }

    /// Whether the program has started for a client's current request.
    pub(crate) const fn has_started(&self) -> bool {
        match self.origin {
            RunOrigin::Client { starts_before } => self.status.starts > starts_before,
            RunOrigin::Restore => false,
        }
    }

    /// Whether the next start is the cluster's own, so that no client waits for it.
    pub const fn is_resumable(&self) -> bool {
        self.has_started() || matches!(self.origin, RunOrigin::Restore)
    }

    pub const fn is_wanted(&self) -> bool {
        matches!(self.progress, RequestProgress::Open)
    }

    fn end_request(&mut self, outcome: RequestProgress) {
        if self.is_wanted() {
            self.progress = outcome;
        }
    }

    fn on_report(&mut self, report: &NodeReport, is_gone: bool, is_leaving: bool) {
        if self.request.has_restart_policy {
            self.boot = report.boot;
        } else if is_leaving {
            self.end_request(RequestProgress::Over);
        }
        if self.status.state == RunState::Exited {
            return;
        }
        if let Some(reported) = report.runs.get(&self.id)
            && reported.run == self.status.run
        {
            self.status.merge(reported);
        }
        if self.status.state == RunState::Exited {
            // One that the planner has evicted goes on elsewhere.
            if !is_leaving {
                self.end_request(self.outcome_of_exit());
            }
        } else if is_gone || report.boot != self.boot {
            self.status.become_lost(self.node);
            // A node that has not heard of the policy does not fence the replica.
            if self.fails_over_since.is_none_or(|it| report.plan < it) {
                self.end_request(RequestProgress::Over);
            }
        }
    }

    /// A container without any policy, as from `docker run`, has a client that sees its exit code.
    fn outcome_of_exit(&self) -> RequestProgress {
        let has_failed = self.status.exit_code.is_some_and(|code| code != 0);
        if has_failed && self.request.has_restart_policy {
            RequestProgress::Crashed
        } else {
            RequestProgress::Over
        }
    }

    /// A restore or a rollback enables a service with a number that has been used.
    const fn is_new(&self, number: u32, is_enabled: bool) -> bool {
        number > self.request.number || (is_enabled && !self.was_enabled)
    }

    fn on_request(&mut self, request: RunRequest, is_enabled: bool, is_placed: bool) {
        let is_new = self.is_new(request.number, is_enabled);
        let mut number = self.request.number;
        if is_new && !is_placed {
            self.origin = if request.number > number {
                let starts_before = self.status.starts;
                RunOrigin::Client { starts_before }
            } else {
                RunOrigin::Restore
            };
            number = number.max(request.number);
            self.was_enabled = is_enabled;
            self.progress = if is_enabled {
                RequestProgress::Open
            } else {
                RequestProgress::Over
            };
        } else if is_new || !is_enabled {
            self.was_enabled = false;
            self.end_request(RequestProgress::Over);
        }
        self.request = RunRequest { number, ..request };
        // The options of an earlier stop are not for an eviction.
        if is_enabled && !is_new {
            self.request.stop = StopOptions::default();
        }

        let runs_again = self.is_wanted() || (is_new && is_enabled);
        let status = &mut self.status;
        if !is_placed && status.state.has_process() {
            status.become_lost(self.node);
        }
        let is_between_runs = status.state == RunState::Exited || (!is_placed && status.run > 0);
        if is_between_runs {
            status.state = if runs_again {
                RunState::Restarting
            } else {
                RunState::Exited
            };
        }
    }
}

impl Plan {
    /// Whether this is a retained service that is not to run.
    pub fn is_dormant(&self, service: &str) -> bool {
        self.retained.get(service).is_some_and(|it| !it.is_wanted())
    }

    /// Whether this is a retained service that is down because its program has failed, until somebody starts or removes it.
    pub fn has_crashed(&self, service: &str) -> bool {
        let retained = self.retained.get(service);
        retained.is_some_and(|it| it.progress == RequestProgress::Crashed)
    }

    pub fn retained_of(&self, replica: &Replica) -> Option<&RetainedReplica> {
        let retained = self.retained.get(&replica.service)?;
        (retained.id == replica.id).then_some(retained)
    }

    /// Whether the replica would not start again if the planner stopped it.
    pub fn runs_once(&self, replica: &Replica) -> bool {
        self.retained_of(replica)
            .is_some_and(|it| !it.request.has_restart_policy)
    }

    fn move_retained(&mut self, service: &str, node: NodeNumber) -> Option<&mut RetainedReplica> {
        let old = self.retained.get(service)?;
        let id = if old.node == node {
            old.id
        } else {
            self.next_id()
        };
        let retained = self.retained.get_mut(service)?;
        retained.id = id;
        retained.node = node;
        Some(retained)
    }
}

impl ScheduleState {
    fn retained(&self, service: &str) -> Option<&RetainedReplica> {
        let container = self.desired.retained.get(service)?.container;
        let retained = self.plan.retained.get(service)?;
        (retained.request.container == container).then_some(retained)
    }

    /// Whether the request with this number is over.
    pub fn has_ended(&self, service: &str, number: u32) -> bool {
        let Some(retained) = self.retained(service) else {
            return false;
        };
        let is_down = retained.status.state == RunState::Exited
            || self.plan.replicas_of(service).next().is_none();
        let desired = self.desired.services.get(service);
        let is_enabled = desired.is_some_and(|it| it.replicas > 0);
        !retained.is_new(number, is_enabled) && !retained.is_wanted() && is_down
    }

    /// The number that starts a service again. After a restore, the configuration is behind the plan.
    pub fn next_request(&self, service: &str, configured: u32) -> u32 {
        let accepted = self.retained(service).map_or(0, |it| it.request.number);
        accepted.max(configured).saturating_add(1)
    }
}

/// Records how runs go. This must see each replica before it leaves the plan.
pub(crate) fn follow_reports(state: &mut ScheduleState) {
    follow_stopped_migrations(state);

    let lost = state.lost_nodes();
    for replica in &state.plan.replicas {
        // The source's report says nothing about a run that may have moved. The result of the migration decides.
        if replica.migration.is_some() && !replica.is_leaving() {
            continue;
        }
        if let Some(retained) = state.plan.retained.get_mut(&replica.service)
            && retained.id == replica.id
            && let Some(report) = state.reports.get(&retained.node)
        {
            let is_gone = lost.contains(&retained.node);
            retained.on_report(report, is_gone, replica.is_leaving());
        }
    }
}

/// A migration gets no result if its replica is stopped meanwhile, but the run may have moved. The destination reports
/// the run only in that case, and then has the run's exit code and the latest files.
fn follow_stopped_migrations(state: &mut ScheduleState) {
    let mut arrivals = Vec::new();
    for replica in state.plan.replicas.iter().filter(|it| it.is_leaving()) {
        if let Some(migration) = replica.migration
            && let Some(retained) = state.plan.retained_of(replica)
            && let Some(report) = state.reports.get(&migration.to)
            && let Some(reported) = report.runs.get(&replica.id)
            && reported.run == retained.status.run
        {
            arrivals.push((replica.service.clone(), migration.to));
        }
    }
    for (service, node) in arrivals {
        on_migrated(state, &service, node);
    }
}

/// Records that the run of a retained service goes on at `node`. Does nothing for other services.
pub(crate) fn on_migrated(state: &mut ScheduleState, service: &str, node: NodeNumber) {
    if let Some(retained) = state.plan.retained.get_mut(service)
        && let Some(report) = state.reports.get(&node)
    {
        retained.node = node;
        retained.boot = report.boot;
    }
}

/// Accepts requests, and sets the desired replicas to 1 or 0, which the planner then treats like any others.
pub(crate) fn follow_requests(state: &mut ScheduleState) {
    forget_removed(state);
    for (name, request) in state.desired.retained.clone() {
        if !state.plan.retained.contains_key(&name) {
            place_new(state, &name);
        }

        let plan = &mut state.plan;
        let Some(service) = state.desired.services.get_mut(&name) else {
            continue;
        };
        let is_enabled = core::mem::take(&mut service.replicas) > 0;
        let Some(retained) = plan.retained.get_mut(&name) else {
            continue;
        };

        let mut is_placed = false;
        for replica in plan.replicas.iter_mut().filter(|it| it.service == name) {
            if replica.id == retained.id {
                is_placed = true;
                // It would start with its job's new volumes, and take them from their services on another node.
                let is_misplaced = state.desired.jobs.contains(&name)
                    && retained.status.starts == 0
                    && replica.needs.volumes != service.template.needs.volumes;
                if is_misplaced && !replica.is_leaving() {
                    replica.phase = ReplicaPhase::Leaving(plan.number + 1);
                }
                // An update never replaces it.
                replica.revision = service.template.revision;
                replica.needs.resources = service.template.needs.resources;
            } else if !replica.is_leaving() {
                replica.phase = ReplicaPhase::Leaving(plan.number + 1);
            }
        }

        retained.on_request(request, is_enabled, is_placed);
        retained.fails_over_since = if !request.has_restart_policy || state.reports.len() == 1 {
            None
        } else if is_placed {
            retained.fails_over_since.or(Some(plan.number + 1))
        } else {
            Some(0)
        };
        if retained.is_wanted() {
            service.replicas = 1;
        }
    }
}

fn forget_removed(state: &mut ScheduleState) {
    let names = state.plan.retained.keys();
    let removed = Vec::from_iter(names.filter(|it| state.retained(it).is_none()).cloned());
    let plan = &mut state.plan;
    plan.homes.retain(|name, _| !removed.contains(name));
    for retained in removed.iter().filter_map(|it| plan.retained.remove(it)) {
        let mut replicas = plan.replicas.iter_mut();
        if let Some(replica) = replicas.find(|it| it.id == retained.id && !it.is_leaving()) {
            replica.phase = ReplicaPhase::Leaving(plan.number + 1);
        }
        plan.removed
            .push((retained.request.container, retained.status));
    }
    plan.removed
        .drain(..plan.removed.len().saturating_sub(REMOVED_MAX));
}

/// The services beside which a retained one should run.
///
/// A later service that shares volumes with several others needs them all on one node. A service without a restart
/// policy cannot move there. A service that is not restarted after a crash should not: the others of its project
/// usually lack that policy too, and would stay down if they crashed in its absence. So within a project, the groups of
/// both kinds count as one.
pub(crate) fn preferred_group<'a>(
    state: &'a ScheduleState,
    name: &str,
) -> Option<ColocationGroup<'a>> {
    let plan = &state.plan;
    let own = &plan.rollouts.get(name)?.target;
    let mut immovable = Vec::new();
    for (other, request) in &state.desired.retained {
        if !request.restarts_after_crash
            && let Some(rollout) = plan.rollouts.get(other)
            && let Some(project) = project_of(&rollout.target)
            && project_of(own) == Some(project)
        {
            immovable.push(&rollout.target.needs);
        }
    }
    let group = ColocationGroup::with_dormant(plan, &[&own.needs]);
    if immovable.iter().any(|it| group.contains(it)) {
        return Some(ColocationGroup::with_dormant(plan, &immovable));
    }
    Some(group)
}

pub fn project_of(template: &ServiceTemplate) -> Option<&str> {
    template.peer_scope.as_ref()?.project.as_deref()
}

/// The nodes on which a retained service should start: the one with its files, and then those of its preferred group.
pub(crate) fn preferred_nodes(state: &ScheduleState, name: &str) -> Vec<NodeNumber> {
    let mut nodes = Vec::new();
    if let Some(retained) = state.plan.retained.get(name)
        && let Some(group) = preferred_group(state, name)
    {
        nodes.push(retained.node);
        for replica in &state.plan.replicas {
            if group.contains(&replica.needs) && !nodes.contains(&replica.node) {
                nodes.push(replica.node);
            }
        }
    }
    nodes
}

/// Gives a new service a node, and gathers there those of its preferred group that have never run.
fn place_new(state: &mut ScheduleState, name: &str) -> Option<()> {
    let plan = &state.plan;
    let request = PlacementRequest::for_template(name, &plan.rollouts.get(name)?.target);
    let group = preferred_group(state, name)?;
    let is_member = |name: &String| {
        plan.rollouts
            .get(name)
            .is_some_and(|it| group.contains(&it.target.needs))
    };
    let members = plan.retained.iter().filter(|(name, _)| is_member(name));
    let running = plan.replicas.iter().filter(|it| group.contains(&it.needs));
    let mut homes = Vec::from_iter(running.flat_map(Replica::nodes));
    homes.extend(members.clone().map(|(_, it)| it.node));
    let home = homes
        .into_iter()
        .find(|it| !state.gone.contains(it) && !state.desired.drained.contains(it));
    let node = home.or_else(|| least_busy_node(state, request))?;
    let unused = members.filter(|(_, it)| it.status.run == 0);
    for member in Vec::from_iter(unused.map(|(name, _)| name.clone())) {
        state.plan.move_retained(&member, node);
    }

    let mut retained = RetainedReplica {
        id: state.plan.next_id(),
        node,
        ..RetainedReplica::default()
    };
    // A client starts a container only once the plan has it, so a number that comes with the container has been used
    // before a restore. A job's container is made for its request.
    if !state.desired.jobs.contains(name) {
        retained.request.number = state.desired.retained.get(name)?.number;
    }
    state.plan.retained.insert(name.into(), retained);
    Some(())
}

/// Containers that have yet to start reserve nothing, so only their number keeps them from all getting the same node.
fn least_busy_node(state: &ScheduleState, request: PlacementRequest<'_>) -> Option<NodeNumber> {
    let waiting_on = |node: NodeNumber| {
        let here = state.plan.retained.values().filter(|it| it.node == node);
        here.filter(|it| it.status.state == RunState::Created)
            .count()
    };
    let nodes = request.candidates(state, &|_| false);
    let live = nodes.iter().filter(|it| !state.gone.contains(&it.node));
    // If it fits nowhere, its start says why.
    let best = live
        .min_by_key(|it| (it.rejection.is_some(), waiting_on(it.node)))?
        .node;
    let chosen = request.choose_node(state, &|node| waiting_on(node) == waiting_on(best));
    Some(chosen.unwrap_or(best))
}

/// Whether a run on `node` must wait until a request to move the replica has been deleted. A replica that stays on its
/// node keeps its ID, so the request would stop it again and again.
pub(crate) fn has_stale_move(state: &ScheduleState, service: &str, node: NodeNumber) -> bool {
    let retained = state.plan.retained.get(service);
    retained.is_some_and(|it| it.node == node && state.desired.moves.contains_key(&it.id))
}

/// Begins a run on `node`, and returns the replica's ID. Returns `None` if the service is not retained.
pub(crate) fn begin_run(
    state: &mut ScheduleState,
    service: &str,
    node: NodeNumber,
) -> Option<ReplicaId> {
    let retained = state.plan.move_retained(service, node)?;
    retained.boot = state.reports.get(&node).map_or(0, |it| it.boot);
    retained.status.run = retained.status.run.saturating_add(1);
    retained.status.error.clear();
    Some(retained.id)
}
