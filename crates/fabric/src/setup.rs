//! Creates networks and connects their ports.

use super::headers::Mac;
use super::leases::LeasePool;
use super::queues::RateShaper;
use super::router::ipv4;
use super::spanning_tree::SpanningTree;
use super::switch::{Gateway, NetworkState, PortKind, PortSettings, Switch, SwitchPort};
use super::tunnel::Tunnel;
use super::{ControlPlane, Fabric, SWITCH_PORTS_MAX, VIRTUAL_NETWORKS_MAX};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::sorted::SortedMap;
use rayos_base::tenant::Tenant;
use rayos_ip::interface::{Interface, Medium};
use rayos_ip::nics::NIC_COUNT;
use rayos_ip::routes::RouteSource;
use rayos_socket::address::Prefix;
use smoltcp::wire::EthernetAddress;

pub const NO_NETWORK: &str = "no network has that name; see network list";
pub const NO_NIC: &str = "no card has that name; see net interfaces";
pub const NO_PORT: &str = "no port has that name; see network ports";
pub const TOO_MANY_NETWORKS: &str = "there are 8 networks already; delete one";
pub const VNI_IN_USE: &str = "another overlay has that VNI";
pub const SUBNET_IN_USE: &str =
    "the subnet overlaps that of an interface; choose another with --subnet";
pub const CANNOT_ENCRYPT: &str = "--encrypt needs --overlay and a node of a cluster";
pub const NIC_IN_USE: &str = "that card belongs to another network; see network ports";

/// The options of `network create`.
#[derive(Clone, Default, PartialEq)]
pub struct NetworkSpec {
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
    pub fn find(&self, name: &str) -> Result<usize, &'static str> {
        let found = self.networks().find(|(_, it)| it.name == name);
        let (network, _) = found.ok_or(NO_NETWORK)?;
        Ok(network)
    }

    pub fn nic(&self, name: &str) -> Option<usize> {
        (0..NIC_COUNT).find(|it| !name.is_empty() && self.ports[*it].name == name)
    }

    pub fn port_named(&self, network: usize, name: &str) -> Option<usize> {
        let (index, _) = self.members(network).find(|(_, it)| it.name == name)?;
        Some(index)
    }

    pub fn port_count(&self, network: usize) -> usize {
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

    pub fn add_port(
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

    pub fn find_port(&self, full_name: &str) -> Result<usize, &'static str> {
        let found = match full_name.split_once('/') {
            Some((network, port)) => self.port_named(self.find(network)?, port),
            None => self.nic(full_name),
        };
        found.ok_or("no such port; use a card such as eth0, or NETWORK/PORT")
    }

    /// Returns a port's full name, which is either a NIC name such as `eth0` or `NETWORK/PORT`.
    pub fn full_name(&self, index: usize) -> String {
        let port = &self.ports[index];
        match port.network.filter(|_| index >= NIC_COUNT) {
            Some(network) => alloc::format!("{}/{}", self.switches[network].name, port.name),
            None => port.name.clone(),
        }
    }

    pub fn detach_workload(&mut self, mac: [u8; 6]) {
        if let Some(port) = self
            .ports
            .iter_mut()
            .find(|it| it.kind == PortKind::Workload && it.mac == Some(Mac::from_bytes(mac)))
        {
            port.mac = None;
            port.is_up = false;
            self.is_changed = true;
        }
    }
}

pub const fn check_port_count(count: usize, is_direct: bool) -> Result<(), &'static str> {
    if count > 2 && is_direct {
        return Err("a direct network has only two ports");
    }
    if count > SWITCH_PORTS_MAX {
        return Err("all 16 ports of the network are in use; see network ports");
    }
    Ok(())
}

pub fn overlap(one: &Prefix, other: &Prefix) -> bool {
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

impl ControlPlane<'_> {
    /// Adds a network without ports; `populate` adds its tunnel and its gateway.
    pub fn add_switch(&mut self, name: &str, spec: &NetworkSpec) -> Result<usize, &'static str> {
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
        let mac = Mac(2 << 40 | self.stack.prng.next_u64() >> 24);
        switch.tree = spec
            .priority
            .map(|priority| SpanningTree::new(priority, mac));
        let slots = || fabric.switches.iter();
        let free = slots()
            .position(|it| it.name == name)
            .or_else(|| slots().position(|it| !it.exists()));
        Ok(put_into(&mut fabric.switches, free, switch))
    }

    pub fn populate(&mut self, network: usize, spec: &NetworkSpec) -> Result<(), &'static str> {
        if let Some(vni) = spec.vni {
            let port = self.fabric.add_port(network, PortKind::Tunnel, "vxlan")?;
            self.fabric.switches[network].tunnel = Some(Tunnel {
                port,
                vni,
                is_encrypted: spec.is_encrypted,
                peers: SortedMap::new(),
            });
        }
        let Some(subnet) = spec.subnet else {
            return Ok(());
        };
        for (_, interface) in self.stack.interfaces.iter() {
            if interface.ipv4.iter().any(|used| overlap(used, &subnet)) {
                return Err(SUBNET_IN_USE);
            }
        }
        self.add_gateway(network, subnet, spec)
    }

    fn add_gateway(
        &mut self,
        network: usize,
        subnet: Prefix,
        spec: &NetworkSpec,
    ) -> Result<(), &'static str> {
        const TABLE_FULL: &str = "the node has no room for another interface; see limits";
        let is_shared_pool = spec.vni.is_some() && !spec.is_dhcp_disabled;
        let block = if is_shared_pool { spec.node } else { None };
        if block.is_some() && subnet.length > 16 {
            return Err(
                "an overlay needs a /16 or larger, since each node leases from a /24 of its own",
            );
        }

        let first = ipv4(subnet.address).ok_or("the subnet must be IPv4")?;
        let address = Ipv4Addr::from_bits(first.to_bits() + 1);
        // The MAC address is the same on every node, so that a workload keeps its gateway when it migrates.
        let mac = Mac(0x0267 << 32 | u64::from(address.to_bits()));
        let port = self
            .fabric
            .add_port(network, PortKind::Gateway, "gateway")?;
        self.fabric.ports[port].mac = Some(mac);

        let switch = &mut self.fabric.switches[network];
        let stack = &mut *self.stack;
        let mut own = Interface::new(
            &switch.name,
            Medium::Port(NIC_COUNT + network),
            Tenant::KERNEL,
            EthernetAddress(mac.bytes()),
        );
        let prefix = Prefix::new(address.into(), subnet.length);
        own.is_up = true;
        own.port_mtu = switch.mtu();
        own.ipv4.push(prefix).map_err(|_| TABLE_FULL)?;
        let interface = stack.add_interface(own).map_err(|_| TABLE_FULL)?;

        let block = block.unwrap_or(0);
        let mtu = switch.mtu();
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
    pub fn connect(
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
        port.network = Some(network);
        port.is_persistent = true;
        if port.settings != settings {
            port.settings = settings;
            self.fabric.switches[network]
                .addresses
                .remove_if(|at, _| at.index() == index);
        }
        Ok(())
    }

    fn check_nic(&self, network: usize, nic: usize) -> Result<(), &'static str> {
        let stack = &self.stack;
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

    /// Removes a network whose ports are released. Returns the interface that its gateway had.
    pub fn remove_switch(&mut self, network: usize) -> Option<usize> {
        let fabric = &mut *self.fabric;
        let tombstone = Switch::new(&fabric.switches[network].name, NetworkState::Destroyed);
        let removed = core::mem::replace(&mut fabric.switches[network], tombstone);
        let gateway = removed.gateway?;
        let interface = gateway.interface;
        fabric
            .forwards
            .retain(|it| !gateway.subnet.contains((*it.to.ip()).into()));
        fabric
            .routes
            .retain(|(one, other)| *one != interface && *other != interface);
        fabric.connections.close_if(|ingress, it| {
            [ingress.interface, it.egress.interface].contains(&(interface as u8))
        });
        self.stack.routes.remove_if(|it| it.interface == interface);
        self.stack.interfaces.remove(interface);
        Some(interface)
    }

    /// Removes expired connections, MAC addresses and leases. Returns whether a lease was among them.
    pub fn expire(&mut self) -> bool {
        let now = self.now;
        let mut leases_changed = false;
        self.fabric.connections.close_if(|_, it| it.expires <= now);
        for switch in &mut self.fabric.switches {
            switch
                .addresses
                .remove_if(|_, seen| seen + switch.ageing <= now);
            if let Some(gateway) = &mut switch.gateway
                && let Some(leases) = &mut gateway.leases
                && let Some(own) = self.stack.interfaces.get_mut(gateway.interface)
            {
                for (address, _) in leases.entries.extract_if(.., |_, it| it.expires <= now) {
                    own.floating.retain(|it| *it != address);
                    leases_changed = true;
                }
            }
        }
        leases_changed
    }
}

pub fn is_nic_name(name: &str) -> bool {
    name.strip_prefix("eth")
        .is_some_and(|rest| rest.starts_with(|it: char| it.is_ascii_digit()))
}
