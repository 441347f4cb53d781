//! The scheduler's subsystem.
//!
//! `Scheduler` runs on every node, inside the kernel's control loop, so it must never wait. It works in *rounds*. A
//! round only starts a write to the store or the computation of a plan. A later round picks up the result.
//!
//! A round has these steps:
//!
//! - Read the plan and all nodes' reports from the replicated store, and the desired state from the configuration.
//! - Follow the plan: start, stop and migrate this node's containers and virtual machines.
//! - Write this node's report, which renews its lease.
//! - On the leader only, compute the next plan and write it.
//!
//! While the cluster has no services, rounds are rare, and a node holds no lease. The node then writes a report only
//! when the status of one of its bound containers has changed.

use super::bound::BoundServices;
use super::cron::CronAgent;
use super::gauge::{ResourceGauge, linux_memory};
use super::inventory::{Inventory, identify_container};
use super::outage::{self, OutageAgent};
use super::power::PowerStage;
use super::reconciler::{Mover, ReconcileOutcome, ReconcileRound, savable_replicas};
use super::resource::{self, ConfiguredService};
use super::runs::{bound_runs, replica_runs};
use super::{Lookup, confinement, node, referral};
use crate::cluster::Cluster;
use crate::cluster::kv::{Database, SystemResult, TableUpdate};
use crate::cluster::objects::catalog_of;
use crate::cluster::timeline;
use crate::net::network::Network;
use crate::subsystem::{
    CommandRequest, ConfigDisk, Failure, KernelContext, Subsystem, SubsystemEntry, WorkloadRules,
};
use crate::workloads::containers::images::replicator::{
    ImageReplicator, reported_images, reported_unpacked,
};
use crate::workloads::containers::{ContainerState, Containers};
use crate::workloads::networking::Networking;
use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_config::{Claims, Configuration, ResourceKey};
use rayos_planner::lease::{HEARTBEAT_INTERVAL, NodeLeases};
use rayos_planner::migrator::Migrator;
use rayos_planner::state::{
    self, Binding, MigrationOutcome, NodeReport, Plan, PlannedMigration, ScheduleReader,
    ScheduleState,
};
use rayos_planner::update::UpdateTurn;
use rayos_planner::{REPLICAS_MAX, SCHEDULED_SERVICES_MAX, planner};
use rayos_reconciler::Reconciler;
use rayos_timeline::{PlanObserver, ProblemObserver, TimelineEvent};

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[
        super::commands::COMMANDS,
        super::changes::COMMANDS,
        super::overview::COMMANDS,
    ],
    controllers: &[resource::CONTROLLER],
    limits: &[rayos_planner::LIMITS],
    ..SubsystemEntry::with_constructor(|cx| {
        timeline::identify_containers_with(cx, identify_container);
        Box::<Scheduler>::default()
    })
};

/// The interval between scheduling rounds. Running one in every tick would be wasteful.
pub(crate) const ROUND: Duration = Duration::from_millis(50);
/// Interval at which a node without services checks for new ones.
pub(crate) const IDLE_ROUND: Duration = Duration::from_millis(500);
/// After this long without a change, a node with services runs a round only to renew its lease.
const REST_AFTER: Duration = Duration::from_secs(2);
/// The options of the background job that computes a plan. The job has priority over the programs of containers.
const PLANNING: JobOptions = JobOptions {
    priority: 2,
    ..JobOptions::normal(Duration::from_millis(1))
};

counters! {
    /// Scheduler counters of this node.
    pub struct Counters: "schedule" {
        /// Plans that this node has proposed.
        plans,
        /// Reports that this node has sent.
        reports,
        /// Writes of reports or plans that the replicated store rejected.
        writes_failed,
        /// Containers that have migrated to this node.
        migrations,
        /// Migrations from this node that have failed.
        migrations_failed,
    }
}

#[derive(Default)]
pub struct Scheduler {
    pub(in crate::workloads) state: ScheduleState,
    pub(in crate::workloads) leases: NodeLeases,
    pub(super) images: ImageReplicator,
    /// The error, if any, that keeps this node from reading or writing the schedule.
    pub(super) problem: Option<String>,
    pub(super) reader: ScheduleReader,
    pub(super) services: Vec<ConfiguredService>,
    pub(super) update_turn: Option<UpdateTurn>,
    /// Whether the configuration has changed since the last round.
    is_reconfigured: bool,
    pub(super) bound: BoundServices,
    pub(in crate::workloads) cron: CronAgent,
    pub(in crate::workloads) inventory: Inventory,
    /// A random number that identifies this boot of the node, for `NodeReport::boot`.
    boot: Option<u64>,
    outage: OutageAgent,
    pub(in crate::workloads) power: PowerStage,
    migrator: Migrator,
    gauge: ResourceGauge,
    /// Commands that wait for the state to change.
    pub(in crate::workloads) watchers: Vec<Sender<()>>,
    timer: RoundTimer,
    reporter: Reporter,
    planning: Planning,
    plan_observer: PlanObserver,
    problem_observer: ProblemObserver,
    /// Whether the state has changed since a plan was last computed.
    is_stale: bool,
    counters: Counters,
}

/// Decides when the next round runs.
#[derive(Default)]
struct RoundTimer {
    due: Option<Instant>,
    /// Whether the last round had services, containers or images to look after.
    is_active: bool,
    last_round: Instant,
    round_count: u64,
    inputs: RoundInputs,
    /// When `inputs` last changed.
    changed_at: Instant,
}

impl RoundTimer {
    /// Ends the rest if a round has something to react to.
    fn watch_inputs(&mut self, cx: &KernelContext) {
        let inputs = RoundInputs::read(cx);
        if inputs != self.inputs {
            self.inputs = inputs;
            self.changed_at = cx.now();
            self.due = self.due.min(Some(self.last_round + ROUND));
        }
    }
}

/// Lets a later subsystem work once after each round, without a timer.
///
/// That subsystem may be idle. A round that sees a change wakes it at once, and any other within 20 ms.
#[derive(Default)]
pub(crate) struct RoundCursor(u64);

impl RoundCursor {
    /// Returns whether a round has run since the last call.
    pub(crate) fn maybe_advance(&mut self, cx: &KernelContext) -> bool {
        let count = cx.get::<Scheduler>().timer.round_count;
        core::mem::replace(&mut self.0, count) != count
    }
}

/// The changes that need a prompt round, in a form that is cheap to compare in every tick. Any other change is noticed
/// by the round that renews the lease.
#[derive(Default, PartialEq, Eq)]
struct RoundInputs {
    applied_index: u64,
    ready_count: usize,
}

impl RoundInputs {
    fn read(cx: &KernelContext) -> Self {
        let containers = cx.get::<Containers>().table.listed();
        let running = containers.filter(|it| it.state() == ContainerState::Running);
        Self {
            applied_index: cx.get::<Database>().applied_index(),
            ready_count: running.filter(|it| it.probes.is_ready()).count(),
        }
    }
}

/// Writes this node's reports, one at a time.
#[derive(Default)]
struct Reporter {
    /// The last report that has renewed the lease, and when.
    sent: Option<(Instant, NodeReport)>,
    /// Whether this node has been the only node of the cluster since it sent its last report.
    has_been_alone: bool,
    writing: Option<Receiver<SystemResult>>,
}

impl Reporter {
    fn is_due(&self, now: Instant, report: &NodeReport) -> bool {
        let sent = self.sent.as_ref();
        sent.is_none_or(|(at, last)| now >= *at + HEARTBEAT_INTERVAL || last != report)
    }

    fn write(&mut self, heartbeat: u64, report: &NodeReport, cx: &mut KernelContext) {
        let update = state::report_update(node(cx), heartbeat, report);
        self.writing = Some(write(update, cx));
    }
}

#[derive(Default)]
enum Planning {
    #[default]
    Idle,
    Computing(Receiver<Option<Plan>>),
    Writing(Receiver<SystemResult>),
}

impl Scheduler {
    pub(super) fn reconfigure(&mut self, services: Vec<ConfiguredService>) {
        self.services = services;
        self.is_reconfigured = true;
        self.timer.due = Some(Instant::ZERO);
    }

    /// Sets which node is having its kernel updated, and treats that node as drained. The configuration is not changed,
    /// so the drains that the admin has set stay as they are.
    pub(crate) fn set_update_turn(&mut self, turn: Option<UpdateTurn>, cx: &mut KernelContext) {
        self.update_turn = turn;
        self.is_reconfigured = true;
        self.read(cx);
    }

    pub(in crate::workloads) fn round(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        self.read(cx);
        self.inventory.refresh(&self.state, cx);
        let has_leader = cx.get::<Database>().has_leader();
        self.images.reconcile(&self.state, has_leader, cx);

        let ScheduleState { desired, plan, .. } = &self.state;
        let has_services =
            !(desired.services.is_empty() && plan.rollouts.is_empty() && plan.replicas.is_empty());
        let has_work =
            has_services || !self.cron.table.is_empty() || !desired.power_offs.is_empty();
        let is_held = self.leases.is_held(now);
        let has_containers = cx
            .get::<Containers>()
            .table
            .workloads(Binding::Cluster)
            .next()
            .is_some();
        self.timer.is_active = has_work
            || is_held
            || has_containers
            || !self.images.is_idle()
            || !self.migrator.known.is_empty();

        if self.timer.is_active {
            let mut report = self.follow(cx);
            self.power.amend(&mut report, cx);
            if has_work {
                self.report(report, cx);
            }
            self.plan(cx);
            let is_planner = self.is_planner(cx);
            if is_planner {
                for event in self.problem_observer.observe(now, &self.state) {
                    record_of_service(cx, event);
                }
            }
            self.cron.round(&self.state, is_planner, cx);
        }

        if !has_work {
            self.report_bound(cx);
        }

        let mut due = if self.timer.is_active {
            now + ROUND
        } else {
            // Timers that end at multiples of their periods share a tick.
            now.next_multiple(IDLE_ROUND)
        };
        if is_held && let Some(expiry) = self.leases.expiry() {
            if self.may_rest(now)
                && let Some((reported_at, _)) = self.reporter.sent
            {
                due = due.max(reported_at + HEARTBEAT_INTERVAL);
            }
            due = due.min(expiry);
        }
        self.timer.due = Some(due);
        self.timer.last_round = now;
        self.timer.round_count += 1;
    }

    /// Only a node that is alone comes to rest, because the heartbeats of others change the store.
    fn may_rest(&self, now: Instant) -> bool {
        now >= self.timer.changed_at + REST_AFTER
            && self.images.is_idle()
            && self.state.desired.power_offs.is_empty()
    }

    fn read(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let database = cx.get::<Database>();
        let mut has_changed = core::mem::take(&mut self.is_reconfigured);
        if self.cron.maybe_read(self.leases.is_held(now), cx) {
            has_changed = true;
        }

        if database.is_running() {
            let table = |name: &str| database.table(name);
            let read = self
                .reader
                .read(now, table, &mut self.state, &mut self.leases);
            if read == Some(true) {
                has_changed = true;
            }
            if read.is_none() {
                self.problem = Some(
                    "the scheduler's state is from another version of RayOS; update this node"
                        .into(),
                );
            }
        }

        let awaited = self.outage.step(&self.leases, cx);
        if awaited != self.state.awaited {
            self.state.awaited = awaited;
            has_changed = true;
        }

        if has_changed {
            self.state.desired = self.desired_state(cx.config.current());
            self.record_events(cx);
            self.is_stale = true;
            self.inventory.is_stale = true;
            for watcher in self.watchers.drain(..) {
                watcher.send(());
            }
        }

        cx.with(|it: &mut Networking, cx| it.follow(&self.state, has_changed, cx));

        if let (PowerStage::Expected(until), Some(boot)) = (self.power, self.boot)
            && now < until
            && self.state.is_powering_off(node(cx), boot)
        {
            let text = format_args!("the cluster is powering off");
            cx.write_log(Level::Warn, "power", text);
            self.power = PowerStage::StoppingContainers;
        }
    }

    /// Records the changes of the plan in the cluster's timeline of events. Every node tracks the changes, because it
    /// may become the next leader. Only a leader that holds its lease records them, because a node without a lease may
    /// be replaying old plans.
    fn record_events(&mut self, cx: &KernelContext) {
        let events = self.plan_observer.observe(&self.state);
        if self.leases.may_plan(cx.now()) && cx.get::<Database>().is_leader() {
            for event in events {
                record_of_service(cx, event);
            }
        }
    }

    fn migrate(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let node = node(cx);
        let state = &self.state;
        let before = self.migrator.known.clone();
        let unavailable = self.images.failures.keys().copied().collect();

        let has_lease = self.leases.is_held(now);
        let containers = cx.get_mut::<Containers>();
        if !has_lease
            && let Some(active) = &mut containers.migration
            && let Some(migration) = active.moving()
        {
            migration.on_lease_lost();
        }
        let mut mover = Mover {
            now,
            node,
            state,
            containers,
            unavailable,
        };
        self.migrator.step(node, state, has_lease, &mut mover);

        for replica in &state.plan.replicas {
            let Some(PlannedMigration { number, .. }) = replica.migration else {
                continue;
            };
            let name = replica.name();
            let known = self.migrator.known.get(&number);
            if known == before.get(&number) {
                continue;
            }
            match known {
                Some(Some(MigrationOutcome::Arrived { .. })) => {
                    self.counters.migrations += 1;
                    cx.write_log(
                        Level::Info,
                        "schedule",
                        format_args!("{name} has migrated from node {}", replica.node),
                    );
                }
                Some(Some(MigrationOutcome::Kept(why))) => {
                    self.counters.migrations_failed += 1;
                    cx.write_log(
                        Level::Warn,
                        "schedule",
                        format_args!("cannot migrate {name}: {why}"),
                    );
                }
                _ => {}
            }
        }
    }

    fn reconcile(&mut self, binding: Binding, cx: &mut KernelContext) -> ReconcileOutcome {
        let (state, node) = match binding {
            Binding::Cluster => (&self.state, node(cx)),
            Binding::Node => (&self.bound.state, self.bound.node),
        };
        cx.with(|containers: &mut Containers, cx| {
            let reconciler = Reconciler {
                now: cx.now(),
                node,
                boot: self.boot.unwrap_or(0),
                binding,
                state,
                leases: &self.leases,
            };
            let round = ReconcileRound {
                reconciler,
                network: cx.get(),
                catalog: catalog_of(cx),
                containers,
            };
            let outcome = round.run();
            containers.table.apply_fences(cx);
            outcome
        })
    }

    pub(super) fn follow_bound(&mut self, cx: &mut KernelContext) -> ReconcileOutcome {
        self.bound.refresh(cx.now(), &cx.get::<Containers>().table);
        let outcome = self.reconcile(Binding::Node, cx);
        self.bound.on_reconciled(&outcome, cx.now() + ROUND);
        outcome
    }

    /// Returns the state of either the cluster's services or those bound to this node, with their replicas' latest
    /// statuses.
    pub(in crate::workloads) fn view(
        cx: &KernelContext,
        binding: Binding,
    ) -> Cow<'_, ScheduleState> {
        let scheduler = cx.get::<Self>();
        if binding == Binding::Cluster {
            return Cow::Borrowed(&scheduler.state);
        }
        let mut bound = scheduler.bound.clone();
        bound.refresh(cx.now(), &cx.get::<Containers>().table);
        Cow::Owned(bound.state)
    }

    pub(in crate::workloads) fn boot(&mut self, cx: &mut KernelContext) -> u64 {
        *self
            .boot
            .get_or_insert_with(|| u64::from_le_bytes(cx.random_bytes()))
    }

    fn follow(&mut self, cx: &mut KernelContext) -> NodeReport {
        self.gauge.step(&self.state, cx);
        self.migrate(cx);

        let boot = self.boot(cx);
        let outcome = self.reconcile(Binding::Cluster, cx);
        if self.leases.is_held(cx.now()) {
            self.cron.execs.follow(&self.cron.table, boot, cx);
        }

        let mut runs = replica_runs(&self.state.plan, cx);
        runs.extend(outcome.refused_runs);
        let node = node(cx);
        let plan = &self.state.plan;
        let config = &cx.boot_view().config;
        let stack = cx.get::<Network>().stack();
        let card_addresses = Vec::from_iter(stack.addresses().chain(stack.link_local_addresses()));

        NodeReport {
            plan: plan.number,
            address: match cx.get::<Cluster>().node_id() {
                // A report from a time without a link arrives when the link is back. If it had no address, the other
                // nodes would drop their routes and connections to this node's replicas.
                Some(_) => {
                    let current = cx.get::<Network>().stack().peer_network();
                    let reported = self.state.reports.get(&node).and_then(|it| it.address);
                    current.map(|own| own.address).or(reported)
                }
                None => Some(Ipv4Addr::LOCALHOST.into()),
            },
            is_in_cluster_subnet: self.is_in_cluster_subnet(cx),
            region: config.cluster.region.as_ref().map(ToString::to_string),
            capacity: self.gauge.capacity(cx),
            load: self.gauge.load,
            savable: savable_replicas(&cx.get::<Containers>().table),
            migrations: self.migrator.known.clone(),
            replicas: outcome.statuses,
            images: reported_images(&self.state, cx),
            boot,
            runs,
            bound: bound_runs(cx),
            execs: self.cron.execs.statuses(&self.cron.table),
            machine_bytes: self.gauge.machine_bytes,
            linux_memory: linux_memory(cx),
            memory: self.gauge.memory.report(),
            unpacked: reported_unpacked(cx),
            card_addresses,
            lan_addresses: cx
                .get::<Network>()
                .container_router
                .borrow()
                .lan_addresses()
                .collect(),
            is_ready_for_power_off: false,
        }
    }

    /// Without a link, the last report stays valid, as for the node's address.
    fn is_in_cluster_subnet(&self, cx: &KernelContext) -> bool {
        let stack = cx.get::<Network>().stack();
        let Some(subnet) = stack.peer_network() else {
            let reported = self.state.reports.get(&node(cx));
            return reported.is_some_and(|it| it.is_in_cluster_subnet);
        };

        // In a subnet that includes the addresses of replicas, those could belong to other hosts.
        cx.get::<Cluster>().node_id().is_some()
            && !subnet.contains(state::address_of(0))
            && stack
                .cluster
                .configured()
                .iter()
                .any(|it| subnet.contains(*it))
    }

    fn report(&mut self, report: NodeReport, cx: &mut KernelContext) {
        let now = cx.now();
        if let Some(receiver) = &self.reporter.writing
            && let Some(reply) = receiver.try_recv()
        {
            self.reporter.writing = None;
            self.on_written(reply.ok());
        }

        let is_due = self.reporter.is_due(now, &report);
        let is_alone = is_only_member(cx);
        self.reporter.has_been_alone &= is_alone;
        if !is_due || self.reporter.writing.is_some() {
            return;
        }

        let is_stored =
            self.problem.is_none() && self.state.reports.get(&node(cx)) == Some(&report);
        // The only node of a cluster renews its lease without writing a report. No other node would read the report,
        // and the writes would wear out the disk.
        let is_renewed = is_stored
            && self.reporter.has_been_alone
            && self.leases.maybe_renew_alone(now, node(cx));
        if !is_renewed {
            let heartbeat = u64::from_le_bytes(cx.random_bytes());
            self.leases.on_heartbeat_sent(now, heartbeat);
            self.reporter.write(heartbeat, &report, cx);
            self.reporter.has_been_alone = is_alone;
            self.counters.reports += 1;
        }

        self.reporter.sent = Some((now, report));
    }

    /// Sends a report while the cluster has no services, if the status of a container bound to this node has changed.
    /// Those containers need no lease, so no heartbeats are written in between.
    fn report_bound(&mut self, cx: &mut KernelContext) {
        let bound = &self.inventory.bound;
        let stored = self.state.reports.get(&node(cx));
        let is_known = stored.map_or(bound.is_empty(), |it| it.bound == *bound);
        let database = cx.get::<Database>();
        let has_readers = database.has_leader() && database.member_roles().nth(1).is_some();
        self.reporter.writing.take_if(|it| it.is_ready());
        if !is_known && has_readers && self.reporter.writing.is_none() {
            let report = self.follow(cx);
            let heartbeat = u64::from_le_bytes(cx.random_bytes());
            self.reporter.write(heartbeat, &report, cx);
            self.counters.reports += 1;
        }
    }

    fn plan(&mut self, cx: &mut KernelContext) {
        self.planning = match core::mem::take(&mut self.planning) {
            Planning::Computing(receiver) => match receiver.try_recv() {
                None => Planning::Computing(receiver),
                Some(Ok(Some(plan))) => {
                    log_changes(&self.state, &plan, cx);
                    self.counters.plans += 1;
                    // Mark the state as changed, so that the plan is computed again if this write fails.
                    self.is_stale = true;
                    Planning::Writing(write(state::plan_update(&plan), cx))
                }
                Some(_) => Planning::Idle,
            },
            Planning::Writing(receiver) => match receiver.try_recv() {
                None => Planning::Writing(receiver),
                Some(reply) => {
                    self.on_written(reply.ok());
                    self.begin_planning(cx).unwrap_or_default()
                }
            },
            Planning::Idle => self.begin_planning(cx).unwrap_or_default(),
        };
    }

    /// Whether this node computes the plans. A leader that could not read its configuration must not, because it would
    /// see no services and stop them all. While the cluster powers off, the plan stays as it is for the next boot.
    fn is_planner(&self, cx: &KernelContext) -> bool {
        cx.config.disk == ConfigDisk::Loaded
            && !self.power.has_begun()
            && self.leases.may_plan(cx.now())
            && cx.get::<Database>().is_leader()
    }

    /// Starts computing a plan. Any node could do this, but only the leader does, to avoid duplicate work.
    fn begin_planning(&mut self, cx: &mut KernelContext) -> Option<Planning> {
        if !self.is_planner(cx) {
            return None;
        }
        if let Some(request) = self.reader.next_cleanup(&self.state) {
            return Some(Planning::Writing(write(request, cx)));
        }
        if !self.is_stale {
            return None;
        }
        let state = self.state.clone();
        let receiver = cx
            .start_job(PLANNING, move || planner::next_plan(&state))
            .ok()?;
        self.is_stale = false;
        Some(Planning::Computing(receiver))
    }

    /// Records the result of a write. `None` means that the store has dropped the request.
    fn on_written(&mut self, reply: Option<SystemResult>) {
        self.problem = match reply {
            Some(Ok(_)) => None,
            Some(Err(error)) => Some(error.to_string()),
            None => Some("the store is not available; see raft status".into()),
        };
        if self.problem.is_some() {
            self.counters.writes_failed += 1;
        }
    }
}

/// Whether the replicated store works, and this node is the only one in its Raft group, counting learners too.
fn is_only_member(cx: &KernelContext) -> bool {
    let database = cx.get::<Database>();
    database.member_roles().count() == 1
        && database.is_leader()
        && database.unavailable_reason().is_none()
}

fn write(update: TableUpdate, cx: &mut KernelContext) -> Receiver<SystemResult> {
    cx.get_mut::<Database>().update_table(update)
}

fn log_changes(before: &ScheduleState, plan: &Plan, cx: &KernelContext) {
    for replica in plan
        .replicas
        .iter()
        .filter(|it| it.id > before.plan.last_id)
    {
        cx.write_log(
            Level::Info,
            "schedule",
            format_args!("placing {} on node {}", replica.name(), replica.node),
        );
    }
    for (name, rollout) in &plan.rollouts {
        let was_rejected = before
            .plan
            .rollouts
            .get(name)
            .is_some_and(|it| it.rejected.is_some());
        if !was_rejected && let Some(rejected) = &rollout.rejected {
            cx.write_log(
                Level::Warn,
                "schedule",
                format_args!("rolling back {name}: {}", rejected.crash.reason),
            );
        }
    }
}

/// Adds an event whose subject is a service to the timeline of its project.
pub(crate) fn record_of_service(cx: &KernelContext, mut event: TimelineEvent) {
    event.project = confinement::project_of(cx.config.current(), &event.subject);
    timeline::record(cx, event);
}

impl Subsystem for Scheduler {
    /// Runs a round if one is due. The control loop calls this before it runs the containers. So if this machine has
    /// been paused and its lease has expired meanwhile, the scheduler notices that before any container runs again.
    fn receive(&mut self, cx: &mut KernelContext) {
        if self.timer.due.is_none_or(|due| due <= cx.now()) {
            self.round(cx);
        }
        if self.bound.due.is_some_and(|due| due <= cx.now()) {
            self.follow_bound(cx);
        }

        // The address has its turn here, because it needs the drained nodes that the round has just read.
        let address_due = cx.get::<Networking>().address.due;
        if address_due.is_some_and(|due| due <= cx.now()) {
            cx.with(|it: &mut Networking, cx| it.address.round(&self.state.desired.drained, cx));
        }
    }

    fn step(&mut self, cx: &mut KernelContext) {
        if self.timer.is_active {
            self.timer.watch_inputs(cx);
        }
        self.cron.execs.step(cx);
        if cx.get::<Cluster>().node_id().is_some() {
            self.images.step(cx);
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let address_due = cx.get::<Networking>().address.due;
        let others = self.bound.due.into_iter().chain(address_due);
        if self.timer.is_active || self.is_reconfigured || cx.get::<Database>().is_running() {
            others.chain(self.timer.due).min()
        } else {
            others.min()
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        !self.timer.is_active && self.bound.due.is_none() && self.images.is_idle()
    }

    fn are_workloads_stopped(&self) -> bool {
        !matches!(
            self.power,
            PowerStage::ShuttingDown | PowerStage::WaitingForOthers
        )
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        self.cron.visit_warnings(visit);
        if let Some(warning) = self.images.standby.warning() {
            visit("containers images", format_args!("{warning}"));
        }
        outage::visit_warnings(&self.state, visit);
    }

    fn complete_change(
        &self,
        cx: &KernelContext,
        draft: &mut Configuration,
    ) -> Result<(), Failure> {
        confinement::assign_addresses(cx.config.current(), draft)
    }

    fn authorize(
        &mut self,
        cx: &mut KernelContext,
        request: &CommandRequest<'_>,
    ) -> Result<(), Failure> {
        match referral::refer(&self.state, cx, request) {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(SCHEDULED_SERVICES_MAX, used: self.state.desired.services.len()));
        visit(&usage!(REPLICAS_MAX, used: self.state.plan.replicas.len()));
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.counters.visit(&[], visit);
        self.cron.visit_measurements(visit);
        let state = &self.state;
        for name in state.desired.services.keys() {
            if state.desired.jobs.contains(name) {
                continue;
            }
            let wanted = state.wanted_running(name);
            let ready = state.ready_replicas(name).count();
            let missing = Value::Gauge(wanted.saturating_sub(ready) as u64);
            let help = "Replicas of a service that are not ready.";
            emit(
                &[("service", name)],
                visit,
                &[("schedule_replicas_missing", help, missing)],
            );
            if wanted > 0 {
                let help = "Ready replicas of a service that is not scaled to zero.";
                let ready = ("schedule_replicas_ready", help, Value::Gauge(ready as u64));
                emit(&[("service", name)], visit, &[ready]);
            }
        }
    }
}

impl WorkloadRules for Scheduler {
    fn authorize_change(
        &self,
        cx: &KernelContext,
        author: Subject,
        draft: &mut Configuration,
    ) -> Result<(), Failure> {
        confinement::check(cx, author, draft)?;
        confinement::mark_projects(cx.config.current(), draft)
    }

    fn add_claims(&self, cx: &KernelContext, config: &Configuration, claims: &mut Claims) {
        self.add_workload_claims(cx, config, claims);
    }

    fn is_elastic_service(&self, config: &Configuration, key: &ResourceKey) -> bool {
        confinement::is_elastic_service(config, key)
    }

    fn project_of_service(&self, config: &Configuration, service: &str) -> Option<String> {
        confinement::project_of(config, service)
    }
}
