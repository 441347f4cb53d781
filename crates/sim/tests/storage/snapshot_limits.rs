//! Schedules of snapshots fit, or are refused, and never crowd out backups.

use super::snapshots::scheduled_snapshots;
use crate::{assert_contains, lan_node};
use rayos_base::time::Duration;
use rayos_sim::full_tables::SETTINGS;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World};

const SECOND: Duration = Duration::from_secs(1);
/// It is longer than the interval at which the schedules are checked.
const CHECK: Duration = Duration::from_secs(6);
const WARNING: &str = "the schedules of snapshots do not fit";

fn start(disk_mib: u64, memory_mib: u64) -> World {
    let node = Settings {
        memory_bytes: memory_mib << 20,
        ..lan_node(&Segment::new(1), 1, DiskSettings::ssd(disk_mib), SETTINGS)
    };
    let mut world = World::with_formatted_disks(vec![node], Duration::from_secs(3));
    world.exec_ok(0, "diststore start --replicas 1");
    world.run_for(Duration::from_secs(2));
    world
}

/// Returns a node that has room for 76 snapshots.
fn small_node() -> World {
    start(64, 128)
}

fn create(world: &mut World, volume: &str) {
    let line = format!("storage create {volume} --type distributed --size 1M");
    world.exec_ok(0, &line);
}

fn limit_row(world: &mut World) -> String {
    world.exec_ok(0, "limits | where name=DISTSTORE_SNAPSHOTS_MAX | json")
}

fn problems(world: &mut World) -> String {
    world.exec(0, "status problems").text
}

#[test]
fn a_usual_pc_takes_an_hourly_and_a_daily_schedule_for_forty_volumes() {
    let world = &mut start(4096, 1024);
    assert_contains(&limit_row(world), "4096");

    for project in ["shop", "wiki"] {
        for number in 0..20 {
            let volume = format!("fs.{project}-v{number}");
            create(world, &volume);
            let daily = format!("storage schedules add {volume} --every 24h --keep 30");
            world.exec_ok(0, &daily);
        }
        let hourly = format!("storage schedules add project:{project} --every 1h --keep 24");
        world.exec_ok(0, &hourly);
    }
    world.run_for(CHECK);
    assert!(!problems(world).contains(WARNING));

    let line = "storage schedules add project:shop --every 1h --keep 48";
    world.exec_ok(0, line);
    let line = "storage schedules add fs.shop-v0 --every 24h --keep 33";
    assert_contains(&world.exec(0, line).text, "fs.shop-v0 needs 81 snapshots");
}

#[test]
fn little_memory_lowers_the_limit_on_snapshots() {
    // There is room for 1,024 images, and for 64 volumes with their backups.
    assert_contains(&limit_row(&mut start(4096, 128)), "636");
}

#[test]
fn a_schedule_that_cannot_fit_is_refused_with_the_numbers() {
    let world = &mut small_node();
    create(world, "db");
    create(world, "files");
    world.exec_ok(0, "storage snapshot files monday");
    world.exec_ok(0, "storage schedules add db --every 24h --keep 48");
    // The snapshot that this schedule takes must not count twice.
    world.run_for(CHECK);

    let refusal = world.exec(0, "storage schedules add files --every 24h --keep 28");
    assert_contains(
        &refusal.text,
        "needs 77 snapshots, but has room for 76, besides 34 for backups; lower --keep",
    );
    assert!(!world.exec_ok(0, "storage schedules").contains("files"));
    world.exec_ok(0, "storage schedules add files --every 24h --keep 27");
}

#[test]
fn status_warns_while_a_project_has_too_many_volumes_for_its_schedule() {
    let world = &mut small_node();
    create(world, "fs.shop-a");
    world.exec_ok(0, "storage schedules add project:shop --every 1h --keep 48");

    create(world, "fs.shop-b");
    world.run_for(CHECK);
    let warning = format!("{WARNING}: the cluster needs 96 snapshots");
    assert_contains(&problems(world), &warning);

    // A schedule may always be lowered, even if that is not enough.
    world.exec_ok(0, "storage schedules add project:shop --every 1h --keep 40");
    world.exec_ok(0, "storage schedules add project:shop --every 1h --keep 38");
    world.run_for(CHECK);
    assert!(!problems(world).contains(WARNING));
}

#[test]
fn schedules_and_backups_go_on_when_an_admin_has_taken_all_snapshots() {
    let world = &mut small_node();
    create(world, "db");
    world.exec_ok(0, "storage schedules add db --every 10s --keep 48");
    world.run_for(SECOND);

    let mut answers = (0..80).map(|it| world.exec(0, &format!("storage snapshot db s{it}")));
    let refusal = answers.find(|it| !it.has_succeeded).unwrap();
    assert_contains(&refusal.text, "too many snapshots");

    let oldest = scheduled_snapshots(world, 0).remove(0);
    world.run_for(Duration::from_secs(30));
    let later = scheduled_snapshots(world, 0);
    assert!(!later.is_empty() && !later.contains(&oldest), "{later:?}");
    let status = problems(world);
    assert_contains(&status, WARNING);
    assert!(!status.contains("overdue"), "{status}");

    world.exec_ok(0, "backup target add local backups; backup create local");
    assert_contains(&world.exec_ok(0, "storage snapshots"), "backup:");
}
