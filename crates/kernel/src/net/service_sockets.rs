//! The network as the kernel's services see it: streams and datagrams.

use super::network::Network;
use super::outlet::{Hop, Outlet};
use super::ports::Ports;
use super::tls::{TlsPort, TlsStreams};
use super::udp::{Datagram, UdpError, UdpSocket};
use crate::handlers::DeviceHandlers;
use core::cell::RefCell;
use core::net::IpAddr;
use rayos_base::fixed::{Full, Vec};
use rayos_base::limits::NAME_SERVERS_MAX;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::Addresses;
use rayos_http::http3::Http3Streams;
use rayos_socket::address::Prefix;
use rayos_socket::datagram::{Datagrams, SocketId};
use rayos_socket::packet::{Endpoint, protocol};
use rayos_socket::stream::Streams;
use rayos_tcp::segment::SegmentSink;
use rayos_tcp::{ServicePorts, TcpStreams};

const NOT_OPENED: &str = "the port cannot be opened; see net sockets and firewall list";

pub type NameServers = Vec<IpAddr, NAME_SERVERS_MAX>;

impl Network {
    /// Listens for requests at a port of the kernel's, and lets the outside in. Clients that
    /// say nothing are let go after `patience`.
    pub fn open_service(
        &mut self,
        services: &mut ServicePorts,
        port: u16,
        patience: Duration,
    ) -> Result<(), &'static str> {
        let opened = services.listen_for_requests(&mut self.tcp, port, patience);
        opened.map_err(|_| NOT_OPENED)?;
        self.let_in(port)
    }

    /// The same for a server that hears of clients before they say something; so many may
    /// wait to be accepted.
    pub fn open_port(
        &mut self,
        services: &mut ServicePorts,
        port: u16,
        backlog: usize,
    ) -> Result<(), &'static str> {
        let opened = services.listen(&mut self.tcp, port, backlog);
        opened.map_err(|_| NOT_OPENED)?;
        self.let_in(port)
    }

    /// Listens for TLS connections; the port closes with the service that gets them.
    pub fn open_tls(&mut self, port: u16, kind: TlsPort) -> Result<(), &'static str> {
        let opened = self.tls.listen(&mut self.tcp, port, kind);
        opened.map_err(|_| NOT_OPENED)?;
        self.let_in(port)
    }

    fn let_in(&mut self, port: u16) -> Result<(), &'static str> {
        let firewall = &mut self.stack.firewall;
        let offered = firewall.offer(Tenant::KERNEL, protocol::TCP, port);
        offered.map_err(|_| NOT_OPENED)
    }

    /// Nobody comes in there any more. Connections that were accepted stay.
    pub fn close_service(&mut self, services: &mut ServicePorts, port: u16) {
        services.unlisten(&mut self.tcp, port);
        self.quic.http3.unlisten(port);
        let tls_port = self.tls.unlisten(&mut self.tcp, port);
        let firewall = &mut self.stack.firewall;
        for port in tls_port.into_iter().chain([port]) {
            firewall.withdraw(Tenant::KERNEL, protocol::TCP, port);
        }
    }

    /// The same, and its clients are reset.
    pub fn abort_service(&mut self, services: &mut ServicePorts, port: u16) {
        self.close_service(services, port);
        self.tcp.kill_clients_of(port);
    }

    /// Listens for datagrams at a port of the kernel's, and lets the outside in.
    pub fn open_datagrams(&mut self, port: u16) -> Result<UdpSocket, UdpError> {
        let stack = &mut self.stack;
        let socket = stack
            .udp
            .bind(Tenant::KERNEL, None, port, &mut stack.prng)?;
        let offered = stack.firewall.offer(Tenant::KERNEL, protocol::UDP, port);
        if offered.is_err() {
            stack.udp.close(socket);
        }
        offered.map(|()| socket).map_err(|Full| UdpError::Full)
    }

    /// Undoes `open_datagrams`.
    pub fn close_datagrams(
        &mut self,
        now: Instant,
        (ports, handlers): (&mut dyn Ports, &mut DeviceHandlers),
        socket: UdpSocket,
    ) {
        let stack = &mut self.stack;
        if let Some(port) = stack.udp.port(socket) {
            stack.firewall.withdraw(Tenant::KERNEL, protocol::UDP, port);
        }
        Outlet {
            stack,
            ports,
            handlers,
            now,
        }
        .close_udp(socket);
    }

    /// Replies to the datagrams that have arrived at a socket, where `reply` has a reply.
    pub fn answer_datagrams(
        &mut self,
        now: Instant,
        (ports, handlers): (&mut dyn Ports, &mut DeviceHandlers),
        socket: UdpSocket,
        reply: &mut dyn FnMut(&Datagram) -> Option<alloc::vec::Vec<u8>>,
    ) {
        let stack = &mut self.stack;
        let mut outlet = Outlet {
            stack,
            ports,
            handlers,
            now,
        };
        while let Some(datagram) = outlet.take_udp(socket) {
            if let Some(reply) = reply(&datagram) {
                // The client asks again if its reply is lost.
                let _ = outlet.send_udp(socket, datagram.remote, &reply);
            }
            outlet.release_udp(datagram);
        }
    }

    /// Our address in the network in which other machines are likely to be ours: that of the
    /// second port, or else of the first.
    pub fn neighbourhood(&self) -> Option<Prefix> {
        let interfaces = self.stack.interfaces.iter().map(|(_, known)| known);
        let own = interfaces.filter(|known| known.is_up && known.tenant == Tenant::KERNEL);
        let networks = own.filter_map(|known| Some((known.port()?, known.ipv4.first()?)));
        networks.max_by_key(|(port, _)| *port).map(|(_, own)| *own)
    }

    /// Lends streams and datagrams to services, between `receive` and `transmit`.
    pub fn with_sockets(
        &mut self,
        now: Instant,
        (ports, handlers): (&mut dyn Ports, &mut DeviceHandlers),
        services: &ServicePorts,
        work: impl FnOnce(&mut dyn Streams, &mut dyn Datagrams),
    ) {
        let outlet = RefCell::new(Outlet {
            stack: &mut self.stack,
            ports,
            handlers,
            now,
        });
        let mut source_of = |to| {
            let route = outlet.borrow_mut().route(Tenant::KERNEL, None, to)?;
            Some(route.source)
        };
        let plain = TcpStreams {
            now,
            tcp: &mut self.tcp,
            ports: services,
            source_of: &mut source_of,
        };
        let below = TlsStreams::new(plain, &mut self.tls);
        let mut streams = Http3Streams::new(&mut self.quic.http3, below, services.audience);
        work(&mut streams, &mut OutletDatagrams(&outlet));
    }

    /// Lends the connections that exist or wait at these ports; none can be opened. Unlike `with_sockets`, it leaves the
    /// device handlers to the caller.
    pub fn with_open_streams(
        &mut self,
        now: Instant,
        services: &ServicePorts,
        work: impl FnOnce(&mut dyn Streams),
    ) {
        let plain = TcpStreams {
            now,
            tcp: &mut self.tcp,
            ports: services,
            source_of: &mut |_| None,
        };
        work(&mut TlsStreams::new(plain, &mut self.tls));
    }

    /// The kernel's addresses on its ports, without the link-local ones of IPv6.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let interfaces = self.stack.interfaces.iter().map(|(_, known)| known);
        let own =
            interfaces.filter(|known| known.tenant == Tenant::KERNEL && known.port().is_some());
        own.flat_map(|known| {
            let ipv6 = known.slaac.addresses().map(|own| own.address);
            let ipv6 = ipv6
                .filter(|it| !it.is_unicast_link_local())
                .map(IpAddr::V6);
            known.ipv4.iter().map(|own| own.address).chain(ipv6)
        })
    }

    /// Does it lead back to this machine?
    pub fn is_own(&self, address: IpAddr) -> bool {
        let interfaces = &self.stack.interfaces;
        interfaces.owner(Tenant::KERNEL, address).is_some()
    }

    /// Servers for names: those of the configuration, or else of leases and routers.
    pub fn name_servers(&self, chosen: &[IpAddr]) -> NameServers {
        let mut servers = NameServers::new();
        let mut add = |server: IpAddr| {
            if !servers.contains(&server) {
                // More than there is room for are never asked.
                let _ = servers.push(server);
            }
        };
        chosen.iter().copied().for_each(&mut add);
        if chosen.is_empty() {
            for client in self.dhcp.views() {
                let lease = client.client.lease.iter();
                let leased = lease.flat_map(|lease| lease.parameters.name_servers.iter());
                leased.for_each(|server| add((*server).into()));
            }
            for (_, interface) in self.stack.interfaces.iter() {
                let known = interface.slaac.routers().name_servers();
                known.for_each(|server| add(server.into()));
            }
        }
        servers
    }

    /// Time servers that the DHCP servers name.
    pub fn time_servers(&self) -> Addresses {
        let mut servers = Addresses::new();
        for client in self.dhcp.views() {
            let leased = client.client.lease.iter();
            for server in leased.flat_map(|lease| lease.parameters.time_servers.iter()) {
                if !servers.contains(server) {
                    // More than there is room for are never asked.
                    let _ = servers.push(*server);
                }
            }
        }
        servers
    }
}

/// UDP sockets of the kernel.
struct OutletDatagrams<'a, 'o>(&'a RefCell<Outlet<'o>>);

impl Datagrams for OutletDatagrams<'_, '_> {
    fn open(&mut self) -> Option<SocketId> {
        let mut outlet = self.0.borrow_mut();
        outlet.bind_udp(Tenant::KERNEL, None, 0).ok()
    }

    fn send(&mut self, socket: SocketId, to: Endpoint, payload: &[u8]) -> bool {
        self.0.borrow_mut().send_udp(socket, to, payload).is_ok()
    }

    fn is_resolving(&mut self, to: Endpoint) -> bool {
        let mut outlet = self.0.borrow_mut();
        let Some(leg) = outlet.leg(Tenant::KERNEL, None, to.address, None) else {
            return false;
        };
        let neighbours = &mut outlet.stack.neighbours;
        matches!(leg.hop, Hop::Neighbour(hop) if neighbours.is_awaited(leg.interface, hop))
    }

    fn receive(&mut self, socket: SocketId, take: &mut dyn FnMut(Endpoint, &[u8])) -> bool {
        let mut outlet = self.0.borrow_mut();
        let Some(datagram) = outlet.take_udp(socket) else {
            return false;
        };
        take(datagram.remote, datagram.payload());
        outlet.release_udp(datagram);
        true
    }

    fn close(&mut self, socket: SocketId) {
        self.0.borrow_mut().close_udp(socket);
    }
}
