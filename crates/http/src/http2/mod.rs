//! HTTP/2 (RFC 9113) as a layer over `Streams`, for users of HTTP/1.1.
//!
//! Each HTTP/2 stream appears to the layer above as a separate connection that carries one HTTP/1.1 request and its
//! response, with trailers after the last chunk. Connections that do not start with the preface pass through untouched.
//! Limits: `HTTP2_STREAMS_MAX` and `HTTP2_HEADER_BYTES_MAX` per connection, and one `HttpMemory` for all.

mod connection;
mod frame;
pub(crate) mod head;
pub(crate) mod hpack;
mod huffman;
pub(crate) mod memory;
pub(crate) mod message;
mod receive;

use self::connection::Connection;
use self::memory::HttpMemory;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use connection::{CONNECTION_BYTES, Role, STREAM_BYTES, Stream, WINDOW_INITIAL};
use core::net::IpAddr;
use memory::{PeerAccount, ReservePurpose};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::ClientKey;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, ConnectError, StreamId, StreamState, Streams, TlsMode};

/// The range of connection serial numbers, which serve as the slot in a stream's id. No lower layer has slots in this
/// range.
const SERIALS: core::ops::Range<u32> = 1 << 30..1 << 31;
/// The reserved method that starts the preface. Clients do not split it across segments.
const PREFACE_METHOD: &[u8] = b"PRI ";
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

limits! {
    /// The maximum number of concurrent streams per HTTP/2 connection. Clients assume this before SETTINGS.
    HTTP2_STREAMS_MAX = 100;
    /// The maximum size of an HTTP/2 header block, encoded or decoded. A larger one closes the connection.
    HTTP2_HEADER_BYTES_MAX = 32 * 1024;
    /// The memory limit for all HTTP/2 buffers and receive windows, capped at a quarter of the heap.
    HTTP2_MEMORY_BYTES_MAX = 1 << 30;
}

/// The failure message for a request that the server skipped because the connection was closing.
pub const UNPROCESSED_REQUEST_ERROR: &str = "the server is closing the connection";

counters! {
    /// HTTP/2 traffic and error counters.
    pub struct Counters: "http2" {
        /// The number of HTTP/2 connections accepted from clients.
        connections_accepted,
        /// The number of HTTP/2 connections opened to servers.
        connections_opened,
        /// The number of requests accepted from HTTP/2 clients.
        streams_accepted,
        /// The number of requests sent to HTTP/2 servers.
        streams_opened,
        /// The number of requests refused because their connection had too many concurrent streams.
        streams_refused,
        /// The number of streams and connections refused or closed for lack of memory.
        out_of_memory,
        /// The number of HTTP/2 messages with invalid headers or a wrong length.
        malformed_messages,
        /// The number of HTTP/2 protocol violations that no other counter covers.
        protocol_errors,
        /// The number of connections closed because of too many cancelled or invalid requests.
        reset_floods,
        /// The number of connections closed for too many frames without content, such as PING and SETTINGS.
        control_floods,
        /// The number of connections closed because a header block was split across too many frames.
        continuation_floods,
        /// The number of connections closed because a header block was too large.
        header_bombs,
    }
}

/// State shared by all connections.
struct Shared {
    now: Instant,
    counters: Counters,
    memory: HttpMemory,
    /// Streams with a pending readiness event.
    events: VecDeque<StreamId>,
    /// New streams and their ports, queued for `accept`.
    requests: VecDeque<(u16, StreamId)>,
}

pub struct Http2 {
    /// The connections by serial number. The fields below refer to connections by the same number.
    connections: BTreeMap<u32, Box<Connection>>,
    by_transport: BTreeMap<StreamId, u32>,
    to_servers: BTreeMap<u32, Endpoint>,
    /// Connections that may have frames to read.
    unread: BTreeSet<u32>,
    /// Connections that may have frames to send.
    dirty: BTreeSet<u32>,
    last_serial: u32,
    sweep_at: Instant,
    shared: Shared,
}

impl Http2 {
    pub fn new(heap_bytes: usize) -> Self {
        Self {
            connections: BTreeMap::new(),
            by_transport: BTreeMap::new(),
            to_servers: BTreeMap::new(),
            unread: BTreeSet::new(),
            dirty: BTreeSet::new(),
            last_serial: 0,
            sweep_at: Instant::ZERO,
            shared: Shared {
                now: Instant::ZERO,
                counters: Counters::default(),
                memory: HttpMemory::new(HTTP2_MEMORY_BYTES_MAX.min(heap_bytes / 4)),
                events: VecDeque::new(),
                requests: VecDeque::new(),
            },
        }
    }

    /// Processes input from `below`, and returns a `Streams` to use for one step. Dropping the returned value flushes
    /// the output.
    pub fn layer_over<'a>(
        &'a mut self,
        now: Instant,
        below: &'a mut dyn Streams,
    ) -> impl Streams + 'a {
        self.shared.now = now;
        Http2Streams::new(self, below)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let shared = &self.shared;
        if self.unread.is_empty() && shared.events.is_empty() && shared.requests.is_empty() {
            (!self.connections.is_empty()).then_some(self.sweep_at)
        } else {
            Some(Instant::ZERO)
        }
    }

    /// Sends GOAWAY to the clients that have not had one.
    pub fn announce_shutdown(&mut self) {
        for (serial, connection) in &mut self.connections {
            if connection.role != Role::Client && !connection.is_draining {
                connection.announce_shutdown();
                self.dirty.insert(*serial);
            }
        }
    }

    pub fn set_spare_heap_bytes(&mut self, bytes: usize) {
        self.shared.memory.set_spare_heap_bytes(bytes);
    }

    pub fn connection_count(&self) -> usize {
        self.by_transport.len()
    }

    pub const fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    pub fn memory_usage(&self) -> Usage {
        let usage = self.shared.memory.usage("HTTP2_MEMORY_BYTES_MAX");
        usage.refused(self.shared.counters.out_of_memory)
    }

    /// Polls every connection, as in-memory streams raise no events.
    #[cfg(not(target_os = "none"))]
    pub fn wake_all(&mut self) {
        self.unread.extend(self.connections.keys());
    }
}

pub(crate) struct Http2Streams<'a> {
    http2: &'a mut Http2,
    below: &'a mut dyn Streams,
    /// Whether the next `accept` tries HTTP/2 streams before plain connections. The order alternates.
    prefers_stream: bool,
}

fn is_plain(id: StreamId) -> bool {
    !SERIALS.contains(&(id.slot() as u32))
}

impl<'a> Http2Streams<'a> {
    pub(crate) fn new(http2: &'a mut Http2, below: &'a mut dyn Streams) -> Self {
        let mut streams = Self {
            http2,
            below,
            prefers_stream: false,
        };
        if streams.http2.next_deadline().is_some() {
            streams.catch_up();
        }
        streams
    }

    /// Reads pending frames before the layer above runs, so that new requests can be accepted in the same step.
    fn catch_up(&mut self) {
        while let Some(id) = self.next_plain_event() {
            self.http2.shared.events.push_back(id);
        }
        for serial in core::mem::take(&mut self.http2.unread) {
            self.serve(serial, true);
        }
        let now = self.http2.shared.now;
        let http2 = &mut *self.http2;
        if now >= http2.sweep_at {
            http2.sweep_at = now + SWEEP_INTERVAL;
            let all = http2.connections.iter();
            let due = all.filter(|(_, it)| it.is_expired(now) || !it.out.is_empty());
            http2.dirty.extend(due.map(|(serial, _)| serial));
        }
    }

    fn next_plain_event(&mut self) -> Option<StreamId> {
        loop {
            let id = self.below.next_event()?;
            match self.http2.by_transport.get(&id) {
                Some(serial) => self.http2.unread.insert(*serial),
                None => return Some(id),
            };
        }
    }

    /// Polls a connection, and removes it once it is closed and has no streams.
    fn serve(&mut self, serial: u32, reads: bool) {
        let http2 = &mut *self.http2;
        let Some(connection) = http2.connections.get_mut(&serial) else {
            return;
        };
        let transport = connection.transport;
        if reads && connection.receive(self.below, &mut http2.shared) {
            http2.unread.insert(serial);
        }
        connection.end_step(self.below, &mut http2.shared);
        if connection.transport.is_some() {
            return;
        }
        if let Some(transport) = transport {
            http2.by_transport.remove(&transport);
            http2.to_servers.remove(&serial);
        }
        if connection.streams.is_empty() {
            http2.connections.remove(&serial);
        }
    }

    fn reserve(&mut self, account: PeerAccount, bytes: usize) -> Result<(), ConnectError> {
        let shared = &mut self.http2.shared;
        let is_granted = shared
            .memory
            .try_reserve(account, bytes, ReservePurpose::Start);
        shared.counters.out_of_memory += u64::from(!is_granted);
        if !is_granted {
            return Err(ConnectError::Full);
        }
        Ok(())
    }

    /// Takes over a transport, or drops it if there is no memory.
    fn add_connection(
        &mut self,
        role: Role,
        account: PeerAccount,
        transport: StreamId,
    ) -> Result<u32, ConnectError> {
        if let Err(full) = self.reserve(account, CONNECTION_BYTES) {
            self.below.abort(transport);
            self.below.release(transport);
            return Err(full);
        }
        self.below.set_no_delay(transport);
        let http2 = &mut *self.http2;
        let serial = loop {
            let next = Some(http2.last_serial + 1).filter(|it| SERIALS.contains(it));
            http2.last_serial = next.unwrap_or(SERIALS.start);
            if !http2.connections.contains_key(&http2.last_serial) {
                break http2.last_serial;
            }
        };
        let connection = Connection::new(http2.shared.now, serial, role, account, transport);
        http2.connections.insert(serial, Box::new(connection));
        http2.by_transport.insert(transport, serial);
        http2.unread.insert(serial);
        Ok(serial)
    }

    fn accept_plain(&mut self, port: u16) -> Option<StreamId> {
        loop {
            let id = self.below.accept(port)?;
            if !self.below.readable(id).starts_with(PREFACE_METHOD) {
                return Some(id);
            }
            let Some(remote) = self.below.remote(id) else {
                return Some(id);
            };
            let account = PeerAccount::Client(ClientKey::of(remote.address));
            let added = self.add_connection(Role::Server { port }, account, id);
            self.http2.shared.counters.connections_accepted += u64::from(added.is_ok());
        }
    }

    /// Returns the next new request, skipping any that were cancelled while they were queued.
    fn accept_stream(&mut self, port: u16) -> Option<StreamId> {
        loop {
            let requests = &mut self.http2.shared.requests;
            let (_, id) = requests.remove(requests.iter().position(|(at, _)| *at == port)?)?;
            match self.state(id) {
                StreamState::Closed => self.release(id),
                _ => return Some(id),
            }
        }
    }

    /// Finds a connection to the server that has room for another request, or opens a new connection.
    fn connection_to(
        &mut self,
        remote: Endpoint,
        tls_mode: &TlsMode,
        account: PeerAccount,
    ) -> Result<u32, ConnectError> {
        let http2 = &*self.http2;
        let is_usable = |serial| {
            http2
                .connections
                .get(serial)
                .filter(|it| it.accepts_requests())
                .and_then(|it| it.transport)
                .is_some_and(|it| self.below.has_tls_mode(it, tls_mode))
        };
        let mut known = http2.to_servers.iter();
        if let Some((serial, _)) = known.find(|(serial, to)| **to == remote && is_usable(*serial)) {
            return Ok(*serial);
        }
        let transport = self.below.connect_with(remote, tls_mode, Alpn::Http2)?;
        let serial = self.add_connection(Role::Client, account, transport)?;
        self.http2.to_servers.insert(serial, remote);
        self.http2.shared.counters.connections_opened += 1;
        Ok(serial)
    }

    fn streams_to(&self, remote: Endpoint) -> usize {
        let own = self
            .http2
            .to_servers
            .iter()
            .filter(|(_, to)| **to == remote);
        let connections = own.filter_map(|(serial, _)| self.http2.connections.get(serial));
        connections.map(|it| it.streams.len()).sum()
    }

    fn find(&self, id: StreamId) -> Option<(&Connection, &Stream)> {
        let connection = self.http2.connections.get(&(id.slot() as u32))?;
        Some((connection, connection.streams.get(&id.generation())?))
    }

    /// The underlying connection of a stream.
    fn transport(&self, id: StreamId) -> Option<StreamId> {
        if is_plain(id) {
            Some(id)
        } else {
            self.find(id)?.0.transport
        }
    }

    /// Calls `act` with the stream's connection and key. This is not inlined, to keep the path for plain connections
    /// fast.
    #[inline(never)]
    fn with_stream<T: Default>(
        &mut self,
        id: StreamId,
        act: impl FnOnce(&mut Connection, u32, &mut dyn Streams, &mut Shared) -> T,
    ) -> T {
        let serial = id.slot() as u32;
        let http2 = &mut *self.http2;
        let Some(connection) = http2.connections.get_mut(&serial) else {
            return T::default();
        };
        http2.dirty.insert(serial);
        act(connection, id.generation(), self.below, &mut http2.shared)
    }
}

impl Drop for Http2Streams<'_> {
    fn drop(&mut self) {
        while let Some(serial) = self.http2.dirty.pop_first() {
            self.serve(serial, false);
        }
    }
}

impl Streams for Http2Streams<'_> {
    fn accept(&mut self, port: u16) -> Option<StreamId> {
        self.prefers_stream = !self.prefers_stream && !self.http2.shared.requests.is_empty();
        if self.prefers_stream {
            self.accept_stream(port).or_else(|| self.accept_plain(port))
        } else {
            self.accept_plain(port).or_else(|| self.accept_stream(port))
        }
    }

    fn park(&mut self, id: StreamId, port: u16) {
        if is_plain(id) {
            self.below.park(id, port)
        } else {
            self.release(id)
        }
    }

    fn next_event(&mut self) -> Option<StreamId> {
        let known = self.http2.shared.events.pop_front();
        known.or_else(|| self.next_plain_event())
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
        self.below.connect_with(remote, tls_mode, alpn)
    }

    fn has_tls_mode(&self, id: StreamId, tls_mode: &TlsMode) -> bool {
        self.below
            .has_tls_mode(self.transport(id).unwrap_or(id), tls_mode)
    }

    fn connect_http2(
        &mut self,
        remote: Endpoint,
        tls_mode: &TlsMode,
        client: Option<IpAddr>,
    ) -> Result<StreamId, ConnectError> {
        const BYTES: usize = STREAM_BYTES + WINDOW_INITIAL;
        let account = PeerAccount::Server(ClientKey::of(remote.address), remote.port);
        // Streams to an unresponsive server must not exhaust the memory, however many clients use that server.
        if self.streams_to(remote) * BYTES > 3 * self.http2.shared.memory.free() {
            self.http2.shared.counters.out_of_memory += 1;
            return Err(ConnectError::Full);
        }
        let serial = self.connection_to(remote, tls_mode, account)?;
        let account = client.map_or(account, |it| PeerAccount::Client(ClientKey::of(it)));
        self.reserve(account, BYTES)?;
        self.http2.shared.counters.streams_opened += 1;
        let connection = self.http2.connections.get_mut(&serial);
        let (key, stream) = connection
            .ok_or(ConnectError::Full)?
            .add_stream(account, BYTES);
        stream.request.is_https = matches!(tls_mode, TlsMode::Tls(_));
        Ok(StreamId::new(serial, key))
    }

    fn set_client(&mut self, id: StreamId, client: IpAddr) {
        if let Some(transport) = self.transport(id) {
            self.below.set_client(transport, client);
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

    fn state(&self, id: StreamId) -> StreamState {
        if is_plain(id) {
            self.below.state(id)
        } else {
            self.find(id)
                .map_or(StreamState::Closed, |(it, stream)| it.state(stream))
        }
    }

    fn failure(&self, id: StreamId) -> Option<&'static str> {
        if is_plain(id) {
            self.below.failure(id)
        } else {
            self.find(id)?.1.failure
        }
    }

    fn local(&self, id: StreamId) -> Option<Endpoint> {
        self.below.local(self.transport(id)?)
    }

    fn remote(&self, id: StreamId) -> Option<Endpoint> {
        self.below.remote(self.transport(id)?)
    }

    fn readable(&self, id: StreamId) -> &[u8] {
        if is_plain(id) {
            self.below.readable(id)
        } else {
            self.find(id).map_or(&[], |(_, it)| it.incoming.readable())
        }
    }

    fn consume(&mut self, id: StreamId, count: usize) {
        if is_plain(id) {
            self.below.consume(id, count)
        } else {
            self.with_stream(id, |it, key, _, shared| it.consume(key, count, shared))
        }
    }

    fn write_space(&self, id: StreamId) -> usize {
        if is_plain(id) {
            self.below.write_space(id)
        } else {
            self.find(id)
                .map_or(0, |(it, stream)| it.write_space(stream, self.below))
        }
    }

    /// For an HTTP/2 stream, the count covers its whole connection.
    fn unacknowledged(&self, id: StreamId) -> usize {
        self.transport(id)
            .map_or(0, |it| self.below.unacknowledged(it))
    }

    fn write(&mut self, id: StreamId, bytes: &[u8]) -> usize {
        if is_plain(id) {
            self.below.write(id, bytes)
        } else {
            self.with_stream(id, |it, key, below, shared| {
                it.write(key, bytes, below, shared)
            })
        }
    }

    fn finish(&mut self, id: StreamId) {
        if is_plain(id) {
            self.below.finish(id)
        } else {
            self.with_stream(id, |it, key, _, _| it.finish(key))
        }
    }

    fn abort(&mut self, id: StreamId) {
        if is_plain(id) {
            self.below.abort(id)
        } else {
            self.with_stream(id, |it, key, _, shared| it.abort(key, shared))
        }
    }

    fn release(&mut self, id: StreamId) {
        if is_plain(id) {
            self.below.release(id)
        } else {
            self.with_stream(id, |it, key, _, shared| it.release(key, shared))
        }
    }
}

#[cfg(test)]
mod tests;
