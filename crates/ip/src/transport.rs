//! Transport headers: ports, flags, ICMP types and checksums.

use super::icmp::word;
use core::net::IpAddr;
use rayos_base::network_port::Offload;
use rayos_base::tenant::Tenant;
use rayos_socket::checksum::InternetChecksum;
use rayos_socket::ip::IpHeader;
use rayos_socket::packet::{Direction, Endpoint, PacketInfo, QuotedPacket, protocol};
use smoltcp::wire::{Icmpv4Message, Icmpv6Message, Ipv4Packet, Ipv6Packet, TcpPacket, UdpPacket};

const UDP_HEADER_BYTES: usize = 8;
const ICMP_HEADER_BYTES: usize = 8;

/// A parsed TCP, UDP or ICMP header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TransportHeader {
    pub source_port: u16,
    pub destination_port: u16,
    pub tcp_flags: u8,
    pub icmp_type: u8,
    pub quoted: Option<QuotedPacket>,
    /// The size of the header. `bytes` is the size of the header and the data together.
    pub header_bytes: usize,
    pub bytes: usize,
}

impl TransportHeader {
    /// Parses the header of the protocol with the given `number`. Returns `None` if the header is inconsistent with the
    /// length of `bytes`. An unknown protocol yields an empty header.
    pub fn parse(number: u8, bytes: &[u8]) -> Option<Self> {
        let all = Self {
            bytes: bytes.len(),
            ..Self::default()
        };
        match number {
            protocol::TCP => {
                let packet = TcpPacket::new_checked(bytes).ok()?;
                Some(Self {
                    source_port: packet.src_port(),
                    destination_port: packet.dst_port(),
                    tcp_flags: bytes.get(13).copied()?,
                    header_bytes: usize::from(packet.header_len()),
                    ..all
                })
            }
            protocol::UDP => {
                let packet = UdpPacket::new_checked(bytes).ok()?;
                Some(Self {
                    source_port: packet.src_port(),
                    destination_port: packet.dst_port(),
                    header_bytes: UDP_HEADER_BYTES,
                    bytes: usize::from(packet.len()),
                    ..all
                })
            }
            protocol::ICMP | protocol::ICMPV6 => Self::parse_icmp(number, bytes),
            _ => Some(all),
        }
    }

    fn parse_icmp(number: u8, bytes: &[u8]) -> Option<Self> {
        let (head, quoted) = bytes.split_at_checked(ICMP_HEADER_BYTES)?;
        let kind = head[0];
        let identifier = word(head, 4)?;

        let (is_echo, is_error) = match number {
            protocol::ICMP => {
                let kind = Icmpv4Message::from(kind);
                let is_echo = matches!(kind, Icmpv4Message::EchoRequest | Icmpv4Message::EchoReply);
                let is_error = matches!(
                    kind,
                    Icmpv4Message::DstUnreachable
                        | Icmpv4Message::TimeExceeded
                        | Icmpv4Message::ParamProblem
                );
                (is_echo, is_error)
            }
            _ => {
                let kind = Icmpv6Message::from(kind);
                let is_echo = matches!(kind, Icmpv6Message::EchoRequest | Icmpv6Message::EchoReply);
                (is_echo, kind.is_error())
            }
        };

        let identifier = if is_echo { identifier } else { 0 };
        Some(Self {
            source_port: identifier,
            destination_port: identifier,
            icmp_type: kind,
            quoted: if is_error { parse_quoted(quoted) } else { None },
            header_bytes: ICMP_HEADER_BYTES,
            bytes: bytes.len(),
            ..Self::default()
        })
    }

    /// The packet's destination and its source, with their ports.
    pub const fn endpoints(&self, destination: IpAddr, source: IpAddr) -> (Endpoint, Endpoint) {
        let destination = Endpoint::new(destination, self.destination_port);
        let source = Endpoint::new(source, self.source_port);
        (destination, source)
    }

    pub fn packet_info(
        &self,
        direction: Direction,
        interface: usize,
        tenant: Tenant,
        (source, destination): (IpAddr, IpAddr),
        protocol: u8,
        bytes: usize,
    ) -> PacketInfo {
        PacketInfo {
            direction,
            interface,
            tenant,
            source,
            destination,
            protocol,
            source_port: self.source_port,
            destination_port: self.destination_port,
            tcp_flags: self.tcp_flags,
            icmp_type: self.icmp_type,
            quoted: self.quoted,
            bytes,
        }
    }
}

/// Parses the packet quoted in an ICMP error, which is usually truncated.
pub fn parse_quoted(bytes: &[u8]) -> Option<QuotedPacket> {
    let (source, destination, number, start) = match bytes.first()? >> 4 {
        4 => {
            let packet = Ipv4Packet::new_unchecked(bytes.get(..20)?);
            let source = IpAddr::V4(packet.src_addr());
            let start = usize::from(packet.header_len());
            let number = u8::from(packet.next_header());
            (source, IpAddr::V4(packet.dst_addr()), number, start)
        }
        6 => {
            let packet = Ipv6Packet::new_unchecked(bytes.get(..40)?);
            let source = IpAddr::V6(packet.src_addr());
            let number = u8::from(packet.next_header());
            (source, IpAddr::V6(packet.dst_addr()), number, 40)
        }
        _ => return None,
    };

    let transport = bytes.get(start..)?;
    let (first, second) = match number {
        protocol::TCP | protocol::UDP => (word(transport, 0)?, word(transport, 2)?),
        protocol::ICMP | protocol::ICMPV6 => word(transport, 4).map(|id| (id, id))?,
        _ => (0, 0),
    };
    Some(QuotedPacket {
        source,
        destination,
        protocol: number,
        source_port: first,
        destination_port: second,
    })
}

/// Verifies the transport checksum. `bytes` must exclude link-layer padding.
pub fn verify_checksum(header: &IpHeader, bytes: &[u8]) -> bool {
    let mut sum = match header.protocol {
        protocol::ICMP => InternetChecksum::new(),
        protocol::UDP if !header.is_ipv6() && bytes.get(6..8) == Some(&[0, 0]) => return true,
        protocol::TCP | protocol::UDP | protocol::ICMPV6 => {
            let source = header.source;
            let destination = header.destination;
            InternetChecksum::pseudo_header(source, destination, header.protocol, bytes.len())
        }
        _ => return true,
    };
    sum.add(bytes);
    sum.checksum() == 0
}

/// The offset of the checksum in the protocol's header.
const fn checksum_offset(number: u8) -> Option<usize> {
    match number {
        protocol::ICMP | protocol::ICMPV6 => Some(2),
        protocol::UDP => Some(6),
        protocol::TCP => Some(16),
        _ => None,
    }
}

/// Fills the checksum of a packet that is to be sent, or leaves it to the device.
///
/// `start` is the offset of `bytes` in the frame; `has_offload` is whether the device can complete checksums.
pub fn fill_checksum(
    (source, destination): (IpAddr, IpAddr),
    number: u8,
    bytes: &mut [u8],
    start: usize,
    has_offload: bool,
) -> Offload {
    let Some(at) = checksum_offset(number) else {
        return Offload::None;
    };
    let Some(field) = bytes.get_mut(at..at + 2) else {
        return Offload::None;
    };
    field.fill(0);

    let can_offload = has_offload && matches!(number, protocol::TCP | protocol::UDP);
    let mut sum = match number {
        protocol::ICMP => InternetChecksum::new(),
        _ => InternetChecksum::pseudo_header(source, destination, number, bytes.len()),
    };

    if can_offload {
        let start = start as u16;
        let offset = at as u16;
        bytes[at..at + 2].copy_from_slice(&sum.partial_sum().to_be_bytes());
        return Offload::Checksum { start, offset };
    }

    sum.add(bytes);
    let value = match (number, sum.checksum()) {
        // In UDP, zero means that there is no checksum.
        (protocol::UDP, 0) => u16::MAX,
        (_, value) => value,
    };
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
    Offload::None
}
