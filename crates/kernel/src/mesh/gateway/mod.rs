//! The service mesh: HTTP requests go to instances of the service they mean.
//!
//! Every node takes requests at `MESH_PORT`, and knows the same services, which the store holds.
//! Limits: `SERVICES_MAX`, `INSTANCES_MAX`, `ROUTES_MAX`, and TCP's connections.

mod answering;
mod asked;
mod body;
mod budget;
mod commands;
mod explain;
mod heads;
mod idle;
mod instance;
pub mod message;
mod mirror;
mod names;
pub mod registry;
pub mod routes;
mod service;
mod session;
#[cfg(test)]
mod tests;
mod turn;
pub mod workload;

pub use turn::ENTRY;

use self::heads::Heads;
use self::idle::Idle;
use self::mirror::Mirrors;
use self::names::NameServer;
use self::registry::Registry;
use self::session::{Around, Session};
use super::sessions::Sessions;
use crate::base::time::Instant;
use crate::net::http2::Http2;
use crate::net::stream::{ServicePorts, Streams};
use crate::net::tcp::Audience;

/// The table of the system keyspace that holds services, instances and routes.
const TABLE: &str = "mesh";

limits! {
    /// Services of the mesh.
    SERVICES_MAX = 256;
    /// Instances of all services.
    INSTANCES_MAX = 512;
    /// Routes of the mesh.
    ROUTES_MAX = 256;
    /// Connections to instances that wait for another request.
    IDLE_CONNECTIONS_MAX = 256;
    /// Copies of requests on their way to mirrors.
    MIRRORS_MAX = 32;
    /// Bytes of a request that is mirrored.
    MIRROR_BYTES_MAX = 32 * 1024;
    /// Bytes of headers of all requests in the mesh beyond 2 KiB each; at most 1/32 of the heap.
    LONG_HEADS_BYTES_MAX = 8 << 20;
}

/// Where every node takes requests for services.
pub const MESH_PORT: u16 = 8000;
/// The same with TLS.
const MESH_TLS_PORT: u16 = 8443;
/// The list of events that TCP keeps for the mesh.
const AUDIENCE: Audience = 2;
/// New requests in a tick, so that the old ones are served as well.
const ACCEPTS_A_STEP: usize = 256;

pub struct Gateway {
    pub registry: Registry,
    heads: Heads,
    mirrors: Mirrors,
    names: NameServer,
    sessions: Sessions<Session>,
    pub(crate) idle: Idle,
    http2: Http2,
    ports: ServicePorts,
    is_open: bool,
    /// The last changes of the store and of the directory that it knows of.
    version: (u64, u64),
}

impl Gateway {
    pub fn new(heap_bytes: usize) -> Self {
        Self {
            registry: Registry::new(1),
            heads: Heads::new(heap_bytes),
            mirrors: Mirrors::default(),
            names: NameServer::default(),
            sessions: Sessions::default(),
            idle: Idle::default(),
            http2: Http2::new(heap_bytes),
            ports: ServicePorts::heard_by(AUDIENCE),
            is_open: false,
            version: (0, 0),
        }
    }

    fn step(&mut self, now: Instant, streams: &mut dyn Streams) {
        let streams = &mut self.http2.over(now, streams);
        for service in &mut self.registry.services {
            service.group.check(now, streams);
        }
        self.registry.forget_left();
        for _ in 0..ACCEPTS_A_STEP {
            let Some(client) = streams.accept(MESH_PORT) else {
                break;
            };
            let peer = streams.remote(client).map(|peer| peer.address);
            self.sessions.enter(client, Session::new(now, client, peer));
        }
        let around = &mut Around {
            now,
            registry: &mut self.registry,
            idle: &mut self.idle,
        };
        self.sessions.step(now, streams, &mut |session, streams| {
            self.heads.step(session, around, streams)
        });
        self.mirrors.step(around, streams);
        self.idle.sweep(now, streams);
    }

    fn next_deadline(&self) -> Option<Instant> {
        let services = self.registry.services.iter();
        let checks = services.filter_map(|it| it.group.next_deadline());
        let others = [
            self.sessions.next_deadline(),
            self.idle.next_deadline(),
            self.mirrors.next_deadline(),
            self.http2.next_deadline(),
        ];
        checks.chain(others.into_iter().flatten()).min()
    }
}
