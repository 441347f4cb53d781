//! The SSH server at each stage of a connection, and SFTP requests.

use crate::{Harness, accepted, messages};
use rayos_ssh::test_client::Client;
use rayos_ssh::{ChannelStream, Event, sftp};

pub const HARNESSES: &[(&str, Harness)] = &[
    ("bytes", bytes),
    ("kex", |it| packets(it, Client::after_greeting(0))),
    ("userauth", |it| packets(it, Client::after_key_exchange(0))),
    ("channels", |it| packets(it, Client::logged_in(1))),
    ("sftp", |it| accepted(sftp::Request::parse(it)?.1)),
];

fn bytes(input: &[u8]) -> Option<()> {
    let mut client = Client::silent(0);
    messages(input).try_for_each(|it| client.feed(it)).ok()
}

/// Sends each message as the payload of a packet, encrypted if the connection already has keys.
fn packets(input: &[u8], mut client: Client) -> Option<()> {
    for payload in messages(input).take(64) {
        let mut packet = Vec::new();
        client.outbound.seal(payload, &mut packet);
        client.events.clear();
        client.feed(&packet).ok()?;
        let is_login = |event: &Event| matches!(event, Event::LoggedIn(_));
        assert!(
            !client.events.iter().any(is_login),
            "logged in without the key"
        );
        client.server.write(0, ChannelStream::Output, b"output");
        client.server.on_sent(client.server.output().len());
    }
    client.server.exit_channel(0, 0);
    Some(())
}
