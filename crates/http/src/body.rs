//! Tracks where a message body ends, and forwards it.

use crate::{BadChunk, ChunkedDecoder};
use rayos_socket::stream::{StreamId, Streams};

/// Bytes forwarded before yielding to other sessions.
const STEP_BYTES: usize = 256 * 1024;
const BUFFER_BYTES: usize = 4096;

/// The remaining part of a body.
#[derive(Clone, Debug)]
pub enum BodyFraming {
    Length(u64),
    Chunks(ChunkedDecoder),
    /// Everything until the connection ends.
    Stream,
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

    /// Forwards as much of the body as `to` accepts. Returns the number of bytes.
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
            let (client, server) = (streams.dial(1), streams.dial(2));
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
                received.extend(streams.take(far));
            }
            assert_eq!(received, bytes);
            assert_eq!(streams.readable(near), b"GET /next");
        }
    }
}
