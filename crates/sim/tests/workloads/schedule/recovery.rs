//! Recovery restarts and moves containers that the cluster has placed.

use super::kernels::containers;
use crate::assert_contains;
use rayos_base::evidence::{Suspect, SuspectAction};
use rayos_base::fixed::Text;
use rayos_base::time::Duration;
use rayos_sim::drill::{programs, rig};
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};

const SECOND: Duration = Duration::from_secs(1);

/// Schedules a program that grows by a page of 64 KiB a second until it has `pages`. Its limit is 128 pages, and it
/// does not grow in its first 70 s.
fn growing_service(pages: u64) -> World {
    let mut nodes = Settings::founding_nodes(&Segment::new(0), 1, "");
    nodes[0].memory_bytes = 2 << 30;
    let mut world = World::with_formatted_disks(nodes, SECOND);
    let sizes = [1; 70].into_iter().chain(1..=pages);
    let program = programs::leaking_program(sizes, 1000).unwrap();
    world.put_file(0, "grow.wasm", &program).unwrap();
    world.exec_ok(0, "schedule run grow.wasm --memory 8M --restart always");
    world
}

fn attempts(world: &mut World) -> u64 {
    rig::foresight(world).recovery.counters.attempts
}

fn wait_for_warning(world: &mut World) {
    let warns = |world: &mut World| rig::foresight(world).health.warnings().count() > 0;
    assert!(world.run_until(Duration::from_secs(200), warns));
}

#[test]
fn a_service_that_leaks_is_warned_of_and_the_named_command_averts_its_crash() {
    let mut world = growing_service(programs::PAGES_MAX + 1);
    wait_for_warning(&mut world);
    let problems = world.exec(0, "status problems").text;
    assert_contains(&problems, "recover auto restart-container");

    world.run_for(Duration::from_secs(30));
    assert_eq!((rig::crash_count(&mut world), attempts(&mut world)), (0, 0));

    world.exec_ok(0, "recover auto restart-container");
    world.run_for(Duration::from_secs(90));
    assert_eq!((rig::crash_count(&mut world), attempts(&mut world)), (0, 1));
    assert_contains(&world.exec_ok(0, "recover history"), "warning cleared");
    assert_eq!(containers(&mut world, 0).table.programs().count(), 1);
}

#[test]
fn a_program_that_only_looks_like_a_leak_is_restarted_three_times() {
    let mut world = growing_service(120);
    world.exec_ok(0, "recover auto restart-container");
    world.run_for(Duration::from_secs(560));

    // The count of the open incident must not be what holds recovery back.
    let now = world.kernel(0).cx().now();
    let table = &containers(&mut world, 0).table;
    let program = table.programs().next().unwrap();
    assert!(!table.may_restart_preventively(now, program.name));
    assert_eq!((rig::crash_count(&mut world), attempts(&mut world)), (0, 3));
}

/// Reports a scan by the only container, and then by one that does not exist and so cannot be restarted.
fn report_scans(world: &mut World) {
    let table = &containers(world, 0).table;
    let running = table.programs().next().unwrap().name.clone();
    let cx = world.kernel(0).cx();
    let now = cx.now();
    for name in [running, Text::truncated("decoy")] {
        let suspect = Suspect::Container(name);
        cx.evidence.push(now, suspect, SuspectAction::Scan(200));
    }
}

#[test]
fn a_container_that_scans_is_restarted_once_if_threats_get_a_response() {
    let nodes = Settings::founding_nodes(&Segment::new(0), 1, "");
    let mut world = World::with_formatted_disks(nodes, SECOND);
    let program = rayos_sim::programs::compile("sleep").unwrap();
    world.put_file(0, "sleep.wasm", &program).unwrap();
    world.exec_ok(0, "schedule run sleep.wasm --memory 256K --restart always");
    world.exec_ok(0, "recover auto restart-container");
    world.run_for(Duration::from_secs(5));

    let started = |world: &mut World| {
        let table = &containers(world, 0).table;
        table.programs().next().unwrap().started
    };
    let first_start = started(&mut world);
    report_scans(&mut world);
    world.run_for(Duration::from_secs(70));
    assert_eq!(attempts(&mut world), 0);

    world.exec_ok(0, "threat mode respond");
    report_scans(&mut world);
    world.run_for(Duration::from_secs(90));
    assert_eq!((rig::crash_count(&mut world), attempts(&mut world)), (0, 1));
    assert!(started(&mut world) > first_start);
    assert_contains(&world.exec_ok(0, "recover history"), "threat");
}

#[test]
fn a_hot_node_is_drained_but_a_second_one_is_not() {
    let nodes = Settings::founding_nodes(&Segment::new(0), 3, "recover=drain");
    let mut world = World::with_formatted_disks(nodes, SECOND);
    let program = rayos_sim::programs::compile("sleep").unwrap();
    world.put_file(0, "sleep.wasm", &program).unwrap();
    world.exec_ok(0, "schedule run sleep.wasm --memory 256K");
    world.run_for(Duration::from_secs(5));

    let host =
        |world: &mut World| (0..3).find(|it| containers(world, *it).table.programs().count() > 0);
    let first = host(&mut world).unwrap();
    world.machine(first).hardware.sensors.thermal_margin = Some(0);
    world.run_for(Duration::from_secs(25));
    let second = host(&mut world).unwrap();
    assert_ne!(second, first);
    assert_eq!(containers(&mut world, first).table.programs().count(), 0);

    world.machine(second).hardware.sensors.thermal_margin = Some(0);
    world.run_for(Duration::from_secs(20));
    assert_eq!(host(&mut world), Some(second));
    assert_contains(
        &world.exec(second, "recover run drain").text,
        "drained already",
    );
}
