//! Reference counts of blocks. A block with no references is free.
//!
//! Counts are not stored on disk but rebuilt at every mount. A count that reaches `SATURATED` stays there, and its
//! block cannot be freed until the next mount.

use alloc::vec::Vec;
use rayos_base::buffer::Buffer;

const SATURATED: u8 = u8::MAX;
/// The number of blocks whose counts are stored in one chunk.
pub(crate) const CHUNK_BLOCKS: usize = 1 << 15;
/// Size of a chunk: one count byte and one visited bit per block.
pub(crate) const CHUNK_BYTES: usize = CHUNK_BLOCKS + CHUNK_BLOCKS / 8;
/// The maximum number of chunks to search for contiguous free blocks. If the search fails, blocks are allocated one by
/// one.
const RUN_CHUNKS_MAX: usize = 4;

#[derive(Default)]
pub(crate) struct RefCounts {
    chunks: Vec<Chunk>,
    blocks: u32,
    used: u32,
    /// Where the last search ended.
    next: u32,
    /// Number of attempts to decrement a count that was already zero.
    underflows: u64,
}

struct Chunk {
    counts: Buffer,
    free: u32,
}

impl RefCounts {
    /// Initialises the counts for `blocks` blocks, all free except block 0. Returns the number of blocks covered, which
    /// is lower if memory runs out.
    pub(crate) fn init(&mut self, blocks: u32, take: &mut dyn FnMut() -> Option<Buffer>) -> u32 {
        let wanted = (blocks as usize).div_ceil(CHUNK_BLOCKS);
        if self
            .chunks
            .try_reserve(wanted.saturating_sub(self.chunks.len()))
            .is_ok()
        {
            while self.chunks.len() < wanted
                && let Some(counts) = take().filter(|buffer| buffer.capacity() >= CHUNK_BYTES)
            {
                self.chunks.push(Chunk { counts, free: 0 });
            }
        }
        let max = self.chunks.len().saturating_mul(CHUNK_BLOCKS);
        self.blocks = blocks.min(u32::try_from(max).unwrap_or(u32::MAX));
        self.used = 0;
        self.next = 1;
        let mut left = self.blocks as usize;
        for chunk in &mut self.chunks {
            chunk.counts.bytes_mut().fill(0);
            chunk.free = left.min(CHUNK_BLOCKS) as u32;
            left -= chunk.free as usize;
        }
        self.increment(0);
        self.blocks
    }

    pub(crate) const fn blocks(&self) -> u32 {
        self.blocks
    }

    pub(crate) const fn underflows(&self) -> u64 {
        self.underflows
    }

    pub(crate) const fn used(&self) -> u32 {
        self.used
    }

    pub(crate) const fn free(&self) -> u32 {
        self.blocks - self.used
    }

    pub(crate) fn count(&self, block: u32) -> u8 {
        let (chunk, at) = split(block);
        let chunk = self.chunks.get(chunk);
        chunk.map_or(SATURATED, |chunk| chunk.counts.bytes()[at])
    }

    /// Adds a reference and returns the new count.
    pub(crate) fn increment(&mut self, block: u32) -> u8 {
        let (chunk, at) = split(block);
        let Some(chunk) = self.chunks.get_mut(chunk).filter(|_| block < self.blocks) else {
            return SATURATED;
        };
        let count = &mut chunk.counts.bytes_mut()[at];
        if *count == 0 {
            chunk.free -= 1;
            self.used += 1;
        }
        *count = count.saturating_add(1);
        *count
    }

    /// Drops a reference and returns the new count. At zero, the block is free.
    pub(crate) fn decrement(&mut self, block: u32) -> u8 {
        let (chunk, at) = split(block);
        let Some(chunk) = self.chunks.get_mut(chunk).filter(|_| block < self.blocks) else {
            return SATURATED;
        };
        let count = &mut chunk.counts.bytes_mut()[at];
        if *count == SATURATED {
            return SATURATED;
        }
        if *count == 0 {
            // This can happen if a forged map refers to a map page as data.
            self.underflows += 1;
            return SATURATED;
        }
        if *count == 1 {
            chunk.free += 1;
            self.used -= 1;
        }
        *count -= 1;
        *count
    }

    /// Allocates `count` contiguous blocks, each with one reference.
    pub(crate) fn allocate_run(&mut self, count: u32) -> Option<u32> {
        if count == 0 || count > self.free() {
            return None;
        }
        let (first_chunk, at) = split(self.next);
        let chunks = self.chunks.len();
        let tries = if count == 1 {
            chunks + 1
        } else {
            RUN_CHUNKS_MAX.min(chunks + 1)
        };
        for attempt in 0..tries {
            let index = (first_chunk + attempt) % chunks;
            let from = if attempt == 0 { at } else { 0 };
            if let Some(block) = self.run_in(index, from, count) {
                (block..block + count).for_each(|block| {
                    self.increment(block);
                });
                self.next = block + count;
                return Some(block);
            }
        }
        None
    }

    fn run_in(&self, index: usize, from: usize, count: u32) -> Option<u32> {
        let chunk = self.chunks.get(index).filter(|chunk| chunk.free >= count)?;
        let base = index * CHUNK_BLOCKS;
        let end = (self.blocks as usize - base).min(CHUNK_BLOCKS);
        let counts = &chunk.counts.bytes()[..end];
        let mut run = 0;
        for (at, used) in counts.iter().enumerate().skip(from) {
            run = if *used == 0 { run + 1 } else { 0 };
            if run == count {
                return Some((base + at + 1) as u32 - count);
            }
        }
        None
    }

    pub(crate) fn clear_visited(&mut self) {
        for chunk in &mut self.chunks {
            chunk.counts.bytes_mut()[CHUNK_BLOCKS..CHUNK_BYTES].fill(0);
        }
    }

    /// Marks a block as visited. Returns whether this is the first visit.
    pub(crate) fn visit(&mut self, block: u32) -> bool {
        let (chunk, at) = split(block);
        let Some(chunk) = self.chunks.get_mut(chunk) else {
            return false;
        };
        let seen = &mut chunk.counts.bytes_mut()[CHUNK_BLOCKS + at / 8];
        let bit = 1 << (at % 8);
        let is_new = *seen & bit == 0;
        *seen |= bit;
        is_new
    }
}

#[cfg(test)]
impl RefCounts {
    pub(crate) fn into_buffers(self) -> impl Iterator<Item = Buffer> {
        self.chunks.into_iter().map(|chunk| chunk.counts)
    }
}

const fn split(block: u32) -> (usize, usize) {
    let block = block as usize;
    (block / CHUNK_BLOCKS, block % CHUNK_BLOCKS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::vec;

    fn counts(blocks: u32, chunks: usize) -> RefCounts {
        let (mut counts, mut left) = (RefCounts::default(), chunks);
        counts.init(blocks, &mut || {
            left = left.checked_sub(1)?;
            Some(Buffer::new(vec![0xa5; CHUNK_BYTES].leak(), 0))
        });
        counts
    }

    #[test]
    fn a_block_is_free_when_its_last_reference_is_dropped() {
        let mut counts = counts(4, 1);
        assert_eq!(
            (counts.allocate_run(3), counts.allocate_run(1)),
            (Some(1), None)
        );
        assert_eq!(counts.increment(2), 2);
        assert_eq!((counts.decrement(2), counts.allocate_run(1)), (1, None));
        assert_eq!((counts.decrement(2), counts.allocate_run(1)), (0, Some(2)));
        assert_eq!((counts.used(), counts.free()), (4, 0));
    }

    #[test]
    fn a_run_is_found_before_and_after_where_the_last_search_ended() {
        let mut counts = counts(100, 1);
        assert_eq!(counts.allocate_run(60), Some(1));
        (10..30).for_each(|block| {
            counts.decrement(block);
        });
        assert_eq!(counts.allocate_run(39), Some(61));
        assert_eq!(
            (counts.allocate_run(21), counts.allocate_run(20)),
            (None, Some(10))
        );
    }

    #[test]
    fn a_pool_with_too_little_memory_is_used_in_part() {
        let mut counts = counts(3 * CHUNK_BLOCKS as u32, 2);
        assert_eq!(counts.blocks(), 2 * CHUNK_BLOCKS as u32);
        assert_eq!(counts.count(counts.blocks()), SATURATED);
        assert_eq!(
            (counts.increment(counts.blocks()), counts.used()),
            (SATURATED, 1)
        );
        assert_eq!(
            counts.allocate_run(CHUNK_BLOCKS as u32),
            Some(CHUNK_BLOCKS as u32)
        );
    }

    #[test]
    fn a_saturated_count_never_drops() {
        let mut counts = counts(4, 1);
        (0..300).for_each(|_| {
            counts.increment(2);
        });
        assert_eq!(
            (counts.decrement(2), counts.count(2)),
            (SATURATED, SATURATED)
        );
    }

    #[test]
    fn a_block_is_visited_once() {
        let mut counts = counts(20, 1);
        assert_eq!(
            [3, 4, 3].map(|block| counts.visit(block)),
            [true, true, false]
        );
        counts.clear_visited();
        assert!(counts.visit(3));
        assert_eq!((counts.count(3), counts.used()), (0, 1));
    }
}
