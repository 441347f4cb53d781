//! Tests of `maxmemory` and its policies.

use super::Rig;
use super::snapshots::{replay, restore, snapshot};
use crate::clients::ClientId;
use crate::entry::{EntryBuilder, EntryStamp, expiry_entry, write_stamp};
use crate::resp::RespVersion;
use crate::sharding::{
    ShardOperation, ShardResponse, ShardWork, SlotTransfer, TransactionId, block_of,
};
use crate::state::StoreState;
use core::ops::Range;

fn cache(policy: &str) -> (Rig, ClientId) {
    let (mut rig, client) = Rig::connected();
    rig.expect_prefix(
        client,
        &format!("CONFIG SET maxmemory 50k maxmemory-policy {policy}"),
        "+OK",
    );
    (rig, client)
}

fn numbered(line: &str, numbers: Range<usize>) -> String {
    numbers
        .map(|it| line.replace('#', &it.to_string()) + "\r\n")
        .collect()
}

impl Rig {
    fn stamped(&self, mut entry: Vec<u8>) -> Vec<u8> {
        let stamp = EntryStamp {
            now_ms: self.now_ms,
            seed: self.log.len() as u64,
            quota: self.quota,
        };
        write_stamp(&mut entry, stamp).unwrap();
        entry
    }

    pub(super) fn commit(&mut self, entry: Vec<u8>) {
        self.log.push(self.stamped(entry));
        replay(&mut self.state, &self.log[self.log.len() - 1..]);
    }

    pub(super) fn operate(&mut self, operation: ShardOperation) -> ShardResponse {
        let entry = self.stamped(operation.to_entry());
        self.state
            .apply_operation(&entry, &mut self.clients, true)
            .unwrap()
    }
}

#[test]
fn a_cache_keeps_its_hot_keys_and_its_replicas_agree() {
    for (policy, hot_percent) in [
        ("allkeys-lru", 95..101),
        ("allkeys-lfu", 95..101),
        ("allkeys-random", 0..30),
        ("volatile-lru", 95..101),
        ("volatile-lfu", 95..101),
        ("volatile-random", 0..30),
        ("volatile-ttl", 0..30),
    ] {
        let (mut rig, client) = cache(policy);
        rig.ask(
            client,
            &numbered("SET hot# 1 EX 1000\r\nSET kept# 1", 0..25),
        );
        let mut hits = 0;
        let mut bytes = Vec::new();
        let mut start = 0;
        let mut expected = Vec::new();
        for round in 0..40 {
            rig.now_ms += 100;
            hits += rig
                .ask(client, &numbered("GET hot#", 0..25))
                .matches("$1")
                .count();
            rig.state
                .take_touch_entry()
                .into_iter()
                .for_each(|it| rig.commit(it));
            let writes = numbered("SET cold# 1 EX 1000", 40 * round..40 * round + 40);
            assert!(!rig.ask(client, &writes).contains('-'), "{policy}");
            assert!(rig.state.data_bytes() < 50_500);
            if round == 30 {
                start = rig.log.len();
                expected = snapshot(&mut rig.state, 4096);
                rig.state.begin_snapshot();
            }
            bytes.extend(rig.state.next_snapshot_chunk(500).unwrap_or_default());
        }
        assert!(hot_percent.contains(&(hits / 10)), "{policy}: {hits}");
        let is_kept = !rig
            .ask(client, &numbered("EXISTS kept#", 0..25))
            .contains('0');
        assert_eq!(is_kept, policy.starts_with("volatile"));

        bytes.extend(core::iter::from_fn(|| rig.state.next_snapshot_chunk(4096)).flatten());
        let mut replica = restore(&bytes, 4096).unwrap();
        assert!(snapshot(&mut replica, 4096) == expected, "{policy}");
        replay(&mut replica, &rig.log[start..]);
        assert!(
            snapshot(&mut replica, 4096) == snapshot(&mut rig.state, 4096),
            "{policy}"
        );
    }
}

#[test]
fn a_write_is_refused_only_if_eviction_cannot_help() {
    for (policy, lines, reply) in [
        ("noeviction", "SET a 1", "-OOM"),
        ("noeviction", "MULTI\r\nSET a 1\r\nEXEC", "-EXECABORT"),
        ("volatile-lru", "SET a 1", "-OOM"),
        ("allkeys-lru", "SETRANGE a 60000 x", "-OOM"),
        (
            "allkeys-random",
            "SETRANGE a 20000 x\r\nCOPY a b",
            ":20001 :1",
        ),
        (
            "allkeys-random",
            "MULTI\r\nSET a 1\r\nSETRANGE b 49500 x\r\nEXISTS a\r\nEXEC",
            "+OK :49501 :1",
        ),
    ] {
        let (mut rig, client) = cache(policy);
        rig.ask(client, &numbered("SET # 1", 0..300));
        let evicted = rig.state.evicted_keys();
        assert!(rig.ask(client, lines).contains(reply), "{lines}");
        assert!(reply != "-OOM" || rig.state.evicted_keys() <= evicted + 1);
    }
}

#[test]
fn a_lower_limit_is_reached_in_steps_while_writes_go_on() {
    let (mut rig, client) = Rig::connected();
    rig.ask(client, &numbered("SETRANGE # 50000 x", 0..100));
    rig.ask(
        client,
        "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru",
    );
    assert_eq!(rig.ask(client, "SET a 1"), "+OK");
    for _ in 0..4 {
        assert_eq!(rig.state.next_expiry(), Some(0));
        rig.commit(expiry_entry());
    }
    assert!(rig.state.next_expiry().is_none() && rig.state.data_bytes() <= 1 << 20);
}

#[test]
fn a_shard_evicts_neither_locked_nor_moving_keys() {
    let (mut rig, client) = cache("allkeys-random");
    rig.ask(client, "MSET locked 1 moving 1");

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
        primary: 1,
        work: set("locked"),
        wants_items: false,
    });

    let blocks = [block_of(b"moving")].into_iter().collect();
    rig.operate(ShardOperation::Freeze(SlotTransfer {
        number: 1,
        from: 0,
        to: 1,
        blocks,
    }));

    for number in 0..50 {
        let response = rig.operate(ShardOperation::Run(set(&format!("{{a}}{number}"))));
        assert!(matches!(response, ShardResponse::Executed(it) if it.0 == b"+OK\r\n"));
    }

    assert!(rig.state.evicted_keys() > 40);
    assert!(
        [b"locked", b"moving"]
            .iter()
            .all(|key| rig.state.key_version(0, *key, 0) > 0)
    );

    rig.expect_prefix(client, "MOVE a 1", "-ERR MOVE is not allowed");
}

#[test]
fn a_shard_takes_only_newer_settings() {
    let (mut rig, client) = cache("volatile-ttl");
    let mut shard = StoreState::new_shard();
    let old = shard.config_entry(&rig.state).unwrap();
    rig.ask(
        client,
        "CONFIG SET notify-keyspace-events AKn slowlog-max-len 3",
    );
    let new = shard.config_entry(&rig.state).unwrap();
    replay(&mut shard, &[new, old]);
    assert_eq!(
        (shard.config(), shard.config_entry(&rig.state)),
        (rig.state.config(), None)
    );
}
