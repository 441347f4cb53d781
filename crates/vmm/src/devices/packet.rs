//! Software fallback for checksum and TCP segmentation offload.
//!
//! Offsets come from the packet's own headers, never from the guest's virtio header.

use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::network_port::Offload;
use rayos_socket::checksum::{InternetChecksum, checksum};
use rayos_socket::ip::IpHeader;
use rayos_socket::packet::protocol::{TCP, UDP};

pub(super) const ETHERNET_BYTES: usize = 14;
pub(super) const FRAME_BYTES_MAX: usize = 1514;
pub(super) const VLAN_BYTES: usize = 4;
/// Minimum segment size. Smaller segments would multiply the work of segmentation.
const SEGMENT_BYTES_MIN: usize = 256;

pub(super) fn ip_header(frame: &[u8]) -> Option<IpHeader> {
    match frame.get(12..)? {
        [8, 0, 0x40..=0x4f, ..] | [0x86, 0xdd, 0x60..=0x6f, ..] => {
            IpHeader::parse(&frame[ETHERNET_BYTES..]).ok()
        }
        _ => None,
    }
}

pub(super) fn has_vlan_tag(frame: &[u8]) -> bool {
    matches!(frame.get(12..), Some([0x81, 0, ..]))
}

/// Returns `yiaddr` if the frame is a DHCP server's reply to `mac` (RFC 2131, 2).
#[inline]
pub fn leased_address(frame: &[u8], mac: [u8; 6]) -> Option<Ipv4Addr> {
    // This runs for every frame, so it looks at the ports first, and ignores replies with IP options.
    let message = frame
        .get(ETHERNET_BYTES + 20..)?
        .strip_prefix(&[0, 67, 0, 68])?
        .get(4..)?;
    let address = Ipv4Addr::from(*message.get(16..)?.first_chunk::<4>()?);
    let is_reply = ip_header(frame)?.protocol == UDP && message.get(28..34)? == mac;
    (is_reply && !address.is_unspecified()).then_some(address)
}

/// Checksums the frame from `start` on, and stores the result at `start + offset`.
pub(super) fn complete_checksum(frame: &mut [u8], start: usize, offset: usize) -> Option<()> {
    let summed = frame.get_mut(start..)?;
    let sum = match checksum(summed) {
        0 => u16::MAX,
        sum => sum,
    };
    summed
        .get_mut(offset..offset + 2)?
        .copy_from_slice(&sum.to_be_bytes());
    Some(())
}

/// Layout of an unfragmented TCP or UDP packet in its frame.
pub(super) struct PacketLayout {
    ip: IpHeader,
    /// The length of the frame's VLAN tag, or 0.
    tag_bytes: usize,
    start: usize,
    checksum_offset: usize,
    payload: usize,
}

impl PacketLayout {
    /// Parses the headers and strips the frame's padding.
    pub(super) fn parse(frame: &mut Vec<u8>) -> Option<Self> {
        let tag_bytes = if has_vlan_tag(frame) { VLAN_BYTES } else { 0 };
        let ip = ip_header(&frame[tag_bytes..]).filter(|it| it.fragment.is_none())?;
        frame.truncate(ETHERNET_BYTES + tag_bytes + ip.end);
        let start = ETHERNET_BYTES + tag_bytes + ip.payload_start;
        let (checksum_offset, header_bytes) = match ip.protocol {
            TCP => (16, usize::from(frame.get(start + 12)? >> 4).max(5) * 4),
            UDP => (6, 8),
            _ => return None,
        };
        let payload = start + header_bytes;
        if payload > frame.len().min(FRAME_BYTES_MAX - SEGMENT_BYTES_MIN) {
            return None;
        }
        Some(Self {
            ip,
            tag_bytes,
            start,
            checksum_offset,
            payload,
        })
    }

    /// Payload bytes per segment, if the frame needs segmentation.
    fn segment_size(&self, frame: &[u8], wanted: usize) -> Option<usize> {
        let bytes = wanted.clamp(
            SEGMENT_BYTES_MIN,
            FRAME_BYTES_MAX + self.tag_bytes - self.payload,
        );
        (self.ip.protocol == TCP && frame.len() - self.payload > bytes).then_some(bytes)
    }

    /// Prepares the frame for offloading to a device.
    pub(super) fn offload(&self, frame: &mut [u8], segment_bytes: usize) -> Offload {
        let sum = InternetChecksum::pseudo_header(
            self.ip.source,
            self.ip.destination,
            self.ip.protocol,
            frame.len() - self.start,
        );
        put(frame, self.start + self.checksum_offset, sum.partial_sum());
        let start = self.start as u16;
        let offset = self.checksum_offset as u16;
        match self.segment_size(frame, segment_bytes) {
            None => Offload::Checksum { start, offset },
            Some(bytes) => Offload::Segments {
                start,
                offset,
                headers_bytes: self.payload as u16,
                segment_bytes: bytes as u16,
                is_ipv6: self.ip.source.is_ipv6(),
            },
        }
    }

    /// Segments and checksums the frame in software.
    pub(super) fn split(&self, frame: Vec<u8>, segment_bytes: usize) -> Vec<Vec<u8>> {
        let mut segments = match self.segment_size(&frame, segment_bytes) {
            Some(bytes) => (self.payload..frame.len())
                .step_by(bytes)
                .map(|at| self.segment(&frame, at, bytes))
                .collect(),
            None => alloc::vec![frame],
        };
        for segment in &mut segments {
            self.offload(segment, segment_bytes);
            complete_checksum(segment, self.start, self.checksum_offset);
        }
        segments
    }

    fn segment(&self, frame: &[u8], at: usize, bytes: usize) -> Vec<u8> {
        const PSH_FIN: u8 = 0x09;
        let end = frame.len().min(at + bytes);
        let mut segment = [&frame[..self.payload], &frame[at..end]].concat();
        let packet = &mut segment[ETHERNET_BYTES + self.tag_bytes..];
        let length = packet.len() as u16;
        let (ip, tcp) = packet.split_at_mut(self.ip.payload_start);
        if self.ip.source.is_ipv6() {
            put(ip, 4, length - 40);
        } else {
            put(ip, 2, length);
            put(ip, 10, 0);
            put(ip, 10, checksum(ip));
        }
        let sequence = u32::from_be_bytes([tcp[4], tcp[5], tcp[6], tcp[7]]);
        let sequence = sequence.wrapping_add((at - self.payload) as u32);
        tcp[4..8].copy_from_slice(&sequence.to_be_bytes());
        if end < frame.len() {
            tcp[13] &= !PSH_FIN;
        }
        segment
    }
}

fn put(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}
