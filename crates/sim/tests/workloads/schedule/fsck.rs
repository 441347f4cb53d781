//! `storage check` and `storage repair`, up to the start of Linux.

use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{World, programs};

use super::kernels::empty_cluster;
use crate::assert_contains;

/// This node has no Linux, so this is the answer to every job that it accepts.
const HAS_RUN: &str = "cannot run virtual machines";

fn expect(world: &mut World, node: usize, line: &str, text: &str) {
    assert_contains(&world.exec(node, line).text, text);
}

#[test]
fn any_node_finds_a_local_volume_unless_its_name_is_ambiguous() {
    let world = &mut empty_cluster(&Segment::new(0));
    expect(world, 0, "storage check data", "no such volume");
    world.exec_ok(1, "storage create ext4.data --size 1M");
    expect(world, 0, "storage check data", HAS_RUN);
    expect(world, 0, "storage repair ext4.data", HAS_RUN);

    world.exec_ok(2, "storage create ext4.data --size 1M");
    expect(world, 0, "storage repair data", "nodes 2 and 3 each have");
    expect(world, 2, "storage repair data", HAS_RUN);
}

#[test]
fn a_repair_refuses_a_volume_in_use_and_leaves_no_lock_when_it_fails() {
    let world = &mut empty_cluster(&Segment::new(0));
    let program = programs::compile("sleep").unwrap();
    world.put_file(0, "app.wasm", &program).unwrap();
    world.exec_ok(0, "diststore start");
    world.exec_ok(1, "storage create ext4.data --type distributed --size 1M");
    world.exec_ok(0, "schedule run app.wasm --name web -d --volume data:/data");
    world.run_for(Duration::from_secs(3));

    expect(world, 2, "storage repair data", "schedule scale web 0");
    expect(world, 2, "storage check data", HAS_RUN);

    world.exec_ok(0, "schedule scale web 0");
    world.run_for(Duration::from_secs(3));
    expect(world, 2, "storage repair data", HAS_RUN);
    world.run_for(Duration::from_secs(5));
    world.exec_ok(0, "diststore attach ext4.data");
}
