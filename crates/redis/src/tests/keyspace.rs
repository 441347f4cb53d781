//! Tests of settings, notifications, and `WATCH`.

use super::Rig;
use crate::STORE_ABSENT_WATCHED_MAX;
use crate::session::BatchFailure;

#[test]
fn invalid_settings_change_nothing() {
    let (mut rig, client) = Rig::connected();
    for rest in [
        "x 1",
        "maxmemory 2",
        "maxmemory-policy x",
        "notify-keyspace-events ?",
        "slowlog-max-len -1",
        "slowlog-max-len",
    ] {
        rig.expect_prefix(client, &format!("CONFIG SET maxmemory 1 {rest}"), "-ERR");
    }
    assert!(rig.log.is_empty());
}

#[test]
fn writes_publish_their_events_in_order() {
    let (mut rig, client) = Rig::connected();
    let subscriber = rig.connect();
    rig.ask(client, "CONFIG SET notify-keyspace-events AnK");
    rig.ask(subscriber, "SUBSCRIBE __keyspace@0__:k __keyspace@1__:k");
    for (lines, events) in [
        ("SET k 1 PX 1", "new set expire"),
        ("SADD k a;SADD k a;SREM k a", "expired new sadd srem del"),
        ("SET k 1 PXAT 1;INCR k", "new set expire expired new incrby"),
        ("ZUNIONSTORE k 1 none;ZPOPMIN k", "del"),
        ("RPUSH k a;LMOVE k l LEFT LEFT", "new rpush lpop del"),
        ("COPY l k;MOVE k 1", "new copy_to new move_from move_to"),
        (
            "CONFIG SET maxmemory 1 maxmemory-policy allkeys-lru",
            "evicted",
        ),
    ] {
        rig.now_ms += 1;
        rig.ask(client, &lines.replace(';', "\r\n"));
        let messages = rig.ask(subscriber, "");
        let payloads: Vec<_> = messages.split(' ').skip(6).step_by(7).collect();
        assert_eq!(payloads.join(" "), events);
    }
    assert_eq!((rig.state.expired_keys(), rig.state.evicted_keys()), (2, 2));
}

#[test]
fn exec_fails_exactly_if_a_watched_key_has_changed() {
    for (lines, has_changed) in [
        ("WATCH k;SET k 1;DEL k", true),
        ("WATCH k;SET k 1;FLUSHALL;WATCH k", true),
        ("WATCH j;SELECT 1;WATCH k;SET k 1 PXAT 1;SELECT 2", true),
        ("SET k 1;SELECT 1;SET k 2;WATCH k;SWAPDB 0 1", true),
        ("SET k 1;SELECT 1;WATCH k;SWAPDB 0 1;DEL k", true),
        ("SET k 1;WATCH k;MOVE k 1", true),
        ("WATCH k;SET j 1;DEL j k;SREM k a;FLUSHALL", false),
        ("WATCH k;SELECT 1;SET k 1;DEL k;WATCH k", false),
        ("SET k 1;SWAPDB 0 1;SELECT 1;WATCH k;COPY k j", false),
    ] {
        let (mut rig, client) = Rig::connected();
        let replies = rig.ask(
            client,
            &format!("{lines};MULTI;INCR n;EXEC;MULTI;EXEC").replace(';', "\r\n"),
        );
        let end = if has_changed {
            "*-1 +OK *0"
        } else {
            ":1 +OK *0"
        };
        assert!(replies.ends_with(end), "{lines}: {replies}");
        assert!(has_changed || rig.log.last().unwrap()[0] == 5);
    }
}

#[test]
fn absent_keys_are_watched_exactly_up_to_a_limit() {
    for (others, end) in [
        (STORE_ABSENT_WATCHED_MAX, "*0"),
        (2 * STORE_ABSENT_WATCHED_MAX, "*-1"),
    ] {
        let (mut rig, client) = Rig::connected();
        rig.ask(client, "WATCH k\r\nSET j 1\r\nMULTI");
        for key in 1..others {
            rig.state.watch(1, &key.to_le_bytes(), 0);
        }
        assert_eq!(rig.ask(client, "EXEC"), end);
    }
}

#[test]
fn exec_has_one_reply_if_its_check_fails() {
    let (mut rig, client) = Rig::connected();
    rig.ask(client, "WATCH k\r\nMULTI\r\nSET k 1");
    let session = rig.sessions.get_mut(&client).unwrap();
    session.step(b"EXEC\r\n", node!(rig), &mut rig.clients);
    session.fail_batch(BatchFailure::NoLeader);
    assert_eq!(
        rig.ask(client, "EXISTS k"),
        format!("-{} :0", BatchFailure::NoLeader.text())
    );
}

#[test]
fn a_list_from_another_database_wakes_blocked_clients() {
    for line in ["COPY k k DB 1", "MOVE k 1", "SWAPDB 1 0"] {
        let (mut rig, client) = Rig::connected();
        let blocked = rig.connect();
        rig.ask(blocked, "SELECT 1\r\nBLPOP k 0");
        rig.ask(client, &format!("RPUSH k a\r\n{line}"));
        assert_eq!(rig.ask(blocked, ""), "*2 $1 k $1 a");
    }
}
