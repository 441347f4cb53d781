//! The network as the kernel's services see it: streams and datagrams.

use super::network::{Network, Nics};
use super::stack::Stack;
use super::tls::{TlsPort, TlsStreams};
use super::tx::{Hop, Tx};
use super::udp::{Datagram, UdpError, UdpSocket};
use crate::handlers::DeviceHandlers;
use crate::net::limits::NAME_SERVERS_MAX;
use core::cell::RefCell;
use core::net::IpAddr;
use rayos_base::fixed::{Full, Vec};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::LeaseAddresses;
use rayos_http::http3::Http3Streams;
use rayos_socket::address::Prefix;
use rayos_socket::datagram::{DatagramSockets, SocketId};
use rayos_socket::packet::{Endpoint, protocol};
use rayos_socket::stream::Streams;
use rayos_tcp::segment::SegmentSink;
use rayos_tcp::{ServicePorts, TcpStreams};

const NOT_OPENED: &str = "the port cannot be opened; see net sockets and firewall list";

pub(crate) type NameServers = Vec<IpAddr, NAME_SERVERS_MAX>;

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
                // The client asks again if its reply is lost.
                let _ = tx.send_udp(socket, datagram.remote, &reply);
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
}

impl Stack {
    /// Returns this node's address and prefix on the network where other nodes are expected. That is the second NIC's
    /// network if available, and otherwise the first NIC's.
    pub fn peer_network(&self) -> Option<Prefix> {
        let interfaces = self.interfaces.iter().map(|(_, iface)| iface);
        let own = interfaces.filter(|iface| iface.is_up && iface.tenant == Tenant::KERNEL);
        let networks = own.filter_map(|iface| Some((iface.port()?, iface.ipv4.first()?)));
        networks.max_by_key(|(port, _)| *port).map(|(_, own)| *own)
    }

    /// The kernel's addresses on its network ports, excluding IPv6 link-local addresses.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let interfaces = self.interfaces.iter().map(|(_, iface)| iface);
        let own =
            interfaces.filter(|iface| iface.tenant == Tenant::KERNEL && iface.port().is_some());
        own.flat_map(|iface| {
            let ipv6 = iface.slaac.addresses().map(|own| own.address);
            let ipv6 = ipv6
                .filter(|it| !it.is_unicast_link_local())
                .map(IpAddr::V6);
            iface.ipv4.iter().map(|own| own.address).chain(ipv6)
        })
    }

    /// Whether the address belongs to this machine.
    pub fn is_local_address(&self, address: IpAddr) -> bool {
        let interfaces = &self.interfaces;
        interfaces
            .find_by_address(Tenant::KERNEL, address)
            .is_some()
    }

    /// The configured DNS servers, or else those from DHCP leases and router advertisements.
    pub fn name_servers(&self, configured: &[IpAddr]) -> NameServers {
        let mut servers = NameServers::new();
        let mut add = |server: IpAddr| {
            if !servers.contains(&server) {
                // Excess servers are ignored.
                let _ = servers.push(server);
            }
        };
        configured.iter().copied().for_each(&mut add);
        if configured.is_empty() {
            for client in self.dhcp.views() {
                let lease = client.client.lease.iter();
                let leased = lease.flat_map(|lease| lease.parameters.name_servers.iter());
                leased.for_each(|server| add((*server).into()));
            }
            for (_, interface) in self.interfaces.iter() {
                let advertised = interface.slaac.routers().name_servers();
                advertised.for_each(|server| add(server.into()));
            }
        }
        servers
    }

    /// The time servers from DHCP leases.
    pub fn time_servers(&self) -> LeaseAddresses {
        let mut servers = LeaseAddresses::new();
        for client in self.dhcp.views() {
            let leased = client.client.lease.iter();
            for server in leased.flat_map(|lease| lease.parameters.time_servers.iter()) {
                if !servers.contains(server) {
                    // Excess servers are ignored.
                    let _ = servers.push(*server);
                }
            }
        }
        servers
    }

    /// Binds a kernel UDP port and opens it in the firewall.
    pub fn open_udp_port(&mut self, port: u16) -> Result<UdpSocket, UdpError> {
        let socket = self.udp.bind(Tenant::KERNEL, None, port, &mut self.prng)?;
        let offered = self.firewall.open_port(Tenant::KERNEL, protocol::UDP, port);
        if offered.is_err() {
            self.udp.close(socket);
        }
        offered.map(|()| socket).map_err(|Full| UdpError::Full)
    }

    /// Opens a port in the firewall, and keeps it open only if `listen` succeeds.
    fn open_tcp_port<E>(
        &mut self,
        port: u16,
        listen: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), &'static str> {
        let firewall = &mut self.firewall;
        let opened = firewall.open_port(Tenant::KERNEL, protocol::TCP, port);
        opened.map_err(|_| NOT_OPENED)?;
        listen().map_err(|_| {
            firewall.close_port(Tenant::KERNEL, protocol::TCP, port);
            NOT_OPENED
        })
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
