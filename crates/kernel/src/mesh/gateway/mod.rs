//! The mesh subsystem and its registry entry.
//!
//! Every node is a gateway to all services, so a DNS query for a service is answered with the address at which the
//! query arrived. Other domains are refused: the node is not a recursive resolver.

mod commands;

use crate::certificates::Certificates;
use crate::cluster::Cluster;
use crate::mesh::overview::BackendGroups;
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::subsystem::{Controller, KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::fixed::Text;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_config::Schema;
use rayos_dns::{DnsQuestion, DnsVerdict};
use rayos_http::http2::HTTP2_STREAMS_MAX;
use rayos_http::virtual_hosts::{Handover, HostSet};
use rayos_ip::udp::UdpSocket;
use rayos_proxy::gateway::registry::MeshRegistry;
use rayos_proxy::gateway::routes::MESH_DOMAIN_SUFFIX;
use rayos_proxy::gateway::{Gateway, MESH_PORT, MESH_TLS_PORT};
use rayos_proxy::group::BackendGroup;
use rayos_proxy::resources::{MeshResource, MeshRouteResource, mesh_fields};
use rayos_socket::stream::{Alpn, SocketOwner};
use rayos_tcp::ServicePorts;
use rayos_tls::is_valid_server_name;
use rayos_transport::ClusterKeyring;

uses!(Mesh: Network, Cluster, Certificates);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    controllers: &[CONTROLLER, API_HOSTS_CONTROLLER],
    limits: &[rayos_proxy::gateway::LIMITS, rayos_http::http2::LIMITS],
    ..SubsystemEntry::with_constructor(|cx| Box::new(Mesh::new(cx.memory().heap_bytes as usize)))
};

const CONTROLLER: Controller = Controller {
    kinds: &[
        Schema::of::<MeshResource>(),
        Schema::of::<MeshRouteResource>(),
    ],
    check: |config| mesh_fields(config).1.into_iter().next().map_or(Ok(()), Err),
    apply: |config, cx| {
        let (fields, errors) = mesh_fields(config);
        cx.with(|mesh: &mut Mesh, cx| {
            mesh.fields = fields;
            mesh.reload(cx);
            mesh.maybe_open(cx);
        });
        errors
    },
};

/// This is apart from `CONTROLLER`, so that an invalid route cannot hold up a change of keys.
const API_HOSTS_CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<ClusterKeyring>()],
    check: |_| Ok(()),
    apply: |_, cx| {
        cx.with(|mesh: &mut Mesh, cx| mesh.reload(cx));
        Vec::new()
    },
};

/// Idle client connections are closed after this time.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// How long a shutdown waits for requests. It equals the default response timeout.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// The owner ID of the mesh's sockets, which selects their TCP event queue.
const SOCKET_OWNER: SocketOwner = 2;

const DNS_PORT: u16 = 53;
/// The TTL of an answer. It is short, so that clients soon fail over to another node.
const TTL_SECS: u32 = 5;

/// Connects the gateway to this node's ports and to the configured and scheduled services.
pub(crate) struct Mesh {
    pub gateway: Gateway,
    names: NameServer,
    ports: ServicePorts,
    is_open: bool,
    /// The configured services and routes.
    fields: Vec<(String, String)>,
    directory_version: u64,
    /// Set while a shutdown may wait for requests.
    stop_deadline: Option<Instant>,
}

impl Mesh {
    fn new(heap_bytes: usize) -> Self {
        Self {
            gateway: Gateway::new(heap_bytes),
            names: NameServer::default(),
            ports: ServicePorts::owned_by(SOCKET_OWNER),
            is_open: false,
            fields: Vec::new(),
            directory_version: 0,
            stop_deadline: None,
        }
    }

    /// Takes a request for a virtual host from the web server.
    pub(crate) fn take_over(cx: &mut KernelContext, handover: Handover) {
        cx.get_mut::<Network>()
            .set_stream_owner(handover.stream, SOCKET_OWNER);
        cx.get_mut::<Self>().gateway.handovers.push(handover);
    }

    fn is_unused(&self) -> bool {
        !self.is_open && !self.gateway.has_connections()
    }

    fn reload(&mut self, cx: &mut KernelContext) {
        let directory = &cx.get::<Network>().directory;
        self.directory_version = directory.version();
        let texts = self.fields.iter().map(|it| (it.0.as_str(), it.1.as_str()));
        self.gateway.registry.region = cx.boot_view().config.cluster.region.clone();
        self.gateway.registry.listings = directory.entries().listings.clone();
        self.gateway.registry.reload(texts);
        let hosts = self.gateway.registry.routes.iter().map(|it| &*it.host);
        let hosts = HostSet::new(hosts.filter(|it| may_be_virtual_host(it, cx)));
        cx.get_mut::<Network>().tls.virtual_hosts = hosts.clone();
        self.gateway.registry.virtual_hosts = hosts;
    }

    /// Opens the ports while there are services or virtual hosts, and closes them otherwise.
    fn maybe_open(&mut self, cx: &mut KernelContext) {
        let registry = &self.gateway.registry;
        let is_wanted = !registry.services.is_empty() || !registry.virtual_hosts.is_empty();
        if is_wanted == self.is_open {
            return;
        }
        self.is_open = is_wanted;
        if is_wanted {
            self.names.open(cx);
        } else {
            self.names.close(cx);
        }
        let network = cx.get_mut::<Network>();
        if !is_wanted {
            return network.close_service(&mut self.ports, MESH_PORT);
        }
        let plain = network.open_service(&mut self.ports, MESH_PORT, IDLE_TIME);
        let opened = plain.map_err(|why| (MESH_PORT, why)).and_then(|()| {
            let tls =
                network.open_tls_port(MESH_TLS_PORT, TlsPort::SharedWith(MESH_PORT, Alpn::Http));
            let tls =
                tls.and_then(|()| network.open_http3(MESH_TLS_PORT, MESH_PORT, HTTP2_STREAMS_MAX));
            tls.map_err(|why| (MESH_TLS_PORT, why))
        });
        if let Err((port, why)) = opened {
            cx.write_log(Level::Error, "mesh", format_args!("port {port}: {why}"));
        }
    }
}

/// Whether a route may take `host` on ports 80 and 443. A service would get the tokens of admins under any name that the
/// API of any node accepts, now or after mDNS has chosen another.
pub(crate) fn may_be_virtual_host(host: &str, cx: &KernelContext) -> bool {
    let Some((_, top_level)) = host.rsplit_once('.') else {
        return false;
    };
    let is_domain_name =
        is_valid_server_name(host) && host.parse::<IpAddr>().is_err() && !top_level.is_empty();
    let is_local = ["local", "localhost"]
        .iter()
        .any(|it| it.eq_ignore_ascii_case(top_level));
    let own = cx.boot_view().config.hosts.iter().map(|it| it.as_str());
    let registered = cx.get::<Cluster>().keyring().api_hosts.values().flatten();
    let mut api_hosts = own.chain(registered.map(String::as_str));
    is_domain_name && !is_local && !api_hosts.any(|it| it.eq_ignore_ascii_case(host))
}

impl BackendGroups for Mesh {
    fn of(cx: &KernelContext) -> &Self {
        cx.get()
    }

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
        self.stop_deadline.take_if(|it| cx.now() >= *it);
        if self.directory_version != cx.get::<Network>().directory.version() {
            self.reload(cx);
        }
        self.maybe_open(cx);
        if self.is_unused() {
            return;
        }
        let now = cx.now();
        self.gateway.registry.https_hosts = cx.get::<Certificates>().names.clone();
        self.gateway
            .http2
            .set_spare_heap_bytes(cx.spare_heap_bytes());
        cx.with(|network: &mut Network, cx| {
            self.names.step(&self.gateway.registry, network, cx);
            let outside = (&mut cx.machine as _, &mut *cx.handlers);
            let ports = self.ports.clone();
            network.with_sockets(now, outside, &ports, |streams, _| {
                self.gateway.step(now, streams, &mut cx.spans);
            });
        });
        self.gateway.log_changes(cx.now(), &mut |level, text| {
            cx.write_log(level, "mesh", text)
        });
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        let deadlines = [self.gateway.next_deadline(), self.stop_deadline];
        deadlines.into_iter().flatten().min()
    }

    fn stop_workloads(&mut self, cx: &KernelContext) {
        self.gateway.is_shutting_down = true;
        self.stop_deadline = Some(cx.now() + STOP_TIMEOUT);
    }

    fn are_workloads_stopped(&self) -> bool {
        self.stop_deadline.is_none() || !self.gateway.has_requests()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.is_unused()
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        self.gateway.visit_usages(visit);
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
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

counters! {
    /// Mesh DNS counters.
    pub struct Counters: "mesh_dns" {
        /// DNS queries for names in the mesh.
        answered,
        /// DNS queries that were refused because the name is outside the mesh.
        refused,
        /// Datagrams that were not valid DNS queries.
        malformed,
    }
}

#[derive(Default)]
pub(crate) struct NameServer {
    socket: Option<UdpSocket>,
    pub counters: Counters,
}

impl NameServer {
    pub(crate) fn open(&mut self, cx: &mut KernelContext) {
        match cx.get_mut::<Network>().open_udp_port(DNS_PORT) {
            Ok(socket) => self.socket = Some(socket),
            Err(why) => cx.write_log(Level::Warn, "mesh", format_args!("cannot serve DNS: {why}")),
        }
    }

    pub(crate) fn step(
        &mut self,
        registry: &MeshRegistry,
        network: &mut Network,
        cx: &mut KernelContext,
    ) {
        let Some(socket) = self.socket else { return };
        let now = cx.now();
        let outside = (&mut cx.machine as _, &mut *cx.handlers);
        network.answer_datagrams(now, outside, socket, &mut |query| {
            self.reply(registry, query.local.address, query.payload())
        });
    }

    pub(crate) fn close(&mut self, cx: &mut KernelContext) {
        let Some(socket) = self.socket.take() else {
            return;
        };
        cx.with(|network: &mut Network, cx| {
            network.close_udp_port(cx.now(), (&mut cx.machine, &mut cx.handlers), socket);
        });
    }

    fn reply(&mut self, registry: &MeshRegistry, address: IpAddr, query: &[u8]) -> Option<Vec<u8>> {
        let Some(question) = DnsQuestion::parse(query) else {
            self.counters.malformed += 1;
            return None;
        };
        let name = question.name.as_str();
        let Some(service) = name.strip_suffix(MESH_DOMAIN_SUFFIX) else {
            self.counters.refused += 1;
            return Some(question.reply(DnsVerdict::Refused));
        };
        self.counters.answered += 1;
        let is_known = registry.index_of_host(service).is_some()
            || registry
                .routes
                .iter()
                .any(|route| route.host.eq_ignore_ascii_case(name));
        Some(question.reply(if is_known {
            DnsVerdict::Address {
                address,
                ttl_secs: TTL_SECS,
            }
        } else {
            DnsVerdict::NoSuchName
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;

    const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x03wEb\x04mesh\0\0\x01\0\x01";

    #[test]
    fn replies_are_never_answered_and_barely_longer_than_their_queries() {
        let mut server = NameServer::default();
        let mut registry = MeshRegistry::new(1);
        registry.reload([("instance web 10.0.0.9:80", "")].into_iter());
        let mut ask = |query: &[u8]| server.reply(&registry, [10, 0, 0, 1].into(), query);
        assert!(ask(QUERY).is_some_and(|reply| reply.ends_with(&[0, 4, 10, 0, 0, 1])));
        let mut prng = Prng::new(1);
        for _ in 0..100_000 {
            let mut query = QUERY[..QUERY.len() - prng.below(2) as usize].to_vec();
            for _ in 0..=prng.below(3) {
                query[prng.below(25) as usize] = prng.next_u64() as u8;
            }
            if let Some(reply) = ask(&query) {
                assert!(reply.len() <= query.len() + 16);
                assert_eq!(ask(&reply), None);
            }
        }
    }
}
