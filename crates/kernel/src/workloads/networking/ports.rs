//! The ports and addresses of scheduled services.
//!
//! Replicas move between nodes, but clients must reach a service through any node. So every node derives its routes and
//! its *service directory*, the table of where each service can be reached. The inputs are the plan and the nodes'
//! reports. The node's load balancers then open the published ports, and its containers find their peers.
//!
//! A node is *suspected* if this node doubts that it is up, even before the plan has reacted.
//!
//! Limits: `PUBLISHED_PORTS_MAX`, `BALANCED_PORTS_MAX`.
//! Invariant: a port of the node's own servers, whether they run or not, is published only at the applications' address.

use super::Lookup;
use super::address::AddressResource;
use crate::cluster::kv::{REDIS_PORT, REDIS_TLS_PORT};
use crate::cmdline::values::TestService;
use crate::net::directory::{
    DirectoryEntries, KnownProjects, PeerService, PublishedPort, ScrapeTarget, ServiceListings,
};
use crate::net::network::Network;
use crate::net::tls::NODE_TLS_PORT;
use crate::subsystem::KernelContext;
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::service::{ServiceDefinition, ServiceResource, all_containers};
use crate::workloads::demand::Demand;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use rayos_base::report::Report;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_config::{Claim, Configuration, ResourceError};
use rayos_diststore::s3;
use rayos_docker::SHORT_ID_DIGITS;
use rayos_fabric::containers::{
    ClusterRoutes, FixedSource, SourceRules, TUNNEL_PORT, replica_address,
};
use rayos_fabric::router::ipv4;
use rayos_http::virtual_hosts::{HTTPS_PORT, is_web_port};
use rayos_planner::retained::project_of;
use rayos_planner::state::{
    Binding, MESH_PORTS, NodeNumber, PROXY_PORTS, Replica, ReplicaId, Requirements, ScheduleState,
    ServiceTemplate, address_of, port_of, proxy_port_of, slot_of,
};
use rayos_planner::{BALANCED_PORTS_MAX, PUBLISHED_PORTS_MAX};
use rayos_proxy::gateway::{MESH_PORT, MESH_TLS_PORT};
use rayos_proxy::resources::BalancerResource;
use rayos_service_spec::network::{PublishedPort as PortMapping, ipv4_only_warning};
use rayos_socket::packet::Endpoint;
use rayos_socket::packet::protocol::{TCP, UDP};
use rayos_transport::CLUSTER_PORT;

/// IPv6 clients reach only the first ports of a Linux service, because each such port needs a load balancer.
const BALANCED_LINUX_PORTS_MAX: usize = 4;

/// Returns what a node needs this port for. UDP port 53 is not reserved, so that a service may replace the cluster's
/// name server.
pub(crate) fn reserved_for(port: u16, is_udp: bool) -> Option<&'static str> {
    match (port, is_udp) {
        (22, false) => Some("SSH"),
        (80 | 443 | 9100, false) => Some("the API"),
        (2376, false) => Some("the Docker API"),
        (REDIS_PORT | REDIS_TLS_PORT, false) => Some("the store"),
        (s3::PORT | s3::TLS_PORT, false) => Some("S3"),
        (MESH_PORT | MESH_TLS_PORT, false) => Some("the mesh"),
        (68, true) => Some("DHCP"),
        (HTTPS_PORT | MESH_TLS_PORT, true) => Some("HTTP/3"),
        (4789 | 7078, true) => Some("virtual networks"),
        (5353, true) => Some("mDNS"),
        (CLUSTER_PORT | TUNNEL_PORT, _) | (NODE_TLS_PORT, false) => Some("the cluster"),
        (_, false) if MESH_PORTS.contains(&port) || PROXY_PORTS.contains(&port) => Some("replicas"),
        _ if TestService::ALL.iter().any(|it| it.port() == port) => Some("net services"),
        _ => None,
    }
}

/// Returns the services that occupy their published ports: all except stopped Docker containers.
pub(crate) fn port_holders(
    config: &Configuration,
    binding: Binding,
) -> impl Iterator<Item = ServiceDefinition> {
    ServiceDefinition::all_where(config, binding, |it| !it.is_dormant())
}

/// Returns the words for this service in an error about a port conflict. Returns `None` for a Docker container, whose
/// name must not be revealed, because the user who gets the error may be limited to another project.
fn user_name(service: &ContainerSettings) -> Option<String> {
    (!service.is_retained).then(|| format!("service {}", service.name))
}

fn conflict(user: Option<String>, service: &ContainerSettings, port: &str) -> String {
    match user.zip(user_name(service)) {
        Some((first, second)) => format!("{first} and {second} cannot both have port {port}"),
        None => format!("cannot publish {port}: port is already allocated"),
    }
}

/// Returns why a service cannot publish a port that the nodes need for `purpose`, unless it can.
fn reserved_error(
    config: &Configuration,
    needs: &Requirements,
    port: &str,
    purpose: &str,
) -> Option<String> {
    if needs.binding == Binding::Node || !needs.features().is_routed {
        return Some(format!(
            "port {port} is reserved for {purpose}; publish another"
        ));
    }
    let has_address = config.singleton::<AddressResource>().applications.is_some();
    (!has_address).then(|| {
        format!(
            "cannot publish {port}: the nodes use that port for {purpose}; give applications an unused address of your network: cluster address add ADDRESS --applications"
        )
    })
}

/// Checks that nothing else uses a port that a service publishes. `config` is the configuration as one node sees it.
pub(crate) fn check(config: &Configuration) -> Result<(), ResourceError> {
    let mut services = Vec::from_iter(port_holders(config, Binding::Cluster));
    let scheduled_count = services.len();
    services.extend(port_holders(config, Binding::Node));
    check_published(config, &services, true)?;

    // A bound container finds out whether its TCP ports are free when it opens them.
    services.truncate(scheduled_count);
    check_loopback_ports(config, &services)?;
    check_published(config, &services, false)
}

/// Checks the ports of one protocol that `services` publish.
fn check_published(
    config: &Configuration,
    services: &[ServiceDefinition],
    is_udp: bool,
) -> Result<(), ResourceError> {
    let mut published = Vec::new();
    for service in services {
        let ports = service.settings.spec.network.published(is_udp);
        published.extend(ports.map(|it| (service, it.node)));
    }
    if published.is_empty() {
        return Ok(());
    }

    let mut users = SortedMap::<u16, Option<String>>::new();
    for (name, balancer) in config
        .all::<BalancerResource>()
        .filter(|(_, it)| it.udp == is_udp)
    {
        users.insert(balancer.port.get(), Some(format!("load balancer {name}")));
    }
    if !is_udp {
        for container in all_containers(config) {
            for port in container.spec.network.tcp_ports() {
                users.insert(port.node, Some(format!("container {}", container.name)));
            }
        }
    }

    let suffix = if is_udp { "/udp" } else { "" };
    let mut balanced_count = 0;
    for (index, (service, port)) in published.into_iter().enumerate() {
        let settings = &service.settings;
        let name = settings.name.as_str();
        let text = format!("{port}{suffix}");
        let is_balanced = !is_udp && !service.needs.features().is_routed;
        balanced_count += usize::from(is_balanced);

        let why = if is_balanced && is_web_port(port) {
            format!(
                "port {port} is shared; expose the HTTP port instead, then run: mesh routes add {name} --host HOST --to {name}"
            )
        } else if let Some(purpose) = reserved_for(port, is_udp)
            && let Some(why) = reserved_error(config, &service.needs, &text, purpose)
        {
            why
        } else if let Some(user) = users.insert(port, user_name(settings)) {
            conflict(user, settings, &text)
        } else if index >= PUBLISHED_PORTS_MAX {
            let what = if is_udp { "UDP ports" } else { "ports" };
            format!("too many published {what} (at most {PUBLISHED_PORTS_MAX} in all)")
        } else if balanced_count > BALANCED_PORTS_MAX {
            format!(
                "too many published ports of WebAssembly services (at most {BALANCED_PORTS_MAX} in all)"
            )
        } else {
            continue;
        };
        let key = ServiceResource::key(config, service.needs.binding, name);
        return Err(ResourceError::new(key, why).at("network").at("port"));
    }
    Ok(())
}

fn check_loopback_ports(
    config: &Configuration,
    services: &[ServiceDefinition],
) -> Result<(), ResourceError> {
    let mut users = SortedMap::new();
    for service in services.iter().map(|it| &it.settings) {
        for port in &service.spec.network.loopback_ports {
            let why = if let Some(user) = users.insert((port.is_udp, port.node), user_name(service))
            {
                conflict(user, service, &format!("127.0.0.1:{}", port.node))
            } else if users.len() > PUBLISHED_PORTS_MAX {
                format!("too many ports on loopback (at most {PUBLISHED_PORTS_MAX} in all)")
            } else {
                continue;
            };
            return Err(config.error::<ServiceResource>(&service.name, why));
        }
    }
    Ok(())
}

/// Returns how much a service's published ports count towards the cluster's limits. Each port with a load balancer
/// takes a TCP listener on every node.
pub(in crate::workloads) fn claims(
    template: &ServiceTemplate,
    node_count: usize,
    cluster: Demand,
) -> Vec<Claim> {
    let count = template.ports.len();
    if count == 0 {
        return Vec::new();
    }
    let is_routed = template.needs.features().is_routed;
    let mut claims = Vec::from([Claim::new("published ports", PUBLISHED_PORTS_MAX, count)]);
    if !is_routed {
        claims.push(Claim::new(
            "published ports of WebAssembly",
            BALANCED_PORTS_MAX,
            count,
        ));
    }

    let demand = Demand {
        ports: balanced_ports(template.ports.keys(), is_routed).count() * node_count,
        ..Demand::default()
    };
    claims.extend(demand.claims(cluster));
    claims
}

/// Returns how much a service's published UDP ports count towards `PUBLISHED_PORTS_MAX`, if it has any.
pub(crate) fn udp_claim(service: &ContainerSettings) -> Option<Claim> {
    let count = service.spec.network.udp_ports().count();
    (count > 0).then(|| Claim::new("published UDP ports", PUBLISHED_PORTS_MAX, count))
}

/// Returns the published TCP ports of a service that should have a load balancer.
///
/// `ports` must be in order. A node that joins the cluster brings its own configuration entries, which have not passed
/// `check`, so reserved ports are left out here too.
fn balanced_ports<'a>(
    ports: impl Iterator<Item = &'a u16>,
    is_routed: bool,
) -> impl Iterator<Item = u16> {
    let count_max = if is_routed {
        BALANCED_LINUX_PORTS_MAX
    } else {
        usize::MAX
    };
    ports
        .copied()
        .filter(|it| reserved_for(*it, false).is_none())
        .take(count_max)
}

/// Names the ports of a scheduled Linux service that IPv6 cannot reach.
///
/// These are the published ports that get no load balancer.
pub(crate) fn ipv6_warning(cx: &KernelContext, ports: &[PortMapping]) -> Option<String> {
    let tcp_mappings = ports.iter().filter(|it| !it.is_udp);
    let tcp = SortedSet::from_iter(tcp_mappings.map(|it| it.node));
    let others = &cx.get::<Network>().directory.entries().published;

    // `published_ports` gives the load balancers to WebAssembly first, and then to the lowest ports.
    let mut balanced = Vec::new();
    for port in balanced_ports(tcp.iter(), true) {
        let ahead = others
            .iter()
            .filter(|&(other, it)| !tcp.contains(other) && (!it.is_routed || *other < port));
        if ahead.count() + balanced.len() < BALANCED_PORTS_MAX {
            balanced.push(port);
        }
    }

    let ports = ports.iter().copied();
    ipv4_only_warning(ports.filter(|it| it.is_udp || !balanced.contains(&it.node)))
}

/// The number of listeners that a replica takes on its node.
pub(crate) fn listener_count(template: &ServiceTemplate) -> usize {
    let mut count = usize::from(template.is_served) + usize::from(template.has_proxy_port());
    let network = &template.spec.network;
    if network.virtual_network.is_some() {
        count += network.listening_ports().count();
    }
    count
}

/// Sets the ports of the node at which the mesh, and the load balancers and peers, reach this replica.
pub(crate) fn assign(settings: &mut ContainerSettings, template: &ServiceTemplate, id: ReplicaId) {
    settings.mesh_port = template.is_served.then_some(port_of(id));
    settings.proxy_port = template.has_proxy_port().then_some(proxy_port_of(id));
}

/// Adds a table of the published ports, if there are any.
pub(crate) fn report(state: &ScheduleState, report: &mut Report) {
    for (name, service) in &state.desired.services {
        let rollout = state.plan.rollouts.get(name);
        let template = rollout.map_or(&service.template, |it| &it.target);
        for (outer, inner) in &template.ports {
            let port = if outer == inner {
                format!("{outer}")
            } else {
                format!("{outer}:{inner}")
            };
            let mut table = report.continue_table("ports", columns![service port]);
            table.row(cells! { name.as_str(), port.as_str() });
        }
    }
}

/// The names of a Docker container, which its `ServiceTemplate` does not include.
pub(crate) struct ContainerNames {
    pub name: String,
    pub short_id: String,
    /// The name under which the mesh knows the container. All containers of one Compose service have the same name
    /// here.
    pub mesh_service: String,
}

pub(crate) type NamesByService = SortedMap<String, ContainerNames>;

/// Returns the cluster's services for the containers of the Compose service `service`, one for each container. The
/// names of these services change when `docker compose` recreates the containers.
pub(crate) fn compose_containers<'a>(
    names: &'a NamesByService,
    service: &'a str,
) -> impl Iterator<Item = &'a String> {
    let own = names
        .iter()
        .filter(move |(_, it)| it.mesh_service == service);
    own.map(|(name, _)| name)
}

pub(crate) fn container_names(config: &Configuration) -> NamesByService {
    let mut all = SortedMap::new();
    for (service, resource) in ServiceResource::all(config, Binding::Cluster) {
        if let Some(record) = resource.kind.record()
            && let Ok(definition) = resource.definition(config, Binding::Cluster, service)
        {
            let compose_service = definition.settings.compose_service(&record.labels);
            let names = ContainerNames {
                name: record.name.to_string(),
                short_id: record.id.chars().take(SHORT_ID_DIGITS).collect(),
                mesh_service: compose_service.as_deref().unwrap_or(service).into(),
            };
            all.insert(service.into(), names);
        }
    }
    all
}

/// Whether the service is a stopped Docker container, which does not occupy its ports.
fn is_dormant(state: &ScheduleState, service: &str) -> bool {
    let is_retained =
        state.desired.retained.contains_key(service) || state.plan.retained.contains_key(service);
    is_retained
        && state
            .desired
            .services
            .get(service)
            .is_none_or(|it| it.replicas == 0)
}

/// Brings this node's routes and its service directory in line with `state`.
pub(super) fn update_network(
    state: &ScheduleState,
    own_node: NodeNumber,
    names: &NamesByService,
    projects: &KnownProjects,
    suspected: &SortedSet<NodeNumber>,
    network: &mut Network,
) {
    route(state, own_node, network);
    let mut entries = DirectoryEntries {
        listings: listings(state, names, suspected, network),
        published: published_ports(state, suspected, network),
        peers: peers(state, names, suspected, network),
        projects: projects.clone(),
        linux_replicas: linux_replicas(state, names, suspected),
        scrape_targets: scrape_targets(state, names, network),
        ..DirectoryEntries::default()
    };

    for (node, report) in &state.reports {
        entries
            .node_addresses
            .extend(report.card_addresses.iter().copied());
        if state.is_lost(*node) {
            entries.lost_addresses.extend(report.address);
        } else {
            entries.cluster_addresses.extend(report.address);
        }
    }

    // Do not count an address as lost if a live node has it: a new node may have the address of the one that it
    // replaces.
    let live = &entries.cluster_addresses;
    entries.lost_addresses.retain(|it| !live.contains(it));
    let addresses = state.plan.replicas.iter().map(|it| address_of(it.id));
    let floating = addresses.filter(|it| network.is_floating(*it));
    entries.cluster_addresses.extend(floating);

    let routes = container_routes(state, own_node, suspected, &entries);
    network.container_router.borrow_mut().set_routes(routes);
    disconnect_former_peers(network, &entries);
    network.directory.replace(entries);
}

/// Ends the connections between Linux replicas that no longer have a network in common.
fn disconnect_former_peers(network: &Network, entries: &DirectoryEntries) {
    let previous = network.directory.entries().peers.iter();
    let services = Vec::from_iter(
        previous.filter_map(|(name, old)| Some((old, &entries.peers.get(name)?.scope))),
    );
    let mut router = network.container_router.borrow_mut();
    for (service, new) in services.iter().filter(|(old, new)| old.scope != **new) {
        let former = services.iter().filter(|(other, theirs)| {
            service.scope.is_peer_of(&other.scope) && !new.is_peer_of(theirs)
        });
        for &other in former.flat_map(|(it, _)| &it.linux_addresses) {
            for &own in &service.linux_addresses {
                router.disconnect([own, other]);
            }
        }
    }
}

const fn routed_address(replica: &Replica) -> Ipv4Addr {
    replica_address(slot_of(replica.id))
}

/// Whether this is a routed replica that may be running.
fn has_route(state: &ScheduleState, replica: &Replica) -> bool {
    replica.needs.features().is_routed
        && !state.is_lost(replica.node)
        && !state.is_completed(replica)
}

fn container_routes(
    state: &ScheduleState,
    own_node: NodeNumber,
    suspected: &SortedSet<NodeNumber>,
    entries: &DirectoryEntries,
) -> ClusterRoutes {
    let replicas = state.plan.replicas.iter().filter(|it| has_route(state, it));
    let mut published = SortedMap::new();
    let mut application_ports = SortedMap::new();
    let mut loopback_ports = SortedMap::new();
    for (name, template, is_routed) in publishers(state) {
        if !is_routed {
            continue;
        }
        let replicas = serving_linux_replicas(state, suspected, name);

        let is_trusted = entries.projects.shares_localhost(project_of(template));
        let network = &template.spec.network;
        for port in network
            .loopback_ports
            .iter()
            .chain(&network.ports)
            .filter(|_| is_trusted)
        {
            let protocol = if port.is_udp { UDP } else { TCP };
            let servers = replicas
                .iter()
                .map(|(address, _)| SocketAddrV4::new(*address, port.container));
            loopback_ports
                .entry((protocol, port.node))
                .or_insert(Vec::from_iter(servers));
        }
        for (protocol, ports) in [(TCP, &template.ports), (UDP, &template.udp_ports)] {
            for &port in ports.keys() {
                let is_taken = protocol == TCP
                    && entries
                        .published
                        .get(&port)
                        .is_some_and(|it| it.service != *name);
                let table = if reserved_for(port, protocol == UDP).is_some() {
                    &mut application_ports
                } else {
                    &mut published
                };
                if !is_taken && !table.contains_key(&(protocol, port)) {
                    table.insert((protocol, port), linux_servers(&replicas, protocol, port));
                }
            }
        }
    }

    // A replica whose source is lost is included, because the source may have handed it over already.
    let routed = state
        .plan
        .replicas
        .iter()
        .filter(|it| it.needs.features().is_routed);
    let migrations = routed.filter_map(|it| Some((routed_address(it), it.migration?.to)));
    ClusterRoutes {
        own_node,
        replicas: replicas.map(|it| (routed_address(it), it.node)).collect(),
        migrations: migrations.collect(),
        published,
        application_ports,
        loopback_ports,
        balanced_ports: entries.published.keys().copied().collect(),
        lost_nodes: state.lost_nodes(),
        sources: SourceRules {
            node_addresses: entries.node_addresses.clone(),
            mesh_ports: MESH_PORTS,
            fixed: fixed_sources(state, entries),
        },
    }
}

/// Returns, for each Linux replica, the peers that it sees at a fixed address.
fn fixed_sources(
    state: &ScheduleState,
    entries: &DirectoryEntries,
) -> SortedMap<Ipv4Addr, Vec<FixedSource>> {
    let peers = entries.peers.values();
    let clients = Vec::from_iter(peers.filter(|it| it.scope.has_addresses()));

    let mut all = Vec::new();
    for (name, server) in &entries.peers {
        // A container on the LAN would send its UDP replies for a fixed address to the LAN's router.
        let rollout = state.plan.rollouts.get(name);
        if rollout.is_none_or(|it| it.target.spec.network.lan.is_some()) {
            continue;
        }

        let mut sources = Vec::new();
        for client in clients
            .iter()
            .filter(|it| it.scope.is_peer_of(&server.scope))
        {
            // A limited user could choose the address of a host that another project trusts.
            let project = client.scope.project.as_ref();
            let is_confined = project.is_some_and(|it| entries.projects.confined.contains_key(it));
            if is_confined && client.scope.project != server.scope.project {
                continue;
            }
            for &replica in &client.linux_addresses {
                let mut addresses = client.scope.addresses_for(&server.scope);
                sources.extend(addresses.find_map(|it| FixedSource::new(replica, ipv4(*it)?)));
            }
        }
        if !sources.is_empty() {
            let replicas = server.linux_addresses.iter();
            all.extend(replicas.map(|it| (*it, sources.clone())));
        }
    }
    SortedMap::from_iter(all)
}

/// Returns the addresses of a service's ready Linux replicas, each with its version of the service.
fn serving_linux_replicas<'a>(
    state: &'a ScheduleState,
    suspected: &'a SortedSet<NodeNumber>,
    service: &'a str,
) -> Vec<(Ipv4Addr, &'a ServiceTemplate)> {
    let target = state.plan.rollouts.get(service).map(|it| &it.target);
    // As with Docker, a Docker container (a retained service) gets connections whether or not it is ready.
    let mut replicas = if state.plan.retained.contains_key(service) {
        Vec::from_iter(state.plan.replicas_of(service))
    } else {
        Vec::from_iter(serving_replicas(state, suspected, service))
    };
    replicas.retain(|it| has_route(state, it));
    let versions = replicas.into_iter().filter_map(|replica| {
        Some((
            routed_address(replica),
            state.plan.template(replica).or(target)?,
        ))
    });
    versions.collect()
}

/// Returns where a published port leads, for each of `replicas` whose version has that port.
fn linux_servers(
    replicas: &[(Ipv4Addr, &ServiceTemplate)],
    protocol: u8,
    port: u16,
) -> Vec<SocketAddrV4> {
    let servers = replicas.iter().filter_map(|(address, template)| {
        let ports = if protocol == TCP {
            &template.ports
        } else {
            &template.udp_ports
        };
        Some(SocketAddrV4::new(*address, *ports.get(&port)?))
    });
    servers.collect()
}

/// Whether a replica shares a network with `target`, the version that its service is to run. During an update, a
/// replica of an older version may be in other networks.
fn has_scope(state: &ScheduleState, replica: &Replica, target: &ServiceTemplate) -> bool {
    let own = state
        .plan
        .template(replica)
        .unwrap_or(target)
        .peer_scope
        .as_ref();
    let wanted = target.peer_scope.as_ref();
    wanted.is_none_or(|scope| own.is_some_and(|it| it == scope || it.is_peer_of(scope)))
}

fn linux_replicas(
    state: &ScheduleState,
    names: &NamesByService,
    suspected: &SortedSet<NodeNumber>,
) -> SortedMap<String, Vec<Ipv4Addr>> {
    let mut services = SortedMap::<String, Vec<Ipv4Addr>>::new();
    let mut ready_services = SortedMap::<String, Vec<Ipv4Addr>>::new();
    for (name, rollout) in &state.plan.rollouts {
        if !rollout.target.needs.features().is_routed {
            continue;
        }
        let is_suitable =
            |it: &&Replica| has_route(state, it) && has_scope(state, it, &rollout.target);

        // Also list a Compose container under the name of its Compose service, so that this name resolves to all
        // containers of that service. If a service of the cluster has the same name, that service keeps the name.
        let mesh_service = names.get(name).map(|it| &it.mesh_service);
        let alias = mesh_service.filter(|it| !state.plan.rollouts.contains_key(it.as_str()));
        for listed in core::iter::once(name).chain(alias) {
            let all = state.plan.replicas_of(name).filter(is_suitable);
            services
                .entry(listed.clone())
                .or_default()
                .extend(all.map(routed_address));
            let ready = serving_replicas(state, suspected, name).filter(is_suitable);
            ready_services
                .entry(listed.clone())
                .or_default()
                .extend(ready.map(routed_address));
        }
    }

    for (name, addresses) in ready_services {
        if !addresses.is_empty() {
            services.insert(name, addresses);
        }
    }
    services
}

/// Updates the routes to the replicas' own IP addresses. While a replica migrates, an existing route is kept if it
/// leads to the source or the destination node. Those two nodes switch the route before the plan shows the move, so the
/// plan may be behind.
fn route(state: &ScheduleState, own_node: NodeNumber, network: &mut Network) {
    let subnet = network.choose_floating_subnet(state.cluster_address(own_node));
    network.update_floating_routes(|routes| {
        let planned = state.plan.replicas.iter().filter_map(|replica| {
            let address = address_of(replica.id);
            let is_host = |hop| {
                replica
                    .nodes()
                    .any(|node| state.cluster_address(node) == Some(hop))
            };
            let known = routes.get(&address).copied().filter(|hop| is_host(*hop));
            let next_hop = known.or(state.cluster_address(replica.node))?;
            subnet?.contains(next_hop).then_some((address, next_hop))
        });
        *routes = planned.collect();
    });
}

/// Returns the address at which other nodes reach a replica. That is the replica's own address if this node has a route
/// to it, and otherwise the address of the replica's node. A Linux replica is always reached at its node, whose router
/// keeps the connections and relays them if the replica migrates.
fn reachable_address(
    state: &ScheduleState,
    network: &Network,
    replica: &Replica,
) -> Option<IpAddr> {
    let own = address_of(replica.id);
    if network.is_floating(own) && !replica.needs.features().is_routed {
        return Some(own);
    }
    state.reports.get(&replica.node)?.address
}

/// Returns the ready replicas of a service. Replicas on `suspected` nodes are left out, unless there are no others.
/// When a node fails, the cluster's floating IP address moves to another node before the plan changes, and that node
/// would otherwise send clients to the failed node.
fn serving_replicas<'a>(
    state: &'a ScheduleState,
    suspected: &'a SortedSet<NodeNumber>,
    service: &'a str,
) -> impl Iterator<Item = &'a Replica> {
    let is_responsive = |it: &Replica| !suspected.contains(&it.node);
    let has_choice = state.available_replicas(service).any(is_responsive);
    let ready = state.available_replicas(service);
    ready.filter(move |it| is_responsive(it) || !has_choice)
}

/// The replicas that the mesh may send requests to.
fn listings(
    state: &ScheduleState,
    names: &NamesByService,
    suspected: &SortedSet<NodeNumber>,
    network: &Network,
) -> ServiceListings {
    let served = state
        .plan
        .rollouts
        .iter()
        .filter(|(_, it)| it.target.is_served);
    let mut listings = ServiceListings::new();
    for (name, _) in served {
        let servers = serving_replicas(state, suspected, name).filter_map(|replica| {
            let node = state.reports.get(&replica.node)?;
            let address = reachable_address(state, network, replica)?;
            let port = port_of(replica.id);
            Some((Endpoint { address, port }, node.region.clone()))
        });
        let listed = names.get(name).map_or(name, |it| &it.mesh_service);
        listings.entry(listed.clone()).or_default().extend(servers);
    }
    listings
}

/// Returns the replicas whose metrics Prometheus may scrape. Those that are not ready are included, so that Prometheus
/// reports them as down.
fn scrape_targets(
    state: &ScheduleState,
    names: &NamesByService,
    network: &Network,
) -> Vec<ScrapeTarget> {
    let targets = state.plan.replicas.iter().filter_map(|replica| {
        let template = state.plan.template(replica)?;
        let own = &template.spec.network;
        let metrics = own.metrics.as_ref()?;
        if state.gone.contains(&replica.node) || state.is_completed(replica) || replica.is_leaving()
        {
            return None;
        }

        let endpoint = if replica.needs.features().is_routed {
            Endpoint::new(routed_address(replica).into(), metrics.port)
        } else {
            // A WebAssembly replica can be scraped only at the port that it serves to the mesh. Its other ports expect
            // a header of the PROXY protocol, which Prometheus does not send.
            let served = own.http_port.or(own.exposed.first().copied())?;
            if !template.is_served || served != metrics.port {
                return None;
            }
            Endpoint::new(
                reachable_address(state, network, replica)?,
                port_of(replica.id),
            )
        };

        let container = names.get(&replica.service);
        Some(ScrapeTarget {
            endpoint,
            path: metrics.path.clone(),
            node: replica.node,
            project: project_of(template).unwrap_or_default().into(),
            service: container
                .map_or(&replica.service, |it| &it.mesh_service)
                .clone(),
            replica: container.map_or_else(|| replica.name(), |it| it.name.clone()),
        })
    });
    targets.collect()
}

/// Returns the endpoints at which load balancers and peers reach a service's ready WebAssembly replicas. Only replicas
/// whose version passes `is_suitable` are included.
fn proxy_ports(
    state: &ScheduleState,
    suspected: &SortedSet<NodeNumber>,
    network: &Network,
    service: &str,
    is_suitable: impl Fn(&ServiceTemplate) -> bool,
) -> Vec<Endpoint> {
    let mut endpoints = Vec::new();
    for replica in serving_replicas(state, suspected, service) {
        // If the service was updated again before this replica was replaced, the plan no longer has the replica's
        // version. Such a replica counts as suitable.
        if state.plan.template(replica).is_none_or(&is_suitable)
            && !replica.needs.features().is_routed
            && let Some(address) = reachable_address(state, network, replica)
        {
            endpoints.push(Endpoint::new(address, proxy_port_of(replica.id)));
        }
    }
    endpoints
}

/// Returns the versions of services that publish ports, and whether each service is routed. If two have the same port,
/// the first gets it.
///
/// After an automatic rollback, a service runs an older version, whose ports may differ from those in the
/// configuration. If the configuration gives one of the older version's ports to another service, that other service
/// gets the port.
fn publishers(state: &ScheduleState) -> impl Iterator<Item = (&String, &ServiceTemplate, bool)> {
    let services = state.desired.services.iter();
    let configured = services.map(|(name, it)| (name, &it.template));
    let rollouts = state.plan.rollouts.iter();
    let planned = rollouts.map(|(name, it)| (name, &it.target));

    configured.chain(planned).filter_map(|(name, template)| {
        let network = &template.spec.network;
        let has_ports = !network.ports.is_empty() || !network.loopback_ports.is_empty();
        if !has_ports || is_dormant(state, name) {
            return None;
        }
        let rollout = state.plan.rollouts.get(name);
        let running = rollout.map_or(template, |it| &it.target);
        Some((name, template, running.needs.features().is_routed))
    })
}

/// Returns the published TCP ports that have a load balancer, with their replicas.
fn published_ports(
    state: &ScheduleState,
    suspected: &SortedSet<NodeNumber>,
    network: &Network,
) -> SortedMap<u16, PublishedPort> {
    let mut published = SortedMap::<u16, PublishedPort>::new();
    for (name, template, is_routed) in publishers(state) {
        for port in balanced_ports(template.ports.keys(), is_routed) {
            if published.contains_key(&port) {
                continue;
            }
            let replicas = if is_routed {
                let replicas = serving_linux_replicas(state, suspected, name);
                let servers = linux_servers(&replicas, TCP, port).into_iter();
                Vec::from_iter(servers.map(|it| Endpoint::new((*it.ip()).into(), it.port())))
            } else {
                proxy_ports(state, suspected, network, name, |it| {
                    it.ports.contains_key(&port)
                })
            };
            let service = name.clone();
            published.insert(
                port,
                PublishedPort {
                    service,
                    is_routed,
                    replicas,
                },
            );
        }
    }

    // Without a load balancer, a Linux service only loses its IPv6 clients, so it gives way.
    while published.len() > BALANCED_PORTS_MAX {
        let last = published
            .iter()
            .max_by_key(|(port, it)| (it.is_routed, **port));
        let port = last.map_or(0, |(port, _)| *port);
        published.remove(&port);
    }
    published
}

fn peers(
    state: &ScheduleState,
    names: &NamesByService,
    suspected: &SortedSet<NodeNumber>,
    network: &Network,
) -> SortedMap<String, PeerService> {
    let peers = state.plan.rollouts.iter().filter_map(|(name, rollout)| {
        let mut scope = rollout.target.peer_scope.clone()?;
        let replicas = proxy_ports(state, suspected, network, name, |template| {
            let own = template.peer_scope.as_ref();
            own.is_some_and(|it| it.is_peer_of(&scope))
        });

        let container = names.get(name);
        scope
            .aliases
            .extend(container.map(|it| it.short_id.clone()));

        let routed = state
            .plan
            .replicas_of(name)
            .filter(|it| has_route(state, it) && has_scope(state, it, &rollout.target));
        let peer = PeerService {
            name: container.map_or(name, |it| &it.name).clone(),
            scope,
            is_ready: state
                .available_replicas(name)
                .any(|it| !suspected.contains(&it.node)),
            linux_addresses: routed.map(routed_address).collect(),
            replicas,
        };
        Some((name.clone(), peer))
    });
    peers.collect()
}
