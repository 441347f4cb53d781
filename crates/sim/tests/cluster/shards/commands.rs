//! What clients and operators can rely on in a split store.

use super::node::{Disk, QUOTA, session_context};
use super::world::{Client, World, encode, finish};
use crate::cluster::stamp_quota;
use rayos_base::prng::Prng;
use rayos_base::time::Instant;
use rayos_kernel::cluster::kv::shards::{DTXN_MAX, Isolation, ShardAdminRequest, ShardError};
use rayos_raft::MembershipChange;
use rayos_redis::clients::RedisClients;
use rayos_redis::session::{RedisSession, SessionAction};
use rayos_redis::state::StoreState;
use rayos_sim::transactions::Reply;
use std::cell::RefCell;

const DISK_BYTES: usize = 4 * QUOTA as usize;

fn cluster(nodes: usize, shards: usize) -> RefCell<World> {
    let mut world = World::new(1, nodes, DISK_BYTES);
    world.request(ShardAdminRequest::Resize(shards)).unwrap();
    RefCell::new(world)
}

fn replies_of_one_store(state: &mut StoreState, lines: &str) -> Vec<Reply> {
    let clients = &mut RedisClients::default();
    let mut input = &encode(lines)[..];
    let mut session = RedisSession::new(1, clients);
    loop {
        input = &input[session.step(input, &session_context(state, Instant::ZERO, 0), clients)..];
        match session.take_action() {
            None => break,
            Some(SessionAction::Read) => {
                session.serve_reads(&session_context(state, Instant::ZERO, 0), 0, clients)
            }
            Some(SessionAction::Write(entry)) => {
                let mut entry = entry.to_vec();
                stamp_quota(&mut entry, QUOTA);
                let executed = state
                    .apply(&entry, clients, Some(session.reply_buffer()))
                    .unwrap();
                session.on_executed(executed, &session_context(state, Instant::ZERO, 0), clients);
            }
        }
    }
    let mut output = session.output();
    std::iter::from_fn(|| Reply::read(&mut output)).collect()
}

/// Command templates. `n` stands for a number, `k` for any key, and other letters for a key of one data type.
const SIMPLE: &str = "SET s n;GET k;INCR s;RPUSH l n n;LRANGE l 0 -1;SADD t n n;SMEMBERS t;ZADD z n n;ZRANGE z 0 -1 WITHSCORES;HSET h n n;HGETALL h;XADD x 1-* n n;XRANGE x - +;TYPE k;EXPIREAT k 9999999999;EXPIRETIME k";
const CUT: &str = "MSET s n s n;MGET s k s;DEL k k;EXISTS k k k;DBSIZE";
const GATHERED: &str = "MSET s n s;RENAME k k;RENAMENX s s;MSETNX s n s n;LMOVE l l LEFT RIGHT;RPOPLPUSH l l;LMPOP 2 l l LEFT;SMOVE t t n;SUNION t t;SINTERCARD 2 t t;SDIFFSTORE t t t;SUNIONSTORE t t t;ZUNIONSTORE z 2 z t;ZINTER 2 z z;ZDIFFSTORE z 1 z;ZRANGESTORE z z 0 1;ZMPOP 2 z z MIN;SORT t DESC STORE l;BITOP OR s s s;LCS s s";

#[test]
fn a_sharded_store_replies_like_an_unsharded_one() {
    let world = &cluster(3, 5);
    let mut whole = StoreState::default();
    let mut prng = Prng::new(1);
    let client = Client::new(world, 1);

    for round in 0..300 {
        let forms = [SIMPLE, [SIMPLE, CUT, GATHERED][round % 3]].join(";");
        let forms: Vec<_> = forms.split(';').collect();
        let mut lines = String::new();
        for _ in 0..12 {
            let args = forms[prng.below(forms.len() as u64) as usize]
                .split(' ')
                .map(|word| match word {
                    "n" => prng.below(5).to_string(),
                    "k" => format!(
                        "{}{}",
                        prng.below(4),
                        ["s", "l", "t", "z", "h"][prng.below(5) as usize]
                    ),
                    "s" | "l" | "t" | "z" | "h" => format!("{}{word}", prng.below(4)),
                    word => word.into(),
                });
            lines += &(args.collect::<Vec<_>>().join(" ") + "\n");
        }

        if round % 2 == 0 {
            lines = format!("MULTI\n{lines}EXEC\n");
        }
        if round % 40 == 0 {
            world
                .borrow_mut()
                .node(0)
                .shards
                .submit_admin(ShardAdminRequest::Resize(2 + round % 7));
            lines += "FLUSHALL";
        }

        let expected = replies_of_one_store(&mut whole, &lines);
        client.send(&lines);
        assert_eq!(
            finish(world, client.replies(expected.len())),
            Some(expected),
            "{lines}"
        );
    }
}

#[test]
fn each_level_allows_exactly_the_anomalies_that_the_manual_shows() {
    let world = &cluster(3, 16);
    assert_ne!(
        world.borrow().directory().owner_of(b"x"),
        world.borrow().directory().owner_of(b"y")
    );

    let mut client = Client::new(world, 0);
    let rows = include_str!("../../../../../docs/guide/transactions.md")
        .lines()
        .filter(|it| it.contains("| `A "));
    assert!(rows.clone().count() >= 8);

    for cells in rows.map(|row| row.split('|').map(str::trim).collect::<Vec<_>>()) {
        for (level, expected) in Isolation::NAMES.iter().zip(&cells[3..]) {
            client.text("MSET x 0 y 0");
            let ids = [(); 3].map(|()| client.text(&format!("DTXN BEGIN {level}")));
            let happens = cells[2].trim_matches('`').split("; ").all(|step| {
                let (step, reply) = step.split_once(" = ").unwrap_or((step, "OK"));
                let mut args: Vec<_> = step.split(' ').collect();
                args.insert(2, &ids["ABC".find(args[0]).unwrap()]);
                args[0] = "DTXN";
                client.text(&args.join(" ")) == reply
            });

            assert_eq!(
                if happens { "possible" } else { "no" },
                *expected,
                "{} in {level}",
                cells[1]
            );
            ids.iter()
                .for_each(|id| drop(client.text(&format!("DTXN ABORT {id}"))));
        }
    }
}

#[test]
fn open_transactions_are_limited_and_end_by_rule() {
    let world = &cluster(3, 16);
    let mut one = Client::new(world, 0);
    let mut other = Client::new(world, 0);
    let last = || {
        *world
            .borrow_mut()
            .node(0)
            .shards
            .hub()
            .ended_transactions()
            .last()
            .unwrap()
    };

    assert_eq!(one.text(&"DTXN BEGIN\n".repeat(DTXN_MAX)), "128");
    assert!(other.text("DTXN BEGIN").starts_with("TRYAGAIN"));
    assert!(other.text("DTXN COMMIT 1").contains("no such"));

    let pairs: String = (0..200).map(|it| format!(" {it} 1")).collect();
    assert_eq!(other.text(&format!("MSET{pairs}")), "OK");
    assert_eq!(last().participants, 16);

    assert!(
        one.text(&format!("DTXN PUT 1 a {}", "x".repeat(40_000)))
            .contains("too large")
    );

    drop(one);
    world.borrow_mut().run_for_ms(200);
    assert_eq!(last().reason, "its client has gone");

    other.text("DTXN BEGIN");
    world.borrow_mut().run_for_ms(61_000);
    assert_eq!(last().reason, "idle for 60 s");
}

#[test]
fn a_coordinator_that_dies_at_any_moment_blocks_nobody() {
    let mut seen = Vec::new();
    for millis in 0..16 {
        let world = &cluster(3, 2);
        let doomed = Client::new(world, 2);
        doomed.send("MSET a 1 b 1");
        world.borrow_mut().run_for_ms(millis);
        world.borrow_mut().crash(2);
        seen.push(Client::new(world, 0).text("MGET a b"));
        assert!(world.borrow_mut().run_until(World::has_no_transactions));
    }
    seen.dedup();
    assert_eq!(seen, [",", "1,1"]);
}

#[test]
fn long_values_other_databases_cursors_and_expiry_survive_moves() {
    let world = &cluster(5, 2);
    let long = "x".repeat(900_000);
    let mut client = Client::new(world, 4);

    assert_eq!(
        client.text(&format!("SELECT 3\nSET a {long}\nRENAME a b")),
        "OK"
    );
    assert_eq!(client.text(&format!("RPUSH a {long}\n").repeat(3)), "3");
    assert!(client.text("RENAME a b").starts_with("CROSSSLOT"));

    client.text(
        &(0..300)
            .map(|it| format!("SET {it} 1 EX 100\n"))
            .collect::<String>(),
    );

    let mut cursor = 0;
    let mut keys = Vec::new();
    for round in 0.. {
        let found = Reply::Text(client.text(&format!("SCAN {cursor} COUNT 30"))).numbers();
        cursor = found[0];
        keys.extend_from_slice(&found[1..]);
        if cursor == 0 {
            break;
        }
        world
            .borrow_mut()
            .request(ShardAdminRequest::Resize(5 - round % 4))
            .unwrap();
    }

    keys.sort_unstable();
    assert_eq!(keys, (0..300).collect::<Vec<_>>());
    assert!(client.text("GET b") == long && client.text("LINDEX a 2") == long);

    world.borrow_mut().run_for_ms(101_000);
    assert_eq!(client.text("DBSIZE"), "2");
}

#[test]
fn later_shards_evict_by_their_reads_and_watch_absent_keys() {
    let world = &cluster(3, 2);
    let mut client = Client::new(world, 1);
    // This world serves only what goes through the router, hence the key.
    assert_eq!(
        client.text("MULTI\nCONFIG SET maxmemory 30k maxmemory-policy allkeys-lru\nDEL a\nEXEC"),
        "OK,0"
    );
    world
        .borrow_mut()
        .request(ShardAdminRequest::Resize(4))
        .unwrap();
    let is_elsewhere = |key: &String| world.borrow().directory().owner_of(key.as_bytes()) > 1;
    let hot = (0..100)
        .map(|it| it.to_string())
        .find(is_elsewhere)
        .unwrap();
    let watch = |key: &str| format!("WATCH {hot}\nSET {key} 1\nDEL {key}\nMULTI\nINCR {hot}\nEXEC");
    assert_eq!(client.text(&watch(&hot)), "");
    assert_eq!(client.text(&watch(&format!("{{{hot}}}"))), "1");
    for round in 0..20 {
        assert_eq!(client.text(&format!("GET {hot}")), "1");
        world.borrow_mut().run_for_ms(300);
        let writes: String = (0..20)
            .map(|it| format!("SET {{{hot}}}{round}.{it} 1\n"))
            .collect();
        assert_eq!(client.text(&writes), "OK");
    }
    assert!(client.text("DBSIZE").parse::<u32>().unwrap() < 160);
}

#[test]
fn a_full_node_refuses_a_transaction_as_a_whole() {
    let world = &cluster(3, 2);
    let mut client = Client::new(world, 0);
    let refused = (0..200).find(|it| {
        client
            .text(&format!("SETRANGE {it} 100000 x"))
            .starts_with("OOM")
    });
    assert!(
        refused.is_some_and(|count| (70..85).contains(&count)),
        "{refused:?}"
    );
    assert!(
        client
            .text(&format!("MSET b 1 a {}", "x".repeat(200_000)))
            .starts_with("OOM")
    );
    assert_eq!(client.text("EXISTS a b"), "0");
    assert_eq!(client.text("FLUSHALL"), "OK");
}

#[test]
fn a_client_waits_for_lists_of_several_shards() {
    let world = &cluster(5, 4);
    let mut waiting = Client::new(world, 4);
    assert_eq!(waiting.text("BLPOP a b 0.5"), "");
    waiting.send("BLPOP a b 0");
    world.borrow_mut().run_for_ms(500);
    Client::new(world, 0).text("RPUSH b job");
    assert_eq!(
        finish(world, waiting.replies(1)).unwrap()[0].text(),
        "b,job"
    );
}

#[test]
fn a_script_is_loaded_on_all_shards_and_stays_within_its_slot() {
    let world = &cluster(3, 4);
    let mut client = Client::new(world, 1);
    // The search takes more than one slice.
    let digest =
        client.text("SCRIPT LOAD string.rep(1,1e5):find([[%a]])return(redis.call(unpack(ARGV)))");
    for (lines, expected) in [
        ("EVALSHA # 1 a INCR {a}1", "1"),
        (
            "MULTI;INCR a;EVALSHA # 1 a INCR a;EVALSHA # 1 b INCR b;PING;EXEC",
            "1,2,1,PONG",
        ),
        ("SCRIPT EXISTS # 0", "1,0"),
        ("EVALSHA # 2 a b INCR a", "CROSSSLOT"),
        ("EVALSHA # 1 a INCR b", "ERR Script attempted"),
        ("EVALSHA # 1 a FLUSHALL", "ERR Script attempted"),
        ("SCRIPT FLUSH;EVALSHA # 1 b INCR b", "NOSCRIPT"),
    ] {
        let reply = client.text(&lines.replace('#', &digest).replace(';', "\n"));
        assert!(reply.starts_with(expected), "{lines}: {reply}");
    }
}

#[test]
fn a_client_waits_for_streams_of_several_shards() {
    let world = &cluster(5, 4);
    let waiting = Client::new(world, 4);
    let mut writer = Client::new(world, 0);
    writer.text("XADD b 1 f old");
    writer.text("XGROUP CREATE b g 2");
    for (command, id) in [
        ("XREAD BLOCK 0 STREAMS a b $ $", 2),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS b >", 3),
    ] {
        waiting.send(command);
        world.borrow_mut().run_for_ms(500);
        writer.text(&format!("XADD b {id} f new"));
        let replies = finish(world, waiting.replies(1)).unwrap();
        assert_eq!(replies[0].text(), format!("b,{id}-0,f,new"));
    }
}

#[test]
fn load_splits_shards_and_quiet_merges_them() {
    let world = &cluster(5, 2);
    world
        .borrow_mut()
        .request(ShardAdminRequest::Balance(Some(40)))
        .unwrap();
    let mut client = Client::new(world, 0);
    assert!(
        (0..9000).any(|key| client.text(&format!("INCR {key}")) == "1"
            && world.borrow().directory().goal_shards().len() >= 5)
    );
    assert!(
        world
            .borrow_mut()
            .run_until(|it| it.directory().shards.len() == 2)
    );
}

#[test]
fn replicas_leave_dead_nodes_and_lost_disks_and_return_by_load() {
    let world = &cluster(4, 4);
    let on = |world: &World, node| {
        world
            .directory()
            .shards
            .values()
            .filter(|it| it.has_replica_on(node))
            .count()
    };

    Client::new(world, 0).text("MSET a 1 b 2 c 3 d 4");
    {
        let world = &mut *world.borrow_mut();
        world.crash(3);
        assert!(world.run_until(|it| on(it, 4) == 0 && it.is_stable()));

        world.start(3);
        // With a target below 4 requests per second, the balancer moves replicas but never merges shards.
        world.request(ShardAdminRequest::Balance(Some(3))).unwrap();
        assert!(world.run_until(|it| on(it, 4) >= 2 && it.is_stable()));
        world.request(ShardAdminRequest::Balance(None)).unwrap();

        world.crash(1);
        world.machines[1].disk = Disk::new(77, DISK_BYTES);
        world.start(1);
        world.run_for_ms(1000);

        let new = world.node(1).first.raft.local_member();
        let leader = world.nodes().position(|it| it.first.is_leader());
        world
            .node(leader.unwrap())
            .first
            .raft
            .change_membership(&[MembershipChange::Add(new)])
            .unwrap();
        assert!(world.run_until(|world| {
            world
                .directory()
                .shards
                .values()
                .flat_map(|it| &it.replicas)
                .all(|replica| replica.disk != 1)
        }));

        world.crash(2);
    }

    assert_eq!(Client::new(world, 1).text("MGET a b c d"), "1,2,3,4");
}

#[test]
fn impossible_admin_requests_are_refused() {
    let mut world = cluster(3, 16).into_inner();
    let move_from = |from| ShardAdminRequest::Move {
        shard: 1,
        from,
        to: 2,
    };
    for (request, error) in [
        (ShardAdminRequest::Split(1), ShardError::TooMany),
        (ShardAdminRequest::Split(99), ShardError::NoShard(99)),
        (move_from(9), ShardError::NoReplica(9)),
        (move_from(1), ShardError::Ineligible(2)),
    ] {
        assert_eq!(world.request(request), Err(error));
    }
    world.request(ShardAdminRequest::Resize(1)).unwrap();
    assert_eq!(
        (0..9).find_map(|_| world.request(ShardAdminRequest::Split(0)).err()),
        Some(ShardError::TooSmall)
    );
    world.crash(2);
    world.run_for_ms(2000);
    assert_eq!(
        world.request(ShardAdminRequest::Split(17)),
        Err(ShardError::TooFewNodes)
    );
}
