//! Response headers, and responses with a static body.

use crate::AltSvc;
use crate::head::HttpError;
use crate::limits::HTTP_ANSWER_HEADER_MAX;
use crate::status::StatusCode;
use rayos_base::fixed::Vec;
use rayos_base::span::TraceContext;

/// Static slices that are sent in order.
pub type StaticBody = [&'static [u8]; 3];

pub const JSON: &str = "application/json";

/// Header lines for responses that must not be cached.
pub const NO_STORE_HEADERS: &str = "Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HttpResponse {
    pub status: StatusCode,
    /// Empty when there is no body.
    pub content_type: &'static str,
    /// Extra header lines, each ending in CRLF.
    pub headers: &'static str,
    /// Includes the quotes; empty for none.
    pub etag: &'static str,
    pub retry_after_secs: Option<u64>,
    pub body: StaticBody,
}

impl HttpResponse {
    /// An error response in the JSON format of failed commands.
    pub const fn error(status: StatusCode, message: &'static str) -> Self {
        Self {
            status,
            content_type: JSON,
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

    pub(crate) const fn from_error(error: HttpError) -> Self {
        Self::error(error.status, error.message)
    }

    pub(crate) fn length(&self) -> usize {
        self.body.iter().map(|part| part.len()).sum()
    }
}

/// How the body of a response is delimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResponseFraming {
    /// The status forbids a body.
    NoBody,
    Length(usize),
    Chunked,
    /// By closing the connection, for clients without chunked encoding.
    Close,
}

/// The fields of a response header.
pub(crate) struct ResponseHeader<'a> {
    pub status: StatusCode,
    pub content_type: &'static str,
    pub headers: &'static str,
    pub etag: &'static str,
    pub retry_after_secs: Option<u64>,
    /// The complete `Date` line, or empty.
    pub date: &'a str,
    pub framing: ResponseFraming,
    /// This request's span, if the client sent a trace context.
    pub trace: Option<TraceContext>,
    pub connection: ConnectionLine,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionLine {
    /// HTTP/1.1 connections are persistent by default.
    Omitted,
    KeepAlive,
    Close,
}

pub(crate) type HeaderBytes = Vec<u8, HTTP_ANSWER_HEADER_MAX>;

impl ResponseHeader<'_> {
    pub(crate) fn write(&self, alt_svc: Option<AltSvc>, out: &mut HeaderBytes) {
        out.clear();
        add(out, self.status.line());
        if !self.content_type.is_empty() {
            add(out, "Content-Type: ");
            add(out, self.content_type);
            add(out, "\r\n");
        }
        match self.framing {
            ResponseFraming::Length(length) => add_number(out, "Content-Length: ", length as u64),
            ResponseFraming::Chunked => add(out, "Transfer-Encoding: chunked\r\n"),
            ResponseFraming::NoBody | ResponseFraming::Close => {}
        }
        if let Some(seconds) = self.retry_after_secs {
            add_number(out, "Retry-After: ", seconds);
        }
        if !self.etag.is_empty() {
            add(out, "ETag: ");
            add(out, self.etag);
            add(out, "\r\n");
        }
        add(out, self.date);
        add(out, self.headers);
        if let Some(alt_svc) = alt_svc {
            add(out, &alt_svc.line());
        }
        if let Some(trace) = self.trace {
            add(out, "traceparent: ");
            add(out, &trace.header());
            add(out, "\r\n");
        }
        add(
            out,
            match self.connection {
                ConnectionLine::Omitted => "\r\n",
                ConnectionLine::KeepAlive => "Connection: keep-alive\r\n\r\n",
                ConnectionLine::Close => "Connection: close\r\n\r\n",
            },
        );
    }
}

fn add(out: &mut HeaderBytes, text: &str) {
    let appended = out.extend_from_slice(text.as_bytes());
    invariant!(
        appended.is_ok(),
        "our own headers are longer than HTTP_ANSWER_HEADER_MAX"
    );
}

fn add_number(out: &mut HeaderBytes, name: &str, number: u64) {
    add(out, name);
    add_digits(out, number);
    add(out, "\r\n");
}

fn add_digits(out: &mut HeaderBytes, number: u64) {
    let mut digits = [0; 20];
    let mut at = digits.len();
    let mut rest = number;
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    add(out, core::str::from_utf8(&digits[at..]).unwrap_or_default());
}
