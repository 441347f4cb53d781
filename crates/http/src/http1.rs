//! HTTP/1 message heads and the body framing that they announce (RFC 9112).
//!
//! Ambiguous framing is rejected to prevent smuggling (11.2).

use crate::head::{http_error, malformed};
use crate::{BodyFraming, ChunkedDecoder, HttpError, StatusCode};
use alloc::vec::Vec;
use core::mem::MaybeUninit;
use httparse::Status;
pub use httparse::{Error as ParseError, Header};

const TWO_LENGTHS: HttpError = malformed("the length of the body is given twice");
pub(crate) const LENGTH_OVERFLOW: HttpError = malformed("Content-Length is too large");

/// What request and response heads have in common.
pub struct MessageHead<'h, 'a> {
    pub headers: &'h [Header<'a>],
    pub is_version_1_1: bool,
    /// Length of the head in bytes.
    pub length: usize,
}

/// Collects input until `parse` returns the length of a complete head. Returns the number of bytes to consume, which is
/// 0 once `buffer` has `bytes_max`, and the head if it is complete.
///
/// A valid head that arrives in one piece is parsed in place. Any other is left in `buffer`, for the caller to clear.
#[inline]
pub fn read_head<T, E>(
    buffer: &mut Vec<u8>,
    input: &[u8],
    bytes_max: usize,
    parse: impl FnOnce(&[u8]) -> Result<Option<(usize, T)>, E>,
) -> Result<(usize, Option<T>), E> {
    let known = buffer.len();
    let input = &input[..input.len().min(bytes_max.saturating_sub(known))];
    let bytes = if known == 0 {
        input
    } else {
        buffer.extend_from_slice(input);
        buffer.as_slice()
    };
    match parse(bytes) {
        Ok(Some((length, head))) => {
            buffer.truncate(length);
            Ok((length.saturating_sub(known), Some(head)))
        }
        result => {
            if known == 0 {
                buffer.extend_from_slice(input);
            }
            result.map(|_| (input.len(), None))
        }
    }
}

/// Returns the method, the target and the head, or `None` while the head is incomplete.
pub fn parse_request<'h, 'a>(
    bytes: &'a [u8],
    slots: &'h mut [MaybeUninit<Header<'a>>],
) -> Result<Option<(&'a str, &'a str, MessageHead<'h, 'a>)>, ParseError> {
    let mut parsed = httparse::Request::new(&mut []);
    let Status::Complete(length) = parsed.parse_with_uninit_headers(bytes, slots)? else {
        return Ok(None);
    };
    let head = MessageHead {
        headers: parsed.headers,
        is_version_1_1: parsed.version == Some(1),
        length,
    };
    let line = parsed.method.zip(parsed.path);
    Ok(line.map(|(method, target)| (method, target, head)))
}

/// Returns the status, the reason and the head, or `None` while the head is incomplete.
pub fn parse_response<'h, 'a>(
    bytes: &'a [u8],
    slots: &'h mut [MaybeUninit<Header<'a>>],
) -> Result<Option<(u16, &'a str, MessageHead<'h, 'a>)>, ParseError> {
    let mut parsed = httparse::Response::new(&mut []);
    let config = httparse::ParserConfig::default();
    let progress = config.parse_response_with_uninit_headers(&mut parsed, bytes, slots)?;
    let Status::Complete(length) = progress else {
        return Ok(None);
    };
    let head = MessageHead {
        headers: parsed.headers,
        is_version_1_1: parsed.version == Some(1),
        length,
    };
    let reason = parsed.reason.unwrap_or_default();
    Ok(parsed.code.map(|status| (status, reason, head)))
}

impl MessageHead<'_, '_> {
    pub fn has_connection_option(&self, option: &[u8]) -> bool {
        self.headers
            .iter()
            .filter(|it| it.name.eq_ignore_ascii_case("connection"))
            .flat_map(|it| it.value.split(|byte| *byte == b','))
            .any(|it| it.trim_ascii().eq_ignore_ascii_case(option))
    }

    /// Whether the connection persists after this message (9.3).
    pub fn keeps_alive(&self) -> bool {
        !self.has_connection_option(b"close")
            && (self.is_version_1_1 || self.has_connection_option(b"keep-alive"))
    }

    pub fn request_framing(&self) -> Result<BodyFraming, HttpError> {
        Ok(framing(self.headers, self.is_version_1_1)?.unwrap_or(BodyFraming::NONE))
    }

    /// Returns the framing of a response's body. `is_head` says whether the request's method was HEAD.
    pub fn response_framing(&self, status: u16, is_head: bool) -> Result<BodyFraming, HttpError> {
        let announced = framing(self.headers, self.is_version_1_1)?;
        if is_head || matches!(status, 100..200 | 204 | 304) {
            Ok(BodyFraming::NONE)
        } else {
            Ok(announced.unwrap_or(BodyFraming::Stream))
        }
    }
}

/// Returns how the body is delimited, or `None` if no header announces a body (6.3).
pub(crate) fn framing(
    headers: &[Header<'_>],
    is_version_1_1: bool,
) -> Result<Option<BodyFraming>, HttpError> {
    let mut length = None;
    let mut is_chunked = false;
    for header in headers {
        if header.name.eq_ignore_ascii_case("content-length") {
            if length.replace(header.value.trim_ascii()).is_some() {
                return Err(TWO_LENGTHS);
            }
        } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
            if is_chunked {
                return Err(TWO_LENGTHS);
            }
            is_chunked = header.value.trim_ascii().eq_ignore_ascii_case(b"chunked");
            if !is_chunked {
                let message = "the only supported transfer encoding is chunked";
                return Err(http_error(StatusCode::NOT_IMPLEMENTED, message));
            }
        }
    }

    let body = match (is_chunked, length) {
        (true, Some(_)) => return Err(TWO_LENGTHS),
        (true, None) if !is_version_1_1 => return Err(malformed("HTTP/1.0 has no chunks")),
        (true, None) => BodyFraming::Chunks(ChunkedDecoder::with_long_trailers()),
        (false, Some(digits)) if !digits.is_empty() && digits.iter().all(u8::is_ascii_digit) => {
            BodyFraming::Length(parse_decimal(digits).ok_or(LENGTH_OVERFLOW)?)
        }
        (false, Some(_)) => return Err(malformed("Content-Length is not a number")),
        (false, None) => return Ok(None),
    };
    Ok(Some(body))
}

pub(crate) fn parse_decimal(digits: &[u8]) -> Option<u64> {
    let text = core::str::from_utf8(digits).ok()?;
    text.parse().ok().filter(|_| !text.starts_with('+'))
}
