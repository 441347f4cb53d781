//! The store with wrong clocks, entries that crash a node, and small disks.

use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_kernel::cluster::kv::{ApplyError, Database};
use rayos_kernel::registry::Lookup;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, InjectedPanic, Settings, World};
use std::panic::resume_unwind;

use crate::assert_contains;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// The number of seconds after start-up during which a node's wall clock can make the store's clock jump.
const STARTUP: u64 = 61;

pub(super) fn cluster_with(nodes: usize, change: impl Fn(usize, &mut Settings)) -> World {
    let mut machines = Settings::founding_nodes(&Segment::new(0), nodes, "");
    for (index, settings) in machines.iter_mut().enumerate() {
        settings.rtc = Some(wall(0));
        change(index, settings);
    }
    World::with_formatted_disks(machines, Duration::from_secs(3))
}

fn cluster(nodes: usize) -> World {
    cluster_with(nodes, |_, _| {})
}

pub(super) fn wait(world: &mut World, seconds: u64) {
    world.run_for(Duration::from_secs(seconds));
}

fn wall(skew: i64) -> WallTime {
    WallTime::from_secs(WallTime::EARLIEST_PLAUSIBLE.as_secs() + (DAY + skew) as u64)
}

/// Sets how far off a node's wall clock is. The offset persists across reboots.
pub(super) fn set_skew(world: &mut World, node: usize, skew: i64) {
    rayos_sim::clock::set_origin(world, node, wall(skew));
}

fn power_cycle(world: &mut World, skews: &[i64]) {
    for (node, skew) in skews.iter().enumerate() {
        set_skew(world, node, *skew);
        world.power_cycle(node);
    }
    wait(world, 3);
}

pub(super) fn database(world: &mut World, node: usize) -> &mut Database {
    world.kernel(node).cx().get_mut()
}

pub(super) fn send(world: &mut World, node: usize, line: &str) -> Receiver<Vec<u8>> {
    let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    let (sender, receiver) = channel();
    assert!(
        database(world, node)
            .execute(rayos_redis::resp::encode_request(&args), None, sender)
            .is_ok()
    );
    world.wake(node);
    receiver
}

/// Runs a Redis command on a node. Returns `None` if the node crashes meanwhile.
fn try_redis(world: &mut World, node: usize, line: &str) -> Option<String> {
    let receiver = send(world, node, line);
    world.run_until(Duration::from_secs(10), |_| receiver.is_ready());
    let reply = receiver.try_recv()?.ok()?;
    Some(String::from_utf8_lossy(&reply).trim_end().to_string())
}

pub(super) fn redis(world: &mut World, node: usize, line: &str) -> String {
    try_redis(world, node, line).expect("a reply")
}

fn make_leader(world: &mut World, node: usize) {
    if !database(world, node).is_leader() {
        world.exec_ok(node, &format!("raft transfer {}", node + 1));
    }
}

#[track_caller]
fn assert_ttl(world: &mut World, node: usize, key: &str, expected: std::ops::RangeInclusive<i64>) {
    let reply = redis(world, node, &format!("TTL {key}"));
    let ttl = reply[1..].parse();
    assert!(ttl.is_ok_and(|it| expected.contains(&it)), "{reply}");
}

/// Sets a lock, disturbs the cluster, and checks that the lock lasts for as long as it should.
#[track_caller]
fn assert_lock_lasts(world: &mut World, nodes: usize, disturb: impl FnOnce(&mut World)) {
    // One key hashes to each half of the slot range.
    let take = |world: &mut World, node| {
        ["a", "b"].map(|key| redis(world, node, &format!("SET {key} 1 NX EX 5")))
    };
    assert_eq!(take(world, 0), ["+OK"; 2]);
    let set = world.now();
    disturb(world);
    world.run_for((set + Duration::from_millis(4700)).since(world.now()));
    for node in 0..nodes {
        assert_eq!(take(world, node), ["$-1"; 2], "node {node}");
        assert_eq!(redis(world, node, "EXISTS a b"), ":2", "node {node}");
    }
    world.run_for(Duration::from_millis(600));
    for node in 0..nodes {
        assert_eq!(redis(world, node, "EXISTS a b"), ":0", "node {node}");
    }
}

fn assert_steps_are_harmless(world: &mut World, nodes: usize) {
    for node in 0..nodes {
        for skew in [HOUR, -HOUR, 0] {
            assert_lock_lasts(world, nodes, |world| set_skew(world, node, skew));
        }
    }
}

#[test]
fn a_clock_that_steps_changes_no_ttl() {
    let mut alone = cluster(1);
    wait(&mut alone, STARTUP);
    assert_steps_are_harmless(&mut alone, 1);
    assert_steps_are_harmless(&mut cluster(2), 2);
    let mut degraded = cluster(3);
    degraded.crash(2);
    wait(&mut degraded, 4);
    assert_steps_are_harmless(&mut degraded, 2);
}

#[test]
fn a_clock_that_steps_changes_no_ttl_in_a_shard() {
    let mut world = cluster(3);
    world.exec_ok(0, "shard split 0");
    wait(&mut world, 5);
    assert_steps_are_harmless(&mut world, 3);
}

#[test]
fn a_node_that_boots_an_hour_ahead_and_leads_expires_nothing_and_a_later_jump_raises_an_alert() {
    let mut world = cluster(3);
    assert_lock_lasts(&mut world, 3, |world| {
        power_cycle(world, &[HOUR]);
        make_leader(world, 0);
    });
    // The node has taken the time of the others. From now on, it only slews towards them.
    wait(&mut world, 3);
    set_skew(&mut world, 0, HOUR);
    wait(&mut world, 45);
    let clocks = world.exec_ok(1, "raft clocks | json");
    assert!(clocks.contains("3599"), "{clocks}");
    assert!(world.exec_ok(0, "status all").contains("clock-skew"));
    assert!(!world.exec_ok(1, "status all").contains("clock-skew"));
}

#[test]
fn ttls_run_in_a_store_whose_clock_is_an_hour_ahead() {
    for nodes in [1, 3] {
        let mut world = cluster_with(nodes, |_, settings| settings.rtc = Some(wall(HOUR)));
        redis(&mut world, 0, "SET session 1 EX 100");
        power_cycle(&mut world, &vec![0; nodes]);
        assert_lock_lasts(&mut world, nodes, |_| {});
        // Idle time before a restart still counts towards expiry.
        wait(&mut world, 30);
        power_cycle(&mut world, &vec![0; nodes]);
        assert_ttl(&mut world, 0, "session", 58..=69);
    }
}

#[test]
fn a_day_without_power_counts_as_a_day() {
    for skews in [&[DAY][..], &[9 * DAY, DAY], &[9 * DAY, 0, DAY]] {
        let mut world = cluster(skews.len());
        redis(&mut world, 0, &format!("SET long 1 EX {}", DAY + 100));
        power_cycle(&mut world, skews);
        assert_ttl(&mut world, 0, "long", 96..=98);
        assert_lock_lasts(&mut world, skews.len(), |_| {});
    }
}

fn crash_on_poison(input: &[u8]) {
    if input.windows(6).any(|it| it == b"poison") {
        resume_unwind(Box::new(InjectedPanic));
    }
}

/// Boots a cluster whose first `fragile` nodes crash when they apply an entry that contains `poison`.
fn fragile_cluster(nodes: usize, fragile: usize) -> World {
    let mut world = cluster_with(nodes, |node, settings| {
        settings.failpoint = (node < fragile).then_some(crash_on_poison);
    });
    world.exec_ok(0, "kv set kept 1");
    make_leader(&mut world, 0);
    world
}

fn poison(world: &mut World, key: &str) {
    try_redis(world, 0, &format!("SET {key} poison"));
    wait(world, 15);
}

/// Runs `raft skip` for the entry at which node 0 stopped. Only one node accepts the command.
fn skip(world: &mut World, nodes: usize) {
    let stopped = database(world, 0).stopped_replicas().next();
    let Some((shard, ApplyError::EntryCrashed(index))) = stopped else {
        panic!("{stopped:?}");
    };
    let line = format!("raft skip {index} --shard {shard}");
    let accepted = (0..nodes).filter(|node| world.exec(*node, &line).has_succeeded);
    assert_eq!(accepted.count(), 1);
    wait(world, 2);
}

#[test]
fn an_entry_that_crashes_every_node_stops_only_the_store_and_can_be_skipped() {
    for nodes in [1, 3] {
        let mut world = fragile_cluster(nodes, nodes);
        poison(&mut world, "a");
        for node in 0..nodes {
            assert_eq!(world.panic_count(node), 2);
            for command in ["status all", "log"] {
                assert_contains(&world.exec_ok(node, command), "crashed this node twice");
            }
            assert!(redis(&mut world, node, "SET b 1").contains("has stopped"));
        }
        skip(&mut world, nodes);
        assert_eq!(redis(&mut world, 0, "INCR kept"), ":2");
        power_cycle(&mut world, &vec![0; nodes]);
        for node in 0..nodes {
            assert_eq!(redis(&mut world, node, "EXISTS kept a b"), ":1");
            assert_eq!(world.panic_count(node), 2);
        }
    }
}

#[test]
fn an_entry_of_a_shard_can_be_skipped() {
    let mut world = fragile_cluster(3, 3);
    world.exec_ok(0, "shard split 0");
    wait(&mut world, 5);
    for key in ["a", "b"] {
        poison(&mut world, key);
        skip(&mut world, 3);
        // The write may have been resent to the next leader, and the failpoint also fires for that copy.
        wait(&mut world, 5);
        if database(&mut world, 0).stopped_replicas().next().is_some() {
            skip(&mut world, 3);
        }
        assert_eq!(redis(&mut world, 0, &format!("INCR {key}")), ":1");
    }
}

#[test]
fn a_stopped_replica_of_a_shard_is_not_made_its_leader_again() {
    for fragile in 0..3 {
        let mut world = cluster_with(3, |node, settings| {
            settings.failpoint = (node == fragile).then_some(crash_on_poison);
        });
        world.exec_ok(0, "shard split 0");
        wait(&mut world, 5);
        let healthy = (fragile + 1) % 3;
        try_redis(&mut world, healthy, "SET a poison");
        wait(&mut world, 15);
        assert_eq!(world.panic_count(fragile), 2);
        assert_eq!(redis(&mut world, healthy, "SET a 1"), "+OK");
    }
}

#[test]
fn expensive_reads_of_one_shard_do_not_delay_the_others() {
    let mut world = cluster(1);
    world.exec_ok(0, "shard split 0");
    wait(&mut world, 5);
    for (busy, other) in [("a", "b"), ("b", "a")] {
        let add = format!("SADD {busy} {}", "x".repeat(50_000));
        assert_eq!(redis(&mut world, 0, &add), ":1");
        let read = format!("SINTERCARD 200{}", format!(" {busy}").repeat(200));
        let reads: Vec<_> = (0..20).map(|_| send(&mut world, 0, &read)).collect();
        redis(&mut world, 0, &format!("EXISTS {other}"));
        let answered = || reads.iter().filter(|it| it.is_ready()).count();
        assert!(answered() < 10, "{}", answered());
        wait(&mut world, 1);
        assert_eq!(answered(), 20);
    }
}

#[test]
fn healthy_nodes_serve_while_others_have_stopped_and_a_corrected_kernel_loses_nothing() {
    for fragile in [1, 2] {
        let mut world = fragile_cluster(3, fragile);
        poison(&mut world, "a");
        assert_eq!(redis(&mut world, 2, "INCR kept"), ":2");
        world.machine(0).settings.failpoint = None;
        power_cycle(&mut world, &[0]);
        assert_eq!(redis(&mut world, 0, "EXISTS a"), ":1");
    }
}

#[test]
fn a_node_that_has_applied_a_skipped_entry_stops() {
    let mut world = fragile_cluster(3, 2);
    poison(&mut world, "a");
    world.pause(2, Duration::from_secs(10));
    wait(&mut world, 7);
    skip(&mut world, 2);
    wait(&mut world, 5);
    assert_contains(&world.exec_ok(2, "status all"), "which the others skip");
    assert!(redis(&mut world, 2, "EXISTS a").contains("has stopped"));
    world.restart(2);
    wait(&mut world, 3);
    assert_eq!(redis(&mut world, 2, "EXISTS a"), ":0");
}

#[test]
fn a_notary_that_crashes_twice_stays_off() {
    let mut world = cluster(1);
    world.machine(0).settings.failpoint = Some(|input| {
        if input == b"notary" {
            resume_unwind(Box::new(InjectedPanic));
        }
    });
    power_cycle(&mut world, &[0]);
    assert_eq!(world.panic_count(0), 2);
    assert!(
        world
            .exec_ok(0, "status all")
            .contains("the notary crashed")
    );
    assert_eq!(world.exec_ok(0, "kv set a 1"), "OK\n");
}

#[test]
fn a_large_value_on_a_small_disk_is_stored_or_refused_for_its_size() {
    let mut wrong = Vec::new();
    for mebibytes in [64, 48, 32] {
        let mut world = cluster_with(2, |_, it| it.disks = vec![DiskSettings::ssd(mebibytes)]);
        for kibibytes in [10, 30, 50, 100, 200, 350] {
            for node in 0..2 {
                let line = format!("SET a {}", "x".repeat(kibibytes << 10));
                let reply = redis(&mut world, node, &line);
                if reply != "+OK" && !reply.starts_with("-OOM") {
                    wrong.push((mebibytes, kibibytes, node, reply));
                }
            }
        }
        assert_eq!(redis(&mut world, 0, "DEL a"), ":1");
    }
    assert_eq!(wrong, []);
}
