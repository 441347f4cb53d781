//! Each account's share of the clients' buffers.

use super::Rig;
use crate::acl::StoreUser;
use crate::clients::ClientId;
use crate::resp::encode_request;
use rayos_base::digest::sha256;
use std::sync::Arc;

const CAPACITY: usize = 1 << 20;
/// Three quarters of what is not reserved.
const SHARE: usize = CAPACITY / 8 * 7 / 4 * 3;
/// Far more than the size that is never refused.
const LARGE: usize = 30_000;

/// A store in which `r` and `s` are readers, and the other users have their name as a prefix.
fn store() -> (Rig, ClientId) {
    let mut rig = Rig::new();
    rig.clients.buffers.capacity_bytes = CAPACITY;
    rig.password = rayos_base::token::Token::parse("correct-horse").ok();
    let users = ["a", "b", "c", "e", "r", "s"].map(|name| {
        let can_write = name < "r";
        let user = StoreUser {
            name: name.into(),
            password_sha256: sha256(&[b"pw"]),
            can_write,
            account: name.into(),
            prefixes: can_write.then(|| vec![name.into()]),
        };
        (name.to_string(), Arc::new(user))
    });
    rig.clients.users = Arc::new(users.into());
    let admin = rig.connect();
    assert_eq!(rig.ask(admin, "AUTH correct-horse"), "+OK");
    rig.ask(admin, &format!("SETRANGE a {} x", LARGE - 1));
    (rig, admin)
}

fn log_in(rig: &mut Rig, name: &str) -> Option<ClientId> {
    let client = rig.connect();
    let reply = rig.ask(client, &format!("AUTH {name} pw"));
    if reply == "+OK" {
        return Some(client);
    }
    assert!(reply.starts_with("-ERR max number of clients"), "{reply}");
    rig.disconnect(client);
    None
}

/// Opens up to `count` connections, and then sends `input` on each without reading the replies.
fn flood(rig: &mut Rig, name: &str, count: usize, input: &[u8]) {
    let clients: Vec<_> = (0..count).map_while(|_| log_in(rig, name)).collect();
    for client in clients {
        let mut rest = input;
        loop {
            let session = rig.sessions.get_mut(&client).unwrap();
            let taken = session.step(rest, node!(rig), &mut rig.clients);
            rest = &rest[taken..];
            if !rig.serve(client) && taken == 0 {
                break;
            }
        }
        close_dropped(rig);
    }
}

fn close_dropped(rig: &mut Rig) {
    let dropped = rig.sessions.extract_if(.., |_, it| it.is_closing());
    dropped.for_each(|(_, session)| session.close(&mut rig.clients));
}

/// Checks that long commands, replies to reads and to writes, subscriptions and messages work.
#[track_caller]
fn assert_works(rig: &mut Rig, client: ClientId, admin: ClientId) {
    let value = "y".repeat(LARGE);
    assert_eq!(rig.call(client, &[b"SET", b"b", value.as_bytes()]), "+OK");
    assert!(rig.ask(client, "GET b").ends_with(&value));
    assert!(rig.ask(client, "GETDEL b").ends_with(&value));
    let channels: String = (0..20).map(|it| format!(" b{it}")).collect();
    let reply = rig.ask(client, &format!("HELLO 3\r\nSUBSCRIBE{channels}"));
    assert!(reply.ends_with(":20"), "{reply}");
    let mut received = rig.call(admin, &[b"PUBLISH", b"b0", value.as_bytes()]);
    received += &rig.ask(client, "UNSUBSCRIBE");
    assert!(received.contains(&value));
}

#[test]
fn an_account_that_takes_all_buffers_it_can_leaves_room_for_another_and_the_admin() {
    let set = encode_request(&[b"SET", b"a1", &[b'x'; LARGE]]);
    let channels: String = (0..200).map(|it| format!(" a{it}")).collect();
    for (count, input) in [
        (60, set[..LARGE].to_vec()),
        (60, [b"MULTI\r\n".to_vec(), set.repeat(3)].concat()),
        (60, "GET a\r\n".repeat(9).into()),
        (60, "GET a\r\nRESET\r\n".into()),
        (60, "GETEX a\r\n".repeat(9).into()),
        (60, "MULTI\r\nGET a\r\nGET a\r\nEXEC\r\n".into()),
        (
            20,
            format!("MULTI\r\n{}EXEC\r\n", "INFO\r\n".repeat(40)).into(),
        ),
        (60, format!("SUBSCRIBE{channels}\r\n").into()),
        (60, "SUBSCRIBE a\r\n".into()),
        (400, format!("ECHO {}", "x".repeat(4000)).into()),
        (2000, Vec::new()),
    ] {
        let case = String::from_utf8_lossy(&input[..input.len().min(30)]);
        let (mut rig, admin) = store();
        flood(&mut rig, "a", count, &input);
        for _ in 0..3 {
            rig.call(admin, &[b"PUBLISH", b"a", &[b'x'; 7000]]);
            close_dropped(&mut rig);
        }
        rig.wake(admin);
        let used = rig.clients.buffers.used_bytes();
        assert!((SHARE / 3..SHARE + 4096).contains(&used), "{case}: {used}");
        let other = log_in(&mut rig, "b").unwrap();
        assert_works(&mut rig, other, admin);
        assert_works(&mut rig, admin, admin);

        for (_, session) in core::mem::take(&mut rig.sessions) {
            session.close(&mut rig.clients);
        }
        assert_eq!(rig.clients.buffers.used_bytes(), 0, "{case}");
        assert_eq!(rig.clients.buffers.held_bytes(None), 0, "{case}");
    }
}

#[test]
fn a_write_whose_reply_exceeds_the_share_is_executed_and_keeps_its_connection() {
    let (mut rig, _) = store();
    let client = log_in(&mut rig, "a").unwrap();
    flood(&mut rig, "a", 2000, b"");
    let reply = rig.ask(client, "GETDEL a\r\nEXISTS a");
    assert!(
        reply.starts_with("-UNKNOWN") && reply.ends_with(":0"),
        "{reply}"
    );
}

#[test]
fn readers_have_a_share_each_and_any_account_can_send_short_commands() {
    let (mut rig, admin) = store();
    flood(&mut rig, "r", 2000, b"");
    let reader = log_in(&mut rig, "s").unwrap();
    assert!(rig.ask(reader, "GET a").len() > LARGE);
    for name in ["s", "c"] {
        flood(&mut rig, name, 2000, b"");
    }
    let last = log_in(&mut rig, "e").unwrap();
    assert_eq!(rig.ask(last, "INCR e"), ":1");
    assert!(rig.ask(admin, "GET a").len() > LARGE);
}
