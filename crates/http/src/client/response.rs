//! Response head parser, and the summary of a fetch.

use super::url::Url;
use crate::chunked::ChunkedDecoder;
use core::mem::MaybeUninit;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::Text;
use rayos_base::limits::HTTP_HEADERS_MAX;
use rayos_base::time::Duration;

/// Result and timings of a fetch.
#[derive(Clone, Debug)]
pub struct FetchSummary {
    pub url: Url,
    pub redirects: usize,
    pub server: IpAddr,
    pub status: u16,
    pub reason: Text<48>,
    pub content_type: Option<Text<64>>,
    /// The `Retry-After` header.
    pub retry_after: Option<Duration>,
    pub head_bytes: u64,
    pub body_bytes: u64,
    /// These times are measured from the start of the last connection.
    pub looked_up: Duration,
    pub connected: Duration,
    pub first_byte: Duration,
    pub total: Duration,
}

impl FetchSummary {
    pub const fn new(url: Url) -> Self {
        Self {
            url,
            redirects: 0,
            server: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            status: 0,
            reason: Text::new(),
            content_type: None,
            retry_after: None,
            head_bytes: 0,
            body_bytes: 0,
            looked_up: Duration::ZERO,
            connected: Duration::ZERO,
            first_byte: Duration::ZERO,
            total: Duration::ZERO,
        }
    }
}

/// How the end of the body is found.
pub enum BodyEnd {
    Length(u64),
    Chunks(ChunkedDecoder),
    /// The end of the stream.
    Stream,
}

pub struct ResponseHead<'a> {
    pub status: u16,
    pub reason: &'a str,
    pub content_type: Option<&'a str>,
    pub location: Option<&'a str>,
    pub challenge: Option<&'a str>,
    pub retry_after: Option<Duration>,
    pub end: BodyEnd,
    /// Length of the head in bytes.
    pub length: usize,
}

impl ResponseHead<'_> {
    /// Whether the content type is printable on a terminal.
    pub(crate) fn is_text(&self) -> bool {
        let Some(content_type) = self.content_type else {
            return false;
        };
        let kind = content_type.split(';').next().unwrap_or_default().trim();
        let texts = [
            "application/json",
            "application/xml",
            "application/javascript",
        ];
        kind.starts_with("text/") || texts.iter().any(|text| kind.eq_ignore_ascii_case(text))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BadResponse;

/// Returns `None` while the head is incomplete.
pub fn parse(bytes: &[u8]) -> Result<Option<ResponseHead<'_>>, BadResponse> {
    let mut headers = [const { MaybeUninit::uninit() }; HTTP_HEADERS_MAX];
    let mut parsed = httparse::Response::new(&mut []);
    let config = httparse::ParserConfig::default();
    let length = match config.parse_response_with_uninit_headers(&mut parsed, bytes, &mut headers) {
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(_) => return Err(BadResponse),
    };
    let status = parsed.code.ok_or(BadResponse)?;
    let (mut content_type, mut location, mut retry_after) = (None, None, None);
    let (mut body_length, mut is_chunked, mut challenge) = (None, false, None);
    for header in parsed.headers.iter() {
        let text = core::str::from_utf8(header.value).ok().map(str::trim);
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        if is("content-type") {
            content_type = text;
        } else if is("location") {
            location = text;
        } else if is("www-authenticate") {
            challenge = text;
        } else if is("retry-after") {
            // The date form is ignored (RFC 9110, 10.2.3).
            let seconds = text.and_then(|text| text.parse().ok());
            retry_after = seconds.map(Duration::from_secs);
        } else if is("transfer-encoding") {
            is_chunked = text.is_some_and(|text| text.eq_ignore_ascii_case("chunked"));
            if !is_chunked {
                return Err(BadResponse);
            }
        } else if is("content-length") {
            let digits = text.filter(|_| header.value.iter().all(u8::is_ascii_digit));
            let length: u64 = digits
                .and_then(|text| text.parse().ok())
                .ok_or(BadResponse)?;
            if body_length
                .replace(length)
                .is_some_and(|other| other != length)
            {
                return Err(BadResponse);
            }
        }
    }
    let end = match (status, is_chunked, body_length) {
        (204 | 304, ..) => BodyEnd::Length(0),
        (_, true, Some(_)) => return Err(BadResponse),
        (_, true, None) => BodyEnd::Chunks(ChunkedDecoder::new()),
        (_, false, Some(length)) => BodyEnd::Length(length),
        (_, false, None) => BodyEnd::Stream,
    };
    Ok(Some(ResponseHead {
        status,
        reason: parsed.reason.unwrap_or_default(),
        content_type,
        location,
        challenge,
        retry_after,
        end,
        length,
    }))
}
