//! Creates networks and connects their ports.
//!
//! Containers use the node's sockets and send no frames, so their addresses are secondary addresses of the gateway's
//! interface.

use super::headers::Mac;
use super::leases::LeasePool;
use super::names::DOMAIN;
use super::path::DataPath;
use super::queues::RateShaper;
use super::router::ipv4;
use super::spanning_tree::SpanningTree;
use super::switch::{Gateway, NetworkState, PortKind, PortSettings, Switch, SwitchPort};
use super::tunnel::Tunnel;
use super::{Fabric, NIC_COUNT, SWITCH_PORTS_MAX, VIRTUAL_NETWORKS_MAX};
use crate::net::interface::{Interface, Medium};
use crate::net::network::Network;
use crate::net::routes::RouteSource;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::sorted::SortedMap;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::address::Prefix;
use rayos_socket::packet::Endpoint;
use rayos_socket::packet::protocol::TCP;
use rayos_tcp::ServicePorts;
use serde::Deserialize;
use smoltcp::wire::EthernetAddress;

pub(super) const NO_NETWORK: &str = "no network has that name; see network list";
pub(super) const NO_NIC: &str = "no card has that name; see net interfaces";
pub(super) const NO_PORT: &str = "no port has that name; see network ports";
pub(super) const TOO_MANY_NETWORKS: &str = "there are 8 networks already; delete one";
pub(super) const VNI_IN_USE: &str = "another overlay has that VNI";
pub(super) const SUBNET_IN_USE: &str =
    "the subnet overlaps that of an interface; choose another with --subnet";
pub(super) const CANNOT_ENCRYPT: &str = "--encrypt needs --overlay and a node of a cluster";
pub(super) const NIC_IN_USE: &str = "that card belongs to another network; see network ports";

/// How long an address is kept after its container ends, so that the container's last bytes are still sent.
const LINGER: Duration = Duration::from_secs(10);

/// The options of `network create`.
#[derive(Clone, Default, PartialEq, Deserialize)]
pub(super) struct NetworkSpec {
    pub uplinks: Vec<String>,
    pub subnet: Option<Prefix>,
    pub has_nat: bool,
    pub is_dhcp_disabled: bool,
    pub vni: Option<u32>,
    pub is_encrypted: bool,
    pub is_direct: bool,
    /// The bridge priority; `None` disables the spanning tree.
    pub priority: Option<u16>,
    pub ageing_ms: Option<u64>,
    pub limit: RateShaper,
    /// This machine's number in its cluster.
    pub node: Option<u8>,
}

impl Fabric {
    pub(super) fn find(&self, name: &str) -> Result<usize, &'static str> {
        Ok(self
            .networks()
            .find(|(_, it)| it.name == name)
            .ok_or(NO_NETWORK)?
            .0)
    }

    pub(super) fn nic(&self, name: &str) -> Option<usize> {
        (0..NIC_COUNT).find(|it| !name.is_empty() && self.ports[*it].name == name)
    }

    pub(super) fn port_named(&self, network: usize, name: &str) -> Option<usize> {
        Some(self.members(network).find(|(_, it)| it.name == name)?.0)
    }

    pub(super) fn port_count(&self, network: usize) -> usize {
        self.members(network)
            .filter(|(_, it)| it.kind != PortKind::Gateway)
            .count()
    }

    fn check_capacity(&self, network: usize) -> Result<(), &'static str> {
        check_port_count(
            self.port_count(network) + 1,
            self.switches[network].is_direct,
        )
    }

    pub(super) fn add_port(
        &mut self,
        network: usize,
        kind: PortKind,
        name: &str,
    ) -> Result<usize, &'static str> {
        self.check_capacity(network)?;
        let port = SwitchPort {
            network: Some(network),
            ..SwitchPort::new(kind, name)
        };
        let free = (NIC_COUNT..self.ports.len()).find(|it| self.ports[*it].network.is_none());
        Ok(put_into(&mut self.ports, free, port))
    }
}

pub(super) const fn check_port_count(count: usize, is_direct: bool) -> Result<(), &'static str> {
    if count > 2 && is_direct {
        return Err("a direct network has only two ports");
    }
    if count > SWITCH_PORTS_MAX {
        return Err("all 16 ports of the network are in use; see network ports");
    }
    Ok(())
}

pub(super) fn overlap(one: &Prefix, other: &Prefix) -> bool {
    one.contains(other.address) || other.contains(one.address)
}

/// Stores `item` in the free slot or a new one, and returns its index.
fn put_into<T>(slots: &mut Vec<T>, free: Option<usize>, item: T) -> usize {
    match free {
        Some(index) => slots[index] = item,
        None => slots.push(item),
    }
    free.unwrap_or(slots.len() - 1)
}

impl DataPath<'_> {
    pub(super) fn create(&mut self, name: &str, spec: &NetworkSpec) -> Result<usize, &'static str> {
        let fabric = &mut *self.fabric;
        // Deleted networks count until their last workload is off.
        if fabric.networks().count() == VIRTUAL_NETWORKS_MAX {
            return Err(TOO_MANY_NETWORKS);
        }
        if fabric.tunnels().any(|(_, it)| Some(it.vni) == spec.vni) {
            return Err(VNI_IN_USE);
        }
        if spec.is_encrypted && spec.node.is_none() {
            return Err(CANNOT_ENCRYPT);
        }
        let mut switch = Switch::new(name, NetworkState::Active);
        switch.is_direct = spec.is_direct;
        switch.spec = spec.clone();
        // Generate a random, locally administered MAC address.
        let mac = Mac(2 << 40 | self.rx.tx.stack.prng.next_u64() >> 24);
        switch.tree = spec
            .priority
            .map(|priority| SpanningTree::new(priority, mac));
        let slots = || fabric.switches.iter();
        let free = slots()
            .position(|it| it.name == name)
            .or_else(|| slots().position(|it| !it.exists()));
        let network = put_into(&mut fabric.switches, free, switch);
        self.populate(network, spec).inspect_err(|_| {
            self.destroy(network);
            self.fabric.switches[network].name.clear();
        })?;
        Ok(network)
    }

    fn populate(&mut self, network: usize, spec: &NetworkSpec) -> Result<(), &'static str> {
        if let Some(vni) = spec.vni {
            let port = self.fabric.add_port(network, PortKind::Tunnel, "vxlan")?;
            self.fabric.switches[network].tunnel = Some(Tunnel {
                port,
                vni,
                is_encrypted: spec.is_encrypted,
                peers: SortedMap::new(),
            });
        }
        let used = || {
            self.rx
                .tx
                .stack
                .interfaces
                .iter()
                .flat_map(|(_, it)| it.ipv4.iter())
        };
        if spec
            .subnet
            .is_some_and(|subnet| used().any(|it| overlap(it, &subnet)))
        {
            return Err(SUBNET_IN_USE);
        }
        spec.subnet
            .map_or(Ok(()), |it| self.add_gateway(network, it, spec))
    }

    fn add_gateway(
        &mut self,
        network: usize,
        subnet: Prefix,
        spec: &NetworkSpec,
    ) -> Result<(), &'static str> {
        const TABLE_FULL: &str = "the node has no room for another interface; see limits";
        let block = spec.vni.and(spec.node).filter(|_| !spec.is_dhcp_disabled);
        if block.is_some() && subnet.length > 16 {
            return Err(
                "an overlay needs a /16 or larger, since each node leases from a /24 of its own",
            );
        }
        let address = Ipv4Addr::from_bits(
            ipv4(subnet.address)
                .ok_or("the subnet must be IPv4")?
                .to_bits()
                + 1,
        );
        // The MAC address is the same on every node, so that a workload keeps its gateway when it migrates.
        let mac = Mac(0x0267 << 32 | u64::from(address.to_bits()));
        let port = self
            .fabric
            .add_port(network, PortKind::Gateway, "gateway")?;
        self.fabric.ports[port].mac = Some(mac);
        let (switch, stack) = (&mut self.fabric.switches[network], &mut *self.rx.tx.stack);
        let mut own = Interface::new(
            &switch.name,
            Medium::Port(NIC_COUNT + network),
            Tenant::KERNEL,
            EthernetAddress(mac.bytes()),
        );
        let prefix = Prefix::new(address.into(), subnet.length);
        (own.is_up, own.port_mtu) = (true, switch.mtu());
        own.ipv4.push(prefix).map_err(|_| TABLE_FULL)?;
        let interface = stack.add_interface(own).map_err(|_| TABLE_FULL)?;
        let (block, mtu) = (block.unwrap_or(0), switch.mtu());
        let leases = (!spec.is_dhcp_disabled)
            .then(|| LeasePool::new(address, subnet.length, block, &switch.name, mtu));
        switch.gateway = Some(Gateway {
            port,
            interface,
            address,
            subnet,
            has_nat: spec.has_nat,
            leases,
        });
        stack
            .routes
            .add(interface, prefix, None, RouteSource::Address)
            .map_err(|_| TABLE_FULL)
    }

    /// Connects a NIC, reserves a port for a workload, or changes a port's settings.
    pub(super) fn connect(
        &mut self,
        network: usize,
        name: &str,
        settings: PortSettings,
    ) -> Result<(), &'static str> {
        let existing = self.fabric.port_named(network, name);
        let index = match (existing, self.fabric.nic(name)) {
            (Some(index), _) => index,
            (None, Some(nic)) => self.check_nic(network, nic).map(|()| nic)?,
            _ if is_nic_name(name) => return Err(NO_NIC),
            _ => self.fabric.add_port(network, PortKind::Workload, name)?,
        };
        let port = &mut self.fabric.ports[index];
        (port.network, port.is_persistent) = (Some(network), true);
        if port.settings != settings {
            port.settings = settings;
            self.fabric.switches[network]
                .addresses
                .remove_if(|at, _| at.index() == index);
        }
        Ok(())
    }

    fn check_nic(&self, network: usize, nic: usize) -> Result<(), &'static str> {
        let stack = &self.rx.tx.stack;
        let has_address = stack
            .interfaces
            .iter()
            .any(|(_, it)| it.port() == Some(nic) && !it.ipv4.is_empty());
        self.fabric.check_capacity(network)?;
        if self.fabric.ports[nic].network.is_some() {
            return Err(NIC_IN_USE);
        }
        if stack.vm_nics.any_on_port(nic) {
            return Err("virtual machines share that card; stop them first");
        }
        if has_address && self.fabric.switches[network].is_direct {
            return Err(
                "the node has an address on that card, and a direct network would cut it off",
            );
        }
        Ok(())
    }
}

pub(super) fn is_nic_name(name: &str) -> bool {
    name.strip_prefix("eth")
        .is_some_and(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
}

/// A container's attachment to a network; it delays the network's deletion.
pub struct NetworkAttachment {
    network: usize,
    pub address: Ipv4Addr,
    pub listeners: ServicePorts,
    pub ports: Vec<u16>,
}

impl Network {
    pub fn attach_container(
        &mut self,
        now: Instant,
        network: &str,
        name: &str,
        ports: &[u16],
        timeout: Duration,
    ) -> Result<NetworkAttachment, &'static str> {
        const NO_POOL: &str =
            "it has no subnet to assign addresses from; create a network with --nat or --subnet";
        let fabric = self.fabric.as_deref_mut().ok_or(NO_NETWORK)?;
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
        let address = gateway.leases.as_mut().ok_or(NO_POOL)?.reserve(now, name);
        let address = address.ok_or("all its addresses are in use; see network leases")?;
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
        let gateway = self.fabric_mut().and_then(|it| {
            // The network may be waiting for its deletion.
            it.is_changed = true;
            it.switches[attachment.network].gateway.as_mut()
        });
        if let Some(lease) =
            gateway.and_then(|it| it.leases.as_mut()?.entries.get_mut(&attachment.address))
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
        let host = Some(host.unwrap_or(name)).filter(|it| !it.is_empty())?;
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
        let mut listeners = self.tcp.listeners();
        is_inside
            && (!self.stack.is_local_address(to.address)
                || listeners.any(|it| (it.address, it.port) == (Some(to.address), to.port)))
    }
}
