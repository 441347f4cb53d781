//! Interfaces with their addresses, counters and tenants.

use super::counters::InterfaceCounters;
use super::routers::Router;
use super::slaac::Slaac;
use crate::net::limits::{INTERFACES_MAX, IPV4_ADDRESSES_MAX};
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use rayos_base::fixed::{Full, Text, Vec};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_drivers::limits::NETWORK_PORTS_MAX;
use rayos_socket::address::{
    ALL_NODES, ALL_SYSTEMS, MDNS_GROUP, Prefix, is_link_local, multicast_mac, solicited_node,
};
use smoltcp::wire::EthernetAddress;

/// The index of the loopback interface, which is always first.
pub const LOOPBACK: usize = 0;

/// The IPv6 minimum link MTU (RFC 8200 5).
const IPV6_MTU_MIN: usize = 1280;

/// The link that an interface sends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Medium {
    /// The machine itself.
    Loopback,
    /// A port index; several interfaces may share one. The gateways of virtual networks are numbered after the NICs.
    Port(usize),
}

#[derive(Debug)]
pub struct Interface {
    pub name: Text<16>,
    pub medium: Medium,
    pub tenant: Tenant,
    pub mac: EthernetAddress,
    pub port_mtu: usize,
    /// The MTU from the DHCP lease.
    pub leased_mtu: Option<u16>,
    pub is_up: bool,
    /// The slot is free for reuse.
    pub is_removed: bool,
    /// IPv4 addresses with their prefix lengths.
    pub ipv4: Vec<Prefix, IPV4_ADDRESSES_MAX>,
    /// Addresses of the containers currently on this node.
    pub floating: alloc::vec::Vec<IpAddr>,
    /// IPv6 addresses and router advertisement state.
    pub slaac: Slaac,
    pub counters: InterfaceCounters,
    /// Whether the interface uses the port's own MAC address.
    pub is_primary: bool,
    /// When the link last changed; `None` when it never did.
    pub changed_at: Option<Instant>,
}

impl Interface {
    pub(super) fn new(name: &str, medium: Medium, tenant: Tenant, mac: EthernetAddress) -> Self {
        Self {
            name: Text::truncated(name),
            medium,
            tenant,
            mac,
            port_mtu: 0,
            leased_mtu: None,
            is_up: false,
            is_removed: false,
            ipv4: Vec::new(),
            floating: alloc::vec::Vec::new(),
            slaac: Slaac::default(),
            counters: InterfaceCounters::default(),
            is_primary: false,
            changed_at: None,
        }
    }

    /// Whether the address is assigned to this interface.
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

    /// Whether the interface listens to this multicast or broadcast address.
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

    /// Whether this is the limited broadcast address or that of a local subnet.
    pub fn is_broadcast(&self, address: Ipv4Addr) -> bool {
        let mut own = self.ipv4.iter();
        address.is_broadcast() || own.any(|prefix| prefix.broadcast() == Some(address))
    }

    /// Whether the interface accepts frames sent to this MAC address.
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

    /// The port's MTU, or a lower one set by the DHCP server or a router.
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

    /// The MTU for the destination's address family.
    pub fn mtu_to(&self, destination: IpAddr) -> usize {
        match destination {
            IpAddr::V4(_) => self.mtu(),
            // A lease may lower the MTU to 576, which is below the IPv6 minimum.
            IpAddr::V6(_) => self.mtu().max(self.port_mtu.min(IPV6_MTU_MIN)),
        }
    }

    /// Selects the source address for an on-link destination.
    pub fn source_for(&self, destination: IpAddr) -> Option<IpAddr> {
        self.source_via(destination, None)
    }

    /// Selects the source address for `destination`, optionally via a gateway (a subset of RFC 6724).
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
            // Prefer a prefix that the next hop advertises; it may have no route back to others (rule 5.5).
            let is_of_router = router.is_some_and(|router| router.advertises(own));
            (is_link_local(own) == wants_link_local, is_of_router, common)
        };
        let preferred = usable().filter(|own| own.is_preferred());
        let best = preferred.max_by_key(|own| score(own.address));
        let best = best.or_else(|| usable().max_by_key(|own| score(own.address)));
        best.map(|own| own.address)
    }

    /// The NIC's index; `None` for loopback and virtual networks.
    pub const fn port(&self) -> Option<usize> {
        match self.medium {
            Medium::Loopback | Medium::Port(NETWORK_PORTS_MAX..) => None,
            Medium::Port(port) => Some(port),
        }
    }
}

/// All interfaces, by index.
#[derive(Debug)]
pub struct Interfaces {
    entries: alloc::vec::Vec<Interface>,
    refused: u64,
}

impl Interfaces {
    pub fn new(loopback_mtu: usize) -> Self {
        let mut entries = alloc::vec::Vec::with_capacity(INTERFACES_MAX);
        let mac = EthernetAddress([0; 6]);
        let loopback = Interface {
            port_mtu: loopback_mtu,
            is_up: true,
            ..Interface::new("lo", Medium::Loopback, Tenant::KERNEL, mac)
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

    /// Other interfaces keep their indices.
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

    /// The interface with that name.
    pub fn find(&self, name: &str) -> Option<usize> {
        Some(self.iter().find(|(_, it)| it.name == *name)?.0)
    }

    /// Like `get_mut`, but only for an interface on `port`.
    pub fn on_port(&mut self, index: usize, port: usize) -> Option<&mut Interface> {
        self.get_mut(index)
            .filter(|it| !it.is_removed && it.medium == Medium::Port(port))
    }

    /// The tenant's interface that has the address, even if it is down.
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
