//! One virtual network: its settings, state and switch tables.

use super::addresses::MacTable;
use super::classes::RateShaper;
use super::headers::Mac;
use super::leases::LeasePool;
use super::mirror::MirrorRing;
use super::port::{PortKind, PortPeer};
use super::setup::NetworkSpec;
use super::spanning_tree::{PortRole, PortState, SpanningTree};
use super::tunnel::Tunnel;
use super::{Fabric, NICS};
use alloc::collections::BTreeSet;
use alloc::string::String;
use core::net::Ipv4Addr;
use rayos_base::time::Duration;
use rayos_socket::address::Prefix;

/// The NICs, plus the tunnel.
pub const UPLINKS: usize = NICS + 1;

/// The uplink index of a NIC or tunnel port.
pub fn uplink_of(port: usize) -> usize {
    port.min(NICS)
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum NetworkState {
        /// Nothing is connected.
        Created => "created",
        /// The spanning tree has not converged, or the overlay has no peer.
        Configuring => "configuring",
        Active => "active",
        Suspended => "suspended",
        /// It has uplinks, and all of them are down.
        Failed => "failed",
        /// Deleted, but workloads are still attached.
        Deactivating => "deactivating",
        Destroyed => "destroyed",
    }
}

/// The node's interface in a network.
pub struct Gateway {
    pub port: usize,
    pub interface: usize,
    pub address: Ipv4Addr,
    pub subnet: Prefix,
    pub has_nat: bool,
    pub leases: Option<LeasePool>,
}

pub struct Switch {
    pub name: String,
    /// The options that the network was created with.
    pub spec: NetworkSpec,
    /// The state set by commands: active, suspended, deactivating or destroyed.
    pub admin_state: NetworkState,
    pub is_direct: bool,
    pub ageing: Duration,
    /// The rate limit for all traffic that enters the network.
    pub limit: RateShaper,
    pub addresses: MacTable,
    pub tree: Option<SpanningTree>,
    pub gateway: Option<Gateway>,
    pub tunnel: Option<Tunnel>,
    pub mirror: Option<MirrorRing>,
}

impl Switch {
    pub fn new(name: &str, admin_state: NetworkState) -> Self {
        Self {
            name: name.into(),
            spec: NetworkSpec::default(),
            admin_state,
            is_direct: false,
            ageing: Duration::from_secs(300),
            limit: RateShaper::default(),
            addresses: MacTable::default(),
            tree: None,
            gateway: None,
            tunnel: None,
            mirror: None,
        }
    }

    pub fn exists(&self) -> bool {
        self.admin_state != NetworkState::Destroyed
    }

    pub const fn is_running(&self) -> bool {
        matches!(
            self.admin_state,
            NetworkState::Active | NetworkState::Deactivating
        )
    }

    pub fn has_containers(&self) -> bool {
        self.gateway
            .iter()
            .flat_map(|it| &it.leases)
            .any(LeasePool::has_containers)
    }

    pub fn mtu(&self) -> usize {
        1500 - self.tunnel.as_ref().map_or(0, Tunnel::overhead_bytes)
    }
}

impl Fabric {
    pub(super) fn kind_of(&self, network: usize) -> &'static str {
        match &self.switches[network] {
            switch if switch.is_direct => "direct",
            switch if switch.tunnel.is_some() => "overlay",
            _ if self.members(network).any(|(_, it)| it.is_uplink()) => "bridged",
            _ => "isolated",
        }
    }

    pub(super) fn state_of(&self, network: usize) -> NetworkState {
        let switch = &self.switches[network];
        let mut ports = self.members(network).map(|(_, it)| it);
        let mut uplinks = ports.clone().filter(|it| it.is_uplink()).peekable();
        let mut tree = switch.tree.iter().flat_map(|it| &it.ports);
        if switch.admin_state != NetworkState::Active {
            switch.admin_state
        } else if uplinks.peek().is_some() && uplinks.all(|it| !it.is_up) {
            NetworkState::Failed
        } else if tree
            .any(|it| it.role == PortRole::Designated && it.state != PortState::Forwarding)
            || switch.tunnel.as_ref().is_some_and(|it| it.peers.is_empty())
        {
            NetworkState::Configuring
        } else if switch.has_containers()
            || ports.any(|it| it.is_up && it.kind != PortKind::Gateway)
        {
            NetworkState::Active
        } else {
            NetworkState::Created
        }
    }

    pub(super) fn port_state(&self, index: usize) -> PortState {
        let port = &self.ports[index];
        let switch = port.network.map(|it| &self.switches[it]);
        match switch
            .filter(|it| it.is_running() && port.is_up)
            .map(|it| &it.tree)
        {
            None => PortState::Discarding,
            Some(Some(tree)) if port.is_uplink() => tree.ports[uplink_of(index)].state,
            Some(_) => PortState::Forwarding,
        }
    }

    /// Whether a frame in `vlan` may be forwarded between the two ports.
    pub(super) fn can_forward(&self, from: usize, to: usize, vlan: u16) -> bool {
        use PortKind::{Gateway, Tunnel};
        let (one, other) = (&self.ports[from], &self.ports[to]);
        // Never forward between the gateway and the tunnel: every node of an overlay has an identical gateway that
        // serves only local hosts.
        from != to
            && one.network == other.network
            && !matches!(
                (one.kind, other.kind),
                (Gateway, Tunnel) | (Tunnel, Gateway)
            )
            && other.settings.vlans().any(|it| it == vlan)
            && self.port_state(to) == PortState::Forwarding
    }

    /// The workload or gateway with this address.
    pub(super) fn owner_of(&self, network: usize, mac: Mac) -> Option<usize> {
        self.members(network)
            .find(|(_, it)| it.mac == Some(mac))
            .map(|(index, _)| index)
    }

    pub(super) fn locate(&self, network: usize, vlan: u16, mac: Mac) -> Option<PortPeer> {
        let learned = || {
            Some(
                self.switches[network]
                    .addresses
                    .entries
                    .get(&(vlan, mac))?
                    .0,
            )
        };
        self.owner_of(network, mac)
            .map(PortPeer::at)
            .or_else(learned)
    }

    pub(super) fn vlans_of(&self, network: usize) -> BTreeSet<u16> {
        self.members(network)
            .flat_map(|(_, it)| it.settings.vlans())
            .collect()
    }

    /// The network whose gateway is this interface of the node.
    pub(super) fn gateway_at(&self, interface: usize) -> Option<(usize, &Gateway)> {
        let mut all = self
            .networks()
            .filter_map(|(index, it)| Some((index, it.gateway.as_ref()?)));
        all.find(|(_, it)| it.interface == interface)
    }
}
