//! ARP: resolves IPv4 addresses to MAC addresses (RFC 826, RFC 5227).
//!
//! A static address is defended (RFC 5227, 2.4) with an ARP announcement, at most every ten seconds so that two
//! conflicting hosts do not flood the link. DHCP clients defend their own addresses.

use super::neighbours::NeighbourClaim;
use super::rx::{Ingress, Rx};
use super::stack::ETHERNET_HEADER_BYTES;
use super::tx::{Tx, write_ethernet};
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::network_port::Offload;
use rayos_base::time::{Duration, Instant};
use rayos_socket::address::is_valid_source;
use smoltcp::wire::{ArpOperation, ArpPacket, ArpRepr, EthernetAddress, EthernetProtocol};

const UNKNOWN_MAC: EthernetAddress = EthernetAddress([0; 6]);
const ARP_BYTES: usize = 28;

const DEFEND_INTERVAL: Duration = Duration::from_secs(10);

impl Tx<'_> {
    /// Sends an ARP request, by broadcast unless `unicast` is given.
    pub(super) fn send_arp_request(
        &mut self,
        interface: usize,
        address: Ipv4Addr,
        unicast: Option<EthernetAddress>,
    ) {
        let iface = &self.stack.interfaces[interface];
        let Some(IpAddr::V4(source)) = iface.source_address_for(IpAddr::V4(address)) else {
            return;
        };
        let to = unicast.unwrap_or(EthernetAddress::BROADCAST);
        self.send_arp(interface, to, ArpOperation::Request, source, address);
    }

    /// Sends an ARP probe with sender address 0.0.0.0 (RFC 5227 2.1).
    pub(super) fn send_arp_probe(&mut self, interface: usize, address: Ipv4Addr) {
        let to = EthernetAddress::BROADCAST;
        let source = Ipv4Addr::UNSPECIFIED;
        self.send_arp(interface, to, ArpOperation::Request, source, address);
    }

    /// Broadcasts a gratuitous ARP for the address (RFC 5227 2.3).
    pub(super) fn send_arp_announcement(&mut self, interface: usize, address: Ipv4Addr) {
        let to = EthernetAddress::BROADCAST;
        self.send_arp(interface, to, ArpOperation::Request, address, address);
    }

    fn send_arp(
        &mut self,
        interface: usize,
        to: EthernetAddress,
        operation: ArpOperation,
        source: Ipv4Addr,
        target: Ipv4Addr,
    ) {
        let iface = &self.stack.interfaces[interface];
        let own = iface.mac;
        let tenant = iface.tenant;
        let frame_bytes = ETHERNET_HEADER_BYTES + ARP_BYTES;
        let Ok(mut buffer) = self.allocate(interface, frame_bytes) else {
            return;
        };

        let repr = ArpRepr::EthernetIpv4 {
            operation,
            source_hardware_addr: own,
            source_protocol_addr: source,
            target_hardware_addr: match operation {
                ArpOperation::Reply => to,
                _ => UNKNOWN_MAC,
            },
            target_protocol_addr: target,
        };
        let frame = buffer.bytes_mut();
        write_ethernet(frame, own, to, EthernetProtocol::Arp);
        let body = &mut frame[ETHERNET_HEADER_BYTES..];
        repr.emit(&mut ArpPacket::new_unchecked(body));

        self.stack.protocols.arp.sent += 1;
        // Ignore a failure: `submit` counts the drop, and ARP requests are retried.
        let _ = self.submit(interface, tenant, buffer, Offload::None);
    }
}

impl Rx<'_> {
    pub(super) fn on_arp(&mut self, ingress: &Ingress, bytes: &[u8]) {
        let protocols = &mut self.tx.stack.protocols.arp;
        protocols.received += 1;
        let packet = ArpPacket::new_checked(bytes).ok();
        let repr = packet.and_then(|packet| ArpRepr::parse(&packet).ok());
        let Some(ArpRepr::EthernetIpv4 {
            operation,
            source_hardware_addr: mac,
            source_protocol_addr: source,
            target_protocol_addr: target,
            ..
        }) = repr
        else {
            protocols.errors += 1;
            return;
        };

        let has_client = self.step_dhcp(
            ingress.interface,
            rayos_dhcp::DhcpInput::ArpSeen {
                sender_mac: mac.0,
                sender_ip: source,
                target_ip: target,
            },
        );

        let iface = &self.tx.stack.interfaces[ingress.interface];
        let is_conflict = !has_client
            && iface.has_address(IpAddr::V4(source))
            && mac != iface.mac
            && mac.is_unicast();
        let is_for_us = iface.has_address(IpAddr::V4(target));
        let is_from_us = iface.has_address(IpAddr::V4(source)) || mac == iface.mac;
        let mut networks = iface.ipv4.iter();
        let is_on_link = networks.any(|network| network.contains(IpAddr::V4(source)))
            || self.tx.stack.link_peers.interface_of(source.into()) == Some(ingress.interface);
        // Accept any reply that we are waiting for, even from outside our subnets. When a DHCP client releases its
        // lease, the subnet is gone before the server's ARP reply arrives.
        let neighbours = &mut self.tx.stack.neighbours;

        let is_accepted =
            is_on_link || neighbours.is_resolving(ingress.interface, IpAddr::V4(source));
        if !is_from_us && is_accepted && is_valid_source(IpAddr::V4(source)) {
            self.on_claim(NeighbourClaim {
                interface: ingress.interface,
                address: IpAddr::V4(source),
                mac,
                is_solicited: operation == ArpOperation::Reply,
                may_add: operation == ArpOperation::Request && is_for_us,
            });
        }

        let conflict = AddressConflict {
            address: source,
            mac,
        };
        let tx = &mut self.tx;
        if is_conflict {
            let must_defend = tx.stack.conflicts.on_conflict(tx.now, conflict);
            if must_defend {
                tx.send_arp_announcement(ingress.interface, source);
            }
        }

        if operation == ArpOperation::Request && is_for_us && mac.is_unicast() {
            tx.send_arp(ingress.interface, mac, ArpOperation::Reply, target, source);
        }
    }

    /// Updates the neighbour table and sends the packets that waited for this address.
    pub(super) fn on_claim(&mut self, claim: NeighbourClaim) {
        let tx = &mut self.tx;
        if let Some(waiting) = tx.stack.neighbours.on_claim(tx.now, claim) {
            tx.send_pending(claim.interface, claim.mac, waiting);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{mac} claims this machine's address {address}; one of the two needs another")]
pub struct AddressConflict {
    pub address: Ipv4Addr,
    /// The conflicting host.
    pub mac: EthernetAddress,
}

#[derive(Default)]
pub struct AddressDefence {
    defended_at: Option<Instant>,
    unlogged: Option<AddressConflict>,
}

impl AddressDefence {
    /// Records that another host claims our address. Returns whether to defend it with an announcement now.
    pub fn on_conflict(&mut self, now: Instant, conflict: AddressConflict) -> bool {
        let is_due = self
            .defended_at
            .is_none_or(|before| now.since(before) >= DEFEND_INTERVAL);
        if is_due {
            self.defended_at = Some(now);
            self.unlogged = Some(conflict);
        }
        is_due
    }

    /// Takes the conflict that has not been logged yet.
    #[inline]
    pub const fn take_unlogged_conflict(&mut self) -> Option<AddressConflict> {
        self.unlogged.take()
    }
}
