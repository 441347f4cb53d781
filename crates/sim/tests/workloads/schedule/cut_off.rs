//! A node that has missed changes of the cluster does not act on what it knew before.

use super::kernels::empty_cluster;
use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;
use rayos_sim::segment::Segment;
use rayos_sim::{World, programs};
use serde_json::{Value, json};

/// The machine that is cut off. It is drained, so that nothing waits for it.
const CUT_OFF: usize = 0;
const LEADER: usize = 2;
const NO_QUORUM: &str = "too few nodes can reach each other";

/// A cluster with the image `app`, which the stopped service `plain` has stored.
fn cluster(lan: &Segment) -> World {
    let mut world = empty_cluster(lan);
    let program = programs::compile("sleep").unwrap();
    world.put_file(LEADER, "app.wasm", &program).unwrap();
    world.exec_ok(LEADER, "schedule run app.wasm --name plain --replicas 0");
    world.exec_ok(LEADER, "cluster drain 1");

    if !world.kernel(LEADER).cx().get::<Database>().is_leader() {
        world.exec_ok(LEADER, "raft transfer 3");
    }
    world.run_for(Duration::from_secs(3));
    world
}

fn cut_off(lan: &Segment) {
    for other in 0..3 {
        lan.cut(CUT_OFF, other);
        lan.cut(other, CUT_OFF);
    }
}

#[track_caller]
fn docker(world: &mut World, machine: usize, line: &str, body: &str, status: u16) -> Value {
    DockerClient::connect(world, machine).expect(world, line, body, status)
}

/// Creates a container of the project `shop`.
fn create(world: &mut World, name: &str) {
    let labels = json!({ "com.docker.compose.project": "shop" });
    let body = json!({ "Image": "app", "Cmd": ["x"], "Labels": labels });
    let line = format!("POST /containers/create?name={name}");
    docker(world, LEADER, &line, &body.to_string(), 201);
}

#[test]
fn a_node_that_is_cut_off_refuses_changes_by_docker_except_to_its_own_containers() {
    const VOLUME: &str = r#"{"Name":"data"}"#;
    let lan = Segment::new(0);
    let world = &mut cluster(&lan);
    create(world, "up");
    create(world, "down");
    docker(world, LEADER, "POST /containers/up/start", "", 204);
    docker(world, LEADER, "POST /volumes/create", VOLUME, 201);
    world.exec_ok(CUT_OFF, "containers run app --name own");
    world.run_for(Duration::from_secs(2));

    cut_off(&lan);
    world.run_for(Duration::from_secs(3));

    // For all that this node knows, none of these requests has anything to do.
    for (line, body) in [
        ("POST /containers/up/start", ""),
        ("POST /containers/down/stop", ""),
        ("DELETE /containers/new?force=1", ""),
        ("POST /volumes/create", VOLUME),
        ("DELETE /volumes/new?force=1", ""),
        ("POST /volumes/prune", ""),
        ("POST /networks/prune", ""),
        ("POST /images/prune", ""),
    ] {
        let error = docker(world, CUT_OFF, line, body, 500);
        assert_contains(&error.to_string(), NO_QUORUM);
    }

    docker(world, CUT_OFF, "GET /containers/up/json", "", 200);
    docker(world, CUT_OFF, "POST /containers/own/stop", "", 204);
    docker(world, CUT_OFF, "POST /containers/own/stop", "", 304);
}

#[test]
fn a_command_builds_on_the_changes_that_its_node_has_just_missed() {
    let lan = Segment::new(0);
    let world = &mut cluster(&lan);
    create(world, "db");

    for (command, variable) in [
        ("schedule set plain --env OWN=1", "FIRST=1"),
        ("schedule restart plain", "SECOND=1"),
    ] {
        world.run_for(Duration::from_secs(2));
        cut_off(&lan);
        world.exec_ok(LEADER, &format!("schedule set plain --env {variable}"));
        lan.heal();
        world.exec_ok(CUT_OFF, command);
        assert_contains(&world.exec_ok(CUT_OFF, "schedule options plain"), variable);
    }

    world.run_for(Duration::from_secs(2));
    cut_off(&lan);
    create(world, "web");
    lan.heal();
    world.exec_ok(CUT_OFF, "project delete shop");
    let projects = world.exec_ok(CUT_OFF, "project list");
    assert!(!projects.contains("shop"), "{projects}");

    // What belongs to the node needs no quorum.
    world.exec_ok(CUT_OFF, "containers run app --name blog-own --project blog");
    cut_off(&lan);
    world.run_for(Duration::from_secs(3));
    world.exec_ok(CUT_OFF, "schedule set blog-own --env A=1");
    world.exec_ok(CUT_OFF, "project stop blog");
    assert_contains(&world.exec(CUT_OFF, "project stop new").text, NO_QUORUM);
}
