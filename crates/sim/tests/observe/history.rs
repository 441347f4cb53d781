//! The history of metrics in whole kernels.

use crate::api::docker_client::DockerClient;
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World, programs};
use serde_json::Value;

const SECOND: Duration = Duration::from_secs(1);

/// Has three pages of memory, and traps after four seconds.
const CRASH: &str = r#"(module
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 3)
  (func (export "_start")
    (i32.store (i32.const 16) (i32.const 1))
    (i64.store (i32.const 24) (i64.const 4000000000))
    (drop (call $poll (i32.const 0) (i32.const 64) (i32.const 1) (i32.const 128)))
    unreachable))"#;

/// Prints a line a second.
const TICKER: &str = r#"(module
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 256) "\08\01\00\00\05\00\00\00tick\n")
  (func (export "_start")
    (i32.store (i32.const 16) (i32.const 1))
    (i64.store (i32.const 24) (i64.const 1000000000))
    (loop $next
      (drop (call $write (i32.const 1) (i32.const 256) (i32.const 1) (i32.const 200)))
      (drop (call $poll (i32.const 0) (i32.const 64) (i32.const 1) (i32.const 128)))
      (br $next))))"#;

fn single_node() -> World {
    World::with_formatted_disks(Settings::founding_nodes(&Segment::new(0), 1, ""), SECOND)
}

fn node_with_sleeper() -> World {
    let nodes = Settings::founding_nodes(&Segment::new(0), 1, "");
    let nodes = nodes.into_iter().map(|it| Settings {
        memory_bytes: 256 << 20,
        ..it
    });
    let mut world = World::with_formatted_disks(Vec::from_iter(nodes), SECOND);
    world
        .put_file(0, "a.wasm", &programs::compile("sleep").unwrap())
        .unwrap();
    world
}

/// The highest value in the points of one series.
#[track_caller]
fn peak(world: &mut World, node: usize, arguments: &str) -> u64 {
    let text = world.exec_ok(node, &format!("observe history {arguments} | json"));
    let answer: Value = serde_json::from_str(&text).unwrap();
    let row = &answer["report"].as_array().unwrap().last().unwrap()["rows"][0];
    let values = row[5].as_str().expect(&text).split([',', ':']);
    let highest = values.filter_map(|it| it.parse::<u64>().ok()).max();
    highest.unwrap() / row[2].as_u64().unwrap()
}

#[test]
fn the_memory_of_a_crashed_service_outlasts_a_power_cut_of_all_nodes() {
    const MEMORY: &str = "service_memory_bytes --service shop-web";
    let mut world =
        World::with_formatted_disks(Settings::founding_nodes(&Segment::new(0), 3, ""), SECOND);
    world
        .put_file(0, "a.wasm", &wat::parse_str(CRASH).unwrap())
        .unwrap();
    world.exec_ok(0, "schedule run a.wasm --name shop-web --project shop");
    world.run_for(Duration::from_secs(4 + 3));
    // It must not run again after the boot.
    world.exec_ok(0, "schedule delete shop-web");
    let before = peak(&mut world, 0, MEMORY);
    assert!(before >= 3 << 16);
    (0..3).for_each(|node| world.power_cycle(node));
    world.run_for(Duration::from_secs(5));
    for (node, since) in ["1h", "1d", "365d"].into_iter().enumerate() {
        assert_eq!(
            peak(&mut world, node, &format!("{MEMORY} --since {since}")),
            before
        );
    }

    let of_one = peak(&mut world, 0, "memory_total_bytes --node 2");
    assert_eq!(peak(&mut world, 0, "memory_total_bytes"), 3 * of_one);
    assert_eq!(peak(&mut world, 0, "raft_members"), 3);
    world.crash(2);
    world.run_for(Duration::from_secs(5));
    assert_contains(&world.exec_ok(0, "observe history"), "unanswered");
}

#[test]
fn a_shutdown_keeps_the_open_rows_of_services_volumes_and_routes() {
    let mut world = single_node();
    world
        .put_file(0, "web.wasm", &programs::compile("web").unwrap())
        .unwrap();
    world.exec_ok(
        0,
        "containers run web.wasm --name bound --port 8081 --restart no",
    );
    world.exec_ok(0, "storage create data --size 1M");
    world.exec_ok(0, "mesh register web 127.0.0.1:8081");
    world.exec_ok(0, "mesh routes add all --path / --to web");
    world.run_for(Duration::from_secs(2));

    world.exec(0, "net fetch http://web.mesh:8000/");
    world.run_for(Duration::from_secs(2));

    world.feed(0, b"poweroff --force\n");
    let is_off = |world: &mut World| !world.machine(0).power_actions.is_empty();
    assert!(world.run_until(Duration::from_secs(30), is_off));

    world.crash(0);
    world.run_for(Duration::from_secs(30));
    world.restart(0);
    world.run_for(Duration::from_secs(2));

    assert_eq!(
        peak(&mut world, 0, "service_ready --service bound --until 25s"),
        1
    );
    assert_eq!(
        peak(&mut world, 0, "volume_size_bytes --volume data --until 25s"),
        1 << 20
    );
    assert_contains(
        &world.exec_ok(0, "observe history --route all"),
        "route_latency",
    );
}

#[test]
fn a_service_of_docker_compose_is_found_by_its_name_and_by_that_of_its_container() {
    let world = &mut node_with_sleeper();
    world.exec_ok(0, "schedule run a.wasm --name other --memory 128K");
    let body = r#"{"Image":"a","HostConfig":{"Memory":1048576},
        "Labels":{"com.docker.compose.project":"shop","com.docker.compose.service":"web"}}"#;
    let mut client = DockerClient::connect(world, 0);
    client.expect(world, "POST /containers/create?name=shop-web-1", body, 201);
    client.expect(world, "POST /containers/shop-web-1/start", "", 204);
    world.run_for(Duration::from_secs(2));
    for name in ["shop-web", "shop-web-1"] {
        world.exec_ok(0, &format!("schedule logs {name}"));
        let events = world.exec_ok(0, &format!("cluster timeline --service {name}"));
        assert_contains(&events, "shop-web-1");
        assert_eq!(
            peak(world, 0, &format!("service_ready --service {name}")),
            1
        );
    }
}

#[test]
fn the_io_of_a_jobs_distributed_volume_counts_in_its_project() {
    let world = &mut node_with_sleeper();
    world.exec_ok(0, "diststore start");
    world.exec_ok(0, "storage create fs.shop-out --type distributed --size 1M");
    world.exec_ok(
        0,
        "cron create shop-report @yearly --project shop --image a.wasm --volume shop-out:/out",
    );
    world.run_for(Duration::from_secs(2));
    world.exec_ok(0, "storage write fs.shop-out 0 x");
    world.run_for(Duration::from_secs(2));
    for subject in [
        "--project shop",
        "--volume shop_out",
        "--volume fs.shop-out",
    ] {
        assert!(peak(world, 0, &format!("volume_written_bytes {subject}")) > 0);
    }
}

fn check_idle_writes(minutes: u64) {
    let mut world = single_node();
    // The first flush creates the volume.
    world.run_for(Duration::from_secs(330));
    assert!((1..=100 << 20).contains(&written_per_day(&mut world, minutes)));
}

fn written_per_day(world: &mut World, minutes: u64) -> u64 {
    let before = world.machine(0).disks[0].written_bytes();
    world.run_for(Duration::from_secs(60 * minutes));
    let written = world.machine(0).disks[0].written_bytes() - before;
    let per_day = written * 24 * 60 / minutes;
    println!("{per_day} bytes a day");
    per_day
}

#[test]
fn a_line_a_second_writes_at_a_rate_of_at_most_2_gib_a_day() {
    let world = &mut single_node();
    world
        .put_file(0, "a.wasm", &wat::parse_str(TICKER).unwrap())
        .unwrap();
    world.exec_ok(0, "schedule run a.wasm --name shop-web --project shop");
    world.run_for(Duration::from_secs(5));
    assert!(written_per_day(world, 1) <= 2 << 30);
    let logs = world.exec_ok(0, "project logs shop --tail 60");
    assert_eq!(logs.matches("tick").count(), 60);
}

#[test]
fn an_idle_node_writes_at_a_rate_of_at_most_100_mib_a_day() {
    check_idle_writes(5);
}

#[test]
#[ignore = "it simulates a day"]
fn an_idle_node_writes_at_most_100_mib_in_a_whole_day() {
    check_idle_writes(24 * 60);
}

fn node_with_ten_projects() -> World {
    let mut world = node_with_sleeper();
    // The sleeper would exit after an hour.
    let sleeps_for_days = CRASH.replace("4000000000", "400000000000000");
    world
        .put_file(0, "b.wasm", &wat::parse_str(sleeps_for_days).unwrap())
        .unwrap();
    for number in 0..20 {
        let project = format!("shop{}", number % 10);
        world.exec_ok(
            0,
            &format!(
                "schedule run b.wasm --name {project}-web{number} --project {project} --memory 320K"
            ),
        );
    }
    world.run_for(Duration::from_secs(330));
    world
}

fn tick_count(world: &mut World) -> u64 {
    world.kernel(0).cx().tick.ticks
}

#[test]
fn a_single_node_rests_and_keeps_its_lease_without_writing_reports() {
    let world = &mut node_with_sleeper();
    world.exec_ok(
        0,
        "schedule run a.wasm --name nap --memory 128K --exclusive",
    );
    world.run_for(Duration::from_secs(10));
    let reports = world.exec_ok(0, "observe metrics schedule_reports");
    let start_ticks = tick_count(world);
    world.run_for(Duration::from_secs(10));
    let ticks = tick_count(world) - start_ticks;
    // A scheduler that did not rest would cause 200 by itself.
    assert!(ticks < 150, "{ticks} ticks");
    assert_eq!(
        world.exec_ok(0, "observe metrics schedule_reports"),
        reports
    );
    assert_contains(&world.exec_ok(0, "containers list"), "running");
}

#[test]
#[ignore = "it simulates hours"]
fn a_node_with_ten_idle_projects_writes_at_most_100_mib_a_day() {
    let world = &mut node_with_ten_projects();
    assert_eq!(peak(world, 0, "service_ready --project shop9"), 2);
    assert!((1..=100 << 20).contains(&written_per_day(world, 100)));
}

#[test]
fn the_timeline_of_a_service_leaves_out_one_with_a_numbered_name() {
    let world = &mut node_with_sleeper();
    for name in ["shop-web", "shop-web-7"] {
        let line = format!("schedule run a.wasm --name {name} --project shop --memory 128K");
        world.exec_ok(0, &line);
    }
    world.run_for(SECOND);
    let events = world.exec_ok(0, "cluster timeline --service shop-web");
    assert_contains(&events, "deployed");
    assert!(!events.contains("shop-web-7"), "{events}");
}
