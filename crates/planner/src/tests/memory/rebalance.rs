//! `schedule rebalance`, with the planner carrying out its moves.

use super::{Cluster, MIB, Migrations};
use crate::rebalance::{is_uneven, plan_moves};
use crate::run::RunRequest;
use crate::state::*;
use rayos_base::prng::Prng;

impl Cluster {
    /// Starts `count` services on `node` that share nothing.
    fn run_many(&mut self, count: usize, node: NodeNumber, mut size: impl FnMut() -> u64) {
        for _ in 0..count {
            let letter = char::from(b'A' + self.sizes.len() as u8);
            self.run(&letter.to_string(), node, size());
        }
    }

    /// Does what the command does, and returns the number of moves. No replica may be replaced.
    fn rebalance(&mut self) -> usize {
        let ids =
            |cluster: &Self| Vec::from_iter(cluster.state.plan.replicas.iter().map(|it| it.id));
        let before = ids(self);
        let moves = plan_moves(self.state.clone());
        for unit in &moves {
            for &id in &unit.replicas {
                let request = (unit.to, self.state.plan.number as u32);
                self.state.desired.migrations.insert(id, request);
                self.settle();
            }
        }
        assert_eq!(ids(self), before);
        moves.len()
    }

    fn counts(&self) -> Vec<usize> {
        let nodes = self.state.reports.keys();
        nodes
            .map(|it| self.state.plan.replicas_on(*it).count())
            .collect()
    }
}

#[test]
fn nodes_with_1_21_and_27_containers_end_up_even_and_stay_so() {
    let mut cluster = Cluster::new(&[8000; 3]);
    for (node, count) in [(1, 1), (2, 21), (3, 27)] {
        cluster.run_many(count, node, || 100);
    }
    assert!(is_uneven(&cluster.state));

    assert_eq!(cluster.rebalance(), 14);
    assert_eq!(cluster.counts(), [15, 17, 17]);
    assert!(!is_uneven(&cluster.state));
    assert_eq!(cluster.rebalance(), 0);
}

#[test]
fn a_new_node_gets_its_part_by_memory_and_not_by_number() {
    let mut cluster = Cluster::new(&[1000, 1000, 2000]);
    cluster.run("a", 1, 250);
    cluster.run("b1", 1, 250);
    cluster.run("b2", 1, 250);
    for name in ["v", "w", "x", "y", "z"] {
        cluster.run(name, 2, 50);
    }
    assert_eq!(cluster.rebalance(), 1);
    assert_eq!(cluster.counts(), [1, 5, 2]);
}

#[test]
fn containers_go_back_to_their_own_node_first() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    for (name, node) in [("a", 1), ("b", 2), ("c", 1), ("d", 2)] {
        cluster.run(name, node, 100);
    }
    cluster.crash(1);
    assert!(!is_uneven(&cluster.state));
    cluster.boot(1);
    cluster.sizes.insert("b".into(), 110);
    cluster.settle();

    cluster.rebalance();
    assert_eq!(["a", "c"].map(|it| cluster.node_of(it)), [Some(1); 2]);
    assert!(cluster.state.plan.homes.is_empty());
}

#[test]
fn a_container_stays_if_it_cannot_migrate_or_its_migration_fails() {
    for (migrations, move_count) in [(Migrations::Fail, 1), (Migrations::Impossible, 0)] {
        let mut cluster = Cluster::new(&[1000, 1000]);
        cluster.migrations = migrations;
        cluster.run_many(2, 1, || 300);
        assert_eq!(is_uneven(&cluster.state), move_count > 0);
        assert_eq!(cluster.rebalance(), move_count);
        assert_eq!(cluster.counts(), [2, 0]);
    }
}

#[test]
fn nothing_moves_to_a_node_that_the_planner_would_avoid() {
    let obstacles: [fn(&mut ScheduleState); 5] = [
        |state| state.desired.drained.extend([2]),
        |state| state.unconfirmed.extend([2]),
        |state| state.reports.entry(2).or_default().capacity.containers = 1,
        |state| state.reports.entry(2).or_default().load.cpu_percent = 100,
        // Each node has one replica of this group, and the other service on node 1 is not ready.
        |state| {
            for replica in &mut state.plan.replicas[1..] {
                replica.needs.group = "web".into();
            }
            let id = state.plan.replicas[0].id;
            state.reports.entry(1).or_default().replicas.remove(&id);
        },
    ];
    for (index, obstacle) in obstacles.into_iter().enumerate() {
        let mut cluster = Cluster::new(&[1000, 1000]);
        cluster.run_many(2, 1, || 300);
        cluster.run("x", 2, 30);
        assert!(is_uneven(&cluster.state));

        obstacle(&mut cluster.state);
        assert!(!is_uneven(&cluster.state), "{index}");
        assert_eq!(plan_moves(cluster.state), [], "{index}");
    }
}

#[test]
fn services_of_a_project_that_are_not_restarted_after_a_crash_stay_together() {
    let mut cluster = Cluster::new(&[1000, 1000]);
    cluster.run_many(2, 1, || 300);
    let state = &mut cluster.state;
    for (name, rollout) in &mut state.plan.rollouts {
        rollout.target.peer_scope.get_or_insert_default().project = Some("shop".into());
        state
            .desired
            .retained
            .insert(name.clone(), RunRequest::default());
    }
    assert_eq!(plan_moves(cluster.state), []);
}

#[test]
fn a_rebalance_overfills_no_node_and_noise_moves_nothing_back() {
    let mut move_count = 0;
    for seed in 0..40 {
        let prng = &mut Prng::new(seed);
        let mut cluster = Cluster::new(&[(); 3].map(|()| 1500 + prng.below(3000)));
        for node in 1..=3 {
            let count = prng.below(7) as usize;
            cluster.run_many(count, node, || 24 + prng.below(220));
        }

        let moves = plan_moves(cluster.state.clone());
        move_count += cluster.rebalance();
        assert!(!(1..=3).any(|it| cluster.is_overfull(it)), "seed {seed}");
        assert_eq!(cluster.rebalance(), 0, "seed {seed}");

        for report in cluster.state.reports.values_mut() {
            report.memory.room_bytes += prng.below(32) * MIB;
        }
        for next in plan_moves(cluster.state) {
            let is_undone = moves
                .iter()
                .any(|it| it.replicas == next.replicas && it.from == next.to);
            assert!(!is_undone, "seed {seed}");
        }
    }
    assert!(move_count > 40);
}
