//! Interfaces, and the hot-plug and link state of their NICs.

use super::counters::{DropReason, InterfaceCounters};
use super::limits::{INTERFACES_MAX, IPV4_ADDRESSES_MAX};
use super::nics::NIC_COUNT;
use super::routers::Router;
use super::rx::Rx;
use super::slaac::Slaac;
use super::stack::Stack;
use super::uplink::UplinkChoice;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use core::ops::{Deref, DerefMut};
use rayos_base::fixed::{Full, Text, Vec};
use rayos_base::network_port::NicInfo;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::DhcpIdentity;
use rayos_socket::address::{
    ALL_NODES, ALL_SYSTEMS, MDNS_GROUP, Prefix, is_link_local, multicast_mac, solicited_node_group,
};
use rayos_socket::packet::Direction;
use smoltcp::wire::EthernetAddress;

/// The index of the loopback interface, which is always first.
pub const LOOPBACK: usize = 0;

/// The IPv6 minimum link MTU (RFC 8200 5).
const IPV6_MTU_MIN: usize = 1280;

/// The NIC of the cluster network.
pub(super) const CLUSTER_NIC: usize = 1;
/// Maximum random delay before duplicate address detection, so that hosts that boot together do not probe at once (RFC
/// 4862 5.4.2). The RFC's full second is too long a wait.
const DAD_JITTER_MICROS: u64 = 100_000;

/// The link that an interface sends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Medium {
    /// The machine itself.
    Loopback,
    /// The port with this index. Several interfaces may share a port. The NICs are numbered first, followed by the
    /// gateways of virtual networks.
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
    /// Whether the interface has been removed, so that its slot can be reused.
    pub is_removed: bool,
    /// IPv4 addresses with their prefix lengths.
    pub ipv4: Vec<Prefix, IPV4_ADDRESSES_MAX>,
    /// Addresses of the containers currently on this node, and those of the cluster while it holds them.
    pub floating: alloc::vec::Vec<IpAddr>,
    /// IPv6 addresses and router advertisement state.
    pub slaac: Slaac,
    pub counters: InterfaceCounters,
    /// Whether the interface uses the port's own MAC address.
    pub is_primary: bool,
    /// When the link last changed; `None` if the port is not expected to have a cable.
    pub changed_at: Option<Instant>,
}

impl Interface {
    pub fn new(name: &str, medium: Medium, tenant: Tenant, mac: EthernetAddress) -> Self {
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
            (_, IpAddr::V6(ipv6)) => {
                self.slaac.has_usable_address(ipv6) || self.floating.contains(&address)
            }
        }
    }

    /// Whether the interface listens to this multicast or broadcast address.
    pub fn is_in_group(&self, group: IpAddr) -> bool {
        match group {
            IpAddr::V4(group) => {
                group == ALL_SYSTEMS || group == MDNS_GROUP || self.is_broadcast(group)
            }
            IpAddr::V6(group) => {
                group == ALL_NODES || self.solicited_node_groups().any(|own| own == group)
            }
        }
    }

    fn solicited_node_groups(&self) -> impl Iterator<Item = Ipv6Addr> {
        let floating = self.floating.iter().filter_map(|it| match it {
            IpAddr::V4(_) => None,
            IpAddr::V6(address) => Some(*address),
        });
        let own = self.slaac.addresses().map(|it| it.address);
        own.chain(floating).map(solicited_node_group)
    }

    /// Whether this is the limited broadcast address or that of a local subnet.
    pub fn is_broadcast(&self, address: Ipv4Addr) -> bool {
        let mut own = self.ipv4.iter();
        address.is_broadcast() || own.any(|prefix| prefix.broadcast() == Some(address))
    }

    /// Whether the interface accepts frames sent to this MAC address.
    pub fn accepts_mac(&self, mac: EthernetAddress) -> bool {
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
                .solicited_node_groups()
                .any(|own| is_group(IpAddr::V6(own)))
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
    pub fn source_address_for(&self, destination: IpAddr) -> Option<IpAddr> {
        self.source_address_via(destination, None)
    }

    /// Selects the source address for `destination`, optionally via a gateway (a subset of RFC 6724).
    pub fn source_address_via(
        &self,
        destination: IpAddr,
        gateway: Option<IpAddr>,
    ) -> Option<IpAddr> {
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
            // Prefer an address whose prefix the router advertises, because the router may have no route back to other
            // prefixes (rule 5.5).
            let is_of_router = router.is_some_and(|router| router.advertises_prefix_of(own));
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
            Medium::Loopback | Medium::Port(NIC_COUNT..) => None,
            Medium::Port(port) => Some(port),
        }
    }
}

/// All interfaces, by index. An index stays valid, because a removed interface keeps its slot.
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

    /// Removes an interface. The other interfaces keep their indices.
    pub fn remove(&mut self, index: usize) {
        if let Some(iface) = self.entries.get_mut(index) {
            iface.is_removed = true;
            iface.is_up = false;
            iface.ipv4.clear();
            iface.floating.clear();
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (usize, &Interface)> {
        self.entries
            .iter()
            .enumerate()
            .filter(|(_, it)| !it.is_removed)
    }

    /// Returns the index of the interface with the given name.
    pub fn find(&self, name: &str) -> Option<usize> {
        let (index, _) = self.iter().find(|(_, it)| it.name == *name)?;
        Some(index)
    }

    /// Like `get_mut`, but only for an interface on `port`.
    pub fn get_mut_on_port(&mut self, index: usize, port: usize) -> Option<&mut Interface> {
        self.get_mut(index)
            .filter(|it| !it.is_removed && it.medium == Medium::Port(port))
    }

    /// Returns the index of the tenant's interface that has `address`. Interfaces that are down are included.
    pub fn find_by_address(&self, tenant: Tenant, address: IpAddr) -> Option<usize> {
        if address.is_loopback() {
            return Some(LOOPBACK);
        }
        let owns =
            |interface: &Interface| interface.tenant == tenant && interface.has_address(address);
        self.entries.iter().position(owns)
    }

    pub const fn refused_count(&self) -> u64 {
        self.refused
    }
}

impl Deref for Interfaces {
    type Target = [Interface];

    fn deref(&self) -> &[Interface] {
        &self.entries
    }
}

impl DerefMut for Interfaces {
    fn deref_mut(&mut self) -> &mut [Interface] {
        &mut self.entries
    }
}

/// Where the IPv4 address of the uplink comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddressSource {
    Dhcp,
    Fixed { address: Ipv4Addr, prefix: u8 },
    Off,
}

pub type HostName = Text<63>;

/// The addresses that the boot settings give to the NICs.
pub struct AddressConfig {
    pub uplink: UplinkChoice,
    /// How the uplink gets its address.
    pub address: AddressSource,
    pub gateway: Option<Ipv4Addr>,
    /// The address of the second NIC, on the cluster network, unless `uplink` names that NIC.
    pub lan: Option<Prefix>,
}

/// The NICs' link states, and the settings that their interfaces get.
pub struct NicLinks {
    pub host_name: HostName,
    pub config: AddressConfig,
    /// The last observed state of each NIC.
    pub(super) nic_states: [Option<NicInfo>; NIC_COUNT],
}

impl NicLinks {
    pub fn new(config: AddressConfig) -> Self {
        Self {
            host_name: HostName::truncated("rayos"),
            config,
            nic_states: [None; NIC_COUNT],
        }
    }

    /// Detects added and removed NICs and link changes, and chooses the uplink. Returns whether anything has changed.
    pub fn poll(&mut self, rx: &mut Rx<'_>) -> bool {
        let mut has_changed = false;
        for index in 0..NIC_COUNT {
            let facts = rx.tx.nics.port(index).map(|port| port.info());
            if facts == self.nic_states[index] {
                continue;
            }
            let before = core::mem::replace(&mut self.nic_states[index], facts);
            has_changed = true;
            let has_new_mac = before.map(|facts| facts.hardware_address)
                != facts.map(|facts| facts.hardware_address);
            if has_new_mac || facts.is_none_or(|facts| !facts.is_link_up) {
                rx.take_down(index);
            }
            if let Some(facts) = facts {
                self.attach_nic(rx, index, &facts);
                rx.bring_up(index, &facts);
            }
        }

        let check_at = rx.tx.stack.uplink.check_at;
        if has_changed || check_at.is_some_and(|at| at <= rx.tx.now) {
            has_changed |= self.maybe_replace_uplink(rx);
        }
        has_changed
    }

    /// Creates a NIC's primary interface, or updates its MAC address.
    ///
    /// The first NIC that may be the uplink gets the role at once.
    fn attach_nic(&self, rx: &mut Rx<'_>, port: usize, facts: &NicInfo) {
        let mac = EthernetAddress(facts.hardware_address);
        let stack = &mut *rx.tx.stack;
        let primary = stack
            .interfaces()
            .find(|(_, it)| it.is_primary && it.port() == Some(port));
        let index = match primary {
            Some((_, iface)) if iface.mac == mac => return,
            Some((index, _)) => {
                if stack.uplink_interface() == Some(index) {
                    rx.resign_uplink(index);
                } else {
                    rx.remove_dhcp_client(index);
                }
                rx.tx.stack.interfaces[index].mac = mac;
                index
            }
            None => {
                let mut iface = Interface::new(facts.name, Medium::Port(port), Tenant::KERNEL, mac);
                iface.is_primary = true;
                // If the interface table is full, the NIC gets no interface; the refusal is counted.
                let Ok(index) = stack.add_interface(iface) else {
                    return;
                };
                index
            }
        };

        if self.may_be_uplink(&rx.tx.stack.interfaces[index]) {
            if rx.tx.stack.uplink_interface().is_none() {
                self.become_uplink(rx, index);
            }
        } else if port == CLUSTER_NIC
            && let Some(own) = self.config.lan
            && let IpAddr::V4(address) = own.address
        {
            rx.set_ipv4_address(index, address, own.length);
        }
    }

    /// Gives an interface a DHCP client.
    pub(super) fn add_dhcp(
        &self,
        stack: &mut Stack,
        index: usize,
        machine: [u8; 6],
    ) -> Result<(), Full> {
        let iface = &stack.interfaces[index];
        let identity = DhcpIdentity::new(iface.mac.0, machine, index as u32, &self.host_name);
        let name = iface.name.clone();
        let tenant = iface.tenant;
        let seed = stack.prng.next_u64();
        stack.dhcp.add(index, &name, tenant, identity, seed)?;
        stack.firewall.set_dhcp_client(index, true);
        // The client has seen no link yet, so starting it sends nothing.
        let start = rayos_dhcp::DhcpInput::Start {
            previous_address: None,
        };
        stack
            .dhcp
            .step(index, Instant::ZERO, start, &mut stack.dhcp_outputs);
        Ok(())
    }

    /// Adds an interface for a tenant, with its own MAC address, unless it has one on this port. Returns its index.
    ///
    /// The NIC must be present, because the new MAC address is derived from that of the NIC.
    pub fn add_tenant_interface(
        &self,
        rx: &mut Rx<'_>,
        port: usize,
        tenant: Tenant,
    ) -> Result<usize, Full> {
        let facts = self.nic_states.get(port).ok_or(Full)?.ok_or(Full)?;
        let [a, b, c, d, e, f] = facts.hardware_address;
        // Derive a locally administered MAC address that differs from those of the port and the other tenants.
        let mac = [a | 0x02, b, c, d ^ tenant.index() as u8, e, f];
        let name: Text<16> = Text::format(format_args!("{}t{tenant}", facts.name));
        if let Some(index) = rx.tx.stack.interfaces.find(&name) {
            return Ok(index);
        }
        let interface = Interface::new(&name, Medium::Port(port), tenant, EthernetAddress(mac));
        let index = rx.tx.stack.add_interface(interface)?;
        if let Err(Full) = self.add_dhcp(rx.tx.stack, index, facts.hardware_address) {
            rx.tx.stack.interfaces.remove(index);
            return Err(Full);
        }
        rx.bring_up(port, &facts);
        Ok(index)
    }
}

impl Rx<'_> {
    fn bring_up(&mut self, port: usize, facts: &NicInfo) {
        let now = self.tx.now;
        for index in 0..self.tx.stack.interfaces.len() {
            let Some(iface) = self.tx.stack.interfaces.get_mut_on_port(index, port) else {
                continue;
            };
            let jitter = Duration::from_micros(self.tx.stack.prng.below(DAD_JITTER_MICROS));
            iface.port_mtu = facts.mtu;
            if iface.is_up || !facts.is_link_up {
                continue;
            }
            iface.is_up = true;
            iface.changed_at = Some(now);
            iface.slaac.on_link_up(now, iface.mac, jitter);
            let own = iface.ipv4.clone();
            let has_client = self.step_dhcp(index, rayos_dhcp::DhcpInput::LinkUp);
            if has_client {
                continue;
            }
            for prefix in own.iter() {
                if let IpAddr::V4(address) = prefix.address {
                    self.tx.send_arp_announcement(index, address);
                }
            }
        }
    }

    fn take_down(&mut self, port: usize) {
        let now = self.tx.now;
        for index in 0..self.tx.stack.interfaces.len() {
            let Some(iface) = self.tx.stack.interfaces.get_mut_on_port(index, port) else {
                continue;
            };
            if !iface.is_up {
                continue;
            }
            iface.is_up = false;
            iface.changed_at = Some(now);
            iface.slaac.on_link_down();
            self.step_dhcp(index, rayos_dhcp::DhcpInput::LinkDown);
            while let Some(waiting) = self.tx.stack.neighbours.remove_one(index) {
                if let Some(waiting) = waiting {
                    let reason = DropReason::LinkDown;
                    self.tx.stack.count_drop(index, Direction::Out, reason);
                    self.tx.recycle(waiting.buffer);
                }
            }
        }
    }

    /// Releases the address of a tenant's interface, and removes the interface.
    pub fn remove_tenant_interface(&mut self, index: usize) {
        self.remove_dhcp_client(index);
        let tx = &mut self.tx;
        tx.stack.routes.remove_if(|it| it.interface == index);
        tx.stack.interfaces.remove(index);
        while let Some(waiting) = tx.stack.neighbours.remove_one(index) {
            if let Some(packet) = waiting {
                tx.recycle(packet.buffer);
            }
        }
    }
}
