//! The pools that back TCP buffers: chunks and small buffers.
//!
//! A peer group cannot grow its rings once it holds as many chunks as are free. One address can therefore use half of
//! the memory, and two addresses a third each, so some memory is always left for the next. Only an empty ring gets a
//! chunk beyond that limit, so that its connection does not stall.
//!
//! Short requests and responses use small buffers. There is one small buffer per connection, so short messages need no
//! chunks even if all clients send at once. Invariant: a chunk is free, belongs to exactly one ring, or is pinned for a
//! NIC.

use crate::eviction::GROUPS;
use crate::header::Range;
use crate::limits::{
    TCP_CHUNK_BYTES, TCP_CHUNKS_MAX, TCP_OUT_OF_ORDER_MAX, TCP_RING_CHUNKS_MAX,
    TCP_SENT_RANGES_MAX, TCP_SMALL_BUFFER_BYTES,
};
use crate::scoreboard::SentRange;
use crate::spill_vec::VecPool;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::limits::TCP_CONNECTIONS_MAX;
use rayos_base::metric::Usage;

/// The pool's size is divided by this value to get the number of small buffers. The result is one small buffer per
/// connection.
const POOL_BYTES_PER_BUFFER: usize = crate::BUFFER_BYTES_PER_CONNECTION;
/// The index of the first small buffer. Lower indexes refer to full chunks.
const FIRST_SMALL_BUFFER: usize = TCP_CHUNKS_MAX;

const _: () = assert!(FIRST_SMALL_BUFFER + TCP_CONNECTIONS_MAX < Chunk::MAX as usize);

/// Index of a chunk or of a small buffer.
pub(crate) type Chunk = u16;

/// The ratio of chunks to spill vectors of each kind. A connection borrows a spill vector when one of its inline lists
/// is full.
const CHUNKS_PER_SPILL: usize = 16;

/// Who uses a chunk. The default state is that of a free chunk.
#[derive(Clone, Copy, Default, PartialEq)]
struct ChunkState {
    is_in_ring: bool,
    /// The number of outgoing frames that refer to this chunk and that a NIC has not read yet.
    pins: u16,
}

pub(crate) struct ChunkPool {
    /// The chunks' memory. It grows by one chunk when the free list is empty, so it is only touched on demand.
    bytes: Vec<u8>,
    free: Vec<Chunk>,
    /// State of every chunk allocated so far.
    states: Vec<ChunkState>,
    pub small_buffers: SmallBuffers,
    count: usize,
    used: usize,
    high_water: usize,
    refused: u64,
    /// Number of chunks held by each peer group.
    held: Box<[u16]>,
    /// An allocation failed and no memory has been freed since.
    has_waiters: bool,
    should_wake: bool,
    pub sent_ranges: VecPool<SentRange>,
    pub reassembly: VecPool<Range>,
    pub rings: VecPool<Chunk>,
}

impl ChunkPool {
    pub(crate) fn new(bytes: usize) -> Self {
        let count = (bytes / TCP_CHUNK_BYTES).min(TCP_CHUNKS_MAX);
        let spills = count.div_ceil(CHUNKS_PER_SPILL);
        Self {
            bytes: Vec::with_capacity(count * TCP_CHUNK_BYTES),
            free: Vec::with_capacity(count),
            states: Vec::with_capacity(count),
            small_buffers: SmallBuffers::new(bytes),
            count,
            used: 0,
            high_water: 0,
            refused: 0,
            held: alloc::vec![0; GROUPS].into_boxed_slice(),
            has_waiters: false,
            should_wake: false,
            sent_ranges: VecPool::new(spills, TCP_SENT_RANGES_MAX),
            reassembly: VecPool::new(spills, TCP_OUT_OF_ORDER_MAX),
            // A connection may need a chunk table for each direction.
            rings: VecPool::new(2 * spills, TCP_RING_CHUNKS_MAX),
        }
    }

    /// Allocates a chunk for a ring that already has `owned` chunks.
    pub(crate) fn take(&mut self, group: u16, owned: usize) -> Option<Chunk> {
        if self.available(group, owned) == 0 {
            self.record_failure();
            return None;
        }
        let chunk = self.free.pop().unwrap_or_else(|| {
            let chunk = self.bytes.len() / TCP_CHUNK_BYTES;
            self.bytes.resize((chunk + 1) * TCP_CHUNK_BYTES, 0);
            self.states.push(ChunkState::default());
            chunk as Chunk
        });
        self.states[usize::from(chunk)].is_in_ring = true;
        self.held[usize::from(group)] += 1;
        self.used += 1;
        self.high_water = self.high_water.max(self.used);
        Some(chunk)
    }

    /// Copies a small buffer into a full chunk.
    pub(crate) fn copy(&mut self, small: Chunk, whole: Chunk) {
        let start = usize::from(whole) * TCP_CHUNK_BYTES;
        let bytes = self.small_buffers.get(small).unwrap_or_default();
        self.bytes[start..start + bytes.len()].copy_from_slice(bytes);
    }

    /// Records a failed allocation, so that the writer is woken when memory is freed.
    pub(crate) const fn record_failure(&mut self) {
        self.refused += 1;
        self.has_waiters = true;
    }

    pub(crate) fn release(&mut self, group: u16, chunk: Chunk) {
        if !self.small_buffers.release(chunk) {
            invariant!(self.used > 0, "double free of a chunk");
            self.held[usize::from(group)] -= 1;
            self.states[usize::from(chunk)].is_in_ring = false;
            return self.free_if_unused(chunk.into());
        }
        self.should_wake |= core::mem::replace(&mut self.has_waiters, false);
    }

    fn free_if_unused(&mut self, index: usize) {
        if self.states[index] == ChunkState::default() {
            self.free.push(index as Chunk);
            self.used -= 1;
            self.should_wake |= core::mem::replace(&mut self.has_waiters, false);
        }
    }

    /// Pins the chunk at `address` while a NIC reads it. The chunk may have just been released by its ring.
    pub(crate) fn pin(&mut self, address: usize) {
        let index = self.index_of(address);
        if self.states[index] == ChunkState::default() {
            self.free.retain(|free| usize::from(*free) != index);
            self.used += 1;
        }
        self.states[index].pins += 1;
    }

    pub(crate) fn unpin(&mut self, address: usize) {
        let index = self.index_of(address);
        self.states[index].pins -= 1;
        self.free_if_unused(index);
    }

    /// Returns the index of the chunk at `address`. Addresses are stable because all memory is reserved up front.
    fn index_of(&self, address: usize) -> usize {
        (address - self.bytes.as_ptr().addr()) / TCP_CHUNK_BYTES
    }

    /// Returns whether memory was freed after a failed allocation, and clears that flag.
    pub(crate) const fn take_wakeup(&mut self) -> bool {
        core::mem::replace(&mut self.should_wake, false)
    }

    pub(crate) const fn refused(&self) -> u64 {
        self.refused
    }

    /// The contents of a chunk or small buffer.
    pub(crate) fn get(&self, chunk: Chunk) -> &[u8] {
        if let Some(small) = self.small_buffers.get(chunk) {
            return small;
        }
        let start = usize::from(chunk) * TCP_CHUNK_BYTES;
        &self.bytes[start..start + TCP_CHUNK_BYTES]
    }

    pub(crate) fn get_mut(&mut self, chunk: Chunk) -> &mut [u8] {
        if SmallBuffers::is_small(chunk) {
            return self.small_buffers.get_mut(chunk);
        }
        let start = usize::from(chunk) * TCP_CHUNK_BYTES;
        &mut self.bytes[start..start + TCP_CHUNK_BYTES]
    }

    /// Returns the number of free chunks, excluding the reserve. An eighth of all chunks is reserved for empty rings.
    fn spare(&self) -> usize {
        (self.count - self.used).saturating_sub(self.count / 8)
    }

    /// Number of chunks that a ring with `owned` chunks could allocate now. An eighth of the memory is reserved for
    /// empty rings.
    pub(crate) fn available(&self, group: u16, owned: usize) -> usize {
        let held = usize::from(self.held[usize::from(group)]);
        let free = self.count - self.used;
        // A group may allocate until `held` reaches `free`. Each allocation narrows that gap by two.
        let more = free.saturating_sub(held).div_ceil(2).min(self.spare());
        match owned {
            0 => more.max(usize::from(held < 2 * free)),
            _ => more,
        }
    }

    /// Returns the number of bytes by which a buffer may grow. This is only a fraction of the spare memory, because
    /// several buffers may grow at the same time.
    pub(crate) fn growth_bytes(&self, group: u16) -> usize {
        self.available(group, 1).min(self.spare() / 4) * TCP_CHUNK_BYTES
    }

    #[cfg(test)]
    pub(crate) fn used(&self) -> usize {
        self.used + self.small_buffers.used()
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage::of("TCP_CHUNKS_MAX", self.count)
            .used(self.used as u64)
            .high_water(self.high_water as u64)
            .refused(self.refused)
    }
}

pub(crate) struct SmallBuffers {
    /// The buffers' memory. It grows when the free list is empty, so it is only touched on demand.
    bytes: Vec<u8>,
    free: Vec<Chunk>,
    count: usize,
}

impl SmallBuffers {
    pub(crate) fn new(buffer_bytes: usize) -> Self {
        let count = (buffer_bytes / POOL_BYTES_PER_BUFFER).min(TCP_CONNECTIONS_MAX);
        Self {
            bytes: Vec::with_capacity(count * TCP_SMALL_BUFFER_BYTES),
            free: Vec::with_capacity(count),
            count,
        }
    }

    pub(crate) const fn is_small(chunk: Chunk) -> bool {
        chunk as usize >= FIRST_SMALL_BUFFER
    }

    const fn is_exhausted(&self) -> bool {
        self.free.is_empty() && self.bytes.len() == self.count * TCP_SMALL_BUFFER_BYTES
    }

    pub(crate) const fn available_bytes(&self) -> usize {
        if self.is_exhausted() {
            0
        } else {
            TCP_SMALL_BUFFER_BYTES
        }
    }

    pub(crate) fn take(&mut self, bytes: usize) -> Option<Chunk> {
        if bytes > self.available_bytes() {
            return None;
        }
        Some(self.free.pop().unwrap_or_else(|| {
            let number = self.bytes.len() / TCP_SMALL_BUFFER_BYTES;
            self.bytes
                .resize(self.bytes.len() + TCP_SMALL_BUFFER_BYTES, 0);
            (FIRST_SMALL_BUFFER + number) as Chunk
        }))
    }

    /// Frees a small buffer. Returns `false` if `chunk` refers to a full chunk instead.
    pub(crate) fn release(&mut self, chunk: Chunk) -> bool {
        let is_small = Self::is_small(chunk);
        if is_small {
            invariant!(
                self.free.len() < self.count,
                "double free of a small buffer"
            );
            self.free.push(chunk);
        }
        is_small
    }

    const fn start(chunk: Chunk) -> usize {
        (chunk as usize - FIRST_SMALL_BUFFER) * TCP_SMALL_BUFFER_BYTES
    }

    /// Returns the contents of a small buffer, or `None` if `chunk` refers to a full chunk.
    pub(crate) fn get(&self, chunk: Chunk) -> Option<&[u8]> {
        if !Self::is_small(chunk) {
            return None;
        }
        let start = Self::start(chunk);
        Some(&self.bytes[start..start + TCP_SMALL_BUFFER_BYTES])
    }

    pub(crate) fn get_mut(&mut self, chunk: Chunk) -> &mut [u8] {
        let start = Self::start(chunk);
        &mut self.bytes[start..start + TCP_SMALL_BUFFER_BYTES]
    }

    #[cfg(test)]
    pub(crate) fn used(&self) -> usize {
        self.bytes.len() / TCP_SMALL_BUFFER_BYTES - self.free.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(pool: &mut ChunkPool, group: u16) -> usize {
        let mut owned = 0;
        while pool.take(group, owned).is_some() {
            owned += 1;
        }
        owned
    }

    #[test]
    fn a_pinned_chunk_is_not_reused() {
        let mut pool = ChunkPool::new(64 * TCP_CHUNK_BYTES);
        let read = [0, 1].map(|owned| pool.take(0, owned).unwrap());
        let addresses = read.map(|chunk| pool.get(chunk)[9..].as_ptr().addr());
        pool.pin(addresses[0]);
        for chunk in read {
            pool.release(0, chunk);
        }
        pool.pin(addresses[1]);
        assert!(!read.contains(&pool.take(1, 0).unwrap()));
        for address in addresses {
            pool.unpin(address);
        }
        assert_eq!(pool.used(), 1);
        assert!(read.contains(&pool.take(1, 1).unwrap()));
    }

    #[test]
    fn one_address_cannot_exhaust_the_pool() {
        let mut pool = ChunkPool::new(64 * TCP_CHUNK_BYTES);
        assert_eq!(take_all(&mut pool, 1), 32);
        // Further connections from that address get one chunk each, up to two thirds of the pool.
        let more = (0..100).map(|_| take_all(&mut pool, 1)).sum::<usize>();
        assert_eq!((more, pool.used()), (11, 43));
        assert_eq!(take_all(&mut pool, 2), 11);
        assert_eq!(take_all(&mut pool, 3), 2);
        // The last eighth is used only for a ring's first chunk.
        assert_eq!(take_all(&mut pool, 4), 1);
        assert_eq!(take_all(&mut pool, 4), 1);
    }

    #[test]
    fn freeing_memory_after_a_failure_wakes_once() {
        let mut pool = ChunkPool::new(2 * TCP_CHUNK_BYTES);
        let chunk = pool.take(0, 0).unwrap();
        assert!(!pool.take_wakeup());
        assert_eq!(pool.take(0, 1), None);
        pool.release(0, chunk);
        assert!(pool.take_wakeup() && !pool.take_wakeup());
    }
}
