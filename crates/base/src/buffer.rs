//! Memory that the kernel shares with a device.
//!
//! Only the owner of a `Buffer` may access it; a driver takes ownership until it returns the buffer. Data is thus moved
//! between layers, not copied.

/// Contiguous DMA memory with a static lifetime.
#[derive(Debug)]
pub struct Buffer {
    bytes: &'static mut [u8],
    device_address: u64,
}

impl Buffer {
    /// Wraps `bytes`, whose first byte has the DMA address `device_address`.
    pub const fn new(bytes: &'static mut [u8], device_address: u64) -> Self {
        Self {
            bytes,
            device_address,
        }
    }

    #[inline]
    pub const fn device_address(&self) -> u64 {
        self.device_address
    }

    #[inline]
    pub const fn capacity(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub const fn bytes(&self) -> &[u8] {
        self.bytes
    }

    #[inline]
    pub const fn bytes_mut(&mut self) -> &mut [u8] {
        self.bytes
    }

    /// Unwraps the memory, so that a pool can reclaim it.
    pub const fn into_bytes(self) -> &'static mut [u8] {
        self.bytes
    }
}
