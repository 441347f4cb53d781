//! Plaintext of a sealed datagram: acknowledgements and one frame.

use crate::datagram::{DATAGRAM_BYTES_MAX, SEALED_HEADER_BYTES};
use crate::window::ReplayWindow;
use crate::{CLUSTER_MESSAGE_BYTES_MAX, ClusterChannel, cipher};
use rayos_base::fixed::Vec;

const WINDOW_BYTES: usize = 8 + 16;
/// The frame type and the fragment header.
const FRAGMENT_HEADER_BYTES: usize = 1 + 1 + 8 + 1 + 4;
/// Size of every fragment of a message except the last.
pub const FRAGMENT_BYTES: usize = DATAGRAM_BYTES_MAX
    - SEALED_HEADER_BYTES
    - WINDOW_BYTES
    - FRAGMENT_HEADER_BYTES
    - cipher::TAG_BYTES;

// Fragment sets are `u64` bitmaps.
const _: () = assert!(CLUSTER_MESSAGE_BYTES_MAX <= 64 * FRAGMENT_BYTES);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionPayload<'a> {
    /// The datagram numbers that the sender has received in this session.
    pub received: ReplayWindow,
    pub frame: SessionFrame<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionFrame<'a> {
    AckOnly,
    /// Only elicits an acknowledgement.
    Ping,
    Fragment(MessageFragment<'a>),
    /// A frame type or channel that this version does not know.
    Unknown,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageFragment<'a> {
    pub channel: ClusterChannel,
    /// Message number, counted per sender and receiver.
    pub message: u64,
    pub index: u8,
    /// Bytes of the whole message.
    pub total: u32,
    pub bytes: &'a [u8],
}

/// Number of fragments of a message; an empty message has one.
pub(crate) fn fragment_count(message_bytes: usize) -> usize {
    message_bytes.div_ceil(FRAGMENT_BYTES).max(1)
}

/// Byte range of a fragment within its message.
pub(crate) fn fragment_range(message_bytes: usize, index: u8) -> core::ops::Range<usize> {
    let start = (usize::from(index) * FRAGMENT_BYTES).min(message_bytes);
    start..message_bytes.min(start + FRAGMENT_BYTES)
}

impl<'a> SessionPayload<'a> {
    /// Returns `None` if the input is truncated or inconsistent.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (end, rest) = bytes.split_first_chunk()?;
        let (bits, rest) = rest.split_first_chunk()?;
        let (kind, rest) = rest.split_first()?;
        let received = ReplayWindow {
            end: u64::from_le_bytes(*end),
            bits: u128::from_le_bytes(*bits),
        };
        let frame = match kind {
            0 => SessionFrame::AckOnly,
            1 => SessionFrame::Ping,
            2 => parse_fragment(rest)?,
            _ => SessionFrame::Unknown,
        };
        Some(Self { received, frame })
    }

    /// Appends the encoding to `bytes`, which must have enough capacity.
    pub fn emit(&self, bytes: &mut Vec<u8, DATAGRAM_BYTES_MAX>) {
        let mut put = |field: &[u8]| {
            let appended = bytes.extend_from_slice(field);
            invariant!(appended.is_ok(), "a piece is longer than its datagram");
        };
        put(&self.received.end.to_le_bytes());
        put(&self.received.bits.to_le_bytes());
        match self.frame {
            SessionFrame::AckOnly | SessionFrame::Unknown => put(&[0]),
            SessionFrame::Ping => put(&[1]),
            SessionFrame::Fragment(fragment) => {
                put(&[2, fragment.channel as u8]);
                put(&fragment.message.to_le_bytes());
                put(&[fragment.index]);
                put(&fragment.total.to_le_bytes());
                put(fragment.bytes);
            }
        }
    }
}

fn parse_fragment(bytes: &[u8]) -> Option<SessionFrame<'_>> {
    let (channel, rest) = bytes.split_first()?;
    let (message, rest) = rest.split_first_chunk()?;
    let (index, rest) = rest.split_first()?;
    let (total, bytes) = rest.split_first_chunk()?;
    let total = u32::from_le_bytes(*total);
    let length = usize::try_from(total).ok()?;
    let is_consistent = length <= CLUSTER_MESSAGE_BYTES_MAX
        && usize::from(*index) < fragment_count(length)
        && fragment_range(length, *index).len() == bytes.len();
    if !is_consistent {
        return None;
    }
    let Some(channel) = ClusterChannel::of(*channel) else {
        return Some(SessionFrame::Unknown);
    };
    Some(SessionFrame::Fragment(MessageFragment {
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
    fn fragment_encoding_is_stable() {
        let payload = SessionPayload {
            received: ReplayWindow { end: 3, bits: 5 },
            frame: SessionFrame::Fragment(MessageFragment {
                channel: ClusterChannel::Raft,
                message: 0x0809,
                index: 0,
                total: 2,
                bytes: b"ab",
            }),
        };
        let mut bytes = Vec::new();
        payload.emit(&mut bytes);
        let golden = b"\x03\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
            \x02\x01\x09\x08\0\0\0\0\0\0\0\x02\0\0\0ab";
        assert_eq!(&bytes[..], golden);
        assert_eq!(SessionPayload::parse(golden), Some(payload));
        let mut other = *golden;
        other[25] = 0xff;
        assert_eq!(
            SessionPayload::parse(&other).unwrap().frame,
            SessionFrame::Unknown
        );
    }

    #[test]
    fn fragments_cover_the_whole_message() {
        for length in [
            0,
            1,
            FRAGMENT_BYTES,
            FRAGMENT_BYTES + 1,
            CLUSTER_MESSAGE_BYTES_MAX,
        ] {
            let mut end = 0;
            for index in 0..fragment_count(length) {
                let range = fragment_range(length, index as u8);
                assert_eq!(range.start, end);
                end = range.end;
            }
            assert_eq!(end, length);
        }
    }

    #[test]
    fn rejects_a_fragment_that_does_not_fit_its_message() {
        for (total, index, length, fits) in [
            (0, 0, 0, true),
            (0, 1, 0, false),
            (2, 0, 1, false),
            (2, 0, 3, false),
            (FRAGMENT_BYTES, 1, 0, false),
            (FRAGMENT_BYTES + 1, 0, 1, false),
            (FRAGMENT_BYTES + 1, 1, 1, true),
            (FRAGMENT_BYTES + 1, 1, FRAGMENT_BYTES, false),
            (CLUSTER_MESSAGE_BYTES_MAX, 0, FRAGMENT_BYTES, true),
            (CLUSTER_MESSAGE_BYTES_MAX + 1, 0, FRAGMENT_BYTES, false),
        ] {
            let frame = SessionFrame::Fragment(MessageFragment {
                channel: ClusterChannel::Raft,
                message: 1,
                index,
                total: total as u32,
                bytes: &[7; FRAGMENT_BYTES][..length],
            });
            let payload = SessionPayload {
                received: ReplayWindow::default(),
                frame,
            };
            let mut bytes = Vec::new();
            payload.emit(&mut bytes);
            assert_eq!(SessionPayload::parse(&bytes), fits.then_some(payload));
        }
    }
}
