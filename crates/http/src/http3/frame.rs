//! HTTP/3 frames and error codes (RFC 9114, 7 and 8).

use super::HTTP3_HEADER_BYTES_MAX;
use crate::quic::QuicError;
use crate::quic::wire::{QuicRead, QuicReader};
use alloc::vec::Vec;

pub(crate) const DATA: u64 = 0;
pub(crate) const HEADERS: u64 = 1;
pub(crate) const CANCEL_PUSH: u64 = 3;
pub(crate) const SETTINGS: u64 = 4;
pub(crate) const GOAWAY: u64 = 7;
pub(crate) const MAX_PUSH_ID: u64 = 13;

pub(crate) const NO_ERROR: QuicError = QuicError(0x100, "connection closed");
pub(crate) const INTERNAL_ERROR: QuicError = QuicError(0x102, "incomplete response");
pub(crate) const BAD_STREAM: QuicError = QuicError(0x103, "unexpected HTTP/3 stream");
pub(crate) const CLOSED_STREAM: QuicError = QuicError(0x104, "an HTTP/3 control stream was closed");
pub(crate) const UNEXPECTED: QuicError = QuicError(0x105, "unexpected HTTP/3 frame");
pub(crate) const BAD_FRAME: QuicError = QuicError(0x106, "malformed HTTP/3 frame");
pub(crate) const TOO_LARGE: QuicError = QuicError(0x107, "headers too large");
pub(crate) const BAD_SETTINGS: QuicError = QuicError(0x109, "invalid HTTP/3 settings");
pub(crate) const NO_SETTINGS: QuicError = QuicError(0x10a, "missing HTTP/3 settings");
pub(crate) const REJECTED: QuicError = QuicError(0x10b, "request rejected");
pub(crate) const CANCELLED: QuicError = QuicError(0x10c, "request cancelled");
pub(crate) const MALFORMED: QuicError = QuicError(0x10e, "malformed HTTP/3 message");
pub(crate) const COMPRESSION: QuicError = QuicError(0x200, "invalid or oversized QPACK block");
pub(crate) const BAD_ENCODER: QuicError = QuicError(0x201, "invalid QPACK instruction");

/// Whether `kind` is an HTTP/3 frame type, or an HTTP/2 frame type that HTTP/3 forbids. Frames of other types are
/// ignored.
pub(crate) const fn is_known(kind: u64) -> bool {
    matches!(kind, 0..=9 | MAX_PUSH_ID)
}

pub(crate) enum FramePart<'a> {
    Nothing,
    /// Part of a DATA frame's payload.
    Data(&'a [u8]),
    /// A complete frame other than DATA. The payload is dropped if the type is unknown.
    Whole(u64, Vec<u8>),
}

/// Incrementally splits a stream into frames.
#[derive(Default)]
pub(crate) struct Http3FrameReader {
    /// A partial frame header or payload.
    buffer: Vec<u8>,
    /// Type and remaining length of the current frame.
    current: Option<(u64, u64)>,
}

impl Http3FrameReader {
    pub(crate) const fn is_between_frames(&self) -> bool {
        self.current.is_none() && self.buffer.is_empty()
    }

    /// Feeds one byte of a varint; returns the value once it is complete.
    pub(crate) fn next_varint(&mut self, byte: u8) -> Option<u64> {
        self.buffer.push(byte);
        let value = QuicReader::over(&self.buffer).varint().ok();
        value.inspect(|_| self.buffer.clear())
    }

    /// Reads at least one byte. Returns the number of bytes consumed, along with any part of a frame that is now ready.
    pub(crate) fn next<'a>(
        &mut self,
        bytes: &'a [u8],
    ) -> Result<(usize, FramePart<'a>), QuicError> {
        let mut used = 0;
        let (kind, missing) = loop {
            match (self.current, bytes.get(used)) {
                (Some(current), _) => break current,
                (None, None) => return Ok((used, FramePart::Nothing)),
                (None, Some(byte)) => self.buffer.push(*byte),
            }
            used += 1;
            let mut header = QuicReader::over(&self.buffer);
            let kind = header.varint();
            self.current = kind.and_then(|kind| Ok((kind, header.varint()?))).ok();
            if self.current.is_some() {
                self.buffer.clear();
            }
        };

        let count = missing.min((bytes.len() - used) as u64);
        let fragment = &bytes[used..][..count as usize];
        self.current = (count < missing).then_some((kind, missing - count));
        if kind != DATA && is_known(kind) {
            (self.buffer.len() as u64 + missing <= HTTP3_HEADER_BYTES_MAX as u64)
                .ok_or(TOO_LARGE)?;
            self.buffer.extend_from_slice(fragment);
        }

        let part = match (kind, self.current) {
            (DATA, _) => FramePart::Data(fragment),
            (_, None) => FramePart::Whole(kind, core::mem::take(&mut self.buffer)),
            (_, Some(_)) => FramePart::Nothing,
        };
        Ok((used + fragment.len(), part))
    }
}
