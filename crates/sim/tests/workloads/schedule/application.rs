//! A service that uses the store and a secret, and its logs.

use super::kernels::{containers, empty_cluster};
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{World, programs};

const RUN: &str =
    "schedule run app.wasm --handler cgi --expose 80 --key-prefix guestbook: --secret motto";

fn cluster() -> World {
    let mut world = empty_cluster(&Segment::new(0));
    world
        .put_file(2, "app.wasm", &programs::compile("guestbook").unwrap())
        .unwrap();
    world.put_file(2, "motto", b"carpe diem").unwrap();
    world.exec_ok(2, "containers secrets create motto motto");
    world
}

#[track_caller]
fn visit(world: &mut World, count: usize) {
    world.run_for(Duration::from_secs(6));
    let page = world.exec(2, "net fetch http://app.mesh:8000/").text;
    let logs = world.exec_ok(2, "schedule logs app");
    assert!(
        page.contains(&format!("visits {count}\ncarpe diem")),
        "{page}{logs}"
    );
}

fn without_times(logs: &str) -> String {
    let lines = logs.split_inclusive('\n');
    lines.map(|it| it.split_once(' ').unwrap().1).collect()
}

#[test]
fn a_service_keeps_its_store_and_its_logs_wherever_it_runs() {
    let world = &mut cluster();
    let secret = |world: &mut World, node| {
        let container = containers(world, node)
            .table
            .find_scheduled("app-1")
            .unwrap();
        container.credential.as_ref().unwrap().secret.clone()
    };
    world.exec_ok(2, RUN);
    visit(world, 1);
    let before = secret(world, 0);
    world.exec_ok(2, "schedule migrate app 2");
    visit(world, 2);
    assert_eq!(secret(world, 1), before);
    assert_eq!(
        without_times(&world.exec_ok(0, "schedule logs app")),
        "app-1 (node 1): visits 1\napp-1 (node 2): visits 2\n"
    );

    world.exec_ok(2, &format!("{RUN} --node 1"));
    visit(world, 3);
    assert_eq!(
        without_times(&world.exec_ok(2, "schedule logs app --tail 2 --grep visits")),
        "app-1 (node 2): visits 2\napp-2 (node 1): visits 3\n"
    );
    world.crash(1);
    visit(world, 4);
    let logs = world.exec_ok(2, "schedule logs app");
    assert_contains(&logs, "unanswered");
    assert_contains(&logs, "app-2 (node 1): visits 4");
}

#[test]
fn a_service_from_an_export_gets_a_credential_on_blank_nodes() {
    let mut old = cluster();
    let mut new = cluster();
    old.exec_ok(2, RUN);
    new.put_file(2, "all.toml", old.exec_ok(2, "config export").as_bytes())
        .unwrap();
    new.exec_ok(2, "containers create app.wasm");
    new.exec_ok(2, "config apply all.toml");
    visit(&mut new, 1);
}

#[test]
fn a_secret_that_is_too_large_is_refused_with_the_limit() {
    let mut world = cluster();
    world.put_file(2, "long", &[b'x'; 4097]).unwrap();
    let refused = world.exec(2, "containers secrets create long long");
    assert_contains(
        &refused.text,
        "long: the file is too large; the limit is 4096 bytes",
    );
}

#[test]
fn commands_for_local_workloads_say_where_a_service_runs() {
    let world = &mut cluster();
    world.exec_ok(2, RUN);
    world.exec_ok(2, "schedule vm guest kernel=vmlinuz mem=64");
    visit(world, 1);

    for (command, place, advice) in [
        (
            "containers logs -f app-1",
            "app-1 runs on node 1",
            "schedule logs app",
        ),
        (
            "containers stop app",
            "app-1 is on node 1",
            "schedule scale app 0",
        ),
        (
            "vm delete guest",
            "guest is a service",
            "schedule delete guest",
        ),
    ] {
        let error = world.exec(2, command).text;
        assert_contains(&error, place);
        assert_contains(&error, advice);
    }
    world.exec_ok(0, "containers logs app-1");

    // Other things may have the name of a service.
    world.exec_ok(2, "containers secrets create app motto");
    world.exec_ok(2, "containers create app.wasm");
    world.exec_ok(2, "containers show app");
}

#[test]
fn a_container_reaches_a_service_by_name_wherever_it_runs() {
    let world = &mut empty_cluster(&Segment::new(0));
    for name in ["web", "dial"] {
        let program = programs::compile(name).unwrap();
        world
            .put_file(2, &format!("{name}.wasm"), &program)
            .unwrap();
    }
    world.exec_ok(
        2,
        "containers create dial.wasm --memory 128K --connect web:80",
    );
    for node in [1, 3] {
        world.exec_ok(
            2,
            &format!("schedule run web.wasm --expose 80 --node {node}"),
        );
        world.run_for(Duration::from_secs(6));
        assert_contains(&world.exec_ok(2, "containers exec dial web 80"), "200 OK");
    }
}
