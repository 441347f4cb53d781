//! TLS handshakes over TCP and over QUIC, certificates and keys.

use crate::{Harness, accepted, messages};
use rayos_kernel::net::http::websocket::base64;
use rayos_tls::quic::Handshake;
use rayos_tls::{Alpn, Authority, Buffers, Certificate, Config, Provider, Role, Roots};
use std::sync::{LazyLock, OnceLock};

pub const HARNESSES: &[(&str, Harness)] = &[
    ("server", server),
    ("quic-server", |it| quic(it, None)),
    ("quic-client", |it| quic(it, Some("node".into()))),
    ("pem", pem),
    ("der", der),
];

// A provider is never freed, so all inputs share one.
static PROVIDER: LazyLock<Provider> = LazyLock::new(|| Provider::new([1; 32]));

pub fn config() -> Option<&'static Config> {
    static CONFIG: OnceLock<Option<Config>> = OnceLock::new();
    let config = CONFIG.get_or_init(|| {
        PROVIDER.set_time(1_800_000_000);
        let own = (&Authority::new(b"fuzz").ok()?, &["node".into()][..]);
        Config::new(&PROVIDER, own, (Vec::new(), None), Roots::public()).ok()
    });
    config.as_ref()
}

fn server(input: &[u8]) -> Option<()> {
    let mut connection = config()?
        .begin(&Role::Server(Alpn::Http), ([10, 0, 0, 2], 443).into())
        .ok()?;
    let mut buffers = Buffers::default();
    for message in messages(input) {
        buffers.incoming.extend(message);
        connection.receive(&mut buffers).ok()?;
    }
    accepted(buffers.outgoing)
}

/// A message is a handshake message without its length. QUIC does the encryption, so all of them can be reached.
fn quic(input: &[u8], server_name: Option<Box<str>>) -> Option<()> {
    let (mut handshake, mut keys) = (Handshake::new(server_name, Vec::new()), None);
    let mut advance = |bytes: &[u8]| handshake.advance(config()?, bytes).ok();
    advance(&[])?;
    for message in messages(input) {
        let (kind, body) = message.split_at_checked(1)?;
        let length = (body.len() as u32).to_be_bytes();
        keys = keys.or(advance(&[kind, &length[1..], body].concat())?.handshake_keys);
    }
    accepted(keys)
}

fn pem(input: &[u8]) -> Option<()> {
    accepted(Roots::public().with_pem(input));
    accepted(Certificate::from_pem(input, &PROVIDER))
}

/// The messages are a certificate and its private key.
fn der(input: &[u8]) -> Option<()> {
    let sections = ["CERTIFICATE", "PRIVATE KEY"].iter().zip(messages(input));
    let sections = sections.map(|(label, der)| {
        format!(
            "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
            base64(der)
        )
    });
    pem(sections.collect::<String>().as_bytes())
}
