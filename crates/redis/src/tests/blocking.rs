//! Tests of blocking commands.

use super::{Rig, readable};

const ENTRY: &str = "*1 *2 $1 s *1 *2 $3 6-0 *2 $1 f $1 v";
const READ_GROUP: &str = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";

fn with_stream() -> (Rig, u64) {
    let (mut rig, client) = Rig::connected();
    rig.ask(client, "XADD s 5 f v\r\nXGROUP CREATE s g $");
    (rig, client)
}

#[test]
fn only_the_awaited_change_ends_a_wait_or_costs_a_log_entry() {
    for (command, changes, reply, attempts) in [
        ("BLPOP a b 0", "ZADD a 1 x;RPUSH b y", "*2 $1 b $1 y", 1),
        ("BZMPOP 0 2 a b MIN", "RPUSH a x;ZADD b 1 y", "*2 $1 b", 1),
        (
            "BRPOPLPUSH a s 0",
            "SET a 1;DEL a;RPUSH a x",
            "-WRONGTYPE",
            1,
        ),
        ("BLPOP a s 0", "", "-WRONGTYPE", 1),
        ("BLMOVE a b UP LEFT 0", "", "-ERR syntax", 0),
        ("BLMPOP 0 1 a LEFT COUNT 0", "", "-ERR count", 0),
        ("XREAD BLOCK 0 STREAMS a x", "", "-ERR Invalid", 0),
        (
            "XREAD BLOCK 0 STREAMS a s $ $",
            "SET a 1;DEL s;XADD s 5 f v;XADD s 6 f v",
            ENTRY,
            0,
        ),
        (READ_GROUP, "XDEL s 5;XADD s 6 f v", ENTRY, 1),
        (READ_GROUP, "XGROUP DESTROY s g", "-NOGROUP", 1),
        (READ_GROUP, "DEL s", "-UNBLOCKED", 0),
        (READ_GROUP, "FLUSHALL", "-UNBLOCKED", 0),
    ] {
        let (mut rig, other) = with_stream();
        let client = rig.connect();

        let mut entries = rig.log.len();
        let mut output = rig.ask(client, command);
        for change in changes.split_terminator(';') {
            rig.now_ms += 5000;
            assert_eq!(output + &readable(&rig.send(client, b"")), "", "{command}");
            rig.ask(other, change);
            output = readable(&rig.send(client, b""));
            entries += 1;
        }

        assert!(output.starts_with(reply), "{command}: {output}");
        assert_eq!(
            (rig.log.len() - entries, rig.clients.blocked()),
            (attempts, 0)
        );
    }
}

#[test]
fn a_woken_client_that_loses_the_race_waits_again() {
    for command in ["BLPOP a 0", "BRPOPLPUSH a b 0"] {
        let (mut rig, other) = Rig::connected();
        let client = rig.connect();
        rig.ask(client, command);
        // The attempt is built, but another entry gets into the log first.
        let waiters = core::mem::take(&mut rig.clients.waiters);
        rig.ask(other, "RPUSH a x");
        rig.clients.waiters = waiters;
        rig.now_ms += 5000;
        let session = rig.sessions.get_mut(&client).unwrap();
        session.step(b"", node!(rig), &mut rig.clients);
        rig.ask(other, "SET a 1");
        assert_eq!((rig.send(client, b"").len(), rig.log.len()), (0, 3));
        rig.ask(other, "DEL a\r\nRPUSH a y");
        assert!(readable(&rig.fetch(client)).ends_with("$1 y"));
    }
}

#[test]
fn the_first_client_that_is_still_there_is_served() {
    for (command, change, reply) in [
        ("BLPOP a 0", "RPUSH a x", "*2 $1 a $1 x"),
        (READ_GROUP, "XADD s 6 f v", ENTRY),
    ] {
        let (mut rig, other) = with_stream();
        let clients = [(); 3].map(|()| rig.connect());
        assert_eq!(clients.map(|it| rig.ask(it, command)), [""; 3]);
        let first = rig.sessions.get_mut(&clients[0]).unwrap();
        first.close_if_abandoned(|| true);
        rig.ask(other, change);
        rig.deliver();
        assert_eq!(clients.map(|it| readable(&rig.fetch(it))), ["", reply, ""]);
    }
}
