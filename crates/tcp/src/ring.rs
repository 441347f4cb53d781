//! A sparse ring buffer built from pooled chunks.
//!
//! Offsets count from the front, which is the oldest byte still needed. An empty ring holds no chunks. A ring with only
//! a few bytes uses a small buffer in place of the start of a chunk. A large ring borrows a table for its chunk
//! indexes.

use crate::chunks::{Chunk, ChunkPool, SmallBuffers};
use crate::limits::{
    TCP_CHUNK_BYTES, TCP_OFFLOAD_BYTES_MAX, TCP_RING_CHUNKS_MAX, TCP_SMALL_BUFFER_BYTES,
};
use alloc::vec::Vec;

/// The maximum number of bytes in a ring. This many bytes fit even if the data starts partway through a chunk.
pub(crate) const RING_BYTES_MAX: usize = (TCP_RING_CHUNKS_MAX - 1) * TCP_CHUNK_BYTES;
/// Maximum number of chunks that the payload of one send can span.
pub(crate) const SLICES_MAX: usize = TCP_OFFLOAD_BYTES_MAX.div_ceil(TCP_CHUNK_BYTES) + 1;
/// Number of inline chunk slots; 56 KiB is enough for most responses.
const INLINE: usize = 8;

const ABSENT: Chunk = Chunk::MAX;

pub(crate) struct Ring {
    inline: [Chunk; INLINE],
    /// A borrowed table of chunk indexes. If it is not empty, it is used instead of `inline`.
    spilled: Vec<Chunk>,
    /// The slot of the chunk that holds the oldest byte. The next field is that byte's offset in the chunk.
    first: usize,
    start: usize,
    owned: usize,
    /// The peer group charged for the memory.
    group: u16,
}

impl Ring {
    pub(crate) const fn new(group: u16) -> Self {
        Self {
            inline: [ABSENT; INLINE],
            spilled: Vec::new(),
            first: 0,
            start: 0,
            owned: 0,
            group,
        }
    }

    /// Sets the peer group that is charged for the ring's memory. Does nothing while the ring holds memory, because
    /// that memory must be credited back to the original group.
    pub(crate) const fn set_group(&mut self, group: u16) {
        if self.owned == 0 {
            self.group = group;
        }
    }

    /// Discards the contents and releases all memory.
    pub(crate) fn clear(&mut self, pool: &mut ChunkPool) {
        if self.owned > 0 {
            for index in 0..self.slots().len() {
                self.release_chunk(pool, index);
            }
        }
        pool.rings.release(core::mem::take(&mut self.spilled));
        self.first = 0;
        self.start = 0;
    }

    #[cfg(test)]
    pub(crate) const fn owned(&self) -> usize {
        self.owned
    }

    /// Returns how many bytes the ring can hold without allocating, assuming that it has no holes.
    pub(crate) const fn owned_bytes(&self) -> usize {
        (self.owned * TCP_CHUNK_BYTES).saturating_sub(self.start)
    }

    /// The size that the ring could grow to now. This is at least one chunk, which the pool keeps in reserve.
    pub(crate) fn max_capacity(&self, pool: &ChunkPool) -> usize {
        let max = if self.spilled.is_empty() && pool.rings.is_empty() {
            (INLINE - 1) * TCP_CHUNK_BYTES
        } else {
            RING_BYTES_MAX
        };
        let allocated = self.owned_bytes().max(TCP_CHUNK_BYTES);
        (allocated + pool.growth_bytes(self.group)).min(max)
    }

    /// Returns how many more bytes can be stored now if the ring already holds `length` bytes.
    pub(crate) fn space_after(&self, pool: &ChunkPool, length: usize) -> usize {
        let allocated = self.owned_bytes().saturating_sub(length);
        let more = pool.available(self.group, self.owned) * TCP_CHUNK_BYTES;
        match self.owned {
            0 => more.max(pool.small_buffers.available_bytes()),
            _ => allocated + more,
        }
    }

    /// Stores as much of `bytes` at `offset` as memory allows. Returns the number stored.
    pub(crate) fn store(&mut self, pool: &mut ChunkPool, offset: usize, bytes: &[u8]) -> usize {
        let mut stored = 0;
        while stored < bytes.len() {
            let length = bytes.len() - stored;
            let Some(buffer) = self.slice_mut(pool, offset + stored, length) else {
                break;
            };
            let length = buffer.len();
            buffer.copy_from_slice(&bytes[stored..stored + length]);
            stored += length;
        }
        stored
    }

    /// Allocates and returns up to `length` bytes at `offset`, within one chunk.
    pub(crate) fn slice_mut<'a>(
        &mut self,
        pool: &'a mut ChunkPool,
        offset: usize,
        length: usize,
    ) -> Option<&'a mut [u8]> {
        if (self.start + offset) / TCP_CHUNK_BYTES >= self.slots().len() {
            self.spill(pool);
        }
        let (index, within) = self.locate(offset)?;
        let mut chunk = self.slots()[index];
        let end = within + length;
        if chunk == ABSENT {
            let small = (self.owned == 0)
                .then(|| pool.small_buffers.take(end))
                .flatten();
            chunk = small.or_else(|| pool.take(self.group, self.owned))?;
            self.slots_mut()[index] = chunk;
            self.owned += 1;
        } else if SmallBuffers::is_small(chunk) && end > TCP_SMALL_BUFFER_BYTES {
            let whole = pool.take(self.group, 0)?;
            pool.copy(chunk, whole);
            pool.release(self.group, chunk);
            self.slots_mut()[index] = whole;
            chunk = whole;
        }
        let buffer = pool.get_mut(chunk);
        let end = end.min(buffer.len());
        Some(&mut buffer[within..end])
    }

    /// Returns up to `length` bytes from `offset`. The slice stops at the end of a chunk.
    pub(crate) fn slice<'a>(&self, pool: &'a ChunkPool, offset: usize, length: usize) -> &'a [u8] {
        match self.locate(offset) {
            Some((index, within)) if self.slots()[index] != ABSENT => {
                let slice = pool.get(self.slots()[index]);
                let end = slice.len().min(within + length);
                slice.get(within..end).unwrap_or_default()
            }
            _ => &[],
        }
    }

    /// The bytes at `offset` as one slice per chunk, and the number of slices.
    pub(crate) fn slices<'a>(
        &self,
        pool: &'a ChunkPool,
        offset: usize,
        length: usize,
    ) -> ([&'a [u8]; SLICES_MAX], usize) {
        let mut slices: [&[u8]; SLICES_MAX] = [&[]; SLICES_MAX];
        let mut count = 0;
        let mut done = 0;
        while done < length && count < SLICES_MAX {
            let slice = self.slice(pool, offset + done, length - done);
            if slice.is_empty() {
                break;
            }
            slices[count] = slice;
            count += 1;
            done += slice.len();
        }
        (slices, count)
    }

    /// Discards `bytes` from the front.
    pub(crate) fn advance(&mut self, pool: &mut ChunkPool, bytes: usize) {
        self.start += bytes;
        while self.start >= TCP_CHUNK_BYTES {
            self.start -= TCP_CHUNK_BYTES;
            self.release_chunk(pool, self.first);
            self.first = (self.first + 1) % self.slots().len();
        }
    }

    fn release_chunk(&mut self, pool: &mut ChunkPool, index: usize) {
        let chunk = core::mem::replace(&mut self.slots_mut()[index], ABSENT);
        if chunk != ABSENT {
            pool.release(self.group, chunk);
            self.owned -= 1;
        }
    }

    fn slots(&self) -> &[Chunk] {
        if self.spilled.is_empty() {
            &self.inline
        } else {
            &self.spilled
        }
    }

    fn slots_mut(&mut self) -> &mut [Chunk] {
        if self.spilled.is_empty() {
            &mut self.inline
        } else {
            &mut self.spilled
        }
    }

    fn spill(&mut self, pool: &mut ChunkPool) {
        if self.spilled.is_empty()
            && let Some(spilled) = pool.rings.take()
        {
            self.spilled = spilled;
            self.inline.rotate_left(self.first);
            self.spilled.extend_from_slice(&self.inline);
            self.spilled.resize(TCP_RING_CHUNKS_MAX, ABSENT);
            self.inline = [ABSENT; INLINE];
            self.first = 0;
        }
    }

    fn locate(&self, offset: usize) -> Option<(usize, usize)> {
        let from_first = self.start + offset;
        let chunk = from_first / TCP_CHUNK_BYTES;
        let count = self.slots().len();
        (chunk < count).then(|| {
            let index = (self.first + chunk) % count;
            (index, from_first % TCP_CHUNK_BYTES)
        })
    }

    #[cfg(test)]
    pub(crate) fn assert_consistent(&self) {
        let slots = self.slots().iter();
        let present = slots.filter(|chunk| **chunk != ABSENT).count();
        assert_eq!(present, self.owned);
        assert!(self.start < TCP_CHUNK_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use std::collections::VecDeque;

    #[test]
    fn bytes_come_out_as_they_went_in() {
        let mut pool = ChunkPool::new(64 * TCP_CHUNK_BYTES);
        let mut ring = Ring::new(1);
        let mut model: VecDeque<u8> = VecDeque::new();
        let mut prng = Prng::new(5);
        for _ in 0..2_000 {
            let max = [100, 300, 40_000][prng.below(3) as usize];
            let mut bytes = std::vec![0; prng.below(max) as usize];
            prng.fill(&mut bytes);
            let stored = ring.store(&mut pool, model.len(), &bytes);
            model.extend(&bytes[..stored]);
            let length = model.len().min(TCP_OFFLOAD_BYTES_MAX);
            let (slices, count) = ring.slices(&pool, 0, length);
            assert_eq!(slices[..count].concat(), model.make_contiguous()[..length]);
            let consumed = prng.below(model.len() as u64 + 1) as usize;
            model.drain(..consumed);
            ring.advance(&mut pool, consumed);
            ring.assert_consistent();
        }
        ring.clear(&mut pool);
        assert_eq!(pool.used(), 0);
    }

    #[test]
    fn an_empty_ring_has_no_memory_and_a_short_one_borrows_no_table() {
        let mut pool = ChunkPool::new(64 * TCP_CHUNK_BYTES);
        let tables = pool.rings.count();
        let mut ring = Ring::new(1);
        for _ in 0..20 {
            assert_eq!(ring.store(&mut pool, 0, &[7; 50_000]), 50_000);
            assert_eq!(pool.rings.count(), tables);
            ring.advance(&mut pool, 30_000);
            ring.assert_consistent();
        }
        assert_eq!(ring.store(&mut pool, 0, &[8; 100_000]), 100_000);
        assert_eq!(pool.rings.count(), tables - 1);
        assert_eq!(ring.slice(&pool, 99_999, 1), [8]);
        ring.clear(&mut pool);
        assert_eq!((pool.used(), pool.rings.count()), (0, tables));
    }

    #[test]
    fn data_after_a_hole_survives_filling_the_hole() {
        let mut pool = ChunkPool::new(16 * TCP_CHUNK_BYTES);
        let mut ring = Ring::new(1);
        assert_eq!(ring.store(&mut pool, 20_000, b"late"), 4);
        assert_eq!(ring.owned(), 1);
        assert_eq!(ring.store(&mut pool, 0, &[1; 20_000]), 20_000);
        ring.advance(&mut pool, 20_000);
        assert_eq!(ring.slice(&pool, 0, 4), b"late");
        assert!(
            ring.slice(&pool, RING_BYTES_MAX + TCP_CHUNK_BYTES, 1)
                .is_empty()
        );
    }
}
