//! The cluster's floating addresses, which clients find by ARP and NDP.
//!
//! The former holder finishes its TCP connections: the new holder forwards their segments to it, and it answers the
//! clients directly.
//!
//! Invariant: without a lease, a node neither announces the addresses nor accepts new connections at them.

use super::counters::DropReason;
use super::rx::{Ingress, Rx};
use super::stack::Stack;
use super::tx::{Hop, Tx, TxPath};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::address::{Prefix, network_of};
use rayos_socket::ip::IpHeader;
use rayos_socket::packet::{Endpoint, protocol};
use rayos_tcp::Flow;
use smoltcp::wire::{EthernetAddress, TcpPacket};

const ANNOUNCE_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Announcements never end, because a host that has missed them may keep the old holder for hours.
const ANNOUNCE_INTERVAL_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct ClusterAddresses {
    addresses: Vec<IpAddr>,
    /// The one of `addresses` at which only published ports answer.
    application_address: Option<Ipv4Addr>,
    /// The interface that has the addresses, or had them last.
    interface: Option<usize>,
    /// The end of the lease, while the interface has the addresses.
    expiry: Option<Instant>,
    /// The former holder, while it has connections.
    predecessor: Option<EthernetAddress>,
    announce_at: Instant,
    announce_interval: Duration,
}

impl ClusterAddresses {
    /// The addresses, whichever node holds them.
    pub fn configured(&self) -> &[IpAddr] {
        &self.addresses
    }

    /// The addresses at which the holder offers its own services, such as SSH and the dashboard.
    pub fn for_nodes(&self) -> &[IpAddr] {
        let count = self.addresses.len() - usize::from(self.application_address.is_some());
        &self.addresses[..count]
    }

    pub const fn application_address(&self) -> Option<Ipv4Addr> {
        self.application_address
    }

    pub fn is_held(&self, now: Instant) -> bool {
        self.expiry.is_some_and(|end| now < end)
    }

    pub fn held_on(&self, interface: usize) -> &[IpAddr] {
        if self.expiry.is_some() && self.interface == Some(interface) {
            &self.addresses
        } else {
            &[]
        }
    }

    /// Whether the interface may have connections at this address.
    pub(super) fn is_used_on(&self, interface: usize, address: IpAddr) -> bool {
        self.interface == Some(interface) && self.addresses.contains(&address)
    }

    /// Returns the interface for a packet from the IPv6 address to its own /64, which no router needs to advertise.
    pub(super) fn link_to(&self, source: Option<IpAddr>, destination: IpAddr) -> Option<usize> {
        let interface = self.interface?;
        let source = source.filter(|it| it.is_ipv6() && self.addresses.contains(it))?;
        (network_of(source) == network_of(destination)).then_some(interface)
    }
}

impl Stack {
    pub fn set_cluster_addresses(
        &mut self,
        for_nodes: Vec<IpAddr>,
        for_applications: Option<Ipv4Addr>,
    ) {
        self.release_cluster_addresses();
        self.cluster.addresses = for_nodes;
        self.cluster
            .addresses
            .extend(for_applications.map(IpAddr::V4));
        self.cluster.application_address = for_applications;
    }

    /// Selects the interface for the addresses: the one on their network, or else for IPv6 alone the uplink.
    pub fn cluster_interface(&self, addresses: &[IpAddr]) -> Result<usize, &'static str> {
        let is_taken = |address: &IpAddr| {
            self.addresses().any(|own| own == *address)
                || self.routes().any(|route| route.gateway == Some(*address))
        };
        if addresses.iter().any(is_taken) {
            return Err("it belongs to this node or to its router");
        }

        let mut nics = self
            .interfaces()
            .filter(|(_, it)| it.is_primary && it.port().is_some());
        let found = match addresses.iter().min_by_key(|it| it.is_ipv6()).copied() {
            Some(IpAddr::V4(address)) => nics.find(|(_, nic)| {
                nic.ipv4.iter().any(|own| own.contains(address.into()))
                    && !nic.is_broadcast(address)
            }),
            Some(address) => match self.routes.find(address, |_| true) {
                Some(route) => {
                    let port = self.interfaces[route.interface].port();
                    nics.find(|(_, nic)| nic.port() == port)
                }
                None => nics.find(|(index, _)| self.is_on_uplink(*index)),
            },
            None => None,
        };

        let (index, nic) = found.ok_or("the address is outside this node's subnet")?;
        if !nic.is_up {
            return Err("the link is down");
        }
        Ok(index)
    }

    /// Returns the cluster's IPv4 address and the uplink's subnet, if the address is in no subnet of this node.
    pub fn stranded_cluster_address(&self) -> Option<(IpAddr, Prefix)> {
        let address = *self.cluster.addresses.iter().find(|it| it.is_ipv4())?;
        let mut nics = self.interfaces().filter(|(_, it)| it.is_primary);
        if nics.any(|(_, nic)| nic.ipv4.iter().any(|own| own.contains(address))) {
            return None;
        }

        let own = self.interfaces[self.uplink_interface()?].ipv4.first()?;
        // A link-local address means that the DHCP server is away, not that the subnet has changed.
        let is_link_local = matches!(own.address, IpAddr::V4(it) if it.is_link_local());
        (!is_link_local).then(|| (address, own.network()))
    }

    pub fn release_cluster_addresses(&mut self) {
        let cluster = &mut self.cluster;
        cluster.expiry = None;
        cluster.predecessor = None;
        if let Some(index) = cluster.interface {
            let floating = &mut self.interfaces[index].floating;
            floating.retain(|it| !cluster.addresses.contains(it));
        }
    }

    /// Must run before frames are read, so that a node that was paused does not answer the requests in its queue.
    #[inline]
    pub fn expire_cluster_addresses(&mut self, now: Instant) {
        if self.cluster.expiry.is_some_and(|end| now >= end) {
            self.release_cluster_addresses();
        }
    }
}

impl Tx<'_> {
    /// Takes or keeps the addresses until `expiry`, and announces them if that is due.
    pub fn hold_cluster_addresses(
        &mut self,
        interface: usize,
        expiry: Instant,
        predecessor: Option<[u8; 6]>,
    ) {
        let stack = &mut *self.stack;
        if stack.cluster.held_on(interface).is_empty() {
            stack.release_cluster_addresses();
            let floating = &mut stack.interfaces[interface].floating;
            floating.extend_from_slice(&stack.cluster.addresses);
            stack.cluster.interface = Some(interface);
            stack.cluster.announce_at = self.now;
            stack.cluster.announce_interval = ANNOUNCE_INTERVAL_MIN;
        }
        let cluster = &mut stack.cluster;
        cluster.expiry = Some(expiry);
        cluster.predecessor = predecessor.map(EthernetAddress);
        if self.now < cluster.announce_at {
            return;
        }
        cluster.announce_at = self.now + cluster.announce_interval;
        cluster.announce_interval = ANNOUNCE_INTERVAL_MAX.min(cluster.announce_interval.doubled(1));
        for address in cluster.addresses.clone() {
            match address {
                IpAddr::V4(address) => self.send_arp_announcement(interface, address),
                IpAddr::V6(address) => self.advertise(interface, address, None),
            }
        }
    }
}

impl Rx<'_> {
    /// Returns the flow of a TCP segment that continues a connection to a cluster address.
    pub(super) fn continued_cluster_flow(
        &self,
        ingress: &Ingress,
        header: &IpHeader,
        packet: &[u8],
    ) -> Option<Flow> {
        let cluster = &self.tx.stack.cluster;
        let applies = cluster.is_used_on(ingress.interface, header.destination)
            && header.protocol == protocol::TCP
            && header.fragment.is_none()
            && !ingress.is_multicast;
        if !applies {
            return None;
        }
        let segment = TcpPacket::new_checked(packet.get(header.payload_start..header.end)?).ok()?;
        if segment.syn() {
            return None;
        }
        let local = Endpoint::new(header.destination, segment.dst_port());
        let remote = Endpoint::new(header.source, segment.src_port());
        Some(Flow::new(ingress.tenant, local, remote))
    }

    /// Forwards a segment of an unknown connection to the former holder; returns whether it was consumed.
    ///
    /// `flow` comes from `continued_cluster_flow`, which has checked the segment's lengths.
    pub(super) fn maybe_forward_to_predecessor(
        &mut self,
        ingress: &Ingress,
        header: &IpHeader,
        packet: &[u8],
        flow: Flow,
    ) -> bool {
        let Some(mac) = self.tx.stack.cluster.predecessor else {
            return false;
        };
        if self.tcp.has_flow(flow) || self.is_hooked_flow(ingress, header, packet) {
            return false;
        }

        let segment = &packet[header.payload_start..header.end];
        let tcp_header = &segment[..TcpPacket::new_unchecked(segment).header_len().into()];
        if self.tcp.acknowledges_cookie(self.tx.now, flow, tcp_header) {
            return false;
        }

        let path = TxPath {
            interface: ingress.interface,
            tenant: Tenant::KERNEL,
            source: header.source,
            destination: header.destination,
            hop: Hop::Direct(mac),
            mtu: self.tx.stack.interfaces[ingress.interface].port_mtu,
        };
        let forwarded = self.tx.forward_segment(path, ingress, header, packet);
        if forwarded.is_none() {
            self.drop_at(ingress.interface, DropReason::NotForUs);
        }
        true
    }
}
