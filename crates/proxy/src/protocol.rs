//! The version of HTTP that the instances of a service speak.

use core::net::IpAddr;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, Protection};
use rayos_socket::stream::{ConnectError, StreamId, Streams};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Http1,
    Http2,
}

impl Protocol {
    /// Either way, the caller writes and reads HTTP/1.1.
    pub fn connect(
        self,
        to: Endpoint,
        protection: &Protection,
        client: Option<IpAddr>,
        streams: &mut dyn Streams,
    ) -> Result<StreamId, ConnectError> {
        match self {
            Self::Http1 => streams.connect_with(to, protection, Alpn::Http1),
            Self::Http2 => streams.connect_http2(to, protection, client),
        }
    }
}
