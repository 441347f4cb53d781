//! Byte streams, backed by TCP connections or, in tests, by memory.

#[cfg(not(target_os = "none"))]
pub mod memory;

use crate::packet::Endpoint;
use alloc::boxed::Box;
use core::net::IpAddr;
use rayos_base::fixed::{Handle, Vec};

/// Maximum number of bytes moved by one `forward`.
const FORWARD_BYTES: usize = 4096;

/// A connection handle. It includes a generation number, so that stale handles are detected.
pub type StreamId = Handle;

/// Identifies the server that owns a connection. The value is the index of the server's event queue, and is less than
/// `TCP_EVENT_QUEUES_MAX`.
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

    /// Hands an idle connection back to its listener. When the client sends more data, `accept` returns the connection
    /// again, possibly with a different id.
    fn park(&mut self, id: StreamId, port: u16);

    /// Returns the next connection that has a new event. Each socket owner sees only its own connections.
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

    /// Continues an outgoing connection with TLS. The stream is `Connecting` until the server has proved to be `host`.
    fn start_tls(&mut self, _id: StreamId, _host: &str) -> Result<(), ConnectError> {
        Err(ConnectError::Unreachable)
    }

    /// Opens a stream for one request to an HTTP/2 server. Only the `http2` layer supports this method.
    ///
    /// If a client is given, the stream's memory is charged to that client.
    fn connect_http2(
        &mut self,
        _remote: Endpoint,
        _tls_mode: &TlsMode,
        _client: Option<IpAddr>,
    ) -> Result<StreamId, ConnectError> {
        Err(ConnectError::Unreachable)
    }

    /// Charges the buffers of the upstream connection `id` to `client`.
    ///
    /// By default they are charged to the upstream server. One stalled client could then use up that server's share of
    /// memory and block its other clients.
    fn charge_to(&mut self, id: StreamId, client: IpAddr);

    /// Names the client for which a proxy has just opened the connection `id`.
    ///
    /// If the server is a Linux container behind this node's router, it sees this client and not the node.
    fn set_client(&mut self, id: StreamId, client: IpAddr);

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

    /// Returns the number of written bytes that the peer has not acknowledged yet.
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
