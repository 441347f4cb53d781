//! A parsed request.

use crate::websocket::WebSocketHandshake;
use core::net::IpAddr;
use rayos_base::span::TraceContext;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    Get,
    Head,
    Post,
    Put,
    Delete,
    Patch,
    Options,
    Trace,
    Connect,
}

impl Method {
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "GET" => Self::Get,
            "HEAD" => Self::Head,
            "POST" => Self::Post,
            "PUT" => Self::Put,
            "DELETE" => Self::Delete,
            "PATCH" => Self::Patch,
            "OPTIONS" => Self::Options,
            "TRACE" => Self::Trace,
            "CONNECT" => Self::Connect,
            _ => return None,
        })
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Head => "HEAD",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
            Self::Patch => "PATCH",
            Self::Options => "OPTIONS",
            Self::Trace => "TRACE",
            Self::Connect => "CONNECT",
        }
    }
}

/// How the body of a message is delimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Framing {
    None,
    Length(usize),
    Chunked,
}

/// The head of a request, borrowing from the received bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RequestHead<'a> {
    pub method: Method,
    /// Begins with a slash and is still percent-encoded; `*` for the server as a whole.
    pub path: &'a str,
    pub query: Option<&'a str>,
    /// The host and port that the client addressed; required in HTTP/1.1.
    pub host: Option<&'a str>,
    /// Media types that the client understands.
    pub accept: Option<&'a [u8]>,
    pub authorization: Option<&'a [u8]>,
    /// The origin of the page that made a browser send the request.
    pub origin: Option<&'a [u8]>,
    pub if_none_match: Option<&'a [u8]>,
    /// The `traceparent` header.
    pub trace: Option<&'a [u8]>,
    /// The `tracestate` header.
    pub trace_state: Option<&'a [u8]>,
    pub websocket: WebSocketHandshake<'a>,
    pub framing: Framing,
    pub expects_continue: bool,
    pub keeps_alive: bool,
    /// HTTP/1.0 has no chunked encoding.
    pub is_version_1_1: bool,
}

/// A complete request, as passed to a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HttpRequest<'a> {
    pub peer: IpAddr,
    /// The local port.
    pub port: u16,
    pub head: &'a RequestHead<'a>,
    /// With chunk framing removed.
    pub body: &'a [u8],
    /// Parent trace context for work on this request.
    pub cause: Option<TraceContext>,
}
