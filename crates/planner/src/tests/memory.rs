//! Moves of Linux containers that use far more memory than they reserve.

mod rebalance;

use crate::planner::next_plan;
use crate::progress::{RolloutProgress, rollout_progress};
use crate::state::*;
use rayos_base::prng::Prng;
use rayos_service_spec::runtime::RuntimeKind;
use std::collections::BTreeMap;

const MIB: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Migrations {
    Succeed,
    Fail,
    Impossible,
}

const ALL_MIGRATIONS: [Migrations; 3] = [
    Migrations::Succeed,
    Migrations::Fail,
    Migrations::Impossible,
];

/// Nodes that follow each plan at once. Sizes are in MiB.
struct Cluster {
    state: ScheduleState,
    /// What each replica of a service uses.
    sizes: BTreeMap<String, u64>,
    migrations: Migrations,
    unready: Vec<&'static str>,
}

impl Cluster {
    fn new(rooms: &[u64]) -> Self {
        let mut state = ScheduleState::default();
        for (node, room) in (1..).zip(rooms) {
            let report = state.reports.entry(node).or_default();
            report.capacity.containers = 64;
            report.capacity.memory_bytes = room * MIB;
            report.memory.room_bytes = room * MIB;
        }
        Self {
            state,
            sizes: BTreeMap::new(),
            migrations: Migrations::Succeed,
            unready: Vec::new(),
        }
    }

    /// Starts an exclusive service on `node`. Services whose names begin with the same letter share a volume.
    fn run(&mut self, name: &str, node: NodeNumber, size: u64) {
        let mut template = ServiceTemplate {
            revision: self.sizes.len() as u32 + 1,
            ..ServiceTemplate::default()
        };
        template.needs.group = name.into();
        template.needs.resources.containers = 1;
        template.needs.resources.memory_bytes = 24 * MIB;
        template.needs.is_exclusive = true;
        template.needs.runtime = RuntimeKind::Linux;
        template.needs.volumes.push(name[..1].into());

        let desired = &mut self.state.desired;
        let service = desired.services.entry(name.into()).or_default();
        service.replicas = 1;
        service.template = template;
        self.sizes.insert(name.into(), size);

        let plan = &mut self.state.plan;
        let id = plan.next_id();
        let template = &self.state.desired.services[name].template;
        plan.replicas.push(Replica {
            id,
            service: name.into(),
            revision: template.revision,
            node,
            needs: template.needs.clone(),
            ..Replica::default()
        });
        self.settle();
    }

    fn report(&mut self) {
        let plan = &self.state.plan;
        for (node, report) in &mut self.state.reports {
            if self.state.gone.contains(node) {
                continue;
            }
            report.plan = plan.number;
            report.replicas.clear();
            report.savable.clear();
            report.memory.needs.clear();

            for replica in plan.replicas_on(*node).filter(|it| !it.is_leaving()) {
                if let Some(migration) = replica.migration {
                    let outcome = match (self.migrations, replica.node == *node) {
                        (Migrations::Succeed, true) => MigrationOutcome::Left(None),
                        (Migrations::Succeed, false) => MigrationOutcome::Arrived { broken: 0 },
                        (_, true) => MigrationOutcome::Kept("no memory".into()),
                        (_, false) => MigrationOutcome::Missed("no memory".into()),
                    };
                    let has_it = matches!(
                        outcome,
                        MigrationOutcome::Kept(_) | MigrationOutcome::Arrived { .. }
                    );
                    report.migrations.insert(migration.number, Some(outcome));
                    if !has_it {
                        continue;
                    }
                }

                let status = if self.unready.contains(&replica.service.as_str()) {
                    ReplicaStatus::Unready("it is busy".into())
                } else {
                    ReplicaStatus::Ready
                };
                report.replicas.insert(replica.id, status);
                let bytes = self.sizes[&replica.service] * MIB;
                report.memory.needs.insert(replica.id, bytes);
                if self.migrations != Migrations::Impossible {
                    report.savable.insert(replica.id);
                }
            }
        }
    }

    fn settle(&mut self) {
        for _ in 0..200 {
            self.report();
            let Some(plan) = next_plan(&self.state) else {
                return;
            };
            self.state.plan = plan;
        }
        panic!("the plan never settles");
    }

    fn drain(&mut self, node: NodeNumber) {
        self.state.desired.drained.insert(node);
        self.settle();
    }

    fn crash(&mut self, node: NodeNumber) {
        self.state.gone.insert(node);
        self.settle();
    }

    fn boot(&mut self, node: NodeNumber) {
        self.state.gone.remove(&node);
        self.settle();
    }

    fn node_of(&self, name: &str) -> Option<NodeNumber> {
        let replica = self.state.plan.replicas_of(name).next()?;
        Some(replica.node)
    }

    fn is_overfull(&self, node: NodeNumber) -> bool {
        let replicas = self.state.plan.replicas_on(node);
        let used: u64 = replicas.map(|it| self.sizes[&it.service]).sum();
        used * MIB > self.state.reports[&node].memory.room_bytes
    }
}

/// Nodes 2 and 3 have 300 MiB available together, but neither has enough for `a`.
fn tight_cluster() -> Cluster {
    let mut cluster = Cluster::new(&[400, 400, 400]);
    cluster.run("a", 1, 200);
    cluster.run("x", 2, 250);
    cluster.run("y", 3, 250);
    cluster
}

#[test]
fn a_drain_leaves_a_container_running_that_fits_on_no_other_node() {
    for migrations in ALL_MIGRATIONS {
        let mut cluster = tight_cluster();
        cluster.migrations = migrations;
        let replicas = cluster.state.plan.replicas.clone();
        cluster.drain(1);
        assert_eq!(cluster.state.plan.replicas, replicas);
        assert_eq!(cluster.state.memory_shortage("a"), Some(200 * MIB));

        cluster.sizes.insert("y".into(), 100);
        cluster.settle();
        assert_eq!(cluster.node_of("a"), Some(3), "{migrations:?}");
    }
}

#[test]
fn a_drain_does_not_stop_an_unready_container_that_fits_on_no_other_node() {
    let mut cluster = tight_cluster();
    cluster.unready.push("a");
    cluster.drain(1);
    assert_eq!(cluster.node_of("a"), Some(1));

    cluster
        .state
        .desired
        .services
        .get_mut("a")
        .unwrap()
        .replicas = 0;
    cluster.settle();
    assert_eq!(cluster.node_of("a"), None);
}

#[test]
fn a_drain_packs_whole_sandboxes_and_the_largest_first() {
    for migrations in ALL_MIGRATIONS {
        let mut cluster = Cluster::new(&[600, 300, 200]);
        cluster.migrations = migrations;
        cluster.run("a", 1, 90);
        cluster.run("b", 1, 100);
        cluster.run("c1", 1, 140);
        cluster.run("c2", 1, 140);
        cluster.drain(1);
        let nodes = ["a", "b", "c1", "c2"].map(|it| cluster.node_of(it));
        assert_eq!(nodes, [3, 3, 2, 2].map(Some), "{migrations:?}");
    }
}

#[test]
fn two_containers_do_not_stop_for_the_same_room() {
    let mut cluster = Cluster::new(&[500, 300]);
    cluster.migrations = Migrations::Impossible;
    cluster.run("a", 1, 200);
    cluster.run("b", 1, 200);
    cluster.drain(1);
    assert_eq!(["a", "b"].map(|it| cluster.node_of(it)), [Some(2), Some(1)]);
}

#[test]
fn a_migration_that_fails_on_a_node_that_has_filled_up_does_not_become_a_start_there() {
    let mut cluster = Cluster::new(&[400, 400]);
    cluster.migrations = Migrations::Fail;
    cluster.run("a", 1, 200);
    cluster.run("x", 2, 100);
    cluster.state.desired.drained.insert(1);
    cluster.state.plan = next_plan(&cluster.state).unwrap();
    assert!(cluster.state.plan.replicas[0].migration.is_some());

    cluster.sizes.insert("x".into(), 300);
    cluster.settle();
    assert_eq!(cluster.node_of("a"), Some(1));
}

#[test]
fn a_container_that_fits_nowhere_after_a_failover_waits_for_its_node() {
    let mut cluster = tight_cluster();
    cluster.crash(1);
    assert_eq!(cluster.node_of("a"), None);
    let RolloutProgress::Stalled(why) = rollout_progress(&cluster.state, "a") else {
        panic!("it is not stalled");
    };
    assert_eq!(cluster.state.memory_shortage("a"), Some(200 * MIB));
    assert!(why.contains("node 2: not enough memory: it needs 200 MiB, and 150 MiB are available"));

    cluster.state.long_gone.insert(1);
    cluster.settle();
    assert_eq!(cluster.node_of("a"), None);

    cluster.boot(1);
    assert_eq!(cluster.node_of("a"), Some(1));
}

#[test]
fn a_node_takes_back_all_that_it_ran_even_if_it_was_overfull() {
    let mut cluster = tight_cluster();
    cluster.run("b", 1, 220);
    cluster.crash(1);
    assert_eq!(["a", "b"].map(|it| cluster.node_of(it)), [None; 2]);
    cluster.boot(1);
    assert_eq!(["a", "b"].map(|it| cluster.node_of(it)), [Some(1); 2]);
}

#[test]
fn a_node_that_others_have_filled_since_does_not_take_its_container_back() {
    let mut cluster = tight_cluster();
    cluster.crash(1);
    cluster.crash(2);
    cluster.boot(1);
    assert_eq!(["x", "a"].map(|it| cluster.node_of(it)), [Some(1), None]);
}

#[test]
fn a_leak_that_has_outgrown_all_nodes_starts_on_an_empty_one_if_its_own_stays_away() {
    let mut cluster = Cluster::new(&[600, 400, 400]);
    cluster.run("a1", 1, 500);
    cluster.run("a2", 1, 90);
    cluster.run("x", 2, 50);
    cluster.crash(1);
    assert_eq!(cluster.node_of("a1"), None);

    cluster.state.long_gone.insert(1);
    cluster.settle();
    assert_eq!(["a1", "a2"].map(|it| cluster.node_of(it)), [Some(3); 2]);
}

#[test]
fn a_container_returns_to_a_node_that_reboots_for_an_update_and_not_to_a_smaller_one() {
    let mut cluster = Cluster::new(&[600, 300]);
    cluster.run("a", 1, 500);
    cluster.drain(1);
    assert_eq!(cluster.node_of("a"), Some(1));

    cluster.state.desired.rebooting = Some(1);
    cluster.crash(1);
    cluster.boot(1);
    cluster.state.desired.rebooting = None;
    cluster.state.desired.drained.clear();
    cluster.settle();
    assert_eq!(cluster.node_of("a"), Some(1));
}

#[test]
fn a_stop_or_a_new_version_forgets_the_measurement() {
    let mut cluster = tight_cluster();
    cluster.crash(1);
    assert_eq!(cluster.node_of("a"), None);
    let waiting = cluster.state.clone();

    for replicas in [0, 1] {
        cluster
            .state
            .desired
            .services
            .get_mut("a")
            .unwrap()
            .replicas = replicas;
        cluster.settle();
    }
    assert!(cluster.node_of("a").is_some());

    cluster.state = waiting;
    let desired = &mut cluster.state.desired;
    desired.services.get_mut("a").unwrap().template.revision = 99;
    cluster.settle();
    assert!(cluster.node_of("a").is_some());
}

#[test]
fn a_small_change_writes_no_plan_but_counts_in_a_failover() {
    let mut cluster = tight_cluster();
    cluster.sizes.insert("a".into(), 140);
    cluster.settle();

    let number = cluster.state.plan.number;
    cluster.sizes.insert("a".into(), 160);
    cluster.settle();
    assert_eq!(cluster.state.plan.number, number);

    cluster.crash(1);
    assert_eq!(cluster.node_of("a"), None);
}

#[test]
fn spare_room_must_take_each_sandbox_as_a_whole() {
    let mut cluster = Cluster::new(&[400, 400, 400]);
    cluster.run("a", 1, 100);
    cluster.run("b", 1, 100);
    cluster.run("x1", 2, 100);
    cluster.run("y", 3, 100);
    assert_eq!(cluster.state.node_without_spare_room(), None);

    // Nodes 1 and 3 have 500 MiB available together.
    cluster.run("x2", 2, 210);
    assert_eq!(cluster.state.node_without_spare_room(), Some(2));
}

#[test]
fn spare_room_for_webassembly_is_what_available_nodes_have_not_reserved() {
    let mut cluster = Cluster::new(&[50, 50, 50]);
    cluster.run("a", 1, 24);
    cluster.run("b", 1, 24);
    cluster.run("x", 2, 24);
    let state = &mut cluster.state;
    for replica in &mut state.plan.replicas {
        replica.needs.runtime = RuntimeKind::Wasm;
    }
    assert_eq!(state.node_without_spare_room(), None);

    state.desired.drained.insert(3);
    assert_eq!(state.node_without_spare_room(), Some(1));
}

#[test]
fn no_move_overfills_a_node_and_no_drain_leaves_a_container_down() {
    for seed in 0..60 {
        let prng = &mut Prng::new(seed);
        let mut cluster = Cluster::new(&[(); 3].map(|()| 300 + prng.below(300)));
        cluster.migrations = ALL_MIGRATIONS[seed as usize % 3];
        for (node, letters) in [(1, "abc"), (2, "def"), (3, "ghi")] {
            let mut left = cluster.state.reports[&node].memory.room_bytes / MIB;
            for index in 0..4 {
                let letter = letters.as_bytes()[prng.below(3) as usize] as char;
                let size = 24 + prng.below(150);
                if size <= left {
                    left -= size;
                    cluster.run(&format!("{letter}{index}"), node, size);
                }
            }
        }

        for node in 1..=3 {
            cluster.drain(node);
            let mut names = cluster.sizes.keys();
            assert!(names.all(|it| cluster.node_of(it).is_some()), "seed {seed}");
            assert!(!(1..=3).any(|it| cluster.is_overfull(it)), "seed {seed}");

            cluster.crash(node);
            assert!(!(1..=3).any(|it| cluster.is_overfull(it)), "seed {seed}");
            cluster.state.desired.drained.clear();
            cluster.boot(node);
        }
        assert_eq!(cluster.state.plan.replicas.len(), cluster.sizes.len());
    }
}
