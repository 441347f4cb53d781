//! Nodes that return late after an outage of the whole cluster.

use super::model::{Model, STEPS_PER_S};
use super::retained::{create, retained, settle, start};
use crate::dependency::{ComposeContainer, resume_order};
use crate::outage::AWAIT_TIMEOUT;
use rayos_base::prng::Prng;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// Returns a cluster in which each of three nodes runs one container.
fn cluster() -> Model {
    let mut model = Model::new(Prng::new(1), 3, None);
    for name in NAMES {
        create(&mut model, name, true, &[]);
    }
    settle(&mut model);
    for name in NAMES {
        start(&mut model, name);
    }
    settle(&mut model);
    assert_eq!(nodes(&model), [1, 2, 3]);
    model
}

fn nodes(model: &Model) -> [u8; 3] {
    NAMES.map(|it| retained(model, it).node)
}

fn run_for(model: &mut Model, seconds: u64) {
    for _ in 0..seconds * STEPS_PER_S {
        model.step(false);
    }
}

/// Cuts the power of all nodes, and switches on the first two.
fn lose_power(model: &mut Model) {
    for node in &mut model.nodes {
        node.crash();
    }
    model.nodes[0].is_off = false;
    model.nodes[0].leads = true;
    model.nodes[1].is_off = false;
}

#[test]
fn nothing_moves_when_the_ports_of_a_switch_return_30_s_apart() {
    for outage_s in [1, 5, 90, 600] {
        for second_port_s in [0, 1, 15, 30] {
            let mut model = cluster();
            model.nodes.iter_mut().for_each(|it| it.is_cut = true);
            let delays_s = [outage_s, second_port_s, 30 - second_port_s];
            for (index, delay_s) in delays_s.into_iter().enumerate() {
                run_for(&mut model, delay_s);
                model.nodes[index].is_cut = false;
            }

            settle(&mut model);
            assert_eq!(nodes(&model), [1, 2, 3], "{delays_s:?}");
            assert_eq!(NAMES.map(|it| retained(&model, it).status.run), [1; 3]);
        }
    }
}

#[test]
fn a_node_that_does_not_return_after_a_power_cut_is_given_up_in_the_end() {
    let mut model = cluster();
    lose_power(&mut model);
    run_for(&mut model, AWAIT_TIMEOUT.as_millis() / 1000 - 1);
    assert_eq!(nodes(&model), [1, 2, 3]);
    assert_eq!(NAMES.map(|it| model.running(it).count()), [1, 1, 0]);
    assert_eq!(model.nodes[0].state.ready_replicas("c").count(), 0);

    settle(&mut model);
    assert_eq!(model.running("c").count(), 1);
}

#[test]
fn further_outages_neither_restart_nor_shorten_the_wait_for_a_dead_node() {
    for has_rebooted in [false, true] {
        let mut model = cluster();
        if has_rebooted {
            lose_power(&mut model);
        } else {
            model.nodes[2].crash();
        }

        // The third period with a majority exceeds the wait. The fourth shows that the wait does not begin again.
        for expected in [0, 0, 1, 1] {
            model.nodes[1].is_cut = true;
            run_for(&mut model, 60);
            model.nodes[1].is_cut = false;
            run_for(&mut model, 130);
            assert_eq!(model.running("c").count(), expected);
            assert_eq!(model.nodes[0].state.awaited.contains(&3), expected == 0);
        }
    }
}

#[test]
fn a_drain_ends_the_wait_for_a_late_node() {
    let mut model = cluster();
    lose_power(&mut model);
    settle(&mut model);
    model.update_desired(|desired| desired.drained.extend([3]));
    settle(&mut model);
    assert_eq!(model.running("c").count(), 1);
}

#[test]
fn a_leader_that_fails_alone_soon_after_an_outage_is_not_awaited() {
    let mut model = cluster();
    lose_power(&mut model);
    model.nodes[2].is_off = false;
    run_for(&mut model, 3);

    model.nodes[0].crash();
    model.nodes[1].leads = true;
    run_for(&mut model, 5);
    assert_eq!(model.running("a").count(), 1);
}

/// Lets the third node fail alone, and return after its containers have failed over.
fn fail_and_return(model: &mut Model) {
    model.nodes[2].crash();
    settle(model);
    model.nodes[2].is_off = false;
    settle(model);
    assert!(model.nodes[2].running.is_empty());
}

#[test]
fn a_container_that_has_failed_over_returns_at_its_next_restart() {
    let mut model = cluster();
    fail_and_return(&mut model);
    for name in NAMES {
        start(&mut model, name);
    }
    settle(&mut model);
    assert_eq!(nodes(&model), [1, 2, 3]);
    assert!(model.nodes[0].state.plan.homes.is_empty());
}

#[test]
fn a_move_to_a_node_that_has_failed_again_restarts_the_container_only_once() {
    let mut model = cluster();
    fail_and_return(&mut model);
    let before = retained(&model, "c");
    model.nodes[2].crash();
    settle(&mut model);

    model.update_desired(|desired| desired.moves = [(before.id, 3)].into());
    settle(&mut model);
    // The leader deletes a request once the replica has left the plan.
    model.update_desired(|desired| desired.moves.clear());
    settle(&mut model);
    assert_eq!(model.running("c").count(), 1);
    assert_eq!(retained(&model, "c").status.run, before.status.run + 1);
}

#[test]
fn a_power_off_stops_a_container_only_after_all_that_depend_on_it() {
    let mut state = cluster().nodes[0].state.clone();
    let chain = [("a", "job"), ("job", "b"), ("b", "c"), ("c", "")];
    state.desired.resume_after = resume_order(&chain.map(|(name, depends_on)| ComposeContainer {
        name: name.into(),
        project: "shop".into(),
        service: name.into(),
        depends_on: depends_on.into(),
    }));
    state.desired.power_offs.extend([(1, 0), (2, 0), (3, 0)]);

    for (node, name) in (1..).zip(NAMES) {
        let used = state.services_in_use();
        let running = state.containers_to_stop().map(|it| it.service.as_str());
        let due = Vec::from_iter(running.filter(|it| !used.contains(it)));
        assert_eq!(due, [name]);
        assert!(!state.are_all_ready_for_power_off());

        let report = state.reports.get_mut(&node).unwrap();
        report.replicas.clear();
        report.is_ready_for_power_off = true;
    }
    assert!(state.are_all_ready_for_power_off());
    assert!(!state.is_powering_off(1, 1), "a later boot must stay on");
}
