//! A client and a server on a link that loses and damages datagrams.

mod attacks;
mod transfers;

use super::*;
use crate::quic::QuicPath;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::memory::MemoryStreams;
use rayos_socket::stream::{Alpn, TlsMode};
use rayos_socket::stream::{StreamState, Streams};
use rayos_tls::{Authority, Config, Provider, TrustedRoots};
use std::vec::Vec;

const CLIENT: usize = 0;
const SERVER: usize = 1;
const SERVICE: u16 = 80;
const GET: &[u8] = b"GET / HTTP/1.1\r\nhost: node\r\n\r\n";

const fn at(host: u8, port: u16) -> Endpoint {
    Endpoint {
        address: IpAddr::V4(Ipv4Addr::new(10, 0, 0, host)),
        port,
    }
}

struct Rig {
    now: Instant,
    sides: [Http3; 2],
    config: Config,
    prng: Prng,
    /// The client's address as the server sees it.
    client_address: Endpoint,
    /// The fault rate, as one datagram in N. It applies separately to loss, duplication, delay and corruption.
    faults_one_in: u64,
    is_partitioned: bool,
    /// Datagrams in transit, keyed by arrival time, each with its receiving side.
    link: BTreeMap<(Instant, u64), (usize, Endpoint, Vec<u8>)>,
    sent_bytes: [usize; 2],
    count: u64,
}

impl Rig {
    fn new(seed: u64) -> Self {
        let provider = Provider::new([seed as u8; 32]);
        provider.set_time(1_800_000_000);
        // This many names make the certificate exceed the anti-amplification limit.
        let names: Vec<_> = (0..300).map(|it| format!("node{it}.example")).collect();
        let mut sides = [1, 2].map(|secret| Http3::new(Quic::new([secret; 32], 1 << 30)));
        sides[SERVER].listen(443, SERVICE, 4);
        Self {
            now: Instant::ZERO,
            sides,
            config: Config::new(
                &provider,
                core::slice::from_ref(&Authority::new(b"ours").unwrap()),
                &names[..],
                Vec::new(),
                None,
                TrustedRoots::mozilla(),
            )
            .unwrap(),
            prng: Prng::new(seed),
            client_address: at(1, 50_000),
            faults_one_in: u64::MAX,
            is_partitioned: false,
            link: BTreeMap::new(),
            sent_bytes: [0; 2],
            count: 0,
        }
    }

    fn streams(&mut self, side: usize) -> impl Streams {
        Http3Streams::new(&mut self.sides[side], MemoryStreams::default(), 1)
    }

    fn counters(&self, side: usize) -> &crate::quic::Counters {
        &self.sides[side].quic.shared.counters
    }

    fn connect(&mut self, name: &str) -> StreamId {
        let tls_mode = TlsMode::Tls(name.into());
        self.streams(CLIENT)
            .connect_with(at(2, 443), &tls_mode, Alpn::Http3)
            .unwrap()
    }

    /// Opens a request stream, and waits until both sides have established its connection.
    fn open(&mut self) -> StreamId {
        let id = self.connect("node0.example");
        self.until(|rig| rig.streams(CLIENT).state(id) == StreamState::Open && rig.link.is_empty());
        id
    }

    /// Sends a request and returns the server's stream.
    fn send_request(&mut self, id: StreamId, request: &[u8]) -> StreamId {
        assert_eq!(self.streams(CLIENT).write(id, request), request.len());
        let mut accepted = None;
        self.until(|rig| {
            accepted = rig.streams(SERVER).accept(SERVICE);
            accepted.is_some()
        });
        accepted.unwrap()
    }

    fn read(&mut self, side: usize, id: StreamId, into: &mut Vec<u8>) {
        let mut streams = self.streams(side);
        while let count @ 1.. = streams.readable(id).len() {
            into.extend_from_slice(streams.readable(id));
            streams.consume(id, count);
        }
    }

    fn deliver(&mut self, side: usize, client: Endpoint, datagram: &mut [u8]) {
        let (local, remote) = if side == SERVER {
            (at(2, 443), client)
        } else {
            (client, at(2, 443))
        };
        self.sides[side]
            .quic
            .receive(QuicPath { local, remote }, datagram);
    }

    fn carry(&mut self, to: usize, client: Endpoint, mut datagram: Vec<u8>) {
        assert!(datagram.len() <= 1200);
        self.sent_bytes[1 - to] += datagram.len();
        let [is_lost, is_repeated, is_late, is_damaged] =
            [(); 4].map(|()| self.prng.one_in(self.faults_one_in));
        if is_damaged {
            let index = self.prng.below(datagram.len() as u64) as usize;
            datagram[index] ^= 1 << self.prng.below(8);
        }
        let is_gone = is_lost || self.is_partitioned || client != self.client_address;
        for _ in 0..usize::from(!is_gone) + usize::from(is_repeated && !is_gone) {
            let delay = Duration::from_millis(10 + u64::from(is_late) * self.prng.below(30));
            self.count += 1;
            self.link.insert(
                (self.now + delay, self.count),
                (to, client, datagram.clone()),
            );
        }
    }

    /// Sends pending datagrams, advances time to the next event, and delivers the datagrams that are due. Returns
    /// whether there was an event.
    fn tick(&mut self) -> bool {
        for side in [CLIENT, SERVER] {
            let quic = &mut self.sides[side].quic;
            let mut sent = Vec::new();
            while let Some((serial, job)) = quic.take_handshake_job() {
                quic.on_handshake_job_done(serial, Ok(job.run(&self.config)));
            }
            quic.transmit(&mut |path, bytes| sent.push((path.remote, bytes.to_vec())));
            for (remote, bytes) in sent {
                self.carry(
                    1 - side,
                    if side == CLIENT {
                        self.client_address
                    } else {
                        remote
                    },
                    bytes,
                );
            }
        }

        let deadlines = self.sides.iter().filter_map(|it| it.quic.next_deadline());
        let Some(next) = deadlines
            .chain(self.link.keys().next().map(|(at, _)| *at))
            .min()
        else {
            return false;
        };
        self.now = next.max(self.now + Duration::from_micros(10));
        self.sides
            .iter_mut()
            .for_each(|it| it.quic.shared.now = self.now);

        while let Some(first) = self.link.first_entry().filter(|it| it.key().0 <= self.now) {
            let (to, client, mut datagram) = first.remove();
            self.deliver(to, client, &mut datagram);
        }
        self.sides.iter_mut().for_each(Http3::step);
        true
    }

    fn until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) {
        for _ in 0..200_000 {
            if is_done(self) {
                return;
            }
            assert!(self.tick(), "nothing more happens");
        }
        panic!("it does not end");
    }

    /// Asserts that all connections end by themselves and release their memory.
    fn expect_empty(&mut self) {
        assert!((0..200_000).any(|_| !self.tick()), "it does not end");
        for side in &self.sides {
            assert!(
                side.sessions.is_empty()
                    && side.events.is_empty()
                    && side.quic.connections().count() == 0
            );
            side.quic
                .visit_usages(&mut |usage| assert_eq!(usage.used, Some(0)));
        }
    }
}
