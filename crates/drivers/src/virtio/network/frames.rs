//! The buffer pools of a port, for small and large frames.
//!
//! Invariant: a free buffer is available for sending only if the receive queue does not need it. Heavy sending
//! therefore never stops reception.

use super::header;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
pub(crate) use rayos_base::network_port::FRAME_START;
use rayos_base::network_port::Frame;
use rayos_platform::memory::{MemoryError, allocate_buffer, release_buffer};

pub(crate) const ETHERNET_BYTES: usize = 14;
/// The size of a VLAN tag.
const TAG_BYTES: usize = 4;
/// The largest packet with segmentation or receive offload.
const SEGMENT_BYTES_MAX: usize = 65_535;

pub(crate) const HEADER_START: usize = FRAME_START - header::BYTES;

/// The buffer size for packets of up to `packet_bytes`.
pub(crate) const fn buffer_bytes(packet_bytes: usize) -> usize {
    FRAME_START + ETHERNET_BYTES + TAG_BYTES + packet_bytes
}

pub(crate) const LARGE_BYTES: usize = buffer_bytes(SEGMENT_BYTES_MAX);

/// A pool of buffers of one size.
#[derive(Default)]
pub(crate) struct FramePool {
    free: Vec<Buffer>,
    /// The size of each buffer; 0 while there are none.
    bytes: usize,
    /// The number of buffers in the pool, including those in use.
    total: usize,
}

impl FramePool {
    /// Grows the pool to `count` buffers of at least `bytes`, or as many as memory allows.
    fn grow(&mut self, count: usize, bytes: usize) -> Result<(), MemoryError> {
        if self.bytes < bytes {
            // Frees buffers that are too small; those in use are freed when they return.
            while let Some(buffer) = self.free.pop() {
                // `release_buffer` fails only for a partial buffer.
                let _ = release_buffer(buffer);
            }
            self.total = 0;
            self.bytes = 0;
        }
        self.free.reserve(count.saturating_sub(self.free.len()));
        while self.total < count {
            let buffer = allocate_buffer(self.bytes.max(bytes))?;
            self.bytes = buffer.capacity();
            self.free.push(buffer);
            self.total += 1;
        }
        Ok(())
    }

    /// Whether the buffer belongs to this pool.
    fn owns(&self, buffer: &Buffer) -> bool {
        buffer.capacity() == self.bytes && self.free.len() < self.total
    }
}

/// The number and size of buffers that a port wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BufferPlan {
    pub packet_bytes: usize,
    pub receives_large: bool,
    pub sends_large: bool,
    pub receive: usize,
    pub send_small: usize,
    pub send_large: usize,
}

impl BufferPlan {
    /// Halves the buffer counts until the buffers fit in a fifth of the free memory. If even the minimum counts do not
    /// fit, no large buffers are used.
    pub(crate) fn shrink_to_fit(mut self, free_bytes: u64) -> Self {
        const COUNT_MIN: usize = 16;
        let budget = free_bytes / 5;
        while self.bytes() > budget && self.receive > COUNT_MIN {
            self.receive /= 2;
            self.send_small = (self.send_small / 2).max(COUNT_MIN);
            self.send_large /= 2;
        }
        if self.bytes() > budget {
            self.receives_large = false;
            self.sends_large = false;
        }
        self
    }

    fn bytes(&self) -> u64 {
        let (small, large) = self.counts();
        (small * buffer_bytes(self.packet_bytes) + large * LARGE_BYTES) as u64
    }

    /// The numbers of small and large buffers.
    const fn counts(&self) -> (usize, usize) {
        let mut small = self.send_small;
        let mut large = 0;
        if self.receives_large {
            large += self.receive;
        } else {
            small += self.receive;
        }
        if self.sends_large {
            large += self.send_large;
        }
        (small, large)
    }
}

/// The buffer pools of a port.
#[derive(Default)]
pub(crate) struct FramePools {
    small: FramePool,
    large: FramePool,
    receives_large: bool,
    /// The number of buffers that the receive queue still needs.
    wanted: usize,
    /// Borrowed frames that have been sent, with their owners.
    pub borrowed: Vec<(u8, Frame)>,
    /// Addresses of scatter-gather fragments that the device has finished reading.
    pub gathered: Vec<usize>,
}

impl FramePools {
    /// Allocates buffers as planned; suitable existing ones are reused.
    pub(crate) fn prepare(&mut self, plan: &BufferPlan) -> Result<(), MemoryError> {
        let (small, large) = plan.counts();
        self.small.grow(small, buffer_bytes(plan.packet_bytes))?;
        if large > 0 {
            self.large.grow(large, LARGE_BYTES)?;
        }
        self.receives_large = plan.receives_large;
        Ok(())
    }

    /// The total size of all buffers.
    pub(crate) const fn total_bytes(&self) -> u64 {
        let small = self.small.total * self.small.bytes;
        (small + self.large.total * self.large.bytes) as u64
    }

    /// Sets the number of buffers that the receive queue still needs.
    pub(crate) const fn reserve_for_rx(&mut self, wanted: usize) {
        self.wanted = wanted;
    }

    /// Takes a free buffer for the receive queue.
    #[inline]
    pub(crate) fn take_rx_buffer(&mut self) -> Option<Buffer> {
        let pool = if self.receives_large {
            &mut self.large
        } else {
            &mut self.small
        };
        pool.free.pop()
    }

    /// Allocates a transmit frame of `bytes` bytes, without using a buffer that the receive queue needs.
    pub(crate) fn take_tx_frame(&mut self, bytes: usize) -> Option<Frame> {
        let needed = FRAME_START + bytes;
        let is_small = needed <= self.small.bytes;
        let (pool, is_shared) = if is_small {
            (&mut self.small, !self.receives_large)
        } else {
            (&mut self.large, self.receives_large)
        };
        let reserved = if is_shared { self.wanted } else { 0 };
        if needed > pool.bytes || pool.free.len() <= reserved {
            return None;
        }
        let buffer = pool.free.pop()?;
        Some(Frame::new(buffer, FRAME_START..needed))
    }

    /// Returns a buffer to its pool, or frees the buffer if no pool uses that size any more.
    #[inline]
    pub(crate) fn put(&mut self, buffer: Buffer) {
        if self.small.owns(&buffer) {
            self.small.free.push(buffer);
        } else if self.large.owns(&buffer) {
            self.large.free.push(buffer);
        } else {
            // `release_buffer` fails only for a partial buffer.
            let _ = release_buffer(buffer);
        }
    }
}

/// Buffers in flight, by queue token.
pub(crate) struct InFlightBuffers {
    slots: Vec<Option<Buffer>>,
    free: Vec<u32>,
}

impl InFlightBuffers {
    pub(crate) fn new(count: usize) -> Self {
        Self {
            slots: (0..count).map(|_| None).collect(),
            free: (0..count as u32).rev().collect(),
        }
    }

    /// Stores a buffer and returns its token; there is a slot for each queue entry.
    #[inline]
    pub(crate) fn insert(&mut self, buffer: Buffer) -> Result<u32, Buffer> {
        match self.free.pop() {
            Some(token) => {
                self.slots[token as usize] = Some(buffer);
                Ok(token)
            }
            None => Err(buffer),
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, token: u32) -> Option<Buffer> {
        let buffer = self.slots.get_mut(token as usize)?.take()?;
        self.free.push(token);
        Some(buffer)
    }
}
