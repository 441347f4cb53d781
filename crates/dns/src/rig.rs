//! A resolver with scripted name servers.

use crate::{DnsAnswer, DnsError, DnsRecordType, DomainName, LookupId, Resolver};
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::Pool;
use rayos_base::time::{Duration, Instant};
use rayos_socket::datagram::{DatagramSockets, SocketId};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::memory::MemoryStreams;
use std::collections::VecDeque;
use std::vec::Vec;

pub const FIRST_SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 3));
pub(crate) const SECOND: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 4));

#[derive(Default)]
pub struct MemoryDatagrams {
    sockets: Pool<VecDeque<(Endpoint, Vec<u8>)>, 16>,
    /// Sent datagrams: socket, destination and payload.
    pub sent: VecDeque<(SocketId, Endpoint, Vec<u8>)>,
}

impl MemoryDatagrams {
    pub fn build_reply(&mut self, socket: SocketId, from: IpAddr, bytes: &[u8]) {
        let from = Endpoint::new(from, 53);
        self.reply_from(socket, from, bytes);
    }

    pub fn reply_from(&mut self, socket: SocketId, from: Endpoint, bytes: &[u8]) {
        if let Some(queue) = self.sockets.get_mut(socket) {
            queue.push_back((from, bytes.to_vec()));
        }
    }

    pub fn socket_count(&self) -> usize {
        self.sockets.used()
    }
}

impl DatagramSockets for MemoryDatagrams {
    fn open(&mut self) -> Option<SocketId> {
        self.sockets.insert(VecDeque::new()).ok()
    }

    fn send(&mut self, socket: SocketId, to: Endpoint, payload: &[u8]) -> bool {
        self.sent.push_back((socket, to, payload.to_vec()));
        true
    }

    fn receive(&mut self, socket: SocketId, take: &mut dyn FnMut(Endpoint, &[u8])) -> bool {
        let queue = self.sockets.get_mut(socket);
        let datagram = queue.and_then(VecDeque::pop_front);
        datagram.map(|(from, bytes)| take(from, &bytes)).is_some()
    }

    fn close(&mut self, socket: SocketId) {
        self.sockets.remove(socket);
    }
}

pub struct Rig {
    pub now: Instant,
    pub resolver: Resolver,
    pub wire: MemoryDatagrams,
    pub streams: MemoryStreams,
    pub servers: Vec<IpAddr>,
}

impl Default for Rig {
    fn default() -> Self {
        Self {
            now: Instant::ZERO,
            resolver: Resolver::new(1),
            wire: MemoryDatagrams::default(),
            streams: MemoryStreams::default(),
            servers: [FIRST_SERVER, SECOND].into(),
        }
    }
}

impl Rig {
    pub fn resolve(&mut self, name: &str, kind: DnsRecordType) -> LookupId {
        let name = DomainName::parse(name).unwrap();
        let id = self.resolver.resolve(self.now, &name, kind).unwrap();
        self.step();
        id
    }

    pub(crate) fn step(&mut self) {
        self.resolver
            .step(self.now, &self.servers, &mut self.wire, &mut self.streams);
    }

    pub fn wait(&mut self, millis: u64) {
        self.now = self.now + Duration::from_millis(millis);
        self.step();
    }

    /// Takes the next query sent: its socket, server and bytes.
    pub(crate) fn next_query(&mut self) -> (SocketId, IpAddr, Vec<u8>) {
        let (socket, to, bytes) = self.wire.sent.pop_front().expect("no question was sent");
        assert_eq!(to.port, 53);
        (socket, to.address, bytes)
    }

    /// Answers the next query with `records`.
    pub fn answer_next(&mut self, flags: u16, records: &[Record<'_>]) {
        let (socket, server, next_query) = self.next_query();
        let reply = build_reply(&next_query, flags, records, &[]);
        self.wire.build_reply(socket, server, &reply);
        self.step();
    }

    pub fn result(&mut self, id: LookupId) -> Option<Result<DnsAnswer, DnsError>> {
        let result = self.resolver.answer(id).cloned();
        if result.is_some() {
            self.resolver.release(id, &mut self.wire, &mut self.streams);
        }
        result
    }
}

/// A resource record: name, type, TTL in seconds and data.
pub type Record<'a> = (&'a str, u16, u32, Vec<u8>);

pub const OK: u16 = 0x8180;
pub const NO_SUCH_NAME: u16 = 0x8183;

pub fn encode_name(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for label in text.split('.').filter(|label| !label.is_empty()) {
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    bytes
}

pub fn a_record(owner: &str, ttl: u32, last: u8) -> Record<'_> {
    (owner, 1, ttl, [192, 0, 2, last].into())
}

pub fn cname_record<'a>(owner: &'a str, ttl: u32, target: &str) -> Record<'a> {
    (owner, 5, ttl, encode_name(target))
}

/// Builds a server's reply to a query.
pub fn build_reply(
    question: &[u8],
    flags: u16,
    answers: &[Record<'_>],
    authority: &[Record<'_>],
) -> Vec<u8> {
    let mut bytes = question.to_vec();
    bytes[2..4].copy_from_slice(&flags.to_be_bytes());
    bytes[6..8].copy_from_slice(&(answers.len() as u16).to_be_bytes());
    bytes[8..10].copy_from_slice(&(authority.len() as u16).to_be_bytes());
    for (owner, number, ttl, data) in answers.iter().chain(authority) {
        bytes.extend(encode_name(owner));
        bytes.extend(number.to_be_bytes());
        bytes.extend(1u16.to_be_bytes());
        bytes.extend(ttl.to_be_bytes());
        bytes.extend((data.len() as u16).to_be_bytes());
        bytes.extend(data);
    }
    bytes
}
