//! The Docker socket of Linux containers on the simulated guest: its rights, its quotas and its connections.

use super::linux::{TOKEN, upload_images};
use crate::api::docker_client::DockerClient;
use crate::cluster::address::{IPV4, Site};
use crate::{assert_contains, lan_node};
use rayos_base::time::Duration;
use rayos_kernel::security::users::Authenticator;
use rayos_sim::guest::Witness;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, World};
use serde_json::{Value, json};

const NODE: &str = "node=1 founders=1 cluster-key=0123456789abcdef0123456789abcdef";
/// The end of a script that keeps its container running.
const STAY: &str = "repeat; sleep 60";

fn boot() -> World {
    let lan = Segment::new(0);
    let settings = format!("{NODE} token={TOKEN}");
    let mut node = lan_node(&lan, 1, DiskSettings::ssd(256), &settings);
    node.memory_bytes = 1 << 30;
    node.witness = Some(Witness::default());

    let world = World::with_formatted_disks(vec![node], Duration::from_secs(2));
    let mut site = Site::around(world, lan, IPV4);
    upload_images(&mut site);
    site.world
}

fn container(project: &str, script: &str) -> Value {
    json!({
        "Image": "busybox:1",
        "Cmd": [script],
        "Labels": {"com.docker.compose.project": project},
    })
}

fn socket_client(project: &str, script: &str) -> Value {
    let mut body = container(project, script);
    body["HostConfig"] = json!({"Binds": ["/var/run/docker.sock:/var/run/docker.sock"]});
    body
}

#[track_caller]
fn as_admin(world: &mut World, line: &str, body: &str, status: u16) {
    DockerClient::connect(world, 0).expect(world, line, body, status);
}

#[track_caller]
fn create(world: &mut World, name: &str, body: &Value) {
    let line = format!("POST /containers/create?name={name}");
    as_admin(world, &line, &body.to_string(), 201);
}

#[track_caller]
fn run(world: &mut World, name: &str, body: &Value) {
    create(world, name, body);
    as_admin(world, &format!("POST /containers/{name}/start"), "", 204);
}

/// Follows a container's log, from its last `tail` lines on, until it has the text. Returns what it has read.
#[track_caller]
fn wait_for_log(world: &mut World, name: &str, tail: &str, text: &str) -> String {
    let mut client = DockerClient::connect(world, 0);
    let line = format!("GET /containers/{name}/logs?stdout=1&follow=1&tail={tail}");
    client.send(world, &line, b"");
    client.wait_for(world, text);
    String::from_utf8_lossy(&client.received).into_owned()
}

/// Creates the operator `ann`, who is limited to the project `shop`, and logs in.
fn limited_operator(world: &mut World) -> DockerClient {
    world.exec_ok(0, "user create ann --role operator --project shop");
    let answer = world.exec_ok(0, "user token create ann --expires never");
    let users = Authenticator::new(world.kernel(0).cx());
    let mut words = answer.split_whitespace();
    let caller = words.find_map(|it| users.by_token(it.as_bytes()));
    DockerClient::connect_as(world, 0, caller.unwrap())
}

#[test]
fn an_updater_recreates_an_admins_container_with_the_defaults_of_docker() {
    let world = &mut boot();
    let big = container("shop", &format!("use 272; print filled; {STAY}"));
    create(world, "big", &big);
    world.exec_ok(0, "user create alice --role operator");
    world.exec_ok(0, "user socket grant updater alice");

    // A semicolon would end the command of the updater's own script.
    let body = big.to_string().replace(';', "\\u003b");
    let script = format!(
        "docker DELETE /containers/big; docker POST /containers/create?name=big {body}; \
        docker POST /containers/big/start; print updated; {STAY}"
    );
    run(world, "watchtower", &socket_client("updater", &script));
    let log = wait_for_log(world, "watchtower", "all", "updated");
    assert_eq!(log.matches("status 20").count(), 3, "{log}");
    wait_for_log(world, "big", "all", "filled");

    // The owner of a service would also be charged for its volumes and its root disk.
    let config = world.kernel(0).cx().config.current();
    for (key, _) in config.iter().filter(|(key, _)| key.kind == "service") {
        assert_eq!(config.owner(key), None, "{key}");
    }
}

#[test]
fn a_limited_user_is_told_of_the_limit_that_the_quota_sets() {
    let world = &mut boot();
    let mut body = container("shop", STAY);
    // The user sees only the images of the project's containers.
    create(world, "first", &body);
    let mut ann = limited_operator(world);

    let line = "POST /containers/create";
    let created = ann.expect(world, line, &body.to_string(), 201);
    assert_contains(&created["Warnings"].to_string(), "mem_limit");

    body["HostConfig"] = json!({"Memory": 64 << 20});
    let created = ann.expect(world, line, &body.to_string(), 201);
    assert_eq!(created["Warnings"], json!([]));
}

#[test]
fn an_admins_container_gets_no_limit_when_a_limited_user_starts_it() {
    let world = &mut boot();
    let script = format!("use 16; print filled; {STAY}");
    create(world, "db", &container("shop", &script));

    limited_operator(world).expect(world, "POST /containers/db/start", "", 204);
    wait_for_log(world, "db", "all", "filled");
}

#[test]
fn a_viewer_follows_100_streams_and_is_refused_only_beyond_its_share() {
    let world = &mut boot();
    let script = format!("print hello; {STAY}");
    run(world, "web", &container("shop", &script));
    world.exec_ok(0, "user socket grant viewer --view");

    let script = format!(
        "follow 50 /containers/web/logs?stdout=1&follow=1; follow 50 /containers/web/stats; \
        follow 80 /_ping; docker GET /_ping; print followed; {STAY}"
    );
    run(world, "dozzle", &socket_client("viewer", &script));
    let log = wait_for_log(world, "dozzle", "all", "followed");
    assert_eq!(log.matches("50 of 50 streams").count(), 2, "{log}");
    // The share is 168 of the node's 256 connections, so the first 100 are still open.
    assert_contains(&log, "68 of 80 streams");
    assert_contains(&log, "status 503");

    limited_operator(world).expect(world, "GET /containers/web/json", "", 200);
    let problems = world.exec(0, "status problems").text;
    assert_contains(&problems, "no share left of the Docker connections");
}

#[test]
fn the_socket_is_no_second_identity_of_a_limited_user() {
    let world = &mut boot();
    let probe = socket_client("shop", "repeat; docker GET /_ping; sleep 0.5");
    run(world, "probe", &probe);
    wait_for_log(world, "probe", "0", "status 200");

    // She could enter the container, so its socket now needs a grant.
    let mut ann = limited_operator(world);
    wait_for_log(world, "probe", "0", "status 503");
    ann.expect(world, "POST /containers/create", &probe.to_string(), 403);
    world.exec_ok(0, "user socket grant shop ann");
    wait_for_log(world, "probe", "0", "status 200");

    // What she has left running gets neither a socket of its own nor a later grant.
    world.exec_ok(0, "user delete ann");
    wait_for_log(world, "probe", "0", "status 503");
    let reason = "ann could enter the containers of shop";
    assert_contains(&world.exec(0, "status problems").text, reason);
    let grant = "user socket grant shop --view";
    assert_contains(&world.exec(0, grant).text, reason);

    as_admin(world, "DELETE /containers/probe?force=1", "", 204);
    world.exec_ok(0, grant);
}
