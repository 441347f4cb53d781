//! Tests the limits on connection memory and subscription work.

use super::{QUOTA, Store, encode, numbered, transaction};

#[test]
fn all_state_of_connections_is_counted_and_limited() {
    let long = "a".repeat(100_000);
    for (connections, lines) in [
        (26, format!("SUBSCRIBE {}", numbered("@:# ", 4096))),
        (26, format!("PSUBSCRIBE {}", numbered("@:#* ", 4096))),
        (40, format!("BLPOP {} 0", numbered("@:# ", 4096))),
        (400, format!("WATCH {}", numbered("# ", 800))),
        (
            30,
            format!("MULTI\n{}", format!("SET k {long}\n").repeat(9)),
        ),
        (150, format!("CLIENT SETNAME {long}")),
        (20, "COMMAND\n".repeat(100)),
        (20, format!("COMMAND INFO{}", " get".repeat(20_000))),
        (20, transaction("GET long", 100)),
    ] {
        let mut store = Store::new();
        store.ask(0, &format!("SET long {long}"));
        let data = store.heap.used_bytes();
        for _ in 0..connections {
            let client = store.connect();
            store.send(client, &encode(&lines.replace('@', &client.to_string())));
        }

        let used = store.heap.used_bytes() - data;
        let counted = store.clients.buffers.used_bytes();
        assert!(
            used <= counted && counted < QUOTA * 5 / 3,
            "{lines:.20}: {used} used, {counted} counted"
        );
        assert_eq!(store.ask(0, "SET a 1"), "+OK\r\n");

        for session in store.sessions {
            session.close(&mut store.clients);
        }
        assert_eq!(store.clients.buffers.used_bytes(), 0);
    }
}

#[test]
fn arguments_that_are_announced_together_cannot_overcommit_memory() {
    let mut store = Store::new();
    let clients: Vec<_> = (0..30).map(|_| store.connect()).collect();
    for input in [&b"*1\r\n$1000000\r\n"[..], &vec![0; 900_000]] {
        for client in &clients {
            store.send(*client, input);
        }
    }
    assert!(store.heap.used_bytes() < QUOTA);
}

#[test]
fn output_is_freed_although_the_client_never_catches_up() {
    let mut store = Store::new();
    let echo = encode(&format!("ECHO {}", "a".repeat(100_000)));
    for _ in 0..30 {
        store.send(0, &echo);
        let session = &mut store.sessions[0];
        session.on_sent(session.output().len() - 1);
    }
    assert!(store.heap.take_peak_bytes() < 1 << 20);
}

#[test]
fn replicas_agree_when_one_has_no_memory_for_replies() {
    let mut store = Store::new();
    store.ask(0, "SETRANGE k 1000000 x");
    let replies = store.ask(0, &transaction("GET k\nINCR n", 15));
    assert!(replies.ends_with("no memory for its reply\r\n:15\r\n"));
    store.assert_replica_agrees();
}

#[test]
fn a_subscriber_with_expensive_patterns_is_dropped_and_others_get_the_message() {
    let message = format!("{} {}", "a".repeat(256), "x".repeat(10_000));
    // The first kind of pattern is slow to match. The second kind always matches, so the message is delivered many
    // times.
    for pattern in [format!("*[#{}] ", "b".repeat(240)), "*[a#] ".into()] {
        let mut store = Store::new();
        let hostile = store.connect();
        let honest = store.connect();
        store.ask(hostile, &format!("PSUBSCRIBE {}", numbered(&pattern, 3000)));
        store.ask(honest, "PSUBSCRIBE a*a");
        assert!(store.ask(0, &format!("PUBLISH {message}")).starts_with(':'));
        assert!(store.sessions[hostile].is_closing());
        assert!(store.sessions[honest].output() == encode(&format!("pmessage a*a {message}")));
        for session in store.sessions {
            session.close(&mut store.clients);
        }
        assert_eq!(store.clients.buffers.used_bytes(), 0);
    }
}
