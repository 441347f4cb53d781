//! A store that has outgrown its log, and keeps its snapshots in the pool.

use super::faults::{cluster_with, database, redis, send, wait};
use crate::assert_contains;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_sim::{DiskSettings, World};
use rayos_volumes::{VolumeError, VolumeOperation, VolumeOwner};

const MIB: u64 = 1 << 20;
/// Eight chunks, as many as may be in flight.
const TICK_BYTES_MAX: u64 = 512 << 10;

/// The heap of these nodes has 256 MiB.
pub(super) fn cluster(nodes: usize, disk_mebibytes: u64, settings: &str) -> World {
    cluster_with(nodes, |_, it| {
        it.memory_bytes = 2 << 30;
        it.disks = vec![DiskSettings::ssd(disk_mebibytes)];
        it.command_line += &format!(" {settings}");
    })
}

/// Creates keys of 256 KiB that end in their number, with short log entries.
pub(super) fn fill(world: &mut World, node: usize, keys: usize) {
    for key in 0..keys {
        let line = format!("SETRANGE key{key} 262140 {key:04}");
        assert_eq!(redis(world, node, &line), ":262144");
    }
}

#[track_caller]
pub(super) fn assert_filled(world: &mut World, node: usize, keys: usize) {
    let is_loaded = |it: &mut World| database(it, node).unavailable_reason().is_none();
    wait(world, 2);
    assert!(world.run_until(Duration::from_secs(60), is_loaded));
    for key in 0..keys {
        let end = redis(world, node, &format!("GETRANGE key{key} 262140 -1"));
        assert_eq!(end, format!("$4\r\n{key:04}"));
    }
}

fn long_write() -> String {
    format!("SET churn {}", "x".repeat(15_000))
}

/// Writes this much to the log, without adding data.
pub(super) fn churn(world: &mut World, node: usize, bytes: u64) {
    for _ in 0..bytes / 15_000 {
        assert_eq!(redis(world, node, &long_write()), "+OK");
    }
}

#[derive(Default)]
struct SnapshotVolume {
    name: String,
    used_bytes: u64,
    /// The bytes that were read or written.
    moved_bytes: u64,
}

fn volume(world: &mut World, node: usize) -> SnapshotVolume {
    let storage = world.kernel(node).cx().get::<Storage>();
    let mut found = None;
    storage
        .volumes
        .visit_volumes(VolumeOwner::Store, &mut |it| {
            found = Some(SnapshotVolume {
                name: it.name.to_string(),
                used_bytes: it.referenced_bytes,
                moved_bytes: it.counters.read_bytes + it.counters.written_bytes,
            });
        });
    found.unwrap_or_default()
}

/// Runs until the volume has moved `bytes` since the boot, and checks each tick's share of them.
#[track_caller]
fn run_until_moved(world: &mut World, bytes: u64) {
    let mut before = volume(world, 0).moved_bytes;
    let is_reached = world.run_until(Duration::from_secs(60), |world| {
        let moved = volume(world, 0).moved_bytes;
        assert!(moved - std::mem::replace(&mut before, moved) <= TICK_BYTES_MAX);
        moved >= bytes
    });
    assert!(is_reached, "{before} bytes");
}

#[test]
fn a_large_store_is_saved_and_loaded_in_bounded_steps_and_survives_power_cuts() {
    let mut world = cluster(1, 512, "store-memory=48M");
    let limit = world.exec_ok(0, "limits | where name=STORE_DATA_BYTES_MAX | json");
    assert_contains(&limit, &(48 * MIB).to_string());
    fill(&mut world, 0, 128);
    wait(&mut world, 1);
    let heap = world.machine(0).heap;
    heap.take_peak_bytes();
    let used = heap.used_bytes();
    // Half of the log makes a snapshot due.
    let writes: Vec<_> = (0..36)
        .map(|_| send(&mut world, 0, &long_write()))
        .collect();
    run_until_moved(&mut world, 32 * MIB);
    wait(&mut world, 1);
    assert!(writes.iter().all(|it| it.is_ready()));
    assert!(heap.take_peak_bytes() < used + 4 * MIB as usize);

    // The power fails in the middle of the next snapshot, and again while the first one is loaded.
    let _writes: Vec<_> = (0..36)
        .map(|_| send(&mut world, 0, &long_write()))
        .collect();
    run_until_moved(&mut world, 48 * MIB);
    for loaded in [16, 32] {
        world.power_cycle(0);
        run_until_moved(&mut world, loaded * MIB);
    }
    assert_filled(&mut world, 0, 128);
    let SnapshotVolume {
        name, used_bytes, ..
    } = volume(&mut world, 0);
    assert!(
        used_bytes < 34 * MIB,
        "only one snapshot is kept: {used_bytes}"
    );
    for line in [format!("delete {name}"), format!("write {name} 0 text")] {
        let answer = world.exec(0, &format!("storage {line}"));
        assert_contains(&answer.text, "no such volume");
    }
}

#[test]
fn a_node_that_was_off_gets_large_snapshots_and_boots_from_them() {
    for is_split in [false, true].into_iter().skip(short_or_long(1, 0)) {
        let mut world = cluster(3, 256, "");
        if is_split {
            world.exec_ok(0, "shard split 0");
            wait(&mut world, 3);
        }
        fill(&mut world, 0, 2);
        world.crash(2);
        wait(&mut world, 2);
        fill(&mut world, 0, 20);
        for key in ["a", "b"] {
            let line = long_write().replace("churn", key);
            (0..50).for_each(|_| assert_eq!(redis(&mut world, 0, &line), "+OK"));
        }
        world.restart(2);
        wait(&mut world, 10);
        assert!(volume(&mut world, 2).used_bytes > 3 * MIB);
        world.crash(0);
        assert_eq!(redis_until_answered(&mut world, 2, "SET last 1"), "+OK");
        // Node 2 has the newest log now, so it has to lead.
        world.crash(1);
        world.power_cycle(2);
        world.restart(0);
        wait(&mut world, 5);
        assert_filled(&mut world, 2, 20);
    }
}

fn redis_until_answered(world: &mut World, node: usize, line: &str) -> String {
    let mut replies = (0..5).map(|_| redis(world, node, line));
    replies.find(|it| !it.starts_with('-')).expect("a leader")
}

/// Writes to a new volume until the pool refuses.
fn fill_pool(world: &mut World) {
    world.exec_ok(0, "storage create filler --type block --size 1G");
    for first in (0..).step_by(32) {
        let done = world.kernel(0).cx().with(|storage: &mut Storage, cx| {
            let range = (
                storage
                    .volumes
                    .volume_named(VolumeOwner::Users, "filler")
                    .unwrap(),
                first..first + 32,
            );
            let write = VolumeOperation::Write { is_synced: false };
            storage
                .volumes
                .submit_raw(range, write, &[], &mut cx.machine)
        });
        let done = done.unwrap();
        world.wake(0);
        world.run_until(Duration::from_secs(10), |_| done.is_ready());
        if done.try_recv() == Some(Ok(Err(VolumeError::NoSpace))) {
            return wait(world, 1);
        }
    }
}

#[test]
fn a_full_pool_lowers_the_quota_but_stops_no_snapshot() {
    // With no keys, the store stays within its log. With three, it has outgrown it before the pool fills.
    for keys in [0, 3] {
        let mut world = cluster(1, 64, "");
        fill(&mut world, 0, keys);
        wait(&mut world, 1);
        fill_pool(&mut world);
        let mut grow = (0..1000).map(|it| redis(&mut world, 0, &format!("SETRANGE {it} 9000 x")));
        assert!(grow.position(|it| it.starts_with("-OOM")) < Some(100));
        assert_eq!(redis(&mut world, 0, "DEL 0 1 2 3 4"), ":5");
        churn(&mut world, 0, 2 * MIB);
        world.power_cycle(0);
        assert_filled(&mut world, 0, keys);
        assert_eq!(volume(&mut world, 0).used_bytes > 0, keys > 0);
    }
}

#[test]
fn a_lone_node_writes_a_deleted_snapshot_anew_and_serves_nothing_from_a_damaged_one() {
    let mut world = cluster(1, 64, "");
    fill(&mut world, 0, 3);
    churn(&mut world, 0, MIB / 8);
    wait(&mut world, 1);
    let name = volume(&mut world, 0).name;
    world.feed(
        0,
        format!("storage system delete store {name} --force\n").as_bytes(),
    );
    wait(&mut world, 3);
    world.power_cycle(0);
    assert_filled(&mut world, 0, 3);

    super::admission::damage_records(&mut world, 0, b"key0");
    world.power_cycle(0);
    wait(&mut world, 3);
    assert_contains(&world.exec(0, "status all").text, "snapshot cannot be read");
    assert!(redis(&mut world, 0, "EXISTS key0").starts_with("-CLUSTERDOWN"));
}

#[test]
fn a_large_store_is_backed_up_and_restored() {
    let mut world = cluster(1, 4096, "");
    fill(&mut world, 0, 130);
    world.exec_ok(0, "backup target add local backups");
    let run = |world: &mut World, line| {
        let answer = world.try_exec(0, line, Duration::from_secs(600)).unwrap();
        assert!(answer.has_succeeded, "{}", answer.text);
    };
    run(&mut world, "backup create local");
    redis(&mut world, 0, "FLUSHALL");
    run(&mut world, "backup restore local");
    assert_filled(&mut world, 0, 130);
}
