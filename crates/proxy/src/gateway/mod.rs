//! The service mesh: routes HTTP requests to service instances.
//!
//! Every node accepts requests on `MESH_PORT` and reads the same services from the store.
//! On ports 80 and 443 it gets the requests for virtual hosts, to which only the routes of that host apply.
//! Limits: `SERVICES_MAX`, `INSTANCES_MAX`, `MESH_ROUTES_MAX`, and TCP's connections.

mod budget;
mod idle;
pub mod message;
mod mirror;
pub mod registry;
pub mod routes;
mod session;
#[cfg(test)]
mod tests;
mod trace;
pub mod workload;

use self::idle::IdleConnectionPool;
use self::mirror::Mirrors;
use self::registry::MeshRegistry;
use self::session::{GatewayContext, Session};
use crate::sessions::{ProxySessions, SessionPoll};
use alloc::vec::Vec;
use budget::HeadBudget;
use rayos_base::log::LogFn;
use rayos_base::metric::Usage;
use rayos_base::span::SpanRecorder;
use rayos_base::time::Instant;
use rayos_http::http2::Http2;
use rayos_http::virtual_hosts::{Handover, VIRTUAL_HOSTS_BACKLOG};
use rayos_socket::stream::Streams;

limits! {
    /// The maximum number of services in the mesh.
    SERVICES_MAX = 256;
    /// The maximum number of instances across all services.
    INSTANCES_MAX = 512;
    /// The maximum number of routes in the mesh.
    MESH_ROUTES_MAX = 256;
    /// The maximum number of idle keep-alive connections to service instances.
    IDLE_CONNECTIONS_MAX = 256;
    /// The maximum number of mirrored requests in flight.
    MIRRORS_MAX = 32;
    /// The maximum size of a mirrored request, in bytes.
    MIRROR_BYTES_MAX = 32 * 1024;
    /// The maximum total bytes of mesh headers beyond 2 KiB per request, capped at 1/32 of the heap.
    LONG_HEADS_BYTES_MAX = 8 << 20;
}

/// The port on which every node accepts requests for services.
pub const MESH_PORT: u16 = 8000;
/// The TLS counterpart of `MESH_PORT`.
pub const MESH_TLS_PORT: u16 = 8443;
/// The maximum number of connections accepted in one step, so that existing sessions are not starved.
const ACCEPTS_PER_STEP: usize = 256;

pub struct Gateway {
    pub registry: MeshRegistry,
    heads: HeadBudget,
    mirrors: Mirrors,
    sessions: ProxySessions<Session>,
    /// Requests from the web server, which the next step takes.
    pub handovers: Vec<Handover>,
    pub idle: IdleConnectionPool,
    pub http2: Http2,
    /// Makes clients reconnect after their current requests, so that another node can take the next ones.
    pub is_shutting_down: bool,
}

impl Gateway {
    pub fn new(heap_bytes: usize) -> Self {
        Self {
            registry: MeshRegistry::new(1),
            heads: HeadBudget::new(heap_bytes),
            mirrors: Mirrors::default(),
            sessions: ProxySessions::default(),
            handovers: Vec::new(),
            idle: IdleConnectionPool::default(),
            http2: Http2::new(heap_bytes),
            is_shutting_down: false,
        }
    }

    pub fn step(&mut self, now: Instant, streams: &mut dyn Streams, spans: &mut SpanRecorder) {
        if self.is_shutting_down {
            self.http2.announce_shutdown();
        }

        let streams = &mut self.http2.layer_over(now, streams);
        for service in &mut self.registry.services {
            service.group.poll_health_checks(now, streams);
        }
        self.registry.remove_drained();

        let mut start_session = |client, consumed, streams: &dyn Streams| {
            let peer = streams.remote(client).map(|peer| peer.address);
            let session = Session::new(now, client, peer, consumed);
            self.heads.charge(&session);
            self.sessions.insert(client, session);
        };
        for Handover { stream, consumed } in self.handovers.drain(..) {
            start_session(stream, consumed, streams);
        }
        for port in [MESH_PORT, VIRTUAL_HOSTS_BACKLOG] {
            for _ in 0..ACCEPTS_PER_STEP {
                let Some(client) = streams.accept(port) else {
                    break;
                };
                start_session(client, Vec::new(), streams);
            }
        }

        let cx = &mut GatewayContext {
            now,
            registry: &mut self.registry,
            idle: &mut self.idle,
            spans,
            is_shutting_down: self.is_shutting_down,
        };
        self.sessions.step(now, streams, &mut |session, streams| {
            let next = self.heads.step(session, cx, streams);
            if next == SessionPoll::Done {
                session.end_trace(cx);
            }
            next
        });
        self.mirrors.step(cx, streams);
        self.idle.sweep(now, streams);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let services = self.registry.services.iter();
        let checks = services.filter_map(|it| it.group.next_deadline());
        let others = [
            (!self.handovers.is_empty()).then_some(Instant::ZERO),
            self.sessions.next_deadline(),
            self.idle.next_deadline(),
            self.mirrors.next_deadline(),
            self.http2.next_deadline(),
        ];
        checks.chain(others.into_iter().flatten()).min()
    }

    pub fn has_requests(&self) -> bool {
        !self.sessions.is_empty() || !self.handovers.is_empty()
    }

    pub fn has_connections(&self) -> bool {
        self.has_requests() || self.idle.len() > 0 || self.http2.next_deadline().is_some()
    }

    pub fn log_changes(&mut self, now: Instant, log: &mut LogFn<'_>) {
        let mut has_changes = false;
        for service in &mut self.registry.services {
            let name = &service.name;
            service.group.take_changes(&mut |backend| {
                has_changes = true;
                backend.log_state(now, name, log);
            });
        }
        if has_changes {
            // Sessions waiting for a dead instance can now try another.
            self.sessions.wake_all();
        }
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.heads.usage());
        visit(&self.registry.copies.usage());
        let services = &self.registry.services;
        let instances: usize = services.iter().map(|it| it.group.backends().len()).sum();
        for (name, limit, used) in [
            ("SERVICES_MAX", SERVICES_MAX, services.len()),
            ("INSTANCES_MAX", INSTANCES_MAX, instances),
            (
                "MESH_ROUTES_MAX",
                MESH_ROUTES_MAX,
                self.registry.routes.len(),
            ),
        ] {
            visit(&Usage::of(name, limit).used(used as u64));
        }
        visit(&self.http2.memory_usage());
    }
}
