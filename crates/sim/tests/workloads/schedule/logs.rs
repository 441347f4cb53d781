//! Logs outlast their containers, their services and the power.

use super::kernels::empty_cluster;
use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World, programs};

const HELLO: &str = "hello from a container";
const SECOND: Duration = Duration::from_secs(1);
/// Prints 16 MiB in lines of 4 KiB, and `end`.
const FLOOD: &str = r#"(module
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "\00\10\00\00\00\10\00\00\20\00\00\00\04\00\00\00")
  (data (i32.const 32) "end\n")
  (data (i32.const 8191) "\n")
  (func (export "_start") (local $count i32)
    (loop $next
      (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 16)))
      (local.set $count (i32.add (local.get $count) (i32.const 1)))
      (br_if $next (i32.lt_u (local.get $count) (i32.const 4096))))
    (drop (call $write (i32.const 1) (i32.const 8) (i32.const 1) (i32.const 16)))))"#;

fn cluster() -> World {
    let mut world = empty_cluster(&Segment::new(0));
    world
        .put_file(0, "hello.wasm", &programs::compile("hello").unwrap())
        .unwrap();
    world
}

fn run_job(world: &mut World, name: &str, options: &str) {
    let line = format!(
        "schedule run hello.wasm -d --restart never --project shop --name shop-{name} {options}"
    );
    world.exec_ok(0, line.trim());
}

fn docker_logs(world: &mut World, query: &str) -> String {
    let mut client = DockerClient::connect(world, 1);
    client.send(
        world,
        &format!("GET /containers/job/logs?stdout=1&stderr=1&{query}"),
        &[],
    );
    let (_, frame) = client.response(world);
    String::from_utf8_lossy(frame.get(8..).unwrap_or_default())
        .trim()
        .into()
}

#[test]
fn last_words_and_exit_codes_survive_a_power_cut_of_all_nodes() {
    let world = &mut cluster();
    world.exec_ok(0, "containers run hello.wasm");
    let create = "POST /containers/create?name=job";
    let body = r#"{"Image":"hello","Cmd":["a","b"]}"#;
    let mut client = DockerClient::connect(world, 0);
    client.expect(world, create, body, 201);
    client.expect(world, "POST /containers/job/start", "", 204);
    world.run_for(Duration::from_secs(4));
    (0..3).for_each(|node| world.crash(node));
    (0..3).for_each(|node| world.restart(node));
    world.run_for(Duration::from_secs(5));

    let logs = world.exec_ok(2, "schedule logs job");
    assert_contains(&logs, HELLO);
    assert_contains(&logs, "ended): exit code 2");
    assert_eq!(world.exec_ok(0, "containers logs hello").trim(), HELLO);
    assert_eq!(docker_logs(world, "since=1"), HELLO);
    assert_eq!(docker_logs(world, "since=4000000000"), "");

    let mut client = DockerClient::connect(world, 0);
    client.expect(world, "DELETE /containers/job", "", 204);
    assert_contains(&world.exec_ok(0, "schedule logs job --grep HELLO"), HELLO);
    client.expect(world, create, body, 201);
    assert_eq!(docker_logs(world, "since=1"), "");
    world.exec_ok(0, "containers delete hello");
    world.exec_ok(0, "containers create hello");
    assert_eq!(world.exec_ok(0, "containers logs hello").trim(), "");
}

#[test]
fn a_projects_logs_are_its_own_until_it_is_deleted_with_its_volumes() {
    let world = &mut cluster();
    run_job(world, "a", "--node 2");
    run_job(world, "b", "--node 3");
    run_job(world, "quiet", "--log-size 0");
    world.run_for(Duration::from_secs(3));
    let logs = world.exec_ok(0, "project logs shop");
    assert_eq!(logs.matches(HELLO).count(), 2, "{logs}");

    // Neither runs anything again, or deletes a line.
    world.exec_ok(0, "schedule set shop-b --log-age 1d");
    world.exec_ok(0, "schedule delete shop-a");
    world.run_for(SECOND);
    assert_eq!(world.exec_ok(0, "project logs shop"), logs);
    world.exec_ok(0, "schedule run hello.wasm -d --name shop-a --replicas 0");
    assert_eq!(world.exec_ok(0, "schedule logs shop-a"), "no lines\n");
    world.exec_ok(0, "project delete shop --volumes");
    assert_contains(&world.exec(0, "project logs shop").text, "no such project");

    run_job(world, "c", "--node 2");
    world.run_for(SECOND);
    world.exec_ok(0, "project delete shop");
    assert_contains(&world.exec_ok(0, "project logs shop"), HELLO);
    world.exec_ok(0, "project delete shop --volumes");
    assert_contains(&world.exec(0, "project logs shop").text, "no such project");
}

#[test]
fn a_follower_gets_a_new_service_on_a_node_that_has_returned() {
    let world = &mut cluster();
    world.feed(1, b"project logs shop --follow\n");
    world.crash(2);
    world.run_for(Duration::from_secs(6));
    world.restart(2);
    run_job(world, "a", "--node 3");
    world.run_for(Duration::from_secs(8));
    world.feed(1, b"\x03");
    let text = world.read_answer(1, SECOND).unwrap().text;
    assert_contains(&text, "node 3 does not answer");
    assert_eq!(text.matches(HELLO).count(), 1, "{text}");
}

#[test]
fn a_flood_loses_only_its_own_oldest_lines_and_says_so() {
    let world = &mut cluster();
    world
        .put_file(0, "flood.wasm", &wat::parse_str(FLOOD).unwrap())
        .unwrap();
    world.exec_ok(0, "containers run hello.wasm");
    world.exec_ok(0, "containers run flood.wasm --log-size 64K");
    world.run_for(Duration::from_secs(10));
    assert_eq!(world.exec_ok(0, "containers logs flood --tail 1"), "end\n");
    assert_contains(
        &world.exec_ok(0, "containers logs flood --stream notice"),
        "lines were dropped",
    );
    assert_eq!(world.exec_ok(0, "containers logs hello").trim(), HELLO);
}

#[test]
fn status_names_a_service_that_logs_faster_than_can_be_stored() {
    // A simulated program prints one line in each time slice, so it takes several cores to outrun the store.
    let mut nodes = Settings::founding_nodes(&Segment::new(0), 3, "");
    nodes[0].cores = 8;
    let world = &mut World::with_formatted_disks(nodes, SECOND);
    let program = wat::parse_str(FLOOD).unwrap();
    world.put_file(0, "flood.wasm", &program).unwrap();
    world.exec_ok(
        0,
        "schedule run flood.wasm -d --name flood --replicas 7 --node 1 --memory 128K --restart always",
    );
    let is_reported = (0..20).any(|_| {
        world.run_for(Duration::from_millis(250));
        let problems = world.exec(0, "status problems").text;
        problems.contains("flood logs faster")
    });
    assert!(is_reported);
}
