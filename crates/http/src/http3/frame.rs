//! HTTP/3 frames and error codes (RFC 9114, 7 and 8).

use super::HTTP3_HEADER_BYTES_MAX;
use crate::quic::Fault;
use crate::quic::wire::number;
use alloc::vec::Vec;

pub const DATA: u64 = 0;
pub const HEADERS: u64 = 1;
pub const CANCEL_PUSH: u64 = 3;
pub const SETTINGS: u64 = 4;
pub const GOAWAY: u64 = 7;
pub const MAX_PUSH_ID: u64 = 13;

pub const DONE: Fault = Fault(0x100, "connection closed");
pub const BROKEN: Fault = Fault(0x102, "incomplete response");
pub const BAD_STREAM: Fault = Fault(0x103, "unexpected HTTP/3 stream");
pub const CLOSED_STREAM: Fault = Fault(0x104, "an HTTP/3 control stream was closed");
pub const UNEXPECTED: Fault = Fault(0x105, "unexpected HTTP/3 frame");
pub const BAD_FRAME: Fault = Fault(0x106, "malformed HTTP/3 frame");
pub const TOO_LARGE: Fault = Fault(0x107, "headers too large");
pub const BAD_SETTINGS: Fault = Fault(0x109, "invalid HTTP/3 settings");
pub const NO_SETTINGS: Fault = Fault(0x10a, "missing HTTP/3 settings");
pub const REJECTED: Fault = Fault(0x10b, "request rejected");
pub const CANCELLED: Fault = Fault(0x10c, "request cancelled");
pub const MALFORMED: Fault = Fault(0x10e, "malformed HTTP/3 message");
pub const COMPRESSION: Fault = Fault(0x200, "invalid or oversized QPACK block");
pub const BAD_ENCODER: Fault = Fault(0x201, "invalid QPACK instruction");

/// Is it one of HTTP/3, or one of HTTP/2 that is forbidden here? All others are ignored.
pub const fn is_known(kind: u64) -> bool {
    matches!(kind, 0..=9 | MAX_PUSH_ID)
}

pub enum Part<'a> {
    Nothing,
    /// Of a DATA frame.
    Data(&'a [u8]),
    /// Any other frame; an unknown one has no payload here.
    Whole(u64, Vec<u8>),
}

/// Takes a stream apart, in whatever pieces it comes.
#[derive(Default)]
pub struct Reader {
    /// The start of a frame's header, or of its payload.
    held: Vec<u8>,
    /// The type of the current frame, and how much of it is missing.
    current: Option<(u64, u64)>,
}

impl Reader {
    pub const fn is_between_frames(&self) -> bool {
        self.current.is_none() && self.held.is_empty()
    }

    /// Takes one byte of an integer; `Some` with its last.
    pub fn next_number(&mut self, byte: u8) -> Option<u64> {
        self.held.push(byte);
        number(&mut &self.held[..]).inspect(|_| self.held.clear())
    }

    /// Takes at least one of the bytes, and says how many.
    pub fn next<'a>(&mut self, bytes: &'a [u8]) -> Result<(usize, Part<'a>), Fault> {
        let mut used = 0;
        let (kind, missing) = loop {
            match (self.current, bytes.get(used)) {
                (Some(current), _) => break current,
                (None, None) => return Ok((used, Part::Nothing)),
                (None, Some(byte)) => self.held.push(*byte),
            }
            used += 1;
            let header = &mut &self.held[..];
            self.current = number(header).and_then(|kind| Some((kind, number(header)?)));
            if self.current.is_some() {
                self.held.clear();
            }
        };
        let count = missing.min((bytes.len() - used) as u64);
        let piece = &bytes[used..][..count as usize];
        self.current = (count < missing).then_some((kind, missing - count));
        if kind != DATA && is_known(kind) {
            TOO_LARGE.unless(self.held.len() as u64 + missing <= HTTP3_HEADER_BYTES_MAX as u64)?;
            self.held.extend_from_slice(piece);
        }
        let part = match (kind, self.current) {
            (DATA, _) => Part::Data(piece),
            (_, None) => Part::Whole(kind, core::mem::take(&mut self.held)),
            (_, Some(_)) => Part::Nothing,
        };
        Ok((used + piece.len(), part))
    }
}
