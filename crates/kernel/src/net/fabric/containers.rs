//! Attaches containers to virtual networks.
//!
//! Containers send no frames to a switch, so their addresses are secondary addresses of the gateway's
//! interface.

use crate::net::network::Network;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_fabric::names::DOMAIN;
use rayos_fabric::router::ipv4;
use rayos_fabric::setup::NO_NETWORK;
use rayos_fabric::switch::{Gateway, NetworkState, Switch};
use rayos_socket::packet::Endpoint;
use rayos_socket::packet::protocol::TCP;
use rayos_tcp::ServicePorts;

/// How long an address is kept after its container ends, so that the container's last bytes are still sent.
const LINGER: Duration = Duration::from_secs(10);

/// A container's attachment to a network; it delays the network's deletion.
pub struct NetworkAttachment {
    network: usize,
    pub address: Ipv4Addr,
    pub listeners: ServicePorts,
    pub ports: Vec<u16>,
}

impl Network {
    /// Gives the container `name` an address. The replicas of a service have the same `host_name`.
    pub fn attach_container(
        &mut self,
        now: Instant,
        network: &str,
        name: &str,
        host_name: &str,
        ports: &[u16],
        timeout: Duration,
    ) -> Result<NetworkAttachment, &'static str> {
        const NO_POOL: &str =
            "it has no subnet to assign addresses from; create a network with --nat or --subnet";
        let fabric = &mut self.netio.as_mut().ok_or(NO_NETWORK)?.fabric;
        let network = fabric.find(network)?;
        let switch = &mut fabric.switches[network];
        if switch.admin_state == NetworkState::Deactivating {
            return Err("it is being deleted");
        }

        let gateway = switch.gateway.as_mut().ok_or(NO_POOL)?;
        let interface = self
            .stack
            .interfaces
            .get_mut(gateway.interface)
            .ok_or(NO_POOL)?;
        let leases = gateway.leases.as_mut().ok_or(NO_POOL)?;

        let address = leases.reserve(now, name);
        let address = address.ok_or("all its addresses are in use; see network leases")?;
        for (leased, lease) in leases.entries.iter_mut() {
            let is_dhcp_client = lease.expires != Instant::FAR_FUTURE;
            if *leased == address {
                lease.name = host_name.into();
            } else if is_dhcp_client && lease.name.eq_ignore_ascii_case(host_name) {
                lease.name.clear();
            }
        }

        interface.floating.retain(|it| *it != address);
        interface.floating.push(address.into());
        fabric.is_changed = true;

        let mut attachment = NetworkAttachment {
            network,
            address,
            listeners: ServicePorts::bound_to(address.into()),
            ports: Vec::new(),
        };
        for port in ports {
            if let Err(error) = self.open_service(&mut attachment.listeners, *port, timeout) {
                attachment.listeners.unlisten(&mut self.tcp, *port);
                self.detach_container(now, attachment);
                return Err(error);
            }
            attachment.ports.push(*port);
        }
        Ok(attachment)
    }

    pub fn detach_container(&mut self, now: Instant, mut attachment: NetworkAttachment) {
        for port in attachment.ports {
            attachment.listeners.unlisten(&mut self.tcp, port);
            self.stack.firewall.close_port(Tenant::KERNEL, TCP, port);
        }
        let Some(fabric) = self.fabric_mut() else {
            return;
        };
        // The network may be waiting for its deletion.
        fabric.is_changed = true;
        if let Some(gateway) = &mut fabric.switches[attachment.network].gateway
            && let Some(leases) = &mut gateway.leases
            && let Some(lease) = leases.entries.get_mut(&attachment.address)
        {
            lease.name.clear();
            lease.expires = now + LINGER;
        }
    }

    fn switch_of(&self, attachment: &NetworkAttachment) -> Option<(&Switch, &Gateway)> {
        let switch = &self.fabric()?.switches[attachment.network];
        Some((switch, switch.gateway.as_ref()?))
    }

    /// Resolves `HOST` or `HOST.NETWORK.internal` in the attached network.
    pub fn find_neighbour(&self, attachment: &NetworkAttachment, name: &str) -> Option<IpAddr> {
        let (switch, gateway) = self.switch_of(attachment)?;
        let host = name.strip_suffix(&alloc::format!(".{}.{DOMAIN}", switch.name));
        let host = host.unwrap_or(name);
        if host.is_empty() {
            return None;
        }
        gateway
            .leases
            .as_ref()?
            .find_by_name(host)
            .map(IpAddr::from)
    }

    /// Returns whether `to` belongs to a host or a container in the attached network. The node's own services do not
    /// count, although they listen on all addresses.
    pub fn is_neighbour(&self, attachment: &NetworkAttachment, to: Endpoint) -> bool {
        let is_inside = self
            .switch_of(attachment)
            .is_some_and(|(switch, it)| switch.is_running() && it.subnet.contains(to.address));
        if !is_inside {
            return false;
        }
        let router = self.container_router.borrow();
        let is_routed = ipv4(to.address).is_some_and(|it| router.local_address(it).is_some());
        if is_routed || !self.stack.is_local_address(to.address) {
            return true;
        }
        let mut listeners = self.tcp.listeners();
        listeners.any(|it| it.address == Some(to.address) && it.port == to.port)
    }
}
