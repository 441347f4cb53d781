//! HTTP/3 (RFC 9114) as a layer over `Streams`, for users of HTTP/1.1.
//!
//! Reuses the HTTP/2 translation: each request appears to the layer above as a separate connection. A QUIC port passes
//! its requests to the service of a TCP port. The client opens one QUIC connection per request.
//! Limits: `HTTP3_HEADER_BYTES_MAX`, and those of QUIC.

mod control;
mod frame;
mod qpack;
mod request;
mod streams;
#[cfg(test)]
mod tests;

pub use streams::Http3Streams;

use self::control::ControlStreams;
use self::request::{RequestOwner, RequestStream};
use crate::quic::{Quic, QuicConnection, QuicError, QuicShared, UNIDIRECTIONAL};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use rayos_socket::stream::SocketOwner;
use rayos_socket::stream::StreamId;

limits! {
    /// Size of an HTTP/3 header block, compressed or decoded; exceeding it closes the connection.
    HTTP3_HEADER_BYTES_MAX = 16 * 1024;
}

counters! {
    /// HTTP/3 traffic and error counters.
    pub struct Counters: "http3" {
        /// Requests from HTTP/3 clients.
        requests_accepted,
        /// Requests to HTTP/3 servers.
        requests_sent,
        /// Messages with invalid headers or a wrong length.
        malformed_messages,
        /// Connections closed because of an HTTP/3 violation other than a malformed message.
        protocol_errors,
    }
}

/// HTTP/3 state of one connection.
#[derive(Default)]
struct Session {
    control: ControlStreams,
    /// Keyed by stream id without its two lowest bits.
    requests: BTreeMap<u32, Box<RequestStream>>,
}

/// The port of a service, and the requests that it has not accepted yet.
struct Backlog(u16, VecDeque<StreamId>);

pub struct Http3 {
    pub quic: Quic,
    pub counters: Counters,
    sessions: BTreeMap<u32, Session>,
    /// Keyed by QUIC port.
    backlogs: BTreeMap<u16, Backlog>,
    events: BTreeSet<(SocketOwner, StreamId)>,
}

impl Http3 {
    pub fn new(quic: Quic) -> Self {
        Self {
            quic,
            counters: Counters::default(),
            sessions: BTreeMap::new(),
            backlogs: BTreeMap::new(),
            events: BTreeSet::new(),
        }
    }

    /// Delivers requests on UDP `port` to TCP port `service`. A client may have `requests` open at once.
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

    /// Processes input; called before the services run.
    pub fn step(&mut self) {
        self.quic.step();
        while let Some(serial) = self.quic.woken.pop_first() {
            let Some((connection, shared)) = self.quic.touch(serial) else {
                self.sessions.remove(&serial);
                continue;
            };
            let session = self.sessions.entry(serial).or_default();
            if connection.is_established() && connection.failure().is_none() {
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
                .is_some_and(|it| it.failure().is_some())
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

    /// Not inlined, so that TCP connections pay only for a jump.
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
    if connection.failure().is_none() {
        counters.protocol_errors += 1;
        shared.last_failure = Some((connection.path.remote, fault.1));
        connection.close(fault, shared);
    }
}
