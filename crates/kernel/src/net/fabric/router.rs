//! IPv4 between networks and to the outside: routes, NAT, port forwards.
//!
//! Routes and neighbours are those of the node's stack.

use super::connections::{Crossing, Ends};
use super::decide::{FlowVerdict, Way, tuple_of};
use super::headers::{ECHO_REQUEST, Headers, Mac, UDP_BYTES};
use super::loss::Loss;
use super::packet::Packet;
use super::path::Path;
use super::rewrite::{self, TTL};
use super::spanning_tree::PortState;
use crate::net::ip::HOP_LIMIT;
use crate::net::links::OUTSIDE;
use crate::net::outlet::{Content, Hop, Leg};
use crate::net::transport::quote;
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use rayos_base::tenant::Tenant;
use rayos_firewall::Tuple;
use rayos_socket::address::is_valid_source;
use rayos_socket::checksum::checksum;
use rayos_socket::packet::Direction;
use rayos_socket::packet::protocol::{ICMP, TCP, UDP};
use serde::{Deserialize, Serialize};

/// Types of ICMP errors, and a code of the first.
const UNREACHABLE: u8 = 3;
const TIME_EXCEEDED: u8 = 11;
const PARAMETER_PROBLEM: u8 = 12;
const FRAGMENTATION_NEEDED: u8 = 4;
/// So that an error has at most 576 bytes (RFC 1812, 4.3.2.3).
const QUOTED_BYTES_MAX: usize = 548;

/// A port of the node's outside address that leads to a host of a network.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct PortForward {
    pub protocol: u8,
    pub port: u16,
    pub to: SocketAddrV4,
}

/// What routing does to the packets of a flow.
#[derive(Clone, Copy)]
pub struct NextHop {
    from: Mac,
    to: Mac,
    leaves: Crossing,
    pub is_translated: bool,
    mtu: u16,
    /// The network that they enter.
    pub network: Option<u8>,
}

impl NextHop {
    /// Why a packet cannot take it.
    #[inline]
    pub fn obstacle(&self, headers: &Headers, packet: &Packet) -> Option<Loss> {
        if packet.frame.bytes()[headers.ip + TTL] <= 1 {
            return Some(Loss::HopLimit);
        }
        (packet.wire_bytes() > headers.ip + usize::from(self.mtu)).then_some(Loss::TooLarge)
    }

    #[inline]
    pub fn rewrite(&self, headers: &Headers, packet: &mut Packet) {
        let open = packet.frame.pending.open_checksum();
        let is_open = open.is_some_and(|(start, _)| start == headers.transport);
        let bytes = packet.frame.bytes_mut();
        rewrite::set_hardware(bytes, self.from, self.to);
        rewrite::edit_ipv4(&mut bytes[headers.ip..], TTL, |old| old - 0x100);
        if self.is_translated {
            rewrite::translate(&mut bytes[headers.ip..], &self.leaves.1, is_open);
        }
    }
}

pub const fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

impl Path<'_> {
    /// The way to one other host.
    pub(super) fn leg_to(&self, address: Ipv4Addr, on: Option<u8>) -> Option<Leg> {
        let leg = self
            .inlet
            .out
            .leg(Tenant::KERNEL, None, address.into(), on.map(usize::from))?;
        (matches!(leg.hop, Hop::Neighbour(_)) && is_valid_source(address.into())).then_some(leg)
    }

    /// Decides about a packet for the hardware address of an interface; `None` if the stack gets it.
    pub(super) fn route(
        &mut self,
        interface: usize,
        (headers, packet): (&Headers, &mut Packet),
        target: Option<SocketAddrV4>,
        verdict: &mut FlowVerdict,
    ) -> Result<Option<Way>, Loss> {
        let arrives = (interface as u8, headers.key.ends());
        let known = match (headers.key.protocol, headers.flags) {
            _ if headers.key.is_fragment => None,
            (ICMP, UNREACHABLE | TIME_EXCEEDED | PARAMETER_PROBLEM) => {
                self.translate_error(arrives, headers, packet)
            }
            _ => self
                .fabric
                .connections
                .on_reply(self.now, arrives, headers.flags),
        };
        let leaves = match known {
            Some(leaves) => Some(leaves),
            None => self
                .open(arrives, (headers, packet), target)
                .inspect_err(|_| self.fabric.connections.close(arrives))?,
        };
        leaves
            .map(|leaves| self.next_hop(arrives.1, leaves, verdict))
            .transpose()
    }

    /// May this connection be, and how does it leave?
    fn open(
        &mut self,
        arrives: Crossing,
        (headers, packet): (&Headers, &Packet),
        target: Option<SocketAddrV4>,
    ) -> Result<Option<Crossing>, Loss> {
        let (interface, mut ends) = (usize::from(arrives.0), arrives.1);
        let (outside, fabric) = (self.interface_of(OUTSIDE), &*self.fabric);
        let owner = self
            .inlet
            .out
            .stack
            .interfaces
            .owner(Tenant::KERNEL, (*ends.to.ip()).into());
        let forward = fabric
            .forwards
            .iter()
            .find(|it| (it.protocol, it.port) == (ends.protocol, ends.to.port()));
        let forward = forward.filter(|_| owner == Some(interface) && owner == outside);
        match target.or(forward.map(|it| it.to)) {
            Some(to) => ends.to = to,
            None if owner.is_some() => return Ok(None),
            None => {}
        }
        let gateway = fabric.gateway_at(interface).map(|(_, it)| it);
        let is_routed = |leg: &Leg| {
            forward.is_some()
                || fabric
                    .routes
                    .contains(&(interface.min(leg.interface), interface.max(leg.interface)))
        };
        let is_hidden =
            |leg: &Leg| gateway.is_some_and(|it| it.has_nat) && Some(leg.interface) == outside;
        let Some(leg) = self
            .leg_to(*ends.to.ip(), None)
            .filter(|it| is_routed(it) || is_hidden(it))
        else {
            // On a card it may be a DHCP offer, for an address that the node does not have yet.
            return gateway.map_or(Ok(None), |_| Err(Loss::NoRoute));
        };
        let is_hidden = is_hidden(&leg);
        self.leg_to(*ends.from.ip(), None)
            .filter(|back| back.interface == interface)
            .ok_or(Loss::Source)?;
        let tuple =
            tuple_of(&headers.key, interface).map(|tuple| match fabric.gateway_at(leg.interface) {
                Some(_) => tuple,
                None => Tuple {
                    direction: Direction::Out,
                    interface: leg.interface,
                    ..tuple
                },
            });
        self.ask_firewall(tuple, packet)?;
        if is_hidden {
            ends.from.set_ip(ipv4(leg.source).ok_or(Loss::NoRoute)?);
        }
        let leaves = (leg.interface as u8, ends);
        let tracked = match (ends.protocol, headers.flags, headers.key.is_fragment) {
            (TCP | UDP, _, false) | (ICMP, ECHO_REQUEST, false) => {
                let random = is_hidden.then_some(&mut self.inlet.out.stack.prng);
                let sender = (headers.key.origin.port, headers.flags);
                self.fabric
                    .connections
                    .on_request(self.now, sender, (arrives, leaves), random)
            }
            _ => Err(Loss::Untranslatable),
        };
        // What is not translated gets through without a connection, too.
        Ok(Some(if ends == arrives.1 {
            leaves
        } else {
            (leaves.0, tracked?)
        }))
    }

    fn next_hop(
        &mut self,
        ends: Ends,
        leaves: Crossing,
        verdict: &mut FlowVerdict,
    ) -> Result<Way, Loss> {
        let leg = self
            .leg_to(*leaves.1.to.ip(), Some(leaves.0))
            .ok_or(Loss::NoRoute)?;
        let stack = &mut *self.inlet.out.stack;
        let (Some(interface), Hop::Neighbour(next)) =
            (stack.interfaces.get(leg.interface), leg.hop)
        else {
            return Err(Loss::NoRoute);
        };
        let to = stack
            .neighbours
            .known(self.now, leg.interface, next)
            .map(|it| Mac::of(it.0));
        let gateway = self
            .fabric
            .gateway_at(leg.interface)
            .filter(|_| to.is_some());
        verdict.hop = Some(NextHop {
            from: Mac::of(interface.hardware.0),
            to: to.unwrap_or_default(),
            leaves,
            is_translated: leaves.1 != ends,
            mtu: leg.mtu as u16,
            network: gateway.map(|(network, _)| network as u8),
        });
        verdict.is_once |= to.is_none();
        match (to, gateway, interface.port()) {
            (None, ..) => Ok(Way::Resolve),
            (_, _, Some(card)) => Ok(Way::Wire(card as u8)),
            (Some(to), Some((network, gateway)), _)
                if self.fabric.port_state(gateway.port) == PortState::Forwarding =>
            {
                verdict.vlan = self.fabric.ports[gateway.port]
                    .settings
                    .untagged
                    .ok_or(Loss::Vlan)?;
                self.switch(network, gateway.port, to, verdict)
            }
            _ => Err(Loss::Blocked),
        }
    }

    /// An ICMP error goes where the packet that it quotes came from, and quotes it as it was (RFC 5508).
    fn translate_error(
        &self,
        (interface, mut outer): Crossing,
        headers: &Headers,
        packet: &mut Packet,
    ) -> Option<Crossing> {
        let quoted = quote(headers.datagram(&packet.frame))?;
        let port = if quoted.protocol == ICMP {
            0
        } else {
            quoted.destination_port
        };
        let answer = Ends {
            protocol: quoted.protocol,
            from: SocketAddrV4::new(ipv4(quoted.destination)?, port),
            to: SocketAddrV4::new(ipv4(quoted.source)?, quoted.source_port),
        };
        let (leaves_at, becomes) = self.fabric.connections.peek((interface, answer))?;
        let message = &mut packet.frame.bytes_mut()[headers.transport..headers.end];
        if answer.to.ip() != outer.to.ip() || checksum(message) != 0 {
            return None;
        }
        rewrite::translate(&mut message[UDP_BYTES..], &becomes.reversed(), false);
        rewrite::put(message, 2, 0);
        rewrite::put(message, 2, checksum(message));
        outer.to.set_ip(*becomes.to.ip());
        if becomes.from.ip() != answer.from.ip() {
            outer.from.set_ip(*becomes.from.ip());
        }
        Some((leaves_at, outer))
    }

    /// Readies a packet for its next hop.
    pub(super) fn take_hop(
        &mut self,
        hop: &NextHop,
        headers: &Headers,
        packet: &mut Packet,
    ) -> Result<(), Loss> {
        if let Some(loss) = hop.obstacle(headers, packet) {
            let (message, mtu) = match loss {
                Loss::HopLimit => ([TIME_EXCEEDED, 0], 0),
                _ => ([UNREACHABLE, FRAGMENTATION_NEEDED], hop.mtu),
            };
            self.report(message, mtu, headers, packet);
            return Err(loss);
        }
        hop.rewrite(headers, packet);
        let Some(network) = hop.network.map(usize::from) else {
            return Ok(());
        };
        self.mirror(network, packet);
        let is_within = self.fabric.switches[network]
            .limit
            .maybe_admit(self.now, packet.frame.len());
        is_within.then_some(()).ok_or(Loss::Limit)
    }

    /// A copy waits for the neighbour, since a card cannot spare its buffer for seconds.
    pub(super) fn resolve(&mut self, hop: Option<NextHop>, packet: Packet) {
        if let Some(NextHop {
            leaves: (interface, ends),
            ..
        }) = hop
            && let Some(leg) = self.leg_to(*ends.to.ip(), Some(interface))
            && let Some(copy) = self.copy(&packet)
        {
            // The stack counts what it refuses.
            let _ = self
                .inlet
                .out
                .address(&leg, copy.into_carrier(), packet.frame.pending);
        }
        self.recycle(packet);
    }

    /// Tells the sender why its packet goes no further.
    fn report(&mut self, [kind, code]: [u8; 2], mtu: u16, headers: &Headers, packet: &Packet) {
        let is_answerable =
            !(headers.key.is_fragment || headers.key.protocol == ICMP && headers.is_notable);
        if is_answerable
            && let Some(leg) = self.leg_to(*headers.key.ends().from.ip(), None)
            && self.inlet.out.stack.icmp_errors.take(self.now, 1).is_ok()
        {
            let quoted =
                &packet.frame.bytes()[headers.ip..headers.end.min(headers.ip + QUOTED_BYTES_MAX)];
            let [high, low] = mtu.to_be_bytes();
            let content = Content {
                protocol: ICMP,
                hop_limit: HOP_LIMIT,
                congestion: 0,
                bytes: 8 + quoted.len(),
            };
            self.inlet
                .out
                .send_if_possible(&leg, content, &mut |bytes| {
                    bytes[..8].copy_from_slice(&[kind, code, 0, 0, 0, 0, high, low]);
                    bytes[8..].copy_from_slice(quoted);
                });
        }
    }
}
