//! Finds the pages of a program's memory that the other node does not have.
//!
//! The interpreter's memory has no dirty bits, so pages are compared by a hash with a random key:
//! NH of UMAC (RFC 4418) on 64-bit words, which misses a change with a chance of 2^-64.

use alloc::vec::Vec;
use rayos_base::prng::Prng;
use serde::{Deserialize, Serialize};

/// Small, because a request makes small scattered writes, and those pages are sent during the downtime.
const PAGE_BYTES: usize = 1024;
const BATCH_PAGES: usize = 64;
/// Pages that are compared in one slice.
const SCAN_PAGES: usize = 16_384;

#[derive(Default, Serialize, Deserialize)]
pub struct PageBatch {
    pub memory_bytes: usize,
    pub numbers: Vec<u32>,
    pub ends_pass: bool,
    /// Page contents; sent raw after the message.
    #[serde(skip)]
    pub bytes: Vec<u8>,
}

impl PageBatch {
    pub fn write_to(&self, memory: &mut [u8]) -> Option<()> {
        let pages = memory.as_chunks_mut::<PAGE_BYTES>().0;
        for (number, bytes) in self.numbers.iter().zip(self.bytes.as_chunks().0) {
            *pages.get_mut(*number as usize)? = *bytes;
        }
        Some(())
    }
}

#[derive(Default)]
pub struct DirtyPageScanner {
    key: Vec<[u64; 2]>,
    /// Hash of each page as the destination has it; its memory starts zeroed.
    hashes: Vec<u128>,
    next: usize,
}

impl DirtyPageScanner {
    /// Heap needed to scan a memory of this size.
    pub const fn bytes_for(memory_bytes: usize) -> usize {
        memory_bytes / PAGE_BYTES * size_of::<u128>()
    }

    pub fn new(seed: u64) -> Self {
        let mut prng = Prng::new(seed);
        let key = (0..PAGE_BYTES / 16).map(|_| [prng.next_u64(), prng.next_u64()]);
        Self {
            key: key.collect(),
            ..Self::default()
        }
    }

    /// Continues the scan; at the end of memory it wraps to a new pass.
    pub(crate) fn next_batch(&mut self, memory: &[u8]) -> PageBatch {
        let pages = memory.as_chunks().0;
        self.hashes.resize(pages.len(), self.hash(&[0; PAGE_BYTES]));
        let mut batch = PageBatch {
            memory_bytes: memory.len(),
            ..PageBatch::default()
        };
        let end = pages.len().min(self.next + SCAN_PAGES);
        while self.next < end && batch.numbers.len() < BATCH_PAGES {
            let hash = self.hash(&pages[self.next]);
            if core::mem::replace(&mut self.hashes[self.next], hash) != hash {
                batch.numbers.push(self.next as u32);
                batch.bytes.extend_from_slice(&pages[self.next]);
            }
            self.next += 1;
        }
        if self.next == pages.len() {
            (batch.ends_pass, self.next) = (true, 0);
        }
        batch
    }

    fn hash(&self, page: &[u8; PAGE_BYTES]) -> u128 {
        let pairs = page.as_chunks().0.iter().zip(&self.key);
        let products = pairs.map(|(bytes, [low, high])| {
            let words = u128::from_le_bytes(*bytes);
            u128::from(low.wrapping_add(words as u64))
                * u128::from(high.wrapping_add((words >> 64) as u64))
        });
        products.fold(0, u128::wrapping_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_sends_the_changed_pages_and_no_others() {
        let (mut scanner, mut prng) = (DirtyPageScanner::new(1), Prng::new(2));
        let (mut memory, mut copy) = (Vec::new(), Vec::new());
        for changed in 0..80 {
            memory.resize(memory.len() + 2 * PAGE_BYTES, 0);
            for page in memory.chunks_mut(2 * PAGE_BYTES).take(changed) {
                page[prng.below(page.len() as u64) as usize] ^= 1 << prng.below(8);
            }
            let (mut batch, mut sent) = (PageBatch::default(), 0);
            while !batch.ends_pass {
                batch = scanner.next_batch(&memory);
                copy.resize(batch.memory_bytes, 0);
                batch.write_to(&mut copy).unwrap();
                sent += batch.numbers.len();
            }
            assert!(sent == changed && copy == memory);
        }
    }
}
