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
pub(crate) mod incoming;
pub(crate) mod memory;
pub(crate) mod outgoing;
mod receive;
mod send;
mod streams;
#[cfg(test)]
mod tests;

use self::connection::Connection;
use self::memory::HttpMemory;
use self::streams::Http2Streams;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{StreamId, Streams};

limits! {
    /// Concurrent streams per HTTP/2 connection; clients assume this value until they receive SETTINGS.
    HTTP2_STREAMS_MAX = 100;
    /// Size of an HTTP/2 header block, compressed or decoded; exceeding it closes the connection.
    HTTP2_HEADER_BYTES_MAX = 32 * 1024;
    /// Memory for buffers and receive windows of all HTTP/2 connections, capped at a quarter of the heap.
    HTTP2_MEMORY_BYTES_MAX = 256 << 20;
}

/// The `failure` of a request that the server did not process because it was closing the connection.
pub const UNPROCESSED: &str = "the server is closing the connection";

counters! {
    /// HTTP/2 traffic and error counters.
    pub struct Counters: "http2" {
        /// HTTP/2 connections from clients.
        connections_accepted,
        /// HTTP/2 connections to servers.
        connections_opened,
        /// Requests from HTTP/2 clients.
        streams_accepted,
        /// Requests to HTTP/2 servers.
        streams_opened,
        /// Requests refused because their connection reached its limit of concurrent streams.
        streams_refused,
        /// Streams and connections refused or closed for lack of memory.
        out_of_memory,
        /// Messages with invalid headers or a wrong length.
        malformed_messages,
        /// HTTP/2 protocol violations not covered by another counter.
        protocol_errors,
        /// Connections closed because of too many cancelled or invalid requests.
        reset_floods,
        /// Connections closed because of too many frames without content, such as PING and SETTINGS.
        control_floods,
        /// Connections closed because a header block was split across too many frames.
        continuation_floods,
        /// Connections closed because a header block was too large.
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
    /// Keyed by serial number, which the fields below also use.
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

    /// Processes input and returns the streams for one step. Dropping them flushes the output.
    pub fn over<'a>(&'a mut self, now: Instant, below: &'a mut dyn Streams) -> impl Streams + 'a {
        self.shared.now = now;
        Http2Streams::new(self, below)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let shared = &self.shared;
        match self.unread.is_empty() && shared.events.is_empty() && shared.requests.is_empty() {
            true => (!self.connections.is_empty()).then_some(self.sweep_at),
            false => Some(Instant::ZERO),
        }
    }

    pub fn set_spare_bytes(&mut self, bytes: usize) {
        self.shared.memory.set_spare(bytes);
    }

    pub fn connections(&self) -> usize {
        self.by_transport.len()
    }

    pub const fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    pub fn usage(&self) -> Usage {
        let usage = self.shared.memory.usage("HTTP2_MEMORY_BYTES_MAX");
        usage.refused(self.shared.counters.out_of_memory)
    }

    /// Polls every connection, as in-memory streams raise no events.
    #[cfg(not(target_os = "none"))]
    pub fn wake_all(&mut self) {
        self.unread.extend(self.connections.keys());
    }
}
