//! A client of a load balancer, joined to a back end that takes it.

use super::Balancer;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_proxy::algorithm::digest_of_address;
use rayos_proxy::backend::Number;
use rayos_proxy::pipe::{Fate, Pipe};
use rayos_proxy::proxy_protocol::{self, Header};
use rayos_proxy::sessions::{self, Next};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{ConnectError, StreamId, StreamState, Streams};

/// A SYN that was lost is sent once more by then.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// How long a client is waited for that has its whole answer and does not close.
const CLOSE_WITHIN: Duration = Duration::from_secs(30);

pub struct Session {
    /// The balancer's.
    pub balancer: u32,
    client: StreamId,
    /// Stands for the client's address.
    key: u64,
    stage: Stage,
    moved: Instant,
    /// Who did not take the connection.
    tried: Vec<Number>,
}

enum Stage {
    Choosing,
    Connecting(Link, Instant),
    Joined(Link, Exchange),
}

#[derive(Clone, Copy)]
struct Link {
    server: StreamId,
    backend: Number,
}

struct Exchange {
    pipe: Pipe,
    /// What goes in front of the client's bytes.
    header: Header,
    told: usize,
    /// Since when an answer is due.
    asked: Option<Instant>,
}

impl sessions::Session for Session {
    fn server(&self) -> Option<StreamId> {
        match &self.stage {
            Stage::Choosing => None,
            Stage::Connecting(link, _) | Stage::Joined(link, _) => Some(link.server),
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
            moved: now,
            tried: Vec::new(),
        }
    }

    pub fn step(
        &mut self,
        now: Instant,
        balancer: &mut Balancer,
        streams: &mut dyn Streams,
    ) -> Next {
        loop {
            let next = match self.stage {
                Stage::Choosing => self.choose(now, balancer, streams),
                Stage::Connecting(link, since) => {
                    self.await_server(now, (link, since), balancer, streams)
                }
                Stage::Joined(..) => Some(self.carry(now, balancer, streams)),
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
    ) -> Option<Next> {
        let group = &mut balancer.group;
        let Some(backend) = group.choose(now, self.key, &self.tried) else {
            balancer.counters.refused += 1;
            return Some(self.end(streams));
        };
        let address = group.get(backend)?.address;
        match streams.connect_with(address, &group.rules.protection, balancer.settings.alpn) {
            Ok(server) => {
                if let Some(client) = streams.remote(self.client) {
                    streams.charge_to(server, client.address);
                }
                self.stage = Stage::Connecting(Link { server, backend }, now);
            }
            Err(ConnectError::Unreachable) => {
                self.try_another(now, backend, "network is unreachable", balancer);
            }
            // Another back end would be of no help.
            Err(ConnectError::Full) => {
                group.get(backend)?.on_end();
                balancer.counters.refused += 1;
                return Some(self.end(streams));
            }
        }
        None
    }

    fn await_server(
        &mut self,
        now: Instant,
        (link, since): (Link, Instant),
        balancer: &mut Balancer,
        streams: &mut dyn Streams,
    ) -> Option<Next> {
        let Link { server, backend } = link;
        if streams.state(self.client) == StreamState::Gone {
            streams.abort(server);
            streams.release(server);
            balancer.group.get(backend)?.on_end();
            return Some(self.end(streams));
        }
        let deadline = since + CONNECT_WITHIN;
        let problem = match streams.state(server) {
            StreamState::Connecting if now < deadline => return Some(Next::Wait(deadline)),
            StreamState::Connecting => "connection timed out",
            StreamState::Gone => streams.failure(server).unwrap_or("connection closed"),
            StreamState::Open | StreamState::Ended => {
                balancer.group.on_success(now, backend);
                balancer.group.get(backend)?.counters.connections += 1;
                balancer.counters.redispatched += u64::from(!self.tried.is_empty());
                self.stage = Stage::Joined(link, self.exchange(balancer, streams));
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
        let ends = ends.filter(|_| balancer.settings.tells_client);
        Exchange {
            pipe: Pipe::default(),
            header: ends.map_or(Header::new(), |(client, here)| {
                proxy_protocol::header(client, here)
            }),
            told: 0,
            asked: None,
        }
    }

    fn try_another(&mut self, now: Instant, number: Number, why: &str, balancer: &mut Balancer) {
        if let Some(backend) = balancer.group.get(number) {
            backend.counters.refused += 1;
            backend.on_end();
        }
        balancer.group.on_failure(now, number, why);
        self.tried.push(number);
        self.stage = Stage::Choosing;
    }

    fn carry(&mut self, now: Instant, balancer: &mut Balancer, streams: &mut dyn Streams) -> Next {
        let Stage::Joined(link, exchange) = &mut self.stage else {
            return Next::Again;
        };
        let Link { server, backend } = *link;
        let Some(backend) = balancer.group.get(backend) else {
            return self.cut(streams);
        };
        let header = exchange.header.get(exchange.told..).unwrap_or_default();
        if !header.is_empty() {
            let count = streams.write(server, header);
            exchange.told += count;
            if count < header.len() && streams.state(server) != StreamState::Gone {
                return Next::Wait(now + CONNECT_WITHIN);
            }
        }
        let turn = exchange.pipe.step(now, (self.client, server), streams);
        backend.counters.sent_bytes += turn.up as u64;
        backend.counters.received_bytes += turn.down as u64;
        if turn.up > 0 && exchange.asked.is_none() {
            exchange.asked = Some(now);
            backend.counters.requests += 1;
            backend.rate.add(now);
        }
        if turn.down > 0
            && let Some(asked) = exchange.asked.take()
        {
            backend.counters.latency.add(now.since(asked));
        }
        if turn.up + turn.down > 0 {
            self.moved = now;
        }
        let patience = match exchange.pipe.is_answered() {
            true => balancer.settings.timeout.min(CLOSE_WITHIN),
            false => balancer.settings.timeout,
        };
        let idle_until = self.moved + patience;
        match turn.fate {
            Fate::HasMore => Next::Again,
            Fate::Lingers(until) => Next::Wait(until),
            Fate::Flows if now < idle_until && !backend.is_cut() => Next::Wait(idle_until),
            Fate::Flows => {
                backend.on_end();
                self.cut(streams)
            }
            Fate::Ended | Fate::Broken => {
                let has_failed = turn.fate == Fate::Broken && streams.failure(server).is_some();
                backend.counters.broken += u64::from(has_failed);
                backend.on_end();
                streams.release(server);
                streams.release(self.client);
                Next::Over
            }
        }
    }

    /// Closes both connections, whatever is on its way.
    pub fn cut(&mut self, streams: &mut dyn Streams) -> Next {
        if let Some(server) = sessions::Session::server(self) {
            streams.abort(server);
            streams.release(server);
        }
        self.end(streams)
    }

    fn end(&self, streams: &mut dyn Streams) -> Next {
        streams.abort(self.client);
        streams.release(self.client);
        Next::Over
    }
}
