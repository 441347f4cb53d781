//! Responses: status codes, headers and static bodies.
//!
//! Advertises HTTP/3 to TLS clients (RFC 7838).

use crate::ServerConnection;
use crate::head::HttpError;
use crate::limits::HTTP_RESPONSE_HEADER_MAX;
use core::fmt::{self, NumBuffer};
use rayos_base::fixed::{Text, Vec};
use rayos_base::span::TraceContext;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;
use rayos_base::wall_time::WallTime;

/// A response body made of static slices, which are sent in order.
pub type StaticBody = [&'static [u8]; 3];

pub const JSON_CONTENT_TYPE: &str = "application/json";

/// Header lines for responses that must not be cached.
pub const NO_STORE_HEADERS: &str = "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HttpResponse {
    pub status: StatusCode,
    /// The content type, or empty if there is no body.
    pub content_type: &'static str,
    /// Extra header lines, each ending in CRLF.
    pub headers: &'static str,
    /// The entity tag including its quotes, or empty if there is none.
    pub etag: &'static str,
    pub retry_after_secs: Option<u64>,
    pub body: StaticBody,
}

impl HttpResponse {
    /// An error response in the JSON format of failed commands.
    pub const fn error(status: StatusCode, message: &'static str) -> Self {
        Self {
            status,
            content_type: JSON_CONTENT_TYPE,
            headers: NO_STORE_HEADERS,
            etag: "",
            retry_after_secs: None,
            body: [
                br#"{"command":"","ok":false,"error":""#,
                message.as_bytes(),
                b"\"}\n",
            ],
        }
    }

    /// An uncacheable response without a static body.
    pub const fn empty(status: StatusCode, content_type: &'static str) -> Self {
        Self {
            content_type,
            body: [&[]; 3],
            ..Self::error(status, "")
        }
    }

    pub(crate) const fn from_error(error: HttpError) -> Self {
        Self::error(error.status, error.message)
    }

    pub(crate) fn length(&self) -> u64 {
        self.body.iter().map(|part| part.len() as u64).sum()
    }
}

/// How the body of an outgoing message is delimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutgoingFraming {
    NoBody,
    Length(u64),
    Chunked,
    /// The body ends when the connection closes. This is for clients without chunked encoding.
    Close,
}

impl OutgoingFraming {
    /// Writes the header line that announces the framing, if there is one.
    pub(crate) fn write(self, add: &mut impl FnMut(&str)) {
        match self {
            Self::Length(length) => write_number("Content-Length: ", length, add),
            Self::Chunked => add("Transfer-Encoding: chunked\r\n"),
            Self::NoBody | Self::Close => {}
        }
    }
}

/// The fields of a response header.
pub(crate) struct ResponseHeader<'a> {
    pub response: &'a HttpResponse,
    /// The complete `Date` line, or empty.
    pub date: &'a str,
    pub framing: OutgoingFraming,
    /// This request's span, if the client sent a trace context.
    pub trace: Option<TraceContext>,
    pub http: &'a ServerConnection,
}

pub(crate) type HeaderBytes = Vec<u8, HTTP_RESPONSE_HEADER_MAX>;

impl ResponseHeader<'_> {
    pub(crate) fn write(&self, alt_svc: Option<AltSvc>, out: &mut HeaderBytes) {
        out.clear();
        add(out, self.response.status.line());
        if !self.response.content_type.is_empty() {
            add(out, "Content-Type: ");
            add(out, self.response.content_type);
            add(out, "\r\n");
        }
        self.framing.write(&mut |text| add(out, text));
        if let Some(seconds) = self.response.retry_after_secs {
            write_number("Retry-After: ", seconds, &mut |text| add(out, text));
        }
        if !self.response.etag.is_empty() {
            add(out, "ETag: ");
            add(out, self.response.etag);
            add(out, "\r\n");
        }
        add(out, self.date);
        add(out, self.response.headers);
        if let Some(alt_svc) = alt_svc {
            add(out, &alt_svc.header_line());
        }
        if let Some(trace) = self.trace {
            add(out, "traceparent: ");
            add(out, &trace.traceparent());
            add(out, "\r\n");
        }
        add(out, self.http.connection_header());
        add(out, "\r\n");
    }
}

fn add(out: &mut HeaderBytes, text: &str) {
    let appended = out.extend_from_slice(text.as_bytes());
    invariant!(
        appended.is_ok(),
        "our own headers are longer than HTTP_RESPONSE_HEADER_MAX"
    );
}

fn write_number(name: &str, number: u64, add: &mut impl FnMut(&str)) {
    add(name);
    add(number.format_into(&mut NumBuffer::new()));
    add("\r\n");
}

/// An HTTP status code (RFC 9110, section 15).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct StatusCode(u16);

macro_rules! status_codes {
    ($($name:ident $code:literal $reason:literal,)+) => {
        impl StatusCode {
            $(pub const $name: Self = Self($code);)+

            pub(crate) fn known(code: u16) -> Option<Self> {
                [$($code),+].contains(&code).then_some(Self(code))
            }

            /// The status line, including CRLF.
            pub const fn line(self) -> &'static str {
                match self.0 {
                    $($code => concat!("HTTP/1.1 ", $code, " ", $reason, "\r\n"),)+
                    _ => "HTTP/1.1 500 Internal Server Error\r\n",
                }
            }
        }
    };
}

status_codes! {
    SWITCHING_PROTOCOLS 101 "Switching Protocols",
    OK 200 "OK",
    CREATED 201 "Created",
    NO_CONTENT 204 "No Content",
    NOT_MODIFIED 304 "Not Modified",
    BAD_REQUEST 400 "Bad Request",
    UNAUTHORIZED 401 "Unauthorized",
    FORBIDDEN 403 "Forbidden",
    NOT_FOUND 404 "Not Found",
    METHOD_NOT_ALLOWED 405 "Method Not Allowed",
    REQUEST_TIMEOUT 408 "Request Timeout",
    CONFLICT 409 "Conflict",
    LENGTH_REQUIRED 411 "Length Required",
    CONTENT_TOO_LARGE 413 "Content Too Large",
    URI_TOO_LONG 414 "URI Too Long",
    EXPECTATION_FAILED 417 "Expectation Failed",
    MISDIRECTED 421 "Misdirected Request",
    TOO_MANY_REQUESTS 429 "Too Many Requests",
    HEADERS_TOO_LARGE 431 "Request Header Fields Too Large",
    INTERNAL_SERVER_ERROR 500 "Internal Server Error",
    NOT_IMPLEMENTED 501 "Not Implemented",
    BAD_GATEWAY 502 "Bad Gateway",
    UNAVAILABLE 503 "Service Unavailable",
    GATEWAY_TIMEOUT 504 "Gateway Timeout",
    VERSION_NOT_SUPPORTED 505 "HTTP Version Not Supported",
}

impl StatusCode {
    pub const fn code(self) -> u16 {
        self.0
    }

    /// The first digit: 2 for success, 4 for a client error, 5 for a server error.
    pub(crate) const fn class(self) -> usize {
        (self.0 / 100) as usize
    }
}

#[derive(Default)]
pub struct DateHeader {
    /// The second that `line` shows; `None` if the time is unknown.
    secs: Option<u64>,
    line: Text<40>,
}

impl DateHeader {
    pub fn refresh(&mut self, now: Instant, clock: &WallClock) {
        let time = clock.at(now);
        let secs = time.map(WallTime::as_secs);
        if secs == self.secs {
            return;
        }
        self.secs = secs;
        self.line = match time {
            Some(time) => Text::format(format_args!("Date: {}\r\n", HttpDate(time))),
            None => Text::new(),
        };
    }

    pub fn as_str(&self) -> &str {
        &self.line
    }
}

/// Displays a time in the HTTP format, such as `Sun, 06 Nov 1994 08:49:37 GMT`.
pub struct HttpDate(pub WallTime);

impl fmt::Display for HttpDate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];
        const MONTHS: [&str; 12] = [
            "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
        ];
        let at = self.0.to_calendar();
        let weekday = DAYS[(self.0.as_secs() / 86_400 % 7) as usize];
        let month = MONTHS[usize::from(at.month) - 1];
        write!(f, "{weekday}, {:02} {month} {} ", at.day, at.year)?;
        write!(f, "{:02}:{:02}:{:02} GMT", at.hour, at.minute, at.second)
    }
}

/// An `Alt-Svc` header that advertises HTTP/3 (RFC 7838). It names the port that the client connected to, because port
/// forwarding may hide our local port.
#[derive(Clone, Copy)]
pub struct AltSvc(u16);

impl AltSvc {
    /// Creates the advertisement from `host`, which is the request's `Host` header.
    pub fn from_host(host: &str) -> Self {
        let port = host
            .rsplit_once(':')
            .and_then(|(_, port)| port.parse().ok());
        Self(port.unwrap_or(443))
    }

    pub fn header_line(self) -> Text<32> {
        Text::format(format_args!("Alt-Svc: h3=\":{}\"\r\n", self.0))
    }
}
