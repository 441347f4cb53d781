//! Migrations of Linux containers that share a sandbox.

use super::model::Model;
use super::retained::{create, retained, settle, start};
use crate::run::RunState;
use crate::state::{MigrationResult, NodeNumber};
use rayos_base::prng::Prng;
use rayos_service_spec::runtime::RuntimeKind;

const NAMES: [&str; 2] = ["db", "worker"];

/// Starts Linux containers on node 1 that share a volume.
fn cluster(seed: u64, names: &[&str], has_restart_policy: bool) -> Model {
    let mut model = Model::new(Prng::new(seed), 3, None);
    for name in names {
        create(&mut model, name, has_restart_policy, &["data"]);
        model.update_desired(|desired| {
            let service = desired.services.get_mut(*name).unwrap();
            service.template.needs.runtime = RuntimeKind::Linux;
        });
        start(&mut model, name);
    }
    model.nodes.iter_mut().for_each(|it| it.leads = true);
    settle(&mut model);
    assert_eq!(model.nodes[0].running.len(), names.len());
    model
}

fn drain(model: &mut Model, node: NodeNumber) {
    model.update_desired(|desired| desired.drained = [node].into());
}

#[test]
fn a_sandbox_leaves_each_drained_node_in_turn_without_a_restart() {
    for has_restart_policy in [true, false] {
        let mut model = cluster(1, &NAMES, has_restart_policy);
        let ids = NAMES.map(|it| retained(&model, it).id);
        for _ in 0..3 {
            let from = retained(&model, "db").node;
            drain(&mut model, from);
            settle(&mut model);

            let source = &mut model.nodes[usize::from(from) - 1];
            assert!(source.running.is_empty());
            source.crash();
            source.is_off = false;
            source.leads = true;
            settle(&mut model);
        }

        for (name, id) in NAMES.into_iter().zip(ids) {
            let retained = retained(&model, name);
            assert_eq!(retained.id, id);
            assert_eq!(retained.status.state, RunState::Running);
            assert_eq!(retained.status.starts, 1);
            assert_eq!(model.running(name).count(), 1);
        }
    }
}

#[test]
fn a_request_for_one_container_moves_its_whole_sandbox() {
    let mut model = cluster(1, &NAMES, true);
    let id = retained(&model, "worker").id;
    model.update_desired(|desired| desired.migrations.extend([(id, (3, 7))]));
    settle(&mut model);
    assert_eq!(model.nodes[2].running.len(), 2);
    assert_eq!(retained(&model, "db").status.starts, 1);
}

#[test]
fn a_sandbox_is_replaced_if_one_of_its_containers_cannot_migrate() {
    let mut model = cluster(1, &["c", "d"], true);
    drain(&mut model, 1);
    settle(&mut model);
    assert_eq!(model.nodes[1].running.len(), 2);

    let past = &model.nodes[0].state.plan.past_migrations;
    let why = "it shares a machine with a container that cannot migrate";
    assert_eq!(past[0].result, MigrationResult::Replaced(why.into()));
}

#[test]
fn a_container_that_is_stopped_right_after_it_has_moved_ends_on_its_new_node() {
    let mut model = cluster(1, &["db"], true);
    let id = retained(&model, "db").id;
    model.update_desired(|desired| desired.migrations.extend([(id, (3, 7))]));
    for _ in 0..100 {
        model.step(false);
        if model.nodes[0].running.is_empty() {
            break;
        }
    }
    assert_eq!(model.nodes[2].running.len(), 1);

    // The migration has no result without the source's report, so the stop comes first.
    model.nodes[0].is_cut = true;
    model.update_desired(|desired| desired.services.get_mut("db").unwrap().replicas = 0);
    for _ in 0..3 {
        model.step(false);
    }
    model.nodes[0].is_cut = false;
    settle(&mut model);

    let stopped = retained(&model, "db");
    assert_eq!(stopped.node, 3);
    assert_eq!(stopped.status.state, RunState::Exited);
    assert!(!stopped.status.is_lost());
}

/// The stream between the nodes also breaks at random, before or after the source has given the sandbox up.
#[test]
fn a_volume_never_has_two_users_whenever_a_node_or_a_link_fails() {
    for seed in 0..400 {
        let fails_at = seed / 16;
        let victim = seed as usize % 2;
        let is_crash = seed % 4 < 2;
        let mut model = cluster(seed, &NAMES, true);
        drain(&mut model, 1);

        for step in 0..80 {
            let node = &mut model.nodes[victim];
            if step == fails_at && is_crash {
                node.crash();
            } else if step == fails_at {
                node.is_cut = true;
            } else if step == fails_at + [2, 40][seed as usize / 4 % 2] {
                node.is_off = false;
                node.is_cut = false;
            }

            model.step(true);
            let users = model.nodes.iter().filter(|it| !it.running.is_empty());
            assert!(users.count() <= 1, "seed {seed}");
        }

        settle(&mut model);
        for name in NAMES {
            assert_eq!(model.running(name).count(), 1, "seed {seed}");
        }
        assert!(model.nodes[0].running.is_empty(), "seed {seed}");
    }
}
