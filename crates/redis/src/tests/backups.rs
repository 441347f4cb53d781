//! Tests that restoring a backup replaces all data at once, or none of it.

use super::Rig;
use super::snapshots::replay;
use super::snapshots::{restore, snapshot};
use std::format;
use std::string::String;
use std::vec::Vec;

const CHUNK: usize = 1000;

/// Uploads and restores a backup. Returns the last reply, or the first error.
pub(super) fn load(rig: &mut Rig, client: u64, backup: &[u8]) -> String {
    for (index, chunk) in backup.chunks(CHUNK).enumerate() {
        let at = format!("{}", index * CHUNK);
        let reply = rig.call(client, &[b"RAYOS.RESTORE", b"7", at.as_bytes(), chunk]);
        if reply != "+OK" {
            return reply;
        }
    }
    let size = format!("{}", backup.len());
    rig.call(client, &[b"RAYOS.RESTORE", b"7", size.as_bytes()])
}

/// Creates a rig that holds values of every type in two databases.
fn filled() -> Rig {
    let (mut rig, client) = Rig::connected();
    let value = "x".repeat(5000);
    rig.call(client, &[b"SET", b"long", value.as_bytes()]);
    rig.ask(
        client,
        "HSET h a 1 b 2\r\nRPUSH l 3 1 2\r\nSADD s x y\r\nZADD z 1.5 m",
    );
    rig.ask(client, "SET soon 1 EX 10\r\nSET late 1 EX 1000");
    rig.ask(client, "SELECT 3\r\nSET other 1");
    rig
}

#[test]
fn a_backup_replaces_the_data_of_another_cluster() {
    let backup = snapshot(&mut filled().state, CHUNK);
    let mut rig = Rig::new();
    let client = rig.connect();
    let watcher = rig.connect();
    rig.ask(
        client,
        "SET old 1\r\nSET late 2\r\nSELECT 5\r\nSET old 1\r\nSELECT 0",
    );
    rig.ask(watcher, "WATCH late\r\nMULTI\r\nSET late 3");
    rig.now_ms += 20_000;
    assert_eq!(load(&mut rig, client, &backup), ":7");
    assert_eq!(rig.ask(watcher, "EXEC"), "*-1", "it is another key");
    let reply = "STRLEN long\r\nHGET h b\r\nLRANGE l 0 -1\r\nSCARD s\r\nZSCORE z m\r\nTTL late";
    assert_eq!(
        rig.ask(client, reply),
        ":5000 $1 2 *3 $1 3 $1 1 $1 2 :2 $3 1.5 :980"
    );
    assert_eq!(rig.ask(client, "EXISTS old soon\r\nDBSIZE"), ":0 :6");
    assert_eq!(
        rig.ask(client, "SELECT 5\r\nDBSIZE\r\nSELECT 3\r\nGET other"),
        "+OK :0 +OK $1 1"
    );
}

#[test]
fn a_backup_that_cannot_be_read_changes_nothing() {
    let backup = snapshot(&mut filled().state, CHUNK);
    let (mut rig, client) = Rig::connected();
    rig.ask(client, "SET old 1");

    let mut damaged = backup.clone();
    damaged[100] ^= 1;
    let mut newer = backup.clone();
    newer[7] = 9;
    let mut older = backup.clone();
    older[7] = 4;
    for (bytes, expected) in [
        (&damaged[..], "-ERR the backup is damaged"),
        (
            &newer,
            "-ERR the snapshot has version 9, but this kernel reads only version 5",
        ),
        (
            &older,
            "-ERR the snapshot has version 4, but this kernel reads only version 5",
        ),
        (&backup[..500], "-ERR the end of the backup is missing"),
        (
            b"a text file, and no backup",
            "-ERR this is not a backup of the store",
        ),
    ] {
        assert_eq!(load(&mut rig, client, bytes), expected);
    }

    rig.quota = rig.state.data_bytes() + backup.len() as u64 + 100;
    let reply = load(&mut rig, client, &backup);
    assert!(
        reply.starts_with("-ERR the backup and the present data do not fit"),
        "{reply}"
    );

    assert_eq!(rig.ask(client, "DBSIZE\r\nGET old"), ":1 $1 1");
}

#[test]
fn the_backup_of_a_full_store_fits_into_it_again() {
    let (mut rig, client) = Rig::connected();
    rig.quota = 44_500;
    for key in [b"a", b"b", b"c", b"d"] {
        rig.call(client, &[b"SET", key, &[0; 10_000]]);
    }
    assert!(rig.state.data_bytes() > rig.quota);
    let backup = snapshot(&mut rig.state, CHUNK);
    rig.ask(client, "FLUSHALL");
    assert_eq!(load(&mut rig, client, &backup), ":4");
}

#[test]
fn an_abandoned_restore_releases_its_memory() {
    let backup = snapshot(&mut filled().state, CHUNK);
    let (mut rig, client) = Rig::connected();
    rig.call(client, &[b"RAYOS.RESTORE", b"7", b"0", &backup[..CHUNK]]);
    assert_eq!(rig.state.data_bytes(), CHUNK as u64);
    rig.now_ms = rig.state.next_expiry().expect("the leader is to look then");
    rig.ask(client, "DEL a");
    assert_eq!((rig.state.data_bytes(), rig.state.next_expiry()), (0, None));
    let late = [&b"RAYOS.RESTORE"[..], b"7", b"1000", b"x"];
    assert!(
        rig.call(client, &late)
            .starts_with("-ERR another restore has begun")
    );
}

#[test]
fn a_snapshot_taken_during_a_restore_leads_to_the_same_state() {
    let backup = snapshot(&mut filled().state, CHUNK);
    let mut rig = filled();
    let client = rig.connect();
    rig.log.clear();
    assert_eq!(load(&mut rig, client, &backup), ":8");
    let entries = rig.log.len();
    assert!(entries > 5);
    for known in 0..entries {
        let mut node = filled().state;
        replay(&mut node, &rig.log[..known]);
        // The snapshot is written while the restore continues.
        node.begin_snapshot();
        let mut rest = rig.log[known..].chunks(1);
        let mut bytes = Vec::new();
        while let Some(chunk) = node.next_snapshot_chunk(CHUNK) {
            bytes.extend_from_slice(&chunk);
            replay(&mut node, rest.next().unwrap_or_default());
        }
        let mut node = restore(&bytes, CHUNK).unwrap();
        replay(&mut node, &rig.log[known..]);
        assert!(
            snapshot(&mut node, CHUNK) == snapshot(&mut rig.state, CHUNK),
            "{known}"
        );
    }
}

#[test]
fn older_nodes_stop_at_a_restore_but_not_at_a_set() {
    let (mut rig, client) = Rig::connected();
    rig.ask(client, "SET a 1\r\nRAYOS.RESTORE 1 0");
    rig.ask(client, "SET a 1");
    let versions: Vec<u8> = rig.log.iter().map(|entry| entry[0]).collect();
    assert_eq!(versions, [6, 5]);
}

#[test]
fn a_large_backup_is_loaded_in_steps_and_replaces_the_data_at_the_end() {
    let (mut rig, client) = Rig::connected();
    for key in 0..33 {
        rig.ask(client, &format!("SETRANGE {key} 1048575 x"));
    }
    let backup = snapshot(&mut rig.state, 1 << 20);
    rig.ask(client, "FLUSHALL\r\nSET old 1");
    for (index, chunk) in backup.chunks(50_000).enumerate() {
        let at = format!("{}", index * 50_000);
        rig.call(client, &[b"RAYOS.RESTORE", b"7", at.as_bytes(), chunk]);
    }
    let reply = rig.ask(client, &format!("RAYOS.RESTORE 7 {}", backup.len()));
    assert_eq!(reply, "-ERR the backup is being loaded");
    let mut steps = 0;
    while rig.state.is_restoring() {
        assert_eq!(rig.state.key_count(), 1);
        rig.state.advance_restore(&mut rig.clients);
        steps += 1;
    }
    assert!(steps > backup.len() / 50_000);
    assert_eq!(rig.state.restore_result(7), Ok(33));
    assert_eq!(rig.ask(client, "EXISTS old\r\nSTRLEN 32"), ":0 :1048576");
}
