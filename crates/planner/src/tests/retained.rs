//! Retained replicas on unreliable nodes.

use super::model::{Bug, Model, STEPS_PER_S};
use super::runs::service;
use crate::dependency::{ComposeContainer, awaited_on_resume, resume_order};
use crate::retained::RetainedReplica;
use crate::run::{EXIT_LOST, RunState};
use rayos_base::prng::Prng;
use rayos_base::time::Duration;

pub(super) fn create(model: &mut Model, name: &str, has_restart_policy: bool, volumes: &[&str]) {
    let mut new = service(name, 0, 10);
    new.template.needs.is_exclusive = true;
    new.template.peer_scope.get_or_insert_default().project = Some("shop".into());
    new.template.needs.volumes = volumes.iter().map(|it| it.to_string()).collect();
    model.update_desired(|desired| {
        desired.services.insert(name.into(), new);
        let request = desired.retained.entry(name.into()).or_default();
        request.has_restart_policy = has_restart_policy;
        request.restarts_after_crash = has_restart_policy;
    });
}

pub(super) fn start(model: &mut Model, name: &str) {
    model.update_desired(|desired| {
        desired.services.get_mut(name).unwrap().replicas = 1;
        desired.retained.get_mut(name).unwrap().number += 1;
    });
}

pub(super) fn settle(model: &mut Model) {
    for _ in 0..12 * STEPS_PER_S {
        model.step(false);
    }
}

pub(super) fn retained(model: &Model, name: &str) -> RetainedReplica {
    let leader = model.nodes.iter().find(|it| it.leads).unwrap();
    leader.state.plan.retained[name].clone()
}

fn run(seed: u64, bug: Option<Bug>) -> Result<(), &'static str> {
    let mut model = Model::new(Prng::new(seed), 3, bug);
    let prng = &mut Prng::new(!seed);
    create(&mut model, "job", false, &[]);
    create(&mut model, "db", true, &[]);
    settle(&mut model);
    start(&mut model, "db");

    for _ in 0..400 {
        let node = &mut model.nodes[prng.below(3) as usize];
        match prng.below(60) {
            0 => node.crash(),
            1 => node.is_cut = true,
            2 | 3 => {
                node.crash();
                node.is_off = false;
            }
            4 | 5 => start(&mut model, "job"),
            6..14 => {
                node.is_off = false;
                node.is_cut = false;
                node.leads = true;
            }
            _ => {}
        }

        model.step(true);
        if model.running("db").count() > 1 {
            return Err("it runs on two nodes");
        }
    }

    for node in &mut model.nodes {
        node.is_off = false;
        node.is_cut = false;
        node.leads = true;
    }
    settle(&mut model);

    let mut requests = Vec::from_iter(model.nodes.iter().flat_map(|it| &it.requests_run));
    requests.sort();
    if requests.windows(2).any(|it| it[0] == it[1]) {
        return Err("a request has run twice");
    }
    if model.running("db").count() != 1 {
        return Err("the restart policy has failed");
    }
    Ok(())
}

#[test]
fn only_a_restart_policy_repeats_a_run() {
    for seed in 0..40 {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
    assert!((0..40).any(|seed| run(seed, Some(Bug::RebootsAreIgnored)).is_err()));
}

#[test]
fn a_run_without_a_policy_outlasts_an_election_but_not_its_node() {
    let mut model = Model::new(Prng::new(1), 3, None);
    create(&mut model, "job", false, &[]);
    start(&mut model, "job");
    settle(&mut model);
    for is_cut in [true, false] {
        model.nodes.iter_mut().for_each(|it| it.is_cut = is_cut);
        settle(&mut model);
        assert_eq!(model.running("job").count(), 1);
    }
    model.nodes[0].crash();
    model.nodes[1].leads = true;
    settle(&mut model);
    let status = retained(&model, "job").status;
    assert_eq!(
        (status.state, status.exit_code),
        (RunState::Exited, Some(EXIT_LOST))
    );
    start(&mut model, "job");
    settle(&mut model);
    assert_eq!(retained(&model, "job").status.starts, 2);
}

#[test]
fn new_containers_spread_unless_they_share_volumes_and_stopped_ones_pin_nobody() {
    let mut model = Model::new(Prng::new(1), 3, None);
    create(&mut model, "a", true, &["v"]);
    create(&mut model, "b", false, &["w"]);
    create(&mut model, "c", true, &[]);
    settle(&mut model);
    let nodes = |model: &Model| ["a", "b", "c"].map(|it| retained(model, it).node);
    assert_eq!(nodes(&model), [1, 2, 3]);
    create(&mut model, "d", true, &["v", "w"]);
    settle(&mut model);
    for name in ["a", "b", "c"] {
        start(&mut model, name);
    }
    settle(&mut model);
    assert_eq!(nodes(&model), [1, 1, 3]);

    model.update_desired(|desired| desired.drained.extend([1]));
    settle(&mut model);
    assert_eq!(nodes(&model), [2, 1, 3]);
    assert_eq!(["a", "b"].map(|it| model.running(it).count()), [1, 0]);
}

#[test]
fn a_later_container_can_share_the_volumes_of_several_that_cannot_move() {
    for loses_node in [false, true] {
        let mut model = Model::new(Prng::new(1), 3, None);
        create(&mut model, "a", false, &["v"]);
        create(&mut model, "b", false, &["w"]);
        settle(&mut model);
        if loses_node {
            model.update_desired(|desired| desired.drained.extend([1]));
        }
        start(&mut model, "a");
        start(&mut model, "b");
        settle(&mut model);
        create(&mut model, "c", false, &["v", "w"]);
        start(&mut model, "c");
        settle(&mut model);
        assert_eq!(["a", "b", "c"].map(|it| model.running(it).count()), [1; 3]);
    }
}

#[test]
fn a_later_container_restarts_no_service_that_only_outlives_its_node() {
    let mut model = Model::new(Prng::new(1), 3, None);
    for (name, volume) in [("a", "v"), ("b", "w")] {
        create(&mut model, name, true, &[volume]);
        model.update_desired(|desired| {
            desired.retained.get_mut(name).unwrap().restarts_after_crash = false;
        });
        start(&mut model, name);
    }
    settle(&mut model);

    create(&mut model, "c", false, &["v", "w"]);
    start(&mut model, "c");
    settle(&mut model);
    let starts = ["a", "b", "c"].map(|it| retained(&model, it).status.starts);
    assert_eq!(starts, [1; 3]);
}

fn compose_container(project: &str, service: &str, depends_on: &str) -> ComposeContainer {
    ComposeContainer {
        name: format!("{project}-{service}"),
        project: project.into(),
        service: service.into(),
        depends_on: depends_on.into(),
    }
}

#[test]
fn a_label_names_a_bounded_number_of_containers_of_its_own_project() {
    let order = resume_order(&[
        compose_container("a", "db", ""),
        compose_container("a", "web", "absent:service_started:false,:,db"),
        compose_container("a", "greedy", &"db:service_healthy:false,".repeat(1000)),
        compose_container("b", "web", "db,a-db"),
    ]);
    let counts =
        ["a-db", "a-web", "a-greedy", "b-web"].map(|it| order.get(it).unwrap().dependencies.len());
    assert_eq!(counts, [0, 1, 32, 0]);
}

#[test]
fn only_the_clusters_own_start_waits_and_not_for_ever() {
    // The finished job leads to the database, and to a cycle.
    let order = resume_order(&[
        compose_container("a", "db", ""),
        compose_container(
            "a",
            "job",
            "job:service_completed_successfully,db:service_healthy",
        ),
        compose_container("a", "web", "job:service_completed_successfully:false"),
    ]);
    let mut model = Model::new(Prng::new(1), 3, None);
    for name in ["a-db", "a-job", "a-web"] {
        create(&mut model, name, true, &[]);
    }
    // The database fits on no node.
    model.update_desired(|desired| {
        desired.resume_after = order;
        let db = desired.services.get_mut("a-db").unwrap();
        db.template.needs.resources.memory_bytes = 1000;
    });
    settle(&mut model);
    start(&mut model, "a-db");

    let awaited = |model: &Model, waited_s: u64| {
        let state = &model.nodes[0].state;
        let web = state.plan.staying_replicas("a-web").next().unwrap();
        awaited_on_resume(state, web, Duration::from_secs(waited_s)).map(String::from)
    };
    for run in 1..=2 {
        start(&mut model, "a-web");
        place(&mut model, "a-web", run);
        assert_eq!(awaited(&model, 0), None);

        settle(&mut model);
        assert_eq!(awaited(&model, 0).as_deref(), Some("a-db"));
        assert_eq!(awaited(&model, 600), None);
    }

    model.update_desired(|desired| desired.services.get_mut("a-db").unwrap().replicas = 0);
    settle(&mut model);
    assert_eq!(awaited(&model, 0), None);
}

/// Creates the services of the project `a`, each with its `depends_on`. They get the nodes in alphabetical order.
fn compose_project(services: &[(&str, &str)]) -> Model {
    let mut model = Model::new(Prng::new(1), 3, None);
    let mut containers = Vec::new();
    for (service, depends_on) in services {
        let container = compose_container("a", service, depends_on);
        create(&mut model, &container.name, true, &[]);
        containers.push(container);
    }

    model.update_desired(|desired| desired.resume_after = resume_order(&containers));
    settle(&mut model);
    model
}

/// What a service would wait for if its node resumed it.
fn awaited_by<'a>(model: &'a Model, name: &str, waited_s: u64) -> Option<&'a str> {
    let node = retained(model, name).node;
    let state = &model.nodes[usize::from(node) - 1].state;
    let replica = state.plan.staying_replicas(name).next().unwrap();
    awaited_on_resume(state, replica, Duration::from_secs(waited_s))
}

#[test]
fn a_report_from_before_a_partition_ends_no_wait() {
    let mut model = compose_project(&[("db", ""), ("web", "db:service_healthy")]);
    start(&mut model, "a-db");
    start(&mut model, "a-web");
    settle(&mut model);
    assert_eq!(awaited_by(&model, "a-web", 0), None);

    // The database's node is the only leader, so no plan moves the database.
    model.nodes[0].is_cut = true;
    settle(&mut model);
    assert_eq!(awaited_by(&model, "a-web", 0), Some("a-db"));

    // The last report of that node reaches the log late, so the node does not look gone when the others return.
    model.nodes.iter_mut().for_each(|it| it.is_cut = true);
    settle(&mut model);
    model.nodes[0].is_cut = false;
    model.step(false);
    model.nodes.iter_mut().for_each(|it| it.is_cut = !it.is_cut);
    for _ in 0..4 * STEPS_PER_S {
        model.step(false);
        assert_eq!(awaited_by(&model, "a-web", 0), Some("a-db"));
    }

    model.nodes[0].is_cut = false;
    settle(&mut model);
    assert_eq!(awaited_by(&model, "a-web", 0), None);
}

#[test]
fn a_wait_passes_through_a_job_whatever_the_condition() {
    let mut model = compose_project(&[
        ("db", ""),
        ("job", "db:service_healthy"),
        ("web", "job:service_started"),
    ]);
    start(&mut model, "a-db");
    start(&mut model, "a-web");
    settle(&mut model);

    model.nodes[0].is_cut = true;
    settle(&mut model);
    assert_eq!(awaited_by(&model, "a-web", 0), Some("a-db"));
}

#[test]
fn each_link_of_a_chain_has_its_own_time() {
    let mut model = compose_project(&[("api", "db"), ("db", ""), ("web", "api")]);
    for name in ["a-api", "a-db", "a-web"] {
        start(&mut model, name);
    }
    settle(&mut model);

    for node in &mut model.nodes {
        node.state.gone.extend([1, 2]);
    }

    let awaited = |name: &str, waited_s: u64| awaited_by(&model, name, waited_s);
    assert_eq!(awaited("a-api", 119), Some("a-db"));
    assert_eq!(awaited("a-api", 120), None);
    assert_eq!(awaited("a-web", 239), Some("a-api"));
    assert_eq!(awaited("a-web", 240), None);
}

/// Writes back a configuration in which `web` and its database run, as a restore does. The database fits on no node.
fn restore(model: &mut Model, number: u32) {
    let containers = [
        compose_container("a", "db", ""),
        compose_container("a", "web", "db:service_healthy"),
    ];
    for container in &containers {
        create(model, &container.name, true, &[]);
    }
    model.update_desired(|desired| {
        desired.resume_after = resume_order(&containers);
        for name in ["a-db", "a-web"] {
            desired.services.get_mut(name).unwrap().replicas = 1;
            desired.retained.get_mut(name).unwrap().number = number;
        }
        let db = desired.services.get_mut("a-db").unwrap();
        db.template.needs.resources.memory_bytes = 1000;
    });
}

/// Steps until the plan has this run of `name`, whose program has yet to start.
fn place(model: &mut Model, name: &str, run: u32) {
    for _ in 0..12 * STEPS_PER_S {
        let retained = model.nodes[0].state.plan.retained.get(name);
        if retained.is_some_and(|it| it.status.run == run) {
            return;
        }
        model.step(false);
    }
    panic!("{name} was not placed");
}

#[test]
fn a_restored_container_waits_for_its_dependencies_until_a_client_starts_it() {
    let awaited = |model: &Model| {
        let state = &model.nodes[0].state;
        let web = state.plan.staying_replicas("a-web").next().unwrap();
        awaited_on_resume(state, web, Duration::ZERO).map(String::from)
    };

    // The plan of a new cluster does not have the containers.
    let mut model = Model::new(Prng::new(1), 3, None);
    restore(&mut model, 3);
    place(&mut model, "a-web", 1);
    assert_eq!(awaited(&model).as_deref(), Some("a-db"));

    // The plan has them, stopped.
    model.update_desired(|desired| desired.services.get_mut("a-web").unwrap().replicas = 0);
    settle(&mut model);
    restore(&mut model, 3);
    place(&mut model, "a-web", 2);
    assert_eq!(awaited(&model).as_deref(), Some("a-db"));

    start(&mut model, "a-web");
    place(&mut model, "a-web", 3);
    assert_eq!(awaited(&model), None);
}
