//! Tests with both sides of a connection in memory.

use crate::*;
use rayos_base::offload::Offload;
use rustls::client::UnbufferedClientConnection;
use rustls::crypto::CipherSuiteCommon;
use rustls::{CipherSuite, ClientConfig, SupportedCipherSuite, Tls13CipherSuite};
use std::sync::{Arc, LazyLock};

pub const NOW: u64 = 1_800_000_000;
pub const DAY: u64 = 86_400;

pub static OURS: LazyLock<Authority> = LazyLock::new(|| Authority::new(b"ours").unwrap());
static THEIRS: LazyLock<Authority> = LazyLock::new(|| Authority::new(b"theirs").unwrap());

/// Creates the configuration of a node that trusts both test authorities.
pub fn node_config(authority: &Authority, seed: u8, now: u64) -> Config {
    let provider = Provider::new([seed; 32]);
    provider.set_time(now);
    let names = ["node1".into(), "10.0.0.1".into()];
    let roots = TrustedRoots::mozilla().with_pem((OURS.root_pem() + &THEIRS.root_pem()).as_bytes());
    Config::new(
        &provider,
        core::slice::from_ref(authority),
        &names,
        Vec::new(),
        None,
        roots.unwrap(),
    )
    .unwrap()
}

fn client(name: &str) -> Role {
    Role::Client(name.into(), Alpn::Http1)
}

/// Sends one word each way; `wire` may modify each flight. Returns whether the session was resumed.
fn exchange(sides: [(&Config, Role); 2], wire: impl FnMut(&mut Vec<u8>)) -> Result<bool, TlsError> {
    let peer = "10.0.0.1:443".parse().unwrap();
    let sides = sides.map(|(config, role)| config.new_connection(&role, peer).unwrap());
    exchange_between(sides, wire)
}

fn exchange_between(
    sides: [Connection; 2],
    mut wire: impl FnMut(&mut Vec<u8>),
) -> Result<bool, TlsError> {
    let mut sides = sides.map(|it| (it, TlsBuffers::default(), false));
    let mut flight = Vec::new();
    for round in 0..7 {
        let (connection, buffers, has_sent) = &mut sides[round % 2];
        buffers.incoming.append(&mut flight);
        connection.receive(buffers)?;
        if !connection.is_handshaking() && !std::mem::replace(has_sent, true) {
            connection.send(b"word", buffers)?;
            connection.send_close_notify(buffers)?;
        }
        flight.append(&mut buffers.outgoing);
        wire(&mut flight);
    }
    for (_, buffers, _) in &sides {
        if !buffers.is_ended {
            return Err(TlsError::Protocol);
        }
        assert_eq!(buffers.plain, b"word");
    }
    Ok(sides[1].0.is_resumed())
}

fn connect(from: &Config, name: &str, server: &Config) -> Result<bool, TlsError> {
    exchange(
        [(from, client(name)), (server, Role::Server(Alpn::Http))],
        |_| {},
    )
}

#[test]
fn the_same_secret_gives_the_same_root() {
    assert_eq!(Authority::new(b"ours").unwrap().root_pem(), OURS.root_pem());
    assert_ne!(OURS.name(), THEIRS.name());
}

#[test]
fn a_session_is_resumed_until_the_server_has_new_keys() {
    let one = node_config(&OURS, 1, NOW);
    let other = node_config(&OURS, 2, NOW);
    assert_eq!(connect(&one, "node1", &other), Ok(false));
    assert_eq!(connect(&one, "node1", &other), Ok(true));
    assert_eq!(
        connect(&one, "node1", &node_config(&OURS, 3, NOW)),
        Ok(false)
    );
}

#[test]
fn a_server_needs_the_right_name_time_and_authority() {
    let untrusted = Authority::new(b"stranger").unwrap();
    for (name, authority, issued, expected) in [
        ("10.0.0.1", &*OURS, NOW, Ok(false)),
        ("web.mesh", &THEIRS, NOW, Ok(false)),
        ("a.web.mesh", &OURS, NOW, Err(TlsError::WrongName)),
        ("10.0.0.2", &OURS, NOW, Err(TlsError::WrongName)),
        ("node1", &OURS, NOW - 8 * DAY, Err(TlsError::Expired)),
        ("node1", &OURS, NOW + 2 * DAY, Err(TlsError::NotYetValid)),
        ("node1", &untrusted, NOW, Err(TlsError::UnknownAuthority)),
    ] {
        let server = node_config(authority, 2, issued);
        assert_eq!(
            connect(&node_config(&OURS, 1, NOW), name, &server),
            expected,
            "{name}"
        );
    }
}

#[test]
fn only_nodes_of_one_authority_accept_each_other() {
    let one = node_config(&OURS, 1, NOW);
    let server = node_config(&OURS, 2, NOW);
    let connect_node = |from, role| exchange([(from, role), (&server, Role::NodeServer)], |_| {});
    assert_eq!(connect_node(&one, Role::NodeClient), Ok(false));
    let foreign = node_config(&THEIRS, 3, NOW);
    let old = node_config(&OURS, 4, NOW - DAY);
    assert_eq!(
        connect_node(&foreign, Role::NodeClient),
        Err(TlsError::UnknownAuthority)
    );
    // The client has a ticket from the public port, but no certificate.
    assert_eq!(connect(&one, "node1", &server), Ok(false));
    assert_eq!(
        connect_node(&one, client("node1")),
        Err(TlsError::NoPeerCertificate)
    );
    assert_eq!(connect_node(&old, Role::NodeClient), Ok(false));
}

#[test]
fn a_user_needs_the_key_of_the_certificate_and_is_no_node() {
    let provider = Provider::new([1; 32]);
    provider.set_time(NOW);
    let names = ["localhost".into()];
    let authorities = core::slice::from_ref(&*OURS);
    let roots = TrustedRoots::mozilla();
    let node = Config::new(&provider, authorities, &names, Vec::new(), None, roots).unwrap();
    let connect_as = |certificate: &Certificate, role: Role| {
        let server = node.new_connection(&role, "10.0.0.1:443".parse().unwrap())?;
        exchange_between([node.client_with(certificate)?, server], |_| {})
    };
    let issued = UserCertificate::generate("alice", &provider).unwrap();
    let pem = issued.pem + &issued.key_pem;
    let mut alice = Certificate::from_pem(pem.as_bytes(), &provider).unwrap();
    assert_eq!(connect_as(&alice, Role::UserServer), Ok(false));
    assert_eq!(
        connect_as(&alice, Role::NodeServer),
        Err(TlsError::UnknownAuthority)
    );

    Arc::make_mut(&mut alice.chain).key = node.identity.chain.key.clone();
    assert!(connect_as(&alice, Role::UserServer).is_err());
    let anonymous = [(&node, client("localhost")), (&node, Role::UserServer)];
    assert_eq!(
        exchange(anonymous, |_| {}),
        Err(TlsError::NoPeerCertificate)
    );
}

#[test]
fn the_same_seed_gives_the_same_bytes() {
    let bytes = |seed| {
        let own = node_config(&OURS, seed, NOW);
        let mut all = Vec::new();
        let sides = [(&own, Role::NodeClient), (&own, Role::NodeServer)];
        exchange(sides, |flight| all.extend_from_slice(flight)).unwrap();
        all
    };
    assert_eq!(bytes(1), bytes(1));
    assert_ne!(bytes(1), bytes(2));
}

#[test]
fn a_changed_byte_never_panics_and_never_changes_the_data() {
    let step = if std::env::var_os("RAYOS_LONG").is_some() {
        1
    } else {
        23
    };
    let offsets = (0..1100).step_by(step);
    let unnoticed = offsets.clone().filter(|offset: &usize| {
        let own = node_config(&OURS, 1, NOW);
        let mut passed = 0;
        let sides = [(&own, client("node1")), (&own, Role::Server(Alpn::Http))];
        let wire = |flight: &mut Vec<u8>| {
            if let Some(byte) = flight.get_mut(offset.wrapping_sub(passed)) {
                *byte ^= 1 << (offset % 8);
            }
            passed += flight.len();
        };
        exchange(sides, wire).is_ok()
    });
    // Corruption goes unnoticed only in the version field of a record header, which TLS ignores.
    assert!(unnoticed.count() <= offsets.count() / 20);
}

#[test]
fn preferring_aes_gcm_puts_chacha20_last() {
    let mut provider = Provider::new([1; 32]);
    provider.prefer_aes_gcm();
    let suites = provider.crypto.cipher_suites.iter();
    assert!(
        suites
            .map(|it| u16::from(it.suite()))
            .eq([0x1301, 0x1302, 0x1303])
    );
}

#[test]
fn weak_key_shares_are_refused() {
    for group in &Provider::new([1; 32]).crypto.kx_groups {
        for share in [&[][..], &[0], &[0; 32], &[2; 33], &[4; 65]] {
            assert!(group.start_and_complete(share).is_err());
        }
    }
}

fn tls12_client(own: &Config, suite: CipherSuite) -> Connection {
    let mut provider = own.provider.with_tls12();
    let suites = &mut Arc::make_mut(&mut provider.crypto).cipher_suites;
    suites.retain(|it| it.suite() == suite);
    let config = ClientConfig::builder_with_details(provider.crypto, provider.clock)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_webpki_verifier(own.server_verifier.clone())
        .with_no_client_auth();
    let name = "node1".try_into().unwrap();
    UnbufferedClientConnection::new(Arc::new(config), name)
        .unwrap()
        .into()
}

#[test]
fn tls12_is_accepted_from_outside_clients_but_not_between_nodes() {
    let own = node_config(&OURS, 1, NOW);
    let peer = "10.0.0.1:443".parse().unwrap();
    for suite in [
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
    ] {
        for (role, expected) in [
            (Role::Server(Alpn::Http), Ok(false)),
            (Role::NodeServer, Err(TlsError::OldVersion)),
        ] {
            let server = own.new_connection(&role, peer).unwrap();
            let result = exchange_between([tls12_client(&own, suite), server], |_| {});
            assert_eq!(result, expected, "{suite:?}");
        }
    }
}

#[test]
fn a_client_speaks_tls12_with_an_outside_server() {
    let own = node_config(&OURS, 1, NOW);
    let peer = "10.0.0.1:443".parse().unwrap();
    let provider = own.provider.with_tls12();
    let config = rustls::ServerConfig::builder_with_details(provider.crypto, provider.clock)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(own.resolver.clone());
    let server = rustls::server::UnbufferedServerConnection::new(Arc::new(config)).unwrap();
    let client = own.new_connection(&client("node1"), peer).unwrap();
    assert_eq!(exchange_between([client, server.into()], |_| {}), Ok(false));
}

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;

struct Party {
    connection: Connection,
    buffers: TlsBuffers,
}

impl Party {
    /// Returns a client that has yet to deliver its Finished, and its server.
    fn pair(own: &Config) -> [Self; 2] {
        let other = node_config(&OURS, 2, NOW);
        let peer = "10.0.0.1:443".parse().unwrap();
        let sides = [(own, client("node1")), (&other, Role::Server(Alpn::Http))];
        let [mut client, mut server] = sides.map(|(config, role)| Self {
            connection: config.new_connection(&role, peer).unwrap(),
            buffers: TlsBuffers::default(),
        });
        client.receive(&mut server).unwrap();
        server.receive(&mut client).unwrap();
        client.receive(&mut server).unwrap();
        [client, server]
    }

    fn send(&mut self, bytes: &[u8]) {
        self.connection.send(bytes, &mut self.buffers).unwrap();
    }

    fn receive(&mut self, from: &mut Self) -> Result<(), TlsError> {
        self.buffers.incoming.append(&mut from.buffers.outgoing);
        self.connection.receive(&mut self.buffers)
    }

    fn receive_batch(&mut self, from: &mut Self) -> Result<(), TlsError> {
        let wire = &mut from.buffers.outgoing;
        let mut records: Vec<Vec<u8>> = Vec::new();
        while let Some(length) = record::first_record(wire).map(<[u8]>::len) {
            records.push(wire.drain(..length).collect());
        }
        let mut batches = RecordBatches::default();
        batches.start_opening(records, &mut self.connection, &Offload::default())?;
        batches.finish_opening(&mut self.connection, &mut self.buffers)
    }
}

/// A node whose records stay with rustls, which requests a key update after every few.
fn rustls_config(suite: SupportedCipherSuite) -> Config {
    let suite = suite.tls13().unwrap();
    let copy = Box::new(Tls13CipherSuite {
        common: CipherSuiteCommon {
            confidentiality_limit: 4,
            ..suite.common
        },
        ..*suite
    });
    let provider =
        Provider::new([1; 32]).for_fuzzing(|_| SupportedCipherSuite::Tls13(Box::leak(copy)));
    provider.set_time(NOW);
    let authorities = core::slice::from_ref(&*OURS);
    let roots = TrustedRoots::mozilla();
    Config::new(
        &provider,
        authorities,
        &["node1".into()],
        Vec::new(),
        None,
        roots,
    )
    .unwrap()
}

#[test]
fn batches_keep_their_order_across_key_updates_with_rustls() {
    let data = b"0123456789".repeat(5000);
    for (suite, is_working) in provider::suites::ALL.into_iter().zip([true, false, true]) {
        let [mut client, mut server] = Party::pair(&rustls_config(suite));
        assert!(!client.connection.supports_batches());
        // The first key updates arrive together with Finished.
        for receive in [Party::receive, Party::receive_batch] {
            data[..1000].chunks(99).for_each(|it| client.send(it));
            receive(&mut server, &mut client).unwrap();
        }
        assert_eq!(server.buffers.plain, data[..2000]);

        let offload = Offload::default();
        offload.run_jobs(true);
        let mut batches = RecordBatches::default();
        server.send(b"head");
        let Party {
            connection,
            buffers,
        } = &mut server;
        batches
            .seal(data.clone(), connection, buffers, &offload)
            .unwrap();
        connection.send(b"tail", buffers).unwrap();
        connection.send_close_notify(buffers).unwrap();
        batches.flush(buffers, |_| panic!("output overtook the batch"));
        assert!(batches.memory_bytes() > 2 * data.len());
        assert_eq!(offload.run_jobs(is_working), 1);
        while batches.unsent_bytes(buffers) > 0 {
            batches.flush(buffers, |bytes| {
                let count = bytes.len().min(7000);
                client.buffers.incoming.extend(&bytes[..count]);
                count
            });
        }
        assert_eq!(batches.memory_bytes(), 0);
        client.receive(&mut server).unwrap();
        assert!(client.buffers.plain == [&b"head"[..], &data, b"tail"].concat());
        assert!(client.buffers.is_ended);
    }
}

#[test]
fn a_key_is_replaced_on_request_and_at_its_confidentiality_limit() {
    let [mut client, mut server] = Party::pair(&rustls_config(provider::suites::ALL[1]));
    (0..5).for_each(|_| client.send(b"a"));
    server.receive(&mut client).unwrap();
    client.receive(&mut server).unwrap();
    server
        .connection
        .record_layer()
        .unwrap()
        .confidentiality_limit = 4;
    for expects_update in [true, false, false, true] {
        server.send(b"b");
        let has_update = server.buffers.outgoing.len() > record::sealed_size(1);
        assert_eq!(has_update, expects_update);
        client.receive(&mut server).unwrap();
    }
    assert_eq!(client.buffers.plain, b"bbbb");
}

#[test]
fn only_authentic_data_in_a_valid_place_is_delivered() {
    const PROTOCOL: Result<(), TlsError> = Err(TlsError::Protocol);
    // A content type of 0 is padding, so the last other byte is the type.
    let cases: [(u8, &[u8], usize, _, &str); _] = [
        (0, &[b'b', DATA, 0], 1, Ok(()), "abc"),
        (0, &[DATA], 32, Ok(()), "ac"),
        (0, &[DATA], 33, PROTOCOL, "a"),
        (0, &[0], 1, PROTOCOL, "a"),
        (ALERT, &[1, 0], 1, Ok(()), "a"),
        (ALERT, &[2, 80], 1, Err(TlsError::Alert), "a"),
        // The sender keeps its old key, so its next record is not authentic.
        (HANDSHAKE, &[24, 0, 0, 1, 0], 1, Err(TlsError::Damaged), "a"),
        (HANDSHAKE, &[24, 0, 0, 1, 0, 24], 1, PROTOCOL, "a"),
        (HANDSHAKE, &[24, 0], 1, PROTOCOL, "a"),
        (HANDSHAKE, &[4, 0, 0, 0], 1, PROTOCOL, "a"),
    ];

    let own = node_config(&OURS, 1, NOW);
    for (kind, content, count, expected, plain) in cases {
        for receive in [Party::receive, Party::receive_batch] {
            let [mut client, mut server] = Party::pair(&own);
            server.receive(&mut client).unwrap();

            client.send(b"a");
            for _ in 0..count {
                client
                    .connection
                    .send_record(kind, content, &mut client.buffers)
                    .unwrap();
            }

            let result = receive(&mut server, &mut client).and_then(|()| {
                client.send(b"c");
                receive(&mut server, &mut client)
            });
            assert_eq!(result, expected, "{content:?}");
            assert_eq!(server.buffers.plain, plain.as_bytes(), "{content:?}");
            let is_alerted = client.receive(&mut server).is_err();
            assert_eq!(is_alerted, result.is_err() && kind != ALERT);
        }
    }
}
