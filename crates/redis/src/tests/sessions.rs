//! Tests of sessions, alone and with concurrent clients.

use super::Rig;
use crate::session::{BatchFailure, SessionAction};
use core::net::{Ipv4Addr, SocketAddr};
use rayos_base::token::Token;

#[test]
fn a_pipeline_is_one_entry_and_is_answered_in_order() {
    let (mut rig, client) = Rig::connected();
    let reply = rig.ask(
        client,
        "SET a 1\r\nINCR a\r\nGET a\r\nPING\r\nnone\r\nGET a",
    );
    let unknown = "-ERR unknown command 'none', with args beginning with:";
    assert_eq!(reply, std::format!("+OK :2 $1 2 +PONG {unknown}  $1 2"));
    assert_eq!(rig.log.len(), 1);
}

#[test]
fn the_latest_expiry_time_can_be_read_in_seconds() {
    let (mut rig, client) = Rig::connected();
    let reply = rig.ask(client, "SET a 1 PXAT 9223372036854775807\r\nEXPIRETIME a");
    assert_eq!(reply, "+OK :9223372036854775");
}

#[test]
fn without_the_password_nothing_is_possible() {
    let mut rig = Rig::new();
    rig.password = Token::parse("correct-horse").ok();
    let client = rig.connect();
    assert_eq!(
        rig.ask(client, "SET a 1"),
        "-NOAUTH Authentication required."
    );
    rig.expect_prefix(client, "AUTH wrong", "-WRONGPASS");
    assert_eq!(rig.ask(client, "AUTH correct-horse"), "+OK");
    assert_eq!(rig.ask(client, "SET a 1"), "+OK");
    let other = rig.connect();
    rig.expect_prefix(other, "HELLO 3", "-NOAUTH");
    rig.expect_prefix(other, "HELLO 3 AUTH default correct-horse", "%7");
    assert_eq!(rig.ask(other, "GET b"), "_");
}

#[test]
fn a_transaction_fails_if_a_watched_key_has_changed() {
    let mut rig = Rig::new();
    let client = rig.connect();
    let other = rig.connect();
    assert_eq!(rig.ask(client, "WATCH a b"), "+OK");
    assert_eq!(
        rig.ask(client, "MULTI\r\nSET a 1\r\nINCR a\r\nGET a"),
        "+OK +QUEUED +QUEUED +QUEUED"
    );
    assert_eq!(rig.ask(client, "EXEC"), "*3 +OK :2 $1 2");
    for (change, expected) in [("SET b 1", "*-1"), ("SET c 1", "*1 +OK"), ("DEL b", "*-1")] {
        assert_eq!(rig.ask(client, "WATCH a b"), "+OK");
        rig.ask(other, change);
        assert_eq!(rig.ask(client, "MULTI\r\nSET a 1"), "+OK +QUEUED");
        assert_eq!(rig.ask(client, "EXEC"), expected, "{change}");
    }
}

#[test]
fn a_transaction_with_a_refused_command_is_discarded() {
    let (mut rig, client) = Rig::connected();
    let arity = "-ERR wrong number of arguments for 'get' command";
    assert_eq!(
        rig.ask(client, "MULTI\r\nSET a 1\r\nGET"),
        std::format!("+OK +QUEUED {arity}")
    );
    rig.expect_prefix(client, "EXEC", "-EXECABORT");
    assert_eq!(rig.ask(client, "EXISTS a"), ":0");
    assert_eq!(rig.ask(client, "DISCARD"), "-ERR DISCARD without MULTI");
}

#[test]
fn messages_reach_subscribers() {
    let mut rig = Rig::new();
    let one = rig.connect();
    let other = rig.connect();
    let sender = rig.connect();
    assert_eq!(rig.ask(one, "SUBSCRIBE news"), "*3 $9 subscribe $4 news :1");
    assert_eq!(
        rig.ask(other, "HELLO 3\r\nPSUBSCRIBE n*s")
            .split_once(">3")
            .unwrap()
            .1,
        " $10 psubscribe $3 n*s :1"
    );
    assert_eq!(
        rig.ask(sender, "PUBLISH news hi\r\nPUBLISH old hi"),
        ":2 :0"
    );
    assert_eq!(
        super::readable(&rig.fetch(one)),
        "*3 $7 message $4 news $2 hi"
    );
    assert_eq!(
        super::readable(&rig.fetch(other)),
        ">4 $8 pmessage $3 n*s $4 news $2 hi"
    );
    rig.expect_prefix(one, "GET a", "-ERR Can't execute 'get'");
    assert_eq!(rig.ask(other, "GET a"), "_");
    assert_eq!(rig.ask(one, "UNSUBSCRIBE"), "*3 $11 unsubscribe $4 news :0");
    assert_eq!(rig.ask(sender, "PUBLISH news hi"), ":1");
}

#[test]
fn a_subscriber_that_does_not_read_is_dropped() {
    let mut rig = Rig::new();
    let lazy = rig.connect();
    let sender = rig.connect();
    rig.ask(lazy, "SUBSCRIBE news");
    let message = "x".repeat(3000);
    for _ in 0..400 {
        rig.ask(sender, &std::format!("PUBLISH news {message}"));
    }
    assert!(rig.sessions[&lazy].is_closing());
    assert!(!rig.sessions[&sender].is_closing());
}

#[test]
fn every_command_of_a_lost_entry_gets_an_error() {
    let (mut rig, client) = Rig::connected();
    let session = rig.sessions.get_mut(&client).unwrap();
    let node = node!(rig);
    session.step(b"SET a 1\r\nSET b 1\r\n", node, &mut rig.clients);
    assert!(matches!(
        session.take_action(),
        Some(SessionAction::Write(_))
    ));
    assert_eq!(session.take_action(), None);
    assert_eq!(session.step(b"PING\r\n", node, &mut rig.clients), 0);
    session.fail_batch(BatchFailure::NoLeader);
    assert_eq!(session.step(b"PING\r\n", node, &mut rig.clients), 6);
    let reply = super::readable(&rig.fetch(client));
    assert_eq!(reply.matches("-CLUSTERDOWN").count(), 2);
    assert!(reply.ends_with("+PONG"));
}

#[test]
fn long_replies_are_batched_and_oversized_ones_are_rejected() {
    let (mut rig, client) = Rig::connected();
    rig.call(client, &[b"SET", b"a0", &[b'x'; 40_000]]);
    let reads = "GET a0\r\n".repeat(200);
    let before = rig.log.len();
    let reply = rig.send(client, reads.as_bytes());
    assert_eq!(reply.len(), 200 * (40_000 + 10));
    assert_eq!(rig.log.len(), before);
    let all = std::format!("MGET{}", " a0".repeat(120));
    rig.expect_prefix(client, &all, "-ERR the reply is too long");
}

#[test]
fn blocked_clients_get_elements_in_arrival_order() {
    let mut rig = Rig::new();
    let first = rig.connect();
    let second = rig.connect();
    let sender = rig.connect();
    assert_eq!(rig.ask(first, "BLPOP none queue 0"), "");
    assert_eq!(rig.ask(second, "BLMOVE queue done LEFT RIGHT 5"), "");
    assert_eq!((rig.log.len(), rig.clients.blocked()), (0, 2));
    assert_eq!(rig.ask(sender, "RPUSH queue a"), ":1");
    assert_eq!(super::readable(&rig.fetch(first)), "*2 $5 queue $1 a");
    assert_eq!(rig.ask(sender, "RPUSH queue b c"), ":2");
    assert_eq!(super::readable(&rig.fetch(second)), "$1 b");
    assert_eq!(
        rig.ask(sender, "LRANGE queue 0 -1\r\nLRANGE done 0 -1"),
        "*1 $1 c *1 $1 b"
    );
    assert_eq!(
        (rig.ask(first, "PING"), rig.clients.blocked()),
        ("+PONG".into(), 0)
    );
}

#[test]
fn a_blocked_client_times_out_with_null_and_continues() {
    let mut rig = Rig::new();
    let client = rig.connect();
    let sender = rig.connect();
    assert_eq!(rig.ask(client, "BZPOPMIN scores 0.5"), "");
    let deadline = rig.sessions[&client].next_deadline();
    assert_eq!(
        deadline.map(|deadline| deadline.as_nanos() / 1_000_000),
        Some(rig.now_ms + 500)
    );
    rig.now_ms += 500;
    assert_eq!(rig.ask(client, "PING"), "*-1 +PONG");
    assert_eq!(rig.ask(sender, "ZADD scores 1 a\r\nZCARD scores"), ":1 :1");
}

#[test]
fn a_closing_client_passes_its_wake_up_to_the_next() {
    let mut rig = Rig::new();
    let first = rig.connect();
    let second = rig.connect();
    rig.ask(first, "BRPOP queue 0");
    rig.ask(second, "BRPOP queue 0");
    // The first client is woken, but disconnects before it can retry.
    rig.clients.waiters.wake(0, b"queue", || 1);
    let session = rig.sessions.get_mut(&first).unwrap();
    rig.clients
        .deliver_events(&mut |_, event| session.on_event(event));
    rig.disconnect(first);
    let mut woken = std::vec::Vec::new();
    rig.clients
        .deliver_events(&mut |client, _| woken.push(client));
    assert_eq!(woken, [second]);
}

#[test]
fn a_missed_wake_up_is_recovered_by_polling() {
    let mut rig = Rig::new();
    let client = rig.connect();
    let sender = rig.connect();
    rig.ask(client, "BLPOP queue 0");
    // Simulate another client that was woken but could not take the element.
    let clients = core::mem::take(&mut rig.clients);
    rig.ask(sender, "RPUSH queue a");
    rig.clients = clients;
    rig.wake(client);
    assert_eq!(rig.fetch(client), b"");
    rig.now_ms += 5000;
    rig.wake(client);
    assert_eq!(super::readable(&rig.fetch(client)), "*2 $5 queue $1 a");
}

#[test]
fn partial_commands_do_not_starve_complete_ones() {
    let mut rig = Rig::new();
    rig.clients.buffers.capacity_bytes = 1 << 20;
    let set = crate::resp::encode_request(&[b"SET", b"a", &[b'x'; 50_000]]);
    for _ in 0..1000 {
        let client = rig.connect();
        assert_eq!(rig.send(client, &set[..40_000]), b"");
    }
    assert!(
        rig.clients.buffers.used_bytes() < 3 << 20,
        "{}",
        rig.clients.buffers.used_bytes()
    );
    let client = rig.connect();
    assert_eq!(rig.ask(client, "SET a 1\r\nGET a"), "+OK $1 1");
    for client in rig.sessions.keys().copied().collect::<std::vec::Vec<_>>() {
        rig.disconnect(client);
    }
    assert_eq!(
        (
            rig.clients.buffers.used_bytes(),
            rig.clients.connections.len()
        ),
        (0, 0)
    );
}

#[test]
fn stalled_clients_are_dropped_when_memory_is_short() {
    let mut rig = Rig::new();
    rig.clients.buffers.capacity_bytes = 1 << 20;
    let client = rig.connect();
    let value = "x".repeat(50_000);
    rig.call(client, &[b"SET", b"a", value.as_bytes()]);
    for _ in 0..100 {
        let lazy = rig.connect();
        let session = rig.sessions.get_mut(&lazy).unwrap();
        session.step(b"GET a\r\n", node!(rig), &mut rig.clients);
        rig.wake(lazy);
    }
    assert!(
        rig.clients.buffers.used_bytes() < 2 << 20,
        "{}",
        rig.clients.buffers.used_bytes()
    );
    let is_refused = |lazy| rig.sessions[&lazy].output().starts_with(b"-OOM");
    let refused = (client + 1..=client + 100)
        .filter(|lazy| is_refused(*lazy))
        .count();
    assert!((50..100).contains(&refused), "{refused}");
    rig.now_ms += 60_000;
    for lazy in client + 1..=client + 100 {
        rig.wake(lazy);
    }
    assert!(rig.sessions.values().any(|session| session.is_closing()));
    assert_eq!(rig.ask(client, "GET a").len(), 50_007);
}

#[test]
fn guesses_from_an_address_are_slowed_and_the_right_password_still_works() {
    let mut rig = Rig::new();
    rig.password = Token::parse("correct-horse").ok();
    let [guesser, friend, other] = [1, 1, 2].map(|host| {
        let client = rig.connect();
        let session = rig.sessions.get_mut(&client).unwrap();
        session.peer = Some(SocketAddr::new(Ipv4Addr::new(10, 0, 0, host).into(), 5000));
        client
    });
    for _ in 0..5 {
        rig.expect_prefix(guesser, "AUTH wrong", "-WRONGPASS");
    }
    assert_eq!(rig.ask(friend, "AUTH correct-horse"), "", "it has to wait");
    assert_eq!(rig.ask(other, "AUTH correct-horse\r\nPING"), "+OK +PONG");
    let deadline = rig.sessions[&friend].next_deadline().expect("its turn");
    rig.now_ms = deadline.as_nanos() / 1_000_000;
    assert_eq!(rig.ask(friend, "PING"), "+OK +PONG");
    rig.expect_prefix(guesser, "AUTH wrong\r\nAUTH correct-horse", "-WRONGPASS");
    assert!(rig.sessions[&guesser].is_closing());
}
