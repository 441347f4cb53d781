//! Buffers and outgoing frames that the stack shares with the data path.

use super::packet::FabricPacket;
use super::{NICS, PACKET_BUFFERS_MAX};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::network_port::{FRAME_START, Frame, Offload};
use rayos_platform::memory::{allocate_buffer, release_buffer};

/// For jumbo and TSO frames.
const LARGE_BUFFERS: usize = 32;
/// Size and maximum count of each buffer class.
const SIZES: [(usize, usize); 2] = [
    (4 << 10, PACKET_BUFFERS_MAX - LARGE_BUFFERS),
    (68 << 10, LARGE_BUFFERS),
];

#[derive(Default)]
pub struct FabricHandoff {
    pub pool: FabricPool,
    /// NICs whose outgoing frames take the data path.
    pub(super) is_switched: [bool; NICS],
    /// The node's frames, with the stack's port index; bounded by the number of buffers.
    pub(super) waiting: VecDeque<(usize, FabricPacket)>,
}

impl FabricHandoff {
    /// Whether a frame for `port` in a buffer of `owner` must take the data path.
    pub fn intercepts(&self, port: usize, owner: usize) -> bool {
        port != owner || self.is_switched.get(port).is_none_or(|it| *it)
    }

    pub fn push(&mut self, port: usize, owner: usize, mut frame: Frame, offload: Offload) {
        frame.pending = offload;
        self.waiting
            .push_back((port, FabricPacket::new(owner, frame)));
    }
}

/// DMA-capable buffers, allocated on demand.
#[derive(Default)]
pub struct FabricPool {
    free: [Vec<Buffer>; SIZES.len()],
    used: [usize; SIZES.len()],
}

impl FabricPool {
    pub fn take(&mut self, bytes: usize) -> Option<Frame> {
        let end = FRAME_START + bytes;
        let fits = |(size, _): &(usize, usize)| end + super::tunnel::SEAL_BYTES <= *size;
        let class = SIZES
            .iter()
            .position(fits)
            .filter(|it| self.used[*it] < SIZES[*it].1)?;
        let buffer = self.free[class]
            .pop()
            .or_else(|| allocate_buffer(SIZES[class].0).ok())?;
        self.used[class] += 1;
        Some(Frame::new(buffer, FRAME_START..end))
    }

    pub fn put(&mut self, frame: Frame) {
        let class = usize::from(frame.buffer().capacity() > SIZES[0].0);
        self.used[class] -= 1;
        self.free[class].push(frame.into_buffer());
    }

    pub fn used(&self) -> usize {
        self.used.iter().sum()
    }

    /// Returns free buffers to the allocator.
    pub fn shrink(&mut self) {
        for buffer in self.free.iter_mut().flat_map(core::mem::take) {
            // Fails only for partial buffers.
            let _ = release_buffer(buffer);
        }
    }
}

impl Drop for FabricPool {
    fn drop(&mut self) {
        self.shrink();
    }
}
