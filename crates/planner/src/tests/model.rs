//! A model that runs the planner and leases on unreliable nodes.
//!
//! The nodes crash, lag, lose contact, and disagree about who the leader is.

use crate::lease::{HEARTBEAT_INTERVAL, NodeLeases, ReplicaAction};
use crate::migrator::{Migrator, WorkloadMigration};
use crate::outage::{Contact, OutageWatch};
use crate::planner::next_plan;
use crate::retained::RunAction;
use crate::run::{RunState, RunStatus};
use crate::state::*;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_service_spec::placement::GroupPolicy;
use std::collections::BTreeMap;

pub(super) const STEPS_PER_S: u64 = 4;
pub(super) const CAPACITY: Resources = Resources {
    cpu_percent: 100,
    memory_bytes: 100,
    containers: 8,
    ..Resources::NONE
};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Bug {
    RunsWithoutLease,
    LatePlanWins,
    NobodyIsGone,
    GroupsAreIgnored,
    MemoryIsIgnored,
    StartsWhileMigrating,
    RebootsAreIgnored,
    ResumesWithoutPlan,
}

enum Write {
    Desired(DesiredState),
    Plan(Plan),
    Report(NodeNumber, u64, Box<NodeReport>),
}

#[derive(Default)]
pub(super) struct Node {
    pub is_off: bool,
    pub is_cut: bool,
    pub leads: bool,
    /// Percentage by which the node's clock runs fast.
    pub drift: u64,
    pub running: BTreeMap<ReplicaId, (Replica, ReplicaStatus)>,
    pub paused: BTreeMap<ReplicaId, (Replica, ReplicaStatus)>,
    pub state: ScheduleState,
    /// The requests without a restart policy that it has run, in any boot.
    pub requests_run: Vec<u32>,
    runs: BTreeMap<ReplicaId, RunStatus>,
    boot: u64,
    number: NodeNumber,
    applied: usize,
    leases: NodeLeases,
    outage: OutageWatch,
    migrator: Migrator,
    transfer: Option<Transfer>,
    is_stale: bool,
    reported: Option<Instant>,
    /// The heartbeat ID of the report in flight.
    awaited: Option<u64>,
}

/// A node's side of a migration.
struct Transfer {
    replica: Replica,
    is_source: bool,
    outcome: Option<MigrationOutcome>,
}

impl WorkloadMigration for Node {
    fn has(&self, replica: &Replica) -> bool {
        self.running.contains_key(&replica.id) || self.paused.contains_key(&replica.id)
    }

    fn maybe_begin(&mut self, replica: &Replica, _: PlannedMigration) -> Result<bool, String> {
        let is_source = replica.node == self.number;
        if is_source && !self.has(replica) {
            return Err("it has stopped".into());
        }
        self.transfer = Some(Transfer {
            replica: replica.clone(),
            is_source,
            outcome: None,
        });
        Ok(true)
    }

    fn cancel(&mut self, why: String) {
        if let Some(it) = &mut self.transfer {
            it.outcome.get_or_insert(if it.is_source {
                MigrationOutcome::Kept(why)
            } else {
                MigrationOutcome::Missed(why)
            });
        }
    }

    fn take_outcome(&mut self) -> Option<MigrationOutcome> {
        self.transfer.take_if(|it| it.outcome.is_some())?.outcome
    }
}

pub(super) struct Model {
    pub nodes: Vec<Node>,
    pub desired: DesiredState,
    pub prng: Prng,
    /// Writes that have not reached the log yet, each with the node that sent it.
    sent: Vec<(usize, Write)>,
    log: Vec<Write>,
    steps: u64,
    bug: Option<Bug>,
}

impl Model {
    pub(super) fn new(prng: Prng, nodes: usize, bug: Option<Bug>) -> Self {
        let nodes = (0..nodes)
            .map(|index| Node {
                number: index as NodeNumber + 1,
                leads: index == 0,
                ..Node::default()
            })
            .collect();
        Self {
            nodes,
            desired: DesiredState::default(),
            prng,
            sent: Vec::new(),
            log: Vec::new(),
            steps: 0,
            bug,
        }
    }

    pub(super) fn update_desired(&mut self, change: impl FnOnce(&mut DesiredState)) {
        change(&mut self.desired);
        let mut desired = self.desired.clone();
        if self.bug == Some(Bug::GroupsAreIgnored) {
            desired
                .services
                .values_mut()
                .for_each(|it| it.template.needs.placement = GroupPolicy::Cluster);
        }
        self.log.push(Write::Desired(desired));
    }

    /// Runs one step. With `is_late`, writes overtake each other and nodes lag behind the log.
    pub(super) fn step(&mut self, is_late: bool) {
        self.steps += 1;
        for source in 0..self.nodes.len() {
            self.hand_over(source, is_late);
        }

        let arrived = self.sent.extract_if(.., |(from, _)| {
            !(self.nodes[*from].is_cut || is_late && self.prng.one_in(2))
        });
        self.log.extend(arrived.map(|(_, write)| write));

        let contacts = Vec::from_iter(self.nodes.iter().map(|it| self.contact_of(it)));
        for (index, node) in self
            .nodes
            .iter_mut()
            .enumerate()
            .filter(|(_, it)| !it.is_off)
        {
            let now = Instant::ZERO
                + Duration::from_millis(self.steps * (1000 + 10 * node.drift) / STEPS_PER_S);
            if !(node.is_cut || is_late && self.prng.one_in(3)) {
                node.read(now, &self.log, self.bug);
            }

            node.watch_outage(now, &contacts[index]);

            let number = node.number;
            let mut migrator = std::mem::take(&mut node.migrator);
            let state = std::mem::take(&mut node.state);
            migrator.step(number, &state, node.leases.is_held(now), node);
            node.migrator = migrator;
            node.state = state;

            node.follow(now, number, &mut self.prng, self.bug);
            let writes = [
                node.report(now, number, self.prng.next_u64(), self.bug),
                node.plan(now),
            ];
            self.sent
                .extend(writes.into_iter().flatten().map(|write| (index, write)));
        }
    }

    fn contact_of(&self, own: &Node) -> Contact {
        let mut contact = Contact::default();
        for node in self.nodes.iter().filter(|it| it.number != own.number) {
            contact.peers.insert(node.number);
            if !own.is_cut && !node.is_cut && !node.is_off {
                contact.reachable.insert(node.number);
            }
        }
        contact.has_majority = 2 * (contact.reachable.len() + 1) > self.nodes.len();
        contact
    }

    /// Transfers a container, even between nodes cut off from the log. The transfer may fail before or after the source
    /// releases the container.
    fn hand_over(&mut self, source: usize, may_fail: bool) -> Option<()> {
        let open = |node: &Node| {
            node.transfer
                .as_ref()
                .filter(|it| it.outcome.is_none())
                .map(|it| (it.replica.id, it.replica.migration))
        };
        let (id, migration) = open(&self.nodes[source])?;
        let [from, to] = self
            .nodes
            .get_disjoint_mut([source, usize::from(migration?.to) - 1])
            .ok()?;
        if open(to)? != (id, migration) || !self.prng.one_in(2) {
            return None;
        }

        let mut succeeds = || !(may_fail && self.prng.one_in(5));
        let planned = from.state.plan.replicas.iter();
        let group = planned.filter(|it| it.id != id && it.migration == migration);
        let ids = Vec::from_iter(group.map(|it| it.id).chain([id]));
        if succeeds() && ids.iter().all(|id| from.running.contains_key(id)) {
            from.transfer.as_mut()?.outcome = Some(MigrationOutcome::Left(None));
            let arrives = succeeds();
            for id in ids {
                let (mut replica, status) = from.running.remove(&id)?;
                let run = from.runs.remove(&id);
                if arrives {
                    replica.node = to.number;
                    to.running.insert(id, (replica, status));
                    to.runs.extend(run.map(|it| (id, it)));
                    to.transfer.as_mut()?.outcome = Some(MigrationOutcome::Arrived { broken: 0 });
                }
            }
        }

        [from, to]
            .into_iter()
            .for_each(|it| it.cancel("the stream broke".into()));
        Some(())
    }

    pub(super) fn running<'a>(
        &'a self,
        service: &'a str,
    ) -> impl Iterator<Item = &'a (Replica, ReplicaStatus)> {
        self.nodes
            .iter()
            .flat_map(|it| it.running.values())
            .filter(move |it| it.0.service == service)
    }
}

impl Node {
    pub(super) fn crash(&mut self) {
        *self = Self {
            is_off: true,
            number: self.number,
            drift: self.drift,
            boot: self.boot + 1,
            requests_run: std::mem::take(&mut self.requests_run),
            ..Self::default()
        };
    }

    fn read(&mut self, now: Instant, log: &[Write], bug: Option<Bug>) {
        let state = &mut self.state;
        for write in &log[self.applied..] {
            match write {
                Write::Desired(desired) => state.desired = desired.clone(),
                Write::Plan(plan)
                    if plan.number > state.plan.number || bug == Some(Bug::LatePlanWins) =>
                {
                    state.plan = plan.clone()
                }
                Write::Plan(_) => {}
                Write::Report(node, beat, report) => {
                    self.leases.on_heartbeat_seen(now, *node, *beat);
                    self.awaited.take_if(|own| own == beat);
                    if state.reports.get(node) == Some(report) {
                        continue;
                    }
                    state.reports.insert(*node, NodeReport::clone(report));
                }
            }
            self.is_stale = true;
        }
        self.applied = log.len();
        state.unconfirmed = self.leases.unconfirmed_nodes();
        let gone = self.leases.expired_nodes();
        if bug != Some(Bug::NobodyIsGone) && gone != state.gone {
            state.gone = gone;
            self.is_stale = true;
        }
    }

    fn watch_outage(&mut self, now: Instant, contact: &Contact) {
        self.outage.step(now, contact, &self.leases);
        let awaited = self.outage.unreported_nodes().collect();
        if awaited != self.state.awaited {
            self.state.awaited = awaited;
            self.is_stale = true;
        }
    }

    /// Starts and stops containers as the plan requires, after random delays. Containers of the image `bad` fail.
    fn follow(&mut self, now: Instant, number: NodeNumber, prng: &mut Prng, bug: Option<Bug>) {
        let mut before = std::mem::take(&mut self.running);
        let was_paused = std::mem::take(&mut self.paused);
        before.extend(was_paused.clone());
        if bug == Some(Bug::ResumesWithoutPlan) && !self.is_cut {
            self.running.extend(was_paused);
        }
        let plan = &self.state.plan;
        self.runs.retain(|id, _| {
            let mut own = plan.retained.values().filter(|it| it.node == number);
            own.any(|it| it.id == *id) || plan.replicas_on(number).any(|it| it.id == *id)
        });
        for replica in plan.replicas_on(number) {
            if let Some(retained) = self.state.plan.retained_of(replica) {
                if replica.migration.is_some() && !self.runs.contains_key(&replica.id) {
                    continue;
                }
                let boot = match bug {
                    Some(Bug::RebootsAreIgnored) => retained.boot,
                    _ => self.boot,
                };
                let status = self.runs.entry(replica.id).or_default();
                let action = retained.action(&self.state.plan, self.leases.is_held(now), boot);
                match action {
                    RunAction::Run => {
                        if status.run != retained.status.run {
                            status.run = retained.status.run;
                            status.starts = retained.status.starts + 1;
                            if !retained.request.has_restart_policy {
                                self.requests_run.push(retained.request.number);
                            }
                        }
                        status.state = RunState::Running;
                    }
                    RunAction::Keep | RunAction::Fence => {}
                    RunAction::Kill | RunAction::Stop => status.state = RunState::Exited,
                }
                if status.state == RunState::Running {
                    let containers = match action {
                        RunAction::Fence => &mut self.paused,
                        _ => &mut self.running,
                    };
                    containers.insert(replica.id, (replica.clone(), ReplicaStatus::Ready));
                }
                continue;
            }

            let action = match self.leases.action_for(now, replica) {
                ReplicaAction::Stop | ReplicaAction::Fence
                    if bug == Some(Bug::RunsWithoutLease) && !replica.is_leaving() =>
                {
                    ReplicaAction::Keep
                }
                action => action,
            };
            let running = match (action, before.remove(&replica.id)) {
                (ReplicaAction::Run, None)
                    if replica.migration.is_none()
                        || (bug == Some(Bug::StartsWhileMigrating) && replica.node == number) =>
                {
                    (replica.clone(), ReplicaStatus::Starting)
                }
                (ReplicaAction::Stop, _) | (_, None) => continue,
                (ReplicaAction::Fence, Some(running)) => {
                    self.paused.insert(replica.id, running);
                    continue;
                }
                (ReplicaAction::Drain, _) if prng.one_in(2) => continue,
                (_, Some((known, ReplicaStatus::Starting))) if prng.one_in(2) => {
                    match self.state.plan.template(replica) {
                        Some(template) if template.image != "bad" => (known, ReplicaStatus::Ready),
                        _ => (known, ReplicaStatus::Failed(ReplicaCrash::default())),
                    }
                }
                (_, Some(running)) => running,
            };
            self.running.insert(replica.id, running);
        }
    }

    fn report(
        &mut self,
        now: Instant,
        number: NodeNumber,
        beat: u64,
        bug: Option<Bug>,
    ) -> Option<Write> {
        if self.awaited.is_some()
            || self
                .reported
                .is_some_and(|at| now < at + HEARTBEAT_INTERVAL)
        {
            return None;
        }

        self.awaited = Some(beat);
        self.reported = Some(now);
        self.leases.on_heartbeat_sent(now, beat);

        let report = NodeReport {
            plan: self.state.plan.number,
            capacity: match bug {
                Some(Bug::MemoryIsIgnored) => Resources {
                    memory_bytes: 1000,
                    ..CAPACITY
                },
                _ => CAPACITY,
            },
            replicas: self
                .running
                .iter()
                .chain(&self.paused)
                .map(|(id, it)| (*id, it.1.clone()))
                .collect(),
            address: Some([10, 77, 0, number].into()),
            // Service `d` stands for a program whose state cannot be saved for migration.
            savable: self
                .running
                .values()
                .filter(|it| it.0.service != "d")
                .map(|it| it.0.id)
                .collect(),
            migrations: self.migrator.known.clone(),
            boot: self.boot,
            runs: self.runs.clone().into_iter().collect(),
            ..NodeReport::default()
        };
        Some(Write::Report(number, beat, Box::new(report)))
    }

    fn plan(&mut self, now: Instant) -> Option<Write> {
        let is_due = self.leads && self.leases.may_plan(now) && std::mem::take(&mut self.is_stale);
        is_due.then(|| next_plan(&self.state))?.map(Write::Plan)
    }
}
