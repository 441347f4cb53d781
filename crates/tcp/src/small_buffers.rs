//! Small buffers for short requests and responses.

use crate::chunks::Chunk;
use crate::limits::{TCP_CHUNKS_MAX, TCP_SLIP_BYTES};
use alloc::vec::Vec;
use rayos_base::limits::TCP_CONNECTIONS_MAX;

/// One small buffer per this much buffer memory, which is one per connection.
const POOL_BYTES_PER_BUFFER: usize = crate::BUFFER_BYTES_PER_CONNECTION;
/// Lower indexes refer to full chunks.
const FIRST: usize = TCP_CHUNKS_MAX;

const _: () = assert!(FIRST + TCP_CONNECTIONS_MAX < Chunk::MAX as usize);

pub(crate) struct SmallBuffers {
    /// Grows when the free list is empty, so memory is only touched on demand.
    bytes: Vec<u8>,
    free: Vec<Chunk>,
    count: usize,
}

impl SmallBuffers {
    pub(crate) fn new(buffer_bytes: usize) -> Self {
        let count = (buffer_bytes / POOL_BYTES_PER_BUFFER).min(TCP_CONNECTIONS_MAX);
        Self {
            bytes: Vec::with_capacity(count * TCP_SLIP_BYTES),
            free: Vec::with_capacity(count),
            count,
        }
    }

    pub(crate) const fn is_small(chunk: Chunk) -> bool {
        chunk as usize >= FIRST
    }

    const fn is_exhausted(&self) -> bool {
        self.free.is_empty() && self.bytes.len() == self.count * TCP_SLIP_BYTES
    }

    pub(crate) const fn available_bytes(&self) -> usize {
        match self.is_exhausted() {
            true => 0,
            false => TCP_SLIP_BYTES,
        }
    }

    pub(crate) fn take(&mut self, bytes: usize) -> Option<Chunk> {
        if bytes > self.available_bytes() {
            return None;
        }
        Some(self.free.pop().unwrap_or_else(|| {
            let number = self.bytes.len() / TCP_SLIP_BYTES;
            self.bytes.resize(self.bytes.len() + TCP_SLIP_BYTES, 0);
            (FIRST + number) as Chunk
        }))
    }

    /// Returns false for a full chunk.
    pub(crate) fn release(&mut self, chunk: Chunk) -> bool {
        let is_small = Self::is_small(chunk);
        if is_small {
            invariant!(self.free.len() < self.count, "a slip was given back twice");
            self.free.push(chunk);
        }
        is_small
    }

    const fn start(chunk: Chunk) -> usize {
        (chunk as usize - FIRST) * TCP_SLIP_BYTES
    }

    /// `None` for a full chunk.
    pub(crate) fn get(&self, chunk: Chunk) -> Option<&[u8]> {
        if !Self::is_small(chunk) {
            return None;
        }
        let start = Self::start(chunk);
        Some(&self.bytes[start..start + TCP_SLIP_BYTES])
    }

    pub(crate) fn get_mut(&mut self, chunk: Chunk) -> &mut [u8] {
        let start = Self::start(chunk);
        &mut self.bytes[start..start + TCP_SLIP_BYTES]
    }

    #[cfg(test)]
    pub(crate) fn used(&self) -> usize {
        self.bytes.len() / TCP_SLIP_BYTES - self.free.len()
    }
}
