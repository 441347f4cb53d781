//! Load balancers: ports whose connections go to one of several back ends.
//!
//! Limits: `BALANCERS_MAX`, `BACKENDS_MAX` for each, and TCP's connections, of which a client uses two.
//! Invariants: a connection that a back end refuses is retried on another; a slow receiver applies backpressure to the
//! sender.

mod commands;
mod flows;
mod published;
mod reconcile;
mod subsystem;

use crate::net::Network;
use crate::subsystem::uses;
pub(crate) use subsystem::ENTRY;

use self::flows::UdpFlows;
use self::published::PublishedPorts;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::time::{Duration, Instant};
use rayos_ip::udp::UdpSocket;
use rayos_proxy::backend::BackendId;
use rayos_proxy::group::{BackendGroup, hash_address};
use rayos_proxy::pipe::{Pipe, PipeState};
use rayos_proxy::proxy_protocol::{self, ProxyHeader};
use rayos_proxy::sessions::{self, ProxySessions, SessionPoll};
use rayos_proxy::settings::{Name, ProxySettings};
use rayos_socket::address::network_of;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{ConnectError, SocketOwner, StreamId, StreamState, Streams};
use rayos_tcp::ServicePorts;

uses!(Balancers: Network);

/// The timeout for connecting to a back end. It is long enough for one retransmission of the SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for the client to close after it has received the whole response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

limits! {
    /// Client flows across all UDP load balancers. At the limit, the flow idle for longest is evicted.
    UDP_FLOWS_MAX = 256;
}

/// The owner ID of the load balancers' sockets, which selects their TCP event queue.
const SOCKET_OWNER: SocketOwner = 1;
/// Maximum number of connections waiting to be accepted.
const BACKLOG: usize = 1024;
/// The maximum number of connections that a balancer accepts per tick, so that existing connections are not starved.
const ACCEPTS_PER_STEP: usize = 256;

counters! {
    /// Connection counters of a load balancer.
    pub struct Counters: "balancer" {
        /// Connections to a load balancer.
        connections,
        /// Connections accepted by another back end after the first one failed.
        redispatched,
        /// Connections that no back end accepted.
        refused,
    }
}

pub(crate) struct Balancer {
    /// The balancer's id. It is never reused, even after the balancer is deleted.
    id: u32,
    pub name: Name,
    pub port: u16,
    /// The listening socket of a UDP balancer.
    socket: Option<UdpSocket>,
    pub settings: ProxySettings,
    pub group: BackendGroup,
    pub counters: Counters,
    /// Whether the balancer has been deleted. The next step then removes it and closes its connections.
    is_deleted: bool,
    /// Whether it serves a port of a scheduled service, and so has no resource.
    is_published: bool,
    /// If set, a client is accepted only once it has sent data.
    first_byte_timeout: Option<Duration>,
    /// For each client of a published port, the number of sessions whose server has sent nothing yet.
    unanswered: BTreeMap<IpAddr, usize>,
}

#[derive(Default)]
pub(crate) struct Balancers {
    all: Vec<Balancer>,
    sessions: ProxySessions<Session>,
    flows: UdpFlows,
    published: PublishedPorts,
    ports: ServicePorts,
    last_id: u32,
    high_water: usize,
}

const UNKNOWN: &str = "no load balancer has that name; see lb status";

impl Balancers {
    fn new() -> Self {
        Self {
            ports: ServicePorts::owned_by(SOCKET_OWNER),
            ..Self::default()
        }
    }

    /// The balancers of the configuration.
    fn list(&self) -> impl Iterator<Item = &Balancer> {
        self.all
            .iter()
            .filter(|it| !it.is_deleted && !it.is_published)
    }

    /// Returns the new client streams of published ports.
    fn step(&mut self, now: Instant, streams: &mut dyn Streams) -> Vec<StreamId> {
        let mut published_clients = Vec::new();
        for balancer in &mut self.all {
            if balancer.is_deleted {
                balancer.group.cancel_health_checks(streams);
                continue;
            }
            balancer.group.poll_health_checks(now, streams);
            if balancer.settings.is_udp {
                continue;
            }

            for _ in 0..ACCEPTS_PER_STEP {
                let Some(client) = streams.accept(balancer.port) else {
                    break;
                };

                balancer.counters.connections += 1;
                let peer = streams.remote(client);
                let mut session = Session::new(now, balancer.id, client, peer);
                if balancer.is_published
                    && let Some(peer) = peer
                {
                    let address = network_of(peer.address);
                    if !balancer.maybe_add_unanswered(address) {
                        balancer.counters.refused += 1;
                        session.abort(streams);
                        continue;
                    }
                    session.unanswered_client = Some(address);
                    published_clients.push(client);
                }
                self.sessions.insert(client, session);
            }
        }

        self.all.retain(|balancer| !balancer.is_deleted);
        let all = &mut self.all;
        self.sessions.step(now, streams, &mut |session, streams| {
            let mut all = all.iter_mut();
            match all.find(|it| it.id == session.balancer) {
                Some(balancer) => session.step(now, balancer, streams),
                None => session.abort(streams),
            }
        });
        published_clients
    }
}

pub(crate) struct Session {
    /// Id of the balancer.
    pub balancer: u32,
    client: StreamId,
    /// Hash of the client's address.
    key: u64,
    stage: Stage,
    active_at: Instant,
    /// Back ends that failed to accept the connection.
    tried: Vec<BackendId>,
    /// Its key in `Balancer::unanswered`, while it is counted there.
    unanswered_client: Option<IpAddr>,
}

enum Stage {
    Choosing,
    Connecting(Upstream, Instant),
    Proxying(Upstream, Exchange),
}

#[derive(Clone, Copy)]
struct Upstream {
    server: StreamId,
    backend: BackendId,
}

struct Exchange {
    pipe: Pipe,
    /// PROXY protocol header, sent before the client's bytes.
    header: ProxyHeader,
    header_sent: usize,
    /// When the unanswered request began.
    requested_at: Option<Instant>,
    /// Whether the server has sent anything.
    is_answered: bool,
}

impl sessions::Session for Session {
    fn server(&self) -> Option<StreamId> {
        match &self.stage {
            Stage::Choosing => None,
            Stage::Connecting(upstream, _) | Stage::Proxying(upstream, _) => Some(upstream.server),
        }
    }
}

impl Session {
    pub(crate) fn new(
        now: Instant,
        balancer: u32,
        client: StreamId,
        peer: Option<Endpoint>,
    ) -> Self {
        let key = peer.map_or(0, |peer| hash_address(peer.address));
        Self {
            balancer,
            client,
            key,
            stage: Stage::Choosing,
            active_at: now,
            tried: Vec::new(),
            unanswered_client: None,
        }
    }

    pub(crate) fn step(
        &mut self,
        now: Instant,
        balancer: &mut Balancer,
        streams: &mut dyn Streams,
    ) -> SessionPoll {
        loop {
            let next = match self.stage {
                Stage::Choosing => self.choose(now, balancer, streams),
                Stage::Connecting(upstream, since) => {
                    self.await_server(now, upstream, since, balancer, streams)
                }
                Stage::Proxying(..) => Some(self.relay(now, balancer, streams)),
            };
            if let Some(next) = next {
                if next == SessionPoll::Done || self.is_answered() {
                    balancer.remove_unanswered(self.unanswered_client.take());
                }
                return next;
            }
        }
    }

    const fn is_answered(&self) -> bool {
        matches!(&self.stage, Stage::Proxying(_, exchange) if exchange.is_answered)
    }

    fn choose(
        &mut self,
        now: Instant,
        balancer: &mut Balancer,
        streams: &mut dyn Streams,
    ) -> Option<SessionPoll> {
        let group = &mut balancer.group;
        let Some(backend) = group.choose(now, self.key, &self.tried) else {
            balancer.counters.refused += 1;
            return Some(self.abort(streams));
        };

        let address = group.backend_mut(backend)?.address;
        match streams.connect_with(address, &group.policy.tls_mode, balancer.settings.alpn) {
            Ok(server) => {
                if let Some(client) = streams.remote(self.client) {
                    streams.charge_to(server, client.address);
                    streams.set_client(server, client.address);
                }
                // Nagle's algorithm would hold the client's first bytes until the header is acknowledged.
                if balancer.settings.sends_proxy_header {
                    streams.set_no_delay(server);
                }
                self.stage = Stage::Connecting(Upstream { server, backend }, now);
            }
            Err(ConnectError::Unreachable) => {
                self.try_another(now, backend, "network is unreachable", balancer);
            }
            // This node has run out of connections, so trying another back end would not help.
            Err(ConnectError::Full) => {
                group.backend_mut(backend)?.on_connection_closed();
                balancer.counters.refused += 1;
                return Some(self.abort(streams));
            }
        }
        None
    }

    fn await_server(
        &mut self,
        now: Instant,
        upstream: Upstream,
        since: Instant,
        balancer: &mut Balancer,
        streams: &mut dyn Streams,
    ) -> Option<SessionPoll> {
        let Upstream { server, backend } = upstream;
        if streams.state(self.client) == StreamState::Closed {
            balancer.group.backend_mut(backend)?.on_connection_closed();
            return Some(self.abort(streams));
        }

        let deadline = since + CONNECT_TIMEOUT;
        let problem = match streams.state(server) {
            StreamState::Connecting if now < deadline => return Some(SessionPoll::Wait(deadline)),
            StreamState::Connecting => "connection timed out",
            StreamState::Closed => streams.failure(server).unwrap_or("connection closed"),
            StreamState::Open | StreamState::Ended => {
                balancer.group.on_success(now, backend);
                balancer.group.backend_mut(backend)?.counters.connections += 1;
                balancer.counters.redispatched += u64::from(!self.tried.is_empty());
                self.stage = Stage::Proxying(upstream, self.exchange(balancer, streams));
                self.tried = Vec::new();
                return None;
            }
        };

        streams.abort(server);
        streams.release(server);
        self.try_another(now, backend, problem, balancer);
        None
    }

    fn exchange(&self, balancer: &Balancer, streams: &dyn Streams) -> Exchange {
        let ends = streams.remote(self.client).zip(streams.local(self.client));
        let ends = ends.filter(|_| balancer.settings.sends_proxy_header);
        Exchange {
            pipe: Pipe::default(),
            header: ends.map_or(ProxyHeader::new(), |(client, here)| {
                proxy_protocol::encode_header(client, here)
            }),
            header_sent: 0,
            requested_at: None,
            is_answered: false,
        }
    }

    fn try_another(&mut self, now: Instant, id: BackendId, why: &str, balancer: &mut Balancer) {
        balancer.group.on_refused(now, id, why);
        self.tried.push(id);
        self.stage = Stage::Choosing;
    }

    fn relay(
        &mut self,
        now: Instant,
        balancer: &mut Balancer,
        streams: &mut dyn Streams,
    ) -> SessionPoll {
        let Stage::Proxying(upstream, exchange) = &mut self.stage else {
            return SessionPoll::Again;
        };
        let Upstream { server, backend } = *upstream;
        let Some(backend) = balancer.group.backend_mut(backend) else {
            return self.abort(streams);
        };

        let header = exchange
            .header
            .get(exchange.header_sent..)
            .unwrap_or_default();
        if !header.is_empty() {
            let count = streams.write(server, header);
            exchange.header_sent += count;
            if count < header.len() && streams.state(server) != StreamState::Closed {
                return SessionPoll::Wait(now + CONNECT_TIMEOUT);
            }
        }

        let progress = exchange.pipe.step(now, self.client, server, streams);
        backend.counters.sent_bytes += progress.up as u64;
        backend.counters.received_bytes += progress.down as u64;
        exchange.is_answered |= progress.down > 0;
        if progress.up > 0 && exchange.requested_at.is_none() {
            exchange.requested_at = Some(now);
            backend.counters.requests += 1;
            backend.rate.record_event(now);
        }
        if progress.down > 0
            && let Some(requested_at) = exchange.requested_at.take()
        {
            backend.counters.latency.add(now.since(requested_at));
        }
        if progress.up + progress.down > 0 {
            self.active_at = now;
        }

        let timeout = if exchange.pipe.has_server_finished() {
            balancer.settings.timeout.min(CLOSE_TIMEOUT)
        } else {
            balancer.settings.timeout
        };
        let idle_until = self.active_at + timeout;
        match progress.state {
            PipeState::HasMore => SessionPoll::Again,
            PipeState::Lingering(until) => SessionPoll::Wait(until),
            PipeState::Open if now < idle_until && !backend.is_offline() => {
                SessionPoll::Wait(idle_until)
            }
            PipeState::Open => {
                backend.on_connection_closed();
                self.abort(streams)
            }
            PipeState::Ended | PipeState::Broken => {
                let has_failed =
                    progress.state == PipeState::Broken && streams.failure(server).is_some();
                backend.counters.broken += u64::from(has_failed);
                backend.on_connection_closed();
                streams.release(server);
                streams.release(self.client);
                SessionPoll::Done
            }
        }
    }

    /// Aborts both connections, discarding data in transit.
    pub(crate) fn abort(&mut self, streams: &mut dyn Streams) -> SessionPoll {
        if let Some(server) = sessions::Session::server(self) {
            streams.abort(server);
            streams.release(server);
        }
        streams.abort(self.client);
        streams.release(self.client);
        SessionPoll::Done
    }
}
