//! Queries for the node's services: own addresses, servers and open ports.

use super::counters::InterfaceCounters;
use super::interface::{Interface, LOOPBACK};
use super::limits::NAME_SERVERS_MAX;
use super::routes::RouteEntry;
use super::stack::Stack;
use super::udp::{UdpError, UdpSocket};
use core::net::IpAddr;
use rayos_base::fixed::Vec;
use rayos_base::tenant::Tenant;
use rayos_dhcp::{Lease, LeaseAddresses};
use rayos_socket::address::{Prefix, is_link_local, link_local_address};
use rayos_socket::packet::protocol;

const NOT_OPENED: &str = "the port cannot be opened; see net sockets and firewall list";

pub(crate) type NameServers = Vec<IpAddr, NAME_SERVERS_MAX>;

impl Stack {
    /// Returns this node's address and prefix on the network where other nodes are expected. That is the cluster
    /// network if available, and otherwise the uplink's.
    pub fn peer_network(&self) -> Option<Prefix> {
        self.peer_interface().map(|(_, own)| own)
    }

    /// Like `peer_network`, with the index of the interface.
    pub fn peer_interface(&self) -> Option<(usize, Prefix)> {
        let interfaces = self.interfaces.iter();
        let own = interfaces.filter(|(_, iface)| iface.is_up && iface.tenant == Tenant::KERNEL);
        let nics = own.filter(|(_, iface)| iface.port().is_some());
        let networks = nics.filter_map(|(index, iface)| Some((index, *iface.ipv4.first()?)));
        networks.min_by_key(|(index, _)| self.is_on_uplink(*index))
    }

    /// The kernel's addresses on its network ports, excluding IPv6 link-local addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let interfaces = self.interfaces.iter().map(|(_, iface)| iface);
        let own =
            interfaces.filter(|iface| iface.tenant == Tenant::KERNEL && iface.port().is_some());
        own.flat_map(|iface| {
            let ipv6 = iface.slaac.addresses().map(|own| own.address);
            let ipv6 = ipv6
                .filter(|it| !it.is_unicast_link_local())
                .map(IpAddr::V6);
            iface.ipv4.iter().map(|own| own.address).chain(ipv6)
        })
    }

    /// The IPv6 link-local address of each interface on a network port, even if the interface does not use it now.
    pub fn link_local_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let on_ports = self.interfaces().filter(|(_, it)| it.port().is_some());
        on_ports.map(|(_, it)| link_local_address(it.mac.0))
    }

    /// Whether the address belongs to this machine.
    pub fn is_local_address(&self, address: IpAddr) -> bool {
        let interfaces = &self.interfaces;
        interfaces
            .find_by_address(Tenant::KERNEL, address)
            .is_some()
    }

    /// The configured DNS servers, or else those from DHCP leases and router advertisements, and last the gateway.
    ///
    /// The only server of a lease may be a container of this cluster, which cannot be pulled, restored or reported as
    /// down without DNS. Most routers answer queries, and asking one involves no third party.
    pub fn name_servers(&self, configured: &[IpAddr]) -> NameServers {
        let mut servers = NameServers::new();
        let mut add = |server: IpAddr| {
            if !servers.contains(&server) {
                // Excess servers are ignored.
                let _ = servers.push(server);
            }
        };
        configured.iter().copied().for_each(&mut add);
        if configured.is_empty() {
            for lease in self.leases_in_use() {
                let leased = lease.parameters.name_servers.iter();
                leased.for_each(|server| add((*server).into()));
            }
            for (_, interface) in self.interfaces.iter() {
                let advertised = interface.slaac.routers().name_servers();
                advertised.for_each(|server| add(server.into()));
            }
            let gateways = self.leases_in_use().filter_map(Lease::gateway);
            let gateways = gateways.filter(|it| !it.is_unspecified());
            gateways.for_each(|gateway| add(gateway.into()));
        }
        servers
    }

    /// The time servers from DHCP leases.
    pub fn time_servers(&self) -> LeaseAddresses {
        let mut servers = LeaseAddresses::new();
        for lease in self.leases_in_use() {
            for server in lease.parameters.time_servers.iter() {
                if !servers.contains(server) {
                    // Excess servers are ignored.
                    let _ = servers.push(*server);
                }
            }
        }
        servers
    }

    fn leases_in_use(&self) -> impl Iterator<Item = &Lease> {
        let clients = self.dhcp.views();
        let in_use = clients.filter(|it| !self.is_standby(it.interface));
        in_use.filter_map(|it| it.client.lease)
    }

    /// Binds a kernel UDP port and opens it in the firewall.
    pub fn open_udp_port(&mut self, port: u16) -> Result<UdpSocket, UdpError> {
        let socket = self.udp.bind(Tenant::KERNEL, None, port, &mut self.prng)?;
        let offered = self.firewall.open_port(Tenant::KERNEL, protocol::UDP, port);
        if offered.is_err() {
            self.udp.close(socket);
            return Err(UdpError::Full);
        }
        Ok(socket)
    }

    /// Opens a port in the firewall, and keeps it open only if `listen` succeeds.
    pub fn open_tcp_port<E>(
        &mut self,
        port: u16,
        listen: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), &'static str> {
        let firewall = &mut self.firewall;
        let opened = firewall.open_port(Tenant::KERNEL, protocol::TCP, port);
        opened.map_err(|_| NOT_OPENED)?;
        if listen().is_err() {
            firewall.close_port(Tenant::KERNEL, protocol::TCP, port);
            return Err(NOT_OPENED);
        }
        Ok(())
    }

    pub fn interfaces(&self) -> impl Iterator<Item = (usize, &Interface)> {
        self.interfaces.iter()
    }

    pub fn interface_name(&self, interface: usize) -> &str {
        let interface = self.interfaces.get(interface);
        interface.map_or("", |interface| interface.name.as_str())
    }

    /// The first non-loopback address, preferring IPv4 and the uplink.
    pub fn first_address(&self) -> Option<(IpAddr, u8)> {
        let uplink = self.uplink_interface().map(|it| (it, &self.interfaces[it]));
        let all = || uplink.into_iter().chain(self.interfaces());
        let external = || all().filter(|(index, _)| *index != LOOPBACK);
        let ipv4 = external().find_map(|(_, interface)| interface.ipv4.first());
        let ipv4 = ipv4.map(|own| (own.address, own.length));
        ipv4.or_else(|| {
            let mut all = external().flat_map(|(_, interface)| interface.slaac.addresses());
            all.next()
                .map(|own| (IpAddr::V6(own.address), own.prefix_length))
        })
    }

    pub fn routes(&self) -> impl Iterator<Item = &RouteEntry> {
        self.routes.iter()
    }

    /// The counters summed over all interfaces except the loopback.
    pub fn external_totals(&self) -> InterfaceCounters {
        let mut sum = InterfaceCounters::default();
        for (index, interface) in self.interfaces() {
            if index != LOOPBACK {
                let counters = &interface.counters;
                sum.received_frames += counters.received_frames;
                sum.received_bytes += counters.received_bytes;
                sum.sent_frames += counters.sent_frames;
                sum.sent_bytes += counters.sent_bytes;
            }
        }
        sum
    }

    /// Returns `false` if sending to `target` should wait, because a source address is still being configured.
    ///
    /// Pass `None` for a name that is not resolved yet. It is treated as an IPv4 target.
    pub fn is_ready_for(&self, target: Option<IpAddr>) -> bool {
        let external = || {
            let interfaces = self.interfaces.iter();
            interfaces.filter(|(_, iface)| {
                iface.is_up && iface.port().is_some() && iface.tenant == Tenant::KERNEL
            })
        };
        match target {
            Some(target) if target.is_loopback() => true,
            Some(IpAddr::V6(target)) => {
                let wants_link_local = is_link_local(target);
                let mut addresses = external().flat_map(|(_, iface)| iface.slaac.addresses());
                addresses
                    .any(|own| own.is_usable() && is_link_local(own.address) == wants_link_local)
                    || !external().any(|(_, iface)| iface.slaac.is_configuring())
            }
            _ => {
                external().any(|(_, iface)| !iface.ipv4.is_empty())
                    || !external().any(|(index, _)| self.dhcp.is_active(index))
            }
        }
    }
}
