//! `kv watch` across the nodes of a cluster, and the latency of a single client.

use super::faults::{database, redis};
use rayos_base::time::Duration;
use rayos_sim::segment::{Faults, Segment};
use rayos_sim::{DiskSettings, Settings, World};

/// Creates a cluster of two nodes that have the same data.
fn cluster() -> World {
    let machines = Settings::founding_nodes(&Segment::new(0), 2, "");
    World::with_formatted_disks(machines, Duration::from_secs(2))
}

#[test]
fn a_watch_shows_what_the_clients_of_other_nodes_change() {
    let mut world = cluster();
    world.exec_ok(1, "kv set greeting hello");
    world.feed(0, b"kv watch g* --count 3\n");
    world.run_for(Duration::from_secs(1));
    for line in [
        "kv set greeting moin",
        "kv set other 1",
        "kv delete greeting",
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
        ["key", "type"],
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

#[test]
fn a_command_waits_only_for_the_network_and_for_one_write_and_flush() {
    const HOP_US: u64 = 300;
    /// Every request to the disk takes this long.
    const DISK_US: u64 = 2000;
    let lan = Segment::new(0);
    lan.set_faults(Faults {
        delay: Duration::from_micros(HOP_US),
        ..Faults::default()
    });

    let mut machines = Settings::founding_nodes(&lan, 3, "");
    for machine in &mut machines {
        let model = DiskSettings::default().model;
        machine.disks = vec![DiskSettings {
            model,
            ..DiskSettings::ssd(64)
        }];
    }
    let mut world = World::with_formatted_disks(machines, Duration::from_secs(10));

    for node in 0..3 {
        // A follower needs another round trip, to the leader.
        let hops = if database(&mut world, node).is_leader() {
            2
        } else {
            4
        };
        for (line, requests) in [("SET a 1", 2), ("GET a", 0)] {
            let time = |_| {
                let start = world.now();
                redis(&mut world, node, line);
                world.now().since(start).as_nanos() / 1000
            };
            let mut times: Vec<_> = (0..21).map(time).collect();
            times.sort_unstable();

            let floor = hops * HOP_US + requests * DISK_US;
            assert!(
                times[10] < floor + 100,
                "{line} on {node}: {times:?}, not {floor}"
            );
        }
    }
}
