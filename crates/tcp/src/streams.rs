//! Implements `Streams` for TCP.

use crate::limits::TCP_LISTENERS_MAX;
use crate::{ListenerId, Tcp, TcpError, TcpOptions, TcpState};
use core::net::IpAddr;
use rayos_base::fixed::Map;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::SocketOwner;
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams};

/// The ports of the kernel's own services.
#[derive(Clone, Default)]
pub struct ServicePorts {
    listeners: Map<u16, ListenerId, TCP_LISTENERS_MAX>,
    /// `None` listens on all addresses of the node.
    address: Option<IpAddr>,
    /// Receives the events of connections accepted or opened through these ports.
    pub owner: SocketOwner,
}

impl ServicePorts {
    /// For a server that polls `next_event`.
    pub fn owned_by(owner: SocketOwner) -> Self {
        Self {
            owner,
            ..Self::default()
        }
    }

    pub fn at(address: IpAddr) -> Self {
        Self {
            address: Some(address),
            ..Self::default()
        }
    }

    pub fn listen(&mut self, tcp: &mut Tcp, port: u16, backlog: usize) -> Result<(), TcpError> {
        let listener = tcp.listen(Tenant::KERNEL, self.address, port, backlog)?;
        self.register(port, listener)
    }

    /// Listens with deferred accept: silent clients cost the server nothing, and are dropped after `timeout`.
    pub fn listen_for_requests(
        &mut self,
        tcp: &mut Tcp,
        port: u16,
        timeout: Duration,
    ) -> Result<(), TcpError> {
        let listener = tcp.listen_deferred(Tenant::KERNEL, self.address, port, timeout)?;
        self.register(port, listener)
    }

    pub fn is_open(&self, port: u16) -> bool {
        self.listeners.get(&port).is_some()
    }

    fn register(&mut self, port: u16, listener: ListenerId) -> Result<(), TcpError> {
        let inserted = self.listeners.insert(port, listener);
        inserted.map(|_| ()).map_err(|_| TcpError::ListenersFull)
    }

    /// Stops listening and resets unaccepted connections.
    pub fn unlisten(&mut self, tcp: &mut Tcp, port: u16) {
        if let Some(listener) = self.listeners.remove(&port) {
            tcp.unlisten(listener);
        }
    }
}

/// Borrows TCP for one step of a stream user.
pub struct TcpStreams<'a> {
    pub now: Instant,
    pub tcp: &'a mut Tcp,
    pub ports: &'a ServicePorts,
    /// Selects the source address for a destination.
    pub source_of: &'a mut dyn FnMut(IpAddr) -> Option<IpAddr>,
}

impl Streams for TcpStreams<'_> {
    fn accept(&mut self, port: u16) -> Option<StreamId> {
        let id = self.tcp.accept(*self.ports.listeners.get(&port)?)?;
        self.tcp.set_owner(id, self.ports.owner);
        Some(id)
    }

    fn park(&mut self, id: StreamId, port: u16) {
        match self.ports.listeners.get(&port) {
            Some(listener) => self.tcp.park(id, *listener),
            None => self.tcp.release(id),
        }
    }

    fn next_event(&mut self) -> Option<StreamId> {
        let event = self.tcp.next_event(self.ports.owner);
        event.map(|(id, _)| id)
    }

    fn connect(&mut self, remote: Endpoint) -> Result<StreamId, ConnectError> {
        let source = (self.source_of)(remote.address).ok_or(ConnectError::Unreachable)?;
        let tcp = &mut self.tcp;
        let id = tcp
            .connect(self.now, Tenant::KERNEL, source, remote)
            .map_err(|error| match error {
                TcpError::BadEndpoint => ConnectError::Unreachable,
                _ => ConnectError::Full,
            })?;
        tcp.set_owner(id, self.ports.owner);
        Ok(id)
    }

    fn charge_to(&mut self, id: StreamId, client: IpAddr) {
        self.tcp.charge_to(id, client);
    }

    fn set_no_delay(&mut self, id: StreamId) {
        let options = TcpOptions {
            nagle: false,
            ..TcpOptions::default()
        };
        self.tcp.set_options(id, options);
    }

    fn state(&self, id: StreamId) -> StreamState {
        let Some(status) = self.tcp.status(id) else {
            return StreamState::Closed;
        };
        match (status.end, status.state) {
            (Some(_), _) => StreamState::Closed,
            (None, TcpState::SynSent | TcpState::SynReceived) => StreamState::Connecting,
            (None, _) if status.is_end_of_stream => StreamState::Ended,
            (None, _) => StreamState::Open,
        }
    }

    fn failure(&self, id: StreamId) -> Option<&'static str> {
        self.tcp.status(id)?.end?.error()
    }

    fn local(&self, id: StreamId) -> Option<Endpoint> {
        self.tcp.endpoints(id).map(|(local, _)| local)
    }

    fn remote(&self, id: StreamId) -> Option<Endpoint> {
        self.tcp.endpoints(id).map(|(_, remote)| remote)
    }

    fn readable(&self, id: StreamId) -> &[u8] {
        self.tcp.readable(id)
    }

    fn consume(&mut self, id: StreamId, count: usize) {
        self.tcp.consume(id, count);
    }

    fn write_space(&self, id: StreamId) -> usize {
        self.tcp.writable(id)
    }

    fn unacknowledged(&self, id: StreamId) -> usize {
        self.tcp.unacked_bytes(id)
    }

    fn write(&mut self, id: StreamId, bytes: &[u8]) -> usize {
        self.tcp.write(id, bytes)
    }

    fn finish(&mut self, id: StreamId) {
        self.tcp.shutdown(id);
    }

    fn abort(&mut self, id: StreamId) {
        self.tcp.abort(id);
    }

    fn release(&mut self, id: StreamId) {
        self.tcp.release(id);
    }
}
