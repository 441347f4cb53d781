//! A frame on the data path, and the store in which it waits under an id.

use super::PACKET_BUFFERS_MAX;
use super::classes::Class;
use super::flows::FlowTag;
use alloc::vec::Vec;
use rayos_base::network_port::{Checksums, Frame, Offload};
use rayos_base::time::Instant;
use rayos_socket::carrier::Carrier;

pub struct Packet {
    pub frame: Frame,
    /// The card or the pool that its memory belongs to.
    pub home: u8,
    pub label: Label,
}

/// What copies and segments of a packet inherit.
#[derive(Clone, Copy)]
pub struct Label {
    /// The queue that it waits in.
    pub lane: u8,
    /// Whom it is for, if it leaves through a tunnel.
    pub peer: u8,
    /// Has the node's stack built it?
    pub is_own: bool,
    pub flow: FlowTag,
    /// When it entered the data path.
    pub since: Instant,
}

impl Packet {
    #[inline]
    pub const fn new(home: usize, frame: Frame) -> Self {
        let label = Label {
            lane: Class::Standard.lane(),
            peer: 0,
            is_own: false,
            flow: FlowTag::NONE,
            since: Instant::ZERO,
        };
        Self {
            frame,
            home: home as u8,
            label,
        }
    }

    /// Bytes of the largest frame that a wire will see of it.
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

    /// For the stack, which need not check a checksum that was never computed.
    pub fn into_carrier(mut self) -> Carrier {
        if self.frame.pending != Offload::Nothing {
            self.frame.checksums = Checksums::Trusted;
        }
        Carrier::of_port(self.home.into(), self.frame)
    }
}

/// As the header at `tcp` says; it may lie behind the frame's end.
pub fn tcp_payload_start(frame: &[u8], tcp: usize) -> usize {
    tcp + frame
        .get(tcp + 12)
        .map_or(0, |it| usize::from(it >> 4) * 4)
        .max(20)
}

type PacketId = u16;

/// Packets of the store in the order of their arrival.
#[derive(Clone, Copy, Default)]
pub struct PacketList {
    first: PacketId,
    last: PacketId,
    pub count: usize,
}

pub struct PacketStore {
    /// Each with the id of the next one in its list.
    slots: Vec<(Option<Packet>, PacketId)>,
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
    pub fn push(&mut self, list: &mut PacketList, packet: Packet) -> Result<(), Packet> {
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

    pub fn first(&self, list: &PacketList) -> Option<&Packet> {
        self.slots[usize::from(list.first)]
            .0
            .as_ref()
            .filter(|_| list.count > 0)
    }

    #[inline]
    pub fn pop(&mut self, list: &mut PacketList) -> Option<Packet> {
        list.count = list.count.checked_sub(1)?;
        self.free.push(list.first);
        let (packet, next) = &mut self.slots[usize::from(list.first)];
        list.first = *next;
        packet.take()
    }
}
