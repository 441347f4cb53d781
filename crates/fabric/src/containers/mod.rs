//! The container network: routing and NAT for Linux containers.
//!
//! Every packet belongs to a tracked flow, and replies return the way that it came. The first packet of a container's
//! flow waits in its endpoint until the caller has a [`Decision`]. Nodes trust each other's decisions.
//!
//! Limits: containers take at most half of the flows, and one of them an eighth. The clients of ports leave a quarter
//! alone, and one of them takes half of its port's share. Flows expire when others open, so there is no timer.
//! Invariant: a packet leaves a card only with the address of an endpoint on that card, and its `gateway_mac`.

mod handover;
mod lan;
mod output;
mod sources;
#[cfg(test)]
mod tests;
mod uploads;

pub use handover::HandOverCounts;
pub use lan::{LanLink, claimed_addresses};
pub use sources::{FixedSource, SourceRules};
pub use uploads::UploadStats;

use self::handover::{DATAGRAM_MARK, HeldPackets, Outbox};
use crate::contacts::ContactWatch;
use crate::failover::NameServerFailover;
use crate::headers::{ACK, ETHERNET_BYTES, IPV4, RST, SYN, array_at, be16_at};
use crate::names::NameQuery;
use crate::router::{Conntrack, InterfaceTuple, NAT_PORTS, ipv4};
use crate::tunnel::{CIPHER_TRAILER_BYTES, TunnelCipher};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use core::ops::Range;
use rayos_base::digest::sha256;
use rayos_base::network_port::Offload;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_firewall::PacketTuple;
use rayos_ip::forwarding::{
    ECHO_REPLY, ECHO_REQUEST, GATEWAY, NatTuple, PacketHook, RoutedPacket, is_on_container_network,
};
use rayos_ip::interface::LOOPBACK;
use rayos_ip::rx::Rx;
use rayos_ip::stack::Stack;
use rayos_ip::tx::{Hop, Tx};
use rayos_socket::address::is_valid_source;
use rayos_socket::ip::IpHeader;
use rayos_socket::packet::protocol::{ICMP, TCP, UDP};
use rayos_socket::packet::{Direction, Endpoint};
use rayos_tcp::segment::SendError;
use serde::{Deserialize, Serialize};

/// The stack's port index for the cards of containers.
pub const CARD_PORT: usize = usize::MAX;
/// The source of all frames to containers.
const GATEWAY_MAC: [u8; 6] = [2, 0, 10, 78, 0, 1];
/// With the tunnel's headers, a packet fits an Ethernet frame.
pub const MTU: u16 = 1440;
pub const TUNNEL_PORT: u16 = 7079;
/// Some images expect Docker's name server at this address.
pub const DOCKER_NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The packets of a container that wait for a decision.
const REQUESTS_MAX: usize = 128;
const REQUEST_BYTES_MAX: usize = 64 << 10;
const ENDPOINTS_MAX: usize = 128;
/// The owners in the flow table: the containers of all nodes, the node's sockets, and the clients of each port.
const CONTAINER_OWNER: u8 = 0;
const STACK_OWNER: u8 = 1;
const CLIENT_OWNER_FIRST: u8 = 128;
/// The source ports that only root may use, as Linux's NFS client chooses them.
const RESERVED_PORTS: Range<u16> = 665..1024;
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Each new flow pays for this many entries of a search for finished flows.
const SCAN_CREDIT_PER_FLOW: usize = 64;
/// A bucket must hold a few rows of segments.
const BURST_BYTES_MIN: u64 = 128 << 10;

/// The address of the scheduled replica in this slot, on whichever node.
pub const fn replica_address(slot: u16) -> Ipv4Addr {
    let [high, low] = slot.to_be_bytes();
    Ipv4Addr::new(10, 79, high, low)
}

const fn is_replica_address(address: Ipv4Addr) -> bool {
    matches!(address.octets(), [10, 79, _, _])
}

pub fn is_name_server(to: SocketAddrV4) -> bool {
    to.port() == crate::names::PORT && [GATEWAY, DOCKER_NAME_SERVER].contains(to.ip())
}

/// Where packets enter and leave the router.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Side {
    Container,
    /// The node's own sockets.
    Stack,
    Interface(u8),
    /// The tunnel to this node.
    Node(u8),
}

type SideTuple = InterfaceTuple<Side>;

/// A container's place in the network. The members of a pod have the same address.
pub struct ContainerEndpoint {
    pub address: Ipv4Addr,
    /// Further addresses that lead here: that of its replica, and that in a virtual network.
    pub aliases: Vec<Ipv4Addr>,
    pub card: Option<[u8; 6]>,
    /// The destination of its frames. Only its namespace knows it, so others on the card cannot forge its address.
    pub gateway_mac: [u8; 6],
    pub lan: Option<LanLink>,
    /// The inner port for each protocol and port that only this node publishes.
    pub ports: SortedMap<(u8, u16), u16>,
    /// Whether these ports take new clients.
    pub is_ready: bool,
    /// Whether its tenant may use the network.
    pub is_allowed: bool,
    /// Whether NAT gives its flows from reserved ports such a port too. NFS servers demand that.
    pub keeps_reserved_ports: bool,
    /// What it has sent and received.
    pub bytes: u64,
    /// What it has sent to other hosts, in flows that it has opened.
    pub uploads: UploadStats,
    pub contacts: ContactWatch,
    /// The IP packets that wait for a decision.
    pub requests: VecDeque<Vec<u8>>,
    /// Set whenever the endpoint has had traffic, so that its owner looks at the counters and the requests.
    pub has_traffic: Rc<Cell<bool>>,
    bucket: Option<TokenBucket>,
    failover: NameServerFailover,
}

/// Dropping the last handle removes the endpoint, and resets its connections.
pub type EndpointHandle = Rc<RefCell<ContainerEndpoint>>;

impl ContainerEndpoint {
    pub fn set_bandwidth(&mut self, bytes_per_s: Option<u64>) {
        if self.bucket.as_ref().map(TokenBucket::rate_per_s) != bytes_per_s {
            let bucket = |rate| TokenBucket::new(rate, BURST_BYTES_MIN.max(rate / 4));
            self.bucket = bytes_per_s.map(bucket);
        }
    }

    fn maybe_charge(&mut self, now: Instant, bytes: usize) -> bool {
        let bytes = bytes as u64;
        let bucket = self.bucket.as_mut();
        if !self.is_allowed || bucket.is_some_and(|it| it.take(now, bytes).is_err()) {
            return false;
        }
        self.bytes += bytes;
        self.has_traffic.set(true);
        true
    }

    fn refund(&mut self, bytes: usize) {
        self.bytes -= bytes as u64;
        if let Some(bucket) = &mut self.bucket {
            bucket.refund(bytes as u64);
        }
    }

    fn queue_request(&mut self, packet: RoutedPacket<'_>) {
        let queued_bytes: usize = self.requests.iter().map(Vec::len).sum();
        if self.requests.len() < REQUESTS_MAX && queued_bytes < REQUEST_BYTES_MAX {
            let (mut frame, _) = packet.to_frame(true);
            self.requests.push_back(frame.split_off(ETHERNET_BYTES));
            self.has_traffic.set(true);
        }
    }
}

/// What the scheduler knows about the Linux services of the cluster.
#[derive(Default, PartialEq)]
pub struct ClusterRoutes {
    pub own_node: u8,
    /// The node of each replica.
    pub replicas: SortedMap<Ipv4Addr, u8>,
    /// The destination of each replica that is migrating.
    pub migrations: SortedMap<Ipv4Addr, u8>,
    /// The servers for each protocol and published port.
    pub published: SortedMap<(u8, u16), Vec<SocketAddrV4>>,
    /// The same for the ports that the nodes need themselves. They are open only at the applications' address.
    pub application_ports: SortedMap<(u8, u16), Vec<SocketAddrV4>>,
    /// The same for the ports that containers with the host's network reach at `localhost`.
    pub loopback_ports: SortedMap<(u8, u16), Vec<SocketAddrV4>>,
    /// The published TCP ports that the node's own sockets serve.
    pub balanced_ports: SortedSet<u16>,
    pub lost_nodes: SortedSet<u8>,
    pub sources: SourceRules,
}

pub struct TunnelPeer {
    pub address: Ipv4Addr,
    pub cipher: Box<dyn TunnelCipher>,
}

/// What becomes of a packet with which a container opens a flow.
pub enum Decision {
    Refuse,
    /// Replies with this datagram.
    Answer(Vec<u8>),
    /// Leads the flow here, which may be any address.
    Forward(SocketAddrV4),
    /// The same, from another source address.
    ForwardFrom(Ipv4Addr, SocketAddrV4),
    /// Lets the flow pass if it leaves the node by the external card.
    Masquerade,
}

pub struct ContainerRouter {
    endpoints: Vec<EndpointHandle>,
    routes: ClusterRoutes,
    pub peers: SortedMap<u8, TunnelPeer>,
    /// Outlasts a peer's keys, which may expire while it restarts.
    boot_ids: SortedMap<u8, u64>,
    /// The tunnels whose flows the next `step` ends.
    restarted: SortedSet<Side>,
    /// The clients and servers whose flows the next `step` ends.
    disconnected: SortedSet<(Ipv4Addr, Ipv4Addr)>,
    pub connections: Conntrack<Side>,
    outboxes: SortedMap<u8, Outbox>,
    last_batch: u32,
    held: HeldPackets,
    /// The servers of the ports that replicas had on this node before they left. The mesh turns to a replica's new node
    /// only when the plan shows the move.
    former_ports: SortedMap<(u8, u16), SocketAddrV4>,
    /// Whether containers that have left this node keep their connections to the outside through it.
    is_relaying: bool,
    /// The flows for which the table had no room.
    pub refused_count: u64,
    are_routes_changed: bool,
    rules_version: u64,
    last_host: u8,
    sweep_at: Instant,
    scan_credit: usize,
    secret: [u8; 16],
}

impl ContainerRouter {
    pub fn new(connections_max: usize, secret: [u8; 16]) -> Self {
        Self {
            endpoints: Vec::new(),
            routes: ClusterRoutes::default(),
            peers: SortedMap::default(),
            boot_ids: SortedMap::default(),
            restarted: SortedSet::new(),
            disconnected: SortedSet::new(),
            connections: Conntrack::new(connections_max),
            outboxes: SortedMap::default(),
            last_batch: 0,
            held: HeldPackets::default(),
            former_ports: SortedMap::default(),
            is_relaying: true,
            refused_count: 0,
            are_routes_changed: false,
            rules_version: 0,
            last_host: 1,
            sweep_at: Instant::ZERO,
            scan_credit: 0,
            secret,
        }
    }

    pub fn is_in_use(&self) -> bool {
        !self.endpoints.is_empty() || self.needs_tunnel()
    }

    pub fn needs_tunnel(&self) -> bool {
        !self.routes.replicas.is_empty()
    }

    /// Returns an address that the node needs and that a container may hide, with its role. `dns` is the boot setting.
    pub fn find_overlap(&self, stack: &Stack, dns: &[IpAddr]) -> Option<(&'static str, IpAddr)> {
        if !self.is_in_use() {
            return None;
        }
        let mut needed = Vec::from_iter(stack.addresses().map(|it| ("address", it)));
        let gateways = stack.routes().filter_map(|it| it.gateway);
        needed.extend(gateways.map(|it| ("gateway", it)));
        let servers = stack.name_servers(dns);
        needed.extend(servers.iter().map(|it| ("name server", *it)));
        needed
            .into_iter()
            .find(|(_, it)| is_on_container_network(*it))
    }

    pub fn set_routes(&mut self, mut routes: ClusterRoutes) {
        // The source of a migration announces the move before the plan shows it.
        for (address, node) in &routes.migrations {
            if self.routes.migrations.get(address) == Some(node)
                && self.routes.replicas.get(address) == Some(node)
            {
                routes.replicas.insert(*address, *node);
            }
        }

        self.former_ports
            .retain(|_, it| routes.replicas.contains_key(it.ip()));
        self.are_routes_changed |= routes != self.routes;
        self.routes = routes;
    }

    /// A node with a new boot ID has lost its flows, even if it never counted as gone.
    pub fn set_boot_id(&mut self, node: u8, boot_id: u64) {
        let previous = self.boot_ids.insert(node, boot_id);
        if previous.is_some_and(|it| it != boot_id) {
            self.restarted.insert(Side::Node(node));
            self.are_routes_changed = true;
        }
    }

    /// Ends the flows between two containers.
    pub fn disconnect(&mut self, pair: [Ipv4Addr; 2]) {
        let [first, second] = pair.map(|it| self.local_address(it).unwrap_or(it));
        self.disconnected.extend([(first, second), (second, first)]);
        self.are_routes_changed = true;
    }

    /// Returns a free address in the range of this node. They take turns, so that none is reused soon.
    pub fn next_address(&mut self, node: u8) -> Ipv4Addr {
        loop {
            self.last_host = self.last_host.wrapping_add(1).max(2);
            let address = Ipv4Addr::new(10, 78, node, self.last_host);
            if self.local_address(address).is_none() {
                return address;
            }
        }
    }

    /// `namespace` is the name of the container, or of its pod.
    pub fn add_endpoint(&mut self, address: Ipv4Addr, namespace: &str) -> Option<EndpointHandle> {
        let digest = sha256(&[&self.secret, &address.octets(), namespace.as_bytes()]);
        let [a, b, c, d, e, ..] = digest;
        if self.endpoints.len() >= ENDPOINTS_MAX {
            return None;
        }
        let endpoint = Rc::new(RefCell::new(ContainerEndpoint {
            address,
            aliases: Vec::new(),
            card: None,
            lan: None,
            gateway_mac: [2, a, b, c, d, e],
            ports: SortedMap::default(),
            is_ready: false,
            is_allowed: true,
            keeps_reserved_ports: false,
            bytes: 0,
            uploads: UploadStats::default(),
            contacts: ContactWatch::default(),
            requests: VecDeque::new(),
            has_traffic: Rc::default(),
            bucket: None,
            failover: NameServerFailover::default(),
        }));
        self.endpoints.push(endpoint.clone());
        self.are_routes_changed = true;
        Some(endpoint)
    }

    /// Connects an endpoint to the card of its sandbox.
    pub fn set_card(&mut self, endpoint: &EndpointHandle, card: [u8; 6]) {
        endpoint.borrow_mut().card = Some(card);
        self.are_routes_changed = true;
    }

    /// The endpoint that sends and receives at this address.
    fn endpoint(&self, address: Ipv4Addr) -> Option<&EndpointHandle> {
        self.endpoints.iter().find(|endpoint| {
            let endpoint = endpoint.borrow();
            endpoint.address == address && endpoint.card.is_some()
        })
    }

    /// The own address of the container on this node to which `address` leads.
    pub fn local_address(&self, address: Ipv4Addr) -> Option<Ipv4Addr> {
        let mut endpoints = self.endpoints.iter().map(|it| it.borrow());
        let found = endpoints.find(|it| it.address == address || it.aliases.contains(&address))?;
        Some(found.address)
    }

    /// The servers that are ready for clients of this port of the node, if it is published.
    pub fn published(&self, protocol: u8, port: u16) -> Option<Vec<SocketAddrV4>> {
        for endpoint in self.endpoints.iter().map(|it| it.borrow()) {
            if let Some(inner) = endpoint.ports.get(&(protocol, port)) {
                let server = SocketAddrV4::new(endpoint.address, *inner);
                return Some(Vec::from_iter(endpoint.is_ready.then_some(server)));
            }
        }
        let mut servers = match self.former_ports.get(&(protocol, port)) {
            Some(server) => Vec::from([*server]),
            None => self.routes.published.get(&(protocol, port))?.clone(),
        };
        servers.retain(|it| self.can_reach(*it.ip()));
        Some(servers)
    }

    /// Like `published`, for clients of the applications' address.
    pub fn published_for_applications(&self, protocol: u8, port: u16) -> Option<Vec<SocketAddrV4>> {
        let own = self.routes.application_ports.get(&(protocol, port));
        own.map(|it| self.reachable(it))
            .or_else(|| self.published(protocol, port))
    }

    /// The ready servers of one of the `host_ports`.
    pub fn published_on_loopback(&self, protocol: u8, port: u16) -> Option<Vec<SocketAddrV4>> {
        Some(self.reachable(self.routes.loopback_ports.get(&(protocol, port))?))
    }

    /// The protocol and the number of each port that containers with the host's network have at `localhost`.
    pub fn host_ports(&self) -> impl Iterator<Item = (u8, u16)> {
        self.routes.loopback_ports.keys().copied()
    }

    fn reachable(&self, servers: &[SocketAddrV4]) -> Vec<SocketAddrV4> {
        Vec::from_iter(
            servers
                .iter()
                .copied()
                .filter(|it| self.can_reach(*it.ip())),
        )
    }

    /// Whether this container is on this node, or behind a tunnel that has keys.
    pub fn can_reach(&self, address: Ipv4Addr) -> bool {
        match self.tunnel_to(address) {
            Some(node) => node == self.routes.own_node || self.peers.contains_key(&node),
            None => self.local_address(address).is_some(),
        }
    }

    /// The tunnel that leads to a replica, unless the replica is settled on this node.
    fn tunnel_to(&self, address: Ipv4Addr) -> Option<u8> {
        let node = *self.routes.replicas.get(&address)?;
        (node != self.routes.own_node || self.is_arriving(address)).then_some(node)
    }

    /// Notes that a query of `client` is forwarded, and moves the name servers that have failed it to the end.
    pub fn order_name_servers(&self, now: Instant, client: Ipv4Addr, servers: &mut [Ipv4Addr]) {
        if let Some(endpoint) = self.endpoint(client)
            && !servers.is_empty()
        {
            let skip_count = endpoint.borrow_mut().failover.on_query(now);
            servers.rotate_left(skip_count % servers.len());
        }
    }

    /// The addresses that a container gave a flow which reached the node's sockets as `tuple`.
    pub fn original_tuple(&self, tuple: NatTuple) -> Option<NatTuple> {
        let reply = SideTuple::new(Side::Stack, tuple.reversed());
        Some(self.connections.peek(reply)?.tuple.reversed())
    }

    /// Whether a client has an open TCP connection to the container at this address.
    pub fn has_clients(&self, address: Ipv4Addr) -> bool {
        let mut flows = self.connections.entries.values();
        flows.any(|it| *it.egress.tuple.to.ip() == address && it.is_established())
    }

    /// Whether `step` has work.
    pub fn is_due(&self) -> bool {
        self.are_routes_changed || self.endpoints.iter().any(|it| Rc::strong_count(it) == 1)
    }

    /// Tells the stack the containers' addresses. Ends the flows that have lost an end, or that the firewall no longer allows.
    pub fn step(&mut self, rx: &mut Rx<'_>) {
        if !self.outboxes.is_empty() {
            self.send_batches(&mut rx.tx);
        }

        let rules_version = rx.tx.stack.firewall.rules_version();
        let are_rules_changed = rules_version != self.rules_version;
        if !self.is_due() && !are_rules_changed {
            return;
        }
        self.rules_version = rules_version;
        self.are_routes_changed = false;
        self.endpoints.retain(|it| Rc::strong_count(it) > 1);
        let local = self.endpoints.iter().map(|it| it.borrow().address);
        let addresses = local.chain(self.routes.replicas.keys().copied());
        rx.tx.stack.container_addresses = addresses.map(IpAddr::V4).collect();

        // The members of a pod have the same link.
        let links = &mut rx.tx.stack.vm_nics.vlan_links;
        links.clear();
        for link in self
            .endpoints
            .iter()
            .filter_map(|it| it.borrow().vlan_link())
        {
            if !links.contains(&link) {
                links.push(link);
            }
        }

        self.follow_replicas();
        let mut ended = Vec::new();
        for (&ingress, flow) in &self.connections.entries {
            let is_denied = are_rules_changed && !passes_firewall(&mut rx.tx, ingress, flow.egress);
            if is_denied || !self.has_both_ends(ingress, flow.egress) {
                ended.push(ingress);
            }
        }
        self.restarted.clear();
        self.disconnected.clear();
        for ingress in ended {
            self.abort(rx, ingress);
        }
        self.release_held_packets(rx);
    }

    fn has_both_ends(&self, ingress: SideTuple, egress: SideTuple) -> bool {
        let is_here = |address| self.endpoint(address).is_some() || self.is_arriving(address);
        let has_client = match ingress.interface {
            Side::Container => is_here(*ingress.tuple.from.ip()),
            Side::Node(node) => !self.routes.lost_nodes.contains(&node),
            _ => true,
        };
        let server = egress.tuple.to.ip();
        let has_server = match egress.interface {
            Side::Container => is_here(*server),
            Side::Node(node) if is_replica_address(*server) => {
                self.routes.replicas.get(server) == Some(&node)
            }
            // The client has left that node, and the server is reached only from there.
            Side::Node(node) => !self.routes.lost_nodes.contains(&node),
            Side::Interface(_) => self.is_relaying || !matches!(ingress.interface, Side::Node(_)),
            Side::Stack => true,
        };
        let is_forgotten = self.restarted.contains(&ingress.interface)
            || self.restarted.contains(&egress.interface);
        let is_disconnected = self
            .disconnected
            .contains(&(*ingress.tuple.from.ip(), *server));
        has_client && has_server && !is_forgotten && !is_disconnected
    }

    /// Takes a frame whose source is the card that sent it. Returns false if it should be offered again.
    pub fn on_frame(
        router: &RefCell<Self>,
        rx: &mut Rx<'_>,
        frame: &[u8],
        offload: Offload,
    ) -> bool {
        let Some((ip, endpoint)) = router.borrow().check_source(frame) else {
            return true;
        };
        if !endpoint.borrow_mut().maybe_charge(rx.tx.now, frame.len()) {
            return true;
        }
        let bytes = &frame[ETHERNET_BYTES..];
        let Some(mut packet) = RoutedPacket::from_header(&ip, bytes) else {
            rx.reassemble_for_hook(&ip, bytes);
            return true;
        };
        if let Offload::Segments { segment_bytes, .. } = offload {
            packet.segment_bytes = segment_bytes.into();
        }
        let is_busy = router.borrow_mut().on_container_packet(rx, packet) == Err(SendError::Busy);
        if is_busy {
            endpoint.borrow_mut().refund(frame.len());
        } else if !router.borrow().is_udp_reply(packet.tuple) {
            endpoint.borrow_mut().contacts.on_sent(&packet);
        }
        !is_busy
    }

    /// Whether a container's datagram answers a client. Such a datagram is no evidence against the container, or a
    /// stranger could make a server look like a scanner by asking from many forged addresses.
    fn is_udp_reply(&self, tuple: NatTuple) -> bool {
        let ingress = SideTuple::new(Side::Container, tuple);
        tuple.protocol == UDP && self.connections.is_reply(ingress)
    }

    fn check_source(&self, frame: &[u8]) -> Option<(IpHeader, EndpointHandle)> {
        let ip = IpHeader::parse(frame.get(ETHERNET_BYTES..)?).ok()?;
        let endpoint = self.endpoint(ipv4(ip.source)?)?;
        let is_own = endpoint.borrow().card == array_at(frame, 6);
        let is_routed =
            frame.starts_with(&endpoint.borrow().gateway_mac) && be16_at(frame, 12) == Some(IPV4);
        (is_own && is_routed).then(|| (ip, endpoint.clone()))
    }

    fn on_container_packet(
        &mut self,
        rx: &mut Rx<'_>,
        packet: RoutedPacket<'_>,
    ) -> Result<(), SendError> {
        if self.is_arriving(*packet.tuple.from.ip()) {
            self.held.push(Side::Container, packet);
            return Ok(());
        }

        // One socket may ask for names of the project and for others.
        let is_query = packet.tuple.protocol == UDP && is_name_server(packet.tuple.to);
        if !is_query && let Some(result) = self.follow_flow(rx, Side::Container, packet) {
            return result;
        }
        match self.endpoint(*packet.tuple.from.ip()) {
            Some(endpoint) if opens_flow(packet) => endpoint.borrow_mut().queue_request(packet),
            _ => self.refuse(rx, Side::Container, packet),
        }
        Ok(())
    }

    /// Forwards a packet, if it belongs to a flow.
    fn follow_flow(
        &mut self,
        rx: &mut Rx<'_>,
        side: Side,
        packet: RoutedPacket<'_>,
    ) -> Option<Result<(), SendError>> {
        let ingress = SideTuple::new(side, packet.tuple);
        if packet.tuple.protocol == ICMP && !matches!(packet.flags(), ECHO_REQUEST | ECHO_REPLY) {
            const QUOTED_DESTINATION: usize = 16;
            let subject: [u8; 4] = array_at(packet.payload, QUOTED_DESTINATION)?;
            if side == Side::Container && subject != packet.tuple.from.ip().octets() {
                return None;
            }
            let mut message = [packet.header, packet.payload].concat();
            let egress = self.connections.translate_error(ingress, &mut message)?;
            let (header, quoted) = message.split_at(packet.header.len());
            return Some(self.send(rx, egress, RoutedPacket::new(egress.tuple, header, quoted)));
        }
        let egress = self.connections.follow(rx.tx.now, ingress, packet)?;
        let result = self.send(rx, egress, packet);
        if result.is_ok() {
            self.inspect(ingress, egress, packet.payload);
        }
        Some(result)
    }

    fn inspect(&self, ingress: SideTuple, egress: SideTuple, payload: &[u8]) {
        let is_outbound = match egress.interface {
            Side::Interface(_) => true,
            Side::Node(_) => !is_on_container_network((*egress.tuple.to.ip()).into()),
            Side::Container | Side::Stack => false,
        };
        if ingress.interface == Side::Container
            && is_outbound
            && self.connections.entries.contains_key(&ingress)
            && let Some(endpoint) = self.endpoint(*ingress.tuple.from.ip())
        {
            endpoint.borrow_mut().uploads.on_sent(payload);
        }
        let is_answer = is_name_server(egress.tuple.from) && !payload.is_empty();
        if is_answer && let Some(endpoint) = self.endpoint(*egress.tuple.to.ip()) {
            endpoint.borrow_mut().failover.on_answer();
        }
    }

    /// Acts on one of an endpoint's requests.
    pub fn decide(&mut self, rx: &mut Rx<'_>, packet: RoutedPacket<'_>, decision: Decision) {
        let tuple = packet.tuple;
        // An earlier request may have opened the flow, and chosen another replica.
        if !is_name_server(tuple.to) && self.follow_flow(rx, Side::Container, packet).is_some() {
            return;
        }
        let egress = match decision {
            Decision::Refuse => None,
            Decision::Answer(payload) => {
                let answer = RoutedPacket::new(tuple.reversed(), packet.header, &payload);
                return self.send_own(rx, Side::Container, answer);
            }
            Decision::Forward(to) => self.route(&rx.tx, NatTuple { to, ..tuple }),
            Decision::ForwardFrom(source, to) => {
                self.route(&rx.tx, NatTuple { to, ..tuple })
                    .map(|mut egress| {
                        egress.tuple.from.set_ip(source);
                        egress
                    })
            }
            Decision::Masquerade => self
                .route(&rx.tx, tuple)
                .filter(|it| is_outside(&rx.tx, *it)),
        };
        self.open(rx, Side::Container, packet, egress);
    }

    fn route(&self, tx: &Tx<'_>, mut tuple: NatTuple) -> Option<SideTuple> {
        let to = *tuple.to.ip();
        let from = *tuple.from.ip();
        let fixed = self.fixed_source(tuple);
        let side = if let Some(node) = self.tunnel_to(to) {
            tuple.from.set_ip(fixed.map_or(from, |it| it.replica));
            self.can_reach(to).then_some(Side::Node(node))?
        } else if let Some(address) = self.local_address(to) {
            self.endpoint(address)?;
            tuple.from.set_ip(fixed.map_or(from, |it| it.address));
            tuple.to.set_ip(address);
            Side::Container
        } else if self.routes.replicas.contains_key(&to) {
            return None;
        } else if to == GATEWAY || tx.stack.is_local_address(to.into()) {
            Side::Stack
        } else {
            let path = tx.path(Tenant::KERNEL, None, to.into(), None)?;
            if !matches!(path.hop, Hop::Neighbour(_)) || !is_valid_source(to.into()) {
                return None;
            }
            tuple.from.set_ip(ipv4(path.source)?);
            Side::Interface(path.interface as u8)
        };
        Some(SideTuple::new(side, tuple))
    }

    /// Starts a flow with this packet, or refuses it if there is no way.
    fn open(
        &mut self,
        rx: &mut Rx<'_>,
        side: Side,
        packet: RoutedPacket<'_>,
        egress: Option<SideTuple>,
    ) {
        let ingress = SideTuple::new(side, packet.tuple);
        if !passes_firewall(&mut rx.tx, ingress, egress.unwrap_or(ingress)) {
            return;
        }
        let Some(mut egress) = egress.filter(|_| opens_flow(packet)) else {
            return self.refuse(rx, side, packet);
        };
        if let Some(source) = self.new_source(rx.tcp, ingress, egress) {
            egress.tuple.from.set_ip(source);
        }
        match self.track(&mut rx.tx, ingress, egress, packet.flags()) {
            Some(tuple) => self.send_own(rx, egress.interface, RoutedPacket { tuple, ..packet }),
            None => self.refused_count += 1,
        }
        self.inspect(ingress, egress, packet.payload);
    }

    fn track(
        &mut self,
        tx: &mut Tx<'_>,
        ingress: SideTuple,
        egress: SideTuple,
        flags: u8,
    ) -> Option<NatTuple> {
        let now = tx.now;
        let from = *ingress.tuple.from.ip();
        let owner = match ingress.interface {
            Side::Container => self.endpoint(from).map(|_| CONTAINER_OWNER)?,
            Side::Node(_) if from != GATEWAY && is_on_container_network(from.into()) => {
                CONTAINER_OWNER
            }
            Side::Stack => STACK_OWNER,
            _ => CLIENT_OWNER_FIRST | ingress.tuple.to.port() as u8,
        };

        // The members of a pod have an endpoint each, with the same address.
        let mut endpoints = self.endpoints.iter().map(|it| it.borrow());
        let keeps_reserved_ports = ingress.interface == Side::Container
            && endpoints.any(|it| it.address == from && it.keeps_reserved_ports);

        let table = &mut self.connections;
        if now >= self.sweep_at {
            self.sweep_at = now + SWEEP_INTERVAL;
            table.sweep(now, has_room);
        }

        self.scan_credit += SCAN_CREDIT_PER_FLOW;
        if self.scan_credit >= table.entries.len() && !has_room(table, owner, from) {
            self.scan_credit = 0;
            table.close_if(|_, it| it.is_finished);
        }
        if !has_room(table, owner, from) {
            return None;
        }

        // Replicas tell a node from the hosts behind its NAT by the port.
        let is_masqueraded = matches!(egress.interface, Side::Interface(_));
        let needs_port = is_masqueraded || table.peek(egress.reversed()).is_some();
        let is_reserved =
            keeps_reserved_ports && RESERVED_PORTS.contains(&ingress.tuple.from.port());
        let ports = if is_reserved {
            RESERVED_PORTS
        } else {
            NAT_PORTS
        };
        let random = needs_port.then_some((&mut tx.stack.prng, ports));
        table
            .on_request(now, owner, flags, ingress, egress, random)
            .ok()
    }

    fn on_tunnel_packet(&mut self, rx: &mut Rx<'_>, outer: RoutedPacket<'_>) -> Option<()> {
        let sender = *outer.tuple.from.ip();
        let (node, peer) = self.peers.iter_mut().find(|(_, it)| it.address == sender)?;
        let node = *node;
        let mut bytes = outer.payload.to_vec();
        let length = bytes.len().checked_sub(CIPHER_TRAILER_BYTES)?;
        peer.cipher.open(&mut bytes)?;

        match &bytes[..length] {
            [DATAGRAM_MARK, datagram @ ..] => self.on_datagram(rx, node, datagram),
            packet => self
                .on_node_packet(rx, node, RoutedPacket::parse(packet)?)
                .ok()?,
        }
        Some(())
    }

    fn on_node_packet(
        &mut self,
        rx: &mut Rx<'_>,
        node: u8,
        packet: RoutedPacket<'_>,
    ) -> Result<(), SendError> {
        let side = Side::Node(node);
        if self.is_arriving(*packet.tuple.to.ip()) {
            self.held.push(side, packet);
            return Ok(());
        }

        let followed = self.follow_flow(rx, side, packet);
        if let Some(result) = followed.or_else(|| self.follow_moving_flow(rx, packet)) {
            return result;
        }

        if !is_barred(&mut rx.tx, side, packet) {
            let egress = self.route(&rx.tx, packet.tuple);
            self.open(
                rx,
                side,
                packet,
                egress.filter(|it| it.interface == Side::Container),
            );
        }
        Ok(())
    }

    /// The containers that may take a new flow which has reached the stack; `None` if it is for the node itself.
    fn servers(
        &self,
        tx: &Tx<'_>,
        side: Side,
        packet: RoutedPacket<'_>,
    ) -> Option<Vec<SocketAddrV4>> {
        let NatTuple { protocol, to, .. } = packet.tuple;
        let address = (*to.ip()).into();
        let is_on_interface = match side {
            Side::Interface(index) => tx.stack.interfaces[usize::from(index)].has_address(address),
            _ => true,
        };
        if !is_on_interface {
            return None;
        }
        if side == Side::Stack && tx.stack.container_addresses.contains(&address) {
            return Some(Vec::from([to]));
        }
        if !opens_flow(packet) {
            return None;
        }
        if self.local_address(*to.ip()).is_some() {
            return Some(Vec::from([to]));
        }
        if tx.stack.cluster.application_address() != Some(*to.ip()) {
            return self.published(protocol, to.port());
        }

        // At the applications' address, the node offers nothing of its own. So no application has the dashboard's origin.
        let is_balanced = protocol == TCP && self.routes.balanced_ports.contains(&to.port());
        let servers = self.published_for_applications(protocol, to.port());
        servers.or_else(|| (protocol != ICMP && !is_balanced).then(Vec::new))
    }
}

impl PacketHook for ContainerRouter {
    fn on_packet(&mut self, rx: &mut Rx<'_>, interface: usize, packet: RoutedPacket<'_>) -> bool {
        let tuple = packet.tuple;
        let from = *tuple.from.ip();
        let is_container = is_on_container_network(from.into())
            && (self.endpoint(from).is_some() || self.routes.replicas.contains_key(&from));
        let side = match (interface, is_container) {
            // The stack has reassembled a container's datagram, which cannot be offered again.
            (LOOPBACK, true) => {
                let _ = self.on_container_packet(rx, packet);
                return true;
            }
            (LOOPBACK, _) => Side::Stack,
            // The source is forged.
            (_, true) => return true,
            (_, false) => Side::Interface(interface as u8),
        };

        let is_for_applications = rx.tx.stack.cluster.application_address() == Some(*tuple.to.ip());
        if (tuple.protocol, tuple.to.port()) == (UDP, TUNNEL_PORT) && !is_for_applications {
            self.on_tunnel_packet(rx, packet);
            return true;
        }
        if is_mesh_query(&rx.tx, packet) {
            return false;
        }
        if side == Side::Stack {
            self.close_flow_of_other_client(rx.tcp, packet);
        }
        if self.follow_flow(rx, side, packet).is_some() {
            return true;
        }

        let Some(servers) = self.servers(&rx.tx, side, packet) else {
            return false;
        };
        if !is_barred(&mut rx.tx, side, packet) {
            let index = rx.tx.stack.prng.below(servers.len().max(1) as u64);
            let server = servers.get(index as usize);
            let egress = server.and_then(|&to| self.route(&rx.tx, NatTuple { to, ..tuple }));
            self.open(rx, side, packet, egress);
        }
        true
    }

    fn has_flow(&self, interface: usize, tuple: NatTuple) -> bool {
        let ingress = SideTuple::new(Side::Interface(interface as u8), tuple);
        self.connections.peek(ingress).is_some()
    }
}

/// The more flows a source has, the more it leaves to the other sources of its owner.
fn has_room(table: &Conntrack<Side>, owner: u8, source: Ipv4Addr) -> bool {
    let count = table.source_count(owner, source);
    let reserve = match owner {
        CONTAINER_OWNER => 6 * count,
        STACK_OWNER => 0,
        _ => table.capacity / 4 + 2 * count,
    };
    table.has_room(owner, reserve)
}

const fn opens_flow(packet: RoutedPacket<'_>) -> bool {
    match packet.tuple.protocol {
        TCP => packet.flags() & (SYN | ACK | RST) == SYN,
        ICMP => packet.flags() == ECHO_REQUEST,
        _ => true,
    }
}

/// Whether this client would pass for the node, or a response to a threat keeps it out.
fn is_barred(tx: &mut Tx<'_>, side: Side, packet: RoutedPacket<'_>) -> bool {
    let source = *packet.tuple.from.ip();
    match side {
        Side::Stack => false,
        Side::Node(_) if is_on_container_network(source.into()) => false,
        _ => source == GATEWAY || tx.stack.firewall.guard.bars_source(tx.now, source.into()),
    }
}

/// Whether the mesh answers this query, even if a container has published the port.
fn is_mesh_query(tx: &Tx<'_>, packet: RoutedPacket<'_>) -> bool {
    let NatTuple { protocol, to, .. } = packet.tuple;
    let local = Endpoint::new((*to.ip()).into(), to.port());
    let is_served = (protocol, local.port) == (UDP, crate::names::PORT)
        && tx.stack.udp.find_bound(Tenant::KERNEL, local).is_some();
    if !is_served {
        return false;
    }
    let domain = NameQuery::parse(packet.payload).and_then(|it| it.labels.last().copied());
    domain.is_some_and(|it| it.eq_ignore_ascii_case("mesh"))
}

fn is_outside(tx: &Tx<'_>, egress: SideTuple) -> bool {
    let Side::Interface(index) = egress.interface else {
        return false;
    };
    // A cloud serves the node's credentials at a link-local address.
    tx.stack.is_on_uplink(index.into()) && !egress.tuple.to.ip().is_link_local()
}

/// Rules see a flow as it is on the node's interface. Flows that use none pass.
fn passes_firewall(tx: &mut Tx<'_>, ingress: SideTuple, egress: SideTuple) -> bool {
    let (direction, interface, tuple) = match (ingress.interface, egress.interface) {
        (Side::Interface(index), _) => (Direction::In, index, ingress.tuple),
        (_, Side::Interface(index)) => (Direction::Out, index, egress.tuple),
        _ => return true,
    };
    let tuple = PacketTuple {
        direction,
        interface: interface.into(),
        tenant: Tenant::KERNEL,
        source: (*tuple.from.ip()).into(),
        destination: (*tuple.to.ip()).into(),
        protocol: tuple.protocol,
        source_port: tuple.from.port(),
        destination_port: tuple.to.port(),
    };
    tx.stack.firewall.may_forward(tx.now, &tuple, 0)
}
