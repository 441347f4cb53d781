//! Containers are paused while their node has no lease, and are killed only if they have a successor.

use super::kernels::containers;
use super::ports::{GET, Site};
use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use rayos_base::time::{Duration, Instant};
use rayos_reconciler::Wait;
use rayos_sim::{World, programs};
use serde_json::Value;

const ALWAYS: &str = r#"{"Image":"sleep","HostConfig":{"RestartPolicy":{"Name":"always"}}}"#;

#[derive(PartialEq, Debug)]
struct Process {
    machine: usize,
    name: String,
    started: Instant,
    is_fenced: bool,
}

fn processes(site: &mut Site) -> Vec<Process> {
    let mut all = Vec::new();
    for machine in 0..3 {
        let table = &containers(&mut site.world, machine).table;
        for program in table.programs() {
            let container = table.find_scheduled(program.name).unwrap();
            all.push(Process {
                machine,
                name: program.name.to_string(),
                started: container.lifecycle.started(),
                is_fenced: container.is_fenced(),
            });
        }
    }
    all
}

fn machine_of(site: &mut Site, service: &str) -> usize {
    let all = processes(site);
    let found = all.iter().find(|it| it.name.starts_with(service));
    found.unwrap().machine
}

#[track_caller]
fn docker(site: &mut Site, machine: usize, line: &str, body: &str, status: u16) -> Value {
    DockerClient::connect(&mut site.world, machine).expect(&mut site.world, line, body, status)
}

/// Runs a database with a volume, a stateless service, and a Docker container with a restart policy.
fn site() -> Site {
    let mut site = Site::new(3);
    let journal = programs::compile("journal").unwrap();
    site.world.put_file(0, "journal.wasm", &journal).unwrap();
    site.deploy("journal.wasm --name db --handler cgi --port 8080:80 --volume data:/data");
    site.deploy("sleep.wasm --name stateless");
    docker(
        &mut site,
        0,
        "POST /containers/create?name=app",
        ALWAYS,
        201,
    );
    docker(&mut site, 0, "POST /containers/app/start", "", 204);
    site.wait(2000);
    site
}

/// A request that appends `text` to the database. The answer has all that the database holds.
fn append(text: &str) -> Vec<u8> {
    let length = text.len();
    format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{text}").into_bytes()
}

fn isolate(site: &Site, machine: usize) {
    for other in 0..3 {
        site.lan.cut(machine, other);
        site.lan.cut(other, machine);
    }
}

fn switch_off(site: &mut Site, milliseconds: u64) {
    (0..3).for_each(|port| site.lan.set_link(port, false));
    site.wait(milliseconds);
    let all = processes(site);
    for process in &all {
        let runs_on = process.name.starts_with("stateless");
        assert_eq!(process.is_fenced, !runs_on, "{all:?}");
    }

    (0..3).for_each(|port| site.lan.set_link(port, true));
    site.wait(5000);
}

#[test]
fn nothing_restarts_when_all_links_are_down_for_5_s_and_for_90_s() {
    let mut site = site();
    let visits = programs::compile("visits").unwrap();
    site.world.put_file(0, "visits.wasm", &visits).unwrap();
    site.deploy("visits.wasm --port 8081:80 --exclusive");
    let before = processes(&mut site);
    assert_contains(&site.fetch(1, 8080, &append("one,")), "one,");
    let socket = site.dial(1, 8081);
    assert_contains(&site.ask(socket, GET), "200 OK");

    switch_off(&mut site, 5000);
    assert_eq!(processes(&mut site), before);
    assert_contains(&site.ask(socket, GET), "200 OK");
    assert_contains(&site.fetch(1, 8080, &append("two,")), "one,two,");

    switch_off(&mut site, 90_000);
    assert_eq!(processes(&mut site), before);
    assert_contains(&site.fetch(1, 8080, &append("three")), "one,two,three");

    let timeline = site.world.exec_ok(0, "cluster timeline --service db");
    for text in ["because the node has lost its lease", "resumed db-"] {
        assert_eq!(timeline.matches(text).count(), 2, "{timeline}");
    }
}

#[test]
fn a_write_waits_for_a_majority_beyond_the_timeout_of_its_request() {
    let mut site = site();
    let before = processes(&mut site);
    let node = machine_of(&mut site, "db") as u8 + 1;
    let socket = site.dial(node, 8080);

    // The client still reaches the database, whose lease has not expired yet.
    (0..3).for_each(|machine| isolate(&site, machine));
    assert_eq!(site.ask(socket, &append("one,")), "");
    site.wait(45_000);
    site.lan.heal();
    site.wait(10_000);

    assert_eq!(processes(&mut site), before);
    assert_contains(&site.fetch(node, 8080, &append("two")), "one,two");
}

#[test]
fn a_paused_container_with_a_successor_is_killed_and_counts_as_restarted() {
    let mut site = site();
    let lost = machine_of(&mut site, "app");
    isolate(&site, lost);
    site.wait(8000);
    let mut all = processes(&mut site);
    all.retain(|it| it.name.starts_with("app"));
    assert_eq!(all.len(), 2, "{all:?}");
    assert!(all.iter().all(|it| it.is_fenced == (it.machine == lost)));

    site.lan.heal();
    site.wait(5000);
    assert!(processes(&mut site).iter().all(|it| it.machine != lost));
    let timeline = site.world.exec_ok(lost, "cluster timeline");
    for text in ["paused app", "moved app", "killed app"] {
        assert_contains(&timeline, text);
    }
    assert!(!timeline.contains("resumed app"), "{timeline}");
    let inspected = docker(&mut site, lost, "GET /containers/app/json", "", 200);
    assert_eq!(inspected["RestartCount"], 1);
}

/// Returns the machine on which a new container of the database is mounting its volume.
fn mounting_machine(world: &mut World) -> Option<usize> {
    (0..3).find(|machine| {
        let table = &containers(world, *machine).table;
        let mut all = (1..10).filter_map(|id| table.find_scheduled(&format!("db-{id}")));
        all.any(|it| !it.lifecycle.has_run() && it.lifecycle.wait() == Some(&Wait::Runtime))
    })
}

/// Updates the database, and returns the new container's machine as soon as the container asks for its volume.
fn update_until_mounting(site: &mut Site) -> usize {
    assert_contains(&site.fetch(1, 8080, &append("one,")), "one,");
    site.world.exec_ok(0, "schedule set db --env A=1");
    let is_mounting = |world: &mut World| mounting_machine(world).is_some();
    assert!(site.world.run_until(Duration::from_secs(10), is_mounting));
    mounting_machine(&mut site.world).unwrap()
}

#[test]
fn a_paused_start_does_not_take_the_volume_from_its_successor() {
    let mut site = site();
    let lost = update_until_mounting(&mut site);
    isolate(&site, lost);
    site.wait(8000);
    let mut successors = processes(&mut site);
    successors.retain(|it| it.name.starts_with("db"));
    assert_eq!(successors.len(), 1, "{successors:?}");

    site.lan.heal();
    site.wait(5000);
    assert_contains(&site.fetch(1, 8080, &append("two")), "one,two");
    assert!(processes(&mut site).contains(&successors[0]));
}

#[test]
fn a_start_that_was_paused_during_its_mount_continues_with_the_next_lease() {
    let mut site = site();
    update_until_mounting(&mut site);
    (0..3).for_each(|machine| isolate(&site, machine));
    site.wait(5000);

    site.lan.heal();
    site.wait(10_000);
    assert_contains(&site.fetch(1, 8080, &append("two")), "one,two");
}

#[test]
fn a_start_that_loses_a_right_during_its_mount_runs_no_code() {
    let mut site = Site::new(3);
    let hello = programs::compile("hello").unwrap();
    site.world.put_file(0, "hello.wasm", &hello).unwrap();
    let line = "schedule run hello.wasm --name db --volume data:/data --memory 256K";
    site.world.exec_ok(0, line);
    let is_mounting = |world: &mut World| mounting_machine(world).is_some();
    assert!(site.world.run_until(Duration::from_secs(10), is_mounting));

    let machine = mounting_machine(&mut site.world).unwrap();
    isolate(&site, machine);
    site.world.exec_ok(machine, "cap standing tenant-64 none");
    site.lan.heal();
    site.wait(10_000);

    assert_contains(&site.world.exec_ok(machine, "log warn"), "does not hold");
    let logs = site.world.exec_ok(machine, "schedule logs db");
    assert!(!logs.contains("hello from"), "{logs}");
}

#[test]
fn a_paused_container_restarts_if_its_volume_was_attached_elsewhere() {
    let mut site = site();
    assert_contains(&site.fetch(1, 8080, &append("one,")), "one,");
    let mut all = processes(&mut site).into_iter();
    let before = all.find(|it| it.name.starts_with("db")).unwrap();

    // The database's node goes away with the others, so it is awaited and the database gets no successor.
    (0..3).for_each(|port| site.lan.set_link(port, false));
    site.wait(5000);
    (0..3).for_each(|port| site.lan.set_link(port, port != before.machine));
    site.wait(10_000);
    let other = (before.machine + 1) % 3;
    site.world.exec_ok(other, "diststore attach fs.data");

    site.lan.set_link(before.machine, true);
    site.wait(10_000);
    let mut all = processes(&mut site).into_iter();
    let after = all.find(|it| it.name == before.name).unwrap();
    assert!(after.started > before.started, "{before:?} {after:?}");
    assert_contains(&site.fetch(1, 8080, &append("two")), "one,two");
}
