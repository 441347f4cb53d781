//! In-place frame edits with incremental checksum updates (RFC 1624).

use super::headers::{
    ECHO_REPLY, ECHO_REQUEST, ETHERNET_BYTES, FrameHeaders, IPV4, IPV6, Mac, TAG_BYTES, UDP_BYTES,
    VLAN_TAG, be16_at,
};
use super::router::NatTuple;
use core::net::SocketAddrV4;
use rayos_base::network_port::{Frame, Offload};
use rayos_socket::checksum::checksum;
use rayos_socket::ip::{HOP_LIMIT, IPV4_HEADER_BYTES, OutgoingIpHeader};
use rayos_socket::packet::protocol::{ICMP, TCP, UDP};

/// The total size of the Ethernet, IPv4 and UDP headers.
pub const DATAGRAM_HEADERS_BYTES: usize = ETHERNET_BYTES + IPV4_HEADER_BYTES + UDP_BYTES;
const IP_CHECKSUM: usize = 10;
pub(super) const TTL_OFFSET: usize = 8;

/// Stores a word if it is in bounds, and returns the change to the ones' complement sum.
#[inline]
pub fn put_be16(bytes: &mut [u8], at: usize, new: u16) -> u32 {
    let Some(old) = be16_at(bytes, at) else {
        return 0;
    };
    bytes[at..at + 2].copy_from_slice(&new.to_be_bytes());
    u32::from(!old) + u32::from(new)
}

const fn plus(sum: u16, change: u32) -> u16 {
    let sum = sum as u32 + change;
    let sum = (sum & 0xffff) + (sum >> 16);
    (sum + (sum >> 16)) as u16
}

fn adjust(bytes: &mut [u8], at: usize, change: u32) {
    let old = be16_at(bytes, at).unwrap_or(0);
    put_be16(bytes, at, !plus(!old, change));
}

/// Changes a word of an IPv4 header.
pub fn edit_ipv4(ip: &mut [u8], at: usize, edit: impl FnOnce(u16) -> u16) {
    let change = put_be16(ip, at, edit(be16_at(ip, at).unwrap_or(0)));
    adjust(ip, IP_CHECKSUM, change);
}

pub fn set_macs(frame: &mut [u8], from: Mac, to: Mac) {
    frame[..6].copy_from_slice(&to.bytes());
    frame[6..12].copy_from_slice(&from.bytes());
}

pub fn set_dscp(ip: &mut [u8], ether_type: u16, dscp: u8) {
    let dscp = u16::from(dscp);
    if ether_type == IPV4 {
        edit_ipv4(ip, 0, |old| old & !0xfc | dscp << 2);
    } else if ether_type == IPV6 {
        put_be16(ip, 0, be16_at(ip, 0).unwrap_or(0) & !0xfc0 | dscp << 6);
    }
}

/// Rewrites the addresses and ports of an IPv4 packet, which may be truncated. Set `is_partial` if the transport
/// checksum covers only the pseudo-header.
pub(super) fn translate(ip: &mut [u8], tuple: &NatTuple, is_partial: bool) {
    let mut change = 0;
    for (at, end) in [(12, tuple.from), (16, tuple.to)] {
        let bits = end.ip().to_bits();
        change += put_be16(ip, at, (bits >> 16) as u16);
        change += put_be16(ip, at + 2, bits as u16);
    }
    adjust(ip, IP_CHECKSUM, change);

    let start = ip.first().map_or(0, |it| usize::from(it & 0xf) * 4);
    let rest = ip.get_mut(start..).unwrap_or_default();
    let at = match (tuple.protocol, rest.first()) {
        (TCP, _) => 16,
        (UDP, _) => 6,
        (ICMP, Some(&ECHO_REQUEST | &ECHO_REPLY)) => {
            let change = put_be16(rest, 4, tuple.from.port() | tuple.to.port());
            return adjust(rest, 2, change);
        }
        _ => return,
    };

    let mut ports = put_be16(rest, 0, tuple.from.port());
    ports += put_be16(rest, 2, tuple.to.port());
    let old = be16_at(rest, at).unwrap_or(0);
    let new = match (tuple.protocol, old, !plus(!old, change + ports)) {
        _ if is_partial => plus(old, change),
        // In UDP, zero means that there is no checksum.
        (UDP, 0, _) => 0,
        (UDP, _, 0) => u16::MAX,
        (_, _, new) => new,
    };
    put_be16(rest, at, new);
}

/// Completes an offloaded checksum in software.
pub fn complete_checksum(frame: &mut Frame) {
    if let Some((start, at)) = frame.pending.checksum_offsets() {
        let sum = checksum(frame.bytes().get(start..).unwrap_or_default());
        let is_udp_zero = sum == 0 && at - start == 6;
        put_be16(
            frame.bytes_mut(),
            at,
            if is_udp_zero { u16::MAX } else { sum },
        );
    }
    frame.pending = Offload::None;
}

#[inline]
pub fn remove_tag(frame: &mut Frame, headers: &FrameHeaders) {
    if headers.ip > ETHERNET_BYTES {
        frame.bytes_mut().copy_within(..12, TAG_BYTES.into());
        frame.trim_front(TAG_BYTES);
    }
}

pub fn add_tag(frame: &mut Frame, vlan: u16, priority: u8) -> Option<()> {
    frame.grow(TAG_BYTES, 0)?;
    let bytes = frame.bytes_mut();
    bytes.copy_within(4..16, 0);
    put_be16(bytes, 12, VLAN_TAG);
    put_be16(bytes, 14, u16::from(priority) << 13 | vlan);
    Some(())
}

/// Writes the headers of a UDP datagram that fills the frame. The MAC addresses and the UDP checksum are not filled in.
pub fn write_datagram_headers(frame: &mut [u8], from: SocketAddrV4, to: SocketAddrV4) {
    let udp = DATAGRAM_HEADERS_BYTES - UDP_BYTES;
    let header = OutgoingIpHeader {
        source: (*from.ip()).into(),
        destination: (*to.ip()).into(),
        protocol: UDP,
        hop_limit: HOP_LIMIT,
        ecn: 0,
        payload_bytes: frame.len() - udp,
        may_fragment: false,
        fragment: None,
    };
    put_be16(frame, 12, IPV4);
    header.emit(&mut frame[ETHERNET_BYTES..]);
    for (index, word) in [from.port(), to.port(), header.payload_bytes as u16, 0]
        .into_iter()
        .enumerate()
    {
        put_be16(frame, udp + 2 * index, word);
    }
}
