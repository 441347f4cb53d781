//! Parses and emits IPv4 and IPv6 headers in a common representation.

use crate::checksum::checksum;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use smoltcp::wire::{
    IpProtocol, Ipv4Packet, Ipv6ExtHeader, Ipv6FragmentHeader, Ipv6OptionFailureType,
    Ipv6OptionsIterator, Ipv6Packet,
};

limits! {
    /// Extension headers accepted in one IPv6 packet.
    EXTENSION_HEADERS_MAX = 8;
}

pub const IPV4_HEADER_BYTES: usize = 20;
pub const IPV6_HEADER_BYTES: usize = 40;
pub const FRAGMENT_HEADER_BYTES: usize = 8;
/// The default hop limit (TTL) of outgoing packets.
pub const HOP_LIMIT: u8 = 64;

/// The protocol number of the IPv6 Hop-by-Hop Options header.
pub const HOP_BY_HOP: u8 = 0;
const ROUTING: u8 = 43;
pub const FRAGMENT: u8 = 44;
const DESTINATION_OPTIONS: u8 = 60;

const IPV4_PROTOCOL_OFFSET: u32 = 9;
const IPV6_NEXT_HEADER_OFFSET: u32 = 6;
/// An extension header begins with its Next Header and length fields.
const EXTENSION_PREFIX_BYTES: usize = 2;

/// A parsed IP header, with the payload's position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IpHeader {
    pub source: IpAddr,
    pub destination: IpAddr,
    pub protocol: u8,
    /// The offset of the Protocol or Next Header field that holds `protocol`.
    pub protocol_offset: u32,
    pub hop_limit: u8,
    /// The two bits of explicit congestion notification.
    pub ecn: u8,
    /// The offset of the payload within the packet.
    pub payload_start: usize,
    pub end: usize,
    pub fragment: Option<Fragment>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fragment {
    pub identification: u32,
    /// The fragment's byte offset in the original payload.
    pub offset: usize,
    pub has_more: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IpError {
    /// The header is inconsistent with itself or with the frame's length.
    Malformed,
    Checksum,
    /// An unrecognised header that requires a Parameter Problem error (RFC 8200 4).
    Parameter {
        code: u8,
        /// The offset of the Next Header field or the option type that was not recognised.
        pointer: u32,
    },
    /// The packet must be discarded, because it has a source route or an unknown option that cannot be skipped.
    Refused,
}

impl IpHeader {
    /// Parses either IP version; link-layer padding after the packet is excluded.
    #[inline]
    pub fn parse(bytes: &[u8]) -> Result<Self, IpError> {
        match bytes.first().map(|first| first >> 4) {
            Some(4) => parse_ipv4(bytes),
            Some(6) => parse_ipv6(bytes),
            _ => Err(IpError::Malformed),
        }
    }

    pub const fn is_ipv6(&self) -> bool {
        self.source.is_ipv6()
    }
}

fn parse_ipv4(bytes: &[u8]) -> Result<IpHeader, IpError> {
    let packet = Ipv4Packet::new_checked(bytes).map_err(|_| IpError::Malformed)?;
    let header_bytes = usize::from(packet.header_len());
    let end = usize::from(packet.total_len());
    if header_bytes < IPV4_HEADER_BYTES || end < header_bytes {
        return Err(IpError::Malformed);
    }

    let header = bytes.get(..header_bytes).ok_or(IpError::Malformed)?;
    if checksum(header) != 0 {
        return Err(IpError::Checksum);
    }
    if has_source_route(header.get(IPV4_HEADER_BYTES..).unwrap_or_default())? {
        return Err(IpError::Refused);
    }

    let offset = usize::from(packet.frag_offset());
    let has_more = packet.more_frags();
    let fragment = (offset > 0 || has_more).then_some(Fragment {
        identification: u32::from(packet.ident()),
        offset,
        has_more,
    });

    Ok(IpHeader {
        source: IpAddr::V4(packet.src_addr()),
        destination: IpAddr::V4(packet.dst_addr()),
        protocol: packet.next_header().into(),
        protocol_offset: IPV4_PROTOCOL_OFFSET,
        hop_limit: packet.hop_limit(),
        ecn: packet.ecn(),
        payload_start: header_bytes,
        end,
        fragment,
    })
}

/// Whether the IPv4 options contain a source route (RFC 7126 4.3).
fn has_source_route(mut options: &[u8]) -> Result<bool, IpError> {
    const END: u8 = 0;
    const NOP: u8 = 1;
    const LOOSE_ROUTE: u8 = 131;
    const STRICT_ROUTE: u8 = 137;
    while let Some((kind, rest)) = options.split_first() {
        match *kind {
            END => return Ok(false),
            NOP => options = rest,
            LOOSE_ROUTE | STRICT_ROUTE => return Ok(true),
            _ => {
                let length = rest.first().map_or(0, |length| usize::from(*length));
                if length < 2 {
                    return Err(IpError::Malformed);
                }
                options = options.get(length..).ok_or(IpError::Malformed)?;
            }
        }
    }
    Ok(false)
}

fn parse_ipv6(bytes: &[u8]) -> Result<IpHeader, IpError> {
    let packet = Ipv6Packet::new_checked(bytes).map_err(|_| IpError::Malformed)?;
    let end = IPV6_HEADER_BYTES + usize::from(packet.payload_len());
    let mut header = IpHeader {
        source: IpAddr::V6(packet.src_addr()),
        destination: IpAddr::V6(packet.dst_addr()),
        protocol: packet.next_header().into(),
        protocol_offset: IPV6_NEXT_HEADER_OFFSET,
        hop_limit: packet.hop_limit(),
        ecn: packet.traffic_class() & 0b11,
        payload_start: IPV6_HEADER_BYTES,
        end,
        fragment: None,
    };
    let whole = bytes.get(..end).ok_or(IpError::Malformed)?;
    for position in 0..EXTENSION_HEADERS_MAX {
        if !header.skip_extension(whole, position)? {
            return Ok(header);
        }
    }
    Err(IpError::Malformed)
}

impl IpHeader {
    /// Skips one extension header; returns false once the payload or fragment data is reached.
    fn skip_extension(&mut self, whole: &[u8], position: usize) -> Result<bool, IpError> {
        let rest = whole.get(self.payload_start..).ok_or(IpError::Malformed)?;
        match self.protocol {
            HOP_BY_HOP if position > 0 => Err(IpError::Parameter {
                code: 1,
                pointer: self.protocol_offset,
            }),
            HOP_BY_HOP | DESTINATION_OPTIONS => {
                let (next, data) = extension(rest)?;
                self.check_options(data)?;
                self.advance(next, EXTENSION_PREFIX_BYTES + data.len());
                Ok(true)
            }
            ROUTING => {
                let (next, data) = extension(rest)?;
                // Reject routing headers with segments left (RFC 5095).
                match data.get(1) {
                    Some(0) => self.advance(next, EXTENSION_PREFIX_BYTES + data.len()),
                    _ => return Err(IpError::Refused),
                }
                Ok(true)
            }
            FRAGMENT => self.skip_fragment_header(rest),
            _ => Ok(false),
        }
    }

    fn skip_fragment_header(&mut self, rest: &[u8]) -> Result<bool, IpError> {
        let parts = rest.split_first_chunk::<FRAGMENT_HEADER_BYTES>();
        let ([next, _, header @ ..], body) = parts.ok_or(IpError::Malformed)?;
        let header = Ipv6FragmentHeader::new_checked(header).map_err(|_| IpError::Malformed)?;
        let units = usize::from(header.frag_offset());
        let has_more = header.more_frags();
        self.advance(*next, FRAGMENT_HEADER_BYTES);
        if units == 0 && !has_more {
            // An atomic fragment (RFC 6946).
            return Ok(true);
        }
        if body.is_empty() {
            return Err(IpError::Malformed);
        }
        self.fragment = Some(Fragment {
            identification: header.ident(),
            offset: units * 8,
            has_more,
        });
        Ok(false)
    }

    const fn advance(&mut self, protocol: u8, bytes: usize) {
        self.protocol = protocol;
        self.protocol_offset = self.payload_start as u32;
        self.payload_start += bytes;
    }

    fn check_options(&self, data: &[u8]) -> Result<(), IpError> {
        let mut next_offset = self.payload_start + EXTENSION_PREFIX_BYTES;
        for option in Ipv6OptionsIterator::new(data) {
            let option = option.map_err(|_| IpError::Malformed)?;
            let offset = next_offset;
            next_offset += option.buffer_len();
            let smoltcp::wire::Ipv6OptionRepr::Unknown { type_, .. } = option else {
                continue;
            };
            match Ipv6OptionFailureType::from(type_) {
                Ipv6OptionFailureType::Skip => {}
                Ipv6OptionFailureType::Discard => return Err(IpError::Refused),
                Ipv6OptionFailureType::DiscardSendUnicast if self.destination.is_multicast() => {
                    return Err(IpError::Refused);
                }
                _ => {
                    return Err(IpError::Parameter {
                        code: 2,
                        pointer: offset as u32,
                    });
                }
            }
        }
        Ok(())
    }
}

/// Parses an IPv6 extension header. Returns its Next Header field and its data.
fn extension(bytes: &[u8]) -> Result<(u8, &[u8]), IpError> {
    let header = Ipv6ExtHeader::new_checked(bytes).map_err(|_| IpError::Malformed)?;
    Ok((header.next_header().into(), header.payload()))
}

/// The fields of an IP header to emit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OutgoingIpHeader {
    pub source: IpAddr,
    pub destination: IpAddr,
    pub protocol: u8,
    pub hop_limit: u8,
    pub ecn: u8,
    pub payload_bytes: usize,
    pub may_fragment: bool,
    pub fragment: Option<Fragment>,
}

impl OutgoingIpHeader {
    #[inline]
    pub const fn header_len(&self) -> usize {
        match self.destination {
            IpAddr::V4(_) => IPV4_HEADER_BYTES,
            IpAddr::V6(_) if self.fragment.is_some() => IPV6_HEADER_BYTES + FRAGMENT_HEADER_BYTES,
            IpAddr::V6(_) => IPV6_HEADER_BYTES,
        }
    }

    /// Writes the header at the start of `buffer`, which must be large enough.
    #[inline]
    pub fn emit(&self, buffer: &mut [u8]) {
        match (self.source, self.destination) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => {
                self.emit_ipv4(source, destination, buffer);
            }
            (IpAddr::V6(source), IpAddr::V6(destination)) => {
                self.emit_ipv6(source, destination, buffer);
            }
            _ => invariant!(false, "a packet with addresses of two families"),
        }
    }

    fn emit_ipv4(&self, source: Ipv4Addr, destination: Ipv4Addr, buffer: &mut [u8]) {
        let mut packet = Ipv4Packet::new_unchecked(&mut buffer[..IPV4_HEADER_BYTES]);
        packet.set_version(4);
        packet.set_header_len(IPV4_HEADER_BYTES as u8);
        packet.set_dscp(0);
        packet.set_ecn(self.ecn);
        packet.set_total_len((IPV4_HEADER_BYTES + self.payload_bytes) as u16);
        packet.clear_flags();
        packet.set_dont_frag(!self.may_fragment);
        let fragment = self.fragment.unwrap_or_default();
        packet.set_ident(fragment.identification as u16);
        packet.set_more_frags(fragment.has_more);
        packet.set_frag_offset(fragment.offset as u16);
        packet.set_hop_limit(self.hop_limit);
        packet.set_next_header(IpProtocol::from(self.protocol));
        packet.set_src_addr(source);
        packet.set_dst_addr(destination);
        packet.set_checksum(0);
        let sum = checksum(packet.into_inner());
        Ipv4Packet::new_unchecked(buffer).set_checksum(sum);
    }

    fn emit_ipv6(&self, source: Ipv6Addr, destination: Ipv6Addr, buffer: &mut [u8]) {
        let mut packet = Ipv6Packet::new_unchecked(&mut *buffer);
        packet.set_version(6);
        packet.set_traffic_class(self.ecn);
        packet.set_flow_label(0);
        let payload_length = self.header_len() - IPV6_HEADER_BYTES + self.payload_bytes;
        packet.set_payload_len(payload_length as u16);
        packet.set_hop_limit(self.hop_limit);
        packet.set_src_addr(source);
        packet.set_dst_addr(destination);
        let Some(fragment) = self.fragment else {
            packet.set_next_header(IpProtocol::from(self.protocol));
            return;
        };
        packet.set_next_header(IpProtocol::from(FRAGMENT));
        let header = &mut buffer[IPV6_HEADER_BYTES..IPV6_HEADER_BYTES + FRAGMENT_HEADER_BYTES];
        header[..2].copy_from_slice(&[self.protocol, 0]);
        let mut header = Ipv6FragmentHeader::new_unchecked(&mut header[2..]);
        header.clear_reserved();
        header.set_frag_offset((fragment.offset / 8) as u16);
        header.set_more_frags(fragment.has_more);
        header.set_ident(fragment.identification);
    }
}
