//! Parses a frame's headers once; verdicts may depend only on the result.

use super::FabricDrop;
use super::router::NatTuple;
use super::switch::PortPeer;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};
use rayos_base::network_port::Frame;
use rayos_firewall::SeededHash;
pub(super) use rayos_ip::forwarding::{ECHO_REPLY, ECHO_REQUEST};
use rayos_socket::ip::IpHeader;
use rayos_socket::packet::protocol::{ICMP, TCP, UDP};

pub const IPV4: u16 = 0x0800;
pub const IPV6: u16 = 0x86dd;
pub const VLAN_TAG: u16 = 0x8100;
const SERVICE_TAG: u16 = 0x88a8;
pub const ETHERNET_BYTES: usize = 14;
pub const TAG_BYTES: u8 = 4;
pub(super) const UDP_BYTES: usize = 8;

pub(super) const FIN: u8 = 1;
pub(super) const SYN: u8 = 2;
pub(super) const RST: u8 = 4;
pub(super) const ACK: u8 = 16;

/// A hardware address, in the lower 48 bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Mac(pub u64);

impl Mac {
    pub const BROADCAST: Self = Self::from_bytes([0xff; 6]);

    #[inline]
    pub const fn from_bytes([a, b, c, d, e, f]: [u8; 6]) -> Self {
        Self(u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
    }

    #[inline]
    pub const fn bytes(self) -> [u8; 6] {
        let [_, _, bytes @ ..] = self.0.to_be_bytes();
        bytes
    }

    #[inline]
    pub const fn is_multicast(self) -> bool {
        self.0 >> 40 & 1 == 1
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [first, rest @ ..] = self.bytes();
        write!(out, "{first:02x}")?;
        rest.iter().try_for_each(|byte| write!(out, ":{byte:02x}"))
    }
}

/// The header fields that identify a flow.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct FrameKey {
    /// The source and destination ports. The ICMP identifier acts as source port in an echo request and as destination
    /// port in a reply.
    pub ports: [u16; 2],
    pub origin: PortPeer,
    pub to: Mac,
    pub from: Mac,
    /// The VLAN ID, or 0 if the frame has no tag.
    pub vlan: u16,
    pub ether_type: u16,
    source: u128,
    destination: u128,
    pub protocol: u8,
    pub dscp: u8,
    pub is_fragment: bool,
}

impl FrameKey {
    #[inline]
    pub(super) fn hash(&self, seed: SeededHash) -> u32 {
        let fold = |address: u128| address as u64 ^ (address >> 64) as u64;
        let rest = u64::from(self.vlan) << 24
            | u64::from(self.origin.port) << 16
            | u64::from(self.protocol) << 8
            | u64::from(self.dscp);
        let hash = seed
            .mix(self.to.0 | u64::from(self.ports[0]) << 48)
            .mix(self.from.0 | u64::from(self.ports[1]) << 48)
            .mix(fold(self.source) ^ rest << 28)
            .mix(fold(self.destination));
        hash.bucket(1 << 32) as u32
    }

    /// Source and destination of an IP packet.
    pub fn addresses(&self) -> Option<[IpAddr; 2]> {
        let both = [self.source, self.destination];
        match self.ether_type {
            IPV4 => Some(both.map(|it| Ipv4Addr::from_bits(it as u32).into())),
            IPV6 => Some(both.map(|it| Ipv6Addr::from_bits(it).into())),
            _ => None,
        }
    }

    /// Returns the frame's NAT tuple, which is meaningful only for IPv4.
    pub fn tuple(&self) -> NatTuple {
        let end = |address: u128, port| SocketAddrV4::new((address as u32).into(), port);
        NatTuple {
            protocol: self.protocol,
            from: end(self.source, self.ports[0]),
            to: end(self.destination, self.ports[1]),
        }
    }

    /// The destination port of an unfragmented UDP datagram over IPv4.
    pub(super) fn udp_port(&self) -> Option<u16> {
        (self.ether_type == IPV4 && self.protocol == UDP && !self.is_fragment)
            .then_some(self.ports[1])
    }
}

/// Parsed headers. Invariant: the frame holds the IP header and the fixed part of any TCP, UDP or ICMP header.
#[derive(Default)]
pub struct FrameHeaders {
    pub key: FrameKey,
    /// The offset of the IP header within the frame.
    pub ip: usize,
    pub transport: usize,
    pub end: usize,
    /// TCP flags, or the ICMP type.
    pub flags: u8,
    /// Whether the router must see the packet even if its flow is cached. This applies to ICMP errors, and to packets
    /// that open or close a connection.
    pub bypasses_cache: bool,
}

#[inline]
pub fn be16_at(bytes: &[u8], at: usize) -> Option<u16> {
    array_at(bytes, at).map(u16::from_be_bytes)
}

#[inline]
pub fn array_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

impl FrameHeaders {
    /// Parses `frame` into default-initialised headers.
    #[inline]
    pub fn read(&mut self, origin: PortPeer, frame: &Frame) -> Result<(), FabricDrop> {
        self.key.origin = origin;
        self.read_ethernet(frame.bytes())
            .ok_or(FabricDrop::Malformed)?;
        // Reject a second VLAN tag, because the next switch would mistake it for the frame's VLAN.
        if matches!(self.key.ether_type, VLAN_TAG | SERVICE_TAG) {
            return Err(FabricDrop::StackedTags);
        }
        // Check where an offloaded checksum will be written. It could otherwise overwrite addresses or ports after the
        // firewall has checked them.
        let is_harmless =
            |(start, at)| start >= self.transport && at >= self.transport + 4 && at + 2 <= self.end;
        if !frame.pending.checksum_offsets().is_none_or(is_harmless) {
            return Err(FabricDrop::Malformed);
        }
        Ok(())
    }

    #[inline]
    fn read_ethernet(&mut self, bytes: &[u8]) -> Option<()> {
        let rest = u64::from_be_bytes(array_at(bytes, 6)?);
        self.key.to = Mac(u64::from_be_bytes(array_at(bytes, 0)?) >> 16);
        self.key.from = Mac(rest >> 16);
        self.key.ether_type = rest as u16;
        self.ip = ETHERNET_BYTES;
        if self.key.ether_type == VLAN_TAG {
            self.key.vlan = be16_at(bytes, 14)? & 0xfff;
            self.key.ether_type = be16_at(bytes, 16)?;
            self.ip += usize::from(TAG_BYTES);
        }
        let is_first = match self.key.ether_type {
            IPV4 => self.read_ipv4(bytes)?,
            IPV6 => self.read_ipv6(bytes)?,
            _ => return Some(()),
        };
        let payload = bytes.get(self.transport..self.end)?;
        if is_first {
            self.read_transport(payload)
        } else {
            Some(())
        }
    }

    /// Parses the IPv4 header. Returns whether this fragment contains the transport header.
    #[inline]
    fn read_ipv4(&mut self, bytes: &[u8]) -> Option<bool> {
        let ip: &[u8; 20] = bytes.get(self.ip..)?.first_chunk()?;
        self.transport = self.ip + usize::from(ip[0] & 0xf) * 4;
        self.end = self.ip + usize::from(be16_at(ip, 2)?);
        let key = &mut self.key;
        let fragment = be16_at(ip, 6)?;
        key.dscp = ip[1] >> 2;
        key.protocol = ip[9];
        key.is_fragment = fragment & 0x3fff != 0;
        key.source = u32::from_be_bytes(array_at(ip, 12)?).into();
        key.destination = u32::from_be_bytes(array_at(ip, 16)?).into();
        if !matches!(ip[0], 0x45..=0x4f) {
            return None;
        }
        let fragment_offset = fragment & 0x1fff;
        Some(fragment_offset == 0)
    }

    fn read_ipv6(&mut self, bytes: &[u8]) -> Option<bool> {
        let ip = bytes.get(self.ip..)?;
        let header = IpHeader::parse(ip).ok().filter(IpHeader::is_ipv6)?;
        self.transport = self.ip + header.payload_start;
        self.end = self.ip + header.end;
        let key = &mut self.key;
        key.dscp = (be16_at(ip, 0)? >> 6) as u8 & 0x3f;
        key.protocol = header.protocol;
        key.is_fragment = header.fragment.is_some();
        key.source = u128::from_be_bytes(array_at(ip, 8)?);
        key.destination = u128::from_be_bytes(array_at(ip, 24)?);
        Some(header.fragment.is_none_or(|it| it.offset == 0))
    }

    #[inline]
    fn read_transport(&mut self, payload: &[u8]) -> Option<()> {
        if !matches!(self.key.protocol, TCP | UDP | ICMP) {
            return Some(());
        }
        let head: &[u8; 8] = payload.first_chunk()?;
        if self.key.protocol == ICMP {
            self.flags = head[0];
            match self.flags {
                ECHO_REQUEST => self.key.ports[0] = be16_at(head, 4)?,
                ECHO_REPLY => self.key.ports[1] = be16_at(head, 4)?,
                _ => self.bypasses_cache = true,
            }
            return Some(());
        }
        self.key.ports = [be16_at(head, 0)?, be16_at(head, 2)?];
        if self.key.protocol == TCP {
            self.flags = payload.first_chunk::<20>()?[13];
            self.bypasses_cache = self.flags & (FIN | SYN | RST) != 0;
        }
        Some(())
    }

    /// The payload after the UDP or ICMP header.
    pub fn datagram<'a>(&self, frame: &'a Frame) -> &'a [u8] {
        frame
            .bytes()
            .get(self.transport + UDP_BYTES..self.end)
            .unwrap_or_default()
    }
}
