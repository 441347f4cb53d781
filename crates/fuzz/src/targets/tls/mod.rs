//! TLS connections over TCP, handshakes over QUIC, certificates and keys.

mod null_cipher;

use crate::{Harness, accepted, messages, padded};
use rayos_http::websocket::encode_base64;
use rayos_tls::acme::{AcmeDnsAccount, AcmeOrder, AcmeResponse, ChallengeType};
use rayos_tls::quic::Handshake;
use rayos_tls::{Alpn, Authority, Certificate, Config, Provider, Role, TlsBuffers, TrustedRoots};
use std::sync::{LazyLock, OnceLock};

pub const HARNESSES: &[(&str, Harness)] = &[
    ("server", |it| endpoint(it, &Role::Server(Alpn::Http))),
    ("quic-server", |it| quic(it, None)),
    ("quic-client", |it| quic(it, Some("node".into()))),
    ("pem", pem),
    ("der", der),
    ("client", |it| {
        endpoint(it, &Role::Client("node".into(), Alpn::Http))
    }),
    ("session", session),
    ("acme", |it| acme(it, ChallengeType::Http01)),
    ("acme-dns01", |it| acme(it, ChallengeType::Dns01)),
    ("acme-dns-account", |it| {
        accepted(AcmeDnsAccount::parse(str::from_utf8(it).ok()?))
    }),
];

const PEER: ([u8; 4], u16) = ([10, 0, 0, 2], 443);

// A provider is never freed, so all inputs share one.
static PROVIDER: LazyLock<Provider> = LazyLock::new(|| Provider::new([1; 32]));

pub fn config() -> Option<&'static Config> {
    static CONFIG: OnceLock<Option<Config>> = OnceLock::new();
    CONFIG.get_or_init(|| new_config(&PROVIDER)).as_ref()
}

fn new_config(provider: &Provider) -> Option<Config> {
    static AUTHORITY: LazyLock<Option<Authority>> = LazyLock::new(|| Authority::new(b"fuzz").ok());
    provider.set_time(1_800_000_000);
    Config::new(
        provider,
        core::slice::from_ref(AUTHORITY.as_ref()?),
        &["node".into(), "10.0.0.2".into()][..],
        Vec::new(),
        None,
        TrustedRoots::mozilla(),
    )
    .ok()
}

/// Each message is the body of a successful response.
fn acme(input: &[u8], challenge_type: ChallengeType) -> Option<()> {
    let mut order = AcmeOrder::new(
        PROVIDER.clone(),
        [1; 32],
        vec!["node".into()],
        challenge_type,
    );
    for body in messages(input).take(16) {
        let response = AcmeResponse {
            status: 200,
            location: Some("l".into()),
            body: body.into(),
            ..AcmeResponse::default()
        };
        order.on_response(response).ok()?;
    }
    Some(())
}

fn endpoint(input: &[u8], role: &Role) -> Option<()> {
    let mut connection = config()?.new_connection(role, PEER.into()).ok()?;
    let mut buffers = TlsBuffers::default();
    for message in messages(input) {
        buffers.incoming.extend(message);
        rayos_tls::peek_server_name(&buffers.incoming);
        connection.receive(&mut buffers).ok()?;
    }
    accepted(buffers.outgoing)
}

/// Runs a session in which a client and a server take turns. Bits 0 and 1 of the first byte select the cipher suite (3
/// is the null cipher). Bit 2 enables client certificates, and bit 3 enables resumption.
fn session(mut input: &[u8]) -> Option<()> {
    thread_local!(static OWN: Provider = Provider::new([0; 32]));
    let mode = usize::from(*input.split_off_first()?);
    let choose = |all: &[_]| {
        all.get(mode & 3)
            .copied()
            .unwrap_or_else(|| null_cipher::null_suite(all[0]))
    };
    let config = new_config(&OWN.with(|it| it.for_fuzzing(choose)))?;
    let roles = match mode & 4 {
        0 => [
            Role::Client("node".into(), Alpn::Http),
            Role::Server(Alpn::Http),
        ],
        _ => [Role::NodeClient, Role::NodeServer],
    };
    if mode & 8 != 0 {
        assert!(talk(&config, &roles, &[], true).is_some());
    }
    talk(&config, &roles, input, mode & 3 != 3)
}

/// Lets the client and the server take turns while the input tampers with what they send.
///
/// Each message describes one turn: an action, a 16-bit offset into the data sent, and some bytes. Five undisturbed
/// turns follow. Returns `Some` if the handshake completes and all application data arrives.
fn talk(config: &Config, roles: &[Role; 2], input: &[u8], is_encrypted: bool) -> Option<()> {
    let begin = |side: usize| config.new_connection(&roles[side], PEER.into()).ok();
    let mut connections = [begin(0)?, begin(1)?];
    let (mut buffers, mut sent) = <([TlsBuffers; 2], [Vec<u8>; 2])>::default();

    for (turn, message) in messages(input).take(64).chain([&[][..]; 5]).enumerate() {
        let side = turn % 2;
        let peer = 1 - turn % 2;
        let connection = &mut connections[side];
        let own = &mut buffers[side];

        let result = connection.receive(own);
        assert!(
            !is_encrypted || sent[peer].starts_with(&own.plain),
            "forged data"
        );
        result.ok()?;

        let [action, high, low] = padded(message);
        let bytes = message.get(3..).unwrap_or_default();
        let at = own
            .outgoing
            .len()
            .min(u16::from_be_bytes([high, low]).into());
        let mut held = Vec::new();
        match action {
            1 => {
                connection.send(bytes, own).ok()?;
                sent[side].extend(bytes);
            }
            2 => connection.send_close_notify(own).ok()?,
            3 => own.outgoing[at..]
                .iter_mut()
                .zip(bytes)
                .for_each(|(it, mask)| *it ^= mask),
            4 => drop(own.outgoing.splice(at..at, bytes.iter().copied())),
            5 => drop(own.outgoing.splice(at.., bytes.iter().copied())),
            6 => held = own.outgoing.split_off(at),
            // An authentic alert or handshake record. The action is its content type.
            21 | 22 => connection.send_record(action, bytes, own).ok()?,
            _ => {}
        }

        let flight = std::mem::replace(&mut own.outgoing, held);
        buffers[peer].incoming.extend(flight);
    }

    let is_done =
        |side: usize| !connections[side].is_handshaking() && buffers[side].plain == sent[1 - side];
    (is_done(0) && is_done(1)).then_some(())
}

/// Each message is a TLS handshake message without its length. Encryption is left to QUIC, so the fuzzer can reach
/// every handshake message.
fn quic(input: &[u8], server_name: Option<Box<str>>) -> Option<()> {
    let mut handshake = Handshake::new(server_name, Vec::new());
    let mut keys = None;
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
    accepted(TrustedRoots::mozilla().with_pem(input));
    accepted(Certificate::from_pem(input, &PROVIDER))
}

/// The messages are a certificate and its private key.
fn der(input: &[u8]) -> Option<()> {
    let sections = ["CERTIFICATE", "PRIVATE KEY"].iter().zip(messages(input));
    let sections = sections.map(|(label, der)| {
        format!(
            "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
            encode_base64(der)
        )
    });
    pem(sections.collect::<String>().as_bytes())
}
