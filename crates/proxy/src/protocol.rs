//! The version of HTTP that the instances of a service speak.

use core::net::IpAddr;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, Protection};
use rayos_socket::stream::{ConnectError, StreamId, Streams};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpstreamProtocol {
    Http1,
    Http2,
}

impl UpstreamProtocol {
    /// Connects to an instance. The caller reads and writes HTTP/1.1 regardless of the protocol on the wire.
    pub(crate) fn connect(
        self,
        to: Endpoint,
        tls_mode: &Protection,
        client: Option<IpAddr>,
        streams: &mut dyn Streams,
    ) -> Result<StreamId, ConnectError> {
        match self {
            Self::Http1 => streams.connect_with(to, tls_mode, Alpn::Http1),
            Self::Http2 => streams.connect_http2(to, tls_mode, client),
        }
    }
}
