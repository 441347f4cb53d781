//! What a sealed datagram says: what has arrived, and a piece of a message.

use crate::datagram::{DATAGRAM_BYTES_MAX, SEALED_START};
use crate::window::Window;
use crate::{CLUSTER_MESSAGE_BYTES_MAX, Channel, cipher};
use rayos_base::fixed::Vec;

const WINDOW_BYTES: usize = 8 + 16;
/// The kind, and what stands before the bytes of a piece.
const PIECE_START: usize = 1 + 1 + 8 + 1 + 4;
/// All pieces of a message but the last have as many bytes.
pub const PIECE_BYTES: usize =
    DATAGRAM_BYTES_MAX - SEALED_START - WINDOW_BYTES - PIECE_START - cipher::TAG_BYTES;

// Sets of pieces are the bits of a `u64`.
const _: () = assert!(CLUSTER_MESSAGE_BYTES_MAX <= 64 * PIECE_BYTES);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Content<'a> {
    /// The numbers of the datagrams that the sender has had in this session.
    pub received: Window,
    pub part: Part<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part<'a> {
    Nothing,
    /// Wants to be confirmed, and is nothing else.
    Ping,
    Piece(Piece<'a>),
    /// Of a newer version, or for a channel that this one does not have.
    Unknown,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Piece<'a> {
    pub channel: Channel,
    /// Counts the messages from node to node.
    pub message: u64,
    pub index: u8,
    /// Bytes of the whole message.
    pub total: u32,
    pub bytes: &'a [u8],
}

/// How many pieces a message has; an empty one has one, too.
pub fn piece_count(message_bytes: usize) -> usize {
    message_bytes.div_ceil(PIECE_BYTES).max(1)
}

/// Where a piece lies in its message.
pub fn piece_range(message_bytes: usize, index: u8) -> core::ops::Range<usize> {
    let start = (usize::from(index) * PIECE_BYTES).min(message_bytes);
    start..message_bytes.min(start + PIECE_BYTES)
}

impl<'a> Content<'a> {
    /// `None`: too short, or contradicts itself.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (end, rest) = bytes.split_first_chunk()?;
        let (bits, rest) = rest.split_first_chunk()?;
        let (kind, rest) = rest.split_first()?;
        let received = Window {
            end: u64::from_le_bytes(*end),
            bits: u128::from_le_bytes(*bits),
        };
        let part = match kind {
            0 => Part::Nothing,
            1 => Part::Ping,
            2 => parse_piece(rest)?,
            _ => Part::Unknown,
        };
        Some(Self { received, part })
    }

    /// Writes it behind what is in `bytes`, which must have room.
    pub fn emit(&self, bytes: &mut Vec<u8, DATAGRAM_BYTES_MAX>) {
        let mut put = |part: &[u8]| {
            let kept = bytes.extend_from_slice(part);
            invariant!(kept.is_ok(), "a piece is longer than its datagram");
        };
        put(&self.received.end.to_le_bytes());
        put(&self.received.bits.to_le_bytes());
        match self.part {
            Part::Nothing | Part::Unknown => put(&[0]),
            Part::Ping => put(&[1]),
            Part::Piece(piece) => {
                put(&[2, piece.channel as u8]);
                put(&piece.message.to_le_bytes());
                put(&[piece.index]);
                put(&piece.total.to_le_bytes());
                put(piece.bytes);
            }
        }
    }
}

fn parse_piece(bytes: &[u8]) -> Option<Part<'_>> {
    let (channel, rest) = bytes.split_first()?;
    let (message, rest) = rest.split_first_chunk()?;
    let (index, rest) = rest.split_first()?;
    let (total, bytes) = rest.split_first_chunk()?;
    let total = u32::from_le_bytes(*total);
    let length = usize::try_from(total).ok()?;
    let is_possible = length <= CLUSTER_MESSAGE_BYTES_MAX
        && usize::from(*index) < piece_count(length)
        && piece_range(length, *index).len() == bytes.len();
    if !is_possible {
        return None;
    }
    let Some(channel) = Channel::of(*channel) else {
        return Some(Part::Unknown);
    };
    Some(Part::Piece(Piece {
        channel,
        message: u64::from_le_bytes(*message),
        index: *index,
        total,
        bytes,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_is_these_bytes_and_back() {
        let content = Content {
            received: Window { end: 3, bits: 5 },
            part: Part::Piece(Piece {
                channel: Channel::Raft,
                message: 0x0809,
                index: 0,
                total: 2,
                bytes: b"ab",
            }),
        };
        let mut bytes = Vec::new();
        content.emit(&mut bytes);
        let golden = b"\x03\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
            \x02\x01\x09\x08\0\0\0\0\0\0\0\x02\0\0\0ab";
        assert_eq!(&bytes[..], golden);
        assert_eq!(Content::parse(golden), Some(content));
        let mut other = *golden;
        other[25] = 0xff;
        assert_eq!(Content::parse(&other).unwrap().part, Part::Unknown);
    }

    #[test]
    fn the_longest_message_is_cut_without_a_gap() {
        for length in [
            0,
            1,
            PIECE_BYTES,
            PIECE_BYTES + 1,
            CLUSTER_MESSAGE_BYTES_MAX,
        ] {
            let mut end = 0;
            for index in 0..piece_count(length) {
                let range = piece_range(length, index as u8);
                assert_eq!(range.start, end);
                end = range.end;
            }
            assert_eq!(end, length);
        }
    }

    #[test]
    fn a_piece_that_does_not_fit_its_message_is_refused() {
        for (total, index, length, fits) in [
            (0, 0, 0, true),
            (0, 1, 0, false),
            (2, 0, 1, false),
            (2, 0, 3, false),
            (PIECE_BYTES, 1, 0, false),
            (PIECE_BYTES + 1, 0, 1, false),
            (PIECE_BYTES + 1, 1, 1, true),
            (PIECE_BYTES + 1, 1, PIECE_BYTES, false),
            (CLUSTER_MESSAGE_BYTES_MAX, 0, PIECE_BYTES, true),
            (CLUSTER_MESSAGE_BYTES_MAX + 1, 0, PIECE_BYTES, false),
        ] {
            let part = Part::Piece(Piece {
                channel: Channel::Raft,
                message: 1,
                index,
                total: total as u32,
                bytes: &[7; PIECE_BYTES][..length],
            });
            let content = Content {
                received: Window::default(),
                part,
            };
            let mut bytes = Vec::new();
            content.emit(&mut bytes);
            assert_eq!(Content::parse(&bytes), fits.then_some(content));
        }
    }
}
