//! Proxies one client connection of a load balancer to a back end.

use super::Balancer;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_proxy::algorithm::digest_of_address;
use rayos_proxy::backend::BackendId;
use rayos_proxy::pipe::{Pipe, PipeState};
use rayos_proxy::proxy_protocol::{self, ProxyHeader};
use rayos_proxy::sessions::{self, SessionPoll};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams};

/// Long enough for one retransmission of the SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for the client to close after it has received the whole response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Session {
    /// Id of the balancer.
    pub balancer: u32,
    client: StreamId,
    /// Hash of the client's address.
    key: u64,
    stage: Stage,
    active_at: Instant,
    /// Back ends that failed to accept the connection.
    tried: Vec<BackendId>,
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
    pub fn new(now: Instant, balancer: u32, client: StreamId, peer: Option<Endpoint>) -> Self {
        let key = peer.map_or(0, |peer| digest_of_address(peer.address));
        Self {
            balancer,
            client,
            key,
            stage: Stage::Choosing,
            active_at: now,
            tried: Vec::new(),
        }
    }

    pub fn step(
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
                return next;
            }
        }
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
            return Some(self.end(streams));
        };
        let address = group.get(backend)?.address;
        match streams.connect_with(address, &group.policy.tls_mode, balancer.settings.alpn) {
            Ok(server) => {
                if let Some(client) = streams.remote(self.client) {
                    streams.charge_to(server, client.address);
                }
                self.stage = Stage::Connecting(Upstream { server, backend }, now);
            }
            Err(ConnectError::Unreachable) => {
                self.try_another(now, backend, "network is unreachable", balancer);
            }
            // The limit is local, so another back end would not help.
            Err(ConnectError::Full) => {
                group.get(backend)?.on_connection_closed();
                balancer.counters.refused += 1;
                return Some(self.end(streams));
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
            streams.abort(server);
            streams.release(server);
            balancer.group.get(backend)?.on_connection_closed();
            return Some(self.end(streams));
        }
        let deadline = since + CONNECT_TIMEOUT;
        let problem = match streams.state(server) {
            StreamState::Connecting if now < deadline => return Some(SessionPoll::Wait(deadline)),
            StreamState::Connecting => "connection timed out",
            StreamState::Closed => streams.failure(server).unwrap_or("connection closed"),
            StreamState::Open | StreamState::Ended => {
                balancer.group.on_success(now, backend);
                balancer.group.get(backend)?.counters.connections += 1;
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
                proxy_protocol::header(client, here)
            }),
            header_sent: 0,
            requested_at: None,
        }
    }

    fn try_another(&mut self, now: Instant, id: BackendId, why: &str, balancer: &mut Balancer) {
        if let Some(backend) = balancer.group.get(id) {
            backend.counters.refused += 1;
            backend.on_connection_closed();
        }
        balancer.group.on_failure(now, id, why);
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
        let Some(backend) = balancer.group.get(backend) else {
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
        if progress.up > 0 && exchange.requested_at.is_none() {
            exchange.requested_at = Some(now);
            backend.counters.requests += 1;
            backend.rate.add(now);
        }
        if progress.down > 0
            && let Some(requested_at) = exchange.requested_at.take()
        {
            backend.counters.latency.add(now.since(requested_at));
        }
        if progress.up + progress.down > 0 {
            self.active_at = now;
        }
        let timeout = match exchange.pipe.has_server_finished() {
            true => balancer.settings.timeout.min(CLOSE_TIMEOUT),
            false => balancer.settings.timeout,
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
    pub fn abort(&mut self, streams: &mut dyn Streams) -> SessionPoll {
        if let Some(server) = sessions::Session::server(self) {
            streams.abort(server);
            streams.release(server);
        }
        self.end(streams)
    }

    fn end(&self, streams: &mut dyn Streams) -> SessionPoll {
        streams.abort(self.client);
        streams.release(self.client);
        SessionPoll::Done
    }
}
