//! Byte streams: TCP connections, or memory in a test.

#[cfg(not(target_os = "none"))]
pub mod memory;

use crate::packet::Endpoint;
use alloc::boxed::Box;
use core::net::IpAddr;
use rayos_base::fixed::{Handle, Vec};

/// What goes from one connection to another at once.
const FORWARD_BYTES: usize = 4096;

/// Names one life of one connection.
pub type StreamId = Handle;

/// A server that hears of its own connections: the number of its list, below `TCP_AUDIENCES_MAX`.
pub type SocketOwner = u8;

/// The application protocols that one side offers (RFC 7301).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Alpn {
    #[default]
    None,
    Http1,
    Http2,
    /// HTTP/2, or else HTTP/1.
    Http,
    /// Only over QUIC.
    Http3,
}

/// How a connection to a server is protected.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Protection {
    #[default]
    None,
    /// TLS; the server must have a certificate for this name or address.
    Tls(Box<str>),
    /// Mutual TLS to the node at that address, which hands the connection to its own port.
    Cluster,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StreamState {
    /// We have asked for it and wait for the other side.
    Connecting,
    Open,
    /// The other side sends nothing more; what it sent may still be read, and we may write.
    Ended,
    /// Over, by either side or by time; nothing can be read or written.
    Closed,
}

/// Why there is no connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ConnectError {
    /// All connections are in use.
    Full,
    /// There is no way to that address.
    Unreachable,
}

/// Connections by their ids. An id whose connection is gone reads nothing and takes nothing.
pub trait Streams {
    /// The oldest connection that was opened from outside to the port and was not taken yet.
    /// At a port for requests, only once the client has said something.
    fn accept(&mut self, port: u16) -> Option<StreamId>;

    /// Gives a connection back to its port for requests until the client says more. Then
    /// `accept` brings it again, maybe under another id.
    fn park(&mut self, id: StreamId, port: u16);

    /// A connection to which something has happened since it was named last. Each audience
    /// hears of its own.
    fn next_event(&mut self) -> Option<StreamId>;

    fn connect(&mut self, remote: Endpoint) -> Result<StreamId, ConnectError>;

    /// The same with TLS, if asked for: it is `Connecting` until the server is authenticated.
    fn connect_with(
        &mut self,
        remote: Endpoint,
        tls_mode: &Protection,
        _alpn: Alpn,
    ) -> Result<StreamId, ConnectError> {
        match tls_mode {
            Protection::None => self.connect(remote),
            _ => Err(ConnectError::Unreachable),
        }
    }

    /// A stream for one request to a server that speaks HTTP/2. Only the layer `http2` has these.
    /// Its memory counts for the client on whose behalf it is, if there is one.
    fn connect_http2(
        &mut self,
        _remote: Endpoint,
        _tls_mode: &Protection,
        _client: Option<IpAddr>,
    ) -> Result<StreamId, ConnectError> {
        Err(ConnectError::Unreachable)
    }

    /// Counts the buffers of a connection to a server towards the client that it serves. Otherwise one client's stalled
    /// transfers would use up the server's share, which all its clients need.
    fn charge_to(&mut self, id: StreamId, client: IpAddr);

    /// Short writes do not wait for the confirmation of earlier ones, as with `TCP_NODELAY`.
    fn set_no_delay(&mut self, id: StreamId);

    /// Was it opened with this protection? Of accepted connections, only those without TLS have `None`.
    fn has_tls_mode(&self, _id: StreamId, tls_mode: &Protection) -> bool {
        *tls_mode == Protection::None
    }

    fn state(&self, id: StreamId) -> StreamState;

    /// A sentence on why the connection is over, where that is an error.
    fn failure(&self, _id: StreamId) -> Option<&'static str> {
        None
    }

    /// Our end of it.
    fn local(&self, id: StreamId) -> Option<Endpoint>;

    fn remote(&self, id: StreamId) -> Option<Endpoint>;

    /// The oldest received bytes that lie in one run; there may be more behind them once
    /// these are consumed.
    fn readable(&self, id: StreamId) -> &[u8];

    fn consume(&mut self, id: StreamId, count: usize);

    /// Moves received bytes on to another connection, at most `most`, and says how many. What
    /// that one has no room for stays, and so slows its sender down.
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

    /// Bytes that were written and that the other side has not confirmed.
    fn unacknowledged(&self, id: StreamId) -> usize;

    /// Takes as many bytes as fit and says how many.
    fn write(&mut self, id: StreamId, bytes: &[u8]) -> usize;

    /// Nothing more is written; what was written goes out.
    fn finish(&mut self, id: StreamId);

    /// Ends the connection without saying why.
    fn abort(&mut self, id: StreamId);

    /// Nobody will use the id again. What was written still goes out.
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
