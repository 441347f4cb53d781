//! Tests that the volumes of services grow, and give space back.

use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_sim::segment::Segment;
use rayos_sim::{World, programs};
use rayos_volumes::{BLOCK_BYTES, VolumeOwner, Volumes};

use super::kernels::empty_cluster;

const WITHIN: Duration = Duration::from_secs(30);

fn cluster_with(program: &str) -> World {
    let mut world = empty_cluster(&Segment::new(0));
    let program = programs::compile(program).unwrap();
    world.put_file(0, "app.wasm", &program).unwrap();
    world.exec_ok(0, "diststore start");
    world
}

fn volumes(world: &mut World, node: usize) -> &Volumes {
    &world.kernel(node).cx().get::<Storage>().volumes
}

fn wait_for_size(world: &mut World, bytes_min: u64) {
    let has_grown = world.run_until(WITHIN, |world| {
        let volume = volumes(world, 0).find_distributed("fs.data");
        volume.is_some_and(|it| it.blocks * BLOCK_BYTES as u64 >= bytes_min)
    });
    assert!(has_grown, "{}", world.exec_ok(0, "storage volumes"));
}

/// Runs a service until it has printed `line`, and deletes it.
fn run_once(world: &mut World, name: &str, line: &str) {
    world.exec_ok(
        0,
        &format!("schedule run app.wasm --name {name} -d --restart never --volume data:/data"),
    );
    let deadline = world.now() + WITHIN;
    while !world
        .exec(0, &format!("schedule logs {name}"))
        .text
        .contains(line)
    {
        assert!(world.now() < deadline, "{}", world.exec_ok(0, "log warn"));
        world.run_for(Duration::from_millis(200));
    }
    world.exec_ok(0, &format!("schedule delete {name}"));
}

#[test]
fn a_service_fills_the_pools_gets_enospc_and_starts_again_to_free_them() {
    let world = &mut cluster_with("churn");
    // The volume has to grow by itself.
    world.exec_ok(0, "storage create fs.data --type distributed --size 16M");
    world.run_for(Duration::from_secs(1));
    let free_bytes = |world: &mut World| [0, 1, 2].map(|it| volumes(world, it).view().free_bytes);
    let [before, ..] = free_bytes(world);
    run_once(world, "fill", "ENOSPC");
    let left = free_bytes(world);
    assert!(
        left.iter().all(|it| *it < before / 3),
        "{left:?} of {before}"
    );
    run_once(world, "clean", "unlinked");
    let is_freed = |world: &mut World| free_bytes(world).iter().all(|it| *it > before / 8 * 7);
    assert!(world.run_until(WITHIN, is_freed));
}

#[test]
fn a_stated_size_is_raised_while_the_volume_is_mounted() {
    let world = &mut cluster_with("web");
    world.exec_ok(
        0,
        "schedule run app.wasm --name web --expose 80 --volume data:/data --disk 1M",
    );
    world.exec_ok(0, "schedule set web --disk 20M");
    wait_for_size(world, 20 << 20);
    // One of the nodes has it locked.
    for node in 0..3 {
        let gibibytes = node as u64 + 1;
        world.exec_ok(node, &format!("storage resize fs.data --size {gibibytes}G"));
        wait_for_size(world, gibibytes << 30);
    }
}

#[test]
fn a_local_volume_that_is_smaller_than_its_pool_grows() {
    let world = &mut cluster_with("web");
    world.exec_ok(0, "storage create fs.data --size 16M");
    world.exec_ok(
        0,
        "containers run app.wasm --name web -d --expose 80 --volume data:/data",
    );
    assert!(world.run_until(WITHIN, |world| {
        let pool = volumes(world, 0);
        let id = pool.volume_named(VolumeOwner::Users, "fs.data").unwrap();
        pool.size_in_blocks(id).unwrap() * BLOCK_BYTES as u64 > pool.view().size_bytes
    }));
}
