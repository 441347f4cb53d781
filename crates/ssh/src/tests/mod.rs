//! Tests with clients that violate the protocol.

mod fuzz;

use crate::test_client::{Client, STRICT_KEX, USER_SEED, data, key_share, open, request};
use crate::wire::{Writer, number};
use crate::{CHANNELS_MAX, ChannelStream, Event, Fingerprint, HostKey, SshError, WINDOW_BYTES};

#[test]
fn only_a_signature_of_an_authorised_key_for_this_session_logs_in() {
    let mut client = Client::after_key_exchange(0);
    let replayed = Client::after_key_exchange(1).login_request(&USER_SEED, &USER_SEED);
    for message in [
        client.login_request(&[9; 32], &[9; 32]),
        client.login_request(&USER_SEED, &[9; 32]),
        replayed,
    ] {
        client.send(message).unwrap();
        client.expect(number::USERAUTH_FAILURE);
        assert!(matches!(client.events.pop(), Some(Event::Refused(_))));
    }
    client
        .send(client.login_request(&USER_SEED, &USER_SEED))
        .unwrap();
    assert_eq!(
        client.events,
        [Event::LoggedIn(HostKey::new(&USER_SEED).fingerprint())]
    );
}

#[test]
fn an_unauthenticated_client_gets_no_channel_no_rekey_and_few_attempts() {
    for stage in [Client::after_greeting, Client::after_key_exchange] {
        assert_eq!(stage(0).send(open("session", 1)), Err(SshError::Unexpected));
        assert_eq!(stage(0).send(data(9000)), Err(SshError::TooLong));
        let mut client = stage(0);
        let ended = (0..100).try_for_each(|_| client.send(Writer::new(number::IGNORE)));
        assert_eq!(ended, Err(SshError::TooManyAttempts));
    }
    assert_eq!(
        Client::after_key_exchange(0).exchange_keys(),
        Err(SshError::Unexpected)
    );
    let mut client = Client::after_key_exchange(0);
    let attempts = (0..).take_while(|_| {
        client
            .send(client.login_request(&[9; 32], &[9; 32]))
            .is_ok()
    });
    assert_eq!(attempts.count(), 20);
}

#[test]
fn a_strict_exchange_tolerates_no_other_packet() {
    for (methods, expected) in [
        (STRICT_KEX, Err(SshError::Unexpected)),
        ("curve25519-sha256", Ok(())),
    ] {
        for at in 0..3 {
            let mut client = Client::after_greeting(0);
            let mut messages = vec![
                client.kexinit_message(methods),
                key_share(),
                Writer::new(number::NEWKEYS),
            ];
            messages.insert(at, Writer::new(number::IGNORE));
            assert_eq!(
                messages.into_iter().try_for_each(|it| client.send(it)),
                expected
            );
        }
    }
}

#[test]
fn weak_shares_and_unknown_methods_are_refused() {
    for (methods, bytes) in [
        (STRICT_KEX, 32),
        (STRICT_KEX, 31),
        (STRICT_KEX, 33),
        ("mlkem768x25519-sha256", 1216),
    ] {
        let mut client = Client::after_greeting(0);
        client.send(client.kexinit_message(methods)).unwrap();
        let sent = client.send(Writer::new(number::KEX_SHARE).string(vec![0; bytes]));
        assert_eq!(sent, Err(SshError::BadShare));
    }
    let mut client = Client::after_greeting(0);
    let sent = client.send(client.kexinit_message("diffie-hellman-group1-sha1"));
    assert_eq!(sent, Err(SshError::NoAlgorithm("key exchange method")));
}

#[test]
fn a_modified_or_replayed_packet_is_rejected() {
    for cipher in 0..2 {
        for at in 0..36 {
            let mut client = Client::with_shell(cipher, 0);
            let mut packet = client.seal(&data(1));
            packet[at] ^= 0x10;
            // A corrupted length makes the server wait for more bytes.
            packet.resize(5000, 0);
            assert!(
                client.feed(&packet).is_err() && client.events.is_empty(),
                "{at}"
            );
        }
        let mut client = Client::with_shell(cipher, 0);
        let packet = client.seal(&data(1));
        assert!(client.feed(&packet.repeat(2)).is_err());
        assert_eq!(client.events.len(), 1);
    }
}

#[test]
fn windows_bound_both_directions() {
    let mut client = Client::with_shell(0, 5);
    assert_eq!(
        client.server.write(0, ChannelStream::Output, b"too much"),
        5
    );
    assert_eq!(client.server.write(0, ChannelStream::Errors, b"more"), 0);
    (0..4).for_each(|_| client.send(data(WINDOW_BYTES / 4)).unwrap());
    client.server.on_consumed(0, WINDOW_BYTES / 4);
    client.send(data(WINDOW_BYTES / 4)).unwrap();
    assert_eq!(client.send(data(1)), Err(SshError::WindowExceeded));
}

#[test]
fn a_client_that_does_not_read_is_not_read() {
    let mut client = Client::with_shell(0, u32::MAX);
    assert!(
        client
            .server
            .write(0, ChannelStream::Output, &vec![0; 1 << 20])
            <= 32 * 1024
    );
    (0..2000).for_each(|_| client.send(request("env")).unwrap());
    assert!(client.server.output().len() < 65 * 1024);
}

#[test]
fn channels_are_few_and_only_for_sessions() {
    let mut client = Client::logged_in(0);
    client.send(open("direct-tcpip", 1)).unwrap();
    client.expect(number::CHANNEL_OPEN_FAILURE);
    let mut reply = || {
        client
            .send(open("session", 1))
            .map(|()| client.receive().unwrap()[0])
    };
    let opened = (0..).take_while(|_| reply() == Ok(number::CHANNEL_OPEN_CONFIRMATION));
    assert_eq!(opened.count(), CHANNELS_MAX);
}

#[test]
fn the_server_initiates_a_rekey_and_holds_replies_meanwhile() {
    for cipher in 0..2 {
        let mut client = Client::with_shell(cipher, 100);
        client.server.rekey_bytes = 2000;
        client.send(data(2000)).unwrap();
        client.send(request("env")).unwrap();
        assert_eq!(client.server.write(0, ChannelStream::Output, b"wait"), 0);
        client.exchange_keys().unwrap();
        assert_eq!(client.events.pop(), Some(Event::Rekeyed));
        client.expect(number::CHANNEL_FAILURE);
        assert_eq!(client.server.write(0, ChannelStream::Output, b"now"), 3);
        assert!(client.expect(number::CHANNEL_DATA).ends_with(b"now"));
        let ended = (0..1000).try_for_each(|_| client.send(request("env")));
        assert_eq!(ended, Err(SshError::StaleKeys));
    }
}

#[test]
fn fingerprints_are_those_of_ssh_keygen() {
    let shown = "SHA256:nSvhA8Wslkx/qD/7+tayhERc+UmQ0YsBqnKgNSxsdNg";
    for word in [
        shown,
        "AAAAC3NzaC1lZDI1NTE5AAAAIM5xqtEIz43N32X/BF/CzGD+QbotLAtfuV8stLSNx4Go",
    ] {
        assert_eq!(Fingerprint::parse(word).unwrap().to_string(), shown);
        assert!(Fingerprint::parse(&word[..word.len() - 4]).is_err());
    }
    let short = "AAAAB3NzaC1yc2EAAAADAQABAAAAgQDZfhcRTAzIyL60S2H5n3pdI66XP/vdNjne9Bq5s4mZIntnRxgihVFoYLw7DrqB5Qyr5QIy7DVt7urTIK3I3q3V7G+kMXkHfhYxxRxT3NBwg+LYlv+CADhoiDozrveFrfrgcincGG7e80xX+Lmac9XWXwC4J5PzykG8Wa7N7jqIiw==";
    assert!(
        Fingerprint::parse(short)
            .unwrap_err()
            .starts_with("unsupported")
    );
}
