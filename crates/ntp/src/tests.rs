//! Tests the client against simulated servers.

use super::message::tests::reply;
use super::message::{NtpError, with_mac};
use super::{NtpClient, NtpContext, NtpKey, NtpSample, NtpStatus, TimeServers};
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_dns::Resolver;
use rayos_dns::rig::{self, MemoryDatagrams};
use rayos_socket::datagram::SocketId;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::memory::MemoryStreams;
use std::vec::Vec;

const FIRST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 3);
const SECOND: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 4);
const TIME: WallTime = WallTime::from_secs(1_800_000_000);

struct Rig {
    now: Instant,
    client: NtpClient,
    leased: Vec<Ipv4Addr>,
    name_servers: Vec<IpAddr>,
    resolver: Resolver,
    wire: MemoryDatagrams,
    streams: MemoryStreams,
}

/// A sent request: socket, server and cookie.
type SentRequest = (SocketId, IpAddr, u64);

impl Rig {
    fn new(configured: TimeServers, leased: &[Ipv4Addr]) -> Self {
        Self {
            now: Instant::ZERO,
            client: NtpClient::new(1, configured),
            leased: leased.into(),
            name_servers: Vec::new(),
            resolver: Resolver::new(1),
            wire: MemoryDatagrams::default(),
            streams: MemoryStreams::default(),
        }
    }

    fn step(&mut self) -> Option<NtpSample> {
        self.client.step(&mut NtpContext {
            now: self.now,
            leased: &self.leased,
            name_servers: &self.name_servers,
            resolver: &mut self.resolver,
            datagrams: &mut self.wire,
            streams: &mut self.streams,
        })
    }

    /// Advances time until a request is sent; also returns the time elapsed.
    fn next_request(&mut self) -> (SentRequest, Duration) {
        let start = self.now;
        loop {
            assert_eq!(self.step(), None);
            if let Some((socket, to, bytes)) = self.wire.sent.pop_front() {
                assert_eq!(
                    (to.port, bytes.len()),
                    (123, if self.client.key.is_some() { 68 } else { 48 })
                );
                let cookie = u64::from_be_bytes(*bytes[..48].last_chunk().unwrap());
                return ((socket, to.address, cookie), self.now.since(start));
            }
            self.now = self.client.next_deadline().unwrap().max(self.now);
        }
    }

    fn answer(&mut self, (socket, server, _): SentRequest, bytes: &[u8]) -> Option<NtpSample> {
        let from = Endpoint::new(server, 123);
        self.wire.reply_from(socket, from, bytes);
        self.step()
    }
}

#[test]
fn the_sample_adds_half_the_round_trip() {
    let mut rig = Rig::new(None, &[FIRST]);
    let (request, _) = rig.next_request();
    rig.now = rig.now + Duration::from_millis(1_200);
    // One second of the round trip is the server's processing time.
    let sample = rig.answer(request, &reply(request.2, TIME + Duration::from_secs(1)));
    let time = TIME + Duration::from_millis(1_100);
    let server = FIRST.into();
    assert_eq!(sample, Some(NtpSample { server, time }));
    assert_eq!(rig.client.status(), NtpStatus::Synchronized);
    assert_eq!(rig.wire.socket_count(), 0);
}

#[test]
fn the_interval_grows_and_a_delayed_reply_is_not_used() {
    let mut rig = Rig::new(None, &[FIRST]);
    let mut gaps = Vec::new();
    for round in 0..8 {
        let (request, gap) = rig.next_request();
        gaps.push(gap.as_millis() / 1_000);
        let is_delayed = round == 6;
        rig.now = rig.now + Duration::from_millis(if is_delayed { 1_300 } else { 1_010 });
        let sample = rig.answer(request, &reply(request.2, TIME));
        assert_eq!(sample.is_none(), is_delayed);
    }
    assert_eq!(gaps, [0, 64, 128, 256, 512, 1_024, 1_024, 64]);
}

#[test]
fn the_public_server_is_the_last_resort_and_not_used_under_qemu() {
    let looks_up = |mut rig: Rig, name_server: &str| {
        rig.name_servers.push(name_server.parse().unwrap());
        rig.step();
        let wire = &mut rig.wire;
        let streams = &mut rig.streams;
        rig.resolver.step(rig.now, &rig.name_servers, wire, streams);
        let mut windows = wire.sent.iter().flat_map(|sent| sent.2.windows(10));
        windows.any(|it| it.eq_ignore_ascii_case(b"cloudflare"))
    };
    let router = "192.168.1.1";
    assert!(looks_up(Rig::new(None, &[]), router));
    assert!(!looks_up(Rig::new(None, &[]), "10.0.2.3"));
    assert!(!looks_up(Rig::new(None, &[]), "fec0::3"));
    assert!(!looks_up(Rig::new(None, &[FIRST]), router));
    let off = Some(rayos_base::fixed::Vec::new());
    assert!(!looks_up(Rig::new(off, &[]), router));
}

#[test]
fn the_first_reply_is_expected_until_it_comes_or_two_requests_fail() {
    let expects = |rig: &Rig| rig.client.expects_first_reply(&rig.leased, &[]);
    assert!(!expects(&Rig::new(None, &[])));

    let mut rig = Rig::new(None, &[FIRST]);
    assert!(expects(&rig));
    let (request, _) = rig.next_request();
    rig.answer(request, &reply(request.2, TIME));
    assert!(!expects(&rig));

    let mut rig = Rig::new(None, &[FIRST]);
    for is_expected in [true, true, false] {
        rig.next_request();
        assert_eq!(expects(&rig), is_expected);
    }
}

#[test]
fn forged_answers_change_nothing() {
    let mut rig = Rig::new(None, &[FIRST]);
    let (request, _) = rig.next_request();
    let good = reply(request.2, TIME);
    assert_eq!(rig.answer(request, &reply(request.2 ^ 1, TIME)), None);
    let (socket, _, cookie) = request;
    assert_eq!(rig.answer((socket, SECOND.into(), cookie), &good), None);
    assert_eq!(rig.answer(request, b"not a time"), None);
    assert!(rig.answer(request, &good).is_some());
}

#[test]
fn silent_servers_are_queried_round_robin_with_back_off() {
    let mut rig = Rig::new(None, &[FIRST, SECOND]);
    let mut gaps = Vec::new();
    for attempt in 0..9 {
        let ((_, server, _), gap) = rig.next_request();
        assert_eq!(server, IpAddr::from([FIRST, SECOND][attempt % 2]));
        gaps.push(gap.as_millis() / 1_000);
    }
    // Each gap includes the two-second reply timeout.
    assert_eq!(gaps, [0, 18, 34, 66, 130, 258, 514, 1_026, 1_026]);
    assert_eq!(rig.client.status(), NtpStatus::Querying);
    assert_eq!(rig.wire.socket_count(), 1);
}

#[test]
fn a_server_that_refuses_is_not_asked_again() {
    let mut rig = Rig::new(None, &[FIRST, SECOND]);
    let (request, _) = rig.next_request();
    let mut kiss = reply(request.2, TIME);
    kiss[1] = 0;
    kiss[12..16].copy_from_slice(b"DENY");
    assert_eq!(rig.answer(request, &kiss), None);
    for _ in 0..4 {
        assert_eq!(rig.next_request().0.1, IpAddr::from(SECOND));
    }
}

#[test]
fn a_configured_name_is_resolved_and_overrides_the_lease() {
    let mut names = rayos_base::fixed::Vec::new();
    names.push(Text::truncated("time.test")).unwrap();
    let mut rig = Rig::new(Some(names), &[FIRST]);
    assert_eq!(rig.step(), None);
    let servers = [rig::FIRST_SERVER];
    let now = rig.now;
    let wire = &mut rig.wire;
    let streams = &mut rig.streams;
    rig.resolver.step(now, &servers, wire, streams);
    let (socket, to, request) = wire.sent.pop_front().unwrap();
    assert_eq!(to.port, 53);
    let records = [rig::a_record("time.test", 60, 7)];
    wire.reply_from(
        socket,
        to,
        &rig::build_reply(&request, rig::OK, &records, &[]),
    );
    rig.resolver.step(now, &servers, wire, streams);
    let (request, _) = rig.next_request();
    assert_eq!(request.1, IpAddr::from([192, 0, 2, 7]));
}

#[test]
fn without_a_server_the_client_stays_idle() {
    for settings in [None, Some(Default::default())] {
        let mut rig = Rig::new(settings, &[]);
        assert_eq!(rig.step(), None);
        assert_eq!(rig.client.next_deadline(), None);
        assert_eq!(rig.client.status(), NtpStatus::NoServer);
    }
}

#[test]
fn with_a_key_only_authenticated_replies_are_accepted() {
    let key = |id, digit: &str| NtpKey::parse(&format!("{id}:{}", digit.repeat(32))).ok();
    let mut rig = Rig::new(None, &[FIRST]);
    rig.client.key = key(7, "a");
    let (request, _) = rig.next_request();
    let mut kiss = reply(request.2, TIME);
    kiss[1] = 0;
    for other in [None, key(7, "b"), key(8, "a")] {
        for message in [reply(request.2, TIME), kiss] {
            assert_eq!(
                rig.answer(request, &with_mac(&message, other.as_ref())),
                None
            );
        }
    }
    rig.now = rig.client.next_deadline().unwrap();
    rig.step();
    assert_eq!(
        rig.client.status(),
        NtpStatus::Refused(FIRST.into(), NtpError::Unauthenticated)
    );
    let (request, _) = rig.next_request();
    let good = reply(request.2, TIME);
    assert_eq!(rig.answer(request, &good), None);
    assert!(
        rig.answer(request, &with_mac(&good, key(7, "a").as_ref()))
            .is_some()
    );
    assert_eq!(rig.client.status(), NtpStatus::Authenticated);
}
