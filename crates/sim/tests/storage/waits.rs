//! Early commands wait until the disks are probed and the pool is ready.

use rayos_base::time::Duration;
use rayos_sim::DiskSettings;

use crate::world_with_disks;

/// A disk size that is large enough for the disk to be formatted.
const DISK_MEBIBYTES: u64 = 24;

#[test]
fn the_loop_sleeps_while_the_logs_of_idle_subsystems_are_read() {
    let mut world = world_with_disks(vec![DiskSettings::ssd(DISK_MEBIBYTES)]);
    world.run_for(Duration::from_secs(1));
    world.format_disk(0, "disk0");
    world.run_for(Duration::from_secs(1));
    let ticks = world.kernel(0).cx().tick.ticks;
    assert!(ticks < 1000, "{ticks}");
}

#[test]
fn commands_right_after_a_format_or_boot_wait_for_the_pool() {
    let mut world = world_with_disks(vec![DiskSettings::hdd(DISK_MEBIBYTES)]);
    world.run_for(Duration::from_secs(1));
    world.format_disk(0, "disk0");
    world.exec_ok(0, "storage create bag --type object --size 4M");
    world.exec_ok(0, "storage keys put bag a first");
    for line in [
        "storage keys put bag b second",
        "storage keys get bag a",
        "storage keys list bag",
        "storage snapshot bag monday",
        "storage restore bag monday",
        "storage scrub",
        "storage delete monday",
    ] {
        world.power_cycle(0);
        world.exec_ok(0, line);
    }
    let listed = world.exec_ok(0, "storage keys list bag");
    assert!(listed.contains('a') && listed.contains('b'), "{listed}");
}

#[test]
fn bench_and_format_wait_for_the_disk_probe() {
    let slow = DiskSettings::hdd(DISK_MEBIBYTES);
    let mut fresh = world_with_disks(vec![slow.clone()]);
    let measured = fresh.exec_ok(
        0,
        "disk bench write disk0 --force --seconds 1 --load write-4k --depth 1",
    );
    assert!(measured.contains("write-4k"), "{measured}");
    let mut fresh = world_with_disks(vec![slow]);
    fresh.format_disk(0, "disk0");
}

#[test]
fn without_a_pool_nobody_waits() {
    let none = "no pool is in use; see storage status";
    for disks in [vec![], vec![DiskSettings::ssd(DISK_MEBIBYTES)]] {
        let mut world = world_with_disks(disks);
        let began = world.now();
        for _ in 0..2 {
            let answer = world.exec(0, "storage create db --type block --size 4M");
            assert!(answer.text.contains(none), "{}", answer.text);
        }
        assert!(world.now().since(began) < Duration::from_secs(2));
    }
}
