//! Logs, attach and exec, through a node that does not run the container.

use super::docker_client::DockerClient;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};

/// Copies its input to its output, and exits with 3.
pub(super) const CAT: &str = r#"(module
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (memory (export "memory") 1)
  (func (export "_start")
    (i32.store (i32.const 0) (i32.const 64))
    (loop $next
      (i32.store (i32.const 4) (i32.const 4096))
      (drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 8)))
      (if (i32.eqz (i32.load (i32.const 8))) (then (call $exit (i32.const 3))))
      (i32.store (i32.const 4) (i32.load (i32.const 8)))
      (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))
      (br $next))))"#;
const FOLLOW: &str = "GET /containers/cat/logs?follow=1&stdout=1&stderr=1";
const HOST: usize = 2;
const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> World {
    let nodes = Settings::founding_nodes(&Segment::new(0), 3, "");
    let mut world = World::with_formatted_disks(nodes, SECOND);
    world
        .put_file(HOST, "cat.wasm", &wat::parse_str(CAT).unwrap())
        .unwrap();
    world.exec_ok(
        HOST,
        "containers create cat.wasm --interactive --stdin-once --memory 512K --restart no",
    );
    world.run_for(SECOND);
    world
}

/// Sends a request, and waits for the head of its response.
fn open(world: &mut World, line: &str, body: &str) -> DockerClient {
    let mut client = DockerClient::connect(world, 0);
    client.send(world, line, body.as_bytes());
    client.wait_for(world, "200 OK");
    client
}

/// Ends the input, and returns all output.
fn finish(world: &mut World, mut client: DockerClient) -> Vec<u8> {
    client.pipe.borrow_mut().has_input_ended = true;
    client.write(world, b"");
    client.response(world).1
}

#[test]
fn attach_exec_and_pause_reach_a_container_on_another_node() {
    let world = &mut cluster();
    let attached = open(
        world,
        "POST /containers/cat/attach?stream=1&stdin=1&stdout=1",
        "",
    );
    attached.write(world, b"a\nb\n");
    world.exec_ok(HOST, "containers start cat");
    world.run_for(SECOND);

    let mut client = DockerClient::connect(world, 1);
    let command = r#"{"Cmd":["x"],"AttachStdin":true,"AttachStdout":true,"AttachStderr":true}"#;
    let created = client.expect(world, "POST /containers/cat/exec", command, 201);
    let id = created["Id"].as_str().unwrap();
    let start = format!("POST /exec/{id}/start");
    let exec = open(world, &start, "{}");
    exec.write(world, b"c");
    assert_eq!(finish(world, exec), b"\x01\0\0\0\0\0\0\x01c");
    let inspected = client.expect(world, &format!("GET /exec/{id}/json"), "", 200);
    assert_eq!(inspected["ExitCode"], 3);
    client.expect(world, &start, "{}", 409);
    client.expect(world, &format!("GET /exec/ee{}/json", &id[2..]), "", 404);

    client.expect(world, "POST /containers/cat/pause", "", 204);
    client.expect(world, "POST /containers/cat/exec", command, 409);
    client.expect(world, "POST /containers/cat/unpause", "", 204);
    let top = client.expect(world, "GET /containers/cat/top", "", 200);
    assert_eq!(top["Processes"][0][3], "cat");
    let stats = client.expect(world, "GET /containers/cat/stats?stream=0", "", 200);
    assert!(stats["precpu_stats"]["system_cpu_usage"].is_u64());

    assert_eq!(finish(world, attached), b"\x01\0\0\0\0\0\0\x04a\nb\n");
    let mut logs = open(world, &format!("{FOLLOW}&tail=1"), "");
    assert_eq!(logs.response(world).1, b"\x01\0\0\0\0\0\0\x02b\n");

    world.exec_ok(HOST, "containers start cat");
    world.run_for(SECOND);
    let created = client.expect(world, "POST /containers/cat/exec", command, 201);
    let id = created["Id"].as_str().unwrap();
    let mut orphan = open(world, &format!("POST /exec/{id}/start"), "{}");
    client.expect(world, "POST /containers/cat/kill", "", 204);
    orphan.wait_for(world, "stopped");
    client.expect(world, "POST /containers/cat/kill", "", 409);
}

#[test]
fn a_client_that_stops_reading_its_logs_delays_nobody() {
    let world = &mut cluster();
    world.exec_ok(HOST, "containers start cat");
    let writer = open(world, "POST /containers/cat/attach?stream=1&stdin=1", "");
    let mut stalled = open(world, FOLLOW, "");
    let mut follower = open(world, FOLLOW, "");
    // This is more than the buffers on the way hold.
    for number in 0..200 {
        writer.write(world, format!("{number:4000}.\n").as_bytes());
        follower.wait_for(world, &format!(" {number}.\n"));
        follower.received.clear();
    }
    stalled.wait_for(world, " 199.\n");
    world.crash(HOST);
    follower.wait_for(world, "[node 3: the node does not answer");
}

#[test]
fn a_container_of_a_dead_node_starts_elsewhere_with_its_client() {
    let world = &mut cluster();
    let body = r#"{"Image":"cat","OpenStdin":true}"#;
    let mut client = DockerClient::connect(world, 0);
    client.expect(world, "POST /containers/create?name=my.job", body, 201);
    world.run_for(SECOND);
    let has_it = |node: &usize| world.exec(*node, "containers logs my.job").has_succeeded;
    let home = (0..3).find(has_it).unwrap();
    world.crash(home);
    world.run_for(Duration::from_secs(7));

    let mut client = DockerClient::connect(world, (home + 1) % 3);
    client.expect(world, "GET /containers/my.job/logs?stdout=1", "", 200);
    let mut attached = DockerClient::connect(world, (home + 1) % 3);
    attached.send(
        world,
        "POST /containers/my.job/attach?stream=1&stdin=1&stdout=1",
        b"",
    );
    attached.wait_for(world, "200 OK");
    attached.write(world, b"hello");
    client.expect(world, "POST /containers/my.job/start", "", 204);
    attached.wait_for(world, "hello");
}
