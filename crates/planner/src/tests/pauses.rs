//! Replicas that are paused while their node has no lease.

use super::model::{Bug, Model, STEPS_PER_S};
use super::runs::service;
use crate::state::ReplicaId;
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;

/// An exclusive service, and a Docker container with a restart policy.
const SERVICES: [&str; 2] = ["exclusive", "retained"];

fn cluster(seed: u64, bug: Option<Bug>) -> Model {
    let mut model = Model::new(Prng::new(seed), 3, bug);
    model.update_desired(|desired| {
        for name in SERVICES {
            let mut new = service(name, 1, 10);
            new.template.needs.is_exclusive = true;
            desired.services.insert(name.into(), new);
        }
        let request = desired.retained.entry("retained".into()).or_default();
        request.has_restart_policy = true;
        request.number = 1;
    });
    run_for(&mut model, 8);
    model
}

fn run_for(model: &mut Model, seconds: u64) {
    for _ in 0..seconds * STEPS_PER_S {
        model.step(false);
    }
}

/// The replicas that run on nodes whose processors are not stopped.
fn acting(model: &Model, service: &str) -> Vec<ReplicaId> {
    let nodes = model.nodes.iter().filter(|it| !it.is_off);
    let replicas = nodes.flat_map(|it| it.running.values());
    let own = replicas.filter(|it| it.0.service == service);
    own.map(|it| it.0.id).collect()
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let mut model = cluster(seed, bug);
    let prng = &mut Prng::new(!seed);
    for node in &mut model.nodes {
        node.drift = prng.below(10);
    }

    // A successor has a higher ID than all replicas before it.
    let mut newest = [0; SERVICES.len()];
    for _ in 0..120 * STEPS_PER_S {
        let node = &mut model.nodes[prng.below(3) as usize];
        match prng.below(60) {
            0 | 1 => node.is_cut = true,
            // The node keeps its memory, and its clock goes on.
            2 => node.is_off = true,
            3 => model.nodes.iter_mut().for_each(|it| it.is_cut = true),
            4..14 => {
                node.is_off = false;
                node.is_cut = false;
                node.leads = true;
            }
            _ => {}
        }
        model.step(true);

        for (name, newest) in SERVICES.iter().zip(&mut newest) {
            let ids = acting(&model, name);
            *newest = ids.iter().copied().fold(*newest, ReplicaId::max);
            if ids.iter().any(|it| it < newest) {
                return Err(format!("{name} runs as {ids:?} after {newest}"));
            }
        }
    }
    Ok(())
}

#[test]
fn a_paused_replica_never_runs_after_its_successor_for_any_seed() {
    for seed in seeds(0..300) {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
    for bug in [Bug::RunsWithoutLease, Bug::ResumesWithoutPlan] {
        let is_found = (0..100).any(|seed| run(seed, Some(bug)).is_err());
        assert!(is_found, "{bug:?} is not found");
    }
}

#[test]
fn an_outage_of_all_links_pauses_the_replicas_and_replaces_none() {
    let mut model = cluster(1, None);
    let before = SERVICES.map(|it| acting(&model, it));
    assert!(before.iter().all(|it| it.len() == 1));

    model.nodes.iter_mut().for_each(|it| it.is_cut = true);
    run_for(&mut model, 90);
    assert!(model.nodes.iter().all(|it| it.running.is_empty()));

    model.nodes.iter_mut().for_each(|it| it.is_cut = false);
    run_for(&mut model, 5);
    assert_eq!(SERVICES.map(|it| acting(&model, it)), before);
}

#[test]
fn the_replicas_of_a_node_that_dies_alone_are_replaced_within_5_s() {
    let mut model = cluster(1, None);
    let lost = model.running("exclusive").next().unwrap().0.node;
    for (number, node) in (1..).zip(&mut model.nodes) {
        node.leads = true;
        if number == lost {
            node.crash();
        }
    }
    run_for(&mut model, 5);
    assert_eq!(SERVICES.map(|it| acting(&model, it).len()), [1, 1]);
}
