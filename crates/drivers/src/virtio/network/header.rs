//! The virtio network header before each frame (virtio 1.2, 5.1.6).

use rayos_base::network_port::{ChecksumStatus, Offload};

pub(crate) const BYTES: usize = 12;

/// The checksum still has to be computed.
const NEEDS_CHECKSUM: u8 = 1;
/// The device has verified the checksum.
const DATA_VALID: u8 = 2;

const SEGMENTS_NONE: u8 = 0;
const SEGMENTS_TCP4: u8 = 1;
const SEGMENTS_TCP6: u8 = 4;

/// Encodes the offloads of a frame to send.
pub(crate) fn emit(header: &mut [u8; BYTES], offload: Offload) {
    let words = match offload {
        Offload::None => [0; 4],
        Offload::Checksum { start, offset } => [0, 0, start, offset],
        Offload::Segments {
            start,
            offset,
            headers_bytes,
            segment_bytes,
            ..
        } => [headers_bytes, segment_bytes, start, offset],
    };
    let (flags, segments) = match offload {
        Offload::None => (0, SEGMENTS_NONE),
        Offload::Checksum { .. } => (NEEDS_CHECKSUM, SEGMENTS_NONE),
        Offload::Segments { is_ipv6: false, .. } => (NEEDS_CHECKSUM, SEGMENTS_TCP4),
        Offload::Segments { is_ipv6: true, .. } => (NEEDS_CHECKSUM, SEGMENTS_TCP6),
    };
    let [a, b, c, d] = words.map(u16::to_le_bytes);
    *header = [
        flags, segments, a[0], a[1], b[0], b[1], c[0], c[1], d[0], d[1], 0, 0,
    ];
}

/// The checksum state of a received frame.
pub(crate) const fn checksum_status(header: &[u8; BYTES]) -> ChecksumStatus {
    match header[0] & (NEEDS_CHECKSUM | DATA_VALID) {
        0 => ChecksumStatus::Unchecked,
        _ => ChecksumStatus::Trusted,
    }
}

/// The offloads that are still pending on a received frame.
#[inline]
pub(crate) fn pending_offload(header: &[u8; BYTES]) -> Offload {
    if header[0] & NEEDS_CHECKSUM == 0 {
        return Offload::None;
    }
    let word = |at: usize| u16::from_le_bytes([header[at], header[at + 1]]);
    let start = word(6);
    let offset = word(8);
    match header[1] {
        SEGMENTS_TCP4 | SEGMENTS_TCP6 => Offload::Segments {
            start,
            offset,
            headers_bytes: word(2),
            segment_bytes: word(4),
            is_ipv6: header[1] == SEGMENTS_TCP6,
        },
        _ => Offload::Checksum { start, offset },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn emitted(offload: Offload) -> [u8; BYTES] {
        let mut header = [0xa5; BYTES];
        emit(&mut header, offload);
        header
    }

    #[test]
    fn headers_are_encoded_as_specified() {
        assert_eq!(emitted(Offload::None), [0; BYTES]);
        let checksum = Offload::Checksum {
            start: 34,
            offset: 16,
        };
        assert_eq!(emitted(checksum), [1, 0, 0, 0, 0, 0, 34, 0, 16, 0, 0, 0]);
        let segments = Offload::Segments {
            start: 54,
            offset: 16,
            headers_bytes: 74,
            segment_bytes: 0x05a0,
            is_ipv6: true,
        };
        let expected = [1, 4, 74, 0, 0xa0, 0x05, 54, 0, 16, 0, 0, 0];
        assert_eq!(emitted(segments), expected);
        assert_eq!(pending_offload(&expected), segments);
    }

    #[test]
    fn only_a_flag_makes_a_checksum_trusted() {
        let mut header = [0; BYTES];
        assert_eq!(checksum_status(&header), ChecksumStatus::Unchecked);
        header[0] = 4;
        assert_eq!(checksum_status(&header), ChecksumStatus::Unchecked);
        for flags in [1, 2, 3] {
            header[0] = flags;
            assert_eq!(checksum_status(&header), ChecksumStatus::Trusted);
        }
    }
}
