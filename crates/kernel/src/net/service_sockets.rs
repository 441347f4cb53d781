//! The network as the kernel's services see it: streams and datagrams.

use super::network::Network;
use super::tls::{TlsPort, TlsStreams};
use crate::handlers::DeviceHandlers;
use core::cell::RefCell;
use core::net::IpAddr;
use rayos_base::oneshot::Sender;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_http::http3::Http3Streams;
use rayos_ip::nics::Nics;
use rayos_ip::ping::{PingRequest, PingView};
use rayos_ip::tx::{Hop, Tx};
use rayos_ip::udp::{Datagram, UdpError, UdpSocket};
use rayos_socket::datagram::{DatagramSockets, SocketId};
use rayos_socket::packet::{Endpoint, protocol};
use rayos_socket::stream::{SocketOwner, StreamId, Streams};
use rayos_tcp::segment::SegmentSink;
use rayos_tcp::{ServicePorts, TcpStreams};

impl Network {
    /// Listens on a kernel port and opens it in the firewall. Clients that send nothing are dropped after `timeout`.
    pub fn open_service(
        &mut self,
        services: &mut ServicePorts,
        port: u16,
        timeout: Duration,
    ) -> Result<(), &'static str> {
        self.stack.open_tcp_port(port, || {
            services.listen_for_requests(&mut self.tcp, port, timeout)
        })
    }

    /// Like `open_service`, but a client can be accepted before it sends data. Up to `backlog` clients may wait to be
    /// accepted.
    pub fn open_port(
        &mut self,
        services: &mut ServicePorts,
        port: u16,
        backlog: usize,
    ) -> Result<(), &'static str> {
        self.stack
            .open_tcp_port(port, || services.listen(&mut self.tcp, port, backlog))
    }

    /// Listens for TLS connections. The port closes when the service that handles these connections closes.
    pub fn open_tls_port(&mut self, port: u16, kind: TlsPort) -> Result<(), &'static str> {
        self.stack
            .open_tcp_port(port, || self.tls.listen(&mut self.tcp, port, kind))
    }

    /// Aborts the mutual TLS connections of nodes that do not have one of these addresses.
    pub fn abort_node_tls_except(&mut self, trusted: &[core::net::IpAddr]) {
        self.tls.abort_nodes_except(&mut self.tcp, trusted);
    }

    /// Stops listening and closes the port in the firewall. Accepted connections stay open.
    pub fn close_service(&mut self, services: &mut ServicePorts, port: u16) {
        services.unlisten(&mut self.tcp, port);
        self.quic.http3.unlisten(port);
        let tls_port = self.tls.unlisten(&mut self.tcp, port);
        let firewall = &mut self.stack.firewall;
        for port in tls_port.into_iter().chain([port]) {
            firewall.close_port(Tenant::KERNEL, protocol::TCP, port);
        }
    }

    /// Like `close_service`, but also resets the accepted connections.
    pub fn abort_service(&mut self, services: &mut ServicePorts, port: u16) {
        self.close_service(services, port);
        self.tcp.kill_inbound_on_port(port);
    }

    /// Gives an accepted stream to another service, which must poll it once: earlier events may be lost.
    pub(crate) fn set_stream_owner(&mut self, id: StreamId, owner: SocketOwner) {
        // Each layer ignores the ids of the other.
        self.quic.http3.set_owner(id, owner);
        self.tls.set_owner(&mut self.tcp, id, owner);
    }

    /// Binds a kernel UDP port and opens it in the firewall.
    pub fn open_udp_port(&mut self, port: u16) -> Result<UdpSocket, UdpError> {
        self.stack.open_udp_port(port)
    }

    /// Undoes `open_udp_port`.
    pub fn close_udp_port(
        &mut self,
        now: Instant,
        (nics, handlers): (&mut dyn Nics, &mut DeviceHandlers),
        socket: UdpSocket,
    ) {
        let stack = &mut self.stack;
        if let Some((_, _, port)) = stack.udp.local_binding(socket) {
            stack
                .firewall
                .close_port(Tenant::KERNEL, protocol::UDP, port);
        }
        stack.tx(now, nics, handlers).close_udp(socket);
    }

    /// Passes each queued datagram to `reply`, and sends the result back to the sender.
    pub fn answer_datagrams(
        &mut self,
        now: Instant,
        (nics, handlers): (&mut dyn Nics, &mut DeviceHandlers),
        socket: UdpSocket,
        reply: &mut dyn FnMut(&Datagram) -> Option<alloc::vec::Vec<u8>>,
    ) {
        let mut tx = self.tx(now, nics, handlers);
        while let Some(datagram) = tx.take_udp(socket) {
            if let Some(reply) = reply(&datagram) {
                // Clients ignore a reply from another address than they asked (RFC 2181 4.1).
                let asked = datagram.local.address;
                let source = tx.stack.is_local_address(asked).then_some(asked);
                // The client asks again if its reply is lost.
                let _ = tx.send_udp_from(socket, source, datagram.remote, &reply);
            }
            tx.release_udp(datagram);
        }
    }

    /// Lends streams and datagrams to services, between `receive` and `transmit`.
    pub fn with_sockets(
        &mut self,
        now: Instant,
        (nics, handlers): (&mut dyn Nics, &mut DeviceHandlers),
        services: &ServicePorts,
        work: impl FnOnce(&mut dyn Streams, &mut dyn DatagramSockets),
    ) {
        let tx = RefCell::new(self.stack.tx(now, nics, handlers));
        let mut source_of = |to| {
            let route = tx.borrow_mut().route(Tenant::KERNEL, None, to)?;
            Some(route.source)
        };
        let plain = TcpStreams {
            now,
            tcp: &mut self.tcp,
            ports: services,
            source_of: &mut source_of,
        };
        let below = TlsStreams::new(plain, &mut self.tls);
        let mut streams = Http3Streams::new(&mut self.quic.http3, below, services.owner);
        work(&mut streams, &mut KernelUdp(&tx));
    }

    /// Gives `work` access to established and pending connections on these ports; it cannot open new connections.
    /// Unlike `with_sockets`, this does not borrow the device handlers.
    pub fn with_open_streams(
        &mut self,
        now: Instant,
        services: &ServicePorts,
        work: impl FnOnce(&mut dyn Streams),
    ) {
        self.with_streams_from(now, None, services, work);
    }

    /// Like `with_open_streams`, but `work` can open connections from `source`.
    pub fn with_streams_from(
        &mut self,
        now: Instant,
        source: Option<IpAddr>,
        services: &ServicePorts,
        work: impl FnOnce(&mut dyn Streams),
    ) {
        let plain = TcpStreams {
            now,
            tcp: &mut self.tcp,
            ports: services,
            source_of: &mut |_| source,
        };
        work(&mut TlsStreams::new(plain, &mut self.tls));
    }

    /// Accepts HTTP/3 on UDP `port` for the service on TCP port `service`, until that service closes.
    pub fn open_http3(
        &mut self,
        port: u16,
        service: u16,
        requests: usize,
    ) -> Result<(), &'static str> {
        self.quic
            .open_port(&mut self.stack, port)
            .map_err(|_| "the UDP port cannot be opened; see net sockets and firewall list")?;
        self.quic.http3.listen(port, service, requests as u64);
        Ok(())
    }

    /// Whether a TLS or QUIC handshake is waiting for a worker or for certificates.
    pub fn has_waiting_handshakes(&self) -> bool {
        self.tls.has_waiting_handshakes() || self.quic.http3.quic.has_waiting_handshakes()
    }

    /// Starts a ping whose statistics are sent to `reply` when it ends.
    pub fn start_ping(
        &mut self,
        now: Instant,
        request: PingRequest,
        reply: Sender<PingView>,
    ) -> Result<(), &'static str> {
        self.stack.pings.start(now, request, reply)
    }
}

/// UDP sockets of the kernel.
struct KernelUdp<'a, 'o>(&'a RefCell<Tx<'o>>);

impl DatagramSockets for KernelUdp<'_, '_> {
    fn open(&mut self) -> Option<SocketId> {
        let mut tx = self.0.borrow_mut();
        tx.bind_udp(Tenant::KERNEL, None, 0).ok()
    }

    fn send(&mut self, socket: SocketId, to: Endpoint, payload: &[u8]) -> bool {
        self.0.borrow_mut().send_udp(socket, to, payload).is_ok()
    }

    fn is_resolving(&mut self, to: Endpoint) -> bool {
        let mut tx = self.0.borrow_mut();
        let Some(path) = tx.path(Tenant::KERNEL, None, to.address, None) else {
            return false;
        };
        let neighbours = &mut tx.stack.neighbours;
        matches!(path.hop, Hop::Neighbour(hop) if neighbours.is_resolving(path.interface, hop))
    }

    fn receive(&mut self, socket: SocketId, take: &mut dyn FnMut(Endpoint, &[u8])) -> bool {
        let mut tx = self.0.borrow_mut();
        let Some(datagram) = tx.take_udp(socket) else {
            return false;
        };
        take(datagram.remote, datagram.payload());
        tx.release_udp(datagram);
        true
    }

    fn close(&mut self, socket: SocketId) {
        self.0.borrow_mut().close_udp(socket);
    }
}
