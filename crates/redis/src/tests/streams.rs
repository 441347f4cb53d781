//! Tests of what the comparison with Redis cannot show about streams.

use super::Rig;
use super::snapshots::{replay, restore, snapshot};
use crate::state::StoreState;

#[test]
fn streams_and_their_groups_survive_replay_and_snapshots() {
    let (mut rig, client) = Rig::connected();
    for line in "XGROUP CREATE empty g $ MKSTREAM;XADD s 1 a b;XADD s 2 c d;XADD s * e f;XGROUP CREATE s h 0;\
        XGROUP CREATE s g 0;XREADGROUP GROUP g z STREAMS s >;XCLAIM s g y 0 2;XDEL s 1;XGROUP CREATECONSUMER s h x".split(';') {
        rig.now_ms += 1;
        assert!(!rig.ask(client, line).starts_with('-'), "{line}");
    }
    assert_eq!(
        rig.ask(client, "XPENDING s g - + 9 y"),
        "*1 *4 $3 2-0 $1 y :2 :2"
    );
    let describe = "XINFO STREAM s FULL\r\nXINFO STREAM empty FULL";
    let before = (rig.ask(client, describe), rig.state.data_bytes());
    let mut replica = StoreState::default();
    replay(&mut replica, &rig.log);
    rig.state = restore(&snapshot(&mut replica, 100), 7).unwrap();
    assert_eq!((rig.ask(client, describe), rig.state.data_bytes()), before);
}

#[test]
fn consumers_drain_a_full_store_in_replies_that_fit() {
    let (mut rig, client) = Rig::connected();
    rig.ask(client, "XGROUP CREATE s g $ MKSTREAM");
    for _ in 0..5 {
        rig.call(
            client,
            &[b"XADD", b"s", b"1-*", b"f", &std::vec![b'x'; 900_000]],
        );
    }
    let read = "XREADGROUP GROUP g c STREAMS s >";
    rig.quota = rig.state.data_bytes() / 2;
    rig.expect_prefix(client, read, "-OOM");
    rig.quota *= 2;
    for (line, reply) in [
        ("XADD s * f v", "-OOM"),
        ("XGROUP CREATE s h $", "-OOM"),
        ("XGROUP CREATE s g $", "-BUSYGROUP"),
        (read, "*1 *2 $1 s *4 "),
        (read, "*1 *2 $1 s *1 "),
        ("XAUTOCLAIM s g d 0 -", "*3 $3 1-4 *4 "),
        ("XTRIM s MAXLEN ~ 2", ":3"),
        ("XADD s 2 f v", "$3 2-0"),
    ] {
        rig.expect_prefix(client, line, reply);
    }
}
