//! The chargen stream: pseudo-random bytes that both ends can compute.
//!
//! The period is prime, so an offset error of a segment, page or buffer size cannot yield the same bytes.

use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::prng::Prng;

/// The largest prime below 32 KiB.
const PERIOD_BYTES: usize = 32_749;
/// The length of the slice that `chunk` returns.
pub const CHUNK_BYTES: usize = 16 * 1024;
const SEED: u64 = 864;

#[derive(Debug)]
pub struct Pattern(Box<[u8]>);

impl Pattern {
    pub fn new() -> Self {
        let mut prng = Prng::new(SEED);
        let mut bytes = Vec::with_capacity(PERIOD_BYTES + CHUNK_BYTES);
        while bytes.len() < PERIOD_BYTES {
            bytes.extend_from_slice(&prng.next_u64().to_le_bytes());
        }
        bytes.truncate(PERIOD_BYTES);
        // Repeat the beginning, so that every chunk is contiguous.
        bytes.extend_from_within(..CHUNK_BYTES);
        Self(bytes.into_boxed_slice())
    }

    /// The bytes of the stream from `position` on.
    pub fn chunk(&self, position: u64) -> &[u8] {
        let start = (position % PERIOD_BYTES as u64) as usize;
        &self.0[start..start + CHUNK_BYTES]
    }
}

impl Default for Pattern {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_chunks_agree() {
        let pattern = Pattern::new();
        for position in [0, 1, 7_000, 32_748, 32_749, u64::from(u32::MAX)] {
            let (here, later) = (pattern.chunk(position), pattern.chunk(position + 100));
            assert_eq!(here[100..], later[..CHUNK_BYTES - 100], "{position}");
        }
    }
}
