//! Tracks NIC hot-plug and link state, and manages the NICs' interfaces.

use super::counters::DropReason;
use super::interface::{Interface, Medium};
use super::network::{Network, NetworkConfig};
use super::nics::Nics;
use super::routes::{RouteEntry, RouteSource};
use super::rx::Rx;
use super::stack::Stack;
use crate::config::{AddressSource, HostName};
use crate::handlers::DeviceHandlers;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::{Full, Text};
use rayos_base::network_port::NicInfo;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::DhcpIdentity;
use rayos_drivers::limits::NETWORK_PORTS_MAX;
use rayos_socket::address::Prefix;
use rayos_socket::packet::Direction;
use smoltcp::wire::EthernetAddress;

/// The NIC that gets the configured address.
pub(super) const EXTERNAL_NIC: usize = 0;
/// The NIC of the cluster network. Any further NICs have link-local addresses only.
const CLUSTER_NIC: usize = 1;
/// Maximum random delay before duplicate address detection, so that hosts that boot together do not probe at once (RFC
/// 4862 5.4.2). The RFC's full second is too long a wait.
const DAD_JITTER_MICROS: u64 = 100_000;

/// The NICs' link states, and the settings that their interfaces get.
pub struct Links {
    pub host_name: HostName,
    pub(super) config: NetworkConfig,
    /// The last observed state of each NIC.
    pub(super) nic_states: [Option<NicInfo>; NETWORK_PORTS_MAX],
}

impl Links {
    pub(super) fn new(config: NetworkConfig) -> Self {
        Self {
            host_name: HostName::truncated("rayos"),
            config,
            nic_states: [None; NETWORK_PORTS_MAX],
        }
    }

    /// Detects added and removed NICs and link changes; returns whether there were any.
    pub(super) fn poll(&mut self, rx: &mut Rx<'_>) -> bool {
        let mut has_changed = false;
        for index in 0..NETWORK_PORTS_MAX {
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
                self.attach_nic(rx.tx.stack, index, &facts);
                rx.bring_up(index, &facts);
            }
        }
        has_changed
    }

    /// Creates a NIC's primary interface, or updates its MAC address.
    fn attach_nic(&self, stack: &mut Stack, port: usize, facts: &NicInfo) {
        let mac = EthernetAddress(facts.hardware_address);
        let primary = (0..stack.interfaces.len()).find(|index| {
            let iface = stack.interfaces.on_port(*index, port);
            iface.is_some_and(|iface| iface.is_primary)
        });
        if let Some(iface) = primary.and_then(|index| stack.interfaces.get_mut(index)) {
            let has_new_mac = iface.mac != mac;
            iface.mac = mac;
            if let (true, Some(index)) = (has_new_mac, primary) {
                self.configure(stack, port, index, facts);
            }
            return;
        }
        let mut interface = Interface::new(facts.name, Medium::Port(port), Tenant::KERNEL, mac);
        interface.is_primary = true;
        if let Some(own) = self.fixed_address(port) {
            let pushed = interface.ipv4.push(own);
            invariant!(pushed.is_ok(), "a new interface has no room for an address");
        }
        // If the interface table is full, the NIC gets no interface; the refusal is counted.
        if let Ok(index) = stack.interfaces.add(interface) {
            self.configure(stack, port, index, facts);
        }
    }

    fn fixed_address(&self, port: usize) -> Option<Prefix> {
        match (port, self.config.address) {
            (EXTERNAL_NIC, AddressSource::Fixed { address, prefix }) => {
                Some(Prefix::new(IpAddr::V4(address), prefix))
            }
            (CLUSTER_NIC, _) => self.config.lan,
            _ => None,
        }
    }

    fn configure(&self, stack: &mut Stack, port: usize, index: usize, facts: &NicInfo) {
        if let Some(own) = self.fixed_address(port) {
            let gateway = self.config.gateway.filter(|_| port == EXTERNAL_NIC);
            Self::add_routes(stack, index, own, gateway);
        } else if port == EXTERNAL_NIC && self.config.address == AddressSource::Dhcp {
            // There are more client slots than NICs.
            let _ = self.add_dhcp(stack, index, facts.hardware_address);
        }
    }

    /// Gives an interface a DHCP client.
    fn add_dhcp(&self, stack: &mut Stack, index: usize, machine: [u8; 6]) -> Result<(), Full> {
        let iface = stack.interfaces.get(index).ok_or(Full)?;
        let identity = DhcpIdentity::new(iface.mac.0, machine, index as u32, &self.host_name);
        let (name, tenant) = (iface.name.clone(), iface.tenant);
        let seed = stack.prng.next_u64();
        stack.dhcp.add(index, &name, tenant, identity, seed)?;
        stack.firewall.set_dhcp_client(index, true);
        // The link is not up yet, so starting the client sends nothing.
        let start = rayos_dhcp::DhcpInput::Start {
            previous_address: None,
        };
        stack
            .dhcp
            .step(index, Instant::ZERO, start, &mut stack.dhcp_outputs);
        Ok(())
    }

    fn add_routes(stack: &mut Stack, interface: usize, own: Prefix, gateway: Option<Ipv4Addr>) {
        let own = RouteEntry {
            prefix: own,
            gateway: None,
            interface,
            source: RouteSource::Address,
        };
        let gateway = gateway.map(|gateway| RouteEntry {
            prefix: Prefix::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
            gateway: Some(IpAddr::V4(gateway)),
            interface,
            source: RouteSource::Static,
        });
        for route in [own].into_iter().chain(gateway) {
            // These are the machine's first routes; a full table would count the refusal.
            let _ = stack.routes.add(route);
        }
    }
}

impl Network {
    /// Adds an interface with a hardware address of its own for a tenant.
    ///
    /// The NIC must be present, since the address is derived from the NIC's.
    pub fn add_tenant_interface(
        &mut self,
        now: Instant,
        port: usize,
        tenant: Tenant,
        nics: &mut dyn Nics,
        handlers: &mut DeviceHandlers,
    ) -> Result<usize, Full> {
        let facts = self.links.nic_states.get(port).ok_or(Full)?.ok_or(Full)?;
        let [a, b, c, d, e, f] = facts.hardware_address;
        // Locally administered, and different from the port's and the other tenants'.
        let mac = [a | 0x02, b, c, d ^ tenant.index() as u8, e, f];
        let name: Text<16> = Text::format(format_args!("{}t{tenant}", facts.name));
        let interface = Interface::new(&name, Medium::Port(port), tenant, EthernetAddress(mac));
        let index = self.stack.interfaces.add(interface)?;
        self.links
            .add_dhcp(&mut self.stack, index, facts.hardware_address)?;
        let mut rx = self.stack.rx(&mut self.tcp, now, nics, handlers);
        rx.bring_up(port, &facts);
        Ok(index)
    }
}

impl Rx<'_> {
    fn bring_up(&mut self, port: usize, facts: &NicInfo) {
        let now = self.tx.now;
        for index in 0..self.tx.stack.interfaces.len() {
            let Some(iface) = self.tx.stack.interfaces.on_port(index, port) else {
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
            for prefix in own.iter().filter(|_| !has_client) {
                if let IpAddr::V4(address) = prefix.address {
                    self.tx.send_arp_announcement(index, address);
                }
            }
        }
    }

    fn take_down(&mut self, port: usize) {
        let now = self.tx.now;
        for index in 0..self.tx.stack.interfaces.len() {
            let Some(iface) = self.tx.stack.interfaces.on_port(index, port) else {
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
}
