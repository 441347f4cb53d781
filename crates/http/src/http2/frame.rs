//! HTTP/2 frames and error codes (RFC 9113, 4 to 7).

use super::Counters;
use alloc::vec::Vec;

pub(crate) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub(crate) const HEADER_BYTES: usize = 9;
/// The frame payload size that every peer must accept. We neither send nor accept larger frames.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 16_384;
pub(crate) const WINDOW_DEFAULT: i64 = 65_535;
pub(crate) const WINDOW_MAX: i64 = 0x7fff_ffff;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_STREAM: u8 = 0x01;
pub(crate) const ACK: u8 = 0x01;
pub(crate) const END_HEADERS: u8 = 0x04;
pub(crate) const PADDED: u8 = 0x08;
pub(crate) const HAS_PRIORITY: u8 = 0x20;

pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
pub(crate) const ENABLE_PUSH: u16 = 2;
pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(crate) const MAX_FRAME_SIZE: u16 = 5;
pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;

/// Why we end a stream or a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Http2Reason {
    Done,
    Cancelled,
    /// The layer above aborted its response.
    Broken,
    TooManyStreams,
    /// Memory ran out before any of the request was processed.
    NoMemoryToStart,
    NoMemory,
    Malformed,
    Protocol,
    FlowControl,
    StreamClosed,
    FrameSize,
    Compression,
    ResetFlood,
    ControlFlood,
    ContinuationFlood,
    HeaderBomb,
}

impl Http2Reason {
    /// Returns the error code (RFC 9113, 7) and a human-readable message.
    pub(crate) const fn code_and_message(self) -> (u32, &'static str) {
        match self {
            Self::Done => (0, "connection closed"),
            Self::Malformed => (1, "malformed HTTP/2 message"),
            Self::Protocol => (1, "HTTP/2 protocol error"),
            Self::Broken => (2, "incomplete response"),
            Self::FlowControl => (3, "HTTP/2 flow control error"),
            Self::StreamClosed => (5, "frame on a closed HTTP/2 stream"),
            Self::FrameSize => (6, "invalid HTTP/2 frame size"),
            Self::TooManyStreams => (7, "too many streams"),
            Self::NoMemoryToStart => (7, "out of memory for HTTP/2"),
            Self::Cancelled => (8, "request cancelled"),
            Self::Compression => (9, "invalid HPACK block"),
            Self::NoMemory => (11, "out of memory for HTTP/2"),
            Self::ResetFlood => (11, "too many stream resets"),
            Self::ControlFlood => (11, "too many control frames"),
            Self::ContinuationFlood => (11, "too many CONTINUATION frames"),
            Self::HeaderBomb => (11, "headers too large"),
        }
    }

    pub(crate) const fn count(self, counters: &mut Counters) {
        *match self {
            Self::Done | Self::Cancelled | Self::Broken => return,
            Self::TooManyStreams => &mut counters.streams_refused,
            Self::NoMemoryToStart | Self::NoMemory => &mut counters.out_of_memory,
            Self::Malformed => &mut counters.malformed_messages,
            Self::Protocol
            | Self::FlowControl
            | Self::StreamClosed
            | Self::FrameSize
            | Self::Compression => &mut counters.protocol_errors,
            Self::ResetFlood => &mut counters.reset_floods,
            Self::ControlFlood => &mut counters.control_floods,
            Self::ContinuationFlood => &mut counters.continuation_floods,
            Self::HeaderBomb => &mut counters.header_bombs,
        } += 1;
    }
}

pub(crate) struct Http2Frame<'a> {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: &'a [u8],
}

impl<'a> Http2Frame<'a> {
    /// Parses a frame and validates its length and stream number. Returns `None` while it is incomplete.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Option<Self>, Http2Reason> {
        let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };

        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
        let kind = header[3];
        let flags = header[4];
        let stream = read_u31(&header[5..]);

        let (has_right_length, has_right_stream) = match kind {
            DATA | HEADERS | CONTINUATION => (true, stream != 0),
            PRIORITY => (length == 5, stream != 0),
            RST_STREAM => (length == 4, stream != 0),
            SETTINGS if flags & ACK != 0 => (length == 0, stream == 0),
            SETTINGS => (length.is_multiple_of(6), stream == 0),
            PING => (length == 8, stream == 0),
            GOAWAY => (length >= 8, stream == 0),
            WINDOW_UPDATE => (length == 4, true),
            _ => (true, true),
        };
        (has_right_length && length <= PAYLOAD_BYTES_MAX).ok_or(Http2Reason::FrameSize)?;
        has_right_stream.ok_or(Http2Reason::Protocol)?;

        Ok(rest.get(..length).map(|payload| Self {
            kind,
            flags,
            stream,
            payload,
        }))
    }

    pub(crate) const fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// The payload of DATA or HEADERS without padding and priority.
    pub(crate) fn content(&self) -> Result<&'a [u8], Http2Reason> {
        let mut content = self.payload;
        if self.has(PADDED) {
            let (padding, rest) = content.split_first().ok_or(Http2Reason::FrameSize)?;
            let length = rest.len().checked_sub(usize::from(*padding));
            content = &rest[..length.ok_or(Http2Reason::Protocol)?];
        }
        if self.kind == HEADERS && self.has(HAS_PRIORITY) {
            (read_u31(content) != self.stream).ok_or(Http2Reason::Protocol)?;
            content = content.get(5..).ok_or(Http2Reason::Protocol)?;
        }
        Ok(content)
    }
}

/// Reads a 31-bit stream number or window increment, ignoring the reserved bit.
pub(crate) fn read_u31(bytes: &[u8]) -> u32 {
    let word = bytes.first_chunk().copied().unwrap_or_default();
    u32::from_be_bytes(word) & 0x7fff_ffff
}

pub(crate) fn emit(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let [_, high, middle, low] = (payload.len() as u32).to_be_bytes();
    out.reserve(HEADER_BYTES + payload.len());
    out.extend_from_slice(&[high, middle, low, kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    out.extend_from_slice(payload);
}
