//! Each row of a table has events, and the actions of the next round.

use super::*;
use crate::Exit;
use Event::*;
use Kind::*;
use rayos_planner::dependency::{ComposeContainer, resume_order};
use rayos_planner::state::{PlannedMigration, ReplicaPhase, Service, ServiceTemplate};
use rayos_service_spec::lifecycle::{Dependency, DependencyCondition, RestartPolicy};
use rayos_service_spec::mounts::VolumeMount;
use rayos_service_spec::network::PublishedPort;
use rayos_service_spec::project::ProjectName;

const PASSES_MAX: usize = 8;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Ordinary,
    Exclusive,
    Bound,
    /// A retained replica with a restart policy, which may fail over.
    Retained,
    /// A retained replica without a restart policy.
    RunsOnce,
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Leaves,
    Stays,
    /// The plan no longer has the replica, except as a retained one.
    Dropped,
    Deleted,
    /// The plan has the replica again, as it was at first.
    Restored,
    /// The replica gets a new revision, which says whether it can be applied in place.
    Revised(bool),
    NextRun,
    Migrates,
    Accepted(bool),
    FenceEndsMigration,
    LeaseLost,
    LeaseBack,
    Rebooted,
    PowersOff,
    Clients(Option<bool>),
    StoppedByHand,
    Exits,
    Cleaned(Cleanup),
    Seconds(u64),
}

const DONE: Event = Cleaned(Cleanup::Done);

struct Container {
    name: String,
    revision: u32,
    lifecycle: Lifecycle,
    cleanup: Cleanup,
    is_fenced: bool,
}

impl Container {
    fn end(&mut self, now: Instant) {
        let delays = Duration::ZERO..=Duration::ZERO;
        self.lifecycle
            .on_exit(now, Exit::with_code(0), RestartPolicy::Never, &delays);
        self.cleanup = Cleanup::Exit;
    }

    /// A process ends only with the event `Exits`, unless it is killed.
    fn stop(&mut self, now: Instant, cause: StopCause) {
        let must_wait = self.lifecycle.has_process() && cause != StopCause::LeaseLost;
        if self.lifecycle.stop(now, cause).is_ok() && !must_wait {
            self.end(now);
        }
    }
}

/// Node 1, whose plan has one replica of `web`. It applies actions as the kernel does.
struct Node {
    kind: Kind,
    now: Instant,
    boot: u64,
    has_lease: bool,
    state: ScheduleState,
    spec: ServiceSpec,
    containers: Vec<Container>,
    is_updatable: bool,
    is_arriving: bool,
    fence_ends_migration: bool,
    has_clients: Option<bool>,
}

impl Node {
    fn new(kind: Kind) -> Self {
        let mut node = Self {
            kind,
            now: Instant::ZERO,
            boot: 0,
            has_lease: true,
            state: ScheduleState::default(),
            spec: ServiceSpec::default(),
            containers: Vec::new(),
            is_updatable: false,
            is_arriving: false,
            fence_ends_migration: false,
            has_clients: Some(false),
        };
        node.on_event(Restored);
        node
    }

    fn running(kind: Kind) -> Self {
        let mut node = Self::new(kind);
        node.round();
        node
    }

    fn binding(&self) -> Binding {
        if self.kind == Bound {
            Binding::Node
        } else {
            Binding::Cluster
        }
    }

    fn template(&mut self) -> &mut ServiceTemplate {
        &mut self
            .state
            .plan
            .rollouts
            .entry("web".into())
            .or_default()
            .target
    }

    fn restore_plan(&mut self) {
        let mut replica = Replica {
            id: 1,
            node: 1,
            service: "web".into(),
            ..Replica::default()
        };
        replica.revision = self.template().revision;
        replica.needs.binding = self.binding();
        replica.needs.is_exclusive = self.kind == Exclusive;
        self.state.plan.replicas = vec![replica];

        if matches!(self.kind, Retained | RunsOnce) {
            let mut retained = RetainedReplica::default();
            retained.id = 1;
            retained.node = 1;
            retained.status.run = 1;
            retained.request.has_restart_policy = self.kind == Retained;
            retained.fails_over_since = (self.kind == Retained).then_some(0);
            self.state.plan.retained.insert("web".into(), retained);
        }
    }

    fn on_event(&mut self, event: Event) {
        let now = self.now;
        let plan = &mut self.state.plan;
        match (
            event,
            plan.replicas.first_mut(),
            self.containers.first_mut(),
        ) {
            (Leaves, Some(replica), _) => replica.phase = ReplicaPhase::Leaving(1),
            (Stays, Some(replica), _) => replica.phase = ReplicaPhase::Active,
            (Dropped, ..) => plan.replicas.clear(),
            (Deleted, ..) => {
                plan.replicas.clear();
                plan.retained.clear();
            }
            (Restored, ..) => self.restore_plan(),
            (Revised(is_updatable), Some(replica), _) => {
                replica.revision += 1;
                self.template().revision += 1;
                self.is_updatable = is_updatable;
            }
            (NextRun, ..) => plan.retained.values_mut().for_each(|it| it.status.run += 1),
            (Migrates, Some(replica), _) => {
                replica.migration = Some(PlannedMigration {
                    number: 1,
                    to: 2,
                    request_id: None,
                });
            }
            (Accepted(is_arriving), ..) => self.is_arriving = is_arriving,
            (FenceEndsMigration, ..) => self.fence_ends_migration = true,
            (LeaseLost, ..) => self.has_lease = false,
            (LeaseBack, ..) => self.has_lease = true,
            (Rebooted, ..) => {
                self.boot += 1;
                self.containers.clear();
            }
            (PowersOff, ..) => _ = self.state.desired.power_offs.insert(1, self.boot),
            (Clients(has_clients), ..) => self.has_clients = has_clients,
            (StoppedByHand, _, Some(own)) => own.stop(now, StopCause::Requested(StopOptions::KILL)),
            (Exits, _, Some(own)) if own.lifecycle.has_process() => own.end(now),
            (Cleaned(cleanup), _, Some(own)) => own.cleanup = cleanup,
            (Seconds(count), ..) => self.now = now + Duration::from_secs(count),
            _ => {}
        }
    }

    fn actions(&self) -> Vec<(String, Action)> {
        let mut leases = NodeLeases::default();
        if self.has_lease {
            leases.on_heartbeat_sent(self.now, 1);
            leases.on_heartbeat_seen(self.now, 1, 1);
        }

        let workloads = Vec::from_iter(self.containers.iter().map(|it| Workload {
            name: &it.name,
            spec: &self.spec,
            revision: Some(it.revision),
            lifecycle: &it.lifecycle,
            cleanup: it.cleanup,
            is_fenced: it.is_fenced,
            is_arriving: self.is_arriving,
            fence_ends_migration: self.fence_ends_migration,
            has_clients: self.has_clients,
        }));
        let reconciler = Reconciler {
            now: self.now,
            node: 1,
            boot: self.boot,
            binding: self.binding(),
            state: &self.state,
            leases: &leases,
        };
        reconciler.actions(&workloads)
    }

    /// Applies an action, and returns its word in the tables.
    fn apply(&mut self, name: &str, action: &Action) -> &'static str {
        let now = self.now;
        if let Action::Create(replica) = action {
            self.containers.push(Container {
                name: name.into(),
                revision: replica.revision,
                lifecycle: Lifecycle::new(now),
                cleanup: Cleanup::Done,
                is_fenced: false,
            });
        }

        let retained = self.state.plan.retained.get("web");
        let own = self
            .containers
            .iter_mut()
            .find(|it| it.name == name)
            .unwrap();
        match action {
            Action::Create(_) => {}
            Action::Update(it) if self.is_updatable || retained.is_some() => {
                own.revision = it.revision
            }
            Action::Update(_) => own.lifecycle.assign(Assignment::Retiring),
            Action::BeginRun(_) => own.lifecycle.begin_run(&retained.unwrap().status, false),
            Action::Assign(assignment) => own.lifecycle.assign(*assignment),
            Action::Disable => {
                own.lifecycle.assign(Assignment::Disabled);
                own.stop(now, StopCause::Requested(StopOptions::default()));
            }
            Action::Await(service) => own.lifecycle.await_service(service.clone()),
            Action::Start => {
                assert!(
                    self.has_lease || self.kind == Bound,
                    "a start without a lease"
                );
                own.lifecycle.start().unwrap();
                own.lifecycle.on_started(now);
            }
            Action::Stop(options) => own.stop(now, StopCause::Requested(*options)),
            Action::Kill => {
                own.is_fenced = false;
                own.stop(now, StopCause::LeaseLost);
            }
            Action::Fence => own.is_fenced = true,
            Action::Unfence => own.is_fenced = false,
            Action::Remove => self.containers.retain(|it| it.name != name),
        }
        word_of(action)
    }

    /// Applies actions until there are none, or the same ones, and returns their words.
    fn round(&mut self) -> String {
        let mut words = Vec::new();
        let mut previous = Vec::new();
        for _ in 0..PASSES_MAX {
            let actions = self.actions();
            if actions == previous {
                return words.join(" ");
            }
            words.extend(
                actions
                    .iter()
                    .map(|(name, action)| self.apply(name, action)),
            );
            previous = actions;
        }
        panic!("no fixed point after {words:?}");
    }

    #[track_caller]
    fn check(&mut self, rows: &[(&[Event], &str)]) {
        for (index, (events, words)) in rows.iter().enumerate() {
            events.iter().for_each(|it| self.on_event(*it));
            assert_eq!(
                self.round(),
                *words,
                "{:?}, row {index}: {events:?}",
                self.kind
            );
        }
    }

    /// Adds the service `db`, whose replica on node 2 is not ready.
    fn add_database(&mut self) {
        let replica = Replica {
            id: 2,
            node: 2,
            service: "db".into(),
            ..Replica::default()
        };
        let service = Service {
            replicas: 1,
            template: ServiceTemplate::default(),
        };
        self.state.plan.replicas.push(replica);
        self.state.desired.services.insert("db".into(), service);
    }
}

fn word_of(action: &Action) -> &'static str {
    match action {
        Action::Create(_) => "create",
        Action::Update(_) => "update",
        Action::BeginRun(_) => "begin",
        Action::Assign(Assignment::Enabled) => "enable",
        Action::Assign(Assignment::Draining { .. }) => "drain",
        Action::Assign(Assignment::Retiring) => "retire",
        Action::Assign(Assignment::Disabled) | Action::Disable => "disable",
        Action::Await(_) => "await",
        Action::Start => "start",
        Action::Stop(StopOptions::KILL) => "sigkill",
        Action::Stop(_) => "stop",
        Action::Kill => "kill",
        Action::Fence => "fence",
        Action::Unfence => "unfence",
        Action::Remove => "remove",
    }
}

#[test]
fn a_replica_starts_only_if_the_node_may_run_it() {
    let rows: [(_, &[Event], _); _] = [
        (Ordinary, &[], "create enable start"),
        (Ordinary, &[LeaseLost], ""),
        (Ordinary, &[Leaves], ""),
        (Ordinary, &[Migrates], ""),
        (Ordinary, &[PowersOff], "create enable"),
        (Bound, &[LeaseLost], "create enable start"),
        (Bound, &[Leaves], "create"),
        (Retained, &[], "create begin start"),
        (Retained, &[LeaseLost], "create"),
        (Retained, &[Dropped], "create"),
        (Retained, &[Migrates], ""),
        (Retained, &[Rebooted], "create begin start"),
        (RunsOnce, &[Rebooted], "create"),
    ];
    for (kind, events, words) in rows {
        Node::new(kind).check(&[(events, words)]);
    }
}

#[test]
#[rustfmt::skip]
fn the_loss_of_the_lease_holds_only_what_may_start_elsewhere() {
    // The events with which the lease is lost, the actions then, and those when the lease is back.
    let rows: [(_, &[Event], _, _); _] = [
        (Ordinary, &[], "", ""),
        (Bound, &[], "", ""),
        (RunsOnce, &[], "", ""),
        (Exclusive, &[], "fence", "unfence"),
        (Retained, &[], "fence", "unfence"),
        (Exclusive, &[Leaves], "retire kill", ""),
        (Retained, &[Leaves], "kill", ""),
        (Ordinary, &[Dropped], "retire kill", ""),
        (Ordinary, &[Migrates], "", ""),
        (Exclusive, &[Migrates], "retire kill", ""),
        (Exclusive, &[Migrates, FenceEndsMigration], "fence", "unfence"),
        (Exclusive, &[Migrates, Exits, DONE], "", ""),
        (Exclusive, &[Exits, DONE], "", ""),
    ];
    for (kind, events, lost, back) in rows {
        let mut node = Node::running(kind);
        node.on_event(LeaseLost);
        node.check(&[(events, lost), (&[LeaseBack], back)]);
    }
}

#[test]
fn a_fenced_workload_that_the_plan_has_given_up_never_runs_again() {
    for (kind, event, words, afterwards) in [
        (Exclusive, Dropped, "retire kill", "remove"),
        (Exclusive, Leaves, "retire kill", "remove"),
        (Retained, Deleted, "retire kill", "remove"),
        (Retained, Leaves, "kill", ""),
        (Retained, NextRun, "kill", "begin start"),
    ] {
        let mut node = Node::running(kind);
        node.check(&[(&[LeaseLost], "fence"), (&[LeaseBack, event], words)]);
        node.check(&[(&[DONE], afterwards)]);
    }
}

#[test]
fn a_replica_drains_for_as_long_as_it_has_clients() {
    for (has_clients, seconds) in [(false, 1), (true, 15)] {
        Node::running(Ordinary).check(&[
            (&[Clients(Some(has_clients)), Leaves], "drain"),
            (&[Seconds(seconds - 1)], ""),
            (&[Seconds(1)], "retire stop"),
        ]);
    }
    Node::running(Ordinary).check(&[(&[Clients(None), Leaves], "retire stop")]);
    Node::running(Ordinary).check(&[(&[Clients(None), Dropped], "retire sigkill")]);
    Node::running(Ordinary).check(&[(&[Exits, DONE, Leaves], "retire remove")]);
    Node::running(Exclusive).check(&[(&[Leaves], "retire stop"), (&[LeaseLost], "kill")]);
}

#[test]
fn a_stop_that_is_under_way_keeps_its_timeout_when_the_replica_leaves() {
    Node::running(Exclusive).check(&[(&[StoppedByHand, Leaves], "retire"), (&[LeaseLost], "kill")]);
}

#[test]
#[rustfmt::skip]
fn a_workload_is_replaced_only_once_its_writes_are_durable() {
    Node::running(Ordinary).check(&[
        (&[Revised(true)], "update"),
        (&[Revised(false)], "update stop"),
        (&[Exits], ""),
        (&[Cleaned(Cleanup::Volumes)], ""),
        (&[DONE], "remove create enable start"),
        (&[StoppedByHand, Exits, DONE], "retire remove create enable start"),
    ]);
}

#[test]
fn a_bound_service_runs_again_only_if_it_is_enabled_again() {
    Node::running(Bound).check(&[
        (&[Leaves], "disable"),
        (&[Stays], "enable"),
        (&[Exits], "start"),
        (&[StoppedByHand, Exits, DONE], ""),
        (&[Leaves], "disable"),
        (&[Stays], "enable start"),
    ]);
}

#[test]
fn a_workload_that_has_been_accepted_is_not_stopped_before_it_arrives() {
    let mut node = Node::running(Exclusive);
    node.check(&[
        (&[Accepted(true), Leaves], ""),
        (&[Accepted(false)], "retire stop"),
    ]);
}

#[test]
fn each_run_of_a_retained_replica_begins_once() {
    Node::running(Retained).check(&[
        (&[Revised(false)], "update"),
        (&[Exits, DONE], ""),
        (&[NextRun], "begin start"),
        (&[Leaves], "stop"),
        (&[Exits, DONE, Dropped], ""),
        (&[Deleted], "retire remove"),
    ]);
}

#[test]
fn a_run_whose_end_the_node_has_missed_is_killed_before_the_next() {
    Node::running(Retained).check(&[
        (&[NextRun], "sigkill"),
        (&[Exits], ""),
        (&[Cleaned(Cleanup::Volumes)], "begin start"),
        (&[NextRun, Migrates], "sigkill"),
        (&[Exits, DONE], ""),
    ]);
}

#[test]
fn a_retained_replica_that_is_wanted_again_stops_retiring() {
    Node::running(Retained).check(&[
        (&[Deleted], "retire stop"),
        (&[Restored], "enable"),
        (&[Exits, DONE], ""),
    ]);
}

#[test]
fn a_replica_waits_for_its_dependency_without_a_limit() {
    let mut node = Node::new(Ordinary);
    node.add_database();
    let condition = DependencyCondition::Ready;
    node.template().dependencies = vec![Dependency {
        service: "db".into(),
        condition,
    }];
    node.check(&[(&[], "create enable await"), (&[Seconds(3600)], "")]);
    assert_eq!(node.containers[0].lifecycle.reason(), "waiting for db");

    node.state.desired.services.clear();
    node.check(&[(&[LeaseLost], ""), (&[LeaseBack], "start")]);
}

#[test]
fn a_resumed_run_waits_for_two_minutes_in_which_its_dependency_can_start() {
    let mut node = Node::new(Retained);
    node.add_database();
    let containers = [("web", "db"), ("db", "")].map(|(name, depends_on)| ComposeContainer {
        name: name.into(),
        project: "shop".into(),
        service: name.into(),
        depends_on: depends_on.into(),
    });
    node.state.desired.resume_after = resume_order(&containers);
    let retained = node.state.plan.retained.get_mut("web").unwrap();
    retained.status.starts = 1;

    node.check(&[(&[], "create begin await"), (&[Seconds(119)], "")]);
    node.check(&[
        (&[LeaseLost], "await"),
        (&[Seconds(600), LeaseBack], "await"),
    ]);

    // The node of the dependency is late.
    node.state.gone.insert(2);
    node.state.awaited.insert(2);
    node.check(&[(&[Seconds(119)], "await"), (&[Seconds(600)], "")]);

    node.state.gone.clear();
    node.check(&[
        (&[], "await"),
        (&[Seconds(119)], ""),
        (&[Seconds(1)], "start"),
    ]);
}

#[test]
fn a_successor_waits_for_a_predecessor_with_which_it_shares_something() {
    let [mut port, mut volume, mut pod, mut project] = <[ServiceSpec; 4]>::default();
    port.network.ports = vec![PublishedPort {
        node: 80,
        container: 80,
        is_udp: false,
    }];
    volume.mounts.volumes = Vec::from_iter(VolumeMount::parse("data:/data"));
    pod.placement.pod = rayos_service_spec::name::parse("shop");
    project.project = ProjectName::parse("shop");

    let waits = ("retire create stop enable", "remove start");
    let starts = ("retire create stop enable start", "remove");
    let nothing = ServiceSpec::default();
    for (spec, (first, then)) in [
        (port, waits),
        (volume, waits),
        (pod, waits),
        (project, waits),
        (nothing, starts),
    ] {
        let mut node = Node::running(Ordinary);
        node.spec = spec;
        node.state.plan.replicas[0].id = 2;
        node.check(&[(&[], first), (&[Exits], ""), (&[DONE], then)]);
    }
}

#[test]
#[rustfmt::skip]
fn any_events_lead_to_a_fixed_point_at_which_nothing_runs_twice() {
    const EVENTS: [Event; 18] = [
        Leaves, Stays, Dropped, Deleted, Restored, Revised(true), Revised(false), NextRun, Migrates,
        FenceEndsMigration, LeaseLost, LeaseBack, Rebooted, PowersOff, StoppedByHand, Exits, DONE, Seconds(15),
    ];
    for kind in [Ordinary, Exclusive, Bound, Retained, RunsOnce] {
        for number in 0..EVENTS.len().pow(3) {
            let events = [0, 1, 2].map(|it| EVENTS[number / EVENTS.len().pow(it) % EVENTS.len()]);
            let mut node = Node::running(kind);
            for batch in [&events[..1], &events[1..]] {
                batch.iter().for_each(|it| node.on_event(*it));
                node.round();

                let may_run = node.has_lease || !matches!(kind, Exclusive | Retained);
                let is_active = |it: &Container| it.lifecycle.has_process() && !it.is_fenced;
                assert!(may_run || !node.containers.iter().any(is_active), "{kind:?}: {events:?}");
            }
        }
    }
}
