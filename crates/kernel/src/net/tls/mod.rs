//! TLS between TCP and the services that use `Streams`.
//!
//! A TLS port hands its connections to the service of another port once their handshake is done, so servers need not
//! know of TLS. A connection keeps the id that TCP gave it.
//!
//! Limits: `TLS_BYTES_MAX`, `TLS_JOBS_MAX`, `TLS_BYTES_PER_TICK`, and TCP's connections.
//! Invariants: handshakes are computed in jobs, never in the control loop; nothing that a service writes to a TLS
//! connection reaches TCP unencrypted.
//!
//! At `NODE_TLS_PORT` the client chooses the service. After the handshake it sends a port (two bytes, big-endian), and
//! the server answers with one byte: 1 if that port is open. So a request is never sent to a node that refuses it.

mod link;
mod step;
mod streams;

pub use streams::TlsStreams;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use link::{LinkOwner, LinkStage, Reason, TlsLink, TlsLinks, TlsService};
use rayos_base::histogram::Histogram;
use rayos_base::metric::Usage;
use rayos_base::offload::Offload;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_http::virtual_hosts::HostSet;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, SocketOwner, StreamId};
use rayos_tcp::limits::TCP_EVENT_QUEUES_MAX;
use rayos_tcp::{ListenerId, Tcp, TcpError, TcpOptions};
use rayos_tls::{Config, Connection, Role, TlsError};
use step::Handshakes;

/// Port through which nodes reach each other's services with mutual TLS.
pub const NODE_TLS_PORT: u16 = 15443;
/// Maximum number of new connections per port and tick.
const ACCEPTS_PER_STEP: usize = 64;
const REFUSED: Reason = "connection refused";

limits! {
    /// Concurrent handshake jobs, limited to leave worker capacity for other jobs.
    TLS_JOBS_MAX = 8;
    /// Bytes per tick that TLS decrypts, or encrypts. Beyond this, decryption pauses and encryption slows.
    TLS_BYTES_PER_TICK = 128 * 1024;
}

/// The owner ID of TLS sockets, which selects the TCP event queue reserved for TLS.
const TLS_OWNER: SocketOwner = (TCP_EVENT_QUEUES_MAX - 1) as SocketOwner;
/// Time allowed for a handshake, and for flushing a released connection.
const TIMEOUT: Duration = Duration::from_secs(10);

counters! {
    /// TLS connection statistics.
    pub struct Counters: "tls" {
        /// Completed TLS handshakes.
        handshakes,
        /// Handshakes that resumed a session.
        resumed,
        /// Mutually authenticated handshakes with other nodes.
        mutual,
        /// Handshakes that failed.
        failed,
        /// Handshakes that failed by timing out.
        timed_out,
        /// Connections that ended with a TLS error after their handshake.
        broken,
        /// Connections evicted because the TLS memory limit was reached.
        evicted,
        /// Bytes that were decrypted.
        received_bytes,
        /// Bytes that were encrypted.
        sent_bytes,
        /// Bytes that were given to other cores to encrypt or decrypt.
        offloaded_bytes,
        /// Time from the start of a connection to the completion of its handshake.
        handshake_time: Histogram,
    }
}

#[derive(Default)]
pub struct Tls {
    /// The TLS configuration, or `Err` if loading the certificates failed. It is `None` until loading has finished, and
    /// handshakes wait meanwhile.
    pub config: Option<Result<Arc<Config>, &'static str>>,
    pub counters: Counters,
    pub last_failure: Option<(Endpoint, &'static str)>,
    /// The server names whose connections to port 443 bypass the web server.
    pub(crate) virtual_hosts: HostSet,
    listeners: Vec<Listener>,
    links: TlsLinks,
    handshakes: Handshakes,
    /// Connections ready to be accepted, keyed by service port.
    backlogs: SortedMap<u16, VecDeque<StreamId>>,
    is_accept_ready: bool,
    /// Connections with a pending event, per socket owner.
    events: [VecDeque<StreamId>; TCP_EVENT_QUEUES_MAX],
    /// A buffer that collects consecutive writes to one connection, so that they are encrypted as one record or batch.
    staged: Vec<u8>,
    staged_for: Option<StreamId>,
    pub(super) offload: Offload,
    /// The connections to wake when a batch becomes ready.
    awaiting_jobs: Vec<StreamId>,
    tick: Tick,
    sweep_at: Instant,
    bytes_max: usize,
    /// Spare heap memory in this tick.
    pub(super) spare_bytes: usize,
}

/// The current tick, with the number of bytes decrypted and encrypted in it.
#[derive(Default)]
struct Tick {
    number: u64,
    now: Instant,
    decrypted: usize,
    encrypted: usize,
    offloaded: usize,
    /// Whether there was room for a batch when the tick began.
    has_batch_capacity: bool,
    /// A listener may have more connections to accept.
    has_more: bool,
}

/// Where a TLS port delivers its connections.
#[derive(Clone, Copy)]
pub enum TlsPort {
    /// Connections go to the service of the given plaintext port, which must be open.
    SharedWith(u16, Alpn),
    /// Connections are accepted on the TLS port itself, as soon as their handshake completes.
    Standalone(Alpn),
    /// Connections go to the port that the connecting node requests.
    Nodes,
    /// Connections are accepted on the TLS port itself, once they have sent data. The service must check
    /// `Tls::client_fingerprint`.
    Users,
}

pub struct Listener {
    port: u16,
    id: ListenerId,
    role: Role,
    service: TlsService,
}

impl Tls {
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            ..Self::default()
        }
    }

    pub const fn connection_count(&self) -> usize {
        self.links.count()
    }

    /// Whether a connection became ready to accept since the last call.
    pub(super) fn take_accept_ready(&mut self) -> bool {
        core::mem::take(&mut self.is_accept_ready)
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let bytes = Usage::of("TLS_BYTES_MAX", self.bytes_max)
            .used(self.links.bytes() as u64)
            .refused(self.counters.evicted);
        visit(&bytes);
        visit(&usage!(TLS_JOBS_MAX, used: self.handshakes.running_count()));
    }

    pub fn listen(&mut self, tcp: &mut Tcp, port: u16, kind: TlsPort) -> Result<(), TcpError> {
        let own = TlsService {
            port,
            timeout: None,
        };
        let (role, service) = match kind {
            TlsPort::SharedWith(plain, alpn) => (
                Role::Server(alpn),
                self.service_at(plain, tcp).ok_or(TcpError::BadEndpoint)?,
            ),
            TlsPort::Standalone(alpn) => (Role::Server(alpn), own),
            TlsPort::Nodes => (Role::NodeServer, own),
            TlsPort::Users => {
                let timeout = Some(TIMEOUT);
                (Role::UserServer, TlsService { port, timeout })
            }
        };
        let id = tcp.listen_deferred(Tenant::KERNEL, None, port, TIMEOUT)?;
        self.listeners.push(Listener {
            port,
            id,
            role,
            service,
        });
        Ok(())
    }

    /// Closes the TLS port of the stopped service on `port`, and aborts the connections that the service had not
    /// accepted. Returns the number of the TLS port.
    pub fn unlisten(&mut self, tcp: &mut Tcp, port: u16) -> Option<u16> {
        self.backlogs.remove(&port);
        let unaccepted = self.link_ids_where(|it| {
            it.service.port == port && matches!(it.owner, LinkOwner::Port | LinkOwner::Backlog)
        });
        for id in unaccepted {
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

    pub fn abort_nodes_except(&mut self, tcp: &mut Tcp, trusted: &[core::net::IpAddr]) {
        let untrusted = self.link_ids_where(|it| {
            matches!(it.role, Role::NodeServer | Role::NodeClient)
                && !trusted.contains(&it.peer.address)
        });
        for id in untrusted {
            tcp.abort(id);
            self.mark_failed(id, Some(TlsError::UnknownAuthority.text()));
        }
    }

    /// Delivers the events of an accepted connection, with or without TLS, to `owner` from now on.
    pub(super) fn set_owner(&mut self, tcp: &mut Tcp, id: StreamId, owner: SocketOwner) {
        let Some(link) = self.links.get_mut(id) else {
            return tcp.set_owner(id, owner);
        };
        link.owner = LinkOwner::User(owner);
        if link.has_event {
            link.has_event = false;
            for queue in &mut self.events {
                queue.retain(|it| *it != id);
            }
        }
    }

    pub(crate) fn client_fingerprint(&self, id: StreamId) -> Option<[u8; 32]> {
        match &self.links.get(id)?.stage {
            LinkStage::Open(connection) => connection.client_fingerprint(),
            _ => None,
        }
    }

    pub fn ports(&self) -> impl Iterator<Item = u16> {
        SortedSet::from_iter(self.listeners.iter().map(|it| it.port)).into_iter()
    }

    /// The service listening on a plaintext port.
    fn service_at(&self, port: u16, tcp: &Tcp) -> Option<TlsService> {
        let listener = tcp
            .listeners()
            .find(|it| it.port == port && it.tenant == Tenant::KERNEL)?;
        let timeout = listener.idle_timeout;
        if self.ports().any(|tls_port| tls_port == port) {
            return None;
        }
        Some(TlsService { port, timeout })
    }

    fn accept_new(&mut self, tcp: &mut Tcp) {
        for index in 0..self.listeners.len() {
            for count in 1..=ACCEPTS_PER_STEP {
                let listener = &self.listeners[index];
                let Some(id) = tcp.accept(listener.id) else {
                    break;
                };
                self.tick.has_more |= count == ACCEPTS_PER_STEP;
                self.adopt(
                    id,
                    listener.role.clone(),
                    LinkOwner::Port,
                    listener.service,
                    tcp,
                );
            }
        }
    }

    /// Takes over a new connection from TCP.
    fn adopt(
        &mut self,
        id: StreamId,
        role: Role,
        owner: LinkOwner,
        service: TlsService,
        tcp: &mut Tcp,
    ) {
        let Some((_, peer)) = tcp.endpoints(id) else {
            return;
        };
        tcp.set_owner(id, TLS_OWNER);
        // Disable Nagle: writes are already coalesced, and a response must not wait for the ACK of a session ticket.
        tcp.set_options(id, TcpOptions::NO_DELAY);
        self.links
            .insert(TlsLink::new(self.tick.now, id, peer, role, owner, service));
    }

    /// Advances service selection on a connection between nodes. A server reads the requested port, and a client reads
    /// the server's response.
    fn forward(&mut self, id: StreamId, tcp: &Tcp) -> Result<(), Reason> {
        let link = self.links.get(id).ok_or(REFUSED)?;
        let requested = link
            .plaintext()
            .first_chunk()
            .map(|port| u16::from_be_bytes(*port));
        let service = requested.and_then(|port| self.service_at(port, tcp));
        let link = self.links.get_mut(id).ok_or(REFUSED)?;
        match (&link.role, link.plaintext()) {
            (_, []) if !link.buffers.is_ended => return Ok(()),
            (Role::NodeClient, [1, ..]) => link.consume(1),
            (Role::NodeClient, [0, ..]) => return Err(REFUSED),
            (Role::NodeServer, [_, _, ..]) => {
                link.consume(2);
                link.with_connection(|it, buffers| {
                    it.send(&[u8::from(service.is_some())], buffers)
                })?;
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

impl TlsLink {
    fn begin_forwarding(&mut self, connection: Box<Connection>) -> Result<(), Reason> {
        self.stage = LinkStage::Forwarding(connection);
        let port = self.service.port.to_be_bytes();
        match self.role {
            Role::NodeClient => self.with_connection(|it, buffers| it.send(&port, buffers)),
            _ => Ok(()),
        }
    }

    fn end_forwarding(&mut self, now: Instant) {
        self.stage = match core::mem::replace(&mut self.stage, LinkStage::Computing) {
            LinkStage::Forwarding(connection) => LinkStage::Open(connection),
            other => other,
        };
        self.deadline = self.service.timeout.map(|timeout| now + timeout);
    }
}
