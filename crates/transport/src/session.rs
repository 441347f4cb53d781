//! A session between two nodes: keys, replay window and payloads.

use crate::datagram::{
    ClusterDatagram, DATAGRAM_BYTES_MAX, DatagramBody, PeerAuth, SEALED_HEADER_BYTES,
};
use crate::noise::NoiseKeys;
use crate::{CLUSTER_MESSAGE_BYTES_MAX, ClusterChannel, cipher};
use rayos_base::fixed::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// A session is rekeyed after this time, or after `DATAGRAMS_MAX` datagrams.
const REKEY_AFTER: Duration = Duration::from_secs(15 * 60);
const DATAGRAMS_MAX: u64 = 1 << 24;
/// The number of recent sequence numbers that a `ReplayWindow` tracks.
pub(crate) const WINDOW_SPAN: u64 = u128::BITS as u64;

const WINDOW_BYTES: usize = 8 + 16;
/// The combined size of the frame type and the fragment header.
const FRAGMENT_HEADER_BYTES: usize = 1 + 1 + 8 + 1 + 4;
/// Size of every fragment of a message except the last.
pub const FRAGMENT_BYTES: usize = DATAGRAM_BYTES_MAX
    - SEALED_HEADER_BYTES
    - WINDOW_BYTES
    - FRAGMENT_HEADER_BYTES
    - cipher::TAG_BYTES;

// Fragment sets are `u64` bitmaps.
const _: () = assert!(CLUSTER_MESSAGE_BYTES_MAX <= 64 * FRAGMENT_BYTES);

pub(crate) type DatagramBytes = Vec<u8, DATAGRAM_BYTES_MAX>;

pub(crate) struct PeerSession {
    keys: NoiseKeys,
    /// `None` once the session is revoked. It then only remembers the boot to which the message numbers belong.
    pub auth: Option<PeerAuth>,
    /// The peer's boot ID.
    pub boot_id: u64,
    /// Source of the peer's newest datagram.
    pub address: Endpoint,
    since: Instant,
    next: u64,
    pub received: ReplayWindow,
}

impl PeerSession {
    pub(crate) fn new(
        now: Instant,
        keys: NoiseKeys,
        auth: PeerAuth,
        boot_id: u64,
        address: Endpoint,
    ) -> Self {
        Self {
            keys,
            auth: Some(auth),
            boot_id,
            address,
            since: now,
            next: 0,
            received: ReplayWindow::default(),
        }
    }

    pub(crate) const fn id(&self) -> u32 {
        self.keys.id
    }

    /// Builds the next datagram, including acknowledgements, and returns it with its number.
    pub(crate) fn seal(
        &mut self,
        from: u8,
        to: u8,
        frame: SessionFrame<'_>,
    ) -> (u64, DatagramBytes) {
        let number = self.next;
        self.next += 1;
        let mut datagram = DatagramBytes::new();
        let body = DatagramBody::Sealed {
            session: self.keys.id,
            number,
            content: &[],
        };
        ClusterDatagram {
            from,
            to,
            auth: PeerAuth::ClusterKey,
            body,
        }
        .emit(&mut datagram);
        let received = self.received;
        SessionPayload { received, frame }.emit(&mut datagram);
        let (header, text) = datagram.split_at_mut(SEALED_HEADER_BYTES);
        let tag = cipher::seal(&self.keys.sending, number, header, text);
        let appended = datagram.extend_from_slice(&tag);
        invariant!(appended.is_ok(), "a sealed datagram is too long");
        (number, datagram)
    }

    /// Decrypts a whole datagram in place; `None` if authentication fails.
    pub(crate) fn open<'b>(&self, number: u64, datagram: &'b mut [u8]) -> Option<&'b [u8]> {
        let (header, sealed) = datagram.split_at_mut_checked(SEALED_HEADER_BYTES)?;
        cipher::open(&self.keys.receiving, number, header, sealed)
    }

    /// Returns when the keys must be replaced. A time in the past means at once.
    pub(crate) fn rekey_at(&self) -> Instant {
        if self.auth.is_some() && self.next.max(self.received.end) < DATAGRAMS_MAX {
            self.since + REKEY_AFTER
        } else {
            Instant::ZERO
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplayWindow {
    /// One past the highest number received.
    pub end: u64,
    /// A bitmap of the numbers received. Bit `n` stands for number `end - 1 - n`.
    pub bits: u128,
}

impl ReplayWindow {
    /// Whether `number` was received; `None` if it is older than the window.
    pub fn contains(&self, number: u64) -> Option<bool> {
        if number >= self.end {
            return Some(false);
        }
        let age = self.end - 1 - number;
        (age < WINDOW_SPAN).then(|| self.bits >> age & 1 == 1)
    }

    pub fn insert(&mut self, number: u64) {
        let end = number.saturating_add(1);
        if end > self.end {
            let ahead = u32::try_from(end - self.end).unwrap_or(u32::MAX);
            self.bits = self.bits.checked_shl(ahead).unwrap_or(0);
            self.end = end;
        }
        let age = self.end - end;
        if age < WINDOW_SPAN {
            self.bits |= 1 << age;
        }
    }
}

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
    /// The message number. Each pair of sender and receiver has its own sequence.
    pub message: u64,
    pub index: u8,
    /// Length of the whole message, in bytes.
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
    /// Parses a payload. Returns `None` if the input is truncated or inconsistent.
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
            invariant!(appended.is_ok(), "a fragment is longer than its datagram");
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
    let Some(&channel) = ClusterChannel::ALL.get(usize::from(*channel)) else {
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
    use rayos_base::prng::Prng;
    use std::collections::BTreeSet;

    #[test]
    fn behaves_like_a_set_within_its_span() {
        let mut prng = Prng::new(1);
        let mut window = ReplayWindow::default();
        let mut set = BTreeSet::new();
        for _ in 0..20_000 {
            let number = window.end.saturating_sub(200) + prng.below(230);
            let expected = match window.end.saturating_sub(number) {
                age if age > WINDOW_SPAN => None,
                _ => Some(set.contains(&number)),
            };
            assert_eq!(window.contains(number), expected, "{number} of {window:?}");
            if expected.is_some() {
                window.insert(number);
                set.insert(number);
            }
        }
        window.insert(u64::MAX - 1);
        assert_eq!((window.bits, window.contains(0)), (1, None));
    }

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
