//! QUIC and HTTP/3, before and after the handshake.

use super::http2::{Application, SERVER};
use super::tls::config;
use crate::{Harness, accepted, messages, padded};
use rayos_base::time::Duration;
use rayos_http::http3::{Http3, Http3Streams};
use rayos_http::quic::parameters::TransportParameters;
use rayos_http::quic::wire::OutgoingHeader;
use rayos_http::quic::{Quic, QuicPath};
use rayos_socket::stream::Streams;
use rayos_socket::stream::memory::MemoryStreams;
use rayos_socket::stream::{Alpn, TlsMode};
use rayos_tls::quic::{EncryptionLevel, KeyPair};

pub const HARNESSES: &[(&str, Harness)] = &[
    ("datagram", |it| {
        accepted(Peer::server().exchange(vec![it.into(), padded::<1200>(it).into()]))
    }),
    ("initial", initial),
    ("parameters", |it| {
        accepted(TransportParameters::parse(it, true))
    }),
    ("server", |it| established(it, true)),
    ("client", |it| established(it, false)),
];

struct Peer {
    http3: Http3,
    application: Application,
}

impl Peer {
    fn new(secret: u8) -> Self {
        Self {
            http3: Http3::new(Quic::new([secret; 32], 64 << 20)),
            application: Application::default(),
        }
    }

    fn server() -> Self {
        let mut server = Self::new(1);
        server.http3.listen(SERVER.port, SERVER.port, 8);
        server
    }

    /// Delivers `datagrams` to this endpoint, and returns the datagrams that it sends.
    fn exchange(&mut self, datagrams: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        let quic = &mut self.http3.quic;
        let mut sent = Vec::new();
        quic.shared.now = quic.shared.now + Duration::from_millis(20);
        for mut datagram in datagrams {
            quic.receive(
                QuicPath {
                    local: SERVER,
                    remote: SERVER,
                },
                &mut datagram,
            );
        }
        self.http3.step();
        while let Some((serial, job)) = self.http3.quic.take_handshake_job() {
            let computed = config().map(|config| job.run(config));
            self.http3
                .quic
                .on_handshake_job_done(serial, computed.ok_or("no configuration"));
        }
        self.application.step(&mut streams(&mut self.http3));
        self.http3
            .quic
            .transmit(&mut |_, bytes| sent.push(bytes.to_vec()));
        sent
    }
}

fn streams(http3: &mut Http3) -> impl Streams {
    Http3Streams::new(http3, MemoryStreams::default(), 1)
}

/// Sends each message to a server as the frames of an Initial packet, whose keys anybody can derive.
fn initial(input: &[u8]) -> Option<()> {
    let mut server = Peer::server();
    let destination = &[1; 8];
    let keys = KeyPair::initial(destination, true).local;
    for (number, frames) in (0..16).zip(messages(input)) {
        let header = OutgoingHeader {
            level: EncryptionLevel::Initial,
            destination,
            source: &[],
            token: &[],
            key_phase: false,
            number,
        };
        let mut packet = Vec::new();
        header.seal(&padded::<1200>(frames), &keys, &mut packet);
        server.exchange(vec![packet]);
    }
    let connection = server.http3.quic.connections().next()?;
    connection.close_reason().is_none().then_some(())
}

/// Completes a handshake, then sends each message as the frames of a 1-RTT packet.
fn established(input: &[u8], is_server: bool) -> Option<()> {
    let mut client = Peer::new(2);
    let mut server = Peer::server();
    let mut flight = Vec::new();
    let id =
        streams(&mut client.http3).connect_with(SERVER, &TlsMode::Tls("node".into()), Alpn::Http3);
    for _ in 0..5 {
        flight = server.exchange(client.exchange(flight));
    }
    client.application.request(id.ok()?);
    client.exchange(flight);
    let (mut victim, mut attacker) = if is_server {
        (server, client)
    } else {
        (client, server)
    };
    for frames in messages(input).take(64) {
        victim.exchange(vec![attacker.http3.quic.forge_packet(frames)?]);
    }
    // Run long enough for retransmissions to occur.
    for _ in 0..10 {
        victim.exchange(Vec::new());
    }
    victim.application.has_received.then_some(())
}
