//! Fairness among many peers when slots or memory run short.

use super::simulation::{PORT, address};
use crate::connection::Connection;
use crate::header::{Header, Timestamps, flags};
use crate::limits::{TCP_CHUNK_BYTES, TCP_HALF_OPEN_MAX};
use crate::segment::{OutgoingSegment, Route, SegmentSink, SendError};
use crate::sequence::Sequence;
use crate::{ConnectionFilter, ConnectionId, ListenerId, Tcp, TcpEvent, TcpState};
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::limits::TCP_CONNECTIONS_MAX;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use std::collections::BTreeMap;
use std::vec::Vec;

const TIMEOUT: Duration = Duration::from_secs(30);
const MILLISECOND: Duration = Duration::from_millis(1);

/// The last segment sent to each peer.
#[derive(Default)]
struct Peers(BTreeMap<Endpoint, Header>);

impl SegmentSink for Peers {
    fn route(&mut self, _: Tenant, _: Option<IpAddr>, _: IpAddr) -> Option<Route> {
        Some(Route {
            source: address(1),
            mtu: 1500,
            payload_bytes_max: 1460,
        })
    }

    fn send(&mut self, departure: &OutgoingSegment<'_>) -> Result<usize, SendError> {
        let header = Header::parse(departure.header).unwrap();
        self.0.insert(departure.flow.remote, header);
        Ok(0)
    }
}

struct Server {
    tcp: Tcp,
    now: Instant,
    peers: Peers,
    listener: ListenerId,
}

impl Server {
    fn with_slots(connections: usize) -> Self {
        let mut tcp = Tcp::new([7; 16], connections * 2048);
        let listener = tcp.listen_deferred(Tenant::KERNEL, None, PORT, TIMEOUT);
        Self {
            tcp,
            now: Instant::from_nanos(1 << 40),
            peers: Peers::default(),
            listener: listener.unwrap(),
        }
    }

    fn send(&mut self, remote: Endpoint, header: &Header, payload: &[u8]) {
        self.tcp.inject(self.now, PORT, remote, header, payload);
        self.wait(MILLISECOND);
    }

    fn wait(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            self.tcp.transmit(self.now, &mut self.peers);
            self.tcp.assert_consistent();
            match self.tcp.next_deadline() {
                Some(next) if next < end => self.now = self.now.max(next),
                _ => break,
            }
        }
        self.now = end;
    }

    /// Sends a peer's SYN and returns the reply, if any.
    fn send_syn(&mut self, remote: Endpoint, syn: &Header) -> Option<Header> {
        self.peers.0.remove(&remote);
        self.send(remote, syn, &[]);
        self.peers.0.get(&remote).copied()
    }

    /// Acknowledges the last segment sent to the peer.
    fn send_ack(&mut self, remote: Endpoint, payload: &[u8]) {
        let header = timestamped_ack(&self.peers.0[&remote], 1);
        self.send(remote, &header, payload);
    }

    /// Connects with a zero window, like a peer that never reads. Returns whether it succeeded.
    fn open(&mut self, remote: Endpoint) -> bool {
        if self.send_syn(remote, &syn(5)).is_none() {
            return false;
        }
        let before = self.tcp.view().counters.connections_accepted;
        self.send_ack(remote, &[]);
        self.tcp.view().counters.connections_accepted > before
    }

    fn accept(&mut self) -> Option<ConnectionId> {
        self.tcp.accept(self.listener)
    }

    fn is_open(&self, remote: Endpoint) -> bool {
        self.tcp
            .connections()
            .any(|(_, view)| view.remote == remote)
    }

    fn was_reset(&self, remote: Endpoint) -> bool {
        self.peers.0[&remote].has(flags::RST)
    }

    fn used(&self) -> [u64; 3] {
        let view = self.tcp.view();
        [view.connections, view.orphans, view.chunks].map(|usage| usage.used.unwrap())
    }
}

pub(super) fn syn(sequence: u32) -> Header {
    Header {
        sequence: Sequence::new(sequence),
        flags: flags::SYN,
        mss: Some(1460),
        window_shift: Some(7),
        is_sack_permitted: true,
        timestamps: Some(Timestamps { value: 9, echo: 0 }),
        ..Header::default()
    }
}

/// Acknowledges `length` sequence numbers of a segment, with a zero window.
fn ack(theirs: &Header, length: usize) -> Header {
    Header {
        sequence: theirs.acknowledgement,
        acknowledgement: theirs.sequence + length,
        flags: flags::ACK,
        ..Header::default()
    }
}

fn timestamped_ack(theirs: &Header, ticks: u32) -> Header {
    Header {
        timestamps: theirs.timestamps.map(|it| Timestamps {
            value: it.echo + ticks,
            echo: it.value,
        }),
        ..ack(theirs, theirs.sequence_length(0))
    }
}

/// Returns the endpoint for port `1000 + port` on test host number `host`.
pub(super) fn peer(host: u32, port: u16) -> Endpoint {
    Endpoint::new(Ipv4Addr::from_bits(0x0b00_0000 + host).into(), 1000 + port)
}

#[test]
fn ten_thousand_idle_connections_fit_a_gibibyte_and_have_no_buffers() {
    let mut server = Server::with_slots(16 * 1024);
    for index in 0..10_000_u16 {
        let remote = peer(u32::from(index % 7), index);
        server.peers.0.clear();
        deliver(&mut server, remote, &syn(5), &[]);
        let header = ack(&server.peers.0[&remote], 1);
        deliver(&mut server, remote, &header, &[]);
    }
    server.tcp.assert_consistent();
    assert_eq!(server.used(), [10_000, 0, 0]);
    let bytes = size_of::<Connection>();
    std::println!("an idle connection takes {bytes} bytes");
    assert!(bytes <= 1280, "{bytes} bytes are too many");
}

#[test]
fn each_connection_of_the_largest_table_receives_its_own_data() {
    let mut server = Server::with_slots(TCP_CONNECTIONS_MAX);
    let connect = |index: u16| {
        let remote = peer(u32::from(index % 7), index);
        server.peers.0.clear();
        deliver(&mut server, remote, &syn(5), &[]);
        let header = timestamped_ack(&server.peers.0[&remote], 1);
        deliver(&mut server, remote, &header, &index.to_le_bytes());
        (index, server.accept().unwrap())
    };
    for (index, id) in Vec::from_iter((1..=TCP_CONNECTIONS_MAX as u16).map(connect)) {
        assert_eq!(server.tcp.readable(id), index.to_le_bytes());
    }
}

/// Delivers a segment without the slow consistency check.
fn deliver(server: &mut Server, remote: Endpoint, header: &Header, payload: &[u8]) {
    server.tcp.inject(server.now, PORT, remote, header, payload);
    server.tcp.transmit(server.now, &mut server.peers);
}

#[test]
fn a_full_table_evicts_the_idlest_connection_of_the_top_address() {
    let mut server = Server::with_slots(16);
    assert!((0..15).all(|port| server.open(peer(1, port))));
    assert!(server.open(peer(2, 0)));
    // A new address takes a slot from the address with the most connections.
    assert!(server.open(peer(3, 0)) && server.was_reset(peer(1, 0)));
    assert!(server.is_open(peer(1, 1)) && server.is_open(peer(2, 0)));
    // Host 1 cannot connect again while its connections are too recent to evict. Later, a new connection from host 1
    // evicts an older one from the same host.
    assert!(!server.open(peer(1, 20)));
    server.wait(Duration::from_secs(1));
    server.send_ack(peer(1, 1), b"I am busy");
    assert!(server.open(peer(1, 21)) && server.was_reset(peer(1, 2)));
    assert!(server.is_open(peer(1, 1)));
    let view = server.tcp.view();
    assert_eq!(view.counters.inbound_evicted, 2);
    assert_eq!(view.counters.connections_refused, 1);
    assert_eq!(view.connections.refused, Some(3));
}

#[test]
fn an_address_evicts_its_own_trickle_but_not_its_transfer() {
    for (bytes, is_evicted) in [(1, true), (1000, false)] {
        let mut server = Server::with_slots(16);
        assert!((0..16).all(|port| server.open(peer(1, port))));
        let mut accepted = std::vec::Vec::new();
        for _ in 0..25 {
            server.wait(Duration::from_millis(50));
            for port in 0..16 {
                server.send_ack(peer(1, port), &[0; 1000][..bytes]);
                accepted.extend(server.accept());
                let id = accepted[usize::from(port)];
                server.tcp.consume(id, bytes);
            }
        }
        assert_eq!(server.open(peer(1, 20)), is_evicted);
    }
}

#[test]
fn the_owner_sees_that_its_connection_was_evicted() {
    let mut server = Server::with_slots(4);
    assert!((0..4).all(|port| server.open(peer(1, port))));
    server.send_ack(peer(1, 0), b"hello");
    let held = server.accept().unwrap();
    server.wait(Duration::from_secs(1));
    for port in 1..4 {
        server.send_ack(peer(1, port), b"x");
    }
    assert!(server.open(peer(2, 0)) && server.was_reset(peer(1, 0)));
    assert!(server.tcp.status(held).unwrap().end.is_some());
    server.tcp.release(held);
    assert_eq!(server.used()[0], 4);
}

#[test]
fn orphans_are_limited_evicted_first_and_time_out_on_a_zero_window() {
    let mut server = Server::with_slots(32);
    let release = |server: &mut Server, remote: Endpoint| {
        assert!(server.open(remote));
        server.send_ack(remote, b"GET /");
        let id = server.accept().unwrap();
        assert_eq!(server.tcp.write(id, &[1; 5000]), 5000);
        server.tcp.release(id);
    };

    let all: [_; 6] = core::array::from_fn(|index| peer(1 + index as u32 % 2, index as u16));
    all.into_iter().for_each(|it| release(&mut server, it));
    server.wait(MILLISECOND);
    // Orphans may use an eighth of all slots.
    assert_eq!(server.used(), [4, 4, 4]);
    assert!(server.was_reset(all[0]) && server.was_reset(all[1]));

    for port in 0..29 {
        assert!(server.open(peer(3, port)));
    }
    assert_eq!(server.used(), [32, 3, 3]);
    assert_eq!(server.tcp.view().counters.inbound_evicted, 0);

    // The peers answer every probe, but their windows stay closed.
    for _ in 0..16 {
        server.wait(Duration::from_secs(1));
        for remote in all {
            if server.is_open(remote) {
                server.send_ack(remote, &[]);
            }
        }
    }
    assert_eq!(server.used()[1..], [0, 0]);
    assert_eq!(server.tcp.view().counters.orphans_abandoned, 3);
}

#[test]
fn clients_connect_during_a_syn_flood() {
    let mut server = Server::with_slots(64);
    let flood = |server: &mut Server, from: u32| {
        for host in 0..2 * TCP_HALF_OPEN_MAX as u32 {
            deliver(server, peer(100 + from + host, 0), &syn(host), &[]);
        }
    };
    flood(&mut server, 0);

    // The final ACK arrives 100 ms later, while the flood continues.
    for (port, has_timestamps) in [(0, true), (1, false)] {
        let header = Header {
            timestamps: syn(0).timestamps.filter(|_| has_timestamps),
            ..syn(77)
        };
        let syn_ack = server.send_syn(peer(1, port), &header).unwrap();
        assert_eq!(syn_ack.flags, flags::SYN | flags::ACK);
        assert_eq!(syn_ack.mss, Some(1460));
        assert_eq!(syn_ack.window_shift.is_some(), has_timestamps);
        assert_eq!(syn_ack.is_sack_permitted, has_timestamps);

        server.wait(Duration::from_millis(100));
        flood(&mut server, 10_000);
        server.send_ack(peer(1, port), b"GET /");
        let id = server.accept().unwrap();
        assert_eq!(server.tcp.readable(id), b"GET /");

        let all = server.tcp.connections();
        let (_, view) = all.last().unwrap();
        let segment = if has_timestamps { 1448 } else { 1460 };
        assert_eq!(
            (view.state, view.segment_bytes),
            (TcpState::Established, segment)
        );

        server.tcp.abort(id);
        server.tcp.release(id);
    }
    assert_eq!(server.tcp.view().counters.cookies_accepted, 2);
}

#[test]
fn forged_or_expired_cookies_are_rejected() {
    let mut server = Server::with_slots(64);
    for host in 0..TCP_HALF_OPEN_MAX as u32 {
        deliver(&mut server, peer(100 + host, 0), &syn(host), &[]);
    }
    let honest = peer(1, 0);
    let forger = peer(1, 1);
    let syn_ack = server.send_syn(honest, &syn(5)).unwrap();
    for change in 0..1000 {
        deliver(&mut server, forger, &ack(&syn_ack, 1 + change), &[]);
    }
    assert!(!server.is_open(forger) && server.was_reset(forger));
    server.peers.0.insert(honest, syn_ack);
    server.wait(Duration::from_secs(129));
    server.send_ack(honest, &[]);
    assert!(!server.is_open(honest) && server.was_reset(honest));
}

#[test]
fn a_deferred_listener_accepts_only_clients_that_send_data() {
    let mut server = Server::with_slots(64);
    let silent = peer(1, 0);
    let brief = peer(1, 1);
    let chatty = peer(1, 2);
    assert!(
        [silent, brief, chatty]
            .into_iter()
            .all(|it| server.open(it))
    );
    assert_eq!(server.accept(), None);

    server.send_ack(chatty, b"GET /");
    let first = server.accept().unwrap();
    server.tcp.consume(first, 5);

    // A parked connection can be accepted again when new data arrives. Its old id is invalid.
    let listener = server.listener;
    server.tcp.park(first, listener);
    assert_eq!((server.accept(), server.tcp.status(first)), (None, None));
    server.send_ack(chatty, b"GET /2");
    let again = server.accept().unwrap();
    assert_ne!(first, again);
    assert_eq!(server.tcp.readable(again), b"GET /2");

    // A peer that closes without sending data is never accepted.
    let mut end = timestamped_ack(&server.peers.0[&brief], 2);
    end.flags |= flags::FIN;
    server.send(brief, &end, &[]);
    server.send_ack(brief, &[]);
    assert!(server.accept().is_none() && !server.is_open(brief));

    server.wait(TIMEOUT);
    assert_eq!(server.tcp.idle_close_count(PORT), 1);
    assert!(server.peers.0[&silent].has(flags::FIN) && server.accept().is_none());
    server.wait(Duration::from_secs(16));
    assert_eq!(server.used()[0], 1);
}

#[test]
fn a_peer_that_never_reads_leaves_memory_for_others() {
    let mut server = Server::with_slots(256);
    let chunks = 256 * 2048 / TCP_CHUNK_BYTES;
    let mut written = Vec::new();
    for host in [1, 1, 1, 1, 2] {
        let remote = peer(host, written.len() as u16);
        assert!(server.open(remote));
        server.send_ack(remote, b"GET /");
        let id = server.accept().unwrap();
        written.push((id, server.tcp.fill(id, &[1; TCP_CHUNK_BYTES])));
    }
    let greedy: usize = written[..4].iter().map(|(_, bytes)| bytes).sum();
    assert!(greedy <= chunks * 2 / 3 * TCP_CHUNK_BYTES, "{greedy}");
    assert!(written[4].1 >= 4 * TCP_CHUNK_BYTES, "{written:?}");
    // A starved writer is woken once memory is freed.
    server.wait(MILLISECOND);
    while server.tcp.write(written[3].0, &[1; TCP_CHUNK_BYTES]) > 0 {}
    server.tcp.abort(written[0].0);
    server.tcp.transmit(server.now, &mut server.peers);
    server.tcp.release(written[0].0);
    server.tcp.transmit(server.now, &mut server.peers);
    assert_eq!(server.tcp.next_deadline(), Some(Instant::ZERO));
    let mut events = core::iter::from_fn(|| server.tcp.next_event(0));
    assert!(events.any(|it| it == (written[3].0, TcpEvent::Writable)));
}

#[test]
fn small_replies_to_all_clients_need_no_chunks() {
    let mut server = Server::with_slots(64);
    for port in 0..64 {
        assert!(server.open(peer(1, port)));
        server.send_ack(peer(1, port), b"PING");
        let id = server.accept().unwrap();
        server.tcp.consume(id, 4);
        assert_eq!(server.tcp.write(id, b"+PONG\r\n"), 7);
    }
}

#[test]
fn kill_matches_either_endpoint() {
    let mut server = Server::with_slots(64);
    let all = [peer(1, 0), peer(1, 1), peer(2, 0)];
    assert!(all.into_iter().all(|it| server.open(it)));
    let mut kill = |text: &str| {
        server
            .tcp
            .kill_matching(ConnectionFilter::parse(text).unwrap());
        server.wait(MILLISECOND);
        all.map(|it| server.is_open(it))
    };
    assert_eq!(kill("11.0.0.1:1001"), [true, false, true]);
    assert_eq!(kill("11.0.0.2"), [true, false, false]);
    assert_eq!(kill("10.0.0.2:80"), [false; 3]);
    assert!(server.was_reset(all[0]));
    assert_eq!(ConnectionFilter::parse("11.0.0"), None);
}
