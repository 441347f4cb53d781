//! The chargen byte stream, and a checksum that both ends can compute.
//!
//! The pattern's period is prime, so data that is off by a segment, page or buffer size never looks correct.
//!
//! Like Fletcher's checksum, ours keeps two running sums over little-endian words. The second sum depends on the order,
//! so it changes if bytes are lost, duplicated or reordered. The checksum costs only two additions per eight bytes, so
//! it does not distort network benchmarks. It detects accidents, not tampering.

use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::prng::Prng;

/// The period of the pattern, which is the largest prime below 32 KiB.
const PERIOD_BYTES: usize = 32_749;
/// The length of the slice that `chunk` returns.
pub(super) const CHUNK_BYTES: usize = 16 * 1024;
const SEED: u64 = 864;
const WORD_BYTES: usize = 8;

#[derive(Debug)]
pub struct ChargenPattern(Box<[u8]>);

impl ChargenPattern {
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

impl Default for ChargenPattern {
    fn default() -> Self {
        Self::new()
    }
}

#[derive(Clone, Debug, Default)]
pub struct StreamChecksum {
    plain: u64,
    ordered: u64,
    /// The bytes after the last whole word.
    rest: [u8; WORD_BYTES],
    bytes: u64,
}

impl StreamChecksum {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds bytes to the sum. The result does not depend on how the stream is split across calls.
    pub fn add(&mut self, mut bytes: &[u8]) {
        let held = self.held();
        self.bytes += bytes.len() as u64;
        if held > 0 {
            let taken = bytes.len().min(WORD_BYTES - held);
            let (head, tail) = bytes.split_at(taken);
            self.rest[held..held + taken].copy_from_slice(head);
            if held + taken < WORD_BYTES {
                return;
            }
            self.add_word(self.rest);
            bytes = tail;
        }
        let (words, rest) = bytes.as_chunks::<WORD_BYTES>();
        words.iter().for_each(|word| self.add_word(*word));
        self.rest[..rest.len()].copy_from_slice(rest);
    }

    pub fn byte_count(&self) -> u64 {
        self.bytes
    }

    /// The checksum of all bytes so far.
    pub fn value(&self) -> u64 {
        let held = self.held();
        let mut last = self.clone();
        last.rest[held..].fill(0);
        last.add_word(last.rest);
        // The length distinguishes streams that differ only in trailing zeroes.
        last.plain.rotate_left(32) ^ last.ordered ^ self.bytes
    }

    fn held(&self) -> usize {
        (self.bytes % WORD_BYTES as u64) as usize
    }

    fn add_word(&mut self, word: [u8; WORD_BYTES]) {
        self.plain = self.plain.wrapping_add(u64::from_le_bytes(word));
        self.ordered = self.ordered.wrapping_add(self.plain);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::vec::Vec;

    #[test]
    fn overlapping_chunks_agree() {
        let pattern = ChargenPattern::new();
        for position in [0, 1, 7_000, 32_748, 32_749, u64::from(u32::MAX)] {
            let here = pattern.chunk(position);
            let later = pattern.chunk(position + 100);
            assert_eq!(here[100..], later[..CHUNK_BYTES - 100], "{position}");
        }
    }

    fn sum(bytes: &[u8]) -> u64 {
        let mut sum = StreamChecksum::new();
        sum.add(bytes);
        sum.value()
    }

    #[test]
    fn the_sum_is_independent_of_chunking() {
        let bytes: Vec<u8> = (0..100).collect();
        for first in 0..30 {
            for second in 0..30 {
                let mut cut = StreamChecksum::new();
                cut.add(&bytes[..first]);
                cut.add(&bytes[first..first + second]);
                cut.add(&bytes[first + second..]);
                assert_eq!(cut.value(), sum(&bytes), "{first}, {second}");
                assert_eq!(cut.byte_count(), 100);
            }
        }
    }

    #[test]
    fn corruption_loss_and_reordering_change_the_sum() {
        let bytes: Vec<u8> = (0..64_u8).map(|byte| byte.wrapping_mul(7)).collect();
        let right = sum(&bytes);
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 0x10;
            assert_ne!(sum(&changed), right, "byte {index} changed");
            changed = bytes.clone();
            changed.remove(index);
            assert_ne!(sum(&changed), right, "byte {index} lost");
        }
        let mut moved = bytes.clone();
        moved.rotate_left(8);
        assert_ne!(sum(&moved), right, "words in another order");
        let mut longer = bytes.clone();
        longer.push(0);
        assert_ne!(sum(&longer), right, "a zero more");
    }
}
