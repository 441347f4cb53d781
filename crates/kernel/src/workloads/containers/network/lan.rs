//! A container's address on the LAN: Docker's `--network host` and macvlan.

use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::containers::{ContainerSettings, Lookup};
use alloc::format;
use alloc::string::String;
use core::net::IpAddr;
use rayos_fabric::router::ipv4;
use rayos_init_protocol::{FixedAddress, LanSpec};
use rayos_service_spec::network::{LanMode, MacAddress};
use rayos_service_spec::project::ProjectName;
use rayos_socket::address::link_local_address;

impl ContainerSettings {
    /// The MAC address of the container's link on the LAN, if it has one. It is the same on every node.
    pub(crate) fn lan_mac(&self) -> Option<MacAddress> {
        let network = &self.spec.network;
        network.lan?;
        let owner = self.spec.placement.pod.as_ref().unwrap_or(self.service());
        Some(
            network
                .mac_address
                .unwrap_or_else(|| MacAddress::of_name(self.project(), owner)),
        )
    }

    /// Whether the container has the published ports of other projects at its `localhost`.
    pub(crate) fn has_host_ports(&self, cx: &KernelContext) -> bool {
        let projects = &cx.get::<Network>().directory.entries().projects;
        self.spec.network.lan == Some(LanMode::Host)
            && projects.shares_localhost(self.project().map(ProjectName::as_str))
    }

    /// Describes the link on the LAN for the init. A fixed address gets the subnet and the router of the node.
    pub(crate) fn lan_spec(&self, vlan: u16, network: &Network) -> Result<Option<LanSpec>, String> {
        let Some(MacAddress(mac)) = self.lan_mac() else {
            return Ok(None);
        };
        let stack = network.stack();
        let index = stack
            .uplink_interface()
            .ok_or("this node has no card on the LAN")?;
        let card = &stack.interfaces[index];
        let of_nodes = &network.directory.entries().node_addresses;
        let is_of_this_node = stack.interfaces().any(|(_, it)| it.mac.0 == mac);
        if is_of_this_node || of_nodes.contains(&link_local_address(mac)) {
            return Err("its MAC address is that of a node; choose another".into());
        }

        let mut fixed = None;
        if let Some(IpAddr::V4(address)) = self.spec.network.lan_ip {
            let subnet = card.ipv4.iter().find(|it| it.contains(address.into()));
            let subnet = subnet
                .ok_or_else(|| format!("{address} is not in the subnet of this node's LAN"))?;
            if stack.is_local_address(address.into())
                || stack.cluster.configured().contains(&address.into())
                || of_nodes.contains(&IpAddr::V4(address))
            {
                return Err(format!(
                    "{address} belongs to a node or the cluster; choose another"
                ));
            }
            let mut routes = stack.routes().filter(|it| it.interface == index);
            let router = routes.find_map(|it| ipv4(it.gateway?));
            fixed = Some(FixedAddress {
                address: address.octets(),
                prefix_length: subnet.length,
                router: router.map(|it| it.octets()),
            });
        }
        Ok(Some(LanSpec { vlan, mac, fixed }))
    }
}
