//! Passes packets between the stack and the router of the container network.
//!
//! Checksums are verified on the way in and computed on the way out, so translating a packet only changes its tuple.

use super::interface::LOOPBACK;
use super::rx::{Ingress, Rx};
use super::segmentation::adjust_header;
use super::stack::ETHERNET_HEADER_BYTES;
use super::transport::{TransportHeader, fill_checksum};
use super::tx::{IpParameters, Tx, TxPath};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use rayos_base::network_port::{NicInfo, Offload};
use rayos_base::tenant::Tenant;
use rayos_socket::ip::{HOP_LIMIT, IPV4_HEADER_BYTES, IpHeader, OutgoingIpHeader};
use rayos_socket::packet::protocol::{ICMP, TCP, UDP};
use rayos_tcp::segment::SendError;

/// The address that each node has for its containers.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 78, 0, 1);
pub const PREFIX_LENGTH: u8 = 15;
pub const ECHO_REPLY: u8 = 0;
pub const ECHO_REQUEST: u8 = 8;
const TRANSPORT_START: usize = ETHERNET_HEADER_BYTES + IPV4_HEADER_BYTES;
const TCP_HEADER_BYTES_MAX: usize = 60;

pub const fn is_on_container_network(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(address) if matches!(address.octets(), [10, 78 | 79, _, _]))
}

/// Sees each complete unicast IPv4 packet for the kernel before the firewall does.
pub trait PacketHook {
    /// Returns whether the packet was consumed.
    fn on_packet(&mut self, rx: &mut Rx<'_>, interface: usize, packet: RoutedPacket<'_>) -> bool;

    fn has_flow(&self, interface: usize, tuple: NatTuple) -> bool;
}

/// The ICMP identifier is the source port of an echo request, and the destination port of a reply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct NatTuple {
    pub protocol: u8,
    pub from: SocketAddrV4,
    pub to: SocketAddrV4,
}

impl NatTuple {
    pub const fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
            ..self
        }
    }
}

#[derive(Clone, Copy)]
pub struct RoutedPacket<'a> {
    pub tuple: NatTuple,
    pub hop_limit: u8,
    /// The complete TCP, UDP or ICMP header. Its ports, length and checksum do not count.
    pub header: &'a [u8],
    pub payload: &'a [u8],
    /// The most payload that a TCP segment may have on the wire.
    pub segment_bytes: usize,
}

impl<'a> RoutedPacket<'a> {
    pub const fn new(tuple: NatTuple, header: &'a [u8], payload: &'a [u8]) -> Self {
        Self {
            tuple,
            hop_limit: HOP_LIMIT,
            header,
            payload,
            segment_bytes: usize::MAX,
        }
    }

    /// Parses an IPv4 packet that is not a fragment.
    pub fn parse(packet: &'a [u8]) -> Option<Self> {
        Self::from_header(&IpHeader::parse(packet).ok()?, packet)
    }

    pub fn from_header(ip: &IpHeader, packet: &'a [u8]) -> Option<Self> {
        let (IpAddr::V4(source), IpAddr::V4(destination), None) =
            (ip.source, ip.destination, ip.fragment)
        else {
            return None;
        };
        let bytes = packet.get(ip.payload_start..ip.end)?;
        let parsed = TransportHeader::parse(ip.protocol, bytes)?;
        let (header, payload) = bytes
            .get(..parsed.bytes)?
            .split_at_checked(parsed.header_bytes)?;
        let mut tuple = NatTuple {
            protocol: ip.protocol,
            from: SocketAddrV4::new(source, parsed.source_port),
            to: SocketAddrV4::new(destination, parsed.destination_port),
        };
        match (ip.protocol, parsed.icmp_type) {
            (TCP | UDP, _) => {}
            (ICMP, ECHO_REQUEST) => tuple.to.set_port(0),
            (ICMP, _) => tuple.from.set_port(0),
            _ => return None,
        }
        Some(Self {
            hop_limit: ip.hop_limit,
            ..Self::new(tuple, header, payload)
        })
    }

    /// The TCP flags, or the ICMP type.
    pub const fn flags(&self) -> u8 {
        match self.tuple.protocol {
            TCP => self.header[13],
            ICMP => self.header[0],
            _ => 0,
        }
    }

    pub const fn frame_bytes(&self) -> usize {
        TRANSPORT_START + self.header.len() + self.payload.len()
    }

    /// Builds a frame with an empty Ethernet header.
    pub fn to_frame(self, has_offload: bool) -> (Vec<u8>, Offload) {
        let mut frame = Vec::with_capacity(self.frame_bytes());
        frame.resize(TRANSPORT_START + self.header.len(), 0);
        frame.extend_from_slice(self.payload);
        let offload = self.write_headers(&mut frame, has_offload);
        (frame, offload)
    }

    /// Completes a frame that has the payload already.
    fn write_headers(&self, frame: &mut [u8], has_offload: bool) -> Offload {
        let NatTuple { protocol, from, to } = self.tuple;
        let (head, bytes) = frame.split_at_mut(TRANSPORT_START);
        let ip = OutgoingIpHeader {
            source: (*from.ip()).into(),
            destination: (*to.ip()).into(),
            protocol,
            hop_limit: self.hop_limit,
            ecn: 0,
            payload_bytes: bytes.len(),
            may_fragment: protocol != TCP,
            fragment: None,
        };
        ip.emit(&mut head[ETHERNET_HEADER_BYTES..]);
        bytes[..self.header.len()].copy_from_slice(self.header);
        let mut put = |at: usize, word: u16| bytes[at..at + 2].copy_from_slice(&word.to_be_bytes());
        if protocol != ICMP {
            put(0, from.port());
            put(2, to.port());
        }
        match (protocol, self.flags()) {
            (UDP, _) => put(4, ip.payload_bytes as u16),
            (ICMP, ECHO_REQUEST) => put(4, from.port()),
            (ICMP, ECHO_REPLY) => put(4, to.port()),
            _ => {}
        }
        let addresses = (ip.source, ip.destination);
        fill_checksum(addresses, protocol, bytes, TRANSPORT_START, has_offload)
    }

    /// The payload of each segment, if this is TCP and must be split.
    fn split_size(&self, mtu: usize) -> Option<usize> {
        let room = mtu.saturating_sub(IPV4_HEADER_BYTES + self.header.len());
        let size = self.segment_bytes.min(room).max(1);
        (self.tuple.protocol == TCP && self.payload.len() > size).then_some(size)
    }

    /// Passes the packet to `send`, TCP in segments that fit `mtu`. Fails only if nothing was sent.
    pub fn send_segments(
        &self,
        mtu: usize,
        send: &mut dyn FnMut(RoutedPacket<'_>) -> Result<(), SendError>,
    ) -> Result<(), SendError> {
        let Some(size) = self.split_size(mtu) else {
            return send(*self);
        };
        let header = &mut [0; TCP_HEADER_BYTES_MAX][..self.header.len()];
        for (index, payload) in self.payload.chunks(size).enumerate() {
            let start = index * size;
            header.copy_from_slice(self.header);
            adjust_header(header, start, start + size >= self.payload.len());
            let mut segment = RoutedPacket::new(self.tuple, header, payload);
            segment.hop_limit = self.hop_limit;
            match send(segment) {
                Err(_) if index > 0 => break,
                result => result?,
            }
        }
        Ok(())
    }
}

impl Tx<'_> {
    /// Sends a packet to another host, without asking the firewall.
    pub fn forward(&mut self, mut path: TxPath, packet: RoutedPacket<'_>) -> Result<(), SendError> {
        let protocol = packet.tuple.protocol;
        if protocol != TCP && packet.frame_bytes() > ETHERNET_HEADER_BYTES + path.mtu {
            let (frame, _) = packet.to_frame(false);
            let whole = &frame[TRANSPORT_START..];
            path.source = (*packet.tuple.from.ip()).into();
            return self.emit_fragments(&path, &IpParameters::new(protocol, whole.len()), whole);
        }

        let nic = self.nic_info(path.interface);
        let has_offload = nic.is_none_or(|it| it.has_checksum_offload);
        let mut send = |packet: RoutedPacket<'_>| {
            let mut buffer = self.allocate(path.interface, packet.frame_bytes())?;
            let headers_bytes = TRANSPORT_START + packet.header.len();
            buffer.bytes_mut()[headers_bytes..].copy_from_slice(packet.payload);
            let mut offload = packet.write_headers(buffer.bytes_mut(), has_offload);
            if let Some(size) = packet.split_size(path.mtu)
                && let Offload::Checksum { start, offset } = offload
            {
                offload = Offload::Segments {
                    start,
                    offset,
                    headers_bytes: headers_bytes as u16,
                    segment_bytes: size as u16,
                    is_ipv6: false,
                };
            }
            self.resolve_and_send(&path, buffer, offload)
        };

        match nic.filter(NicInfo::supports_tso) {
            Some(nic) if packet.frame_bytes() <= nic.tso_bytes_max => send(packet),
            _ => packet.send_segments(path.mtu, &mut send),
        }
    }
}

impl Rx<'_> {
    /// Offers a packet to the hook, unless the hook itself is delivering it; returns whether it was consumed.
    pub(super) fn maybe_hook(&mut self, ingress: &Ingress, ip: &IpHeader, packet: &[u8]) -> bool {
        let is_for_kernel = ingress.tenant == Tenant::KERNEL && !ingress.is_multicast;
        if is_for_kernel
            && let Some(hook) = self.tx.stack.hook.clone()
            && let Ok(mut hook) = hook.try_borrow_mut()
            && let Some(packet) = RoutedPacket::from_header(ip, packet)
        {
            return hook.on_packet(self, ingress.interface, packet);
        }
        false
    }

    pub(super) fn is_hooked_flow(&self, ingress: &Ingress, ip: &IpHeader, packet: &[u8]) -> bool {
        match (&self.tx.stack.hook, RoutedPacket::from_header(ip, packet)) {
            (Some(hook), Some(packet)) => hook.borrow().has_flow(ingress.interface, packet.tuple),
            _ => false,
        }
    }

    /// Delivers a packet to the node's own sockets.
    pub fn deliver_locally(&mut self, packet: RoutedPacket<'_>) {
        let (frame, _) = packet.to_frame(true);
        if packet.tuple.protocol != UDP {
            let ingress = Ingress::internal(LOOPBACK, Tenant::KERNEL);
            self.on_ip(&ingress, &frame, ETHERNET_HEADER_BYTES);
        } else if let Some(mut buffer) = self.tx.stack.pools.take(frame.len()) {
            buffer.bytes_mut().copy_from_slice(&frame);
            self.on_loopback(Tenant::KERNEL, buffer);
        }
    }

    /// Takes a fragment from a container. The hook gets the whole datagram from the loopback interface.
    pub fn reassemble_for_hook(&mut self, ip: &IpHeader, packet: &[u8]) {
        if let Some(fragment) = ip.fragment
            && self.tx.stack.hook.is_some()
            && matches!(ip.protocol, UDP | ICMP)
        {
            let ingress = Ingress::internal(LOOPBACK, Tenant::KERNEL);
            self.on_fragment(&ingress, ip, fragment, packet);
        }
    }
}
