//! Interfaces with their addresses, counters and tenants.

use super::counters::InterfaceCounters;
use super::routers::Router;
use super::slaac::Slaac;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use rayos_base::fixed::{Full, Text, Vec};
use rayos_base::limits::{INTERFACES_MAX, IPV4_ADDRESSES_MAX, NETWORK_PORTS_MAX};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_socket::address::{
    ALL_NODES, ALL_SYSTEMS, MDNS_GROUP, Prefix, is_link_local, multicast_mac, solicited_node,
};
use smoltcp::wire::EthernetAddress;

/// The interface that leads back to this machine; always the first of the table.
pub const LOOPBACK: usize = 0;

/// What every link carries for IPv6 (RFC 8200 5).
const IPV6_MTU_MIN: usize = 1280;

/// What an interface sends through.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Medium {
    /// The machine itself.
    Loopback,
    /// A port by its number; several interfaces may share it. The gateways of virtual networks
    /// follow the cards.
    Port(usize),
}

#[derive(Debug)]
pub struct Interface {
    pub name: Text<16>,
    pub medium: Medium,
    pub tenant: Tenant,
    pub mac: EthernetAddress,
    /// Bytes of the largest IP packet that the port takes.
    pub port_mtu: usize,
    /// The same as the DHCP server has it.
    pub leased_mtu: Option<u16>,
    pub is_up: bool,
    /// Its place is free for another one.
    pub is_removed: bool,
    /// IPv4 addresses with the lengths of their networks.
    pub ipv4: Vec<Prefix, IPV4_ADDRESSES_MAX>,
    /// Those of containers that are here now.
    pub floating: alloc::vec::Vec<IpAddr>,
    /// IPv6 addresses, and what routers announce.
    pub slaac: Slaac,
    pub counters: InterfaceCounters,
    /// Does the hardware address follow the port's?
    pub is_primary: bool,
    /// When the link last changed; `None` when it never did.
    pub changed_at: Option<Instant>,
}

impl Interface {
    /// Is a packet to this address meant for the interface itself?
    pub fn has_address(&self, address: IpAddr) -> bool {
        match (self.medium, address) {
            (Medium::Loopback, address) => address.is_loopback(),
            (_, IpAddr::V4(_)) => {
                self.ipv4.iter().any(|own| own.address == address)
                    || self.floating.contains(&address)
            }
            (_, IpAddr::V6(address)) => self.slaac.has_usable(address),
        }
    }

    /// Is it one of the groups of hosts that the interface listens to?
    pub fn is_member(&self, group: IpAddr) -> bool {
        match group {
            IpAddr::V4(group) => {
                group == ALL_SYSTEMS || group == MDNS_GROUP || self.is_broadcast(group)
            }
            IpAddr::V6(group) => {
                let mut addresses = self.slaac.addresses();
                group == ALL_NODES || addresses.any(|own| solicited_node(own.address) == group)
            }
        }
    }

    /// Does the address mean every host on the link?
    pub fn is_broadcast(&self, address: Ipv4Addr) -> bool {
        let mut own = self.ipv4.iter();
        address.is_broadcast() || own.any(|prefix| prefix.broadcast() == Some(address))
    }

    /// Is a frame to this hardware address for the interface?
    pub fn accepts(&self, mac: EthernetAddress) -> bool {
        if mac == self.mac || mac.is_broadcast() {
            return true;
        }
        if !mac.is_multicast() {
            return false;
        }
        let is_group = |group: IpAddr| multicast_mac(group) == mac;
        is_group(IpAddr::V4(ALL_SYSTEMS))
            || is_group(IpAddr::V4(MDNS_GROUP))
            || is_group(IpAddr::V6(ALL_NODES))
            || self
                .slaac
                .addresses()
                .any(|own| is_group(IpAddr::V6(solicited_node(own.address))))
    }

    /// Bytes of the largest IP packet: what the port takes, or less where the DHCP server
    /// or a router says so.
    pub fn mtu(&self) -> usize {
        let advertised = [
            self.leased_mtu.map(usize::from),
            self.slaac.routers().mtu().map(|mtu| mtu as usize),
        ];
        advertised
            .into_iter()
            .flatten()
            .fold(self.port_mtu, usize::min)
    }

    /// Bytes of the largest packet to that address.
    pub fn mtu_to(&self, destination: IpAddr) -> usize {
        match destination {
            IpAddr::V4(_) => self.mtu(),
            // A lease may go down to 576, and IPv6 may not.
            IpAddr::V6(_) => self.mtu().max(self.port_mtu.min(IPV6_MTU_MIN)),
        }
    }

    /// The address that packets to a host on the link come from.
    pub fn source_for(&self, destination: IpAddr) -> Option<IpAddr> {
        self.source_via(destination, None)
    }

    /// The address that packets to `destination` come from, by way of a gateway or not
    /// (RFC 6724, as far as it matters here).
    pub fn source_via(&self, destination: IpAddr, gateway: Option<IpAddr>) -> Option<IpAddr> {
        match (self.medium, destination) {
            (Medium::Loopback, address) => Some(address),
            (_, IpAddr::V4(_)) => {
                let on_link = self.ipv4.iter().find(|own| own.contains(destination));
                let chosen = on_link.or_else(|| self.ipv4.first());
                chosen.map(|own| own.address)
            }
            (_, IpAddr::V6(destination)) => {
                let router = match gateway {
                    Some(IpAddr::V6(gateway)) => self.slaac.routers().get(gateway),
                    _ => None,
                };
                self.ipv6_source(destination, router).map(IpAddr::V6)
            }
        }
    }

    fn ipv6_source(&self, destination: Ipv6Addr, router: Option<&Router>) -> Option<Ipv6Addr> {
        let wants_link_local = is_link_local(destination) || destination.is_multicast();
        let usable = || self.slaac.addresses().filter(|own| own.is_usable());
        let score = |own: Ipv6Addr| {
            let common = (own.to_bits() ^ destination.to_bits()).leading_zeros();
            // Another router need not know the way back to it (rule 5.5).
            let is_of_router = router.is_some_and(|router| router.advertises(own));
            (is_link_local(own) == wants_link_local, is_of_router, common)
        };
        let preferred = usable().filter(|own| own.is_preferred());
        let best = preferred.max_by_key(|own| score(own.address));
        let best = best.or_else(|| usable().max_by_key(|own| score(own.address)));
        best.map(|own| own.address)
    }

    /// The card that it sends through.
    pub const fn port(&self) -> Option<usize> {
        match self.medium {
            Medium::Loopback | Medium::Port(NETWORK_PORTS_MAX..) => None,
            Medium::Port(port) => Some(port),
        }
    }
}

/// All interfaces, by their place.
#[derive(Debug)]
pub struct Interfaces {
    entries: alloc::vec::Vec<Interface>,
    refused: u64,
}

impl Interfaces {
    pub fn new(loopback_mtu: usize) -> Self {
        let mut entries = alloc::vec::Vec::with_capacity(INTERFACES_MAX);
        let loopback = Interface {
            name: Text::truncated("lo"),
            medium: Medium::Loopback,
            tenant: Tenant::KERNEL,
            mac: EthernetAddress([0; 6]),
            port_mtu: loopback_mtu,
            leased_mtu: None,
            is_up: true,
            is_removed: false,
            ipv4: Vec::new(),
            floating: alloc::vec::Vec::new(),
            slaac: Slaac::default(),
            counters: InterfaceCounters::default(),
            is_primary: false,
            changed_at: None,
        };
        entries.push(loopback);
        Self {
            entries,
            refused: 0,
        }
    }

    pub fn add(&mut self, interface: Interface) -> Result<usize, Full> {
        if let Some(vacant) = self.entries.iter().position(|it| it.is_removed) {
            self.entries[vacant] = interface;
            return Ok(vacant);
        }
        let index = self.entries.len();
        if index == INTERFACES_MAX {
            self.refused += 1;
            return Err(Full);
        }
        self.entries.push(interface);
        Ok(index)
    }

    /// The others keep their places.
    pub fn remove(&mut self, index: usize) {
        if let Some(iface) = self.entries.get_mut(index) {
            (iface.is_removed, iface.is_up) = (true, false);
            iface.ipv4.clear();
        }
    }

    pub fn get(&self, index: usize) -> Option<&Interface> {
        self.entries.get(index)
    }

    pub fn get_mut(&mut self, index: usize) -> Option<&mut Interface> {
        self.entries.get_mut(index)
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &Interface)> {
        self.entries
            .iter()
            .enumerate()
            .filter(|(_, it)| !it.is_removed)
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The interface on which the tenant owns the address; one that is down keeps its own.
    pub fn owner(&self, tenant: Tenant, address: IpAddr) -> Option<usize> {
        if address.is_loopback() {
            return Some(LOOPBACK);
        }
        let owns =
            |interface: &Interface| interface.tenant == tenant && interface.has_address(address);
        self.entries.iter().position(owns)
    }

    pub const fn refused(&self) -> u64 {
        self.refused
    }
}
