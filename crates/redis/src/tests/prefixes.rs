//! The shares of the store that key prefixes have.

use super::Rig;
use super::acl::log_in;
use super::snapshots::{random_command, replay, restore, snapshot};
use crate::clients::ClientId;
use crate::entry::EntryBuilder;
use crate::resp::RespVersion;
use crate::sharding::{
    BLOCK_COUNT, ShardOperation, ShardResponse, ShardWork, SlotTransfer, TransactionId, block_of,
};
use crate::state::StoreState;
use crate::state::prefixes::COUNTED_KEYS_MAX;
use rayos_base::prng::Prng;
use rayos_base::seeds::seeds;

const QUOTA: u64 = 1_000_000;
const SHARE: u64 = QUOTA / 4;

fn lease(rig: &mut Rig, prefixes: &[&str]) -> bool {
    let prefixes = prefixes.iter().map(|prefix| prefix.as_bytes());
    let Some(entry) = rig.state.prefix_lease_entry(prefixes, rig.now_ms) else {
        return false;
    };
    rig.commit(entry);
    true
}

fn store_with(prefixes: &[&str]) -> (Rig, ClientId) {
    let (mut rig, admin) = Rig::connected();
    rig.quota = QUOTA;
    assert!(lease(&mut rig, prefixes));
    (rig, admin)
}

fn used_bytes(state: &StoreState) -> Vec<u64> {
    let usages = state.prefix_usages(QUOTA);
    usages.map(|usage| usage.used_bytes).collect()
}

/// Repeats `lines` until the store refuses them. `#` stands for a number, and `_` for a long word.
#[track_caller]
fn fill(rig: &mut Rig, client: ClientId, lines: &str) {
    let lines = lines.replace('_', &"x".repeat(3000)).replace(';', "\r\n");
    let mut replies = (0..400).map(|it| rig.ask(client, &lines.replace('#', &it.to_string())));
    assert!(replies.any(|reply| reply.contains("-OOM")));
}

#[test]
fn no_way_of_writing_takes_more_than_the_share_and_deletes_free_it() {
    for lines in [
        "SET a:# _",
        "RPUSH a:list _",
        "SELECT 1;SADD a:set #_;SELECT 2;HSET a:hash # _",
        "SETRANGE a:# 100000 x",
        "SETRANGE a:0 20000 x;COPY a:0 a:#",
        "MULTI;SET a:# _;XADD a:stream * field _;EXEC",
        "EVAL \"for i = 1, 999 do redis.call('set', 'a:' .. i, '_') end\" 0",
    ] {
        let (mut rig, admin) = store_with(&["a:", "b:"]);
        let greedy = log_in(&mut rig, true, Some("a:"));
        fill(&mut rig, greedy, lines);
        let used = rig.state.data_bytes();
        assert!(
            (SHARE / 2..SHARE * 9 / 8).contains(&used),
            "{lines}: {used}"
        );

        let other = log_in(&mut rig, true, Some("b:"));
        assert_eq!(rig.ask(other, "SETRANGE b:1 199999 x"), ":200000");
        assert_eq!(rig.ask(admin, "SETRANGE c 299999 x"), ":300000");
        let delete =
            "for _, key in ipairs(redis.call('keys', 'a:*')) do redis.call('del', key) end";
        for database in 0..3 {
            let line = format!("SELECT {database}\r\nEVAL \"{delete}\" 0");
            assert_eq!(rig.ask(greedy, &line), "+OK $-1");
        }
        assert_eq!(used_bytes(&rig.state)[0], 0);
        assert_eq!(rig.ask(greedy, "SET a:1 1"), "+OK");
    }
}

#[test]
fn all_prefixes_together_leave_a_reserve_and_other_keys_may_fill_the_store() {
    let prefixes = ["a", "b", "c", "d", "e"];
    let (mut rig, admin) = store_with(&prefixes);
    for prefix in prefixes {
        fill(&mut rig, admin, &format!("SET {prefix}# _"));
    }
    assert!((QUOTA * 70 / 100..QUOTA * 76 / 100).contains(&rig.state.data_bytes()));
    rig.ask(admin, "FLUSHALL");
    fill(&mut rig, admin, "SET other# _");
    assert!(rig.state.data_bytes() > QUOTA * 99 / 100);
}

#[test]
fn neither_a_longer_prefix_nor_a_rename_gains_a_share() {
    let (mut rig, client) = store_with(&["a:inner:", "b:"]);
    assert!(lease(&mut rig, &["a:"]));
    fill(&mut rig, client, "SET a:# _");
    rig.expect_prefix(client, "SETRANGE a:inner:1 9999 x", "-OOM");
    rig.ask(client, "SETRANGE b:1 9999 x");
    rig.expect_prefix(client, "RENAME b:1 a:new", "-OOM");
    assert_eq!(
        rig.ask(client, "RENAME a:1 a:x\r\nRENAME a:x b:2"),
        "+OK +OK"
    );
}

#[test]
fn the_admin_changes_shares_and_users_see_only_their_own() {
    let (mut rig, admin) = store_with(&["a:", "b:", "c:"]);
    let user = log_in(&mut rig, true, Some("a:"));
    let line = "CONFIG SET prefix-share 10 prefix-share-overrides 'a: 50 c: 100'";
    rig.expect_prefix(user, line, "-NOPERM");
    assert_eq!(rig.ask(admin, line), "+OK");
    for value in ["a:", "'a: 0'", "'a: 101'"] {
        let line = format!("CONFIG SET prefix-share-overrides {value}");
        rig.expect_prefix(admin, &line, "-ERR CONFIG SET failed");
    }
    assert_eq!(rig.ask(user, "SETRANGE a:1 399999 x"), ":400000");
    rig.state = restore(&snapshot(&mut rig.state, 4096), 1000).unwrap();
    let used = rig.state.data_bytes();
    let own = format!("# Prefixes prefix0:name=a:,used_memory={used},maxmemory=500000");
    assert!(rig.ask(user, "INFO prefixes").ends_with(&own));
    let all = own + " prefix1:name=b:,used_memory=0,maxmemory=100000";
    assert!(rig.ask(admin, "INFO prefixes").ends_with(&all));
}

#[test]
fn a_cache_evicts_only_its_own_keys_when_its_share_is_full() {
    let (mut rig, client) = store_with(&["a:", "b:"]);
    rig.ask(client, "CONFIG SET maxmemory-policy allkeys-lru");
    rig.ask(client, "MSET b:old 1 old 1");
    rig.now_ms += 1000;
    for key in 0..100 {
        let line = format!("SETRANGE a:{key} 9999 x");
        assert_eq!(rig.ask(client, &line), ":10000");
    }
    assert!(rig.state.data_bytes() < SHARE * 9 / 8);
    assert_eq!(rig.ask(client, "EXISTS b:old old"), ":2");
}

#[test]
fn the_keys_of_a_new_prefix_are_counted_in_slices() {
    let (mut rig, client) = Rig::connected();
    let keys = 2 * COUNTED_KEYS_MAX + 10;
    let lines: String = (0..keys)
        .map(|key| format!("SET a{key:05} 1\r\n"))
        .collect();
    rig.send(client, lines.as_bytes());
    let slice_bytes = rig.state.data_bytes() / keys as u64 * COUNTED_KEYS_MAX as u64;
    assert!(lease(&mut rig, &["a"]));
    assert_eq!(used_bytes(&rig.state), [slice_bytes]);
    // The rest of an entry may delete keys, counted or not.
    rig.ask(client, "DEL a00001 a00002 a00003 a00004 a00005 a00006");
    for _ in 0..2 {
        assert!(rig.state.is_counting_prefixes());
        rig.state.count_prefixes(&mut rig.clients);
    }
    assert!(!rig.state.is_counting_prefixes());
    assert_eq!(used_bytes(&rig.state), [rig.state.data_bytes()]);
    let reply = rig.ask(client, "CONFIG SET prefix-share 1\r\nSET a 1");
    assert!(reply.starts_with("+OK -OOM"), "{reply}");
    assert_eq!(used_bytes(&rig.state), [rig.state.data_bytes()]);
}

#[test]
fn a_share_lasts_while_a_node_renews_it() {
    let (mut rig, _) = store_with(&["a:", "b:"]);
    assert!(!lease(&mut rig, &["a:", "b:"]));
    for count in [2, 1] {
        rig.now_ms += 40 * 60_000;
        assert!(lease(&mut rig, &["a:"]));
        assert_eq!(rig.state.prefix_count(), count);
    }
    rig.now_ms += 60 * 60_000;
    assert!(lease(&mut rig, &[]));
    assert!(used_bytes(&rig.state).is_empty());
}

#[test]
fn a_shard_allows_its_part_of_a_share_and_commits_what_it_has_prepared() {
    let (first, _) = store_with(&["{a}"]);
    let (mut rig, client) = Rig::connected();
    rig.quota = QUOTA;
    rig.state = StoreState::new_shard();
    rig.commit(rig.state.config_entry(&first.state).unwrap());

    let parity = block_of(b"{a}") % 2;
    rig.operate(ShardOperation::Adopt(SlotTransfer {
        number: 1,
        from: 0,
        to: 1,
        blocks: (parity..BLOCK_COUNT).step_by(2).collect(),
    }));

    let set = |key: &str| {
        let mut builder = EntryBuilder::transaction(RespVersion::Resp2, 0, &[]);
        builder.push_args(&[b"set", key.as_bytes(), &[0; 10_000]]);
        ShardWork::from_entry(builder.as_bytes())
    };
    let id = TransactionId {
        node: 1,
        boot: 1,
        number: 1,
    };
    rig.operate(ShardOperation::Prepare {
        id,
        primary: 0,
        work: set("{a}prepared"),
        wants_items: false,
    });

    fill(&mut rig, client, "SET {a}# _");
    assert!((SHARE / 2..SHARE * 6 / 10).contains(&rig.state.data_bytes()));
    assert!(rig.operate(ShardOperation::Run(set("{a}late"))) == ShardResponse::Full);

    let response = rig.operate(ShardOperation::Finish {
        id,
        is_committed: true,
    });
    assert!(matches!(response, ShardResponse::Executed(it) if it.0 == b"+OK\r\n"));
}

#[test]
fn the_usage_is_the_same_after_a_snapshot_a_replay_and_a_restore_for_any_seed() {
    for seed in seeds(0..10) {
        let mut prng = Prng::new(seed);
        let (mut rig, client) = store_with(&["1", "h2"]);
        for round in 0..300 {
            if round == 100 {
                assert!(lease(&mut rig, &["3", "h"]));
            }
            rig.now_ms += 1000;
            rig.ask(client, &random_command(&mut prng));
        }
        rig.ask(client, "SET 1 1");
        let used = used_bytes(&rig.state);
        assert_eq!(used.len(), 3);
        let bytes = snapshot(&mut rig.state, 4096);
        assert_eq!(used_bytes(&restore(&bytes, 100).unwrap()), used);
        let mut replica = StoreState::default();
        replay(&mut replica, &rig.log);
        assert_eq!(used_bytes(&replica), used);
        rig.ask(client, "FLUSHALL");
        assert_eq!(used_bytes(&rig.state), [0; 3]);
        super::backups::load(&mut rig, client, &bytes);
        assert_eq!(used_bytes(&rig.state), used);
    }
}
