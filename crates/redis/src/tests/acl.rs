//! The rights of named users.

use super::Rig;
use crate::acl::StoreUser;
use crate::clients::ClientId;
use crate::commands::COMMAND_GROUPS;
use rayos_base::digest::sha256;
use std::sync::Arc;

pub(super) fn log_in(rig: &mut Rig, can_write: bool, prefix: Option<&str>) -> ClientId {
    let user = StoreUser {
        name: "ann".into(),
        password_sha256: sha256(&[b"pw"]),
        can_write,
        account: "ann".into(),
        prefixes: prefix.map(|it| vec![it.into()]),
    };
    rig.clients.users = Arc::new([("ann".into(), user.into())].into());
    let client = rig.connect();
    assert_eq!(rig.ask(client, "AUTH ann pw"), "+OK");
    client
}

#[test]
fn no_command_reads_or_changes_a_key_outside_the_prefix() {
    let forms = "|x|*|0|x 1|x 0 -1|a x|x a|a x 1|x a 1|a x own|a 1 x 1|1 x|2 a x|x 1 a|a 1 x|a 2 a x|a x 0 -1|x a 0 -1|\
        a x left left|x a left left 1|1 x left|1 x min|1 1 x left|1 1 x min|x hidden";
    for fill in ["SET _", "RPUSH _", "SADD _", "ZADD _ 1", "HSET _ 1"] {
        for command in COMMAND_GROUPS.iter().flat_map(|it| it.commands) {
            let (mut rig, admin) = Rig::connected();
            rig.ask(admin, &(fill.replace('_', "x") + " hidden"));
            let version = rig.state.key_version(0, b"x", rig.now_ms);
            for form in forms.split('|').filter(|_| {
                !["echo", "ping"].contains(&command.name) && !command.name.ends_with("unsubscribe")
            }) {
                rig.ask(admin, &format!("DEL a\r\n{} own", fill.replace('_', "a")));
                let client = log_in(&mut rig, true, Some("a"));
                let line = format!("{} {form}", command.name);
                let reply = rig.ask(client, &line);
                let copied = rig.ask(
                    admin,
                    "GET a\r\nLRANGE a 0 -1\r\nSMEMBERS a\r\nZRANGE a 0 -1",
                );
                assert!(!(reply + &copied).contains("hidden"), "{line}");
                assert_eq!(
                    rig.state.key_version(0, b"x", rig.now_ms),
                    version,
                    "{line}"
                );
                rig.disconnect(client);
            }
        }
    }
}

#[test]
fn patterns_channels_and_transactions_stay_within_the_prefix() {
    let mut rig = Rig::new();
    let client = log_in(&mut rig, true, Some("a:"));

    for line in [
        "KEYS a*",
        "KEYS a?",
        "SCAN 0",
        "SCAN 0 MATCH a:* MATCH *",
        "SCAN 0 TYPE MATCH a:*",
        "SORT a:1 STORE a:2 GET store STORE b",
        "GEORADIUS a:1 0 0 1 m STORE a:2 STOREDIST b",
        "GEORADIUSBYMEMBER a:1 store 1 m STORE b",
        "BITOP OR b a:1",
        "RANDOMKEY",
        "DBSIZE",
        "WATCH a:1 b",
        "PUBLISH b 1",
        "SPUBLISH b 1",
        "SUBSCRIBE a:1 b",
        "PSUBSCRIBE *",
        "PUBSUB CHANNELS",
        "DTXN BEGIN",
        "RAYOS.RESTORE 1 0",
    ] {
        rig.expect_prefix(client, line, "-NOPERM");
    }

    rig.expect_prefix(client, "SORT a:1 BY *", "-ERR BY option");
    rig.expect_prefix(client, "SORT_RO a:1 GET # GET *", "-ERR GET option");
    rig.expect_prefix(
        client,
        "MULTI\r\nSET a:1 1\r\nSET b 1",
        "+OK +QUEUED -NOPERM",
    );
    rig.expect_prefix(client, "EXEC", "-EXECABORT");
    assert!(rig.log.is_empty());

    assert_eq!(
        rig.ask(client, "MSET a:1 b\r\nKEYS a:*\r\nPUBLISH a:1 b"),
        "+OK *1 $3 a:1 :0"
    );
    assert_eq!(
        rig.ask(client, "SCAN 0 COUNT 99 MATCH a:*"),
        "*2 $1 0 *1 $3 a:1"
    );

    let client = log_in(&mut rig, true, Some("*"));
    rig.expect_prefix(client, "KEYS *", "-NOPERM");
}

#[test]
fn a_reader_cannot_write_or_become_the_default_user() {
    let mut rig = Rig::new();
    rig.clients.is_default_user_disabled = true;
    let client = log_in(&mut rig, false, None);
    for line in [
        "AUTH pw",
        "AUTH default pw",
        "AUTH ann no",
        "HELLO 3 AUTH bob pw",
    ] {
        rig.expect_prefix(client, line, "-WRONGPASS");
    }
    for line in [
        "SET a 1",
        "GETDEL a",
        "BLPOP a 1",
        "FLUSHALL",
        "PUBLISH a 1",
        "DTXN BEGIN",
    ] {
        rig.expect_prefix(client, line, "-NOPERM");
    }
    assert_eq!(rig.ask(client, "ACL WHOAMI\r\nDBSIZE"), "$3 ann :0");
    rig.expect_prefix(client, "RESET\r\nGET a", "+RESET -NOAUTH");
    rig.expect_prefix(client, "HELLO 3 AUTH ann pw", "%7");
}

#[test]
fn settings_and_notifications_need_rights() {
    for (can_write, prefix, line, reply) in [
        (true, None, "CONFIG SET maxmemory 0", "+OK"),
        (false, None, "CONFIG SET maxmemory 0", "-NOPERM"),
        (true, Some("a"), "CONFIG SET maxmemory 0", "-NOPERM"),
        (true, Some("a"), "PSUBSCRIBE __keyspace@0__:a*", "*3"),
        (true, Some("a"), "PSUBSCRIBE __keyspace@*__:a*", "-NOPERM"),
        (true, Some("a"), "SUBSCRIBE __keyspace@0__:b:a", "-NOPERM"),
        (true, Some("_"), "SUBSCRIBE __keyevent@0__:set", "-NOPERM"),
        (true, Some("_"), "PSUBSCRIBE _*", "-NOPERM"),
    ] {
        let mut rig = Rig::new();
        let client = log_in(&mut rig, can_write, prefix);
        rig.expect_prefix(client, line, reply);
    }
}
