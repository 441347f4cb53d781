//! Packets on the data path, and the slab that holds queued ones.

use super::flows::FlowTag;
use super::queues::TrafficClass;
use super::{NIC_COUNT, PACKET_BUFFERS_MAX};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::buffer::Buffer;
use rayos_base::network_port::{ChecksumStatus, FRAME_START, Frame, Offload};
use rayos_base::time::Instant;
use rayos_platform::memory::{allocate_buffer, release_buffer};
use rayos_socket::packet_buffer::PacketBuffer;

/// The number of large buffers, which hold jumbo and TSO frames.
const LARGE_BUFFERS: usize = 32;
/// Size and maximum count of each buffer class.
const SIZES: [(usize, usize); 2] = [
    (4 << 10, PACKET_BUFFERS_MAX - LARGE_BUFFERS),
    (68 << 10, LARGE_BUFFERS),
];

pub(super) struct FabricPacket {
    pub frame: Frame,
    /// The NIC or pool that owns the buffer.
    pub owner: u8,
    pub metadata: PacketMetadata,
}

/// Metadata that copies and segments of a packet inherit.
#[derive(Clone, Copy)]
pub(super) struct PacketMetadata {
    /// The egress queue.
    pub queue: u8,
    /// The destination peer, if the packet leaves through a tunnel.
    pub peer: u8,
    /// Whether the node's own stack built the packet.
    pub is_own: bool,
    pub flow: FlowTag,
    /// When the packet entered the data path.
    pub arrived_at: Instant,
}

impl FabricPacket {
    #[inline]
    pub(super) const fn new(owner: usize, frame: Frame) -> Self {
        let metadata = PacketMetadata {
            queue: TrafficClass::Standard.queue(),
            peer: 0,
            is_own: false,
            flow: FlowTag::NONE,
            arrived_at: Instant::ZERO,
        };
        Self {
            frame,
            owner: owner as u8,
            metadata,
        }
    }

    /// The size of the largest frame after segmentation.
    #[inline]
    pub(super) fn wire_bytes(&self) -> usize {
        let Offload::Segments {
            start,
            segment_bytes,
            ..
        } = self.frame.pending
        else {
            return self.frame.len();
        };
        let head = tcp_payload_start(self.frame.bytes(), start.into());
        self.frame.len().min(head + usize::from(segment_bytes))
    }

    /// Converts the packet into a buffer for the node's IP stack. A checksum that was left for the hardware to compute
    /// is treated as valid.
    pub(super) fn into_buffer(mut self) -> PacketBuffer {
        if self.frame.pending != Offload::None {
            self.frame.checksums = ChecksumStatus::Trusted;
        }
        PacketBuffer::from_nic(self.owner.into(), self.frame)
    }
}

/// Returns the offset of the TCP payload, given the TCP header's offset. The result may be past the end of the frame.
pub(super) fn tcp_payload_start(frame: &[u8], tcp: usize) -> usize {
    tcp + frame
        .get(tcp + 12)
        .map_or(0, |it| usize::from(it >> 4) * 4)
        .max(20)
}

type PacketId = u16;

/// A FIFO list of packets in the store.
#[derive(Clone, Copy, Default)]
pub(super) struct PacketList {
    first: PacketId,
    last: PacketId,
    pub count: usize,
}

pub(super) struct PacketStore {
    /// The slots. Each holds a packet and the ID of the next slot in the same list.
    slots: Vec<(Option<FabricPacket>, PacketId)>,
    free: Vec<PacketId>,
}

impl PacketStore {
    pub(super) fn new() -> Self {
        Self {
            slots: (0..PACKET_BUFFERS_MAX).map(|_| (None, 0)).collect(),
            free: (0..PACKET_BUFFERS_MAX as PacketId).collect(),
        }
    }

    pub(super) const fn used(&self) -> usize {
        PACKET_BUFFERS_MAX - self.free.len()
    }

    #[inline]
    pub(super) fn push(
        &mut self,
        list: &mut PacketList,
        packet: FabricPacket,
    ) -> Result<(), FabricPacket> {
        let Some(id) = self.free.pop() else {
            return Err(packet);
        };
        self.slots[usize::from(id)].0 = Some(packet);
        match list.count {
            0 => list.first = id,
            _ => self.slots[usize::from(list.last)].1 = id,
        }
        list.last = id;
        list.count += 1;
        Ok(())
    }

    pub(super) fn first(&self, list: &PacketList) -> Option<&FabricPacket> {
        self.slots[usize::from(list.first)]
            .0
            .as_ref()
            .filter(|_| list.count > 0)
    }

    #[inline]
    pub(super) fn pop(&mut self, list: &mut PacketList) -> Option<FabricPacket> {
        list.count = list.count.checked_sub(1)?;
        self.free.push(list.first);
        let (packet, next) = &mut self.slots[usize::from(list.first)];
        list.first = *next;
        packet.take()
    }
}

#[derive(Default)]
pub struct FabricHandoff {
    pub pool: FabricPool,
    /// NICs whose outgoing frames take the data path.
    pub(super) is_switched: [bool; NIC_COUNT],
    /// The frames that the node's stack has sent and the data path has yet to process. Each is paired with its port
    /// index in the stack.
    pub(super) waiting: VecDeque<(usize, FabricPacket)>,
}

impl FabricHandoff {
    /// Whether a frame for `port` must take the data path. `owner` is the NIC or pool that its buffer is from.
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
        let fits = |(size, _): &(usize, usize)| end + super::tunnel::CIPHER_TRAILER_BYTES <= *size;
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

    pub fn used_count(&self) -> usize {
        self.used.iter().sum()
    }

    /// Returns free buffers to the allocator.
    pub fn shrink(&mut self) {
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
