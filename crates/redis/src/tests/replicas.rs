//! Replicas stay equal, and digests show when they are not.

use super::Rig;
use super::snapshots::{replay, restore, snapshot};
use crate::STORE_DIGEST_SLICE_BYTES;
use crate::entry::BYTE_WORK;
use crate::state::table::key_hash;
use crate::state::{DigestCursor, DigestSlice, StoreState};
use std::format;
use std::string::String;
use std::vec::Vec;

/// Two keys with the same hash, in the order of a table.
const COLLIDING: [&str; 2] = ["web/aaaa99Z9Z7ZZ", "web/cYOtVQgtOsCl"];

pub(super) fn digests(state: &StoreState) -> Vec<DigestSlice> {
    let first = state.digest_slice(DigestCursor::default());
    core::iter::successors(Some(first), |it| Some(state.digest_slice(it.next.clone()?))).collect()
}

pub(super) fn restarted(state: &mut StoreState) -> StoreState {
    restore(&snapshot(state, 1 << 16), 1 << 16).unwrap()
}

#[test]
fn keys_with_the_same_hash_and_expiry_expire_on_every_replica() {
    let [one, other] = COLLIDING;
    assert_eq!(key_hash(one.as_bytes()), key_hash(other.as_bytes()));
    for change in ["DEL", "PERSIST"] {
        let (mut rig, client) = Rig::connected();
        rig.ask(client, &format!("SET {one} 1 EX 10\r\nSET {other} 1 EX 10"));
        rig.ask(client, &format!("{change} {one}"));
        let mut replica = restarted(&mut rig.state);
        rig.log.clear();
        rig.now_ms += 10_000;
        assert_eq!(
            rig.ask(client, &format!("UNLINK {one}\r\nDBSIZE"))[3..],
            *":0"
        );
        replay(&mut replica, &rig.log);
        assert_eq!(digests(&replica), digests(&rig.state));
    }
}

#[test]
fn eviction_tells_keys_with_the_same_hash_apart() {
    let [lasting, expiring] = COLLIDING;
    let (mut rig, client) = Rig::connected();
    let others: String = (0..5000).map(|key| format!(" {key} 1")).collect();
    rig.ask(client, "CONFIG SET maxmemory-policy volatile-ttl");
    rig.call(
        client,
        &format!("MSET{others}")
            .split(' ')
            .map(str::as_bytes)
            .collect::<Vec<_>>(),
    );
    rig.ask(
        client,
        &format!("SET {lasting} 1\r\nSETRANGE {expiring} 50000 x\r\nEXPIRE {expiring} 10"),
    );
    rig.ask(client, "SETRANGE later 50000 x\r\nEXPIRE later 20");
    rig.quota = rig.state.data_bytes();
    assert_eq!(rig.ask(client, "SET new 1"), "+OK");
    let exists = format!("EXISTS {lasting} later\r\nEXISTS {expiring}");
    assert_eq!(rig.ask(client, &exists), ":2 :0");
}

#[test]
fn a_score_of_minus_zero_survives_a_snapshot() {
    let (mut rig, client) = Rig::connected();
    rig.ask(client, "ZADD z 0 m\r\nZADD z -0 m");
    let before = rig.ask(client, "ZSCORE z m");
    rig.state = restarted(&mut rig.state);
    assert_eq!(rig.ask(client, "ZSCORE z m"), before);
}

#[test]
fn a_failing_write_makes_a_snapshot_copy_a_value_at_most_once() {
    let (mut rig, client) = Rig::connected();
    rig.call(client, &[b"RPUSH", b"list", &[b'x'; 100_000]]);
    let expected = snapshot(&mut rig.state, 1000);
    rig.state.begin_snapshot();
    for (line, error, bytes_max) in [
        ("SREM list x", "-WRONGTYPE", 1000),
        ("LSET list 7 x", "-ERR index", 101_000),
    ] {
        for _ in 0..5 {
            rig.expect_prefix(client, line, error);
        }
        assert!(rig.state.snapshot_memory_bytes() < bytes_max, "{line}");
    }
    assert_eq!(rig.ask(client, "LSET list 0 x"), "+OK");
    let chunks = core::iter::from_fn(|| rig.state.next_snapshot_chunk(1000));
    assert!(chunks.flatten().eq(expected));
}

#[test]
fn an_entry_that_would_double_the_memory_abandons_the_snapshot_and_has_the_same_result() {
    const KEYS: usize = 120;
    let each = |line: &str| -> String {
        let lines = (0..KEYS).map(|key| line.replace('#', &format!("{key}")) + "\r\n");
        lines.collect()
    };
    let fill = each("SETRANGE # 1000000 x");
    for change in [each("EXPIRE # 100"), format!("FLUSHALL\r\n{fill}")] {
        let (mut rig, client) = Rig::connected();
        rig.quota = 140 << 20;
        rig.send(client, fill.as_bytes());
        rig.state.begin_snapshot();
        let replies = rig.ask(client, &format!("MULTI\r\n{change}EXEC"));
        assert!(!replies.contains('-'));
        assert_eq!(rig.state.key_count(), KEYS);
        assert!(!rig.state.has_running_snapshot());
        assert!(rig.state.data_bytes() + rig.state.cleared_bytes() <= rig.quota);
    }
}

#[test]
fn temporary_memory_is_charged_to_the_free_part_of_the_quota() {
    let (mut rig, client) = Rig::connected();
    let members: String = (0..1000).map(|member| format!(" {member}")).collect();
    rig.ask(client, &format!("SADD s{members}"));
    rig.quota = rig.state.data_bytes() + 100_000;
    let keys = " s".repeat(400);
    for line in [format!("SUNION{keys}"), format!("ZUNIONSTORE d 400{keys}")] {
        rig.expect_prefix(
            client,
            &line,
            "-OOM the command needs more temporary memory",
        );
    }
    rig.expect_prefix(client, "SUNION s s", "*1000");
    rig.quota = 64 << 20;
    rig.expect_prefix(
        client,
        &format!("SINTERCARD 1 s\r\nSDIFF{keys}"),
        ":1000 *0",
    );
}

#[test]
fn slices_are_bounded_and_cover_every_element() {
    const ELEMENTS: usize = 24;
    for add in [
        "HSET k # @",
        "RPUSH k @",
        "SADD k #@",
        "ZADD k 1 #@",
        "XADD k #-1 f @",
        "SET # @",
    ] {
        // The states have the same sizes and counters, and differ only in the bytes of one element.
        let slices = |changed: usize| {
            let (mut rig, client) = Rig::connected();
            for index in 0..ELEMENTS {
                let bytes = if index == changed { "y" } else { "x" }.repeat(50_000);
                let line = add.replace('#', &format!("{index}")).replace('@', &bytes);
                rig.call(
                    client,
                    &line.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
                );
            }
            digests(&rig.state)
        };

        let original = slices(ELEMENTS);
        let work_max = BYTE_WORK * (STORE_DIGEST_SLICE_BYTES + 60_000);
        assert!(
            original.len() == 3 && original.iter().all(|it| it.work < work_max),
            "{add}"
        );

        for changed in [0, 10, 11, 12, ELEMENTS - 1] {
            assert_ne!(slices(changed), original, "{add}: {changed}");
        }
    }
}

#[test]
fn slices_of_consumer_groups_are_bounded_and_cover_every_element() {
    const ELEMENTS: usize = 2000;
    for add in [
        "XGROUP CREATE k #_@ 0",
        "XGROUP CREATECONSUMER k g #_@",
        "XADD k #-1 f v\r\nXCLAIM k g _ 0 #-1 FORCE JUSTID RETRYCOUNT @",
    ] {
        let slices = |changed: usize| {
            let (mut rig, client) = Rig::connected();
            rig.ask(client, "XGROUP CREATE k g 0 MKSTREAM");
            let add = add.replace('_', &"x".repeat(500)) + "\r\n";
            let lines = (0..ELEMENTS).map(|index| {
                let digit = if index == changed { "2" } else { "1" };
                add.replace('#', &format!("{index}")).replace('@', digit)
            });
            rig.send(client, lines.collect::<String>().as_bytes());
            let slices = digests(&rig.state);
            assert_eq!(digests(&restarted(&mut rig.state)), slices);
            slices
        };
        let original = slices(ELEMENTS);
        let work_max = BYTE_WORK * (STORE_DIGEST_SLICE_BYTES + 2000);
        assert!(original.iter().all(|it| it.work < work_max), "{add}");
        assert_eq!(original.len(), 3, "{add}");
        for changed in [0, ELEMENTS - 1] {
            assert_ne!(slices(changed), original, "{add}: {changed}");
        }
    }
}

#[test]
fn a_key_may_change_its_type_between_two_slices() {
    for add in [
        "RPUSH k x",
        "ZADD k 1 x",
        "SADD k x",
        "HSET k x x",
        "SET k x",
    ] {
        let (mut rig, client) = Rig::connected();
        let large = [b'x'; STORE_DIGEST_SLICE_BYTES];
        rig.call(client, &[b"XADD", b"k", b"1-1", b"f", &large]);
        rig.ask(client, &format!("XADD k {0}-{0} f v", u64::MAX));
        let cursor = rig
            .state
            .digest_slice(DigestCursor::default())
            .next
            .unwrap();
        rig.ask(client, &format!("DEL k\r\n{add}"));
        assert_eq!(rig.state.digest_slice(cursor).next, None, "{add}");
    }
}
