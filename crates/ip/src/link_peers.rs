//! Nodes of the cluster that are on the link, whatever their subnet.
//!
//! When a DHCP server hands out another subnet, each node moves when it next asks, which may be hours after the others.
//! Nodes therefore announce themselves to 255.255.255.255, which no router forwards, and the sender of such an
//! announcement is reached without a router.
//!
//! Another host on the link can replay an announcement from any address. Only an interface that uses DHCP believes
//! announcements, because there such a host can already set the routes by posing as the server.

use super::stack::Stack;
use core::net::IpAddr;
use rayos_base::sorted::SortedMap;

#[derive(Clone, Copy, PartialEq, Eq)]
struct LinkPeer {
    interface: usize,
    address: IpAddr,
}

/// The latest address of each node, by node ID.
#[derive(Default)]
pub(crate) struct LinkPeers(SortedMap<u8, LinkPeer>);

impl LinkPeers {
    /// The interface on whose link a node has this address.
    pub(crate) fn interface_of(&self, address: IpAddr) -> Option<usize> {
        let peer = self.0.values().find(|it| it.address == address)?;
        Some(peer.interface)
    }
}

impl Stack {
    /// Whether the interface leads to the other nodes, and has its address from DHCP.
    pub fn has_leased_peer_network(&self, interface: usize) -> bool {
        let is_peer_interface = self.peer_interface().is_some_and(|it| it.0 == interface);
        is_peer_interface && self.dhcp.has_client(interface)
    }

    /// Notes that a node has announced itself from `address` on the link of `interface`.
    pub fn add_link_peer(&mut self, node: u8, interface: usize, address: IpAddr) {
        let peer = LinkPeer { interface, address };
        if self.link_peers.0.insert(node, peer) != Some(peer) {
            // The cache may have the former owner of the address, whom it would probe for three seconds.
            self.neighbours.forget(interface, address);
        }
    }
}
