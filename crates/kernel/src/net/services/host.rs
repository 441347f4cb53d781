//! Connects the test services to TCP, UDP and the firewall.

use super::{DatagramReply, DatagramResponder, PortBinder, ServiceView, TestServices};
use crate::config::service::{TestService, TestServiceSet};
use crate::net::limits::SERVICE_CONNECTIONS_MAX;
use crate::net::tx::Tx;
use crate::net::udp::{UdpError, UdpSocket};
use rayos_base::fixed::Map;
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_firewall::Firewall;
use rayos_socket::packet::{Endpoint, protocol};
use rayos_tcp::Tcp;
use rayos_tcp::{ServicePorts, TcpStreams};

/// Connections that wait to be served.
const BACKLOG: usize = SERVICE_CONNECTIONS_MAX / 4;

type Sockets = Map<u16, UdpSocket, { TestService::ALL.len() }>;

pub struct ServiceHost {
    services: TestServices,
    listeners: ServicePorts,
    sockets: Sockets,
    /// The services to enable in the first step; `None` afterwards.
    wanted: Option<TestServiceSet>,
    has_more: bool,
}

impl ServiceHost {
    pub fn new(wanted: TestServiceSet) -> Self {
        Self {
            services: TestServices::new(),
            listeners: ServicePorts::default(),
            sockets: Map::new(),
            wanted: (wanted != TestServiceSet::NONE).then_some(wanted),
            has_more: false,
        }
    }

    /// Enables exactly the `wanted` services.
    pub fn offer(
        &mut self,
        wanted: TestServiceSet,
        tcp: &mut Tcp,
        tx: &mut Tx<'_>,
    ) -> Result<(), &'static str> {
        self.wanted = None;
        let binder = &mut NetworkBinder {
            listeners: &mut self.listeners,
            sockets: &mut self.sockets,
            tcp,
            tx,
        };
        self.services.offer(wanted, binder)
    }

    pub fn step(&mut self, tcp: &mut Tcp, tx: &mut Tx<'_>) {
        if let Some(wanted) = self.wanted {
            // If a port is already in use, its service is shown as not offered.
            let _ = self.offer(wanted, tcp, tx);
        }
        if self.services.is_idle() {
            return;
        }
        let streams = &mut TcpStreams {
            now: tx.now,
            tcp,
            ports: &self.listeners,
            source_of: &mut |_| None,
        };
        let datagrams = &mut NetworkDatagrams {
            sockets: &self.sockets,
            tx,
        };
        self.has_more = self.services.step(streams, datagrams);
    }

    /// Whether more work is ready now.
    pub const fn has_more(&self) -> bool {
        self.has_more || self.wanted.is_some()
    }

    pub const fn offered(&self) -> TestServiceSet {
        self.services.offered()
    }

    pub fn visit(&self, visit: &mut dyn FnMut(&ServiceView)) {
        self.services.visit(visit);
    }

    pub fn usage(&self) -> Usage {
        self.services.usage()
    }
}

struct NetworkBinder<'a, 'b> {
    listeners: &'a mut ServicePorts,
    sockets: &'a mut Sockets,
    tcp: &'a mut Tcp,
    tx: &'a mut Tx<'b>,
}

impl NetworkBinder<'_, '_> {
    fn firewall(&mut self) -> &mut Firewall {
        &mut self.tx.stack.firewall
    }
}

impl PortBinder for NetworkBinder<'_, '_> {
    fn open(&mut self, port: u16) -> Result<(), &'static str> {
        let socket = self.tx.bind_udp(Tenant::KERNEL, None, port);
        let socket = socket.map_err(|error| match error {
            UdpError::Full => "all UDP sockets are in use; see net sockets",
            UdpError::PortInUse { .. } => "the UDP port is already in use; see net sockets",
        })?;
        if self.listeners.listen(self.tcp, port, BACKLOG).is_err() {
            self.tx.close_udp(socket);
            return Err("the TCP port is already in use; see net sockets");
        }
        if self.sockets.insert(port, socket).is_err() {
            self.listeners.unlisten(self.tcp, port);
            self.tx.close_udp(socket);
            return Err("all services are already running");
        }
        for number in [protocol::TCP, protocol::UDP] {
            // If the firewall's table of open ports is full, its rules alone decide.
            let _ = self.firewall().open_port(Tenant::KERNEL, number, port);
        }
        Ok(())
    }

    fn close(&mut self, port: u16) {
        self.listeners.unlisten(self.tcp, port);
        if let Some(socket) = self.sockets.remove(&port) {
            self.tx.close_udp(socket);
        }
        for number in [protocol::TCP, protocol::UDP] {
            self.firewall().close_port(Tenant::KERNEL, number, port);
        }
    }
}

struct NetworkDatagrams<'a, 'b> {
    sockets: &'a Sockets,
    tx: &'a mut Tx<'b>,
}

impl DatagramResponder for NetworkDatagrams<'_, '_> {
    fn answer(
        &mut self,
        port: u16,
        generated: &[u8],
        decide: &mut dyn FnMut(Endpoint, &[u8]) -> DatagramReply,
    ) -> bool {
        let Some(socket) = self.sockets.get(&port).copied() else {
            return false;
        };
        let Some(datagram) = self.tx.take_udp(socket) else {
            return false;
        };
        let reply = match decide(datagram.remote, datagram.payload()) {
            DatagramReply::Nothing => None,
            DatagramReply::Echo => Some(datagram.payload()),
            DatagramReply::Generated => Some(generated),
        };
        if let Some(bytes) = reply {
            // A failed send counts as ordinary datagram loss.
            let _ = self.tx.send_udp(socket, datagram.remote, bytes);
        }
        self.tx.release_udp(datagram);
        true
    }
}
