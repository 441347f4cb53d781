//! Relays those TCP connections of Linux containers that cannot be routed.
//!
//! Most traffic of a Linux container is routed as packets. The exceptions are health probes, connections with
//! WebAssembly programs, DNS over TCP, and clients that connect over IPv6 or through the node's TLS layer. In these
//! cases, the container's TCP connection ends in the node's own network stack, as a stream. A `Splice` copies bytes
//! between a stream and a pipe.
//!
//! Limits: `SPLICES_MAX` splices for each container.

use super::container::LinuxContainer;
use super::dns_session::DnsSession;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::containers::network::links::Pipe;
use crate::workloads::containers::network::peers::PeerRoute;
use crate::workloads::containers::network::routing::{
    PEER_LISTENER, decide, endpoint_of, socket_address,
};
use crate::workloads::containers::runtime::Host;
use crate::workloads::containers::{Container, Containers, Lookup};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use rayos_fabric::containers::{Decision, is_name_server};
use rayos_fabric::names;
use rayos_ip::forwarding::{GATEWAY, NatTuple};
use rayos_socket::address::MESH_SOURCE;
use rayos_socket::packet::Endpoint;
use rayos_socket::packet::protocol::TCP;
use rayos_socket::stream::{StreamId, StreamState, Streams, TlsMode};

const SPLICES_MAX: usize = 128;
/// The most splices that clients can occupy. The rest of `SPLICES_MAX` is kept for probes.
const CLIENT_SPLICES_MAX: usize = SPLICES_MAX - 32;
const DNS_SESSIONS_MAX: usize = 16;

/// The relayed connections of one container.
#[derive(Default)]
pub(super) struct Splices {
    all: Vec<Splice>,
    dns_sessions: Vec<DnsSession>,
}

/// A stream of the node that is joined to a pipe.
struct Splice {
    stream: StreamId,
    pipe: Pipe,
}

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

impl Splices {
    pub(super) const fn is_empty(&self) -> bool {
        self.all.is_empty() && self.dns_sessions.is_empty()
    }

    /// Serves the splices, or resets them if the container has left the network.
    pub(super) fn step(&mut self, host: &mut Host<'_>, cx: &mut KernelContext) {
        let container = &mut host.node.table.all[host.index];
        let mut has_changed = false;
        host.node.network.with_streams(cx, |io| {
            if let Some(address) = container.routed_address() {
                has_changed = self.serve(container, address, io.streams);
                return;
            }
            for Splice { stream, .. } in self.all.drain(..) {
                io.streams.abort(stream);
                io.streams.release(stream);
                has_changed = true;
            }
        });

        let mut sessions = core::mem::take(&mut self.dns_sessions);
        sessions.retain_mut(|session| {
            let moved = self.serve_dns_session(session, host, cx);
            has_changed |= moved != Some(false);
            moved.is_some()
        });
        self.dns_sessions = sessions;
        host.node.network.has_pipe_activity |= has_changed;
    }

    /// Opens a TCP connection to the container, at its IP `address`, for each client and each pipe that is waiting to
    /// reach it. Then moves the bytes of all splices. Returns whether anything changed.
    fn serve(
        &mut self,
        container: &mut Container,
        address: Ipv4Addr,
        streams: &mut dyn Streams,
    ) -> bool {
        let is_accepting = container.is_accepting();
        let backlog = &mut container.network.backlog;
        let mut has_changed = false;
        for (listener, port) in container.settings.direct_ports() {
            let is_mesh_port = Some(port) == container.settings.mesh_port;
            while is_accepting
                && self.all.len() + backlog.len() < CLIENT_SPLICES_MAX
                && let Some(client) = streams.accept(port)
            {
                has_changed = true;
                let inner = container.settings.listening_ports().nth(listener);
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
                    self.all.push(Splice { stream, pipe });
                }
            }
        }

        while self.all.len() < SPLICES_MAX
            && let Some(waiting) = backlog.pop_front()
        {
            has_changed = true;
            let declared = container.settings.listening_ports().nth(waiting.listener);
            if let Some(port) = waiting.peer_port.or(declared)
                && let Ok(stream) = streams.connect(Endpoint::new(address.into(), port))
            {
                streams.set_no_delay(stream);
                let pipe = waiting.pipe;
                self.all.push(Splice { stream, pipe });
            }
        }

        self.all.retain(|splice| {
            let moved = splice.transfer(streams);
            has_changed |= moved != Some(false);
            moved.is_some()
        });
        has_changed
    }

    /// Returns whether anything changed, or `None` once the session is over.
    fn serve_dns_session(
        &mut self,
        session: &mut DnsSession,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> Option<bool> {
        let Some(query) = session.take_query() else {
            return session.transfer();
        };
        let tuple = NatTuple {
            protocol: TCP,
            from: SocketAddrV4::new(host.container().routed_address()?, 0),
            to: SocketAddrV4::new(GATEWAY, names::PORT),
        };
        let random = usize::from_le_bytes(cx.random_bytes());
        match decide(&host.node.table.all, tuple, &query, random, cx)? {
            Decision::Answer(message) => session.answer(&message),
            Decision::Forward(server) => {
                session.forward(&query, || self.splice_to_name_server(server, host, cx))?;
            }
            _ => return None,
        }
        session.transfer()?;
        Some(true)
    }

    fn splice_to_name_server(
        &mut self,
        mut server: SocketAddrV4,
        host: &Host<'_>,
        cx: &mut KernelContext,
    ) -> Option<Pipe> {
        // `GATEWAY` is the address at which containers reach their node. Here the node itself connects, so it must use
        // the loopback address instead.
        if *server.ip() == GATEWAY {
            server.set_ip(Ipv4Addr::LOCALHOST);
        }
        let network = &host.node.network;
        let stream = network.connect(None, endpoint_of(server), &TlsMode::None, cx);
        Some(self.add(stream.ok()?))
    }

    /// Splices a stream to a new pipe, and returns the pipe's other end.
    fn add(&mut self, stream: StreamId) -> Pipe {
        let (other, pipe) = Pipe::pair();
        self.all.push(Splice { stream, pipe });
        other
    }
}

impl Containers {
    /// Accepts the connections that Linux containers open to WebAssembly containers in their networks, or to their name
    /// server, and splices each connection to its destination.
    pub(in crate::workloads::containers) fn accept_redirected(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        while let Some(ports) = &self.network.peer_listener {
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
            if self.splice_to_peer(stream, cx).is_none() {
                let tcp = cx.get_mut::<Network>().tcp_mut();
                tcp.abort(stream);
                tcp.release(stream);
            }
        }
    }

    fn splice_to_peer(&mut self, stream: StreamId, cx: &mut KernelContext) -> Option<()> {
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

        let all = &mut self.table.all;
        let is_sender = |it: &Container| it.routed_address() == Some(*from.ip());
        let index = all.iter().position(is_sender)?;
        let splices = splices_of(&mut all[index])?;
        if splices.all.len() >= CLIENT_SPLICES_MAX {
            return None;
        }

        if is_name_server(to) {
            if splices.dns_sessions.len() >= DNS_SESSIONS_MAX {
                return None;
            }
            let client = splices.add(stream);
            splices.dns_sessions.push(DnsSession::new(client));
            return Some(());
        }

        let mut pod = all.iter().filter(|it| is_sender(it));
        let route = pod.find_map(|it| it.find_peer(*to.ip(), random, all, network))?;
        let pipe = match route {
            PeerRoute::Local(other) => all[other].accept_peer(to.port())?,
            PeerRoute::Routed(_) | PeerRoute::Scheduled([]) => return None,
            PeerRoute::Scheduled(replicas) => {
                let replica = replicas[random % replicas.len()];
                let own = &mut all[index];
                let counters = &mut self.counters;
                let server = self
                    .network
                    .open_peer_stream(own, counters, replica, to.port(), cx);
                splices_of(own)?.add(server.ok()?)
            }
        };
        splices_of(&mut all[index])?
            .all
            .push(Splice { stream, pipe });
        Some(())
    }
}

fn splices_of(container: &mut Container) -> Option<&mut Splices> {
    container.wake();
    Some(&mut container.process_as_mut::<LinuxContainer>()?.splices)
}

impl Splice {
    /// Moves bytes between the stream and the pipe. Returns whether anything changed, or `None` once the connection is
    /// over and the stream is released.
    fn transfer(&self, streams: &mut dyn Streams) -> Option<bool> {
        let id = self.stream;
        let pipe = &self.pipe;
        let state = streams.state(id);
        let mut has_changed = false;
        if matches!(state, StreamState::Open | StreamState::Ended) {
            has_changed |= pipe.accept();
            has_changed |= pipe.read(|bytes| streams.write(id, bytes)) > 0;
            if pipe.is_at_eof() {
                streams.finish(id);
            }
        }

        let count = pipe.write(streams.readable(id));
        if count > 0 {
            streams.consume(id, count);
            has_changed = true;
        }
        let is_drained = streams.readable(id).is_empty();
        if is_drained && state == StreamState::Ended {
            has_changed |= pipe.close_write();
        }

        let is_over = match state {
            StreamState::Connecting => pipe.is_peer_dropped(),
            StreamState::Open => pipe.is_peer_dropped() && pipe.is_at_eof(),
            StreamState::Ended => is_drained && pipe.is_at_eof(),
            StreamState::Closed => is_drained,
        };
        if is_over {
            streams.release(id);
            return None;
        }
        Some(has_changed)
    }
}
