//! The source addresses with which flows reach containers.
//!
//! Programs grant trust by a client's address: a mail server relays for its own subnet. But where the node ends a
//! client's connection, as it must for IPv6 and TLS, the container gets a new connection from the node. With the
//! gateway's address, such a client would pass for a neighbour. So the proxy names its client to TCP, and the router
//! translates the source. Replies follow the flow back, and NAT changes the port if two flows would look the same.
//!
//! A container with a fixed address in a Docker network has that address as its source for its peers. The server's
//! node translates it, because in a tunnel a flow needs the replica's address to follow a migration.
//!
//! Invariant: only the router chooses a source in 240.0.0.0/4. The stack drops packets that come from that range, a
//! container can send only from its own address, and no flow can be opened to that range.

use super::{ContainerRouter, Side, SideTuple, opens_flow};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use core::ops::Range;
use rayos_base::digest::sha256;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::tenant::Tenant;
use rayos_ip::forwarding::{GATEWAY, NatTuple, RoutedPacket, is_on_container_network};
use rayos_socket::address::{MESH_SOURCE, is_host_address, network_of};
use rayos_socket::packet::protocol::TCP;
use rayos_socket::packet::{EPHEMERAL_PORT_FIRST, Endpoint};
use rayos_tcp::{Flow, Tcp};

/// The addresses that stand in for clients. They leave out `MESH_SOURCE`, and all that looks like a broadcast address.
const STAND_INS: Range<u32> =
    Ipv4Addr::new(241, 0, 0, 0).to_bits()..Ipv4Addr::new(255, 0, 0, 0).to_bits();

/// What the scheduler knows about the clients of containers.
#[derive(Default, PartialEq)]
pub struct SourceRules {
    pub node_addresses: SortedSet<IpAddr>,
    /// The ports at which nodes take the mesh's requests for their replicas.
    pub mesh_ports: Range<u16>,
    /// For each replica, the peers that it sees at a fixed address.
    pub fixed: SortedMap<Ipv4Addr, Vec<FixedSource>>,
}

/// The fixed address from which a server gets the flows of a replica.
#[derive(Clone, Copy, PartialEq)]
pub struct FixedSource {
    pub(super) replica: Ipv4Addr,
    pub(super) address: Ipv4Addr,
}

impl FixedSource {
    /// Returns `None` if the replica would pass for a node, another container or a stand-in.
    pub const fn new(replica: Ipv4Addr, address: Ipv4Addr) -> Option<Self> {
        if !is_host_address(address)
            || address.is_link_local()
            || is_on_container_network(IpAddr::V4(address))
        {
            return None;
        }
        Some(Self { replica, address })
    }
}

impl ContainerRouter {
    /// Returns the fixed address, if any, that the sender of `tuple` has for its destination.
    pub(super) fn fixed_source(&self, tuple: NatTuple) -> Option<FixedSource> {
        let from = *tuple.from.ip();
        let peers = self.routes.sources.fixed.get(tuple.to.ip())?;
        // The members of a pod send from the pod's address, which only their own node knows.
        let is_sender =
            |it: &FixedSource| it.replica == from || self.local_address(it.replica) == Some(from);
        peers.iter().copied().find(is_sender)
    }

    /// Returns the source address that a new flow must get, unless it keeps the one of `egress`.
    pub(super) fn new_source(
        &self,
        tcp: &Tcp,
        ingress: SideTuple,
        egress: SideTuple,
    ) -> Option<Ipv4Addr> {
        // Linux would not send its replies to a loopback address, or to its own, through the card.
        match ingress.interface {
            Side::Stack => Some(source_for_socket(tcp, ingress.tuple)),
            Side::Interface(_) if self.is_from_mesh(ingress.tuple) => Some(MESH_SOURCE),
            _ => (egress.tuple.from.ip() == egress.tuple.to.ip()).then_some(GATEWAY),
        }
    }

    /// Whether the mesh of another node has opened this flow.
    fn is_from_mesh(&self, tuple: NatTuple) -> bool {
        let NatTuple { protocol, from, to } = tuple;
        let rules = &self.routes.sources;
        // Hosts behind a node's NAT have its address, but lower ports.
        protocol == TCP
            && rules.mesh_ports.contains(&to.port())
            && rules.node_addresses.contains(&IpAddr::V4(*from.ip()))
            && from.port() >= EPHEMERAL_PORT_FIRST
    }

    /// Keeps a new connection of the node from inheriting the source of an earlier one that had the same ports.
    pub(super) fn close_flow_of_other_client(&mut self, tcp: &Tcp, packet: RoutedPacket<'_>) {
        let ingress = SideTuple::new(Side::Stack, packet.tuple);
        if opens_flow(packet)
            && let Some(flow) = self.connections.entries.get(&ingress)
            && *flow.egress.tuple.from.ip() != source_for_socket(tcp, packet.tuple)
        {
            self.connections.close(ingress);
        }
    }
}

/// Returns the source of a flow that one of the node's own sockets opens.
fn source_for_socket(tcp: &Tcp, tuple: NatTuple) -> Ipv4Addr {
    if tuple.protocol != TCP {
        return GATEWAY;
    }
    let endpoint = |it: SocketAddrV4| Endpoint::new((*it.ip()).into(), it.port());
    let flow = Flow::new(Tenant::KERNEL, endpoint(tuple.from), endpoint(tuple.to));
    tcp.client_of(flow).map_or(GATEWAY, source_for_client)
}

/// Returns the address under which containers see a proxy's client. It is the same on all nodes, and after a reboot.
///
/// An IPv4 host keeps its own address, as it does without a proxy. A container does not, because nodes take a flow with
/// a replica's address for one that moves with the replica.
fn source_for_client(client: IpAddr) -> Ipv4Addr {
    let digest = match network_of(client) {
        IpAddr::V4(MESH_SOURCE) => return MESH_SOURCE,
        IpAddr::V4(host) if is_host_address(host) && !is_on_container_network(client) => {
            return host;
        }
        IpAddr::V4(other) => sha256(&[&other.octets()]),
        IpAddr::V6(network) => sha256(&[&network.octets()]),
    };

    let [a, b, c, d, ..] = digest;
    let offset = u32::from_be_bytes([a, b, c, d]) % (STAND_INS.end - STAND_INS.start);
    Ipv4Addr::from_bits(STAND_INS.start + offset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(client: &str) -> Ipv4Addr {
        source_for_client(client.parse().unwrap())
    }

    #[test]
    fn a_stand_in_is_for_one_ipv6_network() {
        assert_eq!(source("2001:db8::1"), source("2001:db8::5:0:0:2"));
        let networks = (0..1000).map(|it| source(&format!("2001:db8:0:{it}::1")));
        let sources = SortedSet::from_iter(networks);
        assert_eq!(sources.len(), 1000);
        assert!(sources.iter().all(|it| matches!(it.octets()[0], 241..=254)));
    }

    #[test]
    fn only_an_ipv4_host_keeps_its_address() {
        assert_eq!(source("192.168.1.7"), Ipv4Addr::new(192, 168, 1, 7));
        for client in ["127.0.0.1", "10.78.0.1", "10.79.0.3", "0.0.0.0", "::1"] {
            assert!(STAND_INS.contains(&source(client).to_bits()), "{client}");
        }
    }
}
