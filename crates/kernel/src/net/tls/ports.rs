//! TLS ports, and the services that get their connections.
//!
//! At `NODE_TLS_PORT` the client chooses the service. After the handshake it sends a port (two bytes, big-endian), and
//! the server answers with one byte: 1 if that port is open. So a request is never sent to a node that refuses it.

use super::link::{Link, Owner, Reason, Service, Stage};
use super::{AUDIENCE, PATIENCE, Tls};
use alloc::boxed::Box;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_socket::stream::Alpn;
use rayos_socket::stream::StreamId;
use rayos_tcp::{ListenerId, Options, Tcp, TcpError};
use rayos_tls::{Connection, Role, TlsError};

/// Where nodes reach each other's ports with mutual TLS.
pub const NODE_TLS_PORT: u16 = 15443;
/// New connections of a port in a tick.
const ACCEPTS_A_STEP: usize = 64;
const REFUSED: Reason = "connection refused";

/// What a TLS port does with its connections.
#[derive(Clone, Copy)]
pub enum TlsPort {
    /// They are accepted together with those of another port, which must be open.
    Beside(u16, Alpn),
    /// They are accepted under its own number, as soon as the handshake is done.
    Alone(Alpn),
    /// They come from other nodes, which name a port.
    Nodes,
}

pub struct Listener {
    port: u16,
    id: ListenerId,
    role: Role,
    service: Service,
}

impl Tls {
    pub fn listen(&mut self, tcp: &mut Tcp, port: u16, kind: TlsPort) -> Result<(), TcpError> {
        let own = Service {
            port,
            patience: None,
        };
        let (role, service) = match kind {
            TlsPort::Beside(plain, alpn) => (
                Role::Server(alpn),
                self.service_at(plain, tcp).ok_or(TcpError::BadEndpoint)?,
            ),
            TlsPort::Alone(alpn) => (Role::Server(alpn), own),
            TlsPort::Nodes => (Role::NodeServer, own),
        };
        let id = tcp.listen_for_requests(Tenant::KERNEL, None, port, PATIENCE)?;
        self.listeners.push(Listener {
            port,
            id,
            role,
            service,
        });
        Ok(())
    }

    /// A service has ended: breaks off what it has not accepted. Closes its TLS port, and says which that was.
    pub fn unlisten(&mut self, tcp: &mut Tcp, port: u16) -> Option<u16> {
        self.offered.remove(&port);
        for id in self.select(|it| {
            it.service.port == port && matches!(it.owner, Owner::Port | Owner::Backlog)
        }) {
            tcp.abort(id);
            self.remove(id, tcp);
        }
        let index = self
            .listeners
            .iter()
            .position(|it| it.service.port == port)?;
        let listener = self.listeners.remove(index);
        tcp.unlisten(listener.id);
        Some(listener.port)
    }

    pub fn ports(&self) -> impl Iterator<Item = u16> {
        self.listeners.iter().map(|it| it.port)
    }

    /// The service that listens at a port without TLS.
    fn service_at(&self, port: u16, tcp: &Tcp) -> Option<Service> {
        let listener = tcp
            .listeners()
            .find(|it| it.port == port && it.tenant == Tenant::KERNEL)?;
        let patience = listener.patience;
        self.ports()
            .all(|own| own != port)
            .then_some(Service { port, patience })
    }

    pub(super) fn accept_new(&mut self, tcp: &mut Tcp) {
        for index in 0..self.listeners.len() {
            for count in 1..=ACCEPTS_A_STEP {
                let listener = &self.listeners[index];
                let Some(id) = tcp.accept(listener.id) else {
                    break;
                };
                self.tick.has_more |= count == ACCEPTS_A_STEP;
                self.adopt(
                    id,
                    (listener.role.clone(), Owner::Port, listener.service),
                    tcp,
                );
            }
        }
    }

    /// Takes over a new connection from TCP.
    pub(super) fn adopt(
        &mut self,
        id: StreamId,
        (role, owner, service): (Role, Owner, Service),
        tcp: &mut Tcp,
    ) {
        let Some((_, peer)) = tcp.endpoints(id) else {
            return;
        };
        tcp.set_audience(id, AUDIENCE);
        // Writes are joined here already, and an answer must not wait for the acknowledgement of a ticket.
        tcp.set_options(
            id,
            Options {
                delays_short_segments: false,
                ..Options::default()
            },
        );
        self.links
            .insert(Link::new(self.tick.now, (id, peer), role, owner, service));
    }

    /// Reads the port that another node asks for, or its answer.
    pub(super) fn forward(&mut self, id: StreamId, tcp: &Tcp) -> Result<(), Reason> {
        let link = self.links.get(id).ok_or(REFUSED)?;
        let asked = link
            .plain()
            .first_chunk()
            .map(|port| u16::from_be_bytes(*port));
        let service = asked.and_then(|port| self.service_at(port, tcp));
        let link = self.links.get_mut(id).ok_or(REFUSED)?;
        match (&link.role, link.plain()) {
            (_, []) if !link.buffers.is_ended => return Ok(()),
            (Role::NodeClient, [1, ..]) => link.consume(1),
            (Role::NodeClient, [0, ..]) => return Err(REFUSED),
            (Role::NodeServer, [_, _, ..]) => {
                link.consume(2);
                link.with(|it, buffers| it.send(&[u8::from(service.is_some())], buffers))?;
                link.service = service.ok_or(REFUSED)?;
            }
            _ => return Err(TlsError::Protocol.text()),
        }
        link.end_forwarding(self.tick.now);
        // More records may have come with this one.
        self.links.wake(id);
        Ok(())
    }
}

impl Link {
    pub(super) fn begin_forwarding(&mut self, connection: Box<Connection>) -> Result<(), Reason> {
        self.stage = Stage::Forwarding(connection);
        let port = self.service.port.to_be_bytes();
        match self.role {
            Role::NodeClient => self.with(|it, buffers| it.send(&port, buffers)),
            _ => Ok(()),
        }
    }

    fn end_forwarding(&mut self, now: Instant) {
        self.stage = match core::mem::replace(&mut self.stage, Stage::Computing) {
            Stage::Forwarding(connection) => Stage::Open(connection),
            other => other,
        };
        self.deadline = self.service.patience.map(|patience| now + patience);
    }
}
