//! Tests an exclusive container whose node is cut off or loses power.

use rayos_base::time::Duration;
use rayos_kernel::cluster::kv::{Database, TableUpdate};
use rayos_kernel::registry::Lookup;
use rayos_kernel::workloads::containers::Containers;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World, programs};

use crate::assert_contains;

const SECOND: Duration = Duration::from_secs(1);

pub fn empty_cluster(lan: &Segment) -> World {
    World::with_formatted_disks(Settings::founding_nodes(lan, 3, ""), SECOND)
}

pub fn containers(world: &mut World, node: usize) -> &Containers {
    world.kernel(node).cx().get()
}

fn cluster(lan: &Segment) -> World {
    let mut world = empty_cluster(lan);
    // Add a custom section of 2^17 bytes, so that the image is sent in several parts.
    let program = [
        programs::compile("web").unwrap(),
        vec![0, 0x80, 0x80, 8],
        vec![1; 1 << 17],
    ]
    .concat();
    world.put_file(2, "web.wasm", &program).unwrap();
    world.exec_ok(
        2,
        "schedule run web.wasm --name a-one --expose 80 --exclusive",
    );
    world.run_for(SECOND);
    world
}

/// Runs for five seconds, asserting that the container never runs on two machines; returns its final host.
fn watch(world: &mut World, off: Option<usize>) -> usize {
    let names: Vec<_> = (1..10).map(|id| format!("a-one-{id}")).collect();
    let mut hosts = Vec::new();
    let mut events = 0;
    world.run_until(Duration::from_secs(5), |world| {
        let has_it = |node: &usize| {
            let containers = containers(world, *node);
            names
                .iter()
                .filter_map(|name| containers.table.find_scheduled(name))
                .any(|it| it.is_alive() && !it.is_fenced())
        };
        hosts = (0..3)
            .filter(|node| Some(*node) != off)
            .filter(has_it)
            .collect();
        assert!(hosts.len() <= 1, "it runs on {hosts:?}");
        events += 1;
        assert!(events < 20_000, "a node does not sleep");
        false
    });
    let host = *hosts.first().expect("it runs within 5 s");
    assert_contains(
        &world.exec_ok(host, "net fetch http://a-one.mesh:8000/"),
        "hello",
    );
    host
}

#[test]
fn a_degraded_node_keeps_its_container_and_gets_no_new_one() {
    let mut world = cluster(&Segment::new(0));
    let host = watch(&mut world, None);
    for node in 0..3 {
        world.exec_ok(node, "recover run degrade");
    }
    assert_eq!(watch(&mut world, None), host);
    world.exec(2, "schedule run web.wasm --name two --expose 80");
    let counts = |world: &mut World| {
        world.run_for(Duration::from_secs(5));
        [0, 1, 2].map(|it| containers(world, it).table.programs().count())
    };
    assert_eq!(counts(&mut world).iter().sum::<usize>(), 1);
    let other = (host + 1) % 3;
    world.exec_ok(other, "recover undo");
    assert_eq!(counts(&mut world)[other], 1);
}

#[test]
fn an_exclusive_container_is_replaced_within_5_s_and_never_runs_twice() {
    let lan = Segment::new(0);
    let mut world = cluster(&lan);
    let mut host = watch(&mut world, None);
    for is_crash in [false, false, false, true, true, true] {
        let lost = host;
        if is_crash {
            world.crash(lost);
        } else {
            (0..3).for_each(|other| {
                lan.cut(lost, other);
                lan.cut(other, lost);
            });
        }
        host = watch(&mut world, is_crash.then_some(lost));
        assert_ne!(host, lost);
        if is_crash {
            world.restart(lost);
        } else {
            lan.heal();
        }
        assert_eq!(watch(&mut world, None), host);
    }
}

#[test]
fn a_report_in_an_unknown_format_costs_only_its_own_node_the_lease() {
    let mut world = cluster(&Segment::new(0));
    let lost = watch(&mut world, None);
    let other = (lost + 1) % 3;

    // This is all that the others see of a node that has booted another version.
    world.crash(lost);
    let report = TableUpdate::new("schedule:reports").put(&(lost + 1).to_string(), vec![0xff]);
    let database = world.kernel(other).cx().get_mut::<Database>();
    let written = database.update_table(report);
    world.wake(other);
    world.run_for(Duration::from_secs(4));
    assert!(matches!(written.try_recv(), Some(Ok(Ok(true)))));

    assert_ne!(watch(&mut world, Some(lost)), lost);
}

#[test]
fn the_control_plane_works_with_a_full_store() {
    let mut world = cluster(&Segment::new(0));
    let lost = watch(&mut world, None);
    let other = (lost + 1) % 3;
    let mut answers = (0..).map(|key| world.exec(other, &format!("kv set {key} {key:0150}")));
    assert_contains(&answers.find(|it| !it.has_succeeded).unwrap().text, "OOM");
    for line in [
        "raft add",
        "mesh register web 10.77.0.2:80",
        "diststore start",
        "diststore put notes/monday milk",
    ] {
        world.exec_ok(other, line);
    }
    world.crash(lost);
    assert_ne!(watch(&mut world, Some(lost)), lost);
}

#[test]
fn without_a_disk_the_error_names_the_disk() {
    let mut world = World::with_command_line("shell=framed");
    let answer = world.exec(0, "schedule run web").text;
    assert!(answer.contains("no disk is formatted"), "{answer}");
}

#[test]
fn a_service_with_a_volume_can_be_neither_scaled_nor_pinned_later() {
    const RUN: &str = "schedule run web.wasm --name a-one --expose 80 --volume data:/data";
    let lan = Segment::new(0);
    let mut world = empty_cluster(&lan);
    world
        .put_file(0, "web.wasm", &programs::compile("web").unwrap())
        .unwrap();
    assert_contains(&world.exec_ok(0, RUN), "started distributed storage");
    for (line, error) in [
        ("schedule scale a-one 2", "can have 1"),
        ("schedule set a-one --node 1", "cannot change --node"),
        (&RUN.replace("one", "two --node 1"), "the same --node"),
    ] {
        assert_contains(&world.exec(0, line).text, error);
    }
}
