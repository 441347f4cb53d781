//! HTTP/3 (RFC 9114) as a layer over `Streams`, for users of HTTP/1.1.
//!
//! Reuses the HTTP/2 translation: each request appears to the layer above as a separate connection. A QUIC port passes
//! its requests to the service of a TCP port. The client opens one QUIC connection per request.
//! Limits: `HTTP3_HEADER_BYTES_MAX`, and those of QUIC.

mod control;
mod frame;
mod qpack;
mod request;

use self::control::ControlStreams;
use self::request::{RequestOwner, RequestStream};
use crate::quic::{Quic, QuicConnection, QuicError, QuicPath, QuicShared, SERIALS, UNIDIRECTIONAL};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::sorted::SortedMap;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{
    Alpn, ConnectError, SocketOwner, StreamId, StreamState, Streams, TlsMode,
};

limits! {
    /// The maximum size of an HTTP/3 header block, encoded or decoded. A larger one closes the connection.
    HTTP3_HEADER_BYTES_MAX = 16 * 1024;
}

counters! {
    /// HTTP/3 traffic and error counters.
    pub struct Counters: "http3" {
        /// The number of requests accepted from HTTP/3 clients.
        requests_accepted,
        /// The number of requests sent to HTTP/3 servers.
        requests_sent,
        /// The number of HTTP/3 messages with invalid headers or a wrong length.
        malformed_messages,
        /// The number of connections closed because of an HTTP/3 violation other than a malformed message.
        protocol_errors,
    }
}

/// HTTP/3 state of one connection.
#[derive(Default)]
struct Session {
    control: ControlStreams,
    /// The requests, keyed by stream id without its two lowest bits.
    requests: SortedMap<u32, Box<RequestStream>>,
}

/// The port of a service, and the requests that it has not accepted yet.
struct Backlog(u16, VecDeque<StreamId>);

pub struct Http3 {
    pub quic: Quic,
    pub counters: Counters,
    sessions: BTreeMap<u32, Session>,
    /// The backlog of each QUIC port.
    backlogs: SortedMap<u16, Backlog>,
    is_accept_ready: bool,
    events: BTreeSet<(SocketOwner, StreamId)>,
}

impl Http3 {
    pub fn new(quic: Quic) -> Self {
        Self {
            quic,
            counters: Counters::default(),
            sessions: BTreeMap::new(),
            backlogs: SortedMap::new(),
            is_accept_ready: false,
            events: BTreeSet::new(),
        }
    }

    /// Listens on UDP `port`, and passes its requests to the service on TCP port `service`. `requests` limits the
    /// concurrent requests per connection.
    pub fn listen(&mut self, port: u16, service: u16, requests: u64) {
        self.quic.listeners.insert(port, requests);
        self.backlogs
            .insert(port, Backlog(service, VecDeque::new()));
    }

    /// Stops listening for a service. Accepted requests are unaffected.
    pub fn unlisten(&mut self, service: u16) {
        let found = self.backlogs.extract_if(.., |_, it| it.0 == service).next();
        if let Some((port, Backlog(_, waiting))) = found {
            self.quic.listeners.remove(&port);
            waiting.into_iter().for_each(|id| self.release(id));
        }
    }

    /// Delivers the events of an accepted request to `owner` from now on.
    pub fn set_owner(&mut self, id: StreamId, owner: SocketOwner) {
        let before = self.with_request(id, |request, _, _| {
            Some(core::mem::replace(
                &mut request.owner,
                RequestOwner::User(owner),
            ))
        });
        if let Some(RequestOwner::User(before)) = before {
            self.events.remove(&(before, id));
        }
    }

    /// Processes input; called before the services run.
    pub fn step(&mut self) {
        self.quic.step();
        while let Some(serial) = self.quic.woken.pop_first() {
            let Some((connection, shared)) = self.quic.touch(serial) else {
                self.sessions.remove(&serial);
                continue;
            };

            let session = self.sessions.entry(serial).or_default();
            if connection.is_established() && connection.close_reason().is_none() {
                session.control.start(connection, shared);
                if connection.is_client && !connection.streams.has_opened() {
                    connection.streams.open(0, shared);
                }
            }

            while let Some(id) = self
                .quic
                .touch(serial)
                .and_then(|(it, _)| it.streams.changed.pop_first())
            {
                self.serve(serial, id);
            }

            if self
                .quic
                .get(serial)
                .is_some_and(|it| it.close_reason().is_some())
            {
                let requests = self
                    .sessions
                    .get(&serial)
                    .into_iter()
                    .flat_map(|it| it.requests.keys());
                for key in requests.copied().collect::<alloc::vec::Vec<_>>() {
                    self.serve(serial, u64::from(key) << 2);
                }
            }
        }
    }

    /// Whether a request became ready to accept since the last call.
    pub fn take_accept_ready(&mut self) -> bool {
        core::mem::take(&mut self.is_accept_ready)
    }

    /// Reads a stream and notifies its owner.
    fn serve(&mut self, serial: u32, id: u64) {
        let (Some((connection, shared)), Some(session)) =
            (self.quic.touch(serial), self.sessions.get_mut(&serial))
        else {
            return;
        };

        if id & UNIDIRECTIONAL != 0 {
            if let Err(fault) = session.control.serve(id, connection, shared) {
                close(fault, connection, shared, &mut self.counters);
            }
            return;
        }

        let key = (id >> 2) as u32;
        if connection.streams.get(id).is_some() {
            session
                .requests
                .entry(key)
                .or_insert_with(|| Box::new(RequestStream::new(id, RequestOwner::Unclaimed)));
        }
        let Some(request) = session.requests.get_mut(&key) else {
            return;
        };

        if let Err(fault) = request.receive(connection, shared) {
            request.fail(fault, connection, shared);
            match fault {
                frame::MALFORMED => self.counters.malformed_messages += 1,
                _ => close(fault, connection, shared, &mut self.counters),
            }
        }

        let backlog = self.backlogs.get_mut(&connection.path.local.port);
        match (request.owner, backlog.filter(|_| request.failure.is_none())) {
            (RequestOwner::User(socket_owner), _) => {
                self.events
                    .insert((socket_owner, StreamId::new(serial, key)));
            }
            (RequestOwner::Unclaimed, Some(Backlog(_, waiting))) if request.incoming.has_head => {
                request.owner = RequestOwner::Backlog;
                connection.users += 1;
                waiting.push_back(StreamId::new(serial, key));
                self.is_accept_ready = true;
            }
            (RequestOwner::Unclaimed, None) => {
                request.fail(frame::REJECTED, connection, shared);
                session.requests.remove(&key);
            }
            _ => {}
        }
    }

    fn find(&self, id: StreamId) -> Option<(&RequestStream, &QuicConnection)> {
        let serial = id.slot() as u32;
        let request = self.sessions.get(&serial)?.requests.get(&id.generation())?;
        Some((request, self.quic.get(serial)?))
    }

    /// Runs a closure on an HTTP/3 request. This is not inlined, to keep the path for TCP connections fast.
    #[inline(never)]
    fn with_request<T: Default>(
        &mut self,
        id: StreamId,
        act: impl FnOnce(&mut RequestStream, &mut QuicConnection, &mut QuicShared) -> T,
    ) -> T {
        let serial = id.slot() as u32;
        let request = self
            .sessions
            .get_mut(&serial)
            .and_then(|it| it.requests.get_mut(&id.generation()));
        let both = request.zip(self.quic.touch(serial));
        both.map(|(request, (connection, shared))| act(request, connection, shared))
            .unwrap_or_default()
    }

    fn release(&mut self, id: StreamId) {
        let owner = self.with_request(id, |request, connection, shared| {
            request.finish(connection);
            request.abort(connection, shared);
            connection.users -= 1;
            connection.used_at = shared.now;
            if connection.is_client {
                connection.close(frame::NO_ERROR, shared);
            }
            Some(request.owner)
        });
        if let Some(RequestOwner::User(socket_owner)) = owner {
            self.events.remove(&(socket_owner, id));
        }
        if let Some(session) = self.sessions.get_mut(&(id.slot() as u32)) {
            session.requests.remove(&id.generation());
        }
    }
}

fn close(
    fault: QuicError,
    connection: &mut QuicConnection,
    shared: &mut QuicShared,
    counters: &mut Counters,
) {
    if connection.close_reason().is_none() {
        counters.protocol_errors += 1;
        shared.last_failure = Some((connection.path.remote, fault.1));
        connection.close(fault, shared);
    }
}

/// A `Streams` implementation that adds HTTP/3 requests to the streams of `Inner`. It borrows `Http3` for one step.
pub struct Http3Streams<'a, Inner> {
    http3: &'a mut Http3,
    below: Inner,
    owner: SocketOwner,
    /// Whether the next `accept` tries HTTP/3 requests before other connections. The order alternates.
    prefers_request: bool,
}

fn is_plain(id: StreamId) -> bool {
    !SERIALS.contains(&(id.slot() as u32))
}

impl<'a, Inner: Streams> Http3Streams<'a, Inner> {
    pub const fn new(http3: &'a mut Http3, below: Inner, owner: SocketOwner) -> Self {
        Self {
            http3,
            below,
            owner,
            prefers_request: false,
        }
    }

    /// Returns the next new request, skipping any that were cancelled while they were queued.
    fn accept_request(&mut self, port: u16) -> Option<StreamId> {
        loop {
            let id = self
                .http3
                .backlogs
                .values_mut()
                .find(|it| it.0 == port)?
                .1
                .pop_front()?;
            if self.state(id) == StreamState::Closed {
                self.http3.release(id);
                continue;
            }
            self.http3.with_request(id, |request, _, _| {
                request.owner = RequestOwner::User(self.owner)
            });
            self.http3.counters.requests_accepted += 1;
            return Some(id);
        }
    }
}

impl<Inner: Streams> Streams for Http3Streams<'_, Inner> {
    fn accept(&mut self, port: u16) -> Option<StreamId> {
        if self.http3.sessions.is_empty() {
            return self.below.accept(port);
        }
        self.prefers_request = !self.prefers_request;
        if self.prefers_request {
            self.accept_request(port)
                .or_else(|| self.below.accept(port))
        } else {
            self.below
                .accept(port)
                .or_else(|| self.accept_request(port))
        }
    }

    fn park(&mut self, id: StreamId, port: u16) {
        if is_plain(id) {
            self.below.park(id, port)
        } else {
            self.http3.release(id)
        }
    }

    fn next_event(&mut self) -> Option<StreamId> {
        let own = (self.owner, StreamId::new(0, 0))..(self.owner, StreamId::INVALID);
        let event = self.http3.events.extract_if(own, |_| true).next();
        event.map(|(_, id)| id).or_else(|| self.below.next_event())
    }

    fn connect(&mut self, remote: Endpoint) -> Result<StreamId, ConnectError> {
        self.below.connect(remote)
    }

    fn connect_with(
        &mut self,
        remote: Endpoint,
        tls_mode: &TlsMode,
        alpn: Alpn,
    ) -> Result<StreamId, ConnectError> {
        let (TlsMode::Tls(name), Alpn::Http3) = (tls_mode, alpn) else {
            return self.below.connect_with(remote, tls_mode, alpn);
        };
        let local = Endpoint {
            address: Ipv4Addr::UNSPECIFIED.into(),
            port: 0,
        };
        let serial = self
            .http3
            .quic
            .connect(QuicPath { local, remote }, name.clone());
        let id = StreamId::new(serial.ok_or(ConnectError::Full)?, 0);
        let session = self.http3.sessions.entry(id.slot() as u32).or_default();
        session.requests.insert(
            0,
            Box::new(RequestStream::new(0, RequestOwner::User(self.owner))),
        );
        self.http3
            .with_request(id, |_, connection, _| connection.users += 1);
        self.http3.counters.requests_sent += 1;
        Ok(id)
    }

    fn set_client(&mut self, id: StreamId, client: IpAddr) {
        if is_plain(id) {
            self.below.set_client(id, client);
        }
    }

    fn charge_to(&mut self, id: StreamId, client: IpAddr) {
        if is_plain(id) {
            self.below.charge_to(id, client);
        }
    }

    fn start_tls(&mut self, id: StreamId, host: &str) -> Result<(), ConnectError> {
        if !is_plain(id) {
            return Err(ConnectError::Unreachable);
        }
        self.below.start_tls(id, host)
    }

    fn set_no_delay(&mut self, id: StreamId) {
        if is_plain(id) {
            self.below.set_no_delay(id);
        }
    }

    fn has_tls_mode(&self, id: StreamId, tls_mode: &TlsMode) -> bool {
        is_plain(id) && self.below.has_tls_mode(id, tls_mode)
    }

    fn state(&self, id: StreamId) -> StreamState {
        if is_plain(id) {
            self.below.state(id)
        } else {
            self.http3
                .find(id)
                .map_or(StreamState::Closed, |(it, connection)| it.state(connection))
        }
    }

    fn failure(&self, id: StreamId) -> Option<&'static str> {
        if is_plain(id) {
            self.below.failure(id)
        } else {
            self.http3.find(id)?.0.failure
        }
    }

    fn local(&self, id: StreamId) -> Option<Endpoint> {
        if is_plain(id) {
            self.below.local(id)
        } else {
            Some(self.http3.find(id)?.1.path.local)
        }
    }

    fn remote(&self, id: StreamId) -> Option<Endpoint> {
        if is_plain(id) {
            self.below.remote(id)
        } else {
            Some(self.http3.find(id)?.1.validated_remote)
        }
    }

    fn readable(&self, id: StreamId) -> &[u8] {
        if is_plain(id) {
            self.below.readable(id)
        } else {
            self.http3
                .find(id)
                .map_or(&[], |(it, _)| it.incoming.readable())
        }
    }

    fn consume(&mut self, id: StreamId, count: usize) {
        if is_plain(id) {
            self.below.consume(id, count);
        } else if count > 0 {
            self.http3
                .with_request(id, |it, _, _| it.incoming.consume(count));
            self.http3
                .serve(id.slot() as u32, u64::from(id.generation()) << 2);
        }
    }

    fn write_space(&self, id: StreamId) -> usize {
        if is_plain(id) {
            self.below.write_space(id)
        } else {
            self.http3
                .find(id)
                .map_or(0, |(it, connection)| it.write_space(connection))
        }
    }

    fn unacknowledged(&self, id: StreamId) -> usize {
        if is_plain(id) {
            return self.below.unacknowledged(id);
        }
        let stream = self
            .http3
            .find(id)
            .and_then(|(_, it)| it.streams.get(u64::from(id.generation()) << 2));
        stream.map_or(0, |it| it.unacknowledged())
    }

    fn write(&mut self, id: StreamId, bytes: &[u8]) -> usize {
        if is_plain(id) {
            self.below.write(id, bytes)
        } else {
            self.http3.with_request(id, |it, connection, shared| {
                it.write(bytes, connection, shared)
            })
        }
    }

    fn finish(&mut self, id: StreamId) {
        if is_plain(id) {
            self.below.finish(id)
        } else {
            self.http3
                .with_request(id, |it, connection, _| it.finish(connection))
        }
    }

    fn abort(&mut self, id: StreamId) {
        if is_plain(id) {
            self.below.abort(id)
        } else {
            self.http3.with_request(id, RequestStream::abort)
        }
    }

    fn release(&mut self, id: StreamId) {
        if is_plain(id) {
            self.below.release(id)
        } else {
            self.http3.release(id)
        }
    }
}

#[cfg(test)]
mod tests;
