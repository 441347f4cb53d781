//! One query: tries the servers in turn, by UDP, TCP or TLS (RFC 7858).

use crate::limits::DNS_MESSAGE_MAX;
use crate::message::{self, DnsReply, DnsReplyError, DomainName};
use crate::view::{DnsCounters, DnsError, DnsRecordType};
use core::net::IpAddr;
use rayos_base::fixed::Vec;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_socket::datagram::{DatagramSockets, SocketId};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, StreamId, StreamState, Streams, TlsMode};

const PORT: u16 = 53;
const TLS_PORT: u16 = 853;
/// Timeout for one UDP query to one server.
const DATAGRAM_TIMEOUT: Duration = Duration::from_secs(2);
const STREAM_TIMEOUT: Duration = Duration::from_secs(4);
/// The number of rounds in which every server is tried. There are at least `TRIES_MIN` attempts in all.
const ROUNDS: usize = 2;
const TRIES_MIN: usize = 3;
/// Maximum number of datagrams examined per step, which bounds the work that forged replies can cause.
const REPLIES_PER_STEP: usize = 16;
/// Messages over TCP have a length prefix (RFC 7766, 8).
pub(crate) const LENGTH_BYTES: usize = 2;

enum Transport {
    /// No query is outstanding; the next step tries the next server.
    Idle,
    Datagram(SocketId),
    Stream {
        id: StreamId,
        is_sent: bool,
    },
}

/// The resolver state and I/O that an exchange uses.
pub(crate) struct DnsContext<'a> {
    pub now: Instant,
    pub servers: &'a [IpAddr],
    pub tls_mode: &'a TlsMode,
    pub datagrams: &'a mut dyn DatagramSockets,
    pub streams: &'a mut dyn Streams,
    pub counters: &'a mut DnsCounters,
    /// Generates query ids, so it must have an unpredictable seed.
    pub prng: &'a mut Prng,
}

pub(crate) struct Exchange {
    name: DomainName,
    kind: DnsRecordType,
    id: u16,
    transport: Transport,
    tries: usize,
    /// The server queried last.
    pub server: Option<IpAddr>,
    pub deadline: Instant,
    has_refused: bool,
    /// Bytes received over TCP, including the length prefix.
    message: Vec<u8, { LENGTH_BYTES + DNS_MESSAGE_MAX }>,
}

impl Exchange {
    pub(crate) const fn idle() -> Self {
        Self {
            name: DomainName::root(),
            kind: DnsRecordType::A,
            id: 0,
            transport: Transport::Idle,
            tries: 0,
            server: None,
            deadline: Instant::ZERO,
            has_refused: false,
            message: Vec::new(),
        }
    }

    pub(crate) fn begin(&mut self, name: &DomainName, kind: DnsRecordType) {
        self.name = name.clone();
        self.kind = kind;
        self.transport = Transport::Idle;
        self.tries = 0;
        self.has_refused = false;
    }

    /// Advances as far as possible without blocking.
    pub(crate) fn step(&mut self, cx: &mut DnsContext<'_>) -> Option<Result<DnsReply, DnsError>> {
        loop {
            let reply = match self.transport {
                Transport::Idle => match self.query_next(cx) {
                    Ok(()) => None,
                    Err(failure) => return Some(Err(failure)),
                },
                Transport::Datagram(socket) => self.receive(socket, cx),
                Transport::Stream { id, is_sent } => self.poll_stream(id, is_sent, cx),
            };
            match reply {
                Some(DnsReply::Truncated) => self.open_stream(cx),
                Some(DnsReply::Refused) => {
                    self.has_refused = true;
                    self.close(cx.datagrams, cx.streams);
                }
                Some(reply) => {
                    self.close(cx.datagrams, cx.streams);
                    return Some(Ok(reply));
                }
                None if matches!(self.transport, Transport::Idle) => {}
                None if cx.now >= self.deadline => self.close(cx.datagrams, cx.streams),
                None => return None,
            }
        }
    }

    /// Closes the socket or stream; the next step queries the next server.
    pub(crate) fn close(&mut self, datagrams: &mut dyn DatagramSockets, streams: &mut dyn Streams) {
        match core::mem::replace(&mut self.transport, Transport::Idle) {
            Transport::Idle => {}
            Transport::Datagram(socket) => datagrams.close(socket),
            Transport::Stream { id, .. } => {
                streams.abort(id);
                streams.release(id);
            }
        }
    }

    fn query_next(&mut self, cx: &mut DnsContext<'_>) -> Result<(), DnsError> {
        let count = cx.servers.len();
        if count == 0 {
            return Err(DnsError::NoServer);
        }
        if self.tries >= (ROUNDS * count).max(TRIES_MIN) {
            return Err(if self.has_refused {
                DnsError::ServersFailed
            } else {
                DnsError::TimedOut
            });
        }

        let server = cx.servers[self.tries % count];
        self.server = Some(server);
        self.tries += 1;
        cx.counters.retries += u64::from(self.tries > 1);
        // Each attempt uses a random id and a random port, so an attacker must guess both to forge a reply.
        self.id = cx.prng.next_u64() as u16;

        if *cx.tls_mode != TlsMode::None {
            cx.counters.queries_sent += 1;
            self.open_stream(cx);
            return Ok(());
        }

        let socket = cx.datagrams.open().ok_or(DnsError::Full)?;
        let query = message::build_query(self.id, &self.name, self.kind);
        let to = endpoint(server);
        // A query dropped during neighbour resolution is treated as lost.
        cx.datagrams.send(socket, to, &query);
        cx.counters.queries_sent += 1;
        self.transport = Transport::Datagram(socket);
        self.deadline = cx.now + DATAGRAM_TIMEOUT;
        Ok(())
    }

    fn receive(&mut self, socket: SocketId, cx: &mut DnsContext<'_>) -> Option<DnsReply> {
        for _ in 0..REPLIES_PER_STEP {
            let mut reply = Err(DnsReplyError::Malformed);
            let mut from = None;
            let has_received = cx.datagrams.receive(socket, &mut |sender, bytes| {
                reply = message::parse(bytes, self.id, &self.name, self.kind);
                from = Some(sender);
            });
            if !has_received {
                return None;
            }
            if from != self.server.map(endpoint) {
                cx.counters.wrong_sender += 1;
                continue;
            }
            match reply {
                Ok(reply) => return Some(reply),
                // The invalid reply may be forged, so keep waiting for the real one.
                Err(bad) => count(bad, cx.counters),
            }
        }
        None
    }

    fn open_stream(&mut self, cx: &mut DnsContext<'_>) {
        self.close(cx.datagrams, cx.streams);
        let port = if *cx.tls_mode == TlsMode::None {
            PORT
        } else {
            TLS_PORT
        };
        let server = self.server.map(|address| Endpoint { address, port });
        let stream =
            server.and_then(|it| cx.streams.connect_with(it, cx.tls_mode, Alpn::None).ok());
        if let Some(id) = stream {
            cx.counters.by_tcp += 1;
            self.message.clear();
            self.deadline = cx.now + STREAM_TIMEOUT;
            self.transport = Transport::Stream { id, is_sent: false };
        }
    }

    fn poll_stream(
        &mut self,
        id: StreamId,
        is_sent: bool,
        cx: &mut DnsContext<'_>,
    ) -> Option<DnsReply> {
        let state = cx.streams.state(id);
        if !is_sent && state == StreamState::Open {
            let query = message::build_query(self.id, &self.name, self.kind);
            if cx.streams.write_space(id) < LENGTH_BYTES + query.len() {
                return None;
            }
            // A query is shorter than 64 KiB.
            cx.streams.write(id, &(query.len() as u16).to_be_bytes());
            cx.streams.write(id, &query);
            self.transport = Transport::Stream { id, is_sent: true };
        }

        let free = self.message.capacity() - self.message.len();
        let mut taken = 0;
        // Read in a loop, because TLS yields one record at a time.
        while let count @ 1.. = cx.streams.readable(id).len().min(free - taken) {
            let pushed = self
                .message
                .extend_from_slice(&cx.streams.readable(id)[..count]);
            invariant!(pushed.is_ok(), "the reply exceeds the checked capacity");
            cx.streams.consume(id, count);
            taken += count;
        }

        match self.whole_message() {
            Some(Ok(DnsReply::Truncated) | Err(DnsReplyError::Malformed)) => {
                Some(DnsReply::Refused)
            }
            Some(Ok(reply)) => Some(reply),
            Some(Err(bad)) => {
                count(bad, cx.counters);
                Some(DnsReply::Refused)
            }
            None if free == 0 => Some(DnsReply::Refused),
            None if matches!(state, StreamState::Ended | StreamState::Closed) && taken == 0 => {
                Some(DnsReply::Refused)
            }
            None => None,
        }
    }

    fn whole_message(&self) -> Option<Result<DnsReply, DnsReplyError>> {
        let (length, rest) = self.message.split_first_chunk::<LENGTH_BYTES>()?;
        let message = rest.get(..usize::from(u16::from_be_bytes(*length)))?;
        Some(message::parse(message, self.id, &self.name, self.kind))
    }
}

const fn endpoint(address: IpAddr) -> Endpoint {
    Endpoint::new(address, PORT)
}

const fn count(bad: DnsReplyError, counters: &mut DnsCounters) {
    match bad {
        DnsReplyError::WrongId => counters.wrong_id += 1,
        DnsReplyError::WrongQuestion => counters.wrong_question += 1,
        DnsReplyError::Malformed => counters.malformed += 1,
    }
}
