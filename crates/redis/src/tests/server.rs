//! What clients can learn about the node and each other.

use super::acl::log_in;
use super::{Rig, readable};

/// Checks that the reply to each line contains the text beside it.
#[track_caller]
fn expect(rig: &mut Rig, client: u64, rows: &[(&str, &str)]) {
    for (line, part) in rows {
        let reply = rig.ask(client, line);
        assert!(reply.contains(part), "{line}: {reply}");
    }
}

#[test]
fn info_counts_what_happened_since_the_reset() {
    let (mut rig, client) = Rig::connected();
    rig.ask(
        client,
        "GET a\r\nCONFIG RESETSTAT\r\nSET a x NX\r\nMGET a b c\r\nGET",
    );
    rig.ask(client, "MULTI\r\nGET a\r\nLPOP a\r\nEXEC\r\nSELECT 99");
    let rows = [
        ("INFO", "processed:8 total_error_replies:3"),
        ("INFO stats", "keyspace_hits:2 keyspace_misses:2"),
        ("INFO", "errorstat_ERR:count=2 errorstat_WRONGTYPE:count=1"),
        (
            "INFO all",
            "get:calls=1,usec=0,usec_per_call=0.00,rejected_calls=1",
        ),
        (
            "INFO all",
            "lpop:calls=1,usec=0,usec_per_call=0.00,rejected_calls=0,failed_calls=1",
        ),
        ("INFO memory", "maxmemory_human:64.00M"),
    ];
    expect(&mut rig, client, &rows);
}

#[test]
fn only_a_user_without_limits_sees_unblocks_and_kills_others() {
    let (mut rig, blocked) = Rig::connected();
    rig.ask(blocked, "CLIENT SETNAME worker\r\nBLPOP a b 0");
    for (can_write, prefix) in [(false, None), (true, Some("a"))] {
        let client = log_in(&mut rig, can_write, prefix);
        assert!(!rig.ask(client, "CLIENT LIST").contains("worker"));
        let rows = [
            ("CLIENT UNBLOCK 1", ":0"),
            ("CLIENT KILL TYPE normal", ":0"),
            ("SLOWLOG GET", "-NOPERM"),
            ("ACL LOG", "-NOPERM"),
            ("CONFIG RESETSTAT", "-NOPERM"),
        ];
        expect(&mut rig, client, &rows);
    }
    let admin = rig.connect();
    let rows = [
        ("INFO", "connected_clients:4 blocked_clients:1"),
        ("CLIENT LIST ID 1", "name=worker age=0 idle=0 flags=b"),
        ("CLIENT UNBLOCK 1 ERROR", ":1"),
        ("CLIENT KILL USER ann", ":2"),
        ("INFO", "connected_clients:2"),
    ];
    expect(&mut rig, admin, &rows);
    rig.deliver();
    assert!(rig.fetch(blocked).starts_with(b"-UNBLOCKED"));
    expect(&mut rig, admin, &[("INFO all", "blpop:calls=1")]);
    let closing = Vec::from_iter(rig.sessions.values().map(|it| it.is_closing()));
    assert_eq!(closing, [false, true, true, false]);
}

#[test]
fn client_reply_drops_replies_but_not_messages() {
    let (mut rig, client) = Rig::connected();
    let lines = "INCR n\r\nCLIENT REPLY SKIP\r\nINCR n\r\nINCR n";
    assert_eq!(rig.ask(client, lines), ":1 :3");
    let lines = "CLIENT REPLY OFF\r\nHELLO 3\r\nSSUBSCRIBE c\r\nBLPOP l 0";
    assert_eq!(rig.ask(client, lines), ">3 $10 ssubscribe $1 c :1");
    let other = rig.connect();
    let lines = "PUBLISH c x\r\nSPUBLISH c y\r\nRPUSH l z";
    assert_eq!(rig.ask(other, lines), ":0 :1 :1");
    assert_eq!(readable(&rig.fetch(client)), ">3 $8 smessage $1 c $1 y");
    assert_eq!(rig.ask(client, "CLIENT REPLY ON\r\nLLEN l"), "+OK :0");
}

#[test]
fn the_slow_log_counts_the_wait_for_the_log_but_not_for_elements() {
    let (mut rig, blocked) = Rig::connected();
    rig.ask(blocked, "BLPOP l 0");
    let client = rig.connect();
    let session = rig.sessions.get_mut(&client).unwrap();
    session.step(b"RPUSH l x\r\n", node!(rig), &mut rig.clients);
    rig.now_ms += 500;
    let expected = ":1 *1 *6 :0 :1700000000 :500000 *3 $5 RPUSH";
    rig.expect_prefix(client, "SLOWLOG GET", expected);
}

#[test]
fn acl_shows_rights_and_denials_and_no_log_shows_passwords() {
    let (mut rig, admin) = Rig::connected();
    rig.ask(admin, "CONFIG SET slowlog-log-slower-than 0");
    let client = log_in(&mut rig, false, Some("a:"));
    rig.ask(client, "MGET a:1 b\r\nGET b");
    let rows = [
        ("ACL LIST", "user ann on ~a:* &a:* +@all -@admin -@write"),
        (
            "ACL LOG",
            ":2 $6 reason $3 key $7 context $8 toplevel $6 object $1 b",
        ),
        ("ACL DRYRUN ann GET a:1", "+OK"),
        ("ACL DRYRUN ann SSUBSCRIBE c", "access the 'c' channel"),
        ("ACL CAT sortedset", "zrange"),
        ("ACL SETUSER bob >secret", "user create"),
        ("AUTH secret secret", "-WRONGPASS"),
        ("HELLO 2 AUTH ann secret", "-WRONGPASS"),
        ("CONFIG SET requirepass secret", "-ERR"),
    ];
    expect(&mut rig, admin, &rows);
    let logs = rig.ask(admin, "SLOWLOG GET -1\r\nACL LOG");
    assert!(logs.contains("HELLO") && !logs.contains("secret"), "{logs}");
}
