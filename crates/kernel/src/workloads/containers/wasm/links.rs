//! Moves bytes between the node's connections and a program's.
//!
//! A WebAssembly program cannot touch the network stack, because it runs on a worker core. It reads and writes buffers
//! in the numbered *slots* of its WASI connection table. Whenever the program is between two slices, this module accepts
//! and opens its connections, and copies data into and out of those buffers. A *link* joins a stream to a slot.

use crate::cluster::kv::REDIS_PORT;
use crate::handlers::Operation;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::containers::network::links::{
    LinkIo, Pipe, TrafficForbidden, TrafficMeter, WaitingPipe,
};
use crate::workloads::containers::network::{Connection, ContainerNetwork, PEER_CLIENT};
use crate::workloads::containers::runtime::Host;
use crate::workloads::containers::wasm::program::Instance;
use crate::workloads::containers::{Container, Lookup};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::time::{Duration, Instant};
use rayos_proxy::proxy_protocol::{ProxiedEndpoints, parse_header};
use rayos_reconciler::State;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use rayos_tcp::{ServicePorts, TcpOptions, TcpStreams};
use rayos_wasi::{DialState, Errno, HostLookup, WasiConnection, WasiConnections};

/// How long a remote server may take to read the remaining data after the program has closed its connection. The
/// connection occupies a slot until then.
const LINGER: Duration = Duration::from_secs(60);

/// The node's ends of a program's connections.
#[derive(Default)]
pub(super) struct ConnectionLinks {
    pub streams: Vec<Link>,
    pub pipes: Vec<(usize, Pipe)>,
}

#[derive(Clone, Copy)]
pub(super) struct Link {
    pub slot: usize,
    pub stream: StreamId,
    /// The server's port.
    pub port: u16,
}

impl ConnectionLinks {
    /// Serves all connections of the program. Returns whether the program should be woken.
    pub(super) fn serve(
        &mut self,
        connections: &mut WasiConnections,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> bool {
        let now = cx.now();
        let network = &mut host.node.network;
        let container = &mut host.node.table.all[host.index];
        let is_paused = container.state() == State::Paused;
        let mut has_changed = false;
        if container.is_accepting() && !is_paused {
            has_changed |= self.accept_from_virtual_network(now, connections, container, cx);
            has_changed |= self.accept_proxied(now, connections, container, &network.ports, cx);
        }

        if self.exchange_pipes(connections, &mut container.network.backlog) {
            has_changed = true;
            network.has_pipe_activity = true;
        }
        network.with_streams(cx, |io| {
            if container.is_accepting() {
                let ports = container.settings.direct_ports();
                has_changed |= self.accept(connections, ports, io.streams);
            }
            has_changed |= self.transfer_streams(connections, &mut container.network.meter, io);
        });

        if !is_paused {
            has_changed |= self.dial(connections, host, cx);
        }
        has_changed
    }

    /// Whether connections are open. An HTTP handler, which gets a new instance for each request, keeps its connections
    /// to the key-value store between requests, so those do not count.
    pub(super) fn has_clients(&self, is_http_handler: bool) -> bool {
        let mut streams = self.streams.iter();
        streams.any(|it| !is_http_handler || it.port != REDIS_PORT)
    }

    /// Answers the program's name lookup, and opens or refuses the connections that it has asked for. Returns whether
    /// the program has got an answer.
    fn dial(
        &mut self,
        connections: &mut WasiConnections,
        host: &mut Host<'_>,
        cx: &mut KernelContext,
    ) -> bool {
        let index = host.index;
        let node = &mut *host.node;
        let all = &mut node.table.all;
        let mut has_answer = false;
        if let HostLookup::Requested(name) = &connections.lookup
            && let Some(answer) = ContainerNetwork::look_up(all, index, name, cx)
        {
            connections.lookup = answer;
            has_answer = true;
        }

        while all[index].network.outgoing.is_allowed(cx.now())
            && let Some((slot, to)) = connections.dialed.pop_front()
        {
            has_answer = true;
            let connection = connections.get(slot).ok();
            let tls_mode = connection.as_ref().map(|it| it.tls_mode.clone());
            let tls_mode = tls_mode.unwrap_or_default();
            let counters = &mut node.counters;
            let opened = node.network.open(all, index, to, &tls_mode, counters, cx);

            let dial = opened.map(|opened| match opened {
                Connection::Stream(stream) => {
                    let port = to.port;
                    self.streams.push(Link { slot, stream, port });
                    DialState::Connecting
                }
                Connection::Pipe(pipe) => {
                    self.pipes.push((slot, pipe));
                    node.network.has_pipe_activity = true;
                    DialState::Done
                }
            });
            if let Some(connection) = connection {
                connection.dial = dial.unwrap_or(DialState::Refused);
                connection.error = dial.err();
                connection.is_broken = dial.is_err();
            }
        }
        has_answer
    }

    /// Accepts connections to a replica's proxy port. Returns whether any arrived.
    fn accept_proxied(
        &mut self,
        now: Instant,
        connections: &mut WasiConnections,
        container: &Container,
        ports: &ServicePorts,
        cx: &mut KernelContext,
    ) -> bool {
        let Some(port) = container.settings.proxy_port else {
            return false;
        };
        let network = cx.get_mut::<Network>();
        let mut has_accepted = false;
        while connections.has_free_slot() {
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
                break;
            };
            if self
                .link_proxied(connections, container, stream, network)
                .is_some()
            {
                has_accepted = true;
            } else {
                network.tcp_mut().abort(stream);
                network.tcp_mut().release(stream);
            }
        }
        has_accepted
    }

    /// Reads the PROXY header of a stream, and links the stream to the listener that the header names.
    fn link_proxied(
        &mut self,
        connections: &mut WasiConnections,
        container: &Container,
        stream: StreamId,
        network: &mut Network,
    ) -> Option<()> {
        let (own, sender) = network.tcp().endpoints(stream)?;
        if !network.directory.entries().is_trusted(own, sender) {
            return None;
        }

        // There is no need to wait for the header. The sender puts all of it into the first TCP segment, and the proxy
        // port accepts a stream only after data has arrived.
        let bytes = network.tcp().readable(stream);
        let (ProxiedEndpoints { client, local }, rest) = parse_header(bytes)?;
        let header_bytes = bytes.len() - rest.len();
        network.tcp_mut().consume(stream, header_bytes);

        let port = local.port;
        let settings = &container.settings;
        let listener = if client == PEER_CLIENT {
            network.tcp_mut().set_options(stream, TcpOptions::NO_DELAY);
            settings.listener_at(port)?
        } else if network.firewall().guard.is_blocked(client.address) {
            return None;
        } else {
            network.tcp_mut().set_proxied_client(stream, client.address);
            let mut ports = settings.spec.network.tcp_ports();
            let published = ports.find(|it| it.node == port)?;
            settings.listener_at(published.container)?
        };

        let addresses = Some((local, client));
        let is_linked = self.maybe_link(connections, listener, port, stream, addresses);
        is_linked.then_some(())
    }

    /// Accepts connections to the container's address in its virtual network. Returns whether any arrived.
    fn accept_from_virtual_network(
        &mut self,
        now: Instant,
        connections: &mut WasiConnections,
        container: &Container,
        cx: &mut KernelContext,
    ) -> bool {
        let Some(attachment) = &container.network.attachment else {
            return false;
        };
        // Accept directly from TCP. The node's TLS layer queues connections by port number alone, so it would also hand
        // over connections that were made to the same port of the node's own address.
        let streams = &mut TcpStreams {
            now,
            tcp: cx.get_mut::<Network>().tcp_mut(),
            ports: &attachment.listeners,
            source_of: &mut |_| None,
        };
        let ports = attachment.ports.iter().copied().enumerate();
        self.accept(connections, ports, streams)
    }

    /// Moves data on all streams. Returns whether anything changed.
    fn transfer_streams(
        &mut self,
        connections: &mut WasiConnections,
        meter: &mut TrafficMeter,
        io: &mut LinkIo<'_>,
    ) -> bool {
        // When a pause for the bandwidth limit ends, rotate the streams, so that the same stream does not always use up
        // the allowance first.
        if meter.held_until.is_some_and(|at| at <= io.now) {
            meter.held_until = None;
            if !self.streams.is_empty() {
                self.streams.rotate_left(1);
            }
        }

        let mut has_changed = false;
        self.streams.retain(|link| {
            let Ok(connection) = connections.get(link.slot) else {
                io.streams.release(link.stream);
                return false;
            };

            match link.transfer(connection, meter, io) {
                Ok(has_moved) => has_changed |= has_moved,
                Err(TrafficForbidden) => io.streams.abort(link.stream),
            }
            has_changed |= link.sync_state(connection, io.streams);
            has_changed |= link.track_stall(connection, io);

            if connection.is_closed && connection.is_outgoing {
                connection.reset_at.get_or_insert(io.now + LINGER);
            }
            let is_reset =
                connection.is_closed && connection.reset_at.is_some_and(|at| at <= io.now);
            if is_reset || connection.is_fully_closed() {
                if is_reset {
                    io.streams.abort(link.stream);
                } else {
                    io.streams.finish(link.stream);
                }
                io.streams.release(link.stream);
                // After a reset, report a change, because a client may be waiting for the slot that is freed here. The
                // remote end does not reply to a reset, so no packet would arrive to make the node run this code again.
                has_changed |= is_reset;
                connections.remove(link.slot);
                return false;
            }
            true
        });

        has_changed
    }

    /// Accepts new connections on `ports`, each given with the index of its listener. Returns whether any arrived.
    fn accept(
        &mut self,
        connections: &mut WasiConnections,
        ports: impl Iterator<Item = (usize, u16)>,
        streams: &mut dyn Streams,
    ) -> bool {
        let mut has_changed = false;
        for (listener, port) in ports {
            while connections.has_free_slot()
                && let Some(stream) = streams.accept(port)
            {
                has_changed = true;
                let addresses = streams.local(stream).zip(streams.remote(stream));
                if !self.maybe_link(connections, listener, port, stream, addresses) {
                    streams.release(stream);
                }
            }
        }
        has_changed
    }

    /// Queues an accepted stream at one of the program's listeners. Returns `false` if no slot is free. `addresses` are
    /// the stream's local and remote end, as the program sees them.
    fn maybe_link(
        &mut self,
        connections: &mut WasiConnections,
        listener: usize,
        port: u16,
        stream: StreamId,
        addresses: Option<(Endpoint, Endpoint)>,
    ) -> bool {
        let Some(slot) = connections.open_incoming(listener) else {
            return false;
        };
        if let Ok(connection) = connections.get(slot) {
            connection.endpoints = addresses.map(|(_, remote)| (remote.address, port));
            connection.addresses = addresses;
        }
        self.streams.push(Link { slot, stream, port });
        true
    }

    fn exchange_pipes(
        &mut self,
        connections: &mut WasiConnections,
        backlog: &mut VecDeque<WaitingPipe>,
    ) -> bool {
        let mut has_changed = false;
        while let Some(next) = backlog.front() {
            let Some(slot) = connections.open_incoming(next.listener) else {
                break;
            };
            let Some(WaitingPipe {
                peer_port, pipe, ..
            }) = backlog.pop_front()
            else {
                break;
            };
            if let Ok(connection) = connections.get(slot) {
                connection.endpoints = peer_port.map(|it| (Ipv4Addr::UNSPECIFIED.into(), it));
            }
            self.pipes.push((slot, pipe));
            has_changed = true;
        }

        self.pipes.retain(|(slot, pipe)| {
            let is_waiting = connections.waiting.iter().any(|it| it.contains(slot));
            let Ok(connection) = connections.get(*slot) else {
                return false;
            };
            if !is_waiting && connection.reset_at.is_none() {
                has_changed |= pipe.accept();
            }
            has_changed |= pipe.transfer(connection);
            let is_over = connection.is_fully_closed();
            if is_over {
                connections.remove(*slot);
                has_changed = true;
            }
            !is_over
        });
        has_changed
    }

    /// Closes all connections after the program has ended. Pending data is sent if it fits; otherwise the connection is
    /// reset.
    pub(super) fn close_all(&mut self, instance: Option<&mut Instance>, streams: &mut dyn Streams) {
        let mut connections = instance.map(|it| &mut it.wasi_mut().connections);
        for (slot, pipe) in self.pipes.drain(..) {
            if let Some(connections) = &mut connections
                && let Ok(connection) = connections.get(slot)
            {
                pipe.flush_and_close(connection);
            }
        }

        for Link { slot, stream, .. } in self.streams.drain(..) {
            let connection = connections.as_mut().and_then(|it| it.get(slot).ok());
            let mut is_flushed = false;
            if let Some(connection) = connection {
                loop {
                    let count = streams.write(stream, connection.sent.front_slice());
                    if count == 0 {
                        break;
                    }
                    connection.sent.skip(count);
                }
                streams.consume(stream, streams.readable(stream).len());
                is_flushed = connection.sent.is_empty();
            }

            if is_flushed {
                streams.finish(stream);
            } else {
                streams.abort(stream);
            }
            streams.release(stream);
        }
    }
}

impl Link {
    /// Moves bytes between the stream and the program's buffers, as far as `meter` allows. Returns whether any moved.
    fn transfer(
        self,
        connection: &mut WasiConnection,
        meter: &mut TrafficMeter,
        io: &mut LinkIo<'_>,
    ) -> Result<bool, TrafficForbidden> {
        let streams = &mut *io.streams;
        let mut take = |meter: &mut TrafficMeter, wanted, operation: fn(usize) -> Operation| {
            meter.admit_bytes(io.now, io.handlers, self.port, wanted, operation)
        };

        let id = self.stream;
        let mut has_moved = false;
        while !connection.sent.is_empty() {
            let bytes = connection.sent.front_slice();
            let wanted = bytes.len().min(streams.write_space(id));
            let allowed = take(meter, wanted, |bytes| Operation::NetworkSend { bytes })?;
            let count = streams.write(id, &bytes[..allowed]);
            if count == 0 {
                break;
            }
            if connection.is_outgoing {
                meter.uploads.on_sent(&bytes[..count]);
            }
            connection.sent.skip(count);
            connection.stalled_since = None;
            has_moved = true;
        }

        loop {
            let bytes = streams.readable(id);
            let wanted = bytes.len().min(connection.received.free_space());
            let count = take(meter, wanted, |bytes| Operation::NetworkReceive { bytes })?;
            if count == 0 {
                return Ok(has_moved);
            }
            connection.received.push_partial(&bytes[..count]);
            streams.consume(id, count);
            has_moved = true;
        }
    }

    /// Tracks whether the connection is stalled, which means that the program has bytes to send but the stream's send
    /// buffer is full. Returns whether a stall has just begun. Waiting for the container's bandwidth limit is not a
    /// stall.
    fn track_stall(self, connection: &mut WasiConnection, io: &LinkIo<'_>) -> bool {
        if connection.sent.is_empty() || io.streams.write_space(self.stream) > 0 {
            connection.stalled_since = None;
            return false;
        }
        let is_new = connection.stalled_since.is_none();
        connection.stalled_since.get_or_insert(io.now);
        is_new
    }

    /// Copies the stream's state to the connection. Returns whether the connection changed.
    fn sync_state(self, connection: &mut WasiConnection, streams: &mut dyn Streams) -> bool {
        let id = self.stream;
        let before = (connection.dial, connection.is_ended, connection.is_broken);
        let state = streams.state(id);
        if connection.dial == DialState::Connecting && state != StreamState::Connecting {
            connection.dial = DialState::Done;
            connection.addresses = streams.local(id).zip(streams.remote(id));
            connection.error = (state == StreamState::Closed).then_some(Errno::ConnectionRefused);
        }

        let has_ended = matches!(state, StreamState::Ended | StreamState::Closed);
        if has_ended && streams.readable(id).is_empty() {
            connection.is_ended = true;
        }
        if state == StreamState::Closed {
            connection.is_broken = true;
            connection.failure = streams.failure(id);
        }

        if connection.is_finished && connection.sent.is_empty() {
            streams.finish(id);
        }
        before != (connection.dial, connection.is_ended, connection.is_broken)
    }
}
