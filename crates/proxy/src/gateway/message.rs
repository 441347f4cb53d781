//! Parses and rewrites the heads of proxied HTTP/1.x messages.
//!
//! Ambiguous messages are rejected to prevent smuggling (RFC 9112, 11.2). Hop-by-hop headers are removed.

use alloc::vec::Vec;
use core::mem::MaybeUninit;
use core::net::IpAddr;
use rayos_base::fixed::Vec as FixedVec;
use rayos_http::http1::{self, Header, ParseError};
use rayos_http::limits::{HTTP_HEADER_BYTES_MAX, HTTP_HEADERS_MAX};
use rayos_http::{BodyFraming, ServerConnection, StatusCode};
use rayos_socket::stream::{StreamId, Streams};

type Headers<'a> = FixedVec<Header<'a>, HTTP_HEADERS_MAX>;

/// Status and message with which the gateway rejects a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MeshRejection(pub StatusCode, pub &'static str);

const HOPS_MAX: usize = 8;
const MALFORMED: MeshRejection = MeshRejection(
    StatusCode::BAD_REQUEST,
    "this is not a valid HTTP/1.x request",
);
const BAD_LENGTH: MeshRejection = MeshRejection(
    StatusCode::BAD_REQUEST,
    "the length of the body is ambiguous",
);
const TOO_LONG: MeshRejection = MeshRejection(
    StatusCode::HEADERS_TOO_LARGE,
    "the headers are longer than 8192 bytes, or more than 64",
);
pub(crate) const LONG_RESPONSE: &str =
    "the headers of the answer are longer than 8192 bytes, or more than 64";

pub struct MeshRequest<'a> {
    pub method: &'a str,
    /// The request target. If the client sent an absolute URL, the scheme and host have been removed.
    pub target: &'a str,
    /// The host name, without the port.
    pub host: &'a str,
    headers: Headers<'a>,
    pub http: ServerConnection,
    is_version_1_1: bool,
    /// Whether the client asks to upgrade to another protocol, such as WebSocket.
    pub upgrades: bool,
    is_https: bool,
    /// Whether it came to port 80 or 443.
    pub(crate) is_for_virtual_host: bool,
    /// The client's first `traceparent`, which is not among `headers`.
    pub(crate) traceparent: Option<&'a [u8]>,
    /// Length of the head in bytes.
    pub length: usize,
}

impl<'a> MeshRequest<'a> {
    /// Parses a request head. Returns `None` while the head is incomplete.
    pub fn parse(bytes: &'a [u8]) -> Result<Option<Self>, MeshRejection> {
        let mut slots = [MaybeUninit::uninit(); HTTP_HEADERS_MAX];
        let (method, target, head) = match http1::parse_request(bytes, &mut slots) {
            Ok(Some(parsed)) => parsed,
            Ok(None) if bytes.len() < HTTP_HEADER_BYTES_MAX => return Ok(None),
            Ok(None) | Err(ParseError::TooManyHeaders) => return Err(TOO_LONG),
            Err(_) => return Err(MALFORMED),
        };
        let body = head.request_framing().map_err(|_| BAD_LENGTH)?;

        let mut headers = Headers::new();
        headers
            .extend_from_slice(head.headers)
            .map_err(|_| TOO_LONG)?;

        // Detect loops by counting `X-Forwarded-For` headers, since every proxy adds one.
        let hops = headers
            .iter()
            .filter(|it| it.name.eq_ignore_ascii_case("x-forwarded-for"));
        if hops.count() >= HOPS_MAX {
            return Err(MeshRejection(
                StatusCode::BAD_GATEWAY,
                "loop detected: the request has passed too many proxies",
            ));
        }

        let is_version_1_1 = head.is_version_1_1;
        let (authority, target) = split_target(target).ok_or(MALFORMED)?;
        let mut hosts = headers
            .iter()
            .filter(|it| it.name.eq_ignore_ascii_case("host"));
        let host = hosts.next().map(|it| core::str::from_utf8(it.value));
        if hosts.next().is_some() || (host.is_none() && is_version_1_1) {
            return Err(MeshRejection(
                StatusCode::BAD_REQUEST,
                "exactly one Host header is needed",
            ));
        }
        let host = host.unwrap_or(Ok("")).map_err(|_| MALFORMED)?;

        let mut upgrades = head.has_connection_option(b"upgrade");
        let mut traceparent = None;
        for header in headers.iter_mut() {
            if let Some(authority) = authority.filter(|_| header.name.eq_ignore_ascii_case("host"))
            {
                // The instance must see the host by which the request was routed (RFC 9112, 3.2.2).
                header.value = authority.as_bytes();
            } else if header.name.eq_ignore_ascii_case("upgrade") {
                // Never upgrade to HTTP/2: requests in that tunnel would bypass all routes and rate limits.
                upgrades &= !header
                    .value
                    .windows(3)
                    .any(|it| it.eq_ignore_ascii_case(b"h2c"));
            } else if header.name.eq_ignore_ascii_case("traceparent") {
                traceparent = traceparent.or(Some(header.value));
            }
        }
        if traceparent.is_some() {
            headers.retain(|it| !it.name.eq_ignore_ascii_case("traceparent"));
        }

        Ok(Some(Self {
            // Reject CONNECT: the instance would then treat other clients' requests as tunnel data.
            method: Some(method)
                .filter(|it| *it != "CONNECT")
                .ok_or(MALFORMED)?,
            target,
            host: without_port(authority.unwrap_or(host).trim()),
            headers,
            http: ServerConnection::new(method, &head, body),
            is_version_1_1,
            upgrades,
            is_https: false,
            is_for_virtual_host: false,
            traceparent,
            length: head.length,
        }))
    }

    pub(crate) fn header(&self, name: &str) -> Option<&'a [u8]> {
        let mut headers = self.headers.iter();
        let found = headers.find(|it| it.name.eq_ignore_ascii_case(name));
        found.map(|it| it.value)
    }

    pub fn cookie(&self, name: &str) -> Option<&'a [u8]> {
        let mut pairs = self.header("cookie")?.split(|byte| *byte == b';');
        pairs.find_map(|pair| {
            pair.trim_ascii()
                .strip_prefix(name.as_bytes())?
                .strip_prefix(b"=")
        })
    }

    /// Whether the method is idempotent (RFC 9110, 9.2.2).
    pub(crate) fn is_idempotent(&self) -> bool {
        let methods = ["GET", "HEAD", "OPTIONS", "PUT", "DELETE", "TRACE"];
        methods.contains(&self.method)
    }

    /// Marks the request as received over TLS, whatever the client's headers claim.
    pub(crate) fn mark_as_https(&mut self) {
        self.is_https = true;
        self.headers
            .retain(|it| !it.name.eq_ignore_ascii_case("x-forwarded-proto"));
    }

    /// Returns a response, after which the connection closes.
    pub(crate) fn redirect_to_https(&self) -> Vec<u8> {
        // Old clients know only 301, which would turn other methods into GET.
        let status = match self.method {
            "GET" | "HEAD" => "301 Moved Permanently",
            _ => "308 Permanent Redirect",
        };
        let host = self.host;
        let path = self.target.strip_prefix('/').unwrap_or_default();
        let end = "Content-Length: 0\r\nConnection: close\r\n\r\n";
        alloc::format!("HTTP/1.1 {status}\r\nLocation: https://{host}/{path}\r\n{end}").into()
    }

    /// Writes the request head to send to the back end, adding the client's address.
    pub fn write_head(&self, client: IpAddr, out: &mut Vec<u8>) {
        let version = if self.is_version_1_1 { "1.1" } else { "1.0" };
        for part in [self.method, " ", self.target, " HTTP/", version, "\r\n"] {
            out.extend_from_slice(part.as_bytes());
        }
        if !self.is_version_1_1 {
            out.extend_from_slice(b"Connection: keep-alive\r\n");
        }
        write_headers(&self.headers, self.upgrades, out);
        if self.is_https {
            out.extend_from_slice(b"X-Forwarded-Proto: https\r\n");
        }
        out.extend_from_slice(alloc::format!("X-Forwarded-For: {client}\r\n\r\n").as_bytes());
    }
}

/// Splits a target into its host (absolute form only) and its path.
fn split_target(target: &str) -> Option<(Option<&str>, &str)> {
    if target.starts_with('/') || target == "*" {
        return Some((None, target));
    }
    let rest = target.split_once("://").map(|(_, rest)| rest)?;
    let end = rest.find('/')?;
    Some((rest.get(..end), rest.get(end..)?))
}

pub(crate) fn without_port(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    }
}

#[derive(Debug)]
pub enum ResponseError {
    /// The head exceeds this node's limits.
    TooLong,
    Invalid(&'static str),
}

pub struct MeshResponse<'a> {
    pub status: u16,
    reason: &'a str,
    headers: Headers<'a>,
    pub body: BodyFraming,
    /// Whether the back end accepts another request on this connection.
    pub keeps_alive: bool,
    pub length: usize,
}

impl<'a> MeshResponse<'a> {
    /// Parses a response head. Returns `None` while it is incomplete. A response to a HEAD request has no body.
    pub fn parse(bytes: &'a [u8], is_head: bool) -> Result<Option<Self>, ResponseError> {
        const MALFORMED: ResponseError = ResponseError::Invalid("the answer is not valid HTTP");
        let mut slots = [MaybeUninit::uninit(); HTTP_HEADERS_MAX];
        let (status, reason, head) = match http1::parse_response(bytes, &mut slots) {
            Ok(Some(parsed)) => parsed,
            Ok(None) if bytes.len() < HTTP_HEADER_BYTES_MAX => return Ok(None),
            Ok(None) | Err(ParseError::TooManyHeaders) => return Err(ResponseError::TooLong),
            Err(_) => return Err(MALFORMED),
        };
        let body = head
            .response_framing(status, is_head)
            .map_err(|_| MALFORMED)?;
        let mut headers = Headers::new();
        headers
            .extend_from_slice(head.headers)
            .map_err(|_| MALFORMED)?;
        let keeps_alive = head.keeps_alive() && !matches!(body, BodyFraming::Stream);
        Ok(Some(Self {
            status,
            reason,
            headers,
            body,
            keeps_alive,
            length: head.length,
        }))
    }

    /// Writes the response head to send to the client.
    pub fn write_head(&self, connection: &str, out: &mut Vec<u8>) {
        let status = self.status;
        let reason = self.reason;
        out.extend_from_slice(alloc::format!("HTTP/1.1 {status} {reason}\r\n").as_bytes());
        write_headers(&self.headers, status == 101, out);
        out.extend_from_slice(connection.as_bytes());
        out.extend_from_slice(b"\r\n");
    }
}

/// Writes all but the hop-by-hop headers (RFC 9110, 7.6.1).
fn write_headers(headers: &[Header<'_>], upgrades: bool, out: &mut Vec<u8>) {
    const HOP_BY_HOP: [&str; 4] = ["connection", "keep-alive", "proxy-connection", "te"];
    // These headers are forwarded even if `Connection` lists them. Otherwise the next server would frame the message
    // differently.
    const ALWAYS_FORWARDED: [&str; 3] = ["host", "content-length", "transfer-encoding"];

    let connection = |it: &&Header<'_>| it.name.eq_ignore_ascii_case("connection");
    for header in headers {
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        let is_named = |it: &Header<'_>| {
            let mut named = it.value.split(|byte| *byte == b',');
            named.any(|name| {
                name.trim_ascii()
                    .eq_ignore_ascii_case(header.name.as_bytes())
            })
        };
        let is_dropped = HOP_BY_HOP.into_iter().any(is)
            || (headers.iter().filter(connection).any(is_named) && !ALWAYS_FORWARDED.into_iter().any(is))
            // Drop the client's value: only this node knows how the client connected.
|| is("x-forwarded-proto")
            || is("upgrade");

        if !is_dropped || (upgrades && is("upgrade")) {
            out.extend_from_slice(header.name.as_bytes());
            out.extend_from_slice(b": ");
            out.extend_from_slice(header.value);
            out.extend_from_slice(b"\r\n");
        }
    }

    if upgrades {
        out.extend_from_slice(b"Connection: upgrade\r\n");
    }
}

/// Buffers input until `parse` returns the length of a complete head. Later bytes stay in the stream.
pub(crate) fn read_head<T, E>(
    buffer: &mut Vec<u8>,
    from: StreamId,
    streams: &mut dyn Streams,
    mut parse: impl FnMut(&[u8]) -> Result<Option<(usize, T)>, E>,
) -> Result<Option<T>, E> {
    while let bytes @ [_, ..] = streams.readable(from) {
        let (count, head) = http1::read_head(buffer, bytes, HTTP_HEADER_BYTES_MAX, &mut parse)?;
        streams.consume(from, count);
        if head.is_some() || count == 0 {
            return Ok(head);
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::String;

    fn forwarded(head: &str) -> String {
        let request = MeshRequest::parse(head.as_bytes()).expect("it is valid");
        let mut out = Vec::new();
        let client = "10.0.0.9".parse().expect("an address");
        request.expect("it is whole").write_head(client, &mut out);
        String::from_utf8(out).expect("it is text")
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let head = "GET http://a.mesh/x HTTP/1.1\r\nHost: b\r\nConnection: close, X-Own\r\nX-Own: 1\r\nUpgrade: h2c\r\nAccept: */*\r\n\r\n";
        let expected =
            "GET /x HTTP/1.1\r\nHost: a.mesh\r\nAccept: */*\r\nX-Forwarded-For: 10.0.0.9\r\n\r\n";
        assert_eq!(forwarded(head), expected);
        let head = "GET / HTTP/1.1\r\nHost: b\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
        let sent = forwarded(head);
        assert!(sent.contains("Upgrade: websocket\r\nConnection: upgrade\r\n"));
        assert!(!forwarded(&head.replace("websocket", "websocket, H2C")).contains("pgrade"));
    }

    #[test]
    fn a_client_cannot_hide_where_its_body_ends() {
        let retained = "Host: b\r\nContent-Length: 3\r\n";
        let head =
            std::format!("POST / HTTP/1.1\r\n{retained}Connection: content-length, Host\r\n\r\n");
        assert!(forwarded(&head).contains(retained));
        let retained = "Host: b\r\nTransfer-Encoding: chunked\r\n";
        let head =
            std::format!("POST / HTTP/1.1\r\n{retained}Connection: Transfer-Encoding\r\n\r\n");
        assert!(forwarded(&head).contains(retained));
    }

    #[test]
    fn ambiguous_requests_are_rejected() {
        for lines in [
            "Content-Length: 3\r\nContent-Length: 3",
            "Content-Length: 3\r\nTransfer-Encoding: chunked",
            "Content-Length: +3",
            "Transfer-Encoding: gzip, chunked",
            "Transfer-Encoding : chunked",
            "Host: other",
            "X: 1\r\n folded",
        ] {
            let head = std::format!("POST / HTTP/1.1\r\nHost: a\r\n{lines}\r\n\r\n");
            assert!(MeshRequest::parse(head.as_bytes()).is_err(), "{lines}");
        }
        let old = b"POST / HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert!(MeshRequest::parse(old).is_err());
        assert!(MeshRequest::parse(b"CONNECT / HTTP/1.1\r\nHost: a\r\n\r\n").is_err());
        assert!(MeshRequest::parse(b"GET / HTTP/1.1\r\n\r\n").is_err());
        assert!(matches!(
            MeshRequest::parse(b"GET / HTTP/1.1\r\nHo"),
            Ok(None)
        ));
        let long = [b"GET /".as_slice(), &[b'a'; HTTP_HEADER_BYTES_MAX]].concat();
        assert_eq!(MeshRequest::parse(&long).err(), Some(TOO_LONG));
    }

    #[test]
    fn response_framing_depends_on_the_request() {
        let kind = |head: &str, is_head| {
            let response = MeshResponse::parse(head.as_bytes(), is_head);
            let response = response.expect("it is valid").expect("it is whole");
            (response.body.is_done(), response.keeps_alive)
        };
        let sized = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n";
        assert_eq!(kind(sized, false), (false, true));
        assert_eq!(kind(sized, true), (true, true));
        assert_eq!(
            kind("HTTP/1.1 304 Not Modified\r\n\r\n", false),
            (true, true)
        );
        assert_eq!(kind("HTTP/1.1 200 OK\r\n\r\n", false), (false, false));
        assert_eq!(kind("HTTP/1.0 204 None\r\n\r\n", false), (true, false));
    }
}
