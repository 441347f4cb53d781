//! Tests of the services over in-memory streams and datagrams.

use super::*;
use core::net::{IpAddr, Ipv4Addr};
use rayos_socket::stream::memory::MemoryStreams;
use std::collections::VecDeque;
use std::vec;
use std::vec::Vec;

const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 2));

#[derive(Default)]
struct FakePorts {
    open: Vec<u16>,
    refused: Option<u16>,
    waiting: VecDeque<(u16, u16, Vec<u8>)>,
    sent: Vec<(u16, Vec<u8>)>,
}

impl PortBinder for FakePorts {
    fn open(&mut self, port: u16) -> Result<(), &'static str> {
        if self.refused == Some(port) {
            return Err("the port is already in use");
        }
        self.open.push(port);
        Ok(())
    }

    fn close(&mut self, port: u16) {
        self.open.retain(|open| *open != port);
    }
}

impl DatagramResponder for FakePorts {
    fn answer(
        &mut self,
        port: u16,
        generated: &[u8],
        decide: &mut dyn FnMut(Endpoint, &[u8]) -> DatagramReply,
    ) -> bool {
        let Some(at) = self.waiting.iter().position(|(to, ..)| *to == port) else {
            return false;
        };
        let (_, from, bytes) = self.waiting.remove(at).unwrap();
        let remote = Endpoint::new(PEER, from);
        match decide(remote, &bytes) {
            DatagramReply::Nothing => {}
            DatagramReply::Echo => self.sent.push((from, bytes)),
            DatagramReply::Generated => self.sent.push((from, generated.to_vec())),
        }
        true
    }
}

#[derive(Default)]
struct Rig {
    services: TestServices,
    streams: MemoryStreams,
    ports: FakePorts,
}

impl Rig {
    fn offering(wanted: &[TestService]) -> Self {
        let mut rig = Self::default();
        let wanted = wanted.iter().fold(TestServiceSet::NONE, |set, service| {
            set.with(*service, true)
        });
        rig.services.set_enabled(wanted, &mut rig.ports).unwrap();
        rig
    }

    fn step(&mut self) -> bool {
        self.services.step(&mut self.streams, &mut self.ports)
    }
}

#[test]
fn services_are_off_by_default() {
    let mut rig = Rig::offering(&[]);
    assert!(rig.ports.open.is_empty());
    rig.ports.waiting.push_back((7, 4000, vec![1]));
    rig.step();
    assert_eq!(rig.ports.waiting.len(), 1);
}

#[test]
fn a_service_that_is_no_longer_wanted_closes_its_port() {
    let mut rig = Rig::offering(&[TestService::Echo, TestService::Chargen]);
    assert_eq!(rig.ports.open, [7, 19]);
    let wanted = TestServiceSet::NONE.with(TestService::Chargen, true);
    rig.services.set_enabled(wanted, &mut rig.ports).unwrap();
    assert_eq!(rig.ports.open, [19]);
    assert!(!rig.services.view(TestService::Echo).is_offered);
}

#[test]
fn a_port_that_cannot_be_opened_is_not_offered_and_the_others_are() {
    let mut rig = Rig::offering(&[]);
    rig.ports.refused = Some(9);
    let wanted = TestServiceSet::parse("echo,discard,chargen").unwrap();
    assert!(rig.services.set_enabled(wanted, &mut rig.ports).is_err());
    assert_eq!(rig.ports.open, [7, 19]);
    assert!(
        !rig.services
            .enabled_services()
            .contains(TestService::Discard)
    );
}

#[test]
fn discard_consumes_everything_and_reports_the_sum() {
    let mut rig = Rig::offering(&[TestService::Discard]);
    let client = rig.streams.dial(9);
    let pattern = ChargenPattern::new();
    let mut sum = StreamChecksum::new();
    for position in 0..100 {
        let chunk = &pattern.chunk(position * 1000)[..1000];
        assert_eq!(rig.streams.write(client, chunk), chunk.len());
        sum.add(chunk);
        rig.step();
    }
    rig.streams.finish(client);
    rig.step();
    let row = rig.services.view(TestService::Discard);
    assert_eq!(row.last, Some((100_000, sum.value())));
    assert_eq!((row.open, row.counters.received_bytes), (0, 100_000));
    rig.streams.release(client);
    assert_eq!(rig.streams.open_end_count(), 0);
}

#[test]
fn echo_returns_every_byte_with_any_window() {
    for (window, run) in [(1, 1), (7, 3), (5000, usize::MAX)] {
        let mut rig = Rig::offering(&[TestService::Echo]);
        rig.streams.window = window;
        rig.streams.read_max = run;
        let client = rig.streams.dial(7);
        let bytes = ChargenPattern::new().chunk(5)[..2000].to_vec();
        let mut sent = 0;
        let mut received = Vec::new();
        while received.len() < bytes.len() {
            sent += rig.streams.write(client, &bytes[sent..]);
            rig.step();
            received.extend(rig.streams.take_received(client));
        }
        assert_eq!(received, bytes, "window {window}");
    }
}

#[test]
fn the_generator_sends_its_pattern_until_the_client_goes() {
    let mut rig = Rig::offering(&[TestService::Chargen]);
    let client = rig.streams.dial(19);
    let pattern = ChargenPattern::new();
    let mut position = 0;
    while position < 300_000 {
        rig.step();
        let received = rig.streams.take_received(client);
        for chunk in received.chunks(1000) {
            assert_eq!(*chunk, pattern.chunk(position)[..chunk.len()]);
            position += chunk.len() as u64;
        }
    }
    rig.streams.abort(client);
    rig.step();
    assert_eq!(rig.services.view(TestService::Chargen).open, 0);
}

#[test]
fn one_connection_does_not_monopolise_a_step() {
    let mut rig = Rig::offering(&[TestService::Chargen]);
    rig.streams.window = usize::MAX;
    let client = rig.streams.dial(19);
    assert!(rig.step(), "there is more to do");
    let sent = rig.streams.take_received(client).len();
    assert!(sent < STEP_BYTES + 2 * 16 * 1024, "{sent}");
}

#[test]
fn connections_beyond_the_limit_are_refused_and_counted() {
    let mut rig = Rig::offering(&[TestService::Discard]);
    let clients: Vec<_> = (0..SERVICE_CONNECTIONS_MAX + 3)
        .map(|_| rig.streams.dial(9))
        .collect();
    rig.step();
    let row = rig.services.view(TestService::Discard);
    assert_eq!(row.open, SERVICE_CONNECTIONS_MAX);
    assert_eq!(row.counters.connections_refused, 3);
    // A new client evicts a connection of the client that holds all slots.
    let address = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 3));
    let other = rig.streams.dial_from(address, 9);
    rig.step();
    assert_eq!(rig.streams.state(other), StreamState::Open);
    assert_eq!(rig.streams.state(clients[0]), StreamState::Closed);
    rig.streams.release(other);
    for client in clients {
        rig.streams.abort(client);
        rig.streams.release(client);
    }
    rig.step();
    assert_eq!(rig.streams.open_end_count(), 0);
}

#[test]
fn datagrams_are_echoed_generated_and_discarded() {
    let mut rig = Rig::offering(&TestService::ALL);
    for port in [7, 9, 19] {
        rig.ports.waiting.push_back((port, 4000, vec![5; 64]));
    }
    rig.step();
    assert_eq!(rig.ports.sent.len(), 2);
    assert_eq!(rig.ports.sent[0], (4000, vec![5; 64]));
    assert_eq!(rig.ports.sent[1].1.len(), CHARGEN_DATAGRAM_BYTES);
    assert_eq!(
        rig.services.view(TestService::Discard).counters.datagrams,
        1
    );
}

#[test]
fn a_datagram_from_another_service_is_not_answered() {
    let mut rig = Rig::offering(&TestService::ALL);
    for from in [0, 7, 19, 1023] {
        rig.ports.waiting.push_back((7, from, vec![1]));
        rig.ports.waiting.push_back((19, from, vec![1]));
    }
    rig.step();
    assert!(rig.ports.sent.is_empty());
    assert_eq!(
        rig.services
            .view(TestService::Echo)
            .counters
            .datagrams_ignored,
        4
    );
}

#[test]
fn a_datagram_flood_does_not_monopolise_a_step() {
    let mut rig = Rig::offering(&[TestService::Discard]);
    for _ in 0..STEP_DATAGRAMS + 1 {
        rig.ports.waiting.push_back((9, 4000, vec![1]));
    }
    assert!(rig.step());
    assert_eq!(rig.ports.waiting.len(), 1);
    assert!(!rig.step());
}
