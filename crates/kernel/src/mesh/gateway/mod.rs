//! The mesh subsystem and its registry entry.

mod commands;
mod names;

use crate::cluster::kv::Database;
use crate::mesh::overview::BackendGroups;
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use names::NameServer;
use rayos_base::fixed::Text;
use rayos_base::log::Level;
use rayos_base::measurement::Visit;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_http::http2::HTTP2_STREAMS_MAX;
use rayos_proxy::gateway::{Gateway, MESH_PORT, MESH_TLS_PORT};
use rayos_proxy::group::BackendGroup;
use rayos_socket::stream::Alpn;
use rayos_socket::stream::SocketOwner;
use rayos_tcp::ServicePorts;

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["Network", "Database"],
    commands: &[commands::ROWS],
    limits: &[rayos_proxy::gateway::LIMITS, rayos_http::http2::LIMITS],
    ..SubsystemEntry::of(|cx| Box::new(Mesh::new(cx.memory().heap_bytes as usize)))
};

/// Idle client connections are closed after this time.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// The table of the system keyspace that holds services, instances and routes.
const TABLE: &str = "mesh";
/// The TCP event queue of the mesh.
const SOCKET_OWNER: SocketOwner = 2;

/// Connects the gateway to this node's ports and to the services in the store.
pub struct Mesh {
    pub gateway: Gateway,
    names: NameServer,
    ports: ServicePorts,
    is_open: bool,
    /// The last seen versions of the store and of the directory.
    version: (u64, u64),
}

impl Mesh {
    fn new(heap_bytes: usize) -> Self {
        Self {
            gateway: Gateway::new(heap_bytes),
            names: NameServer::default(),
            ports: ServicePorts::owned_by(SOCKET_OWNER),
            is_open: false,
            version: (0, 0),
        }
    }

    fn is_unused(&self) -> bool {
        !self.is_open && !self.gateway.has_connections()
    }

    /// Reloads the registry after a change. It stays as it is while the store is unreadable.
    fn reload(&mut self, cx: &KernelContext) {
        let Some((version, hash)) = cx.get::<Database>().table(TABLE) else {
            return;
        };
        let directory = &cx.get::<Network>().directory;
        let version = (version, directory.version());
        if version == self.version {
            return;
        }
        self.version = version;
        let fields = hash.into_iter().flat_map(|hash| hash.iter());
        let texts = fields.filter_map(|(name, value)| {
            let name = core::str::from_utf8(name).ok()?;
            Some((name, core::str::from_utf8(value).ok()?))
        });
        self.gateway.registry.region = cx.boot().config.cluster.region.clone();
        self.gateway.registry.listings = directory.listings().clone();
        self.gateway.registry.reload(texts);
    }

    /// Keeps the ports open exactly while there are services.
    fn maybe_open(&mut self, cx: &mut KernelContext) {
        let is_wanted = !self.gateway.registry.services.is_empty();
        if is_wanted == self.is_open {
            return;
        }
        self.is_open = is_wanted;
        match is_wanted {
            true => self.names.open(cx),
            false => self.names.close(cx),
        }
        let network = cx.get_mut::<Network>();
        if !is_wanted {
            return network.close_service(&mut self.ports, MESH_PORT);
        }
        let plain = network.open_service(&mut self.ports, MESH_PORT, IDLE_TIME);
        let opened = plain.map_err(|why| (MESH_PORT, why)).and_then(|()| {
            let tls = network.open_tls(MESH_TLS_PORT, TlsPort::SharedWith(MESH_PORT, Alpn::Http));
            let tls =
                tls.and_then(|()| network.open_http3(MESH_TLS_PORT, MESH_PORT, HTTP2_STREAMS_MAX));
            tls.map_err(|why| (MESH_TLS_PORT, why))
        });
        if let Err((port, why)) = opened {
            cx.write_log(Level::Error, "mesh", format_args!("port {port}: {why}"));
        }
    }
}

impl BackendGroups for Mesh {
    fn groups(&self) -> impl Iterator<Item = (&str, &BackendGroup)> {
        self.gateway
            .registry
            .services
            .iter()
            .map(|it| (it.name.as_str(), &it.group))
    }
}

impl Subsystem for Mesh {
    fn step(&mut self, cx: &mut KernelContext) {
        self.reload(cx);
        self.maybe_open(cx);
        if self.is_unused() {
            return;
        }
        let now = cx.now();
        self.gateway.http2.set_spare_bytes(cx.spare_bytes());
        cx.with(|network: &mut Network, cx| {
            self.names.step(&self.gateway.registry, network, cx);
            let outside = (&mut cx.machine as _, &mut *cx.handlers);
            let ports = self.ports.clone();
            network.with_sockets(now, outside, &ports, |streams, _| {
                self.gateway.step(now, streams);
            });
        });
        self.gateway.log_changes(cx.now(), &mut |level, text| {
            cx.write_log(level, "mesh", text)
        });
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        self.gateway.next_deadline()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.is_unused()
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        self.gateway.visit_usages(visit);
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut Visit<'_>) {
        if self.is_open {
            self.names.counters.visit(&[], visit);
        }
        self.gateway.http2.counters().visit(&[], visit);
        for service in &self.gateway.registry.services {
            let name = service.name.as_str();
            service.counters.visit(&[("service", name)], visit);
            for backend in service.group.backends() {
                let address = Text::<64>::format(format_args!("{}", backend.address));
                let labels = [("service", name), ("backend", address.as_str())];
                backend.counters.visit(&labels, visit);
            }
        }
    }
}
