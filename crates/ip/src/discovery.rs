//! Neighbour discovery: hosts and routers on a link (RFC 4861).

use super::neighbours::NeighbourClaim;
use super::routers::{RouterAdvertisement, link_layer_address, visit_options};
use super::rx::{Ingress, Rx};
use super::tx::{Hop, IpParameters, Tx, TxPath};
use core::net::{IpAddr, Ipv6Addr};
use rayos_socket::address::{
    ALL_NODES, ALL_ROUTERS, is_link_local, multicast_mac, solicited_node_group,
};
use rayos_socket::ip::IpHeader;
use rayos_socket::packet::protocol;
use rayos_tcp::segment::SendError;
use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{
    EthernetAddress, Icmpv6Message, Icmpv6Packet, Icmpv6Repr, NdiscNeighborFlags, NdiscOptionType,
    NdiscRepr, RawHardwareAddress,
};

/// The required hop limit. Routers decrement it, so 255 proves that the sender is on the link (RFC 4861 7.1).
const HOP_LIMIT: u8 = 255;

impl Tx<'_> {
    /// Sends an ARP request or a neighbour solicitation, depending on the address family.
    pub(super) fn solicit_neighbour(
        &mut self,
        interface: usize,
        address: IpAddr,
        unicast: Option<EthernetAddress>,
    ) {
        match address {
            IpAddr::V4(address) => self.send_arp_request(interface, address, unicast),
            IpAddr::V6(address) => {
                let iface = &self.stack.interfaces[interface];
                if let Some(IpAddr::V6(source)) = iface.source_address_for(IpAddr::V6(address)) {
                    // A lost solicitation is retransmitted.
                    let _ = self.solicit(interface, source, address, unicast);
                }
            }
        }
    }

    /// Sends a probe for duplicate address detection (RFC 4862 5.4.2).
    pub(super) fn send_dad_probe(
        &mut self,
        interface: usize,
        address: Ipv6Addr,
    ) -> Result<(), SendError> {
        self.solicit(interface, Ipv6Addr::UNSPECIFIED, address, None)
    }

    fn solicit(
        &mut self,
        interface: usize,
        source: Ipv6Addr,
        target: Ipv6Addr,
        unicast: Option<EthernetAddress>,
    ) -> Result<(), SendError> {
        let own = self.own_mac(interface);
        let repr = NdiscRepr::NeighborSolicit {
            target_addr: target,
            lladdr: if source.is_unspecified() { None } else { own },
        };
        let destination = match unicast {
            Some(_) => target,
            None => solicited_node_group(target),
        };
        self.send_discovery(interface, source, destination, unicast, repr)
    }

    pub(super) fn solicit_routers(&mut self, interface: usize) -> Result<(), SendError> {
        let iface = &self.stack.interfaces[interface];
        let source = match iface.source_address_for(IpAddr::V6(ALL_ROUTERS)) {
            Some(IpAddr::V6(source)) => source,
            _ => Ipv6Addr::UNSPECIFIED,
        };
        let own = self.own_mac(interface);
        let lladdr = if source.is_unspecified() { None } else { own };
        let repr = NdiscRepr::RouterSolicit { lladdr };
        self.send_discovery(interface, source, ALL_ROUTERS, None, repr)
    }

    /// Sends a neighbour advertisement to the soliciting host, or to all nodes.
    pub(super) fn advertise(
        &mut self,
        interface: usize,
        address: Ipv6Addr,
        to: Option<(Ipv6Addr, EthernetAddress)>,
    ) {
        let mut flags = NdiscNeighborFlags::OVERRIDE;
        flags.set(NdiscNeighborFlags::SOLICITED, to.is_some());
        let repr = NdiscRepr::NeighborAdvert {
            flags,
            target_addr: address,
            lladdr: self.own_mac(interface),
        };
        let (destination, unicast) = match to {
            Some((address, mac)) => (address, Some(mac)),
            None => (ALL_NODES, None),
        };
        // If the advertisement is lost, the host asks again.
        let _ = self.send_discovery(interface, address, destination, unicast, repr);
    }

    fn own_mac(&self, interface: usize) -> Option<RawHardwareAddress> {
        let iface = self.stack.interfaces.get(interface)?;
        Some(RawHardwareAddress::from_bytes(iface.mac.as_bytes()))
    }

    fn send_discovery(
        &mut self,
        interface: usize,
        source: Ipv6Addr,
        destination: Ipv6Addr,
        unicast: Option<EthernetAddress>,
        repr: NdiscRepr<'_>,
    ) -> Result<(), SendError> {
        let iface = &self.stack.interfaces[interface];
        let group = multicast_mac(IpAddr::V6(destination));
        let path = TxPath {
            interface,
            tenant: iface.tenant,
            source: IpAddr::V6(source),
            destination: IpAddr::V6(destination),
            hop: Hop::Direct(unicast.unwrap_or(group)),
            mtu: iface.mtu_to(IpAddr::V6(destination)),
        };
        let repr = Icmpv6Repr::Ndisc(repr);
        let content = IpParameters {
            hop_limit: HOP_LIMIT,
            ..IpParameters::new(protocol::ICMPV6, repr.buffer_len())
        };
        self.send_packet(&path, content, &mut |bytes| {
            let mut packet = Icmpv6Packet::new_unchecked(bytes);
            let none = ChecksumCapabilities::ignored();
            repr.emit(&source, &destination, &mut packet, &none);
        })
    }
}

impl Rx<'_> {
    /// Handles a neighbour discovery message whose checksum has been verified.
    pub(super) fn on_discovery(
        &mut self,
        ingress: &Ingress,
        header: &IpHeader,
        packet: &Icmpv6Packet<&[u8]>,
    ) {
        let (IpAddr::V6(source), IpAddr::V6(destination)) = (header.source, header.destination)
        else {
            return;
        };
        if header.hop_limit != HOP_LIMIT || packet.msg_code() != 0 {
            self.tx.stack.protocols.icmpv6.errors += 1;
            return;
        }
        let is_valid = match packet.msg_type() {
            Icmpv6Message::NeighborSolicit => self.on_solicitation(ingress, source, packet),
            Icmpv6Message::NeighborAdvert => {
                self.on_neighbour_advertisement(ingress, destination, packet)
            }
            Icmpv6Message::RouterAdvert => self.on_router_advertisement(ingress, source, packet),
            _ => true,
        };
        if !is_valid {
            self.tx.stack.protocols.icmpv6.errors += 1;
        }
    }

    /// Handles a neighbour solicitation. Like the other handlers, it returns whether the message was valid.
    fn on_solicitation(
        &mut self,
        ingress: &Ingress,
        source: Ipv6Addr,
        packet: &Icmpv6Packet<&[u8]>,
    ) -> bool {
        let target = packet.target_addr();
        let wanted = NdiscOptionType::SourceLinkLayerAddr;
        let Some(source_mac) = link_layer(packet, wanted) else {
            return false;
        };

        let iface = &mut self.tx.stack.interfaces[ingress.interface];
        if iface.slaac.is_tentative(target) {
            if source.is_unspecified() {
                // Two hosts probe for the same address: neither may use it (RFC 4862 5.4.3).
                iface.slaac.on_duplicate_address(target);
            }
            return true;
        }
        if !iface.has_address(IpAddr::V6(target)) {
            return true;
        }

        // A solicitation without a source address is another host's duplicate address detection.
        if source.is_unspecified() {
            self.tx.advertise(ingress.interface, target, None);
            return source_mac.is_none();
        }

        if let Some(mac) = source_mac {
            self.on_claim(NeighbourClaim {
                interface: ingress.interface,
                address: IpAddr::V6(source),
                mac,
                is_solicited: false,
                may_add: true,
            });
        }

        let to = (source, source_mac.unwrap_or(ingress.from));
        self.tx.advertise(ingress.interface, target, Some(to));
        true
    }

    fn on_neighbour_advertisement(
        &mut self,
        ingress: &Ingress,
        destination: Ipv6Addr,
        packet: &Icmpv6Packet<&[u8]>,
    ) -> bool {
        let target = packet.target_addr();
        let flags = packet.neighbor_flags();
        let is_solicited = flags.contains(NdiscNeighborFlags::SOLICITED);
        if target.is_multicast() || (is_solicited && destination.is_multicast()) {
            return false;
        }
        let Some(target_mac) = link_layer(packet, NdiscOptionType::TargetLinkLayerAddr) else {
            return false;
        };

        let iface = &mut self.tx.stack.interfaces[ingress.interface];
        if is_solicited {
            iface.slaac.on_neighbour_advertisement(target);
        }
        if iface.slaac.is_tentative(target) {
            iface.slaac.on_duplicate_address(target);
        } else if !iface.slaac.has_usable_address(target) {
            self.on_claim(NeighbourClaim {
                interface: ingress.interface,
                address: IpAddr::V6(target),
                mac: target_mac.unwrap_or(ingress.from),
                is_solicited,
                may_add: false,
            });
        }
        true
    }

    fn on_router_advertisement(
        &mut self,
        ingress: &Ingress,
        source: Ipv6Addr,
        packet: &Icmpv6Packet<&[u8]>,
    ) -> bool {
        if !is_link_local(source) {
            return false;
        }
        let Some(advertisement) = RouterAdvertisement::parse(packet) else {
            return false;
        };
        let now = self.tx.now;
        let iface = &mut self.tx.stack.interfaces[ingress.interface];
        iface.slaac.on_advertisement(now, source, &advertisement);
        if let Some(mac) = advertisement.mac {
            self.on_claim(NeighbourClaim {
                interface: ingress.interface,
                address: IpAddr::V6(source),
                mac,
                is_solicited: false,
                may_add: true,
            });
        }
        true
    }
}

/// Finds the link-layer address option of a message. Returns `Some(None)` if the option is absent, and `None` if the
/// options are malformed.
fn link_layer(
    packet: &Icmpv6Packet<&[u8]>,
    wanted: NdiscOptionType,
) -> Option<Option<EthernetAddress>> {
    let mut found = None;
    visit_options(packet.payload(), |option| {
        if option.option_type() == wanted {
            found = link_layer_address(option);
        }
    })?;
    Some(found)
}
