//! Integers, connection ids and packet headers (RFC 9000, 16 and 17).

use super::frame::QuicError;
use alloc::vec::Vec;
use rayos_base::codec::{BIG_ENDIAN, ByteReader, ReadError};
use rayos_tls::quic::{
    DirectionalKeys, EncryptionLevel, HeaderKey, PacketKey, TAG_BYTES, retry_tag,
};

pub(crate) const VERSION: u32 = 1;
pub(crate) const VARINT_MAX: u64 = (1 << 62) - 1;
/// Length of our connection ids.
pub(crate) const ID_BYTES: usize = 8;
const ID_BYTES_MAX: usize = 20;
/// Length of the packet numbers that we send.
const NUMBER_BYTES: usize = 4;

const LONG: u8 = 0x80;
pub(crate) const FIXED: u8 = 0x40;
const KEY_PHASE: u8 = 0x04;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct ConnectionId([u8; ID_BYTES_MAX], u8);

impl ConnectionId {
    pub(crate) fn new(bytes: &[u8]) -> Option<Self> {
        let mut id = Self([0; ID_BYTES_MAX], bytes.len() as u8);
        id.0.get_mut(..bytes.len())?.copy_from_slice(bytes);
        Some(id)
    }
}

impl core::ops::Deref for ConnectionId {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0[..usize::from(self.1)]
    }
}

pub(crate) type QuicReader<'a> = ByteReader<'a, QuicError, BIG_ENDIAN>;

impl ReadError for QuicError {
    const TRUNCATED: Self = Self::ENCODING;
}

/// QUIC's variable-length encodings.
pub(crate) trait QuicRead<'a> {
    fn varint(&mut self) -> Result<u64, QuicError>;
    /// Reads bytes prefixed with a varint length.
    fn varint_prefixed(&mut self) -> Result<&'a [u8], QuicError>;
    /// Reads bytes prefixed with a one-byte length.
    fn u8_prefixed(&mut self) -> Result<&'a [u8], QuicError>;
}

impl<'a> QuicRead<'a> for QuicReader<'a> {
    fn varint(&mut self) -> Result<u64, QuicError> {
        let first = self.u8()?;
        let rest = self.bytes((1 << (first >> 6)) - 1)?.iter();
        Ok(rest.fold(u64::from(first & 0x3f), |sum, it| sum << 8 | u64::from(*it)))
    }

    fn varint_prefixed(&mut self) -> Result<&'a [u8], QuicError> {
        let length = self.varint()?;
        self.bytes(length as usize)
    }

    fn u8_prefixed(&mut self) -> Result<&'a [u8], QuicError> {
        let length = self.u8()?;
        self.bytes(length.into())
    }
}

/// Appends variable-length integers.
pub(crate) fn put_varints(out: &mut Vec<u8>, numbers: &[u64]) {
    for number in numbers {
        let size: u64 = match number {
            ..0x40 => 0,
            0x40..0x4000 => 1,
            0x4000..0x4000_0000 => 2,
            _ => 3,
        };
        let marked = number | size << ((8 << size) - 2);
        out.extend_from_slice(&marked.to_be_bytes()[8 - (1 << size)..]);
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuicPacketKind {
    Protected(EncryptionLevel),
    EarlyData,
    Retry,
    VersionNegotiation,
    OtherVersion,
}

/// The unprotected header fields of the first packet in a datagram.
pub struct QuicHeader<'a> {
    pub kind: QuicPacketKind,
    pub destination: &'a [u8],
    pub source: &'a [u8],
    /// The token of an Initial or Retry packet, or the version list of a Version Negotiation packet.
    pub token: &'a [u8],
    pub number_at: usize,
    /// Length of the whole packet.
    pub length: usize,
}

impl<'a> QuicHeader<'a> {
    pub fn parse(datagram: &'a [u8]) -> Option<Self> {
        let mut rest = QuicReader::over(datagram);
        let first = rest.u8().ok()?;
        let mut header = Self {
            kind: QuicPacketKind::Protected(EncryptionLevel::Application),
            destination: &[],
            source: &[],
            token: &[],
            number_at: 1 + ID_BYTES,
            length: datagram.len(),
        };

        if first & LONG == 0 {
            header.destination = rest.bytes(ID_BYTES).ok()?;
            return (first & FIXED != 0).then_some(header);
        }

        let version = rest.u32().ok()?;
        header.destination = rest.u8_prefixed().ok()?;
        header.source = rest.u8_prefixed().ok()?;

        (header.kind, header.token) = match (version, first >> 4 & 7) {
            (0, _) => (QuicPacketKind::VersionNegotiation, rest.0),
            (VERSION, 4) => (
                QuicPacketKind::Protected(EncryptionLevel::Initial),
                rest.varint_prefixed().ok()?,
            ),
            (VERSION, 5) => (QuicPacketKind::EarlyData, &[][..]),
            (VERSION, 6) => (
                QuicPacketKind::Protected(EncryptionLevel::Handshake),
                &[][..],
            ),
            (VERSION, 7) => (
                QuicPacketKind::Retry,
                rest.0.split_last_chunk::<TAG_BYTES>()?.0,
            ),
            (VERSION, _) => return None,
            _ => (QuicPacketKind::OtherVersion, &[][..]),
        };

        if matches!(
            header.kind,
            QuicPacketKind::Protected(_) | QuicPacketKind::EarlyData
        ) {
            let body = rest.varint_prefixed().ok()?;
            header.length -= rest.0.len();
            header.number_at = header.length - body.len();
        }
        Some(header)
    }
}

/// A packet whose header is readable, and whose payload is still encrypted.
pub struct UnmaskedPacket<'a> {
    pub number: u64,
    header: &'a [u8],
    payload: &'a mut [u8],
}

impl<'a> UnmaskedPacket<'a> {
    /// Removes header protection. `expected` is one past the largest packet number received.
    pub(crate) fn new(
        packet: &'a mut [u8],
        number_at: usize,
        key: &HeaderKey,
        expected: u64,
    ) -> Option<Self> {
        let mask = key.mask(packet.get(number_at + 4..)?.first_chunk()?);
        packet[0] ^= mask[0] & protected_bits(packet[0]);
        let count = usize::from(packet[0] & 3) + 1;
        let (header, payload) = packet.split_at_mut(number_at + count);
        let mut low = 0;
        for (byte, mask) in header[number_at..].iter_mut().zip(&mask[1..]) {
            *byte ^= mask;
            low = low << 8 | u64::from(*byte);
        }
        // Only the low bits of the packet number are sent. Pick the matching full number that is nearest to `expected`
        // (A.3).
        let span = 1 << (8 * count);
        let number = match expected & !(span - 1) | low {
            near if near + span / 2 <= expected => near + span,
            near if near > expected + span / 2 && near >= span => near - span,
            near => near,
        };
        Some(Self {
            number,
            header,
            payload,
        })
    }

    pub(crate) const fn key_phase(&self) -> bool {
        self.header[0] & KEY_PHASE != 0
    }

    pub(crate) const fn has_reserved_bits(&self) -> bool {
        let first = self.header[0];
        first & if first & LONG == 0 { 0x18 } else { 0x0c } != 0
    }

    pub(crate) fn open(self, key: &PacketKey) -> Option<&'a [u8]> {
        key.open(self.number, self.header, self.payload)
    }
}

const fn protected_bits(first: u8) -> u8 {
    if first & LONG == 0 { 0x1f } else { 0x0f }
}

/// The header of a packet to send.
pub struct OutgoingHeader<'a> {
    pub level: EncryptionLevel,
    pub destination: &'a [u8],
    pub source: &'a [u8],
    pub token: &'a [u8],
    pub key_phase: bool,
    pub number: u64,
}

impl OutgoingHeader<'_> {
    /// Size of the header and the authentication tag.
    pub(crate) const fn overhead(&self) -> usize {
        let long = 4 + 2 + self.source.len() + 2;
        let own = match self.level {
            EncryptionLevel::Initial => {
                long + 1 + (self.token.len() >= 0x40) as usize + self.token.len()
            }
            EncryptionLevel::Handshake => long,
            EncryptionLevel::Application => 0,
        };
        1 + self.destination.len() + own + NUMBER_BYTES + TAG_BYTES
    }

    /// Encrypts `payload` and appends the complete packet to `out`.
    pub fn seal(&self, payload: &[u8], keys: &DirectionalKeys, out: &mut Vec<u8>) {
        let start = out.len();
        let first = FIXED | (NUMBER_BYTES as u8 - 1);
        if self.level == EncryptionLevel::Application {
            out.push(first | (u8::from(self.key_phase) * KEY_PHASE));
            out.extend_from_slice(self.destination);
        } else {
            let kind = if self.level == EncryptionLevel::Initial {
                0
            } else {
                0x20
            };
            put_long(out, first | kind, VERSION, [self.destination, self.source]);
            if self.level == EncryptionLevel::Initial {
                put_varints(out, &[self.token.len() as u64]);
                out.extend_from_slice(self.token);
            }
            let length = (NUMBER_BYTES + payload.len() + TAG_BYTES) as u16;
            out.extend((0x4000 | length).to_be_bytes());
        }
        out.extend((self.number as u32).to_be_bytes());

        let end = out.len();
        out.extend_from_slice(payload);
        let (header, text) = out.split_at_mut(end);
        let tag = keys.packet.seal(self.number, &header[start..], text);
        out.extend(tag);

        // Apply header protection (RFC 9001, 5.4).
        let sample = core::array::from_fn(|index| out[end + index]);
        let [first, mask @ ..] = keys.header.mask(&sample);
        out[start] ^= first & protected_bits(out[start]);
        for (byte, mask) in out[end - NUMBER_BYTES..].iter_mut().zip(mask) {
            *byte ^= mask;
        }
    }
}

fn put_long(out: &mut Vec<u8>, first: u8, version: u32, ids: [&[u8]; 2]) {
    out.push(LONG | first);
    out.extend(version.to_be_bytes());
    for id in ids {
        out.push(id.len() as u8);
        out.extend_from_slice(id);
    }
}

/// Builds a Version Negotiation packet.
pub(crate) fn version_negotiation(received: &QuicHeader<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    put_long(&mut out, FIXED, 0, [received.source, received.destination]);
    out.extend(VERSION.to_be_bytes());
    out
}

/// Builds a Retry packet with a new connection id and a token.
pub(crate) fn retry_packet(received: &QuicHeader<'_>, id: &[u8], token: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put_long(&mut out, 0x7f, VERSION, [received.source, id]);
    out.extend_from_slice(token);
    out.extend(retry_tag(received.destination, &out));
    out
}
