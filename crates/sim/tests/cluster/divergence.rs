//! Replicas stay equal under hostile clients, and are rebuilt if they differ.

use super::faults::{cluster_with, database, redis, send, wait};
use crate::assert_contains;
use rayos_base::oneshot::Receiver;
use rayos_base::prng::Prng;
use rayos_base::seeds::{seeds, short_or_long};
use rayos_base::time::Duration;
use rayos_kernel::cluster::kv::{ApplyError, Replica};
use rayos_raft::ReplicationState;
use rayos_redis::clients::RedisClients;
use rayos_redis::entry::EntryBuilder;
use rayos_redis::resp::RespVersion;
use rayos_redis::sharding::ShardId;
use rayos_redis::state::DigestSlice;
use rayos_sim::transactions::state_digests;
use rayos_sim::{DiskSettings, World};

const PASS_PAUSE: Duration = Duration::from_secs(60);
/// Long enough for a check to be repeated twice.
const FOUND_WITHIN: Duration = Duration::from_secs(12);
const HEAP_BYTES: usize = 64 << 20;

fn replica(world: &mut World, node: usize, shard: ShardId) -> &mut Replica {
    database(world, node).replica_mut(shard).expect("a replica")
}

fn digests(world: &mut World, node: usize, shard: ShardId) -> Vec<DigestSlice> {
    state_digests(&replica(world, node, shard).state)
}

/// Waits until all three replicas serve and have applied the same entries, and compares them.
#[track_caller]
fn assert_equal(world: &mut World, shard: ShardId) {
    let applied = |world: &mut World, node| {
        let replica = database(world, node).replica_mut(shard)?;
        let is_ready = replica.is_serving() && !replica.state.is_paused();
        is_ready.then(|| replica.raft.applied_index())
    };
    assert!(world.run_until(Duration::from_secs(30), |world| {
        let first = applied(world, 0);
        first.is_some() && (1..3).all(|node| applied(world, node) == first)
    }));
    for node in 1..3 {
        assert_eq!(
            digests(world, node, shard),
            digests(world, 0, shard),
            "node {node}"
        );
    }
}

/// Changes one replica behind the back of the log.
fn plant(world: &mut World, node: usize, shard: ShardId, key: &str) {
    let mut builder = EntryBuilder::new(RespVersion::Resp2, 0);
    builder.push_args(&[b"SET", key.as_bytes(), b"wrong"]);
    let mut entry = builder.as_bytes().to_vec();
    super::stamp_quota(&mut entry, 1 << 30);
    let state = &mut replica(world, node, shard).state;
    let outcome = state.apply(&entry, &mut RedisClients::default(), None);
    assert_eq!(outcome.map(|it| (it.commands, it.refused)), Ok((1, 0)));
}

/// Lets the time until the next checks pass. Pausing the nodes saves simulating their heartbeats.
fn skip_to_next_pass(world: &mut World, nodes: usize) {
    (0..nodes).for_each(|node| world.pause(node, PASS_PAUSE));
    world.run_for(PASS_PAUSE);
}

#[track_caller]
fn run_until_found(world: &mut World, node: usize, shard: ShardId) {
    let is_found = |world: &mut World| {
        let error = replica(world, node, shard).error;
        matches!(error, Some(ApplyError::Corrupt(_)))
    };
    assert!(world.run_until(FOUND_WITHIN, is_found));
}

#[test]
fn a_leader_or_a_shard_replica_that_differs_serves_no_read_and_is_rebuilt() {
    let mut world = cluster_with(3, |_, _| {});
    world.exec_ok(0, "shard split 0");
    wait(&mut world, 5);
    // `b` stays in the first shard, and `a` has moved to the second.
    for key in ["a", "b"] {
        assert_eq!(redis(&mut world, 0, &format!("SET {key} right")), "+OK");
    }
    wait(&mut world, 1);
    let leader = (0..3)
        .find(|node| replica(&mut world, *node, 0).is_leader())
        .unwrap();
    let is_follower = |node: &usize| *node != leader && !replica(&mut world, *node, 1).is_leader();
    let follower = (0..3).find(is_follower).unwrap();
    plant(&mut world, leader, 0, "b");
    plant(&mut world, follower, 1, "a");
    assert_eq!(redis(&mut world, leader, "GET b"), "$5\r\nwrong");

    skip_to_next_pass(&mut world, 3);
    run_until_found(&mut world, leader, 0);
    assert_eq!(redis(&mut world, leader, "GET b"), "$5\r\nright");
    world.run_for(FOUND_WITHIN);
    for node in 0..3 {
        let has_alert = world.exec(node, "status").text.contains("has differed");
        assert_eq!(has_alert, node == leader || node == follower, "node {node}");
    }
    assert_contains(
        &world.exec_ok(follower, "log error"),
        "differs from the majority",
    );
    // The repair is on the disks.
    world.power_cycle(leader);
    world.power_cycle(follower);
    wait(&mut world, 5);
    assert_equal(&mut world, 0);
    assert_equal(&mut world, 1);
}

#[test]
fn a_replica_that_differs_serves_no_read_after_a_reboot_either() {
    let mut world = cluster_with(3, |_, _| {});
    assert_eq!(redis(&mut world, 0, "SET a right"), "+OK");
    wait(&mut world, 1);

    let node = (0..3)
        .find(|node| !replica(&mut world, *node, 0).is_leader())
        .unwrap();
    plant(&mut world, node, 0, "a");
    // The damage reaches the disk.
    let now = world.now();
    replica(&mut world, node, 0).advance_snapshot(now, true, 0);
    wait(&mut world, 1);
    assert!(
        replica(&mut world, node, 0)
            .raft
            .latest_snapshot()
            .is_some()
    );

    skip_to_next_pass(&mut world, 3);
    run_until_found(&mut world, node, 0);

    // The others cannot repair it before it reboots.
    for other in (0..3).filter(|other| *other != node) {
        world.pause(other, Duration::from_secs(2));
    }
    world.run_for(Duration::from_millis(100));
    world.power_cycle(node);
    wait(&mut world, 1);

    assert_contains(
        &world.exec(node, "status all").text,
        "differs from the majority",
    );
    assert!(!database(&mut world, node).is_running());

    wait(&mut world, 4);
    assert_eq!(redis(&mut world, node, "GET a"), "$5\r\nright");
    assert_equal(&mut world, 0);
}

#[test]
fn status_names_a_difference_within_30_s_and_looking_for_one_writes_nothing() {
    for is_idle in [true, false] {
        let mut world = cluster_with(3, |_, _| {});
        assert_eq!(redis(&mut world, 0, "SET a right"), "+OK");
        wait(&mut world, 1);
        if is_idle {
            let last = replica(&mut world, 0, 0).raft.status().last;
            wait(&mut world, 13);
            assert_eq!(replica(&mut world, 0, 0).raft.status().last, last);
        }
        plant(&mut world, 1, 0, "a");
        let deadline = world.now() + Duration::from_secs(30);
        while !world.exec(1, "status").text.contains("has differed") {
            if !is_idle {
                redis(&mut world, 0, "INCR n");
            }
            wait(&mut world, 1);
            assert!(world.now() < deadline, "idle: {is_idle}");
        }
    }
}

#[test]
fn two_replicas_that_differ_raise_an_alert_and_keep_their_data() {
    let mut world = cluster_with(2, |_, _| {});
    assert_eq!(redis(&mut world, 0, "SET a right"), "+OK");
    wait(&mut world, 1);
    plant(&mut world, 1, 0, "a");
    skip_to_next_pass(&mut world, 2);
    world.run_for(FOUND_WITHIN);
    for (node, value) in ["right", "wrong"].into_iter().enumerate() {
        assert_contains(&world.exec(node, "status").text, "no majority agrees");
        assert_eq!(redis(&mut world, node, "GET a"), format!("$5\r\n{value}"));
    }
    // The damage was only in memory.
    world.power_cycle(1);
    wait(&mut world, 10);
    assert!(!world.exec(0, "status").text.contains("no majority agrees"));
}

/// A command with large or absurd sizes. `send` splits at spaces, so scripts have tabs.
fn hostile_command(prng: &mut Prng) -> String {
    const COLLIDING: [&str; 2] = ["web/aaaa99Z9Z7ZZ", "web/cYOtVQgtOsCl"];
    let key = format!("k{}", prng.below(8));
    let other = format!("k{}", prng.below(8));
    let collection = format!("c{}", prng.below(4));
    let colliding = COLLIDING[prng.below(2) as usize];
    let size = [0_u64, 1, 1000, 1 << 19, 1_000_000, 1 << 40][prng.below(6) as usize];
    let text = "x".repeat(prng.below(50_000) as usize);
    let repeat = |call| format!("EVAL for\ti=1,100\tdo\tredis.pcall({call})\tend 1 {key}");
    match prng.below(24) {
        0..3 => format!("SETRANGE {key} {size} x"),
        3 => format!("SETBIT {key} {} 1", 8 * size),
        4 => format!("COPY {key} {other} REPLACE"),
        5 => format!("MGET{}", format!(" {key}").repeat(500)),
        6 => repeat("'srem',KEYS[1],'x'"),
        7 => repeat("'append',KEYS[1],'x'"),
        8 => repeat("'setrange',KEYS[1],2^20,'x'"),
        9 => format!("SADD {collection} {text}"),
        10 => format!("RPUSH {collection} {text}"),
        11 => format!("ZADD {collection} -0 m {size} {text}"),
        12 => format!("XADD {collection} MAXLEN 5 * f {text}"),
        13 => format!("SRANDMEMBER {collection} -{size}"),
        14 => format!("ZUNIONSTORE c0 50{}", format!(" {collection}").repeat(50)),
        15 => format!("LSET {collection} {size} x"),
        16 => format!("PEXPIRE {collection} {size}"),
        17 => format!("SET {colliding} 1 PXAT 4000000000000"),
        18 => format!("DEL {colliding} {collection}"),
        _ => format!("SET churn {text}x"),
    }
}

struct HostileClients {
    prng: Prng,
    pending: Vec<Receiver<Vec<u8>>>,
}

impl HostileClients {
    /// Keeps node 0 busy until the condition holds.
    #[track_caller]
    fn run_until(&mut self, world: &mut World, mut condition: impl FnMut(&mut World) -> bool) {
        let deadline = world.now() + Duration::from_secs(60);
        while !world.run_until(Duration::from_millis(5), &mut condition) {
            assert!(world.now() < deadline);
            self.pending.retain(|it| !it.is_ready());
            while self.pending.len() < 4 {
                let command = hostile_command(&mut self.prng);
                self.pending.push(send(world, 0, &command));
            }
        }
    }
}

fn limit_heap(world: &mut World, node: usize) {
    world.machine(node).heap.set_free_bytes(HEAP_BYTES);
}

fn is_writing_snapshot(world: &mut World, node: usize) -> bool {
    let replica = database(world, node).replica_mut(0);
    replica.is_some_and(|it| it.written_snapshot_bytes() > Some(0))
}

fn is_sending_snapshot(world: &mut World, node: usize) -> bool {
    let Some(replica) = database(world, node).replica_mut(0) else {
        return false;
    };
    let mut states = replica.raft.peers().map(|peer| peer.state);
    states.any(|it| matches!(it, ReplicationState::Snapshot(done, all) if 0 < done && done < all))
}

fn snapshot_index(world: &mut World) -> Option<u64> {
    Some(replica(world, 0, 0).raft.status().snapshot?.at.index)
}

#[test]
fn entries_wait_for_a_snapshot_once_they_have_abandoned_two() {
    let mut world = cluster_with(1, |_, it| {
        it.memory_bytes = 2 << 30;
        it.disks = vec![DiskSettings::ssd(64)];
    });
    for key in 0..6 {
        let line = format!("SETRANGE key{key} 262140 text");
        assert_eq!(redis(&mut world, 0, &line), ":262144");
        world.run_for(Duration::from_millis(200));
    }
    // The second round shows that a complete snapshot resets the count.
    for _ in 0..2 {
        let before = snapshot_index(&mut world);
        let mut abandoned = 0;
        while snapshot_index(&mut world) == before {
            let now = world.now();
            replica(&mut world, 0, 0).advance_snapshot(now, true, 0);
            assert_eq!(redis(&mut world, 0, "SET a 1"), "+OK");
            // Any entry that runs beside a snapshot could have changed too much.
            let state = &mut replica(&mut world, 0, 0).state;
            if state.has_running_snapshot() {
                state.abort_snapshot();
                abandoned += 1;
            }
            assert!(abandoned <= 2);
            world.run_for(Duration::from_millis(100));
        }
        assert_eq!(abandoned, 2);
    }
}

#[test]
fn replicas_that_are_killed_during_snapshots_end_up_equal_for_any_seed() {
    for seed in seeds(0..1) {
        let mut world = cluster_with(3, |node, it| {
            it.seed = seed % (1 << 32) * 3 + node as u64 + 1;
            it.memory_bytes = 8 * HEAP_BYTES as u64;
            it.disks = vec![DiskSettings::ssd(256)];
            it.command_line += " store-memory=6M";
        });
        (0..3).for_each(|node| limit_heap(&mut world, node));
        let mut clients = HostileClients {
            prng: Prng::new(seed),
            pending: Vec::new(),
        };
        // Node 0 is never restarted.
        for round in 0..short_or_long(1, 6) {
            let victim = 1 + round % 2;
            clients.run_until(&mut world, |world| {
                replica(world, 0, 0).state.data_bytes() > 3 << 20
                    && is_writing_snapshot(world, victim)
            });
            world.crash(victim);
            // After three snapshots, the log no longer has the entries that the victim lacks.
            for _ in 0..3 {
                let before = snapshot_index(&mut world);
                clients.run_until(&mut world, |world| snapshot_index(world) != before);
            }
            world.restart(victim);
            limit_heap(&mut world, victim);
            clients.run_until(&mut world, |world| {
                [0, 3 - victim]
                    .into_iter()
                    .any(|node| is_sending_snapshot(world, node))
            });
            let killed = 1 + clients.prng.below(2) as usize;
            world.power_cycle(killed);
            limit_heap(&mut world, killed);
            wait(&mut world, 5);
            assert_equal(&mut world, 0);
        }
        for node in 0..3 {
            assert!(!world.exec_ok(node, "log error").contains("differs"));
        }

        plant(&mut world, 1, 0, "k0");
        skip_to_next_pass(&mut world, 3);
        run_until_found(&mut world, 1, 0);
        clients.run_until(&mut world, |world| replica(world, 1, 0).is_serving());
        wait(&mut world, 5);
        assert_equal(&mut world, 0);
        let snapshot = replica(&mut world, 1, 0).raft.latest_snapshot().cloned();
        assert!(snapshot.is_some_and(|it| !it.is_inline()));
    }
}
