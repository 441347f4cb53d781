//! Frames that the stack sends through a virtual network or a shaped NIC.

use super::nics::NIC_COUNT;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use rayos_base::network_port::{Frame, Offload};

/// The owner of buffers that come from the `FramePool` rather than from a NIC.
pub const POOL_OWNER: usize = NIC_COUNT;

/// Buffers that belong to no NIC, but that any NIC can send.
pub trait FramePool {
    fn take(&mut self, bytes: usize) -> Option<Frame>;

    fn put(&mut self, frame: Frame);

    fn used_count(&self) -> usize;

    /// Returns free buffers to the allocator.
    fn shrink(&mut self);
}

pub struct HandoffFrame {
    /// The port index in the stack.
    pub port: usize,
    /// The NIC or pool that owns the buffer.
    pub owner: usize,
    pub frame: Frame,
}

pub struct FabricHandoff {
    pub pool: Box<dyn FramePool>,
    /// NICs whose outgoing frames take the data path.
    pub is_switched: [bool; NIC_COUNT],
    /// The frames that the node's stack has sent and the data path has yet to process.
    pub waiting: VecDeque<HandoffFrame>,
}

impl FabricHandoff {
    pub(super) fn new(pool: Box<dyn FramePool>) -> Self {
        Self {
            pool,
            is_switched: [false; NIC_COUNT],
            waiting: VecDeque::new(),
        }
    }

    /// Whether a frame for `port` must take the data path. `owner` is the NIC or pool that its buffer is from.
    pub(super) fn intercepts(&self, port: usize, owner: usize) -> bool {
        port != owner || self.is_switched.get(port).is_none_or(|it| *it)
    }

    pub(super) fn push(&mut self, port: usize, owner: usize, mut frame: Frame, offload: Offload) {
        frame.pending = offload;
        self.waiting.push_back(HandoffFrame { port, owner, frame });
    }
}
