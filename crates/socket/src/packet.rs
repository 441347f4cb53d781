//! Parsed packet metadata for the firewall and the counters.

use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use serde::{Deserialize, Serialize};

named_enum! {
    /// A packet's direction, relative to this machine.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum Direction {
        In => "in",
        Out => "out",
    }
}

/// An address with its port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Endpoint {
    pub address: IpAddr,
    pub port: u16,
}

impl Endpoint {
    #[inline]
    pub const fn new(address: IpAddr, port: u16) -> Self {
        Self { address, port }
    }
}

impl core::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.address {
            IpAddr::V4(address) => write!(f, "{address}:{}", self.port),
            IpAddr::V6(address) => write!(f, "[{address}]:{}", self.port),
        }
    }
}

/// The header fields of a complete, validated IP packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PacketInfo {
    pub direction: Direction,
    /// The interface index.
    pub interface: usize,
    pub tenant: Tenant,
    pub source: IpAddr,
    pub destination: IpAddr,
    /// The IP protocol number: 6 is TCP, 17 UDP, 1 and 58 are ICMP.
    pub protocol: u8,
    /// The TCP or UDP ports. For ICMP echo, both fields hold the identifier. For other packets, both are 0.
    pub source_port: u16,
    pub destination_port: u16,
    /// The flags from a TCP segment's header, or 0 for other packets.
    pub tcp_flags: u8,
    /// The type of an ICMP message, or 0 for other packets.
    pub icmp_type: u8,
    /// The packet quoted in an ICMP error.
    pub quoted: Option<QuotedPacket>,
    /// The size of the packet, including the IP header.
    pub bytes: usize,
}

/// The original packet, as quoted in an ICMP error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuotedPacket {
    pub source: IpAddr,
    pub destination: IpAddr,
    pub protocol: u8,
    /// The ports, with the same meaning as in `PacketInfo`.
    pub source_port: u16,
    pub destination_port: u16,
}

/// The lowest local port that outgoing TCP connections use. Services listen on lower ports.
///
/// Linux uses the same value, and RFC 6056 allows it.
pub const EPHEMERAL_PORT_FIRST: u16 = 32_768;

/// IP protocol numbers.
pub mod protocol {
    pub const ICMP: u8 = 1;
    pub const TCP: u8 = 6;
    pub const UDP: u8 = 17;
    pub const ICMPV6: u8 = 58;
}
