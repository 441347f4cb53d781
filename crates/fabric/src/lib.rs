//! Virtual networks: switches, a router with NAT, tunnels and queues.
//!
//! [`Fabric`] holds the tables. The caller moves the frames: it parses their `headers` and looks them up in the cache
//! of `flows`. On a miss, [`ControlPlane::compute_verdict`] decides. The caller applies the verdict with `rewrite`, and
//! puts frames that must wait into a port's `queues`.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod contacts;
pub mod containers;
pub mod failover;
pub mod flows;
pub mod headers;
pub mod leases;
pub mod names;
pub mod packet;
pub mod queues;
pub mod rewrite;
pub mod router;
pub mod setup;
pub mod spanning_tree;
pub mod switch;
#[cfg(test)]
mod tests;
pub mod tunnel;

use alloc::vec::Vec;
use core::net::Ipv4Addr;
use flows::FlowCache;
use rayos_base::time::Instant;
use rayos_firewall::SeededHash;
use rayos_ip::nics::NIC_COUNT;
use rayos_ip::stack::Stack;
use router::{Conntrack, PortForward};
use switch::{PortKind, Switch, SwitchPort};

limits! {
    /// Virtual networks per node.
    VIRTUAL_NETWORKS_MAX = 8;
    /// Ports per virtual network, not counting its gateway.
    SWITCH_PORTS_MAX = 16;
    /// VLANs per virtual network.
    VLANS_MAX = 16;
    /// MAC addresses that a switch learns per port. Frames for unknown addresses are flooded.
    PORT_ADDRESSES_MAX = 1024;
    /// Packets that can be queued. The same number of buffers exists for frames not received by a NIC.
    PACKET_BUFFERS_MAX = 512;
    /// Flows whose forwarding decision is cached. Packets of other flows take the slow path.
    CACHED_FLOWS_MAX = 1024;
    /// Rules that forward a port of the node into a virtual network.
    PORT_FORWARDS_MAX = 64;
    /// Peers per overlay network.
    OVERLAY_PEERS_MAX = 64;
}

const _: () = assert!(NIC_COUNT + VIRTUAL_NETWORKS_MAX * (SWITCH_PORTS_MAX + 1) < u8::MAX as usize);

pub struct Fabric {
    pub ports: Vec<SwitchPort>,
    pub switches: Vec<Switch>,
    pub flows: FlowCache,
    pub connections: Conntrack,
    pub forwards: Vec<PortForward>,
    /// The pairs of interfaces between which packets are routed. In each pair, the lower index comes first.
    pub routes: Vec<(usize, usize)>,
    /// The upstream DNS servers, for names outside the virtual networks.
    pub name_servers: Vec<Ipv4Addr>,
    /// Settings or links have changed, and the data path has not applied that yet.
    pub is_changed: bool,
}

/// The fabric, together with the stack whose routes, neighbours and firewall it uses.
pub struct ControlPlane<'a> {
    pub fabric: &'a mut Fabric,
    pub stack: &'a mut Stack,
    pub now: Instant,
}

impl Fabric {
    pub fn new(seed: u64, connections_max: usize) -> Self {
        Self {
            ports: (0..NIC_COUNT)
                .map(|_| SwitchPort::new(PortKind::Nic, ""))
                .collect(),
            switches: Vec::new(),
            flows: FlowCache::new(SeededHash::new(seed)),
            connections: Conntrack::new(connections_max),
            forwards: Vec::new(),
            routes: Vec::new(),
            name_servers: Vec::new(),
            is_changed: true,
        }
    }

    pub fn has_route(&self, one: usize, other: usize) -> bool {
        self.routes.contains(&(one.min(other), one.max(other)))
    }

    /// Notes that a query from `port` is forwarded, and returns its server. Servers that have failed the port are skipped.
    fn choose_name_server(&mut self, now: Instant, port: usize) -> Option<Ipv4Addr> {
        let skip_count = self.ports[port].failover.on_query(now);
        let index = skip_count.checked_rem(self.name_servers.len())?;
        Some(self.name_servers[index])
    }

    /// The ports of a network, with their numbers.
    pub fn members(&self, network: usize) -> impl Iterator<Item = (usize, &SwitchPort)> + Clone {
        self.ports
            .iter()
            .enumerate()
            .filter(move |(_, it)| it.network == Some(network))
    }

    /// The networks that exist, with their numbers.
    pub fn networks(&self) -> impl Iterator<Item = (usize, &Switch)> {
        self.switches
            .iter()
            .enumerate()
            .filter(|(_, it)| it.exists())
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum FabricDrop {
        Malformed => "malformed",
        StackedTags => "stacked VLAN tags",
        Vlan => "VLAN not allowed",
        SpoofedSource => "spoofed source",
        Blocked => "port blocked or down",
        Local => "link-local",
        Firewall => "firewall",
        NoRoute => "no route",
        HopLimit => "TTL expired",
        TooLarge => "too large",
        Untranslatable => "not translatable",
        ConnectionsFull => "too many connections",
        LeasesFull => "no address to lease",
        RateLimit => "bandwidth limit",
        QueueFull => "queue full",
        Delay => "delayed too long",
        NoBuffer => "no buffer",
        UnknownPeer => "unknown peer",
        Forged => "forged or replayed",
    }
}
