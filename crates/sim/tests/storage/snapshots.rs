//! Snapshots of distributed volumes and of projects, and their schedules.

use crate::{assert_contains, lan_node};
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;
use rayos_base::time::Duration;
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, World, programs};

const SECOND: Duration = Duration::from_secs(1);
const SHOP: &str = "services:
  a: {image: web.wasm, expose: [80], volumes: ['a:/data']}
  b: {image: web.wasm, expose: [80], volumes: ['b:/data']}
volumes: {a: {}, b: {}}
";

fn cluster() -> World {
    let nodes = Settings::founding_nodes(&Segment::new(0), 3, "");
    let mut world = World::with_formatted_disks(nodes, SECOND);
    world.exec_ok(0, "diststore start");
    world.run_for(SECOND);
    world
}

pub(super) fn scheduled_snapshots(world: &mut World, node: usize) -> Vec<String> {
    let listed = world.exec_ok(node, "storage snapshots");
    let names = listed
        .split_whitespace()
        .filter(|it| it.starts_with("auto:"));
    names.map(String::from).collect()
}

#[test]
fn a_project_is_rolled_back_as_a_whole_and_only_while_it_is_stopped() {
    const RESTORE: &str = "storage restore project:shop monday";
    let world = &mut cluster();
    let program = programs::compile("web").unwrap();
    world.put_file(0, "web.wasm", &program).unwrap();
    world.put_file(0, "shop.yml", SHOP.as_bytes()).unwrap();
    world.exec_ok(0, "schedule apply shop.yml");
    let taken = world.exec_ok(0, "storage snapshot project:shop monday");
    assert_contains(&taken, "of fs.shop-a, fs.shop-b");
    world.exec_ok(0, "storage schedules add project:shop --every 24h --keep 1");
    world.exec_ok(0, "storage schedules add fs.shop-a --every 24h --keep 1");
    world.exec_ok(0, "schedule scale shop-a-1 0");
    world.run_for(SECOND);
    for node in 0..3 {
        assert_contains(&world.exec(node, RESTORE).text, "service shop-b-1 uses");
    }
    world.exec_ok(0, "schedule scale shop-b-1 0");
    world.run_for(Duration::from_secs(6));
    // Neither schedule counts or deletes the snapshots of the other.
    assert_eq!(scheduled_snapshots(world, 0).len(), 3);

    for (node, volume) in [(0, "fs.shop-a"), (1, "fs.shop-b")] {
        world.exec_ok(node, &format!("diststore attach {volume}"));
        world.exec_ok(node, &format!("storage write {volume} 0 mistake"));
    }
    world.exec_ok(2, RESTORE);
    for volume in ["fs.shop-a", "fs.shop-b"] {
        let read = world.exec_ok(2, &format!("storage read {volume} 0 --count 7"));
        assert!(!read.contains("mistake"), "{read}");
    }
    assert_contains(
        &world.exec(2, "storage delete monday").text,
        "several volumes",
    );
    world.exec_ok(2, "storage delete project:shop@monday");
    assert!(!world.exec_ok(2, "storage snapshots").contains("monday"));
}

#[test]
fn an_unused_volume_needs_no_sync_by_a_writer_that_is_down() {
    // At first, the other nodes do not know that the writer is down.
    for down_secs in [0, 5] {
        let world = &mut cluster();
        world.exec_ok(2, "storage create fs.idle --type distributed --size 1M");
        world.exec_ok(2, "storage write fs.idle 0 old");
        world.run_for(SECOND);
        world.crash(2);
        world.run_for(Duration::from_secs(down_secs));
        let taken = world.exec_ok(0, "storage snapshot fs.idle monday");
        assert!(!taken.contains("unsynced"), "{taken}");
    }
}

#[test]
fn a_backup_syncs_many_volumes_of_another_node() {
    let world = &mut cluster();
    for number in 0..48 {
        let line = format!("storage create fs.v{number} --type distributed --size 1M");
        world.exec_ok(2, &line);
    }
    world.exec_ok(0, "backup target add local backups");
    world.run_for(SECOND);

    let created = world.exec_ok(0, "backup create local");
    assert_contains(&created, "48 distributed volumes");
    assert!(!created.contains("unsynced"), "{created}");
}

#[test]
fn a_snapshot_is_taken_with_a_note_when_the_sync_times_out() {
    let node = lan_node(&Segment::new(0), 1, DiskSettings::ssd(64), "");
    let world = &mut World::with_formatted_disks(vec![node], SECOND);
    for name in ["sleep", "hoard"] {
        let program = programs::compile(name).unwrap();
        let file = format!("{name}.wasm");
        world.put_file(0, &file, &program).unwrap();
    }
    // The first container mounts the volume while that is still fast.
    let options = "-d --memory 512K --volume data:/data";
    world.exec_ok(0, &format!("containers run sleep.wasm {options}"));
    world.run_for(SECOND);
    world.exec_ok(0, "storage qos fs.data --iops 1 --bandwidth 4K");
    world.exec_ok(
        0,
        &format!("containers run hoard.wasm {options} --restart no"),
    );
    world.run_for(SECOND);

    let began = world.now();
    let taken = world.exec_ok(0, "storage snapshot fs.data monday");
    assert_contains(&taken, "left out: any unsynced writes to volume fs.data");
    assert!(world.now() >= began + Duration::from_secs(30));
    assert_contains(&world.exec_ok(0, "storage snapshots"), "monday");
}

#[test]
fn a_schedule_outlives_the_leader_and_status_notices_its_failure() {
    let world = &mut cluster();
    let is_leader = |node: &usize| world.kernel(*node).cx().get::<Database>().is_leader();
    let leader = (0..3).find(is_leader).unwrap();
    let node = (leader + 1) % 3;
    world.exec_ok(node, "storage create db --type distributed --size 1M");
    world.exec_ok(node, "storage snapshot db manual");
    world.exec_ok(node, "storage schedules add db --every 10s --keep 1");
    world.run_for(SECOND);
    let first = scheduled_snapshots(world, node);
    assert_eq!(first.len(), 1);

    world.crash(leader);
    world.run_for(Duration::from_secs(17));
    let later = scheduled_snapshots(world, node);
    assert_eq!(later.len(), 1);
    assert_ne!(later, first);
    assert_contains(&world.exec_ok(node, "storage snapshots"), "manual");
    assert!(!world.exec(node, "status problems").text.contains("overdue"));

    world.exec_ok(node, "storage delete db --force");
    world.run_for(Duration::from_secs(21));
    let status = world.exec(node, "status problems").text;
    assert_contains(&status, "the snapshot of db is overdue");
}

/// Adds local volumes until the pool is just over 90 % full.
pub(crate) fn fill_pool(world: &mut World, node: usize) {
    loop {
        let pool = world.kernel(node).cx().get::<Storage>().volumes.view();
        if pool.free_bytes < pool.size_bytes / 11 {
            return;
        }
        world.exec_ok(node, &format!("vm import filler f{}", pool.transactions));
        world.run_for(Duration::from_millis(100));
    }
}

#[test]
fn a_full_pool_loses_only_the_oldest_automatic_snapshots_that_hold_space() {
    let world = &mut cluster();
    let is_follower = |node: &usize| !world.kernel(*node).cx().get::<Database>().is_leader();
    let node = (0..3).find(is_follower).unwrap();
    let program = programs::compile("web").unwrap();
    world.put_file(node, "web.wasm", &program).unwrap();
    world.put_file(node, "shop.yml", SHOP.as_bytes()).unwrap();
    world.put_file(node, "data", &vec![1; 1536 << 10]).unwrap();
    world.put_file(node, "filler", &vec![1; 512 << 10]).unwrap();
    world.exec_ok(node, "schedule apply shop.yml");
    world.exec_ok(node, "schedule scale shop-a-1 0; schedule scale shop-b-1 0");
    world.run_for(Duration::from_secs(6));
    for line in [
        "storage create db --type distributed --size 1M",
        "storage create kept --type distributed --size 1M",
        "diststore attach fs.shop-a",
        "vm import data fs.shop-a; vm import filler db; vm import filler kept",
        "storage snapshot kept monday",
        "storage schedules add project:shop --every 24h --keep 1",
    ] {
        world.exec_ok(node, line);
    }
    world.run_for(SECOND);
    for line in [
        "storage schedules remove project:shop",
        "vm import data fs.shop-a",
        "backup target add daily backups",
        "backup create daily",
        "vm import filler db; vm import filler kept",
    ] {
        world.exec_ok(node, line);
    }
    let counts = |world: &mut World| {
        let listed = world.exec_ok(node, "storage snapshots");
        ["auto:", "backup:", "monday"].map(|it| listed.matches(it).count())
    };
    assert_eq!(counts(world), [2, 4, 1]);

    // The project's snapshot goes whole, and that is enough.
    fill_pool(world, node);
    world.run_for(Duration::from_secs(16));
    assert_eq!(counts(world), [0, 4, 1]);
    let logs = [0, 1, 2].map(|it| world.exec_ok(it, "log warn"));
    assert_contains(&logs.concat(), "of fs.shop-a, fs.shop-b");

    // Of the backup's snapshots, only that of db has blocks of its own.
    for _ in 0..2 {
        fill_pool(world, node);
        world.run_for(Duration::from_secs(12));
        assert_eq!(counts(world), [0, 3, 1]);
    }
    let status = world.exec(node, "status problems").text;
    assert_contains(&status, "storage delete kept@monday");
}

#[test]
fn full_volumes_and_a_full_pool_raise_alerts() {
    let nodes = Settings::founding_nodes(&Segment::new(0), 1, "");
    let world = &mut World::with_formatted_disks(nodes, SECOND);
    world.put_file(0, "filler", &vec![1; 512 << 10]).unwrap();
    for line in [
        "diststore start",
        "storage create ext4.db --type distributed --size 512K",
        "storage create ext4.own --size 512K",
        "vm import filler ext4.db; vm import filler ext4.own",
    ] {
        world.exec_ok(0, line);
    }
    fill_pool(world, 0);
    world.run_for(Duration::from_secs(80));
    for alert in ["problem-storage-volumes", "volume=db", "volume=own"] {
        let row = world.exec_ok(0, &format!("monitor alerts | match {alert}"));
        assert_contains(&row, "firing");
    }
}

/// Each is in another leaf of the block map, and some are below other pages.
const OFFSETS: [&str; 4] = ["0", "1M", "300M", "70G"];

/// Checks a volume on each replica. At the level `eventual`, a node reads its own.
fn assert_replicas_hold(world: &mut World, volume: &str, texts: &[String]) {
    world.exec_ok(0, &format!("diststore consistency {volume} eventual"));
    let is_healthy = (0..30).any(|_| {
        world.run_for(SECOND);
        world
            .exec_ok(0, "diststore status | match state")
            .contains("healthy")
    });
    assert!(is_healthy, "{}", world.exec_ok(0, "diststore volumes"));
    for node in 0..3 {
        for (offset, text) in OFFSETS.iter().zip(texts) {
            let read = world.exec_ok(node, &format!("storage read {volume} {offset} --count 6"));
            assert_contains(&read, text);
        }
    }
}

#[test]
fn replicas_catch_up_on_writes_snapshots_and_rollbacks_for_any_seed() {
    for seed in seeds(0..2) {
        let mut prng = Prng::new(seed);
        let world = &mut cluster();
        world.exec_ok(0, "storage create db --type distributed --size 100G");
        let mut texts = OFFSETS.map(|_| String::from("......"));
        let mut snapshots = Vec::new();

        for round in 0..4 {
            let away = prng.below(3) as usize;
            let writer = (away + 1 + prng.below(2) as usize) % 3;
            world.crash(away);
            if prng.one_in(2) {
                world.power_cycle(writer);
            }
            world.run_for(Duration::from_secs(4));
            world.exec_ok(writer, "diststore attach db");

            for step in 0..4 {
                let at = prng.below(OFFSETS.len() as u64) as usize;
                texts[at] = format!("text{round}{step}");
                world.exec_ok(
                    writer,
                    &format!("storage write db {} {}", OFFSETS[at], texts[at]),
                );
                if step == 1 {
                    world.exec_ok(writer, &format!("storage snapshot db s{round}"));
                    snapshots.push(texts.clone());
                }
            }

            if prng.one_in(3) {
                world.exec_ok(writer, &format!("storage restore db s{round}"));
                texts = snapshots[round].clone();
            }

            world.restart(away);
            // The next failure may come in the middle of the resync.
            world.run_for(Duration::from_millis(prng.below(2000)));
        }

        world.run_for(Duration::from_secs(4));
        assert_replicas_hold(world, "db", &texts);
        for (round, texts) in snapshots.iter().enumerate() {
            world.exec_ok(0, &format!("storage clone db@s{round} c{round}"));
            assert_replicas_hold(world, &format!("c{round}"), texts);
        }
    }
}
