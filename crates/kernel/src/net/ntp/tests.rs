//! The client against servers that a test plays.

use super::client::{Around, Client, Progress, Sample};
use super::message::tests::reply;
use super::message::{BadReply, signed};
use crate::config::Config;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_dns::Resolver;
use rayos_dns::rig::{self, Wire};
use rayos_socket::datagram::SocketId;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::memory::MemoryStreams;
use std::vec::Vec;

const FIRST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 3);
const SECOND: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 4);
const TIME: WallTime = WallTime::from_secs(1_800_000_000);

struct Rig {
    now: Instant,
    client: Client,
    leased: Vec<Ipv4Addr>,
    resolver: Resolver,
    wire: Wire,
    streams: MemoryStreams,
}

/// A question that was sent: the socket, the server, the number that the answer must repeat.
type Question = (SocketId, IpAddr, u64);

impl Rig {
    fn new(settings: &str, leased: &[Ipv4Addr]) -> Self {
        Self {
            now: Instant::ZERO,
            client: Client::new(1, Config::parse(settings).time_servers),
            leased: leased.into(),
            resolver: Resolver::new(1),
            wire: Wire::default(),
            streams: MemoryStreams::default(),
        }
    }

    fn step(&mut self) -> Option<Sample> {
        self.client.step(&mut Around {
            now: self.now,
            leased: &self.leased,
            resolver: &mut self.resolver,
            datagrams: &mut self.wire,
            streams: &mut self.streams,
        })
    }

    /// Goes from deadline to deadline until a question is sent; how long that took.
    fn next_question(&mut self) -> (Question, Duration) {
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

    fn answer(&mut self, (socket, server, _): Question, bytes: &[u8]) -> Option<Sample> {
        let from = Endpoint {
            address: server,
            port: 123,
        };
        self.wire.reply_from(socket, from, bytes);
        self.step()
    }
}

#[test]
fn the_time_is_that_of_the_answer_and_half_of_its_way() {
    let mut rig = Rig::new("", &[FIRST]);
    let (question, _) = rig.next_question();
    rig.now = rig.now + Duration::from_millis(1_200);
    // The server needs one second of that.
    let sample = rig.answer(question, &reply(question.2, TIME + Duration::from_secs(1)));
    let time = TIME + Duration::from_millis(1_100);
    let server = FIRST.into();
    assert_eq!(sample, Some(Sample { server, time }));
    assert_eq!(rig.client.progress(), Progress::Synchronized);
    assert_eq!(rig.wire.open_sockets(), 0);
    assert_eq!(rig.next_question().1, Duration::from_secs(1_024));
}

#[test]
fn forged_answers_change_nothing() {
    let mut rig = Rig::new("", &[FIRST]);
    let (question, _) = rig.next_question();
    let good = reply(question.2, TIME);
    assert_eq!(rig.answer(question, &reply(question.2 ^ 1, TIME)), None);
    let (socket, _, cookie) = question;
    assert_eq!(rig.answer((socket, SECOND.into(), cookie), &good), None);
    assert_eq!(rig.answer(question, b"not a time"), None);
    assert!(rig.answer(question, &good).is_some());
}

#[test]
fn silent_servers_are_asked_in_turns_and_ever_less_often() {
    let mut rig = Rig::new("", &[FIRST, SECOND]);
    let mut gaps = Vec::new();
    for turn in 0..9 {
        let ((_, server, _), gap) = rig.next_question();
        assert_eq!(server, IpAddr::from([FIRST, SECOND][turn % 2]));
        gaps.push(gap.as_millis() / 1_000);
    }
    // Two seconds of each are spent waiting for the answer.
    assert_eq!(gaps, [0, 18, 34, 66, 130, 258, 514, 1_026, 1_026]);
    assert_eq!(rig.client.progress(), Progress::Asking);
    assert_eq!(rig.wire.open_sockets(), 1);
}

#[test]
fn a_server_that_refuses_is_not_asked_again() {
    let mut rig = Rig::new("", &[FIRST, SECOND]);
    let (question, _) = rig.next_question();
    let mut refusal = reply(question.2, TIME);
    refusal[1] = 0;
    refusal[12..16].copy_from_slice(b"DENY");
    assert_eq!(rig.answer(question, &refusal), None);
    for _ in 0..4 {
        assert_eq!(rig.next_question().0.1, IpAddr::from(SECOND));
    }
}

#[test]
fn a_name_is_looked_up_and_the_configuration_counts_more_than_the_lease() {
    let mut rig = Rig::new("ntp=time.test", &[FIRST]);
    assert_eq!(rig.step(), None);
    let servers = [rig::FIRST];
    let (now, wire, streams) = (rig.now, &mut rig.wire, &mut rig.streams);
    rig.resolver.step(now, &servers, wire, streams);
    let (socket, to, question) = rig.wire.sent.pop_front().unwrap();
    assert_eq!(to.port, 53);
    let records = [rig::a("time.test", 60, 7)];
    rig.wire.reply(
        socket,
        to.address,
        &rig::reply(&question, rig::OK, &records, &[]),
    );
    rig.resolver
        .step(now, &servers, &mut rig.wire, &mut rig.streams);
    let (question, _) = rig.next_question();
    assert_eq!(question.1, IpAddr::from([192, 0, 2, 7]));
}

#[test]
fn without_a_server_nothing_is_asked_and_nobody_is_woken() {
    for settings in ["", "ntp=off"] {
        let mut rig = Rig::new(settings, &[]);
        assert_eq!(rig.step(), None);
        assert_eq!(rig.client.next_deadline(), None);
        assert_eq!(rig.client.progress(), Progress::NoServer);
    }
}

#[test]
fn with_a_key_only_answers_that_prove_it_count() {
    let key =
        |id, digit: &str| Config::parse(&format!("ntp-key={id}:{}", digit.repeat(32))).time_key;
    let mut rig = Rig::new("", &[FIRST]);
    rig.client.key = key(7, "a");
    let (question, _) = rig.next_question();
    let mut refusal = reply(question.2, TIME);
    refusal[1] = 0;
    for other in [None, key(7, "b"), key(8, "a")] {
        for message in [reply(question.2, TIME), refusal] {
            assert_eq!(
                rig.answer(question, &signed(&message, other.as_ref())),
                None
            );
        }
    }
    rig.now = rig.client.next_deadline().unwrap();
    rig.step();
    assert_eq!(
        rig.client.progress(),
        Progress::Refused(FIRST.into(), BadReply::Unauthentic)
    );
    let (question, _) = rig.next_question();
    let good = reply(question.2, TIME);
    assert_eq!(rig.answer(question, &good), None);
    assert!(
        rig.answer(question, &signed(&good, key(7, "a").as_ref()))
            .is_some()
    );
    assert_eq!(rig.client.progress(), Progress::Authenticated);
}
