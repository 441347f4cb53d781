//! A parsed request, and the validation of its head.
//!
//! To prevent request smuggling (RFC 9112, 11.2), a request is rejected if it has two body lengths, two hosts, or white
//! space after a header name.

use crate::body::BodyFraming;
use crate::http1::{self, Header, LENGTH_OVERFLOW, MessageHead};
use crate::limits::{
    HTTP_BODY_BYTES_MAX, HTTP_HEADER_BYTES_MAX, HTTP_HEADERS_MAX, HTTP_REQUEST_LINE_MAX,
};
use crate::response::StatusCode;
use crate::websocket::WebSocketHandshake;
use alloc::vec::Vec;
use core::mem::{MaybeUninit, replace};
use core::net::IpAddr;
use rayos_base::span::TraceContext;

/// Status and message with which a request is rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HttpError {
    pub status: StatusCode,
    pub message: &'static str,
}

pub(crate) const fn http_error(status: StatusCode, message: &'static str) -> HttpError {
    HttpError { status, message }
}

pub(crate) const fn malformed(message: &'static str) -> HttpError {
    http_error(StatusCode::BAD_REQUEST, message)
}

pub(crate) const LINE_TOO_LONG: HttpError = http_error(
    StatusCode::URI_TOO_LONG,
    "the request line is longer than 2048 bytes",
);
pub(crate) const HEAD_TOO_LONG: HttpError = http_error(
    StatusCode::HEADERS_TOO_LARGE,
    "the headers are longer than 8192 bytes",
);
pub(crate) const BODY_TOO_LONG: HttpError = http_error(
    StatusCode::CONTENT_TOO_LARGE,
    "the body is longer than 2048 bytes",
);
pub const BAD_CHUNK: HttpError = malformed("the body is not a valid sequence of chunks");
const EMPTY_LINE: HttpError = malformed("there is an empty line in the middle of the headers");
const BAD_LINE: HttpError = malformed("the first line is not METHOD TARGET HTTP/1.1");
const OTHER_VERSION: HttpError = http_error(
    StatusCode::VERSION_NOT_SUPPORTED,
    "only HTTP/1.x is supported",
);

/// Finds the end of the head at the start of `bytes`, resuming the search at `scanned`.
///
/// A bare LF is accepted as a line ending (RFC 9112, 2.2).
pub fn find_head_end(bytes: &[u8], scanned: usize) -> Result<Option<usize>, HttpError> {
    if bytes
        .first()
        .is_some_and(|first| !first.is_ascii_uppercase())
    {
        return Err(malformed("this is not an HTTP request"));
    }
    // The terminator may begin in the bytes already scanned.
    let mut at = scanned.saturating_sub(2);
    while let Some(offset) = bytes[at..].iter().position(|byte| *byte == b'\n') {
        let next = at + offset + 1;
        match &bytes[next..] {
            [b'\n', ..] => return check_length(next + 1, bytes).map(Some),
            [b'\r', b'\n', ..] => return check_length(next + 2, bytes).map(Some),
            _ => at = next,
        }
    }
    check_length(bytes.len(), bytes).map(|_| None)
}

fn check_length(length: usize, bytes: &[u8]) -> Result<usize, HttpError> {
    let mut line = bytes.iter().take(HTTP_REQUEST_LINE_MAX + 1);
    if length > HTTP_REQUEST_LINE_MAX && !line.any(|byte| *byte == b'\n') {
        return Err(LINE_TOO_LONG);
    }
    if length <= HTTP_HEADER_BYTES_MAX {
        Ok(length)
    } else {
        Err(HEAD_TOO_LONG)
    }
}

/// Parses a complete head, as delimited by `find_head_end`.
pub(crate) fn parse(bytes: &[u8]) -> Result<RequestHead<'_>, HttpError> {
    let head = parse_head(bytes)?;
    // The service limits the size of uploads.
    let is_upload = head.method == Method::Put;
    match head.framing {
        Framing::Length(length) if length > HTTP_BODY_BYTES_MAX && !is_upload => Err(BODY_TOO_LONG),
        _ => Ok(head),
    }
}

/// Like `parse`, but without a limit on the body length.
pub fn parse_head(bytes: &[u8]) -> Result<RequestHead<'_>, HttpError> {
    let mut slots = [MaybeUninit::uninit(); HTTP_HEADERS_MAX];
    match http1::parse_request(bytes, &mut slots) {
        Ok(Some((method, target, head))) if head.length == bytes.len() => {
            build_head(method, target, &head)
        }
        Ok(_) => Err(EMPTY_LINE),
        Err(httparse::Error::Version) => parse_later_version(bytes),
        Err(error) => Err(from_httparse(error)),
    }
}

/// Parses HTTP/1.2 and later minor versions as HTTP/1.1 (RFC 9110, 2.5), because `httparse` accepts only 1.0 and 1.1.
fn parse_later_version(bytes: &[u8]) -> Result<RequestHead<'_>, HttpError> {
    let (line, fields) = match bytes.iter().position(|byte| *byte == b'\n') {
        Some(end) => bytes.split_at(end + 1),
        None => (bytes, &[][..]),
    };

    let line = core::str::from_utf8(line).map_err(|_| BAD_LINE)?;
    let mut parts = line.trim_ascii_end().split(' ');
    let (Some(method), Some(target), Some(version), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(BAD_LINE);
    };
    if target.bytes().any(|byte| byte.is_ascii_control()) {
        return Err(BAD_LINE);
    }

    match version.strip_prefix("HTTP/").map(str::as_bytes) {
        Some([b'1', b'.', b'2'..=b'9']) => {}
        Some([b'0'..=b'9', b'.', b'0'..=b'9']) => return Err(OTHER_VERSION),
        _ => return Err(BAD_LINE),
    }

    let mut header_slots = [httparse::EMPTY_HEADER; HTTP_HEADERS_MAX];
    match httparse::parse_headers(fields, &mut header_slots) {
        Ok(httparse::Status::Complete((length, headers))) if length == fields.len() => {
            let head = MessageHead {
                headers,
                is_version_1_1: true,
                length: bytes.len(),
            };
            build_head(method, target, &head)
        }
        Ok(_) => Err(EMPTY_LINE),
        Err(error) => Err(from_httparse(error)),
    }
}

fn build_head<'a>(
    method: &str,
    target: &'a str,
    head: &MessageHead<'_, 'a>,
) -> Result<RequestHead<'a>, HttpError> {
    let method = Method::parse(method).ok_or(http_error(
        StatusCode::NOT_IMPLEMENTED,
        "unknown method; use GET or POST",
    ))?;
    let mut request = RequestHead::new(method, target, head)?;
    request.framing = framing(method, head)?;
    Ok(request)
}

pub(crate) fn from_httparse(error: httparse::Error) -> HttpError {
    match error {
        httparse::Error::TooManyHeaders => http_error(
            StatusCode::HEADERS_TOO_LARGE,
            "there are more than 64 headers",
        ),
        httparse::Error::HeaderName => malformed("invalid character in the name of a header"),
        httparse::Error::HeaderValue => malformed("control character in the value of a header"),
        _ => BAD_LINE,
    }
}

impl<'a> RequestHead<'a> {
    /// Validates everything except the framing.
    pub(crate) fn new(
        method: Method,
        target: &'a str,
        head: &MessageHead<'_, 'a>,
    ) -> Result<Self, HttpError> {
        let is_version_1_1 = head.is_version_1_1;
        let mut request = Self {
            method,
            keeps_alive: head.keeps_alive(),
            is_version_1_1,
            ..Self::default()
        };
        let mut has_trace = false;
        for header in head.headers {
            request.add_header(header, &mut has_trace)?;
        }
        let has_host = request.host.is_some();
        request.set_target(target)?;
        if is_version_1_1 && !has_host {
            return Err(malformed("the Host header is missing"));
        }
        request.expects_continue &= is_version_1_1;
        Ok(request)
    }

    fn set_target(&mut self, text: &'a str) -> Result<(), HttpError> {
        if text == "*" && self.method == Method::Options {
            self.path = text;
            return Ok(());
        }
        // The target may be a full URL, which every server must accept (RFC 9112, 3.2.2).
        let scheme = (!text.starts_with('/')).then(|| text.split_once("://"));
        let (authority, rest) = match scheme.flatten() {
            Some((scheme, rest)) if is_http_scheme(scheme) => {
                let end = rest.find(['/', '?']).unwrap_or(rest.len());
                let (authority, path) = rest.split_at(end);
                (Some(authority), if path.is_empty() { "/" } else { path })
            }
            _ => (None, text),
        };
        if !rest.starts_with('/') || rest.contains('#') {
            return Err(malformed(
                "the target is not a path that begins with a slash",
            ));
        }
        (self.path, self.query) = match rest.split_once('?') {
            Some((path, query)) => (path, Some(query)),
            None => (rest, None),
        };
        self.host = authority.or(self.host);
        Ok(())
    }

    fn add_header(&mut self, header: &Header<'a>, has_trace: &mut bool) -> Result<(), HttpError> {
        let name = header.name;
        let value = header.value.trim_ascii();
        // Matching on the length first avoids most comparisons.
        let is = |other: &str| name.eq_ignore_ascii_case(other);
        match name.len() {
            4 if is("host") => self.set_host(value)?,
            6 if is("accept") => self.accept = Some(value),
            6 if is("expect") => self.set_expectation(value)?,
            6 if is("origin") => only_once(&mut self.origin, value)?,
            10 if is("tracestate") => self.trace_state = Some(value),
            // A duplicate `traceparent` is ambiguous, so both are ignored.
            11 if is("traceparent") => self.trace = (!replace(has_trace, true)).then_some(value),
            13 if is("authorization") => only_once(&mut self.authorization, value)?,
            13 if is("if-none-match") => self.if_none_match = Some(value),
            7 if is("upgrade") => self.websocket.upgrade = Some(value),
            17 if is("sec-websocket-key") => only_once(&mut self.websocket.key, value)?,
            21 if is("sec-websocket-version") => only_once(&mut self.websocket.version, value)?,
            22 if is("sec-websocket-protocol") => only_once(&mut self.websocket.protocols, value)?,
            _ => {}
        }
        Ok(())
    }

    fn set_host(&mut self, value: &'a [u8]) -> Result<(), HttpError> {
        let text = core::str::from_utf8(value)
            .ok()
            .filter(|text| is_authority(text));
        match (self.host, text) {
            (None, Some(text)) => self.host = Some(text),
            (Some(_), _) => return Err(malformed("there are two Host headers")),
            (None, None) => {
                return Err(malformed(
                    "the Host header is neither a name nor an address",
                ));
            }
        }
        Ok(())
    }

    fn set_expectation(&mut self, value: &[u8]) -> Result<(), HttpError> {
        self.expects_continue = value.eq_ignore_ascii_case(b"100-continue");
        if self.expects_continue {
            Ok(())
        } else {
            Err(http_error(
                StatusCode::EXPECTATION_FAILED,
                "the only supported expectation is 100-continue",
            ))
        }
    }
}

fn framing(method: Method, head: &MessageHead<'_, '_>) -> Result<Framing, HttpError> {
    match head.request_framing() {
        Ok(BodyFraming::Chunks(_)) if method == Method::Put => Err(http_error(
            StatusCode::LENGTH_REQUIRED,
            "the length of the file is missing; send it in Content-Length",
        )),
        Ok(BodyFraming::Chunks(_)) => Ok(Framing::Chunked),
        Ok(BodyFraming::Length(0) | BodyFraming::Stream) => Ok(Framing::None),
        Ok(BodyFraming::Length(length)) => Ok(Framing::Length(length as usize)),
        // A length that overflows counts as too long.
        Err(LENGTH_OVERFLOW) => Ok(Framing::Length(usize::MAX)),
        Err(error) => Err(error),
    }
}

/// Whether `word` is a token as defined in RFC 9110, 5.6.2.
pub fn is_token(word: &[u8]) -> bool {
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || b"-!#$%&'*+.^_`|~".contains(byte);
    !word.is_empty() && word.iter().all(is_valid)
}

fn is_http_scheme(scheme: &str) -> bool {
    scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https")
}

fn only_once<'a>(field: &mut Option<&'a [u8]>, value: &'a [u8]) -> Result<(), HttpError> {
    match field.replace(value) {
        None => Ok(()),
        Some(_) => Err(malformed("duplicate header")),
    }
}

/// Whether `text` is a host name or address with an optional port. An empty `text` is also valid (RFC 9112, 3.2).
pub fn is_authority(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]%".contains(&byte))
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
    pub enum Method {
        #[default]
        Get => "GET",
        Head => "HEAD",
        Post => "POST",
        Put => "PUT",
        Delete => "DELETE",
        Patch => "PATCH",
        Options => "OPTIONS",
        Trace => "TRACE",
        Connect => "CONNECT",
    }
}

/// How the body of a message is delimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Framing {
    #[default]
    None,
    Length(usize),
    Chunked,
}

/// The head of a request, borrowing from the received bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RequestHead<'a> {
    pub method: Method,
    /// The path, still percent-encoded. It begins with a slash, or is `*` for the server as a whole.
    pub path: &'a str,
    pub query: Option<&'a str>,
    /// The host and port that the client addressed; required in HTTP/1.1.
    pub host: Option<&'a str>,
    /// Media types that the client understands.
    pub accept: Option<&'a [u8]>,
    pub authorization: Option<&'a [u8]>,
    /// The `Origin` header, in which a browser names the site that triggered the request.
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
    /// Whether the request uses HTTP/1.1. An HTTP/1.0 client does not support chunked encoding.
    pub is_version_1_1: bool,
}

/// A complete request, as passed to a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HttpRequest<'a> {
    pub peer: IpAddr,
    /// The local port.
    pub port: u16,
    pub head: &'a RequestHead<'a>,
    /// The request body, with chunk framing removed.
    pub body: &'a [u8],
    /// Parent trace context for work on this request.
    pub cause: Option<TraceContext>,
}

/// Percent-decodes `path`. A `%` that is not followed by two hex digits is left unchanged.
pub fn percent_decode(path: &str) -> Vec<u8> {
    let mut rest = path.as_bytes();
    let mut bytes = Vec::new();
    while let [first, more @ ..] = rest {
        let digit = |index: usize| char::from(*more.get(index)?).to_digit(16);
        let (byte, length) = match (first, digit(0), digit(1)) {
            (b'%', Some(high), Some(low)) => ((high * 16 + low) as u8, 3),
            _ => (*first, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
    bytes
}
