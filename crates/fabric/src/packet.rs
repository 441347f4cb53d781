//! Packets on the data path, and the slab that holds queued ones.

use super::PACKET_BUFFERS_MAX;
use super::flows::FlowTag;
use super::queues::TrafficClass;
use alloc::vec::Vec;
use rayos_base::network_port::{ChecksumStatus, Frame, Offload};
use rayos_base::time::Instant;
use rayos_socket::packet_buffer::PacketBuffer;

pub struct FabricPacket {
    pub frame: Frame,
    /// The NIC or pool that owns the buffer.
    pub owner: u8,
    pub metadata: PacketMetadata,
}

/// Metadata that copies and segments of a packet inherit.
#[derive(Clone, Copy)]
pub struct PacketMetadata {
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
    pub const fn new(owner: usize, frame: Frame) -> Self {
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
    pub fn wire_bytes(&self) -> usize {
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
    #[inline]
    pub fn into_buffer(mut self) -> PacketBuffer {
        if self.frame.pending != Offload::None {
            self.frame.checksums = ChecksumStatus::Trusted;
        }
        PacketBuffer::from_nic(self.owner.into(), self.frame)
    }
}

/// Returns the offset of the TCP payload, given the TCP header's offset. The result may be past the end of the frame.
pub fn tcp_payload_start(frame: &[u8], tcp: usize) -> usize {
    let header_bytes = frame.get(tcp + 12).map_or(0, |it| usize::from(it >> 4) * 4);
    tcp + header_bytes.max(20)
}

type PacketId = u16;

/// A FIFO list of packets in the store.
#[derive(Clone, Copy, Default)]
pub(super) struct PacketList {
    first: PacketId,
    last: PacketId,
    pub count: usize,
}

#[derive(Default)]
struct Slot {
    packet: Option<FabricPacket>,
    next: PacketId,
}

pub struct PacketStore {
    /// The slots. Each holds a packet and the ID of the next slot in the same list.
    slots: Vec<Slot>,
    free: Vec<PacketId>,
}

impl Default for PacketStore {
    fn default() -> Self {
        Self {
            slots: (0..PACKET_BUFFERS_MAX).map(|_| Slot::default()).collect(),
            free: (0..PACKET_BUFFERS_MAX as PacketId).collect(),
        }
    }
}

impl PacketStore {
    #[inline]
    pub const fn used(&self) -> usize {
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
        self.slots[usize::from(id)].packet = Some(packet);
        match list.count {
            0 => list.first = id,
            _ => self.slots[usize::from(list.last)].next = id,
        }
        list.last = id;
        list.count += 1;
        Ok(())
    }

    pub(super) fn first(&self, list: &PacketList) -> Option<&FabricPacket> {
        if list.count == 0 {
            return None;
        }
        self.slots[usize::from(list.first)].packet.as_ref()
    }

    #[inline]
    pub(super) fn pop(&mut self, list: &mut PacketList) -> Option<FabricPacket> {
        list.count = list.count.checked_sub(1)?;
        self.free.push(list.first);
        let Slot { packet, next } = &mut self.slots[usize::from(list.first)];
        list.first = *next;
        packet.take()
    }
}
