//! Converts a stream's incoming and outgoing messages to and from HTTP/1.1.
//!
//! Chunks are formed when they are read, so that tiny DATA frames take no more memory than their content.
//! Invariant: the reader sees a complete message only after the stream has ended with the announced length.
//!
//! Splits an HTTP/1.1 message into the header blocks and data to send.
//! Only an incomplete head or incomplete trailers are buffered. Data that may not be sent yet stays with the writer.

use super::frame::Http2Reason;
use super::head::{CONNECTION_HEADERS, Http1Head, RequestTraits};
use crate::limits::{HTTP_HEADER_BYTES_MAX, HTTP_HEADERS_MAX};
use crate::{BodyFraming, ChunkedDecoder, http1};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem::MaybeUninit;
use httparse::{EMPTY_HEADER, Header, Status};

/// The maximum number of outgoing headers. It leaves room for the few headers that a proxy adds.
const HEADERS_MAX: usize = HTTP_HEADERS_MAX + 8;
const HEAD_BYTES_MAX: usize = HTTP_HEADER_BYTES_MAX + 1024;

// An encoded header block is at most a few bytes per field larger than its text, so it never needs CONTINUATION.
const _: () = assert!(HEAD_BYTES_MAX + 8 * HEADERS_MAX < super::frame::PAYLOAD_BYTES_MAX);

#[derive(Default)]
pub(crate) struct IncomingMessage {
    /// The message head or chunk framing that the reader receives before `data`.
    text: VecDeque<u8>,
    data: VecDeque<u8>,
    /// How many bytes of the announced body length have yet to arrive.
    missing: Option<u64>,
    /// The number of unread bytes in the current chunk. `None` if the body is not chunked or the last chunk has been
    /// read.
    chunk: Option<usize>,
    trailers: Option<Vec<u8>>,
    pub has_head: bool,
    pub has_ended: bool,
}

impl IncomingMessage {
    pub(crate) fn on_head(&mut self, head: Http1Head) {
        if self.text.is_empty() {
            self.text = head.text.into();
        } else {
            self.text.extend(&head.text);
        }
        if !head.is_interim {
            self.has_head = true;
            self.missing = head.length;
            self.chunk = head.is_chunked.then_some(0);
        }
    }

    pub(crate) fn on_data(&mut self, bytes: &[u8]) -> Result<(), Http2Reason> {
        self.has_head.ok_or(Http2Reason::Malformed)?;
        let length = self.data.len() + bytes.len();
        // Windows are powers of two, so the buffer does not outgrow what was reserved.
        let mut capacity = length.next_power_of_two();
        if let Some(missing) = &mut self.missing {
            *missing = missing
                .checked_sub(bytes.len() as u64)
                .ok_or(Http2Reason::Malformed)?;
            capacity = capacity.min(length.saturating_add(*missing as usize));
        }
        self.data.reserve_exact(capacity - self.data.len());
        self.data.extend(bytes);
        self.start_chunk();
        Ok(())
    }

    pub(crate) fn on_end(&mut self, trailers: Option<Vec<u8>>) -> Result<(), Http2Reason> {
        (self.has_head && self.missing.unwrap_or(0) == 0).ok_or(Http2Reason::Malformed)?;
        self.has_ended = true;
        self.trailers = trailers;
        self.start_chunk();
        Ok(())
    }

    /// Returns the number of buffered bytes that count against the receive window.
    pub(crate) fn buffered(&self) -> usize {
        self.data.len()
    }

    pub(crate) fn capacity(&self) -> usize {
        self.text.capacity()
            + self.data.capacity()
            + self.trailers.as_ref().map_or(0, Vec::capacity)
    }

    /// Returns how much of the window is unused after the message has ended. Returns 0 for a message that announced its
    /// length, since less than a whole window may have been reserved for it.
    pub(crate) fn unused_window(&self, window_size: usize) -> usize {
        match self.missing {
            Some(_) => 0,
            None => window_size.saturating_sub(self.data.capacity()),
        }
    }

    pub(crate) fn readable(&self) -> &[u8] {
        let (run, limit) = if self.text.is_empty() {
            (self.data.as_slices().0, self.chunk.unwrap_or(usize::MAX))
        } else {
            (self.text.as_slices().0, usize::MAX)
        };
        let holds_last_byte = self.missing == Some(0) && self.chunk.is_none() && !self.has_ended;
        let all = (self.text.len() + self.data.len()).saturating_sub(usize::from(holds_last_byte));
        &run[..run.len().min(limit).min(all)]
    }

    pub(crate) fn consume(&mut self, count: usize) {
        let count = count.min(self.readable().len());
        if count == 0 || !self.text.is_empty() {
            self.text.drain(..count);
            return;
        }
        self.data.drain(..count);
        self.chunk = self.chunk.map(|left| left - count);
        if self.chunk == Some(0) {
            self.text.extend(b"\r\n");
            self.start_chunk();
        }
    }

    fn start_chunk(&mut self) {
        let size = self.data.len();
        if self.chunk != Some(0) || size == 0 && !self.has_ended {
            return;
        }
        self.text.extend(alloc::format!("{size:x}\r\n").as_bytes());
        self.chunk = (size > 0).then_some(size);
        if size == 0 {
            self.text
                .extend(self.trailers.take().as_deref().unwrap_or(b"\r\n"));
        }
    }
}

/// Appends a field to an HPACK or QPACK block.
pub(crate) type FieldEncoder = fn(&str, &[u8], &mut Vec<u8>);

pub(crate) enum OutgoingMessage {
    /// Holds the head written so far.
    Request(Vec<u8>),
    Response(Vec<u8>),
    Length(u64),
    /// Holds the trailers written so far.
    Chunks(ChunkedDecoder, Vec<u8>),
    UntilFinish,
    Ended,
}

pub(crate) enum MessagePart<'a> {
    Nothing,
    Block(Vec<u8>),
    Data(&'a [u8]),
}

impl OutgoingMessage {
    pub(crate) const fn has_ended(&self) -> bool {
        matches!(self, Self::Ended)
    }

    /// Whether the next byte is subject to flow control.
    pub(crate) fn is_in_data(&self) -> bool {
        match self {
            Self::Length(_) | Self::UntilFinish => true,
            Self::Chunks(chunks, _) => chunks.is_in_data(),
            Self::Request(_) | Self::Response(_) | Self::Ended => false,
        }
    }

    /// Consumes at least one byte. Returns the count and the part to send, or `None` if the input is not HTTP.
    pub(crate) fn next<'a>(
        &mut self,
        bytes: &'a [u8],
        request: &mut RequestTraits,
        encode: FieldEncoder,
    ) -> Option<(usize, MessagePart<'a>)> {
        let is_request = matches!(self, Self::Request(_));
        match self {
            Self::Request(head) | Self::Response(head) => {
                let known = head.len();
                let count = bytes.len().min(HEAD_BYTES_MAX - known);
                head.extend_from_slice(&bytes[..count]);

                let mut block = Vec::with_capacity(head.len());
                let parsed = if is_request {
                    encode_request(head, request, encode, &mut block)?
                } else {
                    encode_response(head, *request, encode, &mut block)?
                };
                let Status::Complete((length, body)) = parsed else {
                    return (count > 0).then_some((count, MessagePart::Nothing));
                };

                *self = body;
                Some((length - known, MessagePart::Block(block)))
            }
            Self::Length(left) => {
                let count = (bytes.len() as u64).min(*left) as usize;
                *self = Self::of_length(*left - count as u64);
                Some((count, MessagePart::Data(&bytes[..count])))
            }
            Self::Chunks(chunks, _) if chunks.is_in_data() => {
                let (_, count) = chunks.next(bytes).ok()?;
                Some((count, MessagePart::Data(&bytes[..count])))
            }
            Self::Chunks(chunks, trailers) => {
                let framing_byte = bytes.get(..1)?;
                if chunks.is_in_trailers() {
                    trailers.extend_from_slice(framing_byte);
                }
                chunks
                    .next(framing_byte)
                    .ok()
                    .filter(|_| trailers.len() <= HEAD_BYTES_MAX)?;

                if !chunks.is_done() {
                    return Some((1, MessagePart::Nothing));
                }
                let part = encode_trailers(trailers, encode)?;
                *self = Self::Ended;
                Some((1, part))
            }
            Self::UntilFinish => Some((bytes.len(), MessagePart::Data(bytes))),
            Self::Ended => Some((bytes.len(), MessagePart::Nothing)),
        }
    }

    fn of_body(body: BodyFraming) -> Self {
        match body {
            BodyFraming::Length(length) => Self::of_length(length),
            BodyFraming::Chunks(chunks) => Self::Chunks(chunks, Vec::new()),
            BodyFraming::Stream => Self::UntilFinish,
        }
    }

    const fn of_length(length: u64) -> Self {
        match length {
            0 => Self::Ended,
            _ => Self::Length(length),
        }
    }
}

/// The length of a complete head, and the next state.
type Parsed = Status<(usize, OutgoingMessage)>;

fn encode_request(
    head: &[u8],
    traits: &mut RequestTraits,
    encode: FieldEncoder,
    block: &mut Vec<u8>,
) -> Option<Parsed> {
    let mut slots = [MaybeUninit::uninit(); HEADERS_MAX];
    let Some((method, target, request)) = http1::parse_request(head, &mut slots).ok()? else {
        return Some(Status::Partial);
    };
    traits.is_head = method == "HEAD";
    traits.is_version_1_0 = !request.is_version_1_1;
    encode(":method", method.as_bytes(), block);
    let scheme = if traits.is_https { "https" } else { "http" };
    encode(":scheme", scheme.as_bytes(), block);
    encode(":path", target.as_bytes(), block);
    let mut headers = request.headers.iter();
    if let Some(host) = headers.find(|it| it.name.eq_ignore_ascii_case("host")) {
        encode(":authority", host.value.trim_ascii(), block);
    }
    // gRPC servers refuse requests without `te: trailers`.
    encode("te", b"trailers", block);
    encode_headers(request.headers, encode, block);
    let body = OutgoingMessage::of_body(request.request_framing().ok()?);
    Some(Status::Complete((request.length, body)))
}

fn encode_response(
    head: &[u8],
    request: RequestTraits,
    encode: FieldEncoder,
    block: &mut Vec<u8>,
) -> Option<Parsed> {
    let mut slots = [MaybeUninit::uninit(); HEADERS_MAX];
    let Some((status, _, response)) = http1::parse_response(head, &mut slots).ok()? else {
        return Some(Status::Partial);
    };
    let digits = [100, 10, 1].map(|unit| b'0' + (status / unit % 10) as u8);
    encode(":status", &digits, block);
    encode_headers(response.headers, encode, block);
    let next = match status {
        ..100 | 101 => return None,
        100..200 => OutgoingMessage::Response(Vec::new()),
        _ => OutgoingMessage::of_body(response.response_framing(status, request.is_head).ok()?),
    };
    Some(Status::Complete((response.length, next)))
}

fn encode_trailers(text: &[u8], encode: FieldEncoder) -> Option<MessagePart<'static>> {
    let mut header_slots = [EMPTY_HEADER; HEADERS_MAX];
    let Status::Complete((_, headers)) = httparse::parse_headers(text, &mut header_slots).ok()?
    else {
        return None;
    };
    let mut block = Vec::new();
    encode_headers(headers, encode, &mut block);
    match http1::framing(headers, true).ok()? {
        Some(_) => None,
        None if block.is_empty() => Some(MessagePart::Data(&[])),
        None => Some(MessagePart::Block(block)),
    }
}

fn encode_headers(headers: &[Header<'_>], encode: FieldEncoder, block: &mut Vec<u8>) {
    for header in headers {
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        if !(CONNECTION_HEADERS.into_iter().any(is) || is("host") || is("te")) {
            encode(header.name, header.value.trim_ascii(), block);
        }
    }
}
