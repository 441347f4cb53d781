//! UDP through a load balancer: each client has a socket towards its back end.
//!
//! Limits: `UDP_FLOWS_MAX`; the longest-idle flow is evicted.
//! Invariant: a client receives datagrams only from its assigned back end.

use super::{Balancer, UDP_FLOWS_MAX};
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_proxy::backend::BackendId;
use rayos_proxy::group::hash_address;
use rayos_socket::datagram::{DatagramSockets, SocketId};
use rayos_socket::packet::Endpoint;

/// A server has failed if it does not respond to a new client within this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct UdpFlows {
    all: Vec<Flow>,
    payload: Vec<u8>,
    high_water: usize,
    evicted: u64,
}

struct Flow {
    balancer: u32,
    client: Endpoint,
    socket: SocketId,
    backend: BackendId,
    active_at: Instant,
    expires_at: Instant,
    /// When the oldest unanswered datagram was sent.
    requested_at: Option<Instant>,
    /// The deadline for the back end's first response. It is `None` once a response has arrived, or if none is
    /// expected.
    response_deadline: Option<Instant>,
}

impl UdpFlows {
    pub(super) fn step(
        &mut self,
        now: Instant,
        balancers: &mut [Balancer],
        datagrams: &mut dyn DatagramSockets,
    ) {
        let mut payload = core::mem::take(&mut self.payload);
        self.all.retain_mut(|flow| {
            let balancer = flow.balancer(balancers);
            let is_alive = balancer.is_some_and(|it| flow.step(now, it, &mut payload, datagrams));
            if !is_alive {
                flow.end(balancers, datagrams);
            }
            is_alive
        });
        for index in 0..balancers.len() {
            while let Some(socket) = balancers[index].socket
                && let Some(client) = receive(socket, &mut payload, datagrams)
            {
                match self.flow_of(now, client, balancers, index, datagrams) {
                    Some(flow) => flow.send(now, &mut balancers[index], &payload, datagrams),
                    None => balancers[index].counters.refused += 1,
                }
            }
        }
        self.payload = payload;
    }

    fn flow_of(
        &mut self,
        now: Instant,
        client: Endpoint,
        balancers: &mut [Balancer],
        index: usize,
        datagrams: &mut dyn DatagramSockets,
    ) -> Option<&mut Flow> {
        let key = (balancers[index].id, client);
        if let Some(known) = self
            .all
            .iter()
            .position(|it| (it.balancer, it.client) == key)
        {
            return self.all.get_mut(known);
        }
        if self.all.len() >= UDP_FLOWS_MAX {
            let quietest = (0..self.all.len()).min_by_key(|index| self.all[*index].active_at)?;
            self.all.swap_remove(quietest).end(balancers, datagrams);
            self.evicted += 1;
        }
        self.all
            .push(Flow::open(now, client, &mut balancers[index], datagrams)?);
        self.high_water = self.high_water.max(self.all.len());
        self.all.last_mut()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.all
            .iter()
            .flat_map(|it| [Some(it.expires_at), it.response_deadline])
            .flatten()
            .min()
    }

    pub(super) fn usage(&self) -> Usage {
        usage!(UDP_FLOWS_MAX, used: self.all.len(), high_water: self.high_water, refused: self.evicted)
    }
}

impl Flow {
    fn open(
        now: Instant,
        client: Endpoint,
        balancer: &mut Balancer,
        datagrams: &mut dyn DatagramSockets,
    ) -> Option<Self> {
        balancer.counters.connections += 1;
        let socket = datagrams.open()?;
        let group = &mut balancer.group;
        let Some(backend) = group.choose(now, hash_address(client.address), &[]) else {
            datagrams.close(socket);
            return None;
        };
        group.backend_mut(backend)?.counters.connections += 1;
        // Silence is not a failure if no server ever responds, as with syslog.
        let expects_response = group
            .backends()
            .iter()
            .any(|it| it.counters.received_bytes > 0);
        Some(Self {
            balancer: balancer.id,
            client,
            socket,
            backend,
            active_at: now,
            expires_at: now,
            requested_at: None,
            response_deadline: expects_response.then_some(now + RESPONSE_TIMEOUT),
        })
    }

    fn send(
        &mut self,
        now: Instant,
        balancer: &mut Balancer,
        payload: &[u8],
        datagrams: &mut dyn DatagramSockets,
    ) {
        self.active_at = now;
        self.expires_at = now + balancer.settings.timeout;
        let Some(backend) = balancer.group.backend_mut(self.backend) else {
            return;
        };
        if !datagrams.send(self.socket, backend.address, payload) {
            backend.counters.refused += 1;
            return;
        }
        self.requested_at.get_or_insert(now);
        backend.counters.requests += 1;
        backend.counters.sent_bytes += payload.len() as u64;
        backend.rate.record_event(now);
    }

    /// Forwards responses to the client. Returns whether the flow stays open.
    fn step(
        &mut self,
        now: Instant,
        balancer: &mut Balancer,
        payload: &mut Vec<u8>,
        datagrams: &mut dyn DatagramSockets,
    ) -> bool {
        let group = &mut balancer.group;
        let (Some(socket), Some(backend)) = (balancer.socket, group.backend_mut(self.backend))
        else {
            return false;
        };

        let mut has_answered = false;
        while let Some(sender) = receive(self.socket, payload, datagrams) {
            if sender == backend.address {
                has_answered = true;
                backend.counters.received_bytes += payload.len() as u64;
                backend.counters.broken += u64::from(!datagrams.send(socket, self.client, payload));
            }
        }

        let is_in_service = !backend.is_offline() && backend.health.is_healthy;
        if has_answered {
            if let Some(requested_at) = self.requested_at.take() {
                backend.counters.latency.add(now.since(requested_at));
            }
            self.active_at = now;
            self.expires_at = now + balancer.settings.timeout;
            self.response_deadline = None;
            group.on_success(now, self.backend);
        } else if self.response_deadline.is_some_and(|at| at <= now) {
            backend.counters.refused += 1;
            group.on_failure(now, self.backend, "no answer within 2 s");
            return false;
        }
        is_in_service && now < self.expires_at
    }

    fn balancer<'a>(&self, balancers: &'a mut [Balancer]) -> Option<&'a mut Balancer> {
        balancers.iter_mut().find(|it| it.id == self.balancer)
    }

    fn end(&self, balancers: &mut [Balancer], datagrams: &mut dyn DatagramSockets) {
        datagrams.close(self.socket);
        if let Some(backend) = self
            .balancer(balancers)
            .and_then(|it| it.group.backend_mut(self.backend))
        {
            backend.on_connection_closed();
        }
    }
}

/// Copies the next datagram to `payload` and returns its sender.
fn receive(
    socket: SocketId,
    payload: &mut Vec<u8>,
    datagrams: &mut dyn DatagramSockets,
) -> Option<Endpoint> {
    let mut sender = None;
    datagrams.receive(socket, &mut |from, bytes| {
        payload.clear();
        payload.extend_from_slice(bytes);
        sender = Some(from);
    });
    sender
}
