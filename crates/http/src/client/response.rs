//! Response head parser, and the summary of a fetch.

use super::url::Url;
use crate::limits::HTTP_HEADERS_MAX;
use crate::{BodyFraming, http1};
use core::mem::MaybeUninit;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::Text;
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
    /// The time until the host name was resolved. All timings count from the start of the last connection.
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

pub struct ResponseHead<'a> {
    pub status: u16,
    pub reason: &'a str,
    pub content_type: Option<&'a str>,
    pub location: Option<&'a str>,
    /// `WWW-Authenticate`.
    pub challenge: Option<&'a str>,
    /// A registry's `Docker-Content-Digest`.
    pub content_digest: Option<&'a str>,
    pub replay_nonce: Option<&'a str>,
    pub retry_after: Option<Duration>,
    pub keeps_alive: bool,
    pub end: BodyFraming,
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

/// Parses a response head. Returns `None` while it is incomplete.
pub fn parse(bytes: &[u8]) -> Result<Option<ResponseHead<'_>>, BadResponse> {
    let mut slots = [MaybeUninit::uninit(); HTTP_HEADERS_MAX];
    let parsed = http1::parse_response(bytes, &mut slots).map_err(|_| BadResponse)?;
    let Some((status, reason, head)) = parsed else {
        return Ok(None);
    };

    let mut content_type = None;
    let mut location = None;
    let mut retry_after = None;
    let mut challenge = None;
    let mut content_digest = None;
    let mut replay_nonce = None;
    for header in head.headers {
        let text = core::str::from_utf8(header.value).ok().map(str::trim);
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        if is("content-type") {
            content_type = text;
        } else if is("location") {
            location = text;
        } else if is("www-authenticate") {
            challenge = text;
        } else if is("docker-content-digest") {
            content_digest = text;
        } else if is("replay-nonce") {
            replay_nonce = text;
        } else if is("retry-after") {
            // `Retry-After` may also be a date, which is ignored (RFC 9110, 10.2.3).
            let seconds = text.and_then(|text| text.parse().ok());
            retry_after = seconds.map(Duration::from_secs);
        }
    }

    // A client may accept a repeated, identical Content-Length (RFC 9110, 8.6).
    let mut headers = head.headers.to_vec();
    let mut length = None;
    headers.retain(|it| {
        !it.name.eq_ignore_ascii_case("content-length")
            || length.replace(it.value) != Some(it.value)
    });
    let head = http1::MessageHead {
        headers: &headers,
        ..head
    };

    Ok(Some(ResponseHead {
        status,
        reason,
        content_type,
        location,
        challenge,
        content_digest,
        replay_nonce,
        retry_after,
        keeps_alive: head.keeps_alive(),
        end: head
            .response_framing(status, false)
            .map_err(|_| BadResponse)?,
        length: head.length,
    }))
}
