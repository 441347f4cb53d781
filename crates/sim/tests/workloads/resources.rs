//! Workloads as resources: files, and cluster-wide images and secrets.

use rayos_base::digest::{Digest, Hex, sha256};
use rayos_base::time::Duration;
use rayos_kernel::workloads::containers::Containers;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World, programs};

use crate::assert_contains;

const SECOND: Duration = Duration::from_secs(1);

fn cluster() -> World {
    World::with_formatted_disks(Settings::founding_nodes(&Segment::new(0), 3, ""), SECOND)
}

fn single() -> World {
    World::with_formatted_disks(Settings::founding_nodes(&Segment::new(0), 1, ""), SECOND)
}

fn digest(name: &str) -> Digest {
    sha256(&[&programs::compile(name).unwrap()])
}

fn pull(world: &mut World, node: usize, name: &str) {
    world
        .put_file(node, "a.wasm", &programs::compile(name).unwrap())
        .unwrap();
    world.exec_ok(node, &format!("containers pull a.wasm {name}"));
}

fn apply(world: &mut World, tables: &str) -> String {
    world
        .put_file(0, "a.toml", format!("version = 1\n{tables}").as_bytes())
        .unwrap();
    world.exec(0, "config apply a.toml").text
}

fn image(name: &str) -> String {
    format!(
        "[image.'{name}:latest']\nsha256 = '{}'\n",
        Hex(&digest(name))
    )
}

#[track_caller]
fn wait_for(world: &mut World, node: usize, line: &str, part: &str) {
    let mut text = String::new();
    for _ in 0..30 {
        world.run_for(SECOND);
        text = Vec::from_iter(world.exec(node, line).text.split_whitespace()).join(" ");
        if text.contains(part) {
            return;
        }
    }
    panic!("{line}: {text}");
}

#[test]
fn images_and_secrets_outlive_the_node_that_received_them() {
    let mut world = cluster();
    pull(&mut world, 0, "secret");
    world.put_file(0, "key", b"sesame").unwrap();
    assert_contains(
        &world.exec_ok(0, "containers secrets create key key"),
        "clear text",
    );
    world.exec_ok(1, "containers run secret --secret key");
    assert_contains(
        &world.exec(2, "containers secrets delete key").text,
        "is used by",
    );
    world.run_for(SECOND);
    world.crash(0);
    world.crash(1);
    world.power_cycle(2);
    world.exec_ok(2, "containers run secret --secret key");
    wait_for(&mut world, 2, "containers logs secret", "sesame");
    world.exec_ok(2, "containers start secret");
}

#[test]
fn a_damaged_image_is_refused_and_fetched_from_another_node() {
    let mut world = cluster();
    let mut program = programs::compile("hello").unwrap();
    // A custom section of 2^19 bytes makes the image longer than a stream's window.
    program.extend([0, 0x80, 0x80, 0x20]);
    program.resize(program.len() + (1 << 19), 0);
    let digest = sha256(&[&program]);
    let path = format!("images/{}.wasm", Hex(&digest));
    let damaged = vec![1; program.len()];
    world.put_file(0, "a.wasm", &program).unwrap();
    world.exec_ok(0, "containers pull a.wasm large");
    world.run_for(Duration::from_secs(5));
    // Whichever node is asked first, it has the damaged copy in one of the cases.
    for (copies, expected) in [
        ([&damaged, &program], vec![digest]),
        ([&program, &damaged], vec![digest]),
        ([&damaged, &damaged], vec![]),
    ] {
        for (node, copy) in copies.into_iter().enumerate() {
            world.put_file(node, &path, copy).unwrap();
        }
        world.exec_ok(2, &format!("rm {path}"));
        world.power_cycle(2);
        world.run_for(Duration::from_secs(15));
        assert_eq!(Containers::stored_programs(world.kernel(2).cx()), expected);
    }
    assert!(!world.exec(2, &format!("rm {path}")).has_succeeded);
}

#[test]
fn workloads_wait_for_their_image_and_secret() {
    let mut world = cluster();
    let keys = "image = 'sleep'\nmounts.secret = ['key']\nresources.memory = '128K'\n";
    apply(
        &mut world,
        &format!(
            "{}[service.app]\n{keys}[node.1.service.own]\n{keys}",
            image("sleep")
        ),
    );
    let expect = |world: &mut World, container, replica| {
        wait_for(world, 0, "containers show own", container);
        wait_for(world, 0, "schedule show app", replica);
    };
    expect(
        &mut world,
        "waiting for the image sleep:latest",
        "waiting for the image",
    );
    world.power_cycle(0);
    pull(&mut world, 2, "sleep");
    expect(
        &mut world,
        "waiting for the secret key",
        "waiting for the secret key",
    );
    world.exec_ok(2, "containers secrets create key a.wasm");
    expect(&mut world, "state running", "state running");
}

#[test]
fn a_file_replaces_only_what_it_changes() {
    let mut world = single();
    pull(&mut world, 0, "web");
    world.exec_ok(
        0,
        "schedule run web --expose 80 -m 128K --readiness tcp --liveness / --priority 2 -- x",
    );
    world.exec_ok(0, "containers run web --name own -p 8081 -m 128K");
    world.exec_ok(0, "containers pause own");
    wait_for(&mut world, 0, "schedule", "running");

    let service = "[service.web]\nimage = 'web'\nnetwork.expose = [80]\nresources.memory = '128K'\n\
        health = {liveness = '/', readiness = 'tcp'}\n";
    let container = "[node.1.service.own]\nimage = 'web'\nnetwork.port = ['8081']\n\
        resources = {memory = '128K', cpu = '50%'}\n";
    let file = |more: &str| {
        format!(
            "{}{service}placement.priority = 2\nprocess.args = ['x']\n{more}{container}{more}",
            image("web")
        )
    };

    apply(&mut world, &file(""));
    wait_for(&mut world, 0, "containers show own", "cpu limit 50%");
    assert_contains(&world.exec_ok(0, "containers show own"), "paused");
    assert!(!world.exec_ok(0, "schedule containers").contains("web-2"));

    apply(&mut world, &file("process.env = ['A=1']\n"));
    wait_for(
        &mut world,
        0,
        "schedule containers",
        "web-2 1 web:latest ready",
    );
    wait_for(&mut world, 0, "net fetch http://127.0.0.1:8081/", "hello");
}

#[test]
fn the_commands_and_the_file_have_one_default_for_restart() {
    let mut world = single();
    pull(&mut world, 0, "sleep");
    let service = "[service.file]\nimage = 'sleep'\nresources.memory = '128K'\n";
    apply(&mut world, &(image("sleep") + service));
    wait_for(&mut world, 0, "schedule", "running");
    world.exec_ok(0, "schedule run sleep --name placed -m 128K");
    world.exec_ok(0, "containers run sleep --name own -m 128K");

    for name in ["file-1", "placed-2", "own"] {
        let line = format!("containers show {name}");
        wait_for(&mut world, 0, &line, "restart on-failure restarts");
    }
}

#[test]
fn errors_in_a_file_name_their_line() {
    let mut world = single();
    for (tables, error) in [
        (
            "[service.a]\nimage = 'wbe'",
            "line 5: service.a: image wbe:latest",
        ),
        (
            "[service.a]\nreplicas = 2",
            "line 4: service.a: missing image",
        ),
        (
            "[service.a]\nimage = 'web'\nreplicas = 513",
            "line 6: service.a: too many",
        ),
        (
            "[service.a]\nimage = 'web'\nmemroy = 1",
            "line 6: unknown key \"memroy\"",
        ),
        (
            "[service.a]\nimage = 'web'\nresources.memroy = '1M'",
            "line 6: unknown key \"memroy\"",
        ),
        (
            "[service.a]\nimage = 'web'\nprocess.workdir = 'srv'",
            "line 6: service.a: invalid --workdir",
        ),
        (
            "[node.2.service.a]\nimage = 'web'\nresources.cpu = '0%'",
            "line 6: node.2.service.a: invalid",
        ),
        ("[node.1.service.'a b']\nimage = 'web'", "invalid --name"),
        ("[image.'a:1']\nsha256 = '00'", "line 5"),
        ("[scheduler]\ncpu-percent = 0", "line 5"),
    ] {
        assert_contains(&apply(&mut world, &(image("web") + tables)), error);
    }
}

#[test]
fn a_removed_image_keeps_its_program_until_it_is_pruned() {
    let mut world = single();
    pull(&mut world, 0, "sleep");
    world.exec_ok(0, "containers run sleep");
    apply(&mut world, "");
    wait_for(&mut world, 0, "containers", "none");
    world.power_cycle(0);
    wait_for(&mut world, 0, "config history", "config apply");
    world.exec_ok(0, "config rollback");
    wait_for(&mut world, 0, "containers", "running");
    apply(&mut world, "");
    world.exec_ok(0, "containers images prune");
    assert!(!world.exec_ok(0, "ls images").contains(".wasm"));
}

#[test]
fn an_update_that_was_rolled_back_can_be_repeated() {
    let mut world = single();
    pull(&mut world, 0, "sleep");
    pull(&mut world, 0, "trap");
    world.exec_ok(0, "schedule run sleep --name app -m 128K");
    wait_for(&mut world, 0, "schedule", "running");
    for replica in ["placing app-2", "placing app-3"] {
        world.exec_ok(0, "schedule run trap --name app -m 128K");
        wait_for(&mut world, 0, "log | match placing", replica);
        wait_for(&mut world, 0, "schedule", "rolled back");
    }
}

#[test]
fn a_linux_service_with_a_local_volume_has_one_replica() {
    let mut world = single();
    let image = image("sleep");
    let service = "[service.db]\nimage = 'sleep'\nmounts.volume = ['data:/data']\nplacement.node = 1\nreplicas = 2\n";
    let answer = apply(&mut world, &format!("{image}linux = true\n{service}"));
    assert_contains(&answer, "a Linux service with --volume can have 1");
}
