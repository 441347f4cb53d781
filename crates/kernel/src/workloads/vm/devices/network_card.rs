//! The guest's network card (virtio 1.2, 5.1), with segmentation offload.
//!
//! Invariant: a frame is only sent with the card's own source address, and the guest cannot modify it after the check.

use super::filter::GuestFilter;
use super::packet::{self, FRAME_BYTES_MAX, PacketLayout};
use super::virtio::{DescriptorChain, GuestTransport};
use crate::net::vm_nics::VmFrame;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::network_port::Offload;
use rayos_platform::memory::guest::GuestMemory;
use rayos_socket::packet::Direction;
use serde::{Deserialize, Serialize};

const HOST_TSO: u64 = 1 | 1 << 11 | 1 << 12;
const GUEST_TSO: u64 = 1 << 1 | 1 << 7 | 1 << 8;
const HAS_MAC: u64 = 1 << 5;
const MERGEABLE_BUFFERS: u64 = 1 << 15;
pub const FEATURES: u64 = HOST_TSO | GUEST_TSO | HAS_MAC | MERGEABLE_BUFFERS;

const RECEIVE: usize = 0;
const SEND: usize = 1;
const HEADER_BYTES: usize = 12;
const NEEDS_CHECKSUM: u8 = 1;
const SEGMENT_BYTES_MAX: usize = 65_550;
const VLAN_BYTES: usize = 4;
/// Frames and bytes queued in each direction; further ones stay in the guest's queue or at the NIC.
pub const FRAMES_MAX: usize = 64;
const BYTES_MAX: usize = 256 << 10;
/// Receive buffers per frame.
const BUFFERS_MAX: usize = 64;

#[derive(Default, Serialize, Deserialize)]
pub struct NetworkCard {
    pub mac: [u8; 6],
    /// The largest frame that the node's NIC can segment.
    pub segments_bytes_max: usize,
    #[serde(skip)]
    pub filter: GuestFilter,
    /// Frames for the guest.
    #[serde(skip)]
    pub received: VecDeque<VmFrame>,
    /// Frames from the guest.
    #[serde(skip)]
    pub sent: VecDeque<VmFrame>,
}

pub fn is_full(frames: &VecDeque<VmFrame>) -> bool {
    frames.len() >= FRAMES_MAX || frames.iter().map(|it| it.bytes.len()).sum::<usize>() >= BYTES_MAX
}

pub const fn without_offload(bytes: Vec<u8>) -> VmFrame {
    VmFrame {
        bytes,
        offload: Offload::None,
    }
}

impl NetworkCard {
    pub fn can_receive(&self) -> bool {
        !is_full(&self.received)
    }

    /// Delivers received frames and collects transmitted ones; returns whether work remains.
    pub fn work(&mut self, transport: &mut GuestTransport, memory: &mut GuestMemory) -> bool {
        if !self.received.is_empty() {
            // Enable before checking the queue, or a buffer added by another vCPU could be missed.
            transport.set_notification(RECEIVE, memory, true);
            while self.receive(transport, memory).is_some() {}
            transport.set_notification(RECEIVE, memory, !self.received.is_empty());
        }
        for _ in 0..FRAMES_MAX {
            if is_full(&self.sent) {
                return false;
            }
            let Some(chain) = transport.take(SEND, memory) else {
                return false;
            };
            transport.counts.protocol_errors += u64::from(self.send(memory, &chain).is_none());
            transport.complete(SEND, memory, chain, &[]);
        }
        true
    }

    fn send(&mut self, memory: &GuestMemory, chain: &DescriptorChain) -> Option<()> {
        let mut header = [0; HEADER_BYTES];
        chain.read_into(memory, 0, &mut header);
        let word = |at: usize| usize::from(u16::from_le_bytes([header[at], header[at + 1]]));
        let mut bytes = chain.read(memory, HEADER_BYTES, SEGMENT_BYTES_MAX);
        let is_segment = header[1] != 0;
        if !is_segment && header[0] & NEEDS_CHECKSUM != 0 {
            packet::complete_checksum(&mut bytes, word(6), word(8))?;
        }
        if bytes.get(6..12)? != self.mac {
            return None;
        }
        if !self.filter.allows(&bytes, Direction::Out) {
            return Some(());
        }
        let segment = if is_segment {
            Some(PacketLayout::of(&mut bytes)?)
        } else {
            None
        };
        let offload = segment
            .as_ref()
            .map_or(Offload::None, |it| it.offload(&mut bytes, word(4)));
        if bytes.len() > FRAME_BYTES_MAX + VLAN_BYTES
            && !matches!(offload, Offload::Segments { .. })
        {
            return None;
        }
        match segment.filter(|_| bytes.len() > self.segments_bytes_max) {
            Some(segment) => self.sent.extend(
                segment
                    .split(bytes, word(4))
                    .into_iter()
                    .map(without_offload),
            ),
            None => self.sent.push_back(VmFrame { bytes, offload }),
        }
        Some(())
    }

    /// Handles the oldest received frame; `None` if there is none, or no buffer for it.
    fn receive(&mut self, transport: &mut GuestTransport, memory: &mut GuestMemory) -> Option<()> {
        let VmFrame { mut bytes, offload } = self.received.pop_front()?;
        if !self.filter.allows(&bytes, Direction::In) {
            return Some(());
        }
        let segment = (offload != Offload::None).then(|| PacketLayout::of(&mut bytes));
        let offload = match segment.flatten() {
            None => Offload::None,
            Some(segment) if transport.driver_features & GUEST_TSO == GUEST_TSO => {
                segment.offload(&mut bytes, FRAME_BYTES_MAX)
            }
            Some(segment) => {
                let frames = segment.split(bytes, FRAME_BYTES_MAX).into_iter().rev();
                frames.for_each(|frame| self.received.push_front(without_offload(frame)));
                return Some(());
            }
        };
        let buffers_max = if transport.driver_features & MERGEABLE_BUFFERS != 0 {
            BUFFERS_MAX
        } else {
            1
        };
        let (mut used, mut capacity) = (Vec::new(), 0);
        while capacity < HEADER_BYTES + bytes.len() && used.len() < buffers_max {
            let Some(chain) = transport.take(RECEIVE, memory) else {
                transport.put_back(RECEIVE, used.len());
                self.received.push_front(VmFrame { bytes, offload });
                return None;
            };
            capacity += chain.writable_bytes();
            used.push((chain, 0));
        }
        // An oversized frame is truncated, and the guest drops it.
        used[0].1 = used[0]
            .0
            .write(memory, 0, &header(offload, used.len() as u16));
        let mut rest = &bytes[..];
        for (chain, written) in &mut used {
            let count = chain.write(memory, *written, rest);
            (*written, rest) = (*written + count, &rest[count..]);
        }
        transport.add_used(RECEIVE, memory, &used);
        Some(())
    }
}

/// Builds the `virtio_net_hdr`, which describes the frame's pending offloads.
fn header(offload: Offload, buffers: u16) -> [u8; HEADER_BYTES] {
    const TCP_IPV4: u8 = 1;
    const TCP_IPV6: u8 = 4;
    let mut header = [0; HEADER_BYTES];
    let mut put = |at: usize, value: u16| {
        header[at..at + 2].copy_from_slice(&value.to_le_bytes());
    };
    put(10, buffers);
    match offload {
        Offload::None => {}
        Offload::Checksum { start, offset } => {
            put(6, start);
            put(8, offset);
            header[0] = NEEDS_CHECKSUM;
        }
        Offload::Segments {
            start,
            offset,
            headers_bytes,
            segment_bytes,
            is_ipv6,
        } => {
            put(2, headers_bytes);
            put(4, segment_bytes);
            put(6, start);
            put(8, offset);
            header[0] = NEEDS_CHECKSUM;
            header[1] = if is_ipv6 { TCP_IPV6 } else { TCP_IPV4 };
        }
    }
    header
}
