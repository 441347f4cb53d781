//! The guest's network card (virtio 1.2, 5.1), with segmentation offload.
//!
//! Invariant: a frame is sent only if it has the card's own source address. The guest cannot modify the frame after
//! that check.
//!
//! Invariant: reordering the packet filter never changes a decision. A rule that matches often moves ahead only of
//! rules with the same verdict.

use super::packet::{
    self, ETHERNET_BYTES, FRAME_BYTES_MAX, PacketLayout, VLAN_BYTES, has_vlan_tag, ip_header,
};
use super::virtio::{DescriptorChain, GuestTransport};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::network_port::Offload;
use rayos_base::tenant::Tenant;
use rayos_firewall::{PacketTuple, Rule, Verdict};
use rayos_platform::memory::guest::GuestMemory;
use rayos_socket::packet::Direction;
use rayos_socket::packet::protocol::{TCP, UDP};
use rayos_socket::packet_buffer::VmFrame;
use serde::{Deserialize, Serialize};

const HOST_TSO: u64 = 1 | 1 << 11 | 1 << 12;
const GUEST_TSO: u64 = 1 << 1 | 1 << 7 | 1 << 8;
const HAS_MAC: u64 = 1 << 5;
const MERGEABLE_BUFFERS: u64 = 1 << 15;
pub(crate) const FEATURES: u64 = HOST_TSO | GUEST_TSO | HAS_MAC | MERGEABLE_BUFFERS;

const RECEIVE: usize = 0;
pub(super) const SEND: usize = 1;
const HEADER_BYTES: usize = 12;
const NEEDS_CHECKSUM: u8 = 1;
const SEGMENT_BYTES_MAX: usize = 65_550;
/// The maximum number of frames queued in each direction. Further frames wait in the guest's queue or in the NIC.
pub const FRAMES_MAX: usize = 64;
const BYTES_MAX: usize = 256 << 10;
/// Maximum number of receive buffers per frame.
const BUFFERS_MAX: usize = 64;

/// The rules are re-sorted after this many packets.
const SORT_EVERY: u64 = 256;
const ARP: [u8; 2] = [8, 6];

#[derive(Default, Serialize, Deserialize)]
pub struct NetworkCard {
    pub mac: [u8; 6],
    /// The largest frame that the node's NIC can segment.
    pub segments_bytes_max: usize,
    /// Whether frames with a VLAN tag may have another source address, which the node then checks.
    #[serde(skip)]
    pub is_trunk: bool,
    #[serde(skip)]
    pub filter: GuestFilter,
    /// Frames for the guest.
    #[serde(skip)]
    pub received: VecDeque<VmFrame>,
    /// Frames from the guest.
    #[serde(skip)]
    pub sent: VecDeque<VmFrame>,
    /// Whether a vCPU polls the card. That vCPU soon finds the frames in `received` without being interrupted.
    #[serde(skip)]
    pub is_polled: bool,
    /// The number of frames that the guest has sent.
    #[serde(skip)]
    pub(crate) sent_count: u64,
}

#[inline]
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
    #[inline]
    pub fn can_receive(&self) -> bool {
        !is_full(&self.received)
    }

    /// Delivers received frames and collects transmitted ones; returns whether work remains.
    pub fn process(&mut self, transport: &mut GuestTransport, memory: &mut GuestMemory) -> bool {
        if !self.received.is_empty() {
            // Enable notifications before checking the queue, or a buffer added by another vCPU could be missed.
            transport.set_notification(RECEIVE, memory, true);
            while self.receive(transport, memory).is_some() {}
            transport.set_notification(RECEIVE, memory, !self.received.is_empty());
        }
        for _ in 0..FRAMES_MAX {
            if is_full(&self.sent) {
                return false;
            }
            let Some(chain) = transport.pop_available(SEND, memory) else {
                return false;
            };
            self.sent_count += 1;
            if self.send(memory, &chain).is_none() {
                transport.counts.protocol_errors += 1;
            }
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

        // The node's drivers do not segment tagged frames.
        let is_tagged = has_vlan_tag(&bytes);
        let may_have_source = bytes.get(6..12)? == self.mac || (self.is_trunk && is_tagged);
        if !may_have_source || (is_tagged && is_segment) {
            return None;
        }
        if !self.filter.allows(&bytes, Direction::Out) {
            return Some(());
        }

        let segment = if is_segment {
            Some(PacketLayout::parse(&mut bytes)?)
        } else {
            None
        };
        let offload = match &segment {
            Some(segment) => segment.offload(&mut bytes, word(4)),
            None => Offload::None,
        };
        if bytes.len() > FRAME_BYTES_MAX + VLAN_BYTES
            && !matches!(offload, Offload::Segments { .. })
        {
            return None;
        }

        if let Some(segment) = segment
            && bytes.len() > self.segments_bytes_max
        {
            let frames = segment.split(bytes, word(4));
            self.sent.extend(frames.into_iter().map(without_offload));
        } else {
            self.sent.push_back(VmFrame { bytes, offload });
        }
        Some(())
    }

    /// Handles the oldest received frame. Returns `None` if there is no frame, or if the guest has no buffer for it.
    fn receive(&mut self, transport: &mut GuestTransport, memory: &mut GuestMemory) -> Option<()> {
        let VmFrame { mut bytes, offload } = self.received.pop_front()?;
        if !self.filter.allows(&bytes, Direction::In) {
            return Some(());
        }

        let segment = match offload {
            Offload::None => None,
            _ => PacketLayout::parse(&mut bytes),
        };
        let offload = match segment {
            None => Offload::None,
            Some(segment) if transport.driver_features & GUEST_TSO == GUEST_TSO => {
                segment.offload(&mut bytes, FRAME_BYTES_MAX)
            }
            Some(segment) => {
                for frame in segment.split(bytes, FRAME_BYTES_MAX).into_iter().rev() {
                    self.received.push_front(without_offload(frame));
                }
                return Some(());
            }
        };

        let buffers_max = if transport.driver_features & MERGEABLE_BUFFERS != 0 {
            BUFFERS_MAX
        } else {
            1
        };
        let mut used = Vec::new();
        let mut capacity = 0;
        while capacity < HEADER_BYTES + bytes.len() && used.len() < buffers_max {
            let Some(chain) = transport.pop_available(RECEIVE, memory) else {
                transport.put_back(RECEIVE, used.len());
                self.received.push_front(VmFrame { bytes, offload });
                return None;
            };
            capacity += chain.writable_len();
            used.push((chain, 0));
        }

        // An oversized frame is truncated, and the guest drops it.
        let header = header(offload, used.len() as u16);
        let (first, written) = &mut used[0];
        *written = first.write(memory, 0, &header);
        let mut rest = &bytes[..];
        for (chain, written) in &mut used {
            let count = chain.write(memory, *written, rest);
            *written += count;
            rest = &rest[count..];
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

#[derive(Clone, Copy, Default)]
pub struct GuestFilterStats {
    pub packets: u64,
    pub denied: u64,
    pub comparisons: u64,
}

#[derive(Default)]
pub struct GuestFilter {
    /// Rules and their recent hit counts.
    rules: Vec<(Rule, u32)>,
    pub load: GuestFilterStats,
}

impl GuestFilter {
    pub fn set_rules(&mut self, rules: &[Rule]) {
        self.rules = rules.iter().map(|rule| (*rule, 0)).collect();
    }

    /// Returns whether the frame may pass. The first matching rule decides. Frames that cannot be inspected, such as
    /// VLAN frames, are denied.
    pub fn allows(&mut self, frame: &[u8], direction: Direction) -> bool {
        if self.rules.is_empty() || frame.get(12..ETHERNET_BYTES) == Some(&ARP) {
            return true;
        }
        let is_allowed = match tuple(frame, direction) {
            Some(tuple) => self.apply_rules(&tuple) == Verdict::Allow,
            None => false,
        };
        self.load.packets += 1;
        if !is_allowed {
            self.load.denied += 1;
        }
        if self.load.packets.is_multiple_of(SORT_EVERY) {
            self.sort_rules();
        }
        is_allowed
    }

    fn apply_rules(&mut self, tuple: &PacketTuple) -> Verdict {
        let Some(index) = self.rules.iter().position(|(rule, _)| rule.matches(tuple)) else {
            self.load.comparisons += self.rules.len() as u64;
            return Verdict::Allow;
        };
        self.load.comparisons += index as u64 + 1;
        let (rule, hits) = &mut self.rules[index];
        *hits += 1;
        rule.verdict
    }

    fn sort_rules(&mut self) {
        let runs = self
            .rules
            .chunk_by_mut(|(one, _), (other, _)| one.verdict == other.verdict);
        for run in runs {
            run.sort_unstable_by_key(|(_, hits)| Reverse(*hits));
            for (_, hits) in run {
                *hits /= 2;
            }
        }
    }
}

fn tuple(frame: &[u8], direction: Direction) -> Option<PacketTuple> {
    let ip = ip_header(frame)?;
    let has_ports = matches!(ip.protocol, TCP | UDP) && ip.fragment.is_none_or(|it| it.offset == 0);
    let payload = frame[ETHERNET_BYTES..].get(ip.payload_start..ip.end)?;
    let ports = if has_ports {
        u32::from_be_bytes(*payload.first_chunk()?)
    } else {
        0
    };
    Some(PacketTuple {
        direction,
        interface: 0,
        tenant: Tenant::KERNEL,
        source: ip.source,
        destination: ip.destination,
        protocol: ip.protocol,
        source_port: (ports >> 16) as u16,
        destination_port: ports as u16,
    })
}
