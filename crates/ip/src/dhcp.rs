//! Connects DHCP clients to interfaces: packets, addresses, routes.

use super::routes::{RouteEntry, RouteSource};
use super::rx::Rx;
use super::tx::{Hop, IpParameters, TxPath};
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::time::Instant;
use rayos_dhcp::{CLIENT_PORT, DhcpMessage, DhcpOutput, Lease, SERVER_PORT};
use rayos_socket::address::Prefix;
use rayos_socket::packet::protocol;
use smoltcp::wire::{EthernetAddress, UdpPacket};

const UDP_HEADER_BYTES: usize = 8;
/// Prefix length of the link-local network (RFC 3927).
const LINK_LOCAL_LENGTH: u8 = 16;

impl Rx<'_> {
    /// Passes an input to the interface's DHCP client. Returns `false` if the interface has no client.
    pub fn step_dhcp(&mut self, interface: usize, input: rayos_dhcp::DhcpInput<'_>) -> bool {
        let now = self.tx.now;
        let stack = &mut *self.tx.stack;
        let has_client = stack
            .dhcp
            .step(interface, now, input, &mut stack.dhcp_outputs);
        self.apply_dhcp_outputs(interface);
        has_client
    }

    /// Releases the interface's lease and removes its client, if it has one.
    pub(super) fn remove_dhcp_client(&mut self, interface: usize) {
        if self.step_dhcp(interface, rayos_dhcp::DhcpInput::Release) {
            self.tx.stack.dhcp.remove(interface);
            self.tx.stack.firewall.set_dhcp_client(interface, false);
        }
    }

    /// Puts the address to use that the client has obtained while its interface was not the uplink.
    pub(super) fn apply_standby_address(&mut self, interface: usize) {
        let Some(client) = self.tx.stack.dhcp.view(interface) else {
            return;
        };
        if let Some(lease) = client.lease.cloned() {
            self.apply_lease(interface, &lease);
        } else if let Some(address) = client.link_local {
            self.set_ipv4_address(interface, address, LINK_LOCAL_LENGTH);
        }
    }

    fn apply_dhcp_outputs(&mut self, interface: usize) {
        while let Some(output) = self.tx.stack.dhcp_outputs.pop() {
            self.on_dhcp_output(interface, output);
        }
    }

    /// Sends a command to one interface's DHCP client, or to all clients.
    pub fn run_dhcp_command(
        &mut self,
        interface: Option<usize>,
        command: rayos_dhcp::DhcpCommand,
    ) -> Result<(), &'static str> {
        let mut result = Err("no DHCP client runs; it needs a network port and ip=dhcp");
        for index in 0..self.tx.stack.interfaces.len() {
            let is_selected = match interface {
                Some(chosen) => chosen == index,
                None => self.tx.stack.dhcp.views().any(|it| it.interface == index),
            };
            if is_selected {
                let outcome = self.command_client(index, command);
                // Succeeds if any client accepts the command.
                result = result.or(outcome);
            }
        }
        result
    }

    /// Runs a user command on the interface's client.
    fn command_client(
        &mut self,
        interface: usize,
        command: rayos_dhcp::DhcpCommand,
    ) -> Result<(), &'static str> {
        let own = self.tx.stack.interfaces[interface].ipv4.first();
        let static_address = own.and_then(|own| match own.address {
            IpAddr::V4(address) => Some(address),
            IpAddr::V6(_) => None,
        });
        let now = self.tx.now;
        let dhcp = &mut self.tx.stack.dhcp;
        let outputs = &mut self.tx.stack.dhcp_outputs;
        dhcp.run_command(interface, command, static_address, now, outputs)?;
        self.apply_dhcp_outputs(interface);
        Ok(())
    }

    fn on_dhcp_output(&mut self, interface: usize, output: DhcpOutput) {
        if let DhcpOutput::Configure(_)
        | DhcpOutput::Deconfigure { .. }
        | DhcpOutput::LeaseTimesChanged = output
        {
            self.tx.stack.uplink.check_at = Some(Instant::ZERO);
        }

        match output {
            DhcpOutput::SendDatagram {
                source,
                destination,
                repr,
            } => self.send_dhcp(interface, source, destination, &repr),
            DhcpOutput::ArpProbe { address } => self.tx.send_arp_probe(interface, address),
            DhcpOutput::ArpAnnounce { address } => {
                self.tx.send_arp_announcement(interface, address)
            }
            _ if self.tx.stack.is_standby(interface) => {}
            DhcpOutput::Configure(lease) => self.apply_lease(interface, &lease),
            DhcpOutput::LeaseTimesChanged => self.tx.stack.is_lease_unsaved = true,
            DhcpOutput::ConfigureLinkLocal { address } => {
                self.set_ipv4_address(interface, address, LINK_LOCAL_LENGTH);
            }
            DhcpOutput::Deconfigure { address } => self.drop_address(interface, address),
            // The client itself stores the options from a DHCPINFORM reply, so there is nothing to configure.
            DhcpOutput::Informed(_) => {}
        }
    }

    /// Sends a message from `source`, even if the interface does not have that address.
    fn send_dhcp(
        &mut self,
        interface: usize,
        source: Ipv4Addr,
        destination: Ipv4Addr,
        repr: &DhcpMessage,
    ) {
        let mut message = [0; rayos_dhcp::CLIENT_MESSAGE_BYTES_MAX];
        let Ok(length) = repr.emit(&mut message) else {
            return;
        };
        let message = message.get(..length).unwrap_or_default();
        let path = self.dhcp_path(interface, source, destination);
        let content = IpParameters::new(protocol::UDP, UDP_HEADER_BYTES + message.len());
        self.tx.send_best_effort(&path, content, &mut |bytes| {
            write_udp(bytes, CLIENT_PORT, SERVER_PORT, message);
        });
    }

    fn dhcp_path(&self, interface: usize, source: Ipv4Addr, destination: Ipv4Addr) -> TxPath {
        let entry = &self.tx.stack.interfaces[interface];
        let source = IpAddr::V4(source);
        let destination = IpAddr::V4(destination);
        let routed = self
            .tx
            .path(entry.tenant, None, destination, Some(interface));
        let hop = match routed {
            Some(path) if destination != IpAddr::V4(Ipv4Addr::BROADCAST) => path.hop,
            _ => Hop::Direct(EthernetAddress::BROADCAST),
        };
        TxPath {
            interface,
            tenant: entry.tenant,
            source,
            destination,
            hop,
            mtu: entry.mtu(),
        }
    }

    fn apply_lease(&mut self, interface: usize, lease: &Lease) {
        self.set_ipv4_address(interface, lease.address, lease.prefix);
        self.tx.stack.is_lease_unsaved = true;
        self.tx.stack.interfaces[interface].leased_mtu = lease.parameters.mtu;
        for route in lease.routes() {
            let gateway = (!route.router.is_unspecified()).then_some(IpAddr::V4(route.router));
            let prefix = Prefix::new(IpAddr::V4(route.destination), route.prefix);
            let routes = &mut self.tx.stack.routes;
            // Ignore a full routing table: it counts the refusal, which the `limits` command shows.
            let _ = routes.add(interface, prefix, gateway, RouteSource::Dhcp);
        }
    }

    /// Replaces the interface's IPv4 address.
    pub(super) fn set_ipv4_address(&mut self, interface: usize, address: Ipv4Addr, length: u8) {
        let stack = &mut self.tx.stack;
        stack.routes.remove_if(|route| is_leased(route, interface));
        let entry = &mut stack.interfaces[interface];
        let prefix = Prefix::new(IpAddr::V4(address), length);
        entry.leased_mtu = None;
        entry.ipv4.clear();
        let pushed = entry.ipv4.push(prefix);
        invariant!(pushed.is_ok(), "an empty address list is full");
        // If the routing table is full, it records the failure.
        let _ = stack
            .routes
            .add(interface, prefix, None, RouteSource::Address);
    }

    fn drop_address(&mut self, interface: usize, address: Ipv4Addr) {
        let stack = &mut self.tx.stack;
        stack.is_lease_unsaved = true;
        let entry = &mut stack.interfaces[interface];
        if let Some(index) = entry.ipv4.iter().position(|own| own.address == address) {
            entry.ipv4.remove(index);
            entry.leased_mtu = None;
        }
        stack.routes.remove_if(|route| is_leased(route, interface));
    }
}

fn is_leased(route: &RouteEntry, interface: usize) -> bool {
    let is_of_lease = matches!(route.source, RouteSource::Dhcp | RouteSource::Address);
    route.interface == interface && is_of_lease && route.prefix.address.is_ipv4()
}

/// Writes a UDP datagram without its checksum. `bytes` must be exactly as long as the datagram.
pub(super) fn write_udp(bytes: &mut [u8], from: u16, to: u16, payload: &[u8]) {
    let length = bytes.len();
    let mut packet = UdpPacket::new_unchecked(bytes);
    packet.set_src_port(from);
    packet.set_dst_port(to);
    packet.set_len(length as u16);
    packet.payload_mut().copy_from_slice(payload);
}
