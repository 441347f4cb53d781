//! `kv watch` across the nodes of a cluster.

use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};

/// Creates a cluster of two nodes that have the same data.
fn cluster() -> World {
    let machines = Settings::founding_nodes(&Segment::new(0), 2, "");
    World::with_formatted_disks(machines, Duration::from_secs(2))
}

#[test]
fn a_watch_shows_what_the_clients_of_other_nodes_change() {
    let mut world = cluster();
    world.exec_ok(1, "kv set greeting hello");
    world.feed(0, b"kv watch g* 3\n");
    world.run_for(Duration::from_secs(1));
    for line in [
        "kv set greeting moin",
        "kv set other 1",
        "kv del greeting",
        "kv set garden tree",
    ] {
        world.exec_ok(1, line);
    }
    let answer = world.read_answer(0, Duration::from_secs(1));
    let answer = answer.expect("that was the third");
    let rows = answer
        .text
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>());
    let expected = [
        ["key", "holds"],
        ["greeting", "string"],
        ["greeting", "deleted"],
        ["garden", "string"],
    ];
    assert_eq!(rows.collect::<Vec<_>>(), expected);
}

#[test]
fn ctrl_c_ends_a_watch() {
    let mut world = cluster();
    assert!(
        world
            .try_exec(0, "kv watch *", Duration::from_secs(60))
            .is_none()
    );
    world.feed(0, b"\x03");
    world.run_for(Duration::from_secs(1));
    assert_eq!(world.exec_ok(0, "kv set a 1"), "OK\n");
}
