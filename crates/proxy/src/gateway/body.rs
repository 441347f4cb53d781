//! The body of a message on its way: its end is known, its content is not.

use rayos_http::{BadChunk, Chunked};
use rayos_socket::stream::{StreamId, Streams};

/// So much moves on before others have their turn.
const STEP_BYTES: usize = 256 * 1024;
const PIECE_BYTES: usize = 4096;

/// What is still to come of a body.
#[derive(Clone, Debug)]
pub enum Body {
    Length(u64),
    Chunks(Chunked),
    /// Everything until the connection ends.
    Stream,
}

impl Body {
    pub const NONE: Self = Self::Length(0);

    pub fn is_done(&self) -> bool {
        match self {
            Self::Length(left) => *left == 0,
            Self::Chunks(chunks) => chunks.is_done(),
            Self::Stream => false,
        }
    }

    /// Says how many of the bytes belong to it, the marks of chunks included.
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
                        (marks, data) => taken += marks + data,
                    }
                }
                Ok(taken)
            }
            Self::Stream => Ok(bytes.len()),
        }
    }

    /// Passes on what has arrived of it, as far as the other connection takes it; says how much.
    pub fn pass(
        &mut self,
        from: StreamId,
        to: StreamId,
        streams: &mut dyn Streams,
        on_passed: &mut dyn FnMut(&[u8]),
    ) -> Result<usize, BadChunk> {
        let mut moved = 0;
        while moved < STEP_BYTES && !self.is_done() {
            let mut piece = [0; PIECE_BYTES];
            let bytes = streams.readable(from);
            let length = bytes.len().min(PIECE_BYTES);
            piece[..length].copy_from_slice(&bytes[..length]);
            let before = self.clone();
            let count = self.advance(&piece[..length])?;
            let written = streams.write(to, &piece[..count]);
            if written < count {
                *self = before;
                self.advance(&piece[..written])?;
            }
            streams.consume(from, written);
            on_passed(&piece[..written]);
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
    fn only_the_body_moves_on_however_little_the_receiver_takes() {
        let chunked = b"5\r\nhello\r\n3;x=y\r\nyou\r\n0\r\nTrailer: t\r\n\r\n";
        let plain = b"hello you";
        for (mut body, bytes) in [
            (Body::Chunks(Chunked::new()), &chunked[..]),
            (Body::Length(9), &plain[..]),
        ] {
            let mut streams = MemoryStreams::default();
            let (client, server) = (streams.dial(1), streams.dial(2));
            let near = streams.accept(1).expect("it was dialled");
            let far = streams.accept(2).expect("it was dialled");
            streams.write(client, bytes);
            streams.write(client, b"GET /next");
            streams.window = 3;
            let mut heard = std::vec::Vec::new();
            while !body.is_done() {
                let moved = body
                    .pass(near, server, &mut streams, &mut |_| ())
                    .expect("it is valid");
                assert!(moved > 0, "it stands still");
                heard.extend(streams.take(far));
            }
            assert_eq!(heard, bytes);
            assert_eq!(streams.readable(near), b"GET /next");
        }
    }
}
