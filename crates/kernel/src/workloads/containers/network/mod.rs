//! A container's network access: its ports and outgoing connections.
//!
//! A WebAssembly program has no network stack. The node listens, resolves names and connects on its behalf, and checks
//! each request against the container's options. Terms:
//!
//! - A *listener* is a port that the program listens on, identified by its index in `listening_ports`.
//! - A *peer* is a container or service that shares a Docker or Compose network with this container.
//! - A *virtual address* is what a lookup returns for a peer or a service. A replica is chosen only on connect.
//! - A *pipe* is an in-memory connection within this node, and a *stream* is a TCP connection of the node.
//! - A *scheduled* service is one whose replicas the cluster places on nodes.
//!
//! A *replica* is one container of a scheduled service. A WebAssembly replica accepts all connections from load
//! balancers and peers on a single port of its node, its *proxy port*. Each such connection begins with a PROXY
//! protocol header. The header from a load balancer has the client's address and the published port that the client
//! connected to. The header from a peer has no client address, and has the container's port that the peer wants to
//! reach.

mod credential;
mod dns_session;
pub(super) mod http_port;
mod lan;
pub(super) mod links;
pub(crate) mod peers;
pub(crate) mod resource;
pub(super) mod routing;
mod splices;

use self::dns_session::DnsSession;
use self::links::{Link, Pipe};
use self::peers::PeerRoute;
use super::container::{Container, InstanceSlot, State};
use super::service::exposed_port;
use super::wasm::program::ProgramError;
use super::{ContainerSettings, Counters, Lookup};
use crate::clients::NetClients;
use crate::net::directory::FIRST_BYTE_TIMEOUT;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::evidence::{Suspect, SuspectAction, fingerprint};
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_fabric::router::ipv4;
use rayos_http::virtual_hosts::is_web_port;
use rayos_proxy::proxy_protocol::{ProxiedEndpoints, encode_header, parse_header};
use rayos_service::network::Destination;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, ConnectError, StreamId, Streams, TlsMode};
use rayos_tcp::{ServicePorts, TcpOptions, TcpStreams};
use rayos_wasi::{DialState, Errno, HostLookup, WasiConnections};

/// After a connection is denied, the container's next connection is delayed by this time, so that a program cannot
/// flood the log and the audit trail with denials.
const PENALTY: Duration = Duration::from_secs(1);

/// The start of the virtual addresses for the scheduled services that a container's `--connect` options allow. The
/// service in the option at index N gets this address plus N. The range is reserved by RFC 2544, so no real host has
/// such an address.
const SERVICE_ADDRESSES: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 1);
/// The start of the addresses that name lookups return to a program for its peers. The peer at index N of
/// `OutgoingState::peers` gets this address plus N.
const PEER_ADDRESSES: Ipv4Addr = Ipv4Addr::new(198, 19, 128, 1);
/// The client address that marks a PROXY header as coming from a peer and not from a load balancer. No real TCP client
/// has this address.
const PEER_CLIENT: Endpoint = Endpoint::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
const PEERS_MAX: usize = 1024;
const LINUX_BACKLOG: usize = 128;
const REPLACED_ANSWERS_MAX: usize = 32;

/// A Compose file has no `--connect`, so the label comes first.
fn denial_message(to: Endpoint) -> String {
    format!("connection denied; allow it with the label rayos.connect={to}, or --connect")
}

type LookupReceiver = Receiver<Result<IpAddr, rayos_dns::DnsError>>;

#[derive(Default)]
pub struct OutgoingState {
    lookup: Option<(String, LookupReceiver)>,
    /// The address most recently returned to the program for each allowed host name.
    pub(super) resolved: SortedMap<String, IpAddr>,
    /// The addresses that a newer lookup has replaced in `resolved`, newest first. The program may still connect to
    /// them, because one of its concurrent requests may have got the older answer.
    replaced: VecDeque<(String, IpAddr)>,
    /// The cluster-wide virtual addresses of the peers whose names the program has looked up. The program is not given
    /// these addresses: it sees the peer at index N as `PEER_ADDRESSES` plus N.
    pub(super) peers: Vec<Ipv4Addr>,
    pub(super) hint_count: u8,
    pub(super) dns_sessions: Vec<DnsSession>,
    pub(super) held_until: Option<Instant>,
}

impl OutgoingState {
    fn record_answer(&mut self, host: &str, address: IpAddr) {
        let previous = self.resolved.insert(host.into(), address);
        if let Some(old) = previous
            && old != address
        {
            self.replaced.push_front((host.into(), old));
            self.replaced.truncate(REPLACED_ANSWERS_MAX);
        }
    }

    /// Whether `address` is the destination's literal IP address, or the result of a lookup of its host name.
    fn has_address(&self, destination: &Destination, address: IpAddr) -> bool {
        let resolved = self.resolved.get(&destination.host).copied();
        if destination.address().or(resolved) == Some(address) {
            return true;
        }
        let mut earlier = self.replaced.iter();
        earlier.any(|(host, old)| *host == destination.host && *old == address)
    }

    /// Translates an address from the range `PEER_ADDRESSES`, by which the program knows a peer, into that peer's
    /// cluster-wide virtual address.
    fn peer_at(&self, address: IpAddr) -> Option<Ipv4Addr> {
        let (_, peer) = self.peer_addresses().find(|(own, _)| *own == address)?;
        Some(*peer)
    }

    fn peer_addresses(&self) -> impl Iterator<Item = (Ipv4Addr, &Ipv4Addr)> {
        (PEER_ADDRESSES..).zip(&self.peers)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.lookup {
            Some((_, receiver)) if receiver.is_ready() => Some(Instant::ZERO),
            _ => self.held_until,
        }
    }
}

/// The node's side of the containers' ports and connections.
#[derive(Default)]
pub(super) struct ContainerNetwork {
    pub ports: ServicePorts,
    /// The node's TCP listener that takes the connections of Linux containers to WebAssembly peers and to the name
    /// server. It is opened for the first such connection.
    pub peer_listener: Option<ServicePorts>,
}

impl ContainerSettings {
    /// Returns the ports of the node on which clients reach the container directly, without a load balancer. Each item
    /// is a pair of the index of the container's listener and the node's port.
    pub(super) fn direct_ports(&self) -> impl Iterator<Item = (usize, u16)> {
        let network = &self.spec.network;
        let ports = network.tcp_ports().filter(|_| !self.is_scheduled());
        let published = ports.map(|it| (it.node, it.container));
        let pairs = published.chain(self.mesh_port.zip(self.served_port()));
        pairs.filter_map(|(outer, inner)| Some((self.listener_at(inner)?, outer)))
    }

    fn listener_at(&self, port: u16) -> Option<usize> {
        self.listening_ports().position(|it| it == port)
    }

    /// The ports that the container opens on its node.
    pub(super) fn node_ports(&self) -> impl Iterator<Item = u16> {
        let direct = self.direct_ports().map(|(_, port)| port);
        direct.chain(self.proxy_port)
    }

    /// Finds the `--connect` option that allows `host`, and returns the host name as that option spells it. For
    /// example, in the project `shop`, the `host` `db` matches an option for `shop-db`.
    pub(super) fn allowed_host(&self, host: &str) -> Option<&str> {
        let destinations = &self.spec.network.destinations;
        let hosts = || destinations.iter().map(|it| it.host.as_str());
        let full_name = self.name_in_project(host);
        let in_project = hosts().find(|it| Some(*it) == full_name.as_deref());
        in_project.or_else(|| hosts().find(|it| *it == host))
    }

    /// Returns the virtual address of `host`, if it is a scheduled service that `--connect` allows.
    fn resolve_service(&self, host: &str, cx: &KernelContext) -> Option<IpAddr> {
        let port = exposed_port(cx.config.current(), host)?;
        let mut services = self.service_addresses();
        let (address, _) = services.find(|(_, it)| it.host == host && it.port == port)?;
        Some(address)
    }

    fn service_addresses(&self) -> impl Iterator<Item = (IpAddr, &Destination)> {
        let addresses = (SERVICE_ADDRESSES..).map(IpAddr::V4);
        addresses.zip(&self.spec.network.destinations)
    }
}

impl Container {
    fn connections(&mut self) -> Option<&mut WasiConnections> {
        let is_running = self.is_serving() && self.state != State::Paused;
        if !is_running {
            return None;
        }
        let instance = self.instance()?;
        Some(&mut instance.wasi_mut().connections)
    }

    /// Takes the program's next connect request.
    fn take_dialed(&mut self, now: Instant) -> Option<(usize, Endpoint)> {
        if self.outgoing.held_until.is_some_and(|until| now < until) {
            return None;
        }
        self.outgoing.held_until = None;
        self.connections()?.dialed.pop_front()
    }

    /// Resolves the host name that the program is waiting for. Only names that `--connect` allows are sent to a DNS
    /// server, because a program could otherwise leak data by encoding it in the names that it looks up.
    fn look_up(&mut self, cx: &mut KernelContext) -> Option<()> {
        let HostLookup::Requested(host) = &self.connections()?.lookup else {
            return None;
        };
        let host = host.clone();
        if self.outgoing.lookup.is_none() {
            let receiver = self.start_lookup(&host, cx);
            self.outgoing.lookup = Some((host, receiver));
        }
        let (_, receiver) = self.outgoing.lookup.as_mut()?;
        let address = match receiver.try_recv()? {
            Ok(Ok(address)) => Some(address),
            _ => None,
        };
        let (host, _) = self.outgoing.lookup.take()?;
        if let Some(address) = address
            && let Some(allowed) = self.settings.allowed_host(&host)
        {
            self.outgoing.record_answer(allowed, address);
        }
        self.connections()?.lookup = HostLookup::Done(host, address);
        self.due = Some(cx.now());
        Some(())
    }

    fn start_lookup(&mut self, host: &str, cx: &mut KernelContext) -> LookupReceiver {
        let (sender, receiver) = channel();
        let allowed = self.settings.allowed_host(host);
        // If `--connect` allows the name, do not look for it in the virtual network that the container is attached to
        // (`--network`). A host in that network could otherwise take the name, and receive the connections that are
        // meant for the allowed host.
        let known = match allowed {
            Some(allowed) => self.settings.resolve_service(allowed, cx),
            None => self.find_neighbour(host, cx.get()),
        };
        if let Some(address) = self.settings.resolve_node_service(host).or(known) {
            sender.send(Ok(address));
        } else if let Some(name) = allowed.and_then(rayos_dns::DomainName::parse) {
            let now = cx.now();
            // On failure the sender is dropped, which ends the lookup.
            let _ = cx
                .get_mut::<NetClients>()
                .resolve(now, Box::new(name), sender);
        }
        receiver
    }

    /// Looks up `host` in the virtual network that the container is attached to (`--network`). In a project such as
    /// `shop`, the name `shop-db` is tried before `db`.
    pub(super) fn find_neighbour(&self, host: &str, network: &Network) -> Option<IpAddr> {
        let attachment = self.attachment.as_ref()?;
        let full_name = self.settings.name_in_project(host);
        let in_project = full_name.and_then(|name| network.find_neighbour(attachment, &name));
        in_project.or_else(|| network.find_neighbour(attachment, host))
    }

    /// Whether `host` is a name that `--connect` allows, or a host in the container's virtual network.
    pub(super) fn has_host_named(&self, host: &str, network: &Network) -> bool {
        self.settings.allowed_host(host).is_some() || self.find_neighbour(host, network).is_some()
    }

    /// Whether the container can know `address` as that of a host that is not a peer. That is so if `--connect` allows
    /// the address, or if the node has a route to the address other than the default route.
    pub(super) fn has_host_at(&self, address: Ipv4Addr, network: &Network) -> bool {
        let directory = network.directory.entries();
        let is_granted = self.settings.spec.network.destinations.iter().any(|it| {
            self.outgoing.has_address(it, address.into())
                || directory.service_address(&it.host) == address
        });
        let route = network.stack().routes.find(address.into(), |_| true);
        is_granted || route.is_some_and(|it| it.prefix.length > 0)
    }

    /// Returns the index of the listener that takes a peer's connection to `port`. A Linux container accepts peers on
    /// any port, even one that it has not declared. So for a Linux container, the result is always a placeholder: the
    /// first index that no declared port has.
    fn peer_listener(&self, port: u16) -> Option<usize> {
        let mut ports = self.settings.listening_ports();
        if self.is_linux() {
            Some(ports.count())
        } else {
            ports.position(|it| it == port)
        }
    }

    pub(super) fn accept_peer(&mut self, port: u16) -> Option<Pipe> {
        let listener = self.peer_listener(port)?;
        if !self.is_serving() {
            return None;
        }
        self.links.connect(listener, Some(port))
    }

    /// Opens a container's ports. They stay open when the container restarts.
    pub fn open_ports(
        &mut self,
        now: Instant,
        network: &mut Network,
        ports: &mut ServicePorts,
    ) -> Result<(), ProgramError> {
        let settings = &self.settings;
        if let Some(name) = &settings.spec.network.virtual_network
            && self.attachment.is_none()
        {
            // `own` lists the ports on which the node listens for the container in the virtual network. A Linux
            // container needs none, because it has its own TCP stack and the node forwards all packets to it.
            let own = if self.is_linux() {
                Vec::new()
            } else {
                Vec::from_iter(settings.listening_ports())
            };
            let attachment = network.attach_container(
                now,
                name,
                &settings.name,
                settings.service(),
                &own,
                FIRST_BYTE_TIMEOUT,
            );
            self.attachment = Some(
                attachment
                    .map_err(|why| format!("network {name}: {why}"))?
                    .into(),
            );
        }

        if self.has_ports {
            return Ok(());
        }

        // Ports 80 and 443 are reserved for the node's web server. Refuse them even if they are free now, because the
        // web server may start later.
        if let Some(port) = settings.node_ports().find(|it| is_web_port(*it)) {
            return Err(format!(
                "port {port} is shared; publish another, then use mesh register and mesh routes add --host"
            ));
        }

        for (index, port) in settings.node_ports().enumerate() {
            // A client of a Linux container is accepted before it has sent a byte, because in protocols such as MySQL's
            // and SMTP the server speaks first.
            let opened = if self.is_linux() && Some(port) != settings.proxy_port {
                network.open_port(ports, port, LINUX_BACKLOG)
            } else {
                network.open_service(ports, port, FIRST_BYTE_TIMEOUT)
            };
            if let Err(reason) = opened {
                for earlier in settings.node_ports().take(index) {
                    network.close_service(ports, earlier);
                }
                return Err(format!("port {port}: {reason}"));
            }
        }
        self.has_ports = true;
        Ok(())
    }

    pub fn close_ports(&mut self, now: Instant, network: &mut Network, ports: &mut ServicePorts) {
        if self.has_ports {
            self.has_ports = false;
            for port in self.settings.node_ports() {
                network.close_service(ports, port);
            }
        }
        if let Some(attachment) = self.attachment.take() {
            network.detach_container(now, *attachment);
        }
    }

    /// Whether the container takes new clients: it is running, ready and not stopping. Until then, clients wait.
    pub(super) fn is_accepting(&self) -> bool {
        self.is_serving() && self.probes.is_ready() && self.state != State::Stopping
    }

    /// Accepts connections to a replica's proxy port.
    pub(super) fn accept_proxied(
        &mut self,
        now: Instant,
        network: &mut Network,
        ports: &ServicePorts,
    ) {
        let Some(port) = self.settings.proxy_port else {
            return;
        };
        while self.is_accepting() && self.connections().is_some_and(|it| it.has_free_slot()) {
            // Accept only plain TCP connections, and none that arrive through the node's TLS layer. `link_proxied`
            // trusts the PROXY header if the connection comes from a node's address. A TLS connection can come from a
            // node and still carry a client's bytes, so the client could forge the header.
            let mut streams = TcpStreams {
                now,
                tcp: network.tcp_mut(),
                ports,
                source_of: &mut |_| None,
            };
            let Some(stream) = streams.accept(port) else {
                return;
            };
            if self.link_proxied(stream, network).is_some() {
                self.due = Some(now);
            } else {
                network.tcp_mut().abort(stream);
                network.tcp_mut().release(stream);
            }
        }
    }

    /// Reads the PROXY header of a stream, and links the stream to the listener that the header names.
    fn link_proxied(&mut self, stream: StreamId, network: &mut Network) -> Option<()> {
        let (own, sender) = network.tcp().endpoints(stream)?;
        if self.is_linux() || !network.directory.entries().is_trusted(own, sender) {
            return None;
        }

        // There is no need to wait for the header. The sender puts all of it into the first TCP segment, and the proxy
        // port accepts a stream only after data has arrived.
        let bytes = network.tcp().readable(stream);
        let (ProxiedEndpoints { client, local }, rest) = parse_header(bytes)?;
        let header_bytes = bytes.len() - rest.len();
        network.tcp_mut().consume(stream, header_bytes);

        let port = local.port;
        let listener = if client == PEER_CLIENT {
            network.tcp_mut().set_options(stream, TcpOptions::NO_DELAY);
            self.peer_listener(port)?
        } else if network.firewall().guard.is_blocked(client.address) {
            return None;
        } else {
            network.tcp_mut().set_proxied_client(stream, client.address);
            let mut ports = self.settings.spec.network.tcp_ports();
            let published = ports.find(|it| it.node == port)?;
            self.settings.listener_at(published.container)?
        };

        let InstanceSlot::Idle(instance) = &mut self.instance else {
            return None;
        };
        let connections = &mut instance.wasi_mut().connections;
        let addresses = Some((local, client));
        let is_linked = self
            .links
            .maybe_link(connections, listener, port, stream, addresses);
        is_linked.then_some(())
    }

    /// Accepts connections to the container's address in its virtual network.
    pub fn accept_from_virtual_network(&mut self, now: Instant, network: &mut Network) {
        if let Some(attachment) = &self.attachment
            && let InstanceSlot::Idle(instance) = &mut self.instance
            && self.state == State::Running
            && self.probes.is_ready()
        {
            // Accept directly from TCP. The node's TLS layer queues connections by port number alone, so it would also
            // hand over connections that were made to the same port of the node's own address.
            let streams = &mut TcpStreams {
                now,
                tcp: network.tcp_mut(),
                ports: &attachment.listeners,
                source_of: &mut |_| None,
            };
            if self.links.accept(
                &mut instance.wasi_mut().connections,
                attachment.ports.iter().copied().enumerate(),
                streams,
            ) {
                self.due = Some(now);
            }
        }
    }
}

impl ContainerNetwork {
    /// Opens the connections that programs have asked for, or refuses them.
    pub(super) fn dial(
        &self,
        all: &mut [Container],
        counters: &mut Counters,
        cx: &mut KernelContext,
    ) {
        let now = cx.now();
        for index in 0..all.len() {
            all[index].report_mining(now, &mut cx.evidence);
            Self::look_up_peer(all, index, cx);
            all[index].look_up(cx);
            while let Some((slot, to)) = all[index].take_dialed(now) {
                let dial = self.open_connection(all, index, slot, to, counters, cx);
                let container = &mut all[index];
                container.due = Some(now);
                if let Some(connections) = container.connections()
                    && let Ok(connection) = connections.get(slot)
                {
                    connection.dial = dial.unwrap_or(DialState::Refused);
                    connection.error = dial.err();
                    connection.is_broken = dial.is_err();
                }
            }
        }
    }

    /// Opens the connection to `to` that the container `all[index]` has asked for, as a pipe or as a stream. `slot` is
    /// the connection's index in the program's WASI connection table.
    fn open_connection(
        &self,
        all: &mut [Container],
        index: usize,
        slot: usize,
        to: Endpoint,
        counters: &mut Counters,
        cx: &mut KernelContext,
    ) -> Result<DialState, Errno> {
        let port = to.port;
        let random = usize::from_le_bytes(cx.random_bytes());
        let own = &all[index];
        let looked_up = own.outgoing.peer_at(to.address);
        let address = looked_up.or(ipv4(to.address));
        let route = address.and_then(|it| own.find_peer(it, random, all, cx.get()));
        let is_for_peer = looked_up.is_some() || route.is_some();

        let from = &mut all[index];
        let connection = from.connections().and_then(|it| it.get(slot).ok());
        let tls_mode = connection.map(|it| it.tls_mode.clone()).unwrap_or_default();
        let is_for_pod = to.address.is_loopback() && !from.settings.is_node_service(to);
        if !is_for_peer && !is_for_pod {
            let stream = self.open_stream(from, counters, to, &tls_mode, cx)?;
            from.links.streams.push(Link { slot, stream, port });
            return Ok(DialState::Connecting);
        }

        if tls_mode != TlsMode::None {
            return Err(Errno::NotSupported);
        }
        let pipe = if is_for_peer {
            match route.ok_or(Errno::ConnectionRefused)? {
                PeerRoute::Local(other) => all[other].accept_peer(port),
                PeerRoute::Scheduled([]) | PeerRoute::Routed([]) => None,
                PeerRoute::Routed(replicas) => {
                    let to = Endpoint::new(replicas[random % replicas.len()].into(), port);
                    let from = &mut all[index];
                    if let Err(why) = from.check_destination(cx, to) {
                        return Err(Self::deny(from, counters, to, &why, cx));
                    }
                    let stream = self.connect(None, to, &tls_mode, cx)?;
                    cx.get_mut::<Network>()
                        .tcp_mut()
                        .set_options(stream, TcpOptions::NO_DELAY);
                    from.links.streams.push(Link { slot, stream, port });
                    return Ok(DialState::Connecting);
                }
                PeerRoute::Scheduled(replicas) => {
                    let replica = replicas[random % replicas.len()];
                    let from = &mut all[index];
                    let stream = self.open_peer_stream(from, counters, replica, port, cx)?;
                    from.links.streams.push(Link { slot, stream, port });
                    return Ok(DialState::Connecting);
                }
            }
        } else {
            Self::open_pod_pipe(all, index, port)
        };

        let pipe = pipe.ok_or(Errno::ConnectionRefused)?;
        all[index].links.pipes.push((slot, pipe));
        Ok(DialState::Done)
    }

    /// Answers the pending name lookup of the container at `index`, if the name is that of a peer.
    fn look_up_peer(all: &mut [Container], index: usize, cx: &mut KernelContext) -> Option<()> {
        let HostLookup::Requested(host) = &all[index].connections()?.lookup else {
            return None;
        };
        let host = host.clone();

        let own = &all[index];
        // The host names `store` and `s3` stand for the node's key-value store and its S3 server. For a container that
        // may use these servers, the names take precedence over peers.
        if own.outgoing.lookup.is_some() || own.settings.resolve_node_service(&host).is_some() {
            return None;
        }
        let random = usize::from_le_bytes(cx.random_bytes());
        let network = cx.get::<Network>();
        let target = own.resolve_peer(&host, random, all, network)?;

        // The name may also match a `--connect` option for a scheduled service other than the peer. That service then
        // takes precedence, and `look_up` answers the lookup.
        if let Some(allowed) = own.settings.allowed_host(&host)
            && network.directory.entries().service_address(allowed) != target
            && exposed_port(cx.config.current(), allowed).is_some()
        {
            return None;
        }

        let own = &mut all[index];
        if !own.outgoing.peers.contains(&target) && own.outgoing.peers.len() < PEERS_MAX {
            own.outgoing.peers.push(target);
        }
        let (address, _) = own
            .outgoing
            .peer_addresses()
            .find(|(_, peer)| **peer == target)?;
        own.connections()?.lookup = HostLookup::Done(host, Some(address.into()));
        own.due = Some(cx.now());
        Some(())
    }

    /// Connects to a listener in the container's pod.
    fn open_pod_pipe(all: &mut [Container], from: usize, port: u16) -> Option<Pipe> {
        let own = &all[from].settings;
        let found = all.iter().enumerate().find_map(|(index, other)| {
            let listener = other.settings.listening_ports().position(|it| it == port)?;
            let is_up = matches!(other.state, State::Running | State::Paused);
            (is_up && own.shares_with(&other.settings)).then_some((index, listener))
        });
        let (index, listener) = found?;
        all[index].links.connect(listener, None)
    }

    /// Connects the container `from` to `port` of a peer that is a WebAssembly replica. `replica` is the address of the
    /// replica's node and the replica's proxy port. `port` is sent in the PROXY header.
    pub(super) fn open_peer_stream(
        &self,
        from: &mut Container,
        counters: &mut Counters,
        replica: Endpoint,
        port: u16,
        cx: &mut KernelContext,
    ) -> Result<StreamId, Errno> {
        let to = Endpoint::new(replica.address, port);
        if let Err(why) = from.check_destination(cx, to) {
            return Err(Self::deny(from, counters, to, &why, cx));
        }
        let source = from.floating_source(replica.address, cx);
        let stream = self.connect(source, replica, &TlsMode::None, cx)?;
        let tcp = cx.get_mut::<Network>().tcp_mut();
        // Turn off Nagle's algorithm, so that the stream behaves like the pipe to a peer on this node.
        tcp.set_options(stream, TcpOptions::NO_DELAY);
        let header = encode_header(PEER_CLIENT, Endpoint::new(PEER_CLIENT.address, port));
        if tcp.write(stream, &header[..]) < header.len() {
            tcp.abort(stream);
            tcp.release(stream);
            return Err(Errno::TooManyOpen);
        }
        Ok(stream)
    }

    fn open_stream(
        &self,
        from: &mut Container,
        counters: &mut Counters,
        mut to: Endpoint,
        tls_mode: &TlsMode,
        cx: &mut KernelContext,
    ) -> Result<StreamId, Errno> {
        let settings = &from.settings;
        let outgoing = &from.outgoing;
        let mut destinations = settings.spec.network.destinations.iter();
        let is_listed =
            destinations.any(|it| it.port == to.port && outgoing.has_address(it, to.address));

        let network_address = from
            .attachment
            .as_ref()
            .filter(|it| cx.get::<Network>().is_neighbour(it, to))
            .map(|it| it.address.into());
        let own_address = from.node_service_source(to).or(network_address);

        let service = settings
            .service_addresses()
            .find(|(address, service)| *address == to.address && service.port == to.port);
        let random = usize::from_le_bytes(cx.random_bytes());
        let network = cx.get::<Network>();
        let directory = network.directory.entries();
        let linux_replicas = service.and_then(|(_, it)| directory.linux_replicas.get(&it.host));
        let is_for_linux = linux_replicas.is_some();
        if let Some(replicas) = linux_replicas {
            // At its port in the mesh, a Linux replica would take the program for its trusted proxy.
            let router = network.container_router.borrow();
            let reachable = Vec::from_iter(replicas.iter().filter(|it| router.can_reach(**it)));
            if reachable.is_empty() {
                return Err(Errno::ConnectionRefused);
            }
            to.address = IpAddr::V4(*reachable[random % reachable.len()]);
        } else if let Some((_, service)) = service
            && let Some(replicas) = directory.listings.get(&service.host)
        {
            if replicas.is_empty() {
                return Err(Errno::ConnectionRefused);
            }
            let (replica, ..) = replicas[random % replicas.len()];
            to = replica;
        }

        let allowed = if directory.is_proxy_port(to) {
            Err(format!(
                "connection denied; {to} is internal to the cluster"
            ))
        } else if is_listed || own_address.is_some() {
            from.check_destination(cx, to)
        } else {
            Err(denial_message(to))
        };
        if let Err(why) = allowed {
            return Err(Self::deny(from, counters, to, &why, cx));
        }

        let source = own_address.or_else(|| from.floating_source(to.address, cx));
        // The router takes connections to Linux replicas from the node's own address.
        let source = source.filter(|_| !is_for_linux);
        self.connect(source, to, tls_mode, cx)
    }

    /// Records a denied connection, and returns the error for the program.
    pub(super) fn deny(
        from: &mut Container,
        counters: &mut Counters,
        to: Endpoint,
        why: &str,
        cx: &mut KernelContext,
    ) -> Errno {
        let now = cx.now();
        counters.connections_denied += 1;
        let action = SuspectAction::DeniedConnection(fingerprint(&[format!("{to}").as_bytes()]));
        let suspect = Suspect::Container(from.settings.name.clone());
        cx.evidence.push(now, suspect, action);
        cx.write_log(
            Level::Warn,
            "containers",
            format_args!("{}: {why}", from.settings.owner()),
        );
        from.outgoing.held_until = Some(now + PENALTY);
        Errno::Access
    }

    pub(super) fn connect(
        &self,
        source: Option<IpAddr>,
        to: Endpoint,
        tls_mode: &TlsMode,
        cx: &mut KernelContext,
    ) -> Result<StreamId, Errno> {
        let now = cx.now();
        let mut opened = Err(ConnectError::Full);
        cx.with(|network: &mut Network, cx| {
            let mut connect = |streams: &mut dyn Streams| {
                opened = streams.connect_with(to, tls_mode, Alpn::Http1);
            };
            if source.is_some() {
                return network.with_streams_from(now, source, &self.ports, connect);
            }
            let outside = (&mut cx.machine as _, &mut *cx.handlers);
            network.with_sockets(now, outside, &self.ports, |streams, _| connect(streams));
        });
        opened.map_err(|error| match error {
            ConnectError::Full => Errno::TooManyOpen,
            ConnectError::Unreachable => Errno::NetworkUnreachable,
        })
    }
}
