//! A distributed volume goes on without a node whose disk stays slow.

use crate::assert_contains;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskFaults, Settings, World};
use std::ops::Range;

const ALL_SECTORS: Range<u64> = 0..u64::MAX;

/// Makes one durable write after the other on the first node, as a database does. Returns the number of writes.
fn run_database(world: &mut World, seconds: u64) -> u64 {
    let end = world.now() + Duration::from_secs(seconds);
    let mut count = 0;
    while world.now() < end {
        world.exec_ok(0, &format!("storage write db {} row", count % 8 * 4096));
        world.run_for(Duration::from_millis(200));
        count += 1;
    }
    count
}

#[test]
fn a_database_regains_its_rate_beside_a_slow_disk_and_status_names_the_node() {
    let nodes = Settings::founding_nodes(&Segment::new(0), 3, "");
    let world = &mut World::with_formatted_disks(nodes, Duration::from_secs(1));
    world.exec_ok(0, "diststore start");
    world.run_for(Duration::from_secs(2));
    world.exec_ok(0, "storage create db --type distributed --size 1M");
    let usual = run_database(world, 10);

    // The node's log of the store is on this disk too.
    let is_follower = |node: &usize| !world.kernel(*node).cx().get::<Database>().is_leader();
    let slow = (1..3).find(is_follower).unwrap();
    world.machine(slow).disks[0].set_faults(DiskFaults {
        slow_sectors: vec![ALL_SECTORS],
        slower_by: Duration::from_secs(2),
        ..DiskFaults::default()
    });
    run_database(world, 60);

    // The long run covers the first probe, which the disk fails.
    let warning = format!("node {} has a slow disk", slow + 1);
    for _ in 0..short_or_long(2, 33) {
        let count = run_database(world, 10);
        let now = world.now();
        assert!(10 * count >= 8 * usual, "{count} of {usual} at {now}");
        assert_contains(&world.exec(0, "status problems").text, &warning);
    }

    world.machine(slow).disks[0].set_faults(DiskFaults::default());
    world.run_for(Duration::from_secs(330));
    let problems = world.exec(0, "status problems").text;
    assert!(!problems.contains(&warning), "{problems}");
    assert!(!problems.contains("degraded"), "{problems}");
}
