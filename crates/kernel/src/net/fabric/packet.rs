//! Packets on the data path, and the slab that holds queued ones.

use super::PACKET_BUFFERS_MAX;
use super::classes::TrafficClass;
use super::flows::FlowTag;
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

    /// Converts the packet for the stack. A checksum that is still pending counts as trusted.
    pub fn into_buffer(mut self) -> PacketBuffer {
        if self.frame.pending != Offload::None {
            self.frame.checksums = ChecksumStatus::Trusted;
        }
        PacketBuffer::from_nic(self.owner.into(), self.frame)
    }
}

/// The payload offset according to the header at `tcp`; may be past the frame's end.
pub fn tcp_payload_start(frame: &[u8], tcp: usize) -> usize {
    tcp + frame
        .get(tcp + 12)
        .map_or(0, |it| usize::from(it >> 4) * 4)
        .max(20)
}

type PacketId = u16;

/// A FIFO list of packets in the store.
#[derive(Clone, Copy, Default)]
pub struct PacketList {
    first: PacketId,
    last: PacketId,
    pub count: usize,
}

pub struct PacketStore {
    /// Each slot has the id of the next one in its list.
    slots: Vec<(Option<FabricPacket>, PacketId)>,
    free: Vec<PacketId>,
}

impl PacketStore {
    pub fn new() -> Self {
        Self {
            slots: (0..PACKET_BUFFERS_MAX).map(|_| (None, 0)).collect(),
            free: (0..PACKET_BUFFERS_MAX as PacketId).collect(),
        }
    }

    pub const fn used(&self) -> usize {
        PACKET_BUFFERS_MAX - self.free.len()
    }

    #[inline]
    pub fn push(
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

    pub fn first(&self, list: &PacketList) -> Option<&FabricPacket> {
        self.slots[usize::from(list.first)]
            .0
            .as_ref()
            .filter(|_| list.count > 0)
    }

    #[inline]
    pub fn pop(&mut self, list: &mut PacketList) -> Option<FabricPacket> {
        list.count = list.count.checked_sub(1)?;
        self.free.push(list.first);
        let (packet, next) = &mut self.slots[usize::from(list.first)];
        list.first = *next;
        packet.take()
    }
}
