//! The buffers of frames that no NIC has received.

use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::network_port::{FRAME_START, Frame};
use rayos_fabric::PACKET_BUFFERS_MAX;
use rayos_fabric::tunnel::CIPHER_TRAILER_BYTES;
use rayos_ip::handoff::FramePool;
use rayos_platform::memory::{allocate_buffer, release_buffer};

/// The number of large buffers, which hold jumbo and TSO frames.
const LARGE_BUFFERS: usize = 32;
/// Size and maximum count of each buffer class.
const SIZES: [BufferClass; 2] = [
    BufferClass {
        bytes: 4 << 10,
        count_max: PACKET_BUFFERS_MAX - LARGE_BUFFERS,
    },
    BufferClass {
        bytes: 68 << 10,
        count_max: LARGE_BUFFERS,
    },
];

struct BufferClass {
    bytes: usize,
    count_max: usize,
}

/// DMA-capable buffers, allocated on demand.
#[derive(Default)]
pub(crate) struct FabricPool {
    free: [Vec<Buffer>; SIZES.len()],
    used: [usize; SIZES.len()],
}

impl FramePool for FabricPool {
    fn take(&mut self, bytes: usize) -> Option<Frame> {
        let end = FRAME_START + bytes;
        let fits = |class: &BufferClass| end + CIPHER_TRAILER_BYTES <= class.bytes;
        let class = SIZES.iter().position(fits)?;
        if self.used[class] >= SIZES[class].count_max {
            return None;
        }
        let buffer = match self.free[class].pop() {
            Some(buffer) => buffer,
            None => allocate_buffer(SIZES[class].bytes).ok()?,
        };
        self.used[class] += 1;
        Some(Frame::new(buffer, FRAME_START..end))
    }

    fn put(&mut self, frame: Frame) {
        let is_small = frame.buffer().capacity() <= SIZES[0].bytes;
        let class = if is_small { 0 } else { 1 };
        self.used[class] -= 1;
        self.free[class].push(frame.into_buffer());
    }

    fn used_count(&self) -> usize {
        self.used.iter().sum()
    }

    fn shrink(&mut self) {
        for buffer in self.free.iter_mut().flat_map(core::mem::take) {
            // Releasing fails only for part of a buffer, and these buffers are whole.
            let _ = release_buffer(buffer);
        }
    }
}

impl Drop for FabricPool {
    fn drop(&mut self) {
        self.shrink();
    }
}
