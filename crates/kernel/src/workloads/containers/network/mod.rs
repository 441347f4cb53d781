//! A container's network access: its ports and outgoing connections.
//!
//! A WebAssembly program has no network stack. The node listens, resolves names and connects on its behalf, and checks
//! each request against the container's options. A *listener* is a port that the program listens on, identified by its
//! index in `listening_ports`.
//!
//! A WebAssembly replica accepts all connections from load balancers and peers on a single port of its node, its *proxy
//! port*. Each such connection begins with a PROXY protocol header. The header from a load balancer has the client's
//! address and the published port that the client connected to. The header from a peer has no client address, and has
//! the container's port that the peer wants to reach.

mod credential;
pub(super) mod http_port;
mod lan;
pub(super) mod links;
pub(crate) mod peers;
pub(crate) mod resource;
pub(super) mod routing;

use self::links::{LinkIo, Pipe, TrafficMeter, WaitingPipe};
use self::peers::PeerRoute;
use super::container::Container;
use super::runtime::ProgramError;
use super::service::exposed_port;
use super::{ContainerSettings, Counters, Lookup};
use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::net::directory::FIRST_BYTE_TIMEOUT;
use crate::net::fabric::NetworkAttachment;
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
use rayos_fabric::containers::EndpointHandle;
use rayos_fabric::router::ipv4;
use rayos_http::virtual_hosts::is_web_port;
use rayos_ip::forwarding::GATEWAY;
use rayos_proxy::proxy_protocol::encode_header;
use rayos_reconciler::State;
use rayos_service_spec::network::Destination;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, ConnectError, StreamId, Streams, TlsMode};
use rayos_tcp::{ServicePorts, TcpOptions};
use rayos_wasi::{Errno, HostLookup};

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
pub(super) const PEER_CLIENT: Endpoint = Endpoint::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
const PEERS_MAX: usize = 1024;
/// The backlog of a port that leads to a container's own TCP stack.
const PORT_BACKLOG: usize = 128;
/// The maximum number of pipes that wait for a container to accept them.
const PIPE_BACKLOG_MAX: usize = 32;
const REPLACED_ANSWERS_MAX: usize = 32;

/// A Compose file has no `--connect`, so the label comes first.
fn denial_message(to: Endpoint) -> String {
    format!("connection denied; allow it with the label rayos.connect={to}, or --connect")
}

type LookupReceiver = Receiver<Result<IpAddr, rayos_dns::DnsError>>;

/// What the node's network holds for one container.
#[derive(Default)]
pub struct NetworkState {
    /// The container's IP address, if the cluster has scheduled the container. The address stays the same when the
    /// container moves to another node.
    pub(crate) address: Option<IpAddr>,
    /// The container's endpoint in the container router, while a process with its own network stack starts or runs.
    pub(super) endpoint: Option<EndpointHandle>,
    /// The container's place in the virtual network that `--network` names.
    pub(super) attachment: Option<Box<NetworkAttachment>>,
    /// The ports that the node has opened for the container. They stay open when the container restarts.
    open_ports: Vec<u16>,
    pub(super) backlog: VecDeque<WaitingPipe>,
    pub(super) outgoing: OutgoingState,
    pub meter: TrafficMeter,
}

impl NetworkState {
    /// Opens a pipe to the program's listening socket with the index `listener`, and returns the client's end. Returns
    /// `None` if the backlog is full.
    pub(super) fn connect(&mut self, listener: usize, peer_port: Option<u16>) -> Option<Pipe> {
        if self.backlog.len() >= PIPE_BACKLOG_MAX {
            return None;
        }
        let (near, far) = Pipe::pair();
        self.backlog.push_back(WaitingPipe {
            listener,
            peer_port,
            pipe: far,
        });
        Some(near)
    }

    /// When a lookup has an answer, or held traffic may go on.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let lookup = self.outgoing.lookup.as_ref();
        if lookup.is_some_and(|(_, receiver)| receiver.is_ready()) {
            return Some(Instant::ZERO);
        }
        let held = [self.outgoing.held_until, self.meter.held_until];
        held.into_iter().flatten().min()
    }
}

/// A connection that the node has opened for a program.
pub(super) enum Connection {
    Stream(StreamId),
    Pipe(Pipe),
}

#[derive(Default)]
pub(super) struct OutgoingState {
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

    /// Whether the container may open a connection now, or is still delayed for one that was denied.
    pub(super) fn is_allowed(&mut self, now: Instant) -> bool {
        self.held_until.take_if(|until| *until <= now);
        self.held_until.is_none()
    }
}

/// The node's side of the containers' ports and connections.
#[derive(Default)]
pub(super) struct ContainerNetwork {
    pub ports: ServicePorts,
    /// The node's TCP listener that takes the connections of Linux containers to WebAssembly peers and to the name
    /// server. It is opened for the first such connection.
    pub peer_listener: Option<ServicePorts>,
    /// Whether a pipe has changed in this tick. Another tick is then needed, because the container at the other end may
    /// have had its turn already.
    pub has_pipe_activity: bool,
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

    pub(super) fn listener_at(&self, port: u16) -> Option<usize> {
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
    /// Resolves a host name for the program, and returns the answer once there is one. Only names that `--connect`
    /// allows are sent to a DNS server, because a program could otherwise leak data by encoding it in the names that it
    /// looks up.
    fn look_up(&mut self, host: &str, cx: &mut KernelContext) -> Option<HostLookup> {
        if self.network.outgoing.lookup.is_none() {
            let receiver = self.start_lookup(host, cx);
            self.network.outgoing.lookup = Some((host.into(), receiver));
        }
        let (_, receiver) = self.network.outgoing.lookup.as_mut()?;
        let address = match receiver.try_recv()? {
            Ok(Ok(address)) => Some(address),
            _ => None,
        };

        let (host, _) = self.network.outgoing.lookup.take()?;
        if let Some(address) = address
            && let Some(allowed) = self.settings.allowed_host(&host)
        {
            self.network.outgoing.record_answer(allowed, address);
        }
        Some(HostLookup::Done(host, address))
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
        let attachment = self.network.attachment.as_ref()?;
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
            self.network.outgoing.has_address(it, address.into())
                || directory.service_address(&it.host) == address
        });
        let route = network.stack().routes.find(address.into(), |_| true);
        is_granted || route.is_some_and(|it| it.prefix.length > 0)
    }

    /// Opens a pipe from a peer to `port`. A container with its own network stack accepts peers on any port, even one
    /// that it has not declared, and gets the first index that no declared port has.
    pub(super) fn accept_peer(&mut self, port: u16) -> Option<Pipe> {
        let listener = match self.settings.listener_at(port) {
            _ if !self.is_serving() => return None,
            _ if self.features().has_network_stack => self.settings.listening_ports().count(),
            declared => declared?,
        };
        self.wake();
        self.network.connect(listener, Some(port))
    }

    pub(super) fn open_ports(
        &mut self,
        now: Instant,
        network: &mut Network,
        ports: &mut ServicePorts,
    ) -> Result<(), ProgramError> {
        let settings = &self.settings;
        // The node forwards all packets to a container with its own network stack. So it does not listen for such a
        // container in the virtual network, nor on its proxy port.
        let is_routed = self.features().has_network_stack;
        if let Some(name) = &settings.spec.network.virtual_network
            && self.network.attachment.is_none()
        {
            let own = Vec::from_iter(settings.listening_ports().filter(|_| !is_routed));
            let attachment = network.attach_container(
                now,
                name,
                &settings.name,
                settings.service(),
                &own,
                FIRST_BYTE_TIMEOUT,
            );
            let attachment = attachment.map_err(|why| format!("network {name}: {why}"))?;
            self.network.attachment = Some(attachment.into());
        }

        if !self.network.open_ports.is_empty() {
            return Ok(());
        }

        // Ports 80 and 443 are reserved for the node's web server. Refuse them even if they are free now, because the
        // web server may start later.
        if let Some(port) = settings.node_ports().find(|it| is_web_port(*it)) {
            return Err(format!(
                "port {port} is shared; publish another, then use mesh register and mesh routes add --host"
            ));
        }

        for port in settings.node_ports() {
            // A client of a Linux container is accepted before it has sent a byte, because in protocols such as MySQL's
            // and SMTP the server speaks first.
            let opened = if !is_routed {
                network.open_service(ports, port, FIRST_BYTE_TIMEOUT)
            } else if Some(port) != settings.proxy_port {
                network.open_port(ports, port, PORT_BACKLOG)
            } else {
                continue;
            };
            if let Err(reason) = opened {
                for earlier in self.network.open_ports.drain(..) {
                    network.close_service(ports, earlier);
                }
                return Err(format!("port {port}: {reason}"));
            }
            self.network.open_ports.push(port);
        }
        Ok(())
    }

    pub(super) fn close_ports(
        &mut self,
        now: Instant,
        network: &mut Network,
        ports: &mut ServicePorts,
    ) {
        for port in self.network.open_ports.drain(..) {
            network.close_service(ports, port);
        }
        if let Some(attachment) = self.network.attachment.take() {
            network.detach_container(now, *attachment);
        }
    }

    /// Chooses the source address for a connection that the container opens to `to`. Returns the container's floating
    /// address, so that the connection survives a migration. Returns `None` if `to` has no route back to that address,
    /// or if the container has no floating address on this node.
    fn floating_source(&self, to: IpAddr, cx: &KernelContext) -> Option<IpAddr> {
        let network = cx.get::<Network>();
        let is_node = network.stack().is_local_address(to)
            || cx
                .get::<Cluster>()
                .peers()
                .any(|it| it.address.address == to);
        let has_route = network.is_floating(to) || (is_node && network.is_in_floating_subnet(to));
        self.network
            .address
            .filter(|own| has_route && network.stack().is_local_address(*own))
    }

    /// Whether the container takes new clients: it is running, ready and not stopping. Until then, clients wait.
    pub(super) fn is_accepting(&self) -> bool {
        self.is_serving() && self.probes.is_ready() && self.state() != State::Stopping
    }
}

impl ContainerNetwork {
    /// Calls `work` with the node's streams. A connection that `work` opens comes from the containers' gateway.
    pub(super) fn with_streams(&self, cx: &mut KernelContext, work: impl FnOnce(&mut LinkIo<'_>)) {
        let now = cx.now();
        cx.with(|network: &mut Network, cx| {
            let handlers = &mut *cx.handlers;
            network.with_streams_from(now, Some(GATEWAY.into()), &self.ports, |streams| {
                work(&mut LinkIo {
                    now,
                    streams,
                    handlers,
                });
            });
        });
    }

    /// Opens the connection to `to` that the container `all[index]` has asked for.
    pub(super) fn open(
        &self,
        all: &mut [Container],
        index: usize,
        to: Endpoint,
        tls_mode: &TlsMode,
        counters: &mut Counters,
        cx: &mut KernelContext,
    ) -> Result<Connection, Errno> {
        let port = to.port;
        let random = usize::from_le_bytes(cx.random_bytes());
        let own = &all[index];
        let looked_up = own.network.outgoing.peer_at(to.address);
        let address = looked_up.or(ipv4(to.address));
        let route = address.and_then(|it| own.find_peer(it, random, all, cx.get()));
        let is_for_peer = looked_up.is_some() || route.is_some();

        let from = &mut all[index];
        let is_for_pod = to.address.is_loopback() && !from.settings.is_node_service(to);
        if !is_for_peer && !is_for_pod {
            let stream = self.open_stream(from, counters, to, tls_mode, cx)?;
            return Ok(Connection::Stream(stream));
        }

        if *tls_mode != TlsMode::None {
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
                    let stream = self.connect(None, to, tls_mode, cx)?;
                    cx.get_mut::<Network>()
                        .tcp_mut()
                        .set_options(stream, TcpOptions::NO_DELAY);
                    return Ok(Connection::Stream(stream));
                }
                PeerRoute::Scheduled(replicas) => {
                    let replica = replicas[random % replicas.len()];
                    let from = &mut all[index];
                    let stream = self.open_peer_stream(from, counters, replica, port, cx)?;
                    return Ok(Connection::Stream(stream));
                }
            }
        } else {
            Self::open_pod_pipe(all, index, port)
        };

        pipe.map(Connection::Pipe).ok_or(Errno::ConnectionRefused)
    }

    /// Looks `host` up for the container `all[index]`. Returns the answer once there is one.
    pub(super) fn look_up(
        all: &mut [Container],
        index: usize,
        host: &str,
        cx: &mut KernelContext,
    ) -> Option<HostLookup> {
        match Self::look_up_peer(all, index, host, cx) {
            Some(address) => Some(HostLookup::Done(host.into(), Some(address.into()))),
            None => all[index].look_up(host, cx),
        }
    }

    /// If `host` is the name of a peer, returns the address by which the container `all[index]` knows that peer.
    fn look_up_peer(
        all: &mut [Container],
        index: usize,
        host: &str,
        cx: &mut KernelContext,
    ) -> Option<Ipv4Addr> {
        let own = &all[index];
        // The host names `store` and `s3` stand for the node's key-value store and its S3 server. For a container that
        // may use these servers, the names take precedence over peers.
        if own.network.outgoing.lookup.is_some()
            || own.settings.resolve_node_service(host).is_some()
        {
            return None;
        }
        let random = usize::from_le_bytes(cx.random_bytes());
        let network = cx.get::<Network>();
        let target = own.resolve_peer(host, random, all, network)?;

        // The name may also match a `--connect` option for a scheduled service other than the peer. That service then
        // takes precedence, and `look_up` answers the lookup.
        if let Some(allowed) = own.settings.allowed_host(host)
            && network.directory.entries().service_address(allowed) != target
            && exposed_port(cx.config.current(), allowed).is_some()
        {
            return None;
        }

        let own = &mut all[index];
        if !own.network.outgoing.peers.contains(&target)
            && own.network.outgoing.peers.len() < PEERS_MAX
        {
            own.network.outgoing.peers.push(target);
        }
        let (address, _) = own
            .network
            .outgoing
            .peer_addresses()
            .find(|(_, peer)| **peer == target)?;
        Some(address)
    }

    /// Connects to a listener in the container's pod.
    fn open_pod_pipe(all: &mut [Container], from: usize, port: u16) -> Option<Pipe> {
        let own = &all[from].settings;
        let found = all.iter().enumerate().find_map(|(index, other)| {
            let listener = other.settings.listening_ports().position(|it| it == port)?;
            let is_up = matches!(other.state(), State::Running | State::Paused);
            (is_up && own.shares_with(&other.settings)).then_some((index, listener))
        });
        let (index, listener) = found?;
        all[index].wake();
        all[index].network.connect(listener, None)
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
        let outgoing = &from.network.outgoing;
        let mut destinations = settings.spec.network.destinations.iter();
        let is_listed =
            destinations.any(|it| it.port == to.port && outgoing.has_address(it, to.address));

        let network_address = from
            .network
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
        from.network.outgoing.held_until = Some(now + PENALTY);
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
