//! ICMP and ICMPv6: echo, and sending and receiving errors.

use super::ping::EchoRequest;
use super::rx::{Ingress, Rx};
use super::transport;
use super::tx::{Hop, IpParameters, Tx, TxPath, Unreachable};
use core::net::IpAddr;
use rayos_base::tenant::Tenant;
use rayos_socket::address::is_valid_source;
use rayos_socket::ip::IpHeader;
use rayos_socket::packet::{Endpoint, QuotedPacket, protocol};
use rayos_tcp::Flow;
use rayos_tcp::segment::SendError;
use smoltcp::wire::{Icmpv4Message, Icmpv6Message, Icmpv6Packet};

const ICMP_HEADER_BYTES: usize = 8;
/// The maximum size of an ICMP error, including its IP header. The limit avoids fragmentation (RFC 1812, RFC 4443).
const IPV4_ERROR_BYTES: usize = 576;
const IPV6_ERROR_BYTES: usize = 1280;
const IPV4_NEEDS_FRAGMENTS: u8 = 4;

/// An ICMP error to send about a received packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum IcmpError {
    PortUnreachable,
    /// The protocol is not supported. `pointer` is the offset of the protocol number in the packet.
    ProtocolUnreachable {
        pointer: u32,
    },
    Prohibited,
    ReassemblyTimeout,
    /// An unknown header that must not be ignored.
    ParameterProblem {
        code: u8,
        pointer: u32,
    },
}

impl IcmpError {
    /// Returns the error's ICMP type, its code, and the four header bytes that follow the checksum.
    const fn code(self, is_ipv6: bool) -> (u8, u8, u32) {
        match (self, is_ipv6) {
            (Self::PortUnreachable, false) => (3, 3, 0),
            (Self::PortUnreachable, true) => (1, 4, 0),
            (Self::ProtocolUnreachable { .. }, false) => (3, 2, 0),
            (Self::ProtocolUnreachable { pointer }, true) => (4, 1, pointer),
            (Self::Prohibited, false) => (3, 13, 0),
            (Self::Prohibited, true) => (1, 1, 0),
            (Self::ReassemblyTimeout, false) => (11, 1, 0),
            (Self::ReassemblyTimeout, true) => (3, 1, 0),
            (Self::ParameterProblem { code, pointer }, _) => (4, code, pointer),
        }
    }
}

impl Tx<'_> {
    /// Sends an ICMP error to a packet's source, unless RFC 1122 3.2.2 or RFC 4443 2.4 forbids it. `packet` begins with
    /// its IP header.
    pub(super) fn send_icmp_error(&mut self, ingress: &Ingress, packet: &[u8], error: IcmpError) {
        let Some(path) = self.error_path(ingress, packet) else {
            return;
        };
        if !self.may_send_error() {
            return;
        }
        let is_ipv6 = path.source.is_ipv6();
        let (max_bytes, header_bytes, number) = if is_ipv6 {
            (IPV6_ERROR_BYTES, 40, protocol::ICMPV6)
        } else {
            (IPV4_ERROR_BYTES, 20, protocol::ICMP)
        };
        let quote_max = max_bytes
            .min(path.mtu)
            .saturating_sub(header_bytes + ICMP_HEADER_BYTES);
        let quoted = &packet[..packet.len().min(quote_max)];
        let (kind, code, rest) = error.code(is_ipv6);
        let content = IpParameters::new(number, ICMP_HEADER_BYTES + quoted.len());
        self.send_best_effort(&path, content, &mut |bytes| {
            let (head, body) = bytes.split_at_mut(ICMP_HEADER_BYTES);
            head[..4].copy_from_slice(&[kind, code, 0, 0]);
            head[4..].copy_from_slice(&rest.to_be_bytes());
            body.copy_from_slice(quoted);
        });
    }

    /// Returns whether the rate limit allows another ICMP error or firewall reset. Refusals are counted.
    pub(super) fn may_send_error(&mut self) -> bool {
        let is_allowed = self.stack.icmp_error_limit.take(self.now, 1).is_ok();
        if !is_allowed {
            self.stack.icmp_errors_withheld += 1;
        }
        is_allowed
    }

    /// The path for an error about `packet`; `None` if no error may be sent.
    fn error_path(&mut self, ingress: &Ingress, packet: &[u8]) -> Option<TxPath> {
        let header = IpHeader::parse(packet).ok();
        let quoted = transport::parse_quoted(packet)?;
        let is_later_fragment = header
            .and_then(|header| header.fragment)
            .is_some_and(|fragment| fragment.offset > 0);
        let is_about_error = header.is_some_and(|header| {
            let payload = packet.get(header.payload_start..).unwrap_or_default();
            is_icmp_error(header.protocol, payload)
        });
        let is_local = ingress.interface == super::interface::LOOPBACK;
        let is_to_unicast = !ingress.is_multicast && !quoted.destination.is_multicast();
        let is_from_unicast = is_local || is_valid_source(quoted.source);
        if is_later_fragment || is_about_error || !is_to_unicast || !is_from_unicast {
            return None;
        }
        self.reply_path(ingress, quoted.destination, quoted.source)
    }

    /// The path for a reply from the local address `own`.
    pub(super) fn reply_path(&self, ingress: &Ingress, own: IpAddr, to: IpAddr) -> Option<TxPath> {
        let on = (ingress.interface != super::interface::LOOPBACK).then_some(ingress.interface);
        if let Some(path) = self.path(ingress.tenant, Some(own), to, on) {
            return Some(path);
        }
        // Without a route, reply through the neighbour that the packet came from.
        let interface = self.stack.interfaces.get(ingress.interface)?;
        let is_known = interface.has_address(own) && ingress.from.0 != [0; 6];
        is_known.then_some(TxPath {
            interface: ingress.interface,
            tenant: ingress.tenant,
            source: own,
            destination: to,
            hop: Hop::Direct(ingress.from),
            mtu: interface.mtu_to(to),
        })
    }

    /// Sends one echo request of a ping.
    pub(super) fn send_echo(&mut self, due: &EchoRequest) -> Result<(), SendError> {
        let path = self.path(due.tenant, None, due.target, None);
        let path = path.ok_or(SendError::Unreachable)?;
        let (number, kind) = match due.target {
            IpAddr::V4(_) => (protocol::ICMP, u8::from(Icmpv4Message::EchoRequest)),
            IpAddr::V6(_) => (protocol::ICMPV6, u8::from(Icmpv6Message::EchoRequest)),
        };
        let content = IpParameters::new(number, ICMP_HEADER_BYTES + due.size);
        let identifier = due.identifier.to_be_bytes();
        let sequence = due.sequence.to_be_bytes();
        self.send_packet(&path, content, &mut |bytes| {
            let (head, body) = bytes.split_at_mut(ICMP_HEADER_BYTES);
            head[..4].copy_from_slice(&[kind, 0, 0, 0]);
            head[4..6].copy_from_slice(&identifier);
            head[6..].copy_from_slice(&sequence);
            for (index, byte) in body.iter_mut().enumerate() {
                *byte = index as u8;
            }
        })
    }
}

fn is_icmp_error(number: u8, payload: &[u8]) -> bool {
    let Some(kind) = payload.first() else {
        return false;
    };
    match number {
        protocol::ICMP => !matches!(
            Icmpv4Message::from(*kind),
            Icmpv4Message::EchoRequest | Icmpv4Message::EchoReply
        ),
        protocol::ICMPV6 => Icmpv6Message::from(*kind).is_error(),
        _ => false,
    }
}

impl Rx<'_> {
    /// Handles a complete ICMP message whose checksum has been verified.
    pub(super) fn on_icmp(&mut self, ingress: &Ingress, header: &IpHeader, bytes: &[u8]) {
        let [kind, code] = *invariant!(some bytes.first_chunk(), "the header was parsed");
        match header.protocol {
            protocol::ICMP => match Icmpv4Message::from(kind) {
                // Ignore broadcast and multicast pings, to avoid amplification (RFC 1122 3.2.2.6).
                Icmpv4Message::EchoRequest if !ingress.is_multicast => {
                    self.reply_to_echo(ingress, header, bytes, Icmpv4Message::EchoReply.into());
                }
                Icmpv4Message::EchoReply => self.on_echo_reply(header, bytes),
                Icmpv4Message::DstUnreachable if code == IPV4_NEEDS_FRAGMENTS => {
                    let mtu = word(bytes, 6);
                    self.on_too_big(ingress, bytes, mtu.map_or(0, usize::from));
                }
                Icmpv4Message::DstUnreachable => {
                    self.on_unreachable(ingress, bytes, Unreachable::from_icmpv4(code));
                }
                Icmpv4Message::TimeExceeded => {
                    self.on_unreachable(ingress, bytes, Unreachable::TimeExceeded);
                }
                _ => {}
            },
            _ => self.on_icmpv6(ingress, header, bytes),
        }
    }

    fn on_icmpv6(&mut self, ingress: &Ingress, header: &IpHeader, bytes: &[u8]) {
        let Ok(packet) = Icmpv6Packet::new_checked(bytes) else {
            self.tx.stack.protocols.icmpv6.errors += 1;
            return;
        };
        let code = packet.msg_code();
        match packet.msg_type() {
            Icmpv6Message::EchoRequest => {
                self.reply_to_echo(ingress, header, bytes, Icmpv6Message::EchoReply.into());
            }
            Icmpv6Message::EchoReply => self.on_echo_reply(header, bytes),
            Icmpv6Message::PktTooBig => {
                let mtu = packet.pkt_too_big_mtu() as usize;
                self.on_too_big(ingress, bytes, mtu);
            }
            Icmpv6Message::DstUnreachable => {
                self.on_unreachable(ingress, bytes, Unreachable::from_icmpv6(code));
            }
            Icmpv6Message::TimeExceeded => {
                self.on_unreachable(ingress, bytes, Unreachable::TimeExceeded);
            }
            kind if kind.is_ndisc() => self.on_discovery(ingress, header, &packet),
            _ => {}
        }
    }

    fn reply_to_echo(&mut self, ingress: &Ingress, header: &IpHeader, bytes: &[u8], kind: u8) {
        let own = if header.destination.is_multicast() {
            self.tx.stack.interfaces[ingress.interface].source_address_for(header.source)
        } else {
            Some(header.destination)
        };
        let path = own.and_then(|own| self.tx.reply_path(ingress, own, header.source));
        let Some(path) = path else {
            return;
        };
        let content = IpParameters::new(header.protocol, bytes.len());
        self.tx.send_best_effort(&path, content, &mut |reply| {
            reply.copy_from_slice(bytes);
            reply[..4].copy_from_slice(&[kind, 0, 0, 0]);
        });
    }

    fn on_echo_reply(&mut self, header: &IpHeader, bytes: &[u8]) {
        if let (Some(identifier), Some(sequence)) = (word(bytes, 4), word(bytes, 6)) {
            let pings = &mut self.tx.stack.pings;
            pings.on_reply(self.tx.now, header.source, identifier, sequence);
        }
    }

    /// Returns the packet that an ICMP error quotes and its TCP sequence number, if this node sent that packet.
    fn quoted_by(&self, ingress: &Ingress, bytes: &[u8]) -> Option<(QuotedPacket, u32)> {
        let inner = bytes.get(ICMP_HEADER_BYTES..)?;
        let quoted = transport::parse_quoted(inner)?;
        self.tx
            .stack
            .interfaces
            .find_by_address(ingress.tenant, quoted.source)?;
        Some((quoted, quoted_sequence(inner)))
    }

    fn on_unreachable(&mut self, ingress: &Ingress, bytes: &[u8], reason: Unreachable) {
        if let Some((quoted, sequence)) = self.quoted_by(ingress, bytes) {
            self.notify_unreachable(ingress.tenant, &quoted, sequence, reason);
        }
    }

    /// Reports an undeliverable packet to the connection or ping that sent it.
    pub(super) fn notify_unreachable(
        &mut self,
        tenant: Tenant,
        quoted: &QuotedPacket,
        sequence: u32,
        reason: Unreachable,
    ) {
        match quoted.protocol {
            protocol::TCP => {
                let flow = flow_of(tenant, quoted);
                let end = reason.close_reason();
                self.tcp.on_unreachable(self.tx.now, flow, sequence, end);
            }
            protocol::ICMP | protocol::ICMPV6 => {
                let pings = &mut self.tx.stack.pings;
                pings.on_unreachable(quoted.destination, quoted.source_port, reason);
            }
            _ => {}
        }
    }

    fn on_too_big(&mut self, ingress: &Ingress, bytes: &[u8], mtu: usize) {
        let Some((quoted, sequence)) = self.quoted_by(ingress, bytes) else {
            return;
        };
        let now = self.tx.now;
        let paths = &mut self.tx.stack.path_mtus;
        let mtu = paths.on_packet_too_big(now, quoted.destination, mtu);
        if quoted.protocol == protocol::TCP {
            let flow = flow_of(ingress.tenant, &quoted);
            self.tcp.on_path_mtu(now, flow, sequence, mtu);
        }
    }
}

/// Returns the TCP sequence number of the packet quoted in an ICMP error, or 0 if the quote is too short.
pub(super) fn quoted_sequence(packet: &[u8]) -> u32 {
    let start = match packet {
        [first @ 0x40..0x50, ..] => usize::from(first & 0xf) * 4,
        _ => 40,
    };
    let sequence = packet.get(start + 4..).and_then(|it| it.first_chunk());
    sequence.map_or(0, |it| u32::from_be_bytes(*it))
}

fn flow_of(tenant: Tenant, quoted: &QuotedPacket) -> Flow {
    let local = Endpoint::new(quoted.source, quoted.source_port);
    let remote = Endpoint::new(quoted.destination, quoted.destination_port);
    Flow::new(tenant, local, remote)
}

pub(super) fn word(bytes: &[u8], at: usize) -> Option<u16> {
    let bytes = bytes.get(at..at + 2)?;
    Some(u16::from_be_bytes(bytes.try_into().ok()?))
}
