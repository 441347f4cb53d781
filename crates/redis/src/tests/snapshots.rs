//! Tests of snapshots and backups, including concurrent changes.

use super::Rig;
use crate::clients::RedisClients;
use crate::entry::{EntryStamp, write_stamp};
use crate::resp::encode_request;
use crate::session::SessionAction;
use crate::state::{RestoreError, SnapshotLoader, StoreState};
use crate::{STORE_ENTRY_BYTES_MAX, STORE_PARTS_BYTES_MAX};
use rayos_base::prng::Prng;
use std::format;
use std::string::String;
use std::vec::Vec;

pub(crate) fn snapshot(state: &mut StoreState, bytes: usize) -> Vec<u8> {
    state.begin_snapshot();
    core::iter::from_fn(|| state.next_snapshot_chunk(bytes))
        .flatten()
        .collect()
}

pub(crate) fn restore(bytes: &[u8], chunk: usize) -> Result<StoreState, RestoreError> {
    let mut restore = SnapshotLoader::default();
    for chunk in bytes.chunks(chunk) {
        restore.push(chunk)?;
    }
    restore.finish()
}

pub(super) fn random_command(prng: &mut Prng) -> String {
    let key = prng.below(60);
    let value = prng.below(1000);
    match prng.below(12) {
        0 => format!("DEL {key}"),
        1 => format!("EXPIRE {key} {value}"),
        2..5 => format!("SET {key} {value}"),
        5 => format!("APPEND {key} {value}"),
        6 => format!("RENAME {key} {value}"),
        7 => format!("SELECT {}", key % 3),
        8 if value < 30 => "FLUSHDB".into(),
        8 if value < 200 => format!("SWAPDB {} {}", key % 3, value % 4),
        9 if value < 300 => format!("MOVE {key} {}", value % 3),
        9 if value < 600 => format!("COPY h{key} {key} DB {} REPLACE", value % 3),
        _ => format!("HSET h{key} {value} {key}"),
    }
}

/// Applies entries on a node where nobody waits for the replies.
pub(crate) fn replay(state: &mut StoreState, log: &[Vec<u8>]) {
    let mut clients = RedisClients::default();
    for entry in log {
        let _ = state.apply(entry, &mut clients, None).unwrap();
    }
}

#[test]
fn a_snapshot_is_unaffected_by_concurrent_writes() {
    for seed in 0..200 {
        let mut prng = Prng::new(seed);
        let (mut rig, client) = Rig::connected();
        for _ in 0..300 {
            rig.now_ms += 1000;
            rig.ask(client, &random_command(&mut prng));
        }
        let expected = snapshot(&mut rig.state, 1000);
        rig.state.begin_snapshot();
        let mut chunks = Vec::new();
        while let Some(chunk) = rig.state.next_snapshot_chunk(200) {
            assert!(chunk.len() <= 200);
            chunks.extend_from_slice(&chunk);
            for _ in 0..prng.below(20) {
                rig.now_ms += 1000;
                rig.ask(client, &random_command(&mut prng));
            }
        }
        let mut restored = restore(&chunks, 77).unwrap();
        assert!(snapshot(&mut restored, 4096) == expected, "seed {seed}");
    }
}

#[test]
fn a_node_that_applies_the_log_or_a_snapshot_has_the_same_data() {
    let mut prng = Prng::new(1);
    let (mut rig, client) = Rig::connected();
    let mut halfway = StoreState::default();
    for round in 0..2000 {
        if round == 1000 {
            halfway = restore(&snapshot(&mut rig.state, 100), 100).unwrap();
            rig.log.clear();
        }
        rig.now_ms += 1000;
        rig.ask(client, &random_command(&mut prng));
    }
    replay(&mut halfway, &rig.log);
    assert_eq!(halfway.data_bytes(), rig.state.data_bytes());
    assert!(snapshot(&mut halfway, 100) == snapshot(&mut rig.state, 100));
}

#[test]
fn a_damaged_backup_is_refused() {
    let (mut rig, client) = Rig::connected();
    rig.ask(client, "SET a 1\r\nHSET h f v");
    let bytes = snapshot(&mut rig.state, 1 << 20);
    assert!(restore(&bytes, 1).is_ok());
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 1;
        assert!(restore(&damaged, 1 << 20).is_err(), "byte {at}");
        assert!(restore(&bytes[..at], 1 << 20).is_err(), "cut at {at}");
    }
}

#[test]
fn expired_keys_are_gone_at_once_and_deleted_soon() {
    let (mut rig, client) = Rig::connected();
    let sets: String = (0..1000)
        .map(|key| format!("SET {key} 1 EX 10\r\n"))
        .collect();
    rig.send(client, sets.as_bytes());
    assert_eq!(rig.state.next_expiry(), Some(rig.now_ms + 10_000));
    rig.now_ms += 10_000;
    assert_eq!(
        rig.ask(client, "EXISTS 7\r\nDBSIZE\r\nRANDOMKEY"),
        ":0 :1000 $-1"
    );
    for _ in 0..1000 / crate::STORE_EXPIRED_PER_ENTRY + 1 {
        let mut entry = crate::entry::expiry_entry();
        let now = EntryStamp {
            now_ms: rig.now_ms,
            ..EntryStamp::default()
        };
        write_stamp(&mut entry, now).unwrap();
        let _ = rig.state.apply(&entry, &mut rig.clients, None).unwrap();
    }
    assert_eq!(rig.ask(client, "DBSIZE"), ":0");
    assert_eq!((rig.state.next_expiry(), rig.state.data_bytes()), (None, 0));
}

#[test]
fn a_full_store_rejects_growth_and_stays_usable() {
    let mut rig = Rig::new();
    rig.quota = 100_000;
    let client = rig.connect();
    let value = "x".repeat(1000);
    let replies = (0..200).map(|key| rig.ask(client, &format!("SET {key} {value}")));
    let refused = replies
        .filter(|reply| reply.starts_with("-OOM command not allowed"))
        .count();
    assert!((100..130).contains(&refused), "{refused}");
    assert!(rig.state.data_bytes() < rig.quota + 2000);
    assert_eq!(
        rig.ask(client, "DEL 0 1 2 3\r\nSET a 1\r\nSTRLEN 9"),
        ":4 +OK :1000"
    );
}

#[test]
fn a_long_command_is_split_into_parts_that_survive_a_snapshot() {
    let mut rig = Rig::new();
    let client = rig.connect();
    let other = rig.connect();
    let value = "0123456789".repeat(30_000);
    let set = encode_request(&[b"SET", b"a", value.as_bytes()]);

    rig.ask(other, "SET a short");
    assert_eq!(rig.send(client, &set), b"+OK\r\n");
    assert!(
        rig.log.len() > 5
            && rig
                .log
                .iter()
                .all(|entry| entry.len() <= STORE_ENTRY_BYTES_MAX)
    );
    assert_eq!(
        rig.ask(other, "GETRANGE a 299990 -1\r\nSTRLEN a"),
        "$10 0123456789 :300000"
    );

    // Another node gets a snapshot that was taken when only some of the parts had arrived.
    for known in 1..rig.log.len() {
        let mut node = StoreState::default();
        replay(&mut node, &rig.log[..known]);
        let mut node = restore(&snapshot(&mut node, 5000), 5000).unwrap();
        replay(&mut node, &rig.log[known..]);
        assert!(
            snapshot(&mut node, 5000) == snapshot(&mut rig.state, 5000),
            "{known}"
        );
    }
}

#[test]
fn abandoned_parts_are_evicted_and_a_late_last_part_is_rejected() {
    let mut rig = Rig::new();
    let value = "x".repeat(900_000);
    let set = encode_request(&[b"SET", b"a", value.as_bytes()]);
    let large_quota = EntryStamp {
        quota: 4 * STORE_PARTS_BYTES_MAX as u64,
        ..EntryStamp::default()
    };

    let mut ends = Vec::new();
    for _ in 0..10 {
        // All parts but the last.
        let client = rig.connect();
        let session = rig.sessions.get_mut(&client).unwrap();
        session.step(&set, node!(rig), &mut rig.clients);
        while let Some(SessionAction::Write(part)) = session.take_action() {
            if part.len() < STORE_ENTRY_BYTES_MAX {
                ends.push(part.to_vec());
                break;
            }
            let mut part = part.to_vec();
            write_stamp(&mut part, large_quota).unwrap();
            let executed = rig.state.apply(&part, &mut rig.clients, None).unwrap();
            session.on_executed(executed, node!(rig), &mut rig.clients);
        }
        assert!(rig.state.data_bytes() <= STORE_PARTS_BYTES_MAX as u64);
    }

    write_stamp(&mut ends[0], large_quota).unwrap();
    for (index, error) in [
        (0, "-ERR too many long commands"),
        // This part's stamp has no quota.
        (ends.len() - 1, "-OOM command not allowed"),
    ] {
        let end = &ends[index];
        let mut reply = Vec::new();
        let executed = rig.state.apply(end, &mut rig.clients, Some(&mut reply));
        assert!(executed.is_ok() && reply.starts_with(error.as_bytes()));
    }
}

#[test]
fn long_replies_split_a_pipeline_identically_on_all_nodes() {
    let (mut rig, client) = Rig::connected();
    let value = "x".repeat(50_000);
    for key in 0..100 {
        let key = format!("{key:02}");
        rig.call(client, &[b"SET", key.as_bytes(), value.as_bytes()]);
    }
    let before = rig.log.len();
    let deletes: String = (0..100)
        .map(|key| format!("GETDEL {key:02}\r\nPUBLISH a b\r\n"))
        .collect();
    assert_eq!(
        rig.send(client, deletes.as_bytes()).len(),
        100 * (50_010 + 4)
    );
    assert!(rig.log.len() > before + 2);
    let mut other = StoreState::default();
    replay(&mut other, &rig.log);
    assert!(snapshot(&mut other, 1000) == snapshot(&mut rig.state, 1000));
    assert_eq!(other.data_bytes(), 0);
}

#[test]
fn a_cleared_database_is_empty_at_once_and_freed_soon() {
    let (mut rig, client) = Rig::connected();
    let sets: String = (0..5000).map(|key| format!("SET {key} 1\r\n")).collect();
    rig.send(client, sets.as_bytes());
    assert_eq!(rig.ask(client, "FLUSHALL\r\nDBSIZE"), "+OK :0");
    assert_eq!(
        (rig.state.data_bytes(), rig.state.next_expiry()),
        (0, Some(0))
    );
    for _ in 0..5 {
        rig.ask(client, "SET a 1");
    }
    assert_eq!(rig.state.next_expiry(), None);
}

#[test]
fn a_write_frees_only_as_much_of_a_cleared_database_as_it_needs() {
    let (mut rig, client) = Rig::connected();
    let sets: String = (0..20_000).map(|key| format!("SET {key} 1\r\n")).collect();
    rig.send(client, sets.as_bytes());
    rig.quota = rig.state.data_bytes();
    rig.ask(client, "FLUSHALL\r\nSETRANGE a 500000 x\r\nFLUSHALL");
    assert!((rig.quota / 2..=rig.quota).contains(&rig.state.cleared_bytes()));
}

#[test]
fn a_collection_stops_growing_at_a_size_that_a_snapshot_can_copy() {
    let (mut rig, client) = Rig::connected();
    rig.quota = 256 << 20;
    let element = std::vec![b'x'; 1 << 20];
    let mut replies = (0..100).map(|_| rig.call(client, &[b"RPUSH", b"list", &element]));
    assert_eq!(
        replies.position(|it| it.starts_with("-OOM the key")),
        Some(64)
    );
    let reply = rig.ask(client, "SET other 1\r\nLTRIM list 0 9\r\nRPUSH list x");
    assert_eq!(reply, "+OK +OK :11");
}

#[test]
fn expensive_pipelines_are_split_and_expensive_transactions_stop_early() {
    let (mut rig, client) = Rig::connected();
    for start in (0..20_000).step_by(500) {
        let members = (start..start + 500).map(|member| format!(" {member}"));
        rig.ask(client, &format!("SADD s{}", members.collect::<String>()));
    }
    let before = rig.log.len();
    let unions = |count| "SUNIONSTORE t s\r\n".repeat(count);
    assert_eq!(
        rig.send(client, unions(30).as_bytes()).len(),
        30 * b":20000\r\n".len()
    );
    assert!(rig.log.len() > before + 3);
    rig.ask(client, "MULTI");
    rig.send(client, unions(100).as_bytes());
    let reply = rig.ask(client, "EXEC");
    assert!(reply.starts_with("*100 :2") && reply.ends_with("this command was not executed"));
}
