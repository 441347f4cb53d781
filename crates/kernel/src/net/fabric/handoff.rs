//! What the stack shares with the data path: buffers, and its outgoing frames.

use super::packet::FabricPacket;
use super::{NICS, PACKET_BUFFERS_MAX};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::network_port::{FRAME_START, Frame, Offload};
use rayos_platform::memory::{allocate_buffer, release_buffer};

/// For jumbo frames and rows of segments.
const LARGE_BUFFERS: usize = 32;
/// Sizes of buffers, and how many there may be of each.
const SIZES: [(usize, usize); 2] = [
    (4 << 10, PACKET_BUFFERS_MAX - LARGE_BUFFERS),
    (68 << 10, LARGE_BUFFERS),
];

#[derive(Default)]
pub struct FabricHandoff {
    pub pool: FabricPool,
    /// Cards whose outgoing frames take the data path.
    pub(super) is_switched: [bool; NICS],
    /// Frames of the node with the stack's number of their port; as many as there are buffers.
    pub(super) waiting: VecDeque<(usize, FabricPacket)>,
}

impl FabricHandoff {
    /// Must a frame for this port, in memory of `home`, take the data path?
    pub fn intercepts(&self, port: usize, owner: usize) -> bool {
        port != owner || self.is_switched.get(port).is_none_or(|it| *it)
    }

    pub fn push(&mut self, port: usize, owner: usize, mut frame: Frame, offload: Offload) {
        frame.pending = offload;
        self.waiting
            .push_back((port, FabricPacket::new(owner, frame)));
    }
}

/// Memory that cards can reach, allocated when it is first needed.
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

    /// Gives free buffers back to the machine.
    pub fn shrink(&mut self) {
        for buffer in self.free.iter_mut().flat_map(core::mem::take) {
            // It only refuses what is not a whole buffer.
            let _ = release_buffer(buffer);
        }
    }
}

impl Drop for FabricPool {
    fn drop(&mut self) {
        self.shrink();
    }
}
