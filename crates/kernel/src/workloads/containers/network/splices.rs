//! Relays those TCP connections of Linux containers that cannot be routed.
//!
//! Most traffic of a Linux container is routed as packets. The exceptions are health probes, connections with
//! WebAssembly programs, DNS over TCP, and clients that connect over IPv6 or through the node's TLS layer. In these
//! cases, the container's TCP connection ends in the node's own network stack, where it is called a *stream*. A
//! `Splice` copies bytes between a stream and a *pipe*, which is a connection in memory.
//!
//! Limits: `SPLICES_MAX` splices for each container.

use super::ContainerNetwork;
use super::dns_session::DnsSession;
use super::links::{Pipe, Splice};
use super::peers::PeerRoute;
use super::routing::{PEER_LISTENER, decide, endpoint_of, socket_address};
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::containers::container::Container;
use crate::workloads::containers::{Counters, Lookup};
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use rayos_fabric::containers::{Decision, is_name_server};
use rayos_fabric::names;
use rayos_ip::forwarding::{GATEWAY, NatTuple};
use rayos_socket::address::MESH_SOURCE;
use rayos_socket::packet::Endpoint;
use rayos_socket::packet::protocol::TCP;
use rayos_socket::stream::{StreamId, Streams, TlsMode};
use rayos_tcp::ServicePorts;

const SPLICES_MAX: usize = 128;
/// The most splices that clients can occupy. The rest of `SPLICES_MAX` is kept for probes.
const CLIENT_SPLICES_MAX: usize = SPLICES_MAX - 32;
const DNS_SESSIONS_MAX: usize = 16;

/// Returns who is calling on a stream that a Linux container's port has accepted from `remote`.
///
/// The router takes plain IPv4 connections. So an IPv4 stream comes through TLS from a proxy on a node, and the proxy's
/// own client is not known here.
const fn caller_of(remote: Option<Endpoint>, is_mesh_port: bool) -> IpAddr {
    match remote {
        Some(Endpoint { address, .. }) if address.is_ipv6() => address,
        _ if is_mesh_port => IpAddr::V4(MESH_SOURCE),
        _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    }
}

impl Container {
    /// Opens a TCP connection to this container, at its IP `address`, for each client and each pipe that is waiting to
    /// reach it. Then moves the bytes of all of the container's splices.
    pub(crate) fn serve_splices(&mut self, address: Ipv4Addr, streams: &mut dyn Streams) {
        let is_accepting = self.is_accepting();
        let links = &mut self.links;
        let mut has_changed = false;
        for (listener, port) in self.settings.direct_ports() {
            let is_mesh_port = Some(port) == self.settings.mesh_port;
            while is_accepting
                && links.splices.len() + links.backlog.len() < CLIENT_SPLICES_MAX
                && let Some(client) = streams.accept(port)
            {
                has_changed = true;
                let inner = self.settings.listening_ports().nth(listener);
                let to = inner.map(|it| Endpoint::new(address.into(), it));
                let Some(server) = to.and_then(|it| streams.connect(it).ok()) else {
                    streams.release(client);
                    continue;
                };
                streams.set_no_delay(server);
                let caller = caller_of(streams.remote(client), is_mesh_port);
                streams.set_client(server, caller);

                let (near, far) = Pipe::pair();
                for (stream, pipe) in [(client, near), (server, far)] {
                    links.splices.push(Splice { stream, pipe });
                }
            }
        }

        while links.splices.len() < SPLICES_MAX
            && let Some(waiting) = links.backlog.pop_front()
        {
            has_changed = true;
            let declared = self.settings.listening_ports().nth(waiting.listener);
            if let Some(port) = waiting.peer_port.or(declared)
                && let Ok(stream) = streams.connect(Endpoint::new(address.into(), port))
            {
                streams.set_no_delay(stream);
                let pipe = waiting.pipe;
                links.splices.push(Splice { stream, pipe });
            }
        }

        links.splices.retain(|splice| {
            let moved = splice.transfer(streams);
            has_changed |= moved != Some(false);
            moved.is_some()
        });
        links.has_pipe_activity = has_changed;
    }
}

impl ContainerNetwork {
    pub(super) fn maybe_listen_for_peers(&mut self, network: &mut Network) -> bool {
        if self.peer_listener.is_none() {
            let mut ports = ServicePorts::bound_to(GATEWAY.into());
            let opened = ports.listen(network.tcp_mut(), PEER_LISTENER.port(), SPLICES_MAX);
            self.peer_listener = opened.is_ok().then_some(ports);
        }
        self.peer_listener.is_some()
    }

    /// Accepts the connections that Linux containers open to WebAssembly containers in their networks, or to their name
    /// server, and splices each connection to its destination.
    pub(crate) fn accept_for_peers(
        &self,
        all: &mut [Container],
        counters: &mut Counters,
        cx: &mut KernelContext,
    ) {
        let now = cx.now();
        let Some(ports) = &self.peer_listener else {
            return;
        };
        loop {
            let mut accepted = None;
            cx.get_mut::<Network>()
                .with_open_streams(now, ports, |streams| {
                    accepted = streams.accept(PEER_LISTENER.port());
                    if let Some(stream) = accepted {
                        streams.set_no_delay(stream);
                    }
                });
            let Some(stream) = accepted else {
                return;
            };
            if self.splice_to_peer(all, stream, counters, cx).is_none() {
                let tcp = cx.get_mut::<Network>().tcp_mut();
                tcp.abort(stream);
                tcp.release(stream);
            }
        }
    }

    /// Serves the containers' DNS connections over TCP. Call this after `serve_splices`, because that function
    /// overwrites the flag `has_pipe_activity`, which this function may set.
    pub(crate) fn serve_dns_sessions(&self, all: &mut [Container], cx: &mut KernelContext) {
        for index in 0..all.len() {
            let mut sessions = core::mem::take(&mut all[index].outgoing.dns_sessions);
            sessions.retain_mut(|session| {
                let moved = self.serve_dns_session(all, index, session, cx);
                all[index].links.has_pipe_activity |= moved != Some(false);
                moved.is_some()
            });
            all[index].outgoing.dns_sessions = sessions;
        }
    }

    /// Returns whether anything changed, or `None` once the session is over.
    fn serve_dns_session(
        &self,
        all: &mut [Container],
        index: usize,
        session: &mut DnsSession,
        cx: &mut KernelContext,
    ) -> Option<bool> {
        let Some(query) = session.take_query() else {
            return session.transfer();
        };
        let tuple = NatTuple {
            protocol: TCP,
            from: SocketAddrV4::new(all[index].routed_address()?, 0),
            to: SocketAddrV4::new(GATEWAY, names::PORT),
        };
        let random = usize::from_le_bytes(cx.random_bytes());
        match decide(all, tuple, &query, random, cx)? {
            Decision::Answer(message) => session.answer(&message),
            Decision::Forward(server) => {
                session.forward(&query, || {
                    self.splice_to_name_server(&mut all[index], server, cx)
                })?;
            }
            _ => return None,
        }
        session.transfer()?;
        Some(true)
    }

    fn splice_to_name_server(
        &self,
        own: &mut Container,
        mut server: SocketAddrV4,
        cx: &mut KernelContext,
    ) -> Option<Pipe> {
        // `GATEWAY` is the address at which containers reach their node. Here the node itself connects, so it must use
        // the loopback address instead.
        if *server.ip() == GATEWAY {
            server.set_ip(Ipv4Addr::LOCALHOST);
        }
        let stream = self
            .connect(None, endpoint_of(server), &TlsMode::None, cx)
            .ok()?;
        let (near, pipe) = Pipe::pair();
        own.links.splices.push(Splice { stream, pipe });
        Some(near)
    }

    fn splice_to_peer(
        &self,
        all: &mut [Container],
        stream: StreamId,
        counters: &mut Counters,
        cx: &mut KernelContext,
    ) -> Option<()> {
        let random = usize::from_le_bytes(cx.random_bytes());
        let network = cx.get::<Network>();
        let (_, client) = network.tcp().endpoints(stream)?;

        // The node's router for containers has redirected this connection to `PEER_LISTENER` by NAT. Ask the router
        // which destination the container originally connected to.
        let seen = NatTuple {
            protocol: TCP,
            from: socket_address(client)?,
            to: PEER_LISTENER,
        };
        let NatTuple { from, to, .. } = network.container_router.borrow().original_tuple(seen)?;

        let index = all
            .iter()
            .position(|it| it.routed_address() == Some(*from.ip()))?;
        if all[index].links.splices.len() >= CLIENT_SPLICES_MAX {
            return None;
        }

        if is_name_server(to) {
            let own = &mut all[index];
            if own.outgoing.dns_sessions.len() >= DNS_SESSIONS_MAX {
                return None;
            }
            let (client, pipe) = Pipe::pair();
            own.outgoing.dns_sessions.push(DnsSession::new(client));
            own.links.splices.push(Splice { stream, pipe });
            return Some(());
        }

        let mut pod = all
            .iter()
            .filter(|it| it.routed_address() == Some(*from.ip()));
        let route = pod.find_map(|it| it.find_peer(*to.ip(), random, all, network))?;
        let pipe = match route {
            PeerRoute::Local(other) => all[other].accept_peer(to.port())?,
            PeerRoute::Routed(_) | PeerRoute::Scheduled([]) => return None,
            PeerRoute::Scheduled(replicas) => {
                let replica = replicas[random % replicas.len()];
                let own = &mut all[index];
                let stream = self
                    .open_peer_stream(own, counters, replica, to.port(), cx)
                    .ok()?;
                let (near, pipe) = Pipe::pair();
                own.links.splices.push(Splice { stream, pipe });
                near
            }
        };
        all[index].links.splices.push(Splice { stream, pipe });
        Some(())
    }
}
