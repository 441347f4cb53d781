//! A pool of released DMA buffers, for reuse by storage components.
//!
//! The kernel never frees DMA memory, so buffers must be reused when a disk is repeatedly plugged in.
//!
//! Limits: `DMA_POOL_BUFFERS_MAX` buffers; further ones are leaked and counted.

use crate::storage::limits::DMA_POOL_BUFFERS_MAX;
use rayos_base::buffer::Buffer;
use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;
use rayos_block::IoMemory;

#[derive(Default)]
pub struct DmaBufferPool {
    buffers: Vec<Buffer, DMA_POOL_BUFFERS_MAX>,
    refused: u64,
}

/// Allocates from the pool first, then from the machine.
pub struct PooledMemory<'a> {
    pool: &'a mut DmaBufferPool,
    machine: &'a mut dyn IoMemory,
}

impl DmaBufferPool {
    pub fn put(&mut self, buffer: Buffer) {
        self.refused += u64::from(self.buffers.push(buffer).is_err());
    }

    pub const fn with_fallback<'a>(
        &'a mut self,
        machine: &'a mut dyn IoMemory,
    ) -> PooledMemory<'a> {
        PooledMemory {
            pool: self,
            machine,
        }
    }

    pub fn usage(&self) -> Usage {
        usage!(DMA_POOL_BUFFERS_MAX, used: self.buffers.len(), refused: self.refused).evicting()
    }

    /// Removes and returns the smallest buffer that can hold `bytes`. Buffers of at least twice the needed size are not
    /// used.
    fn take(&mut self, bytes: usize) -> Option<Buffer> {
        let buffers = self.buffers.iter().enumerate();
        let fits = buffers.filter(|(_, buffer)| {
            let capacity = buffer.capacity();
            // Buffers are allocated in whole pages, so treat a smaller request as 4 KiB.
            (bytes..2 * bytes.max(4096)).contains(&capacity)
        });
        let (index, _) = fits.min_by_key(|(_, buffer)| buffer.capacity())?;
        self.buffers.remove(index)
    }
}

impl IoMemory for PooledMemory<'_> {
    fn take_buffer(&mut self, bytes: usize) -> Option<Buffer> {
        self.pool
            .take(bytes)
            .or_else(|| self.machine.take_buffer(bytes))
    }

    fn release_buffer(&mut self, buffer: Buffer) {
        self.pool.put(buffer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_block::rig::RamDisks;
    use std::vec;

    fn buffer(bytes: usize) -> Buffer {
        Buffer::new(vec![0; bytes].leak(), 0)
    }

    #[test]
    fn released_buffers_are_reused_if_they_fit() {
        let mut pool = DmaBufferPool::default();
        let mut machine = RamDisks::default();
        for bytes in [65_536, 8192, 4096] {
            pool.put(buffer(bytes));
        }
        let mut taken = |bytes| {
            let buffer = pool.with_fallback(&mut machine).take_buffer(bytes);
            (buffer.map(|buffer| buffer.capacity()), pool.buffers.len())
        };
        assert_eq!(taken(512), (Some(4096), 2));
        assert_eq!(taken(6000), (Some(8192), 1));
        // The last buffer is more than twice as large, so a new one is allocated.
        assert_eq!(taken(6000), (Some(6000), 1));
        assert_eq!(taken(65_536), (Some(65_536), 0));
    }

    #[test]
    fn a_full_pool_counts_dropped_buffers() {
        let mut pool = DmaBufferPool::default();
        for _ in 0..=DMA_POOL_BUFFERS_MAX {
            pool.put(buffer(16));
        }
        assert_eq!(pool.usage().refused, Some(1));
    }
}
