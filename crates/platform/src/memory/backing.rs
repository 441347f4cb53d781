//! Contiguous memory for devices.
//!
//! It consists of physical frames on bare metal, and comes from the heap in host builds.

#[cfg(target_os = "none")]
pub use metal::DmaPages;

#[cfg(not(target_os = "none"))]
pub use host::DmaPages;

#[cfg(not(target_os = "none"))]
pub mod host;

#[cfg(target_os = "none")]
mod metal {
    use crate::memory::MemoryError;
    use crate::memory::frames::{FRAME_BYTES, FramePurpose};
    use crate::memory::layout::to_direct;
    use crate::memory::owner::{try_with, with};
    use crate::memory::physical;

    /// Whole frames, freed on drop.
    pub struct DmaPages {
        physical: u64,
        bytes: u64,
    }

    impl DmaPages {
        /// Allocates at least `bytes`. The memory keeps its old contents unless `is_zeroed` is set.
        pub fn allocate(bytes: usize, is_zeroed: bool) -> Result<Self, MemoryError> {
            let count = (bytes as u64).div_ceil(FRAME_BYTES).max(1);
            let physical =
                try_with(|it| it.frames.allocate_contiguous(count, 0, FramePurpose::Dma))?;
            let bytes = count * FRAME_BYTES;
            if is_zeroed {
                physical::zero(physical, bytes);
            }
            Ok(Self { physical, bytes })
        }

        /// Takes ownership of frames that were allocated earlier. Dropping the result frees them.
        pub(crate) const fn from_raw(physical: u64, bytes: u64) -> Self {
            Self { physical, bytes }
        }

        pub const fn address(&self) -> usize {
            to_direct(self.physical) as usize
        }

        pub const fn bytes(&self) -> usize {
            self.bytes as usize
        }

        pub const fn device_address(&self) -> u64 {
            self.physical
        }
    }

    impl Drop for DmaPages {
        fn drop(&mut self) {
            with(|memory| {
                let count = self.bytes / FRAME_BYTES;
                memory.frames.free(self.physical, count, FramePurpose::Dma)
            });
        }
    }
}
