//! Byte streams: TCP connections, or memory in a test.

#[cfg(not(target_os = "none"))]
pub mod memory;

use crate::packet::Endpoint;
use alloc::boxed::Box;
use core::net::IpAddr;
use rayos_base::fixed::{Handle, Vec};

/// Maximum number of bytes moved by one `forward`.
const FORWARD_BYTES: usize = 4096;

/// Generational handle of a connection.
pub type StreamId = Handle;

/// Identifies the server that owns a connection, by the index of its event queue. Below `TCP_AUDIENCES_MAX`.
pub type SocketOwner = u8;

/// The application protocols that one side offers (RFC 7301).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Alpn {
    #[default]
    None,
    Http1,
    Http2,
    /// HTTP/2, with HTTP/1 as the fallback.
    Http,
    /// HTTP/3, which is offered only over QUIC.
    Http3,
}

/// How a connection to a server is protected.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum TlsMode {
    #[default]
    None,
    /// TLS; the server must have a certificate for this name or address.
    Tls(Box<str>),
    /// Mutual TLS to the node at the server's address. That node passes the connection to the requested local port.
    Cluster,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamState {
    /// An outgoing connection that is not established yet.
    Connecting,
    Open,
    /// The peer has finished sending. Buffered data can still be read, and we may write.
    Ended,
    /// Closed by either side or by a timeout; nothing can be read or written.
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectError {
    /// All connections are in use.
    Full,
    /// There is no route to the address.
    Unreachable,
}

/// Connections addressed by id. Reads and writes on a closed connection transfer nothing.
pub trait Streams {
    /// Accepts the oldest pending connection on `port`. On a port opened with `listen_for_requests`, a connection is
    /// pending only once it has data.
    fn accept(&mut self, port: u16) -> Option<StreamId>;

    /// Returns an idle connection to its listener. When the client sends more, `accept` yields it again, possibly under
    /// another id.
    fn park(&mut self, id: StreamId, port: u16);

    /// Returns a connection that has had an event since it was last returned. Each socket owner sees only its own
    /// connections.
    fn next_event(&mut self) -> Option<StreamId>;

    fn connect(&mut self, remote: Endpoint) -> Result<StreamId, ConnectError>;

    /// Like `connect`, with optional TLS. The stream is `Connecting` until the server is authenticated.
    fn connect_with(
        &mut self,
        remote: Endpoint,
        tls_mode: &TlsMode,
        _alpn: Alpn,
    ) -> Result<StreamId, ConnectError> {
        match tls_mode {
            TlsMode::None => self.connect(remote),
            _ => Err(ConnectError::Unreachable),
        }
    }

    /// Opens a stream for one request to an HTTP/2 server; supported only by the `http2` layer. Its memory is charged
    /// to the client, if one is given.
    fn connect_http2(
        &mut self,
        _remote: Endpoint,
        _tls_mode: &TlsMode,
        _client: Option<IpAddr>,
    ) -> Result<StreamId, ConnectError> {
        Err(ConnectError::Unreachable)
    }

    /// Charges the buffers of an upstream connection to the client that it serves. Otherwise one client's stalled
    /// transfers would exhaust the upstream server's share of memory, which all its clients need.
    fn charge_to(&mut self, id: StreamId, client: IpAddr);

    /// Disables Nagle's algorithm, like `TCP_NODELAY`.
    fn set_no_delay(&mut self, id: StreamId);

    /// Whether the connection was opened with this mode. An accepted connection matches `None` only if it has no TLS.
    fn has_tls_mode(&self, _id: StreamId, tls_mode: &TlsMode) -> bool {
        *tls_mode == TlsMode::None
    }

    fn state(&self, id: StreamId) -> StreamState;

    /// The error message, if the connection ended with an error.
    fn failure(&self, _id: StreamId) -> Option<&'static str> {
        None
    }

    fn local(&self, id: StreamId) -> Option<Endpoint>;

    fn remote(&self, id: StreamId) -> Option<Endpoint>;

    /// The next contiguous received bytes; more may follow once they are consumed.
    fn readable(&self, id: StreamId) -> &[u8];

    fn consume(&mut self, id: StreamId, count: usize);

    /// Moves at most `limit` received bytes to another connection and returns the count. Bytes that do not fit stay
    /// unread, which applies backpressure.
    fn forward(&mut self, from: StreamId, to: StreamId, limit: usize) -> usize {
        let mut bounce = Vec::<u8, FORWARD_BYTES>::new();
        let bytes = self.readable(from);
        let count = bytes.len().min(limit).min(FORWARD_BYTES);
        if count == 0 || bounce.extend_from_slice(&bytes[..count]).is_err() {
            return 0;
        }
        let written = self.write(to, &bounce);
        self.consume(from, written);
        written
    }

    fn write_space(&self, id: StreamId) -> usize;

    /// Bytes written but not yet acknowledged by the peer.
    fn unacknowledged(&self, id: StreamId) -> usize;

    /// Writes as many bytes as fit and returns the count.
    fn write(&mut self, id: StreamId, bytes: &[u8]) -> usize;

    /// Shuts down the sending side; pending output is still sent.
    fn finish(&mut self, id: StreamId);

    /// Resets the connection.
    fn abort(&mut self, id: StreamId);

    /// Invalidates the id; pending output is still sent.
    fn release(&mut self, id: StreamId);
}

impl Alpn {
    pub const fn names(self) -> &'static [&'static str] {
        match self {
            Self::None => &[],
            Self::Http1 => &["http/1.1", "http/1.0"],
            Self::Http2 => &["h2"],
            Self::Http3 => &["h3"],
            Self::Http => &["h2", "http/1.1", "http/1.0"],
        }
    }
}
