//! A node that has booted many times, and whose logs have wrapped.

use super::site::Site;
use super::{DAY, SECOND, leap};
use crate::assert_contains;
use rayos_base::log::Level;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_kernel::subsystem::Machine as _;
use rayos_sim::World;
use rayos_wal::{LogArea, Lsn};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);
/// Below the rate limit of one call site.
const MESSAGES_PER_DAY: usize = 100;

/// One value for each boot, taken when the service answers again.
#[derive(Default)]
struct BootCosts {
    read_bytes: Vec<u64>,
    heap_bytes: Vec<u64>,
    pool_bytes: Vec<u64>,
}

/// Reboots once a day, in turn by a shutdown and by a power cut.
fn reboot_daily(site: &mut Site, days: usize) -> BootCosts {
    let mut costs = BootCosts::default();
    for day in 0..days {
        let world = &mut site.lab.world;
        leap(world, DAY);
        world.run_for(SECOND);
        if day.is_multiple_of(2) {
            world.feed(0, b"poweroff --force\n");
            let is_off = |world: &mut World| !world.machine(0).power_actions.is_empty();
            assert!(world.run_until(SHUTDOWN_TIMEOUT, is_off));
        }
        let read_before = world.machine(0).disks[0].read_bytes();
        world.power_cycle(0);
        world.run_for(SECOND);
        site.visit();
        let read_after = site.lab.world.machine(0).disks[0].read_bytes();
        costs.read_bytes.push(read_after - read_before);
        costs.heap_bytes.push(site.heap_bytes());
        costs.pool_bytes.push(site.pool_bytes());
    }
    site.assert_healthy();
    costs
}

fn has_wrapped(world: &mut World, area: &LogArea) -> bool {
    let storage = world.kernel(0).cx().get::<Storage>();
    storage.system_disk.logs().unwrap().get(area).first_lsn() > Lsn(1)
}

/// Logs and histories fill up in the first half. A cost that grows with each boot would double in the second.
#[track_caller]
fn assert_level(values: &[u64]) {
    let (early, late) = values.split_at(values.len() / 2);
    let early = *early.iter().max().unwrap();
    let late = *late.iter().max().unwrap();
    assert!(
        late <= early + early / 4,
        "the peak grew from {early} to {late}"
    );
}

#[test]
#[ignore = "it boots a thousand times"]
fn a_thousand_boots_leave_boot_work_memory_and_space_level() {
    let site = &mut Site::new(1);
    let costs = reboot_daily(site, 1000);
    assert!(has_wrapped(&mut site.lab.world, &LogArea::AUDIT));
    assert_level(&costs.read_bytes);
    assert_level(&costs.heap_bytes);
    assert_level(&costs.pool_bytes);
}

#[test]
fn a_kernel_log_that_has_wrapped_keeps_its_newest_messages_across_boots() {
    let site = &mut Site::new(1);
    let world = &mut site.lab.world;
    assert!(!has_wrapped(world, &LogArea::MESSAGES));
    for day in 1..=50 {
        leap(world, DAY);
        let now = world.now();
        for number in 0..MESSAGES_PER_DAY {
            let log = world.machine(0).log();
            log.write(
                now,
                Level::Warn,
                "test",
                format_args!("day-{day} {number:0100}"),
            );
        }
        world.wake(0);
        world.run_for(Duration::from_millis(100));
    }
    assert!(has_wrapped(world, &LogArea::MESSAGES));
    reboot_daily(site, 1);
    assert_contains(&site.lab.run("log previous"), "day-50");
    reboot_daily(site, 2);
    assert!(!site.lab.run("log previous").contains("day-50"));
}
