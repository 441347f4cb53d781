//! Finds the end of a message body, and forwards the body.
//!
//! A chunked body is decoded as it arrives (RFC 9112, 7.1). The mesh forwards chunk lines unchanged, so the decoder
//! rejects any line that different servers could parse differently.

use crate::head::is_token;
use crate::limits::HTTP_HEADER_BYTES_MAX;
use rayos_socket::stream::{StreamId, Streams};
use serde::{Deserialize, Serialize};

/// The number of bytes to forward before yielding to other sessions.
const STEP_BYTES: usize = 256 * 1024;
const BUFFER_BYTES: usize = 4096;

/// The size limit for the extensions of one chunk, and also for the trailers. The decoder skips both.
const IGNORED_BYTES_MAX: usize = 1024;
/// The maximum number of digits in a chunk size. More digits would give an implausibly large size.
const SIZE_DIGITS_MAX: usize = 12;

/// How a body is delimited, and how much of it remains.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BodyFraming {
    Length(u64),
    Chunks(ChunkedDecoder),
    /// The body continues until the connection ends.
    Stream,
}

impl Default for BodyFraming {
    fn default() -> Self {
        Self::NONE
    }
}

impl BodyFraming {
    pub const NONE: Self = Self::Length(0);

    pub fn is_done(&self) -> bool {
        match self {
            Self::Length(left) => *left == 0,
            Self::Chunks(chunks) => chunks.is_done(),
            Self::Stream => false,
        }
    }

    /// Like [`ChunkedDecoder::next`], for any framing.
    pub fn next(&mut self, input: &[u8]) -> Result<(usize, usize), BadChunk> {
        match self {
            Self::Chunks(chunks) => chunks.next(input),
            _ => Ok((0, self.advance(input)?)),
        }
    }

    /// Returns how many of the bytes belong to the body, including chunk framing.
    pub fn advance(&mut self, bytes: &[u8]) -> Result<usize, BadChunk> {
        match self {
            Self::Length(left) => {
                let count = (bytes.len() as u64).min(*left);
                *left -= count;
                Ok(count as usize)
            }
            Self::Chunks(chunks) => {
                let mut taken = 0;
                while let rest @ [_, ..] = bytes.get(taken..).unwrap_or_default() {
                    match chunks.next(rest)? {
                        (0, 0) => break,
                        (framing_bytes, data) => taken += framing_bytes + data,
                    }
                }
                Ok(taken)
            }
            Self::Stream => Ok(bytes.len()),
        }
    }

    /// Forwards as much of the body as `to` accepts. Returns the number of bytes forwarded.
    pub fn forward(
        &mut self,
        from: StreamId,
        to: StreamId,
        streams: &mut dyn Streams,
        on_forwarded: &mut dyn FnMut(&[u8]),
    ) -> Result<usize, BadChunk> {
        let mut moved = 0;
        while moved < STEP_BYTES && !self.is_done() {
            let mut buffer = [0; BUFFER_BYTES];
            let bytes = streams.readable(from);
            let length = bytes.len().min(BUFFER_BYTES);
            buffer[..length].copy_from_slice(&bytes[..length]);
            let before = self.clone();
            let count = self.advance(&buffer[..length])?;
            let written = streams.write(to, &buffer[..count]);
            if written < count {
                *self = before;
                self.advance(&buffer[..written])?;
            }
            streams.consume(from, written);
            on_forwarded(&buffer[..written]);
            moved += written;
            if written == 0 || written < count {
                break;
            }
        }
        Ok(moved)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum ChunkState {
    Size {
        digits: usize,
    },
    /// Reading the chunk extensions, which follow the size and run to the end of the line.
    Extension,
    Data,
    /// The CRLF after the data.
    DataEnd,
    /// At the start of a line after the last chunk.
    TrailerStart,
    Trailer,
    Done,
    /// White space between the size and an extension or the end of the line.
    AfterSize,
    /// A quoted string in an extension.
    Quoted,
    TrailerName,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BadChunk;

/// Incremental decoder of a chunked body.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChunkedDecoder {
    state: ChunkState,
    /// Remaining bytes of the current chunk.
    left: u64,
    ignored: usize,
    ignored_max: usize,
    is_after_cr: bool,
}

impl Default for ChunkedDecoder {
    fn default() -> Self {
        Self::new()
    }
}

impl ChunkedDecoder {
    pub const fn new() -> Self {
        Self {
            state: ChunkState::Size { digits: 0 },
            left: 0,
            ignored: 0,
            ignored_max: IGNORED_BYTES_MAX,
            is_after_cr: false,
        }
    }

    /// Creates a decoder that accepts trailers as large as a message head, because gRPC reports errors in trailers.
    pub(crate) const fn with_long_trailers() -> Self {
        Self {
            ignored_max: HTTP_HEADER_BYTES_MAX,
            ..Self::new()
        }
    }

    pub(crate) fn is_in_data(&self) -> bool {
        self.state == ChunkState::Data
    }

    pub(crate) fn is_in_trailers(&self) -> bool {
        matches!(
            self.state,
            ChunkState::TrailerStart | ChunkState::TrailerName | ChunkState::Trailer
        )
    }

    pub fn is_done(&self) -> bool {
        self.state == ChunkState::Done
    }

    /// Parses the framing before the next piece of chunk data. Returns the number of framing bytes and the number of
    /// data bytes that follow them. Both are 0 if more input is needed or the body has ended.
    pub fn next(&mut self, input: &[u8]) -> Result<(usize, usize), BadChunk> {
        let mut framing_bytes = 0;
        while self.state != ChunkState::Data && self.state != ChunkState::Done {
            let Some(byte) = input.get(framing_bytes) else {
                return Ok((framing_bytes, 0));
            };
            self.parse_framing_byte(*byte)?;
            framing_bytes += 1;
        }
        if self.state == ChunkState::Done {
            return Ok((framing_bytes, 0));
        }
        let available = (input.len() - framing_bytes) as u64;
        let data = available.min(self.left);
        self.left -= data;
        if self.left == 0 {
            self.state = ChunkState::DataEnd;
        }
        // The cast is lossless, because `data` is at most the input's length.
        Ok((framing_bytes, data as usize))
    }

    fn parse_framing_byte(&mut self, byte: u8) -> Result<(), BadChunk> {
        // CR and LF occur only as a pair.
        let is_control = byte.is_ascii_control() && !matches!(byte, b'\r' | b'\n' | b'\t');
        if is_control || self.is_after_cr != (byte == b'\n') {
            return Err(BadChunk);
        }
        if byte == b'\r' {
            self.is_after_cr = true;
            return Ok(());
        }

        self.is_after_cr = false;
        self.state = match (self.state, byte) {
            (
                ChunkState::Size { digits: 1.. } | ChunkState::AfterSize | ChunkState::Extension,
                b'\n',
            ) => match self.left {
                0 => ChunkState::TrailerStart,
                _ => ChunkState::Data,
            },
            (ChunkState::Size { digits: 1.. } | ChunkState::AfterSize, b';') => {
                ChunkState::Extension
            }
            (ChunkState::Size { digits: 1.. } | ChunkState::AfterSize, b' ' | b'\t') => {
                self.ignore(ChunkState::AfterSize)?
            }
            (ChunkState::Size { digits }, _) if digits < SIZE_DIGITS_MAX => {
                let digit = char::from(byte).to_digit(16).ok_or(BadChunk)?;
                self.left = self.left * 16 + u64::from(digit);
                ChunkState::Size { digits: digits + 1 }
            }
            (ChunkState::Trailer, b'\n') => ChunkState::TrailerStart,
            (ChunkState::DataEnd, b'\n') => {
                self.ignored = 0;
                ChunkState::Size { digits: 0 }
            }
            (ChunkState::TrailerStart, b'\n') => ChunkState::Done,
            // Reject escapes, because servers that handle them differently would disagree on where the string ends.
            (ChunkState::Quoted, b'\n' | b'\\') => return Err(BadChunk),
            (ChunkState::Extension, b'"') => self.ignore(ChunkState::Quoted)?,
            (ChunkState::Quoted, b'"') => self.ignore(ChunkState::Extension)?,
            (ChunkState::TrailerName, b':') => self.ignore(ChunkState::Trailer)?,
            (ChunkState::TrailerStart | ChunkState::TrailerName, _) if is_token(&[byte]) => {
                self.ignore(ChunkState::TrailerName)?
            }
            (ChunkState::Extension | ChunkState::Quoted | ChunkState::Trailer, _) => {
                self.ignore(self.state)?
            }
            _ => return Err(BadChunk),
        };
        Ok(())
    }

    fn ignore(&mut self, state: ChunkState) -> Result<ChunkState, BadChunk> {
        self.ignored += 1;
        if self.ignored <= self.ignored_max {
            Ok(state)
        } else {
            Err(BadChunk)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_socket::stream::memory::MemoryStreams;

    #[test]
    fn forwards_exactly_the_body_through_a_small_window() {
        let chunked = b"5\r\nhello\r\n3;x=y\r\nyou\r\n0\r\nTrailer: t\r\n\r\n";
        let plain = b"hello you";
        for (mut body, bytes) in [
            (BodyFraming::Chunks(ChunkedDecoder::new()), &chunked[..]),
            (BodyFraming::Length(9), &plain[..]),
        ] {
            let mut streams = MemoryStreams::default();
            let client = streams.dial(1);
            let server = streams.dial(2);
            let near = streams.accept(1).expect("it was dialled");
            let far = streams.accept(2).expect("it was dialled");
            streams.write(client, bytes);
            streams.write(client, b"GET /next");
            streams.window = 3;
            let mut received = std::vec::Vec::new();
            while !body.is_done() {
                let moved = body
                    .forward(near, server, &mut streams, &mut |_| ())
                    .expect("it is valid");
                assert!(moved > 0, "it stands still");
                received.extend(streams.take_received(far));
            }
            assert_eq!(received, bytes);
            assert_eq!(streams.readable(near), b"GET /next");
        }
    }
}
