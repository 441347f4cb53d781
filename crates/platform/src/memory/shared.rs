//! Memory shared between a driver and its device: rings, requests.
//!
//! The device may write at any time, so this memory is never accessed as a slice: every
//! access is one atomic, bounds-checked word in the device's byte order.

use super::MemoryError;
use super::backing::DmaPages;
use alloc::sync::Arc;
use core::sync::atomic::{AtomicU8, AtomicU16, AtomicU32, AtomicU64, Ordering::*};

/// A handle to shared memory. The memory is freed when the last clone is dropped.
#[derive(Clone)]
pub struct SharedMemory {
    base: usize,
    bytes: usize,
    device_address: u64,
    _backing: Arc<DmaPages>,
}

macro_rules! words {
    ($( $word:ident, $cell:ident, $read:ident, $write:ident; )+) => {
        $(
            #[inline]
            pub fn $read(&self, offset: usize) -> $word {
                $word::from_le(self.$word(offset).load(Relaxed))
            }

            #[inline]
            pub fn $write(&self, offset: usize, value: $word) {
                self.$word(offset).store(value.to_le(), Relaxed);
            }

            /// Returns the word at `offset`. An offset that is out of bounds is a bug in the kernel.
            #[inline]
            fn $word(&self, offset: usize) -> &$cell {
                let size = size_of::<$word>();
                let is_inside = offset.is_multiple_of(size)
                    && offset.checked_add(size).is_some_and(|end| end <= self.bytes);
                invariant!(is_inside, "no word at {offset} of shared memory");
                // SAFETY: the word is within memory that lives as long as `self` and is only accessed atomically, here
                // and by the device; the base is page-aligned.
                unsafe { $cell::from_ptr((self.base + offset) as *mut $word) }
            }
        )+
    };
}

impl SharedMemory {
    /// Allocates at least `bytes` bytes. The memory is zeroed, contiguous and page-aligned.
    pub fn allocate(bytes: usize) -> Result<Self, MemoryError> {
        let backing = DmaPages::allocate(bytes, true)?;
        Ok(Self {
            base: backing.address(),
            bytes: backing.bytes(),
            device_address: backing.device_address(),
            _backing: Arc::new(backing),
        })
    }

    pub const fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// The address at which the device accesses this memory.
    pub const fn device_address(&self) -> u64 {
        self.device_address
    }

    words! {
        u8, AtomicU8, read_u8, write_u8;
        u16, AtomicU16, read_u16, write_u16;
        u32, AtomicU32, read_u32, write_u32;
        u64, AtomicU64, read_u64, write_u64;
    }

    /// Reads a ring index. Later reads see everything that the device wrote before it wrote the index.
    #[inline]
    pub fn read_u16_acquire(&self, offset: usize) -> u16 {
        u16::from_le(self.u16(offset).load(Acquire))
    }

    /// Writes a ring index. A device that sees the new index also sees all earlier writes.
    #[inline]
    pub fn write_u16_release(&self, offset: usize, value: u16) {
        self.u16(offset).store(value.to_le(), Release);
    }

    pub fn read_bytes(&self, offset: usize, bytes: &mut [u8]) {
        for (index, byte) in bytes.iter_mut().enumerate() {
            *byte = self.read_u8(offset + index);
        }
    }

    pub fn write_bytes(&self, offset: usize, bytes: &[u8]) {
        for (index, byte) in bytes.iter().enumerate() {
            self.write_u8(offset + index, *byte);
        }
    }

    pub fn fill_with_zeroes(&self) {
        (0..self.bytes)
            .step_by(8)
            .for_each(|offset| self.write_u64(offset, 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_see_the_same_bytes_in_the_devices_order() {
        let memory = SharedMemory::allocate(100).unwrap();
        let clone = memory.clone();
        memory.write_u32(4, 0x1122_3344);
        assert_eq!((clone.read_u8(4), clone.read_u16(6)), (0x44, 0x1122));
        clone.write_u16_release(8, 7);
        assert_eq!(memory.read_u16_acquire(8), 7);
        clone.fill_with_zeroes();
        assert_eq!(memory.read_u64(0), 0);
    }

    #[test]
    #[should_panic(expected = "no word at")]
    fn an_out_of_bounds_word_panics() {
        let memory = SharedMemory::allocate(64).unwrap();
        memory.read_u32(memory.size_bytes() - 2);
    }

    #[test]
    #[should_panic(expected = "no word at")]
    fn a_misaligned_word_panics() {
        SharedMemory::allocate(64).unwrap().write_u16(3, 1);
    }
}
