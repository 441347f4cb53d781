//! Finds record boundaries, so that only complete records are processed.

use core::ops::RangeInclusive;

const HEADER_BYTES: usize = 5;
/// From `change_cipher_spec` to `application_data`.
const CONTENT_TYPES: RangeInclusive<u8> = 20..=23;
/// RFC 8446, 5.2.
const BODY_BYTES_MAX: usize = (1 << 14) + 256;

#[derive(Default)]
pub struct RecordFraming {
    /// Bytes of the current record seen so far.
    seen: usize,
    body_bytes: usize,
}

impl RecordFraming {
    /// Returns how many of the bytes belong to the current record, or `None` if its header is invalid.
    pub fn take(&mut self, bytes: &[u8]) -> Option<usize> {
        let header = bytes.len().min(HEADER_BYTES.saturating_sub(self.seen));
        for byte in &bytes[..header] {
            match self.seen {
                0 if !CONTENT_TYPES.contains(byte) => return None,
                0..=2 => {}
                _ => self.body_bytes = self.body_bytes << 8 | usize::from(*byte),
            }
            self.seen += 1;
        }
        if self.body_bytes > BODY_BYTES_MAX {
            return None;
        }
        let whole = HEADER_BYTES + self.body_bytes;
        let body = (bytes.len() - header).min(whole - self.seen);
        self.seen += body;
        if self.seen == whole {
            *self = Self::default();
        }
        Some(header + body)
    }

    pub const fn is_between_records(&self) -> bool {
        self.seen == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_boundaries_do_not_depend_on_segmentation() {
        let bytes = [&[22, 3, 1, 1, 2][..], &[9; 258], &[23, 3, 3, 0, 0]].concat();
        for size in 1..=bytes.len() {
            let (mut framing, mut at, mut ends) = (RecordFraming::default(), 0, Vec::new());
            while at < bytes.len() {
                at += framing
                    .take(&bytes[at..bytes.len().min(at + size)])
                    .unwrap();
                ends.extend(framing.is_between_records().then_some(at));
            }
            assert_eq!(ends, [263, 268], "in pieces of {size}");
        }
        assert_eq!(RecordFraming::default().take(b"GET /"), None);
        assert_eq!(RecordFraming::default().take(&[23, 3, 3, 0x41, 1]), None);
    }
}
