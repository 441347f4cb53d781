//! Decides where the connections and DNS queries of Linux containers may go.
//!
//! Linux containers send IP packets to the node's container router, in which each has an *endpoint*. The router hands
//! over the first packet of each new *flow* (a TCP connection, or a UDP or ICMP exchange) and each DNS query, and this
//! module makes a `Decision`: forward, answer or refuse. Terms:
//!
//! - A *grant* is an option that allows a destination, such as `--connect`.
//! - A *neighbour* is a host in the virtual network that `--network` names.
//! - The *gateway* is the address at which containers reach their own node.
//!
//! Invariant: without a grant, a flow reaches only a peer, a published port, a virtual host (a site that the nodes' web
//! server serves by name), or a host that is not a node.

use super::ContainerNetwork;
use super::peers::PeerRoute;
use crate::cluster::Cluster;
use crate::net::directory::METRICS_PORT;
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::KernelContext;
use crate::workloads::containers::container::Container;
use crate::workloads::containers::runtime::ProgramError;
use crate::workloads::containers::service::exposed_port;
use crate::workloads::containers::shared_paths;
use crate::workloads::containers::{ContainerTable, Counters, Lookup};
use crate::workloads::stdout::{OutputStream, log_time_ns};
use alloc::format;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use rayos_base::capability::Capability;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_fabric::containers::{
    Decision, EndpointHandle, LanLink, TUNNEL_PORT, is_name_server, replica_address,
};
use rayos_fabric::names::NameQuery;
use rayos_fabric::router::ipv4;
use rayos_http::virtual_hosts::{HOSTS_ONLY_ADDRESS, is_web_port};
use rayos_init_protocol::{NFS_PORT, NetworkFileSystem};
use rayos_ip::forwarding::{GATEWAY, NatTuple, RoutedPacket};
use rayos_planner::state::{MESH_PORTS, slot_of};
use rayos_socket::address::is_host_address;
use rayos_socket::packet::Endpoint;
use rayos_socket::packet::protocol::{ICMP, TCP, UDP};
use rayos_tcp::ServicePorts;

/// The address of the node's TCP listener to which two kinds of connections from Linux containers are redirected: those
/// to WebAssembly peers, and those to the name server.
pub(crate) const PEER_LISTENER: SocketAddrV4 = SocketAddrV4::new(GATEWAY, TUNNEL_PORT);
const DECISIONS_PER_TICK_MAX: usize = 8;
/// The maximum number of "connection denied" hints that are written to one container's log.
const HINTS_MAX: u8 = 4;

pub(crate) fn endpoint_of(address: SocketAddrV4) -> Endpoint {
    Endpoint::new((*address.ip()).into(), address.port())
}

pub(crate) fn socket_address(endpoint: Endpoint) -> Option<SocketAddrV4> {
    Some(SocketAddrV4::new(ipv4(endpoint.address)?, endpoint.port))
}

impl ContainerTable {
    /// Adds a Linux container to the container router, and gives it an address. The endpoint lasts until the container
    /// exits.
    pub(crate) fn add_endpoint(
        &mut self,
        index: usize,
        cx: &mut KernelContext,
    ) -> Result<EndpointHandle, ProgramError> {
        // Step the router first, so that it drops the endpoints of containers that have exited. If this container is
        // restarting, its old endpoint may still have the address that the new one needs.
        cx.with(|network: &mut Network, cx| network.step_container_router(cx));
        let container = &self.all[index];
        let settings = &container.settings;
        let mut router = cx.get::<Network>().container_router.borrow_mut();
        let replica = settings
            .replica
            .as_ref()
            .map(|it| replica_address(slot_of(it.id)));

        // The containers of a pod share one address. A replica of a service also has an address of its own, `replica`,
        // which is added to the endpoint as an alias below.
        let pod = &settings.spec.placement.pod;
        let known = if pod.is_some() {
            let is_member = |it: &&Container| it.settings.spec.placement.pod == *pod;
            let mut members = self.all.iter().filter(is_member);
            members.find_map(Container::routed_address)
        } else {
            replica
        };
        let node = cx.config.current().node();
        let address = known.unwrap_or_else(|| router.next_address(node));
        let namespace = pod.as_ref().unwrap_or(&settings.name);
        let handle = router
            .add_endpoint(address, namespace.as_str())
            .ok_or("too many Linux containers")?;

        let mut endpoint = handle.borrow_mut();
        endpoint.has_traffic = container.wakeup.flag.clone();
        endpoint.lan = settings.lan_mac().map(|it| LanLink::new(it.0));
        let mounts = &settings.spec.mounts;
        let has_nfs = mounts
            .network_mounts
            .iter()
            .any(|it| it.file_system != NetworkFileSystem::Cifs);
        let mut shared = mounts
            .shared
            .iter()
            .flat_map(|it| shared_paths::resolve(cx, it));
        endpoint.keeps_reserved_ports =
            has_nfs || shared.any(|it| it.file_system == NetworkFileSystem::Nfs);
        endpoint.aliases.extend(replica);
        endpoint
            .aliases
            .extend(container.network.attachment.as_ref().map(|it| it.address));
        for (listener, outer) in settings.direct_ports() {
            let inner = settings.listening_ports().nth(listener);
            endpoint.ports.extend(inner.map(|it| ((TCP, outer), it)));
        }
        if !settings.is_scheduled() {
            for port in settings.spec.network.udp_ports() {
                endpoint.ports.insert((UDP, port.node), port.container);
            }
        }

        drop(endpoint);
        self.all[index].network.endpoint = Some(handle.clone());
        Ok(handle)
    }
}

impl Container {
    pub(crate) fn routed_address(&self) -> Option<Ipv4Addr> {
        Some(self.network.endpoint.as_ref()?.borrow().address)
    }

    fn update_endpoint(&mut self) {
        if let Some(endpoint) = &self.network.endpoint {
            let mut endpoint = endpoint.borrow_mut();
            endpoint.is_ready = self.is_accepting();
            endpoint.is_allowed = self
                .checked
                .is_some_and(|it| it.held.contains(Capability::Net));
            endpoint.set_bandwidth(self.settings.spec.resources.network_bytes_per_s);
            self.network.meter.bytes += core::mem::take(&mut endpoint.bytes);
            let uploads = core::mem::take(&mut endpoint.uploads);
            self.network.meter.uploads.bytes += uploads.bytes;
            self.network.meter.uploads.is_mining |= uploads.is_mining;
        }
    }

    fn take_request(&mut self, now: Instant) -> Option<Vec<u8>> {
        if !self.network.outgoing.is_allowed(now) {
            return None;
        }
        let endpoint = self.network.endpoint.as_ref()?;
        endpoint.borrow_mut().requests.pop_front()
    }
}

/// Decides which destinations the container `own` may reach. `all` holds all containers of this node, and `random` is
/// used to choose among several servers.
struct Reach<'a> {
    own: &'a Container,
    all: &'a [Container],
    cx: &'a KernelContext,
    network: &'a Network,
    random: usize,
}

impl Reach<'_> {
    fn answer(&self, query: &NameQuery<'_>) -> Option<Decision> {
        // Servers look up their clients, and no upstream server knows a peer's fixed address.
        if let Some(address) = query.reverse_address()
            && self
                .own
                .find_peer(address, self.random, self.all, self.network)
                .is_some()
        {
            return Some(Decision::Answer(query.build_name_error()));
        }

        let host = query.labels.join(".").to_ascii_lowercase();
        let settings = &self.own.settings;
        let directory = self.network.directory.entries();
        let granted = settings.allowed_host(&host);
        let service = granted.filter(|it| {
            directory.linux_replicas.contains_key(*it) || directory.listings.contains_key(*it)
        });
        let address = if settings.resolve_node_service(&host).is_some() {
            GATEWAY
        } else if let Some(name) = service {
            directory.service_address(name)
        } else if let Some(address) =
            self.own
                .resolve_peer(&host, self.random, self.all, self.network)
        {
            address
        } else if granted.is_some() {
            return None;
        } else {
            ipv4(self.own.find_neighbour(&host, self.network)?)?
        };
        Some(Decision::Answer(query.build_answer(Some(address))))
    }

    fn to_name_server(&self, tuple: NatTuple) -> Option<Decision> {
        let own = &self.own.settings.spec.network;
        // A server on loopback is the container itself, which asks the node only for what it does not know.
        let chosen = own
            .name_servers
            .iter()
            .copied()
            .filter(|it| !it.is_loopback());
        let chosen = Vec::from_iter(chosen.filter_map(ipv4));
        if !chosen.is_empty() {
            return self.to_chosen_name_server(tuple, chosen);
        } else if own.is_internal {
            return None;
        }

        let servers = self
            .network
            .stack()
            .name_servers(&self.cx.boot_view().config.dns);
        let mut servers = Vec::from_iter(servers.iter().copied().filter_map(ipv4));
        let router = self.network.container_router.borrow();
        router.order_name_servers(self.cx.now(), *tuple.from.ip(), &mut servers);
        for server in servers {
            let to = SocketAddrV4::new(server, tuple.to.port());
            // The name server may itself be a container behind a published port. If that container is not ready, try
            // the next server, because the container may need DNS in order to become ready.
            match self.to_published_port(NatTuple { to, ..tuple }) {
                Some(Decision::Refuse) => {}
                published => return published.or(Some(Decision::Forward(to))),
            }
        }
        None
    }

    /// The user has chosen these servers, so the query goes only where the container could send it itself.
    fn to_chosen_name_server(
        &self,
        tuple: NatTuple,
        mut servers: Vec<Ipv4Addr>,
    ) -> Option<Decision> {
        let router = self.network.container_router.borrow();
        router.order_name_servers(self.cx.now(), *tuple.from.ip(), &mut servers);
        servers.into_iter().find_map(|server| {
            let to = SocketAddrV4::new(server, tuple.to.port());
            let tuple = NatTuple { to, ..tuple };
            match self
                .to_known_host(tuple)
                .or_else(|| self.to_public_host(tuple))?
            {
                Decision::Masquerade => {
                    is_public_server(self.cx, endpoint_of(to)).then_some(Decision::Forward(to))
                }
                Decision::Refuse => None,
                decision => Some(decision),
            }
        })
    }

    /// Decides on a flow to the gateway, a peer, a host in the container's virtual network, or a destination that an
    /// option allows. Returns `None` for any other destination.
    fn to_known_host(&self, tuple: NatTuple) -> Option<Decision> {
        self.to_gateway(tuple)
            .or_else(|| self.to_peer(tuple))
            .or_else(|| self.to_neighbour(tuple.to))
            .or_else(|| self.to_granted(tuple))
            .or_else(|| self.to_scrape_target(tuple))
            .or_else(|| self.to_visible_container(tuple.to))
            .or_else(|| self.to_shared_path(tuple.to))
    }

    fn to_shared_path(&self, to: SocketAddrV4) -> Option<Decision> {
        let directory = self.network.directory.entries();
        let mounts = self
            .own
            .settings
            .spec
            .mounts
            .shared
            .iter()
            .filter(|_| to.port() == NFS_PORT);
        let mut servers =
            mounts.filter_map(|it| shared_paths::server_for(self.cx.config.current(), it));
        let server = servers.find(|it| directory.service_address(it) == *to.ip())?;
        let replicas = directory.linux_replicas.get(server.as_str());
        Some(replicas.map_or(Decision::Refuse, |it| self.to_replica(it, NFS_PORT)))
    }

    /// A container reaches the addresses that it can read from its Docker socket, as a reverse proxy must.
    fn to_visible_container(&self, to: SocketAddrV4) -> Option<Decision> {
        let project = self.own.settings.spec.socket_project()?;
        let mut peers = self.network.directory.entries().peers.iter();
        let (service, peer) = peers.find(|(_, it)| it.linux_addresses.contains(to.ip()))?;
        // That server asks for no password.
        if to.port() == NFS_PORT && shared_paths::is_server(self.cx.config.current(), service) {
            return None;
        }

        let users = &self.cx.get::<Security>().users;
        let is_visible = users.is_seen_by_socket(project, peer.scope.project.as_deref());
        is_visible.then(|| self.to_replica(&[*to.ip()], to.port()))
    }

    fn to_gateway(&self, tuple: NatTuple) -> Option<Decision> {
        match (*tuple.to.ip(), tuple.protocol) {
            (GATEWAY, ICMP) => Some(Decision::Forward(tuple.to)),
            (Ipv4Addr::LOCALHOST, _) if self.own.settings.has_host_ports(self.cx) => {
                let router = self.network.container_router.borrow();
                let servers = router.published_on_loopback(tuple.protocol, tuple.to.port())?;
                Some(
                    self.choose(&servers)
                        .copied()
                        .map_or(Decision::Refuse, Decision::Forward),
                )
            }
            (GATEWAY, TCP) => {
                let service = Endpoint::new(super::credential::NODE_ADDRESS, tuple.to.port());
                let source = ipv4(self.own.node_service_source(service)?)?;
                Some(Decision::ForwardFrom(source, socket_address(service)?))
            }
            _ => None,
        }
    }

    fn to_peer(&self, tuple: NatTuple) -> Option<Decision> {
        let to = tuple.to;
        let route = self
            .own
            .find_peer(*to.ip(), self.random, self.all, self.network)?;
        let is_webassembly_up = match route {
            PeerRoute::Routed(replicas) => return Some(self.to_replica(replicas, to.port())),
            PeerRoute::Scheduled(replicas) => !replicas.is_empty(),
            PeerRoute::Local(index) => match self.all[index].routed_address() {
                Some(address) => return Some(self.to_replica(&[address], to.port())),
                None => self.all[index].is_serving(),
            },
        };
        if is_webassembly_up && tuple.protocol == TCP {
            return Some(Decision::Forward(PEER_LISTENER));
        }
        Some(Decision::Refuse)
    }

    fn to_neighbour(&self, to: SocketAddrV4) -> Option<Decision> {
        let attachment = self.own.network.attachment.as_ref()?;
        let is_neighbour = self.network.is_neighbour(attachment, endpoint_of(to));
        is_neighbour.then_some(Decision::ForwardFrom(attachment.address, to))
    }

    fn to_granted(&self, tuple: NatTuple) -> Option<Decision> {
        let to = tuple.to;
        let directory = self.network.directory.entries();
        let destinations = self.own.settings.spec.network.destinations.iter();
        for granted in destinations.filter(|it| it.port == to.port()) {
            let is_literal = granted.address() == Some((*to.ip()).into());
            if is_literal && !directory.is_proxy_port(endpoint_of(to)) {
                return Some(
                    self.to_published_port(tuple)
                        .unwrap_or(Decision::Forward(to)),
                );
            }
            if directory.service_address(&granted.host) != *to.ip() {
                continue;
            }
            if let Some(replicas) = directory.linux_replicas.get(&granted.host) {
                return Some(self.to_replica(replicas, to.port()));
            }
            if let Some(servers) = directory.listings.get(&granted.host)
                && exposed_port(self.cx.config.current(), &granted.host) == Some(to.port())
            {
                let server = self.choose(servers).and_then(|(it, _)| socket_address(*it));
                return Some(server.map_or(Decision::Refuse, Decision::Forward));
            }
        }
        None
    }

    fn to_scrape_target(&self, tuple: NatTuple) -> Option<Decision> {
        if !self.own.settings.spec.network.is_scraper || tuple.protocol != TCP {
            return None;
        }
        let to = endpoint_of(tuple.to);
        let is_at_node = to.address == GATEWAY || is_node(self.cx, to.address);
        let is_node_target = is_at_node && to.port == METRICS_PORT;
        let replicas = &self.network.directory.entries().scrape_targets;
        let is_target = is_node_target || replicas.iter().any(|it| it.endpoint == to);
        is_target.then_some(Decision::Forward(tuple.to))
    }

    fn to_public_host(&self, tuple: NatTuple) -> Option<Decision> {
        let address = IpAddr::V4(*tuple.to.ip());
        let is_container = self.network.stack().container_addresses.contains(&address);
        if self.own.settings.spec.network.is_internal || is_container {
            None
        } else if address == GATEWAY || is_node(self.cx, address) {
            self.to_published_port(tuple)
                .or_else(|| self.to_virtual_host(tuple))
        } else {
            Some(Decision::Masquerade)
        }
    }

    fn to_virtual_host(&self, tuple: NatTuple) -> Option<Decision> {
        let to = SocketAddrV4::new(HOSTS_ONLY_ADDRESS, tuple.to.port());
        let is_web = tuple.protocol == TCP && is_web_port(to.port());
        let has_hosts = !self.network.tls.virtual_hosts.is_empty();
        (is_web && has_hosts).then_some(Decision::Forward(to))
    }

    fn to_published_port(&self, tuple: NatTuple) -> Option<Decision> {
        let port = tuple.to.port();
        let address = *tuple.to.ip();
        let is_mesh_port = tuple.protocol == TCP && MESH_PORTS.contains(&port);
        if (address != GATEWAY && !is_node(self.cx, address.into())) || is_mesh_port {
            return None;
        }

        // The gateway is Docker's `host-gateway`, where a container finds all published ports.
        let router = self.network.container_router.borrow();
        let applications = self.network.stack().cluster.application_address();
        let servers = if address == GATEWAY || Some(address) == applications {
            router.published_for_applications(tuple.protocol, port)
        } else {
            router.published(tuple.protocol, port)
        };
        if let Some(servers) = servers {
            let server = self.choose(&servers).copied();
            return Some(server.map_or(Decision::Refuse, Decision::Forward));
        }
        let mut listening = self
            .all
            .iter()
            .filter(|it| it.network.open_ports.contains(&port));
        let has_listener = self
            .network
            .directory
            .entries()
            .published
            .contains_key(&port)
            || listening.any(|it| it.settings.direct_ports().any(|(_, own)| own == port));
        let listener = SocketAddrV4::new(GATEWAY, port);
        (has_listener && tuple.protocol == TCP).then_some(Decision::Forward(listener))
    }

    fn to_replica(&self, replicas: &[Ipv4Addr], port: u16) -> Decision {
        let router = self.network.container_router.borrow();
        let mut reachable = replicas.to_vec();
        reachable.retain(|it| router.can_reach(*it));
        let server = self
            .choose(&reachable)
            .map(|it| SocketAddrV4::new(*it, port));
        server.map_or(Decision::Refuse, Decision::Forward)
    }

    fn choose<'a, T>(&self, servers: &'a [T]) -> Option<&'a T> {
        servers.get(self.random.checked_rem(servers.len())?)
    }
}

fn is_node(cx: &KernelContext, address: IpAddr) -> bool {
    let network = cx.get::<Network>();
    let stack = network.stack();
    stack.is_local_address(address)
        || stack.cluster.configured().contains(&address)
        || network.is_floating(address)
        || network
            .directory
            .entries()
            .node_addresses
            .contains(&address)
        || cx
            .get::<Cluster>()
            .peers()
            .any(|it| it.address.address == address)
}

/// Whether this TCP server is open to all Linux containers, including those that have no grant such as `--connect`.
pub(crate) fn is_public_server(cx: &KernelContext, server: Endpoint) -> bool {
    let Endpoint { address, port } = server;
    let is_host = ipv4(address).is_some_and(|it| is_host_address(it) && !it.is_link_local());
    if !is_host || address == GATEWAY {
        return false;
    }
    let network = cx.get::<Network>();
    if is_node(cx, address) {
        return network.directory.entries().published.contains_key(&port);
    }
    // Accept the server only if the route to it leaves through the uplink. This rules out the addresses
    // of containers, which are routed through the loopback interface.
    let stack = network.stack();
    let path = stack.path(cx.now(), Tenant::KERNEL, None, address, None);
    path.is_some_and(|it| stack.is_on_uplink(it.interface))
}

/// Decides where a new flow or a DNS query goes. Returns `None` if it is denied.
///
/// The sender is identified by its source address. The containers of a pod share one address, so a flow is allowed if
/// any container of the pod may open it.
pub(crate) fn decide(
    all: &[Container],
    tuple: NatTuple,
    payload: &[u8],
    random: usize,
    cx: &KernelContext,
) -> Option<Decision> {
    let network = cx.get::<Network>();
    let members = all
        .iter()
        .filter(|it| it.routed_address() == Some(*tuple.from.ip()));
    let members = Vec::from_iter(members.map(|own| Reach {
        own,
        all,
        cx,
        network,
        random,
    }));

    if !is_name_server(tuple.to) {
        let known = members.iter().find_map(|it| it.to_known_host(tuple));
        return known.or_else(|| members.iter().find_map(|it| it.to_public_host(tuple)));
    }

    let upstream = || members.iter().find_map(|it| it.to_name_server(tuple));
    let Some(query) = NameQuery::parse(payload) else {
        return upstream();
    };
    let mut decision = members.iter().find_map(|it| it.answer(&query));
    // Do not forward a name without a dot, or a reverse lookup of a container's address, to an upstream server. Both
    // get a negative answer at once. Databases do a reverse lookup of each client, so a slow answer would delay their
    // connections.
    if decision.is_none() && query.labels.len() > 1 && !query.is_for_container_address() {
        decision = upstream();
    }
    Some(decision.unwrap_or_else(|| Decision::Answer(query.build_answer(None))))
}

impl ContainerNetwork {
    /// Takes the packets of the container `all[index]` that the router has handed over, each a DNS query or the first
    /// packet of a new flow, and tells the router what to do with each.
    pub(crate) fn route(
        &mut self,
        all: &mut [Container],
        index: usize,
        counters: &mut Counters,
        cx: &mut KernelContext,
    ) {
        all[index].update_endpoint();
        for _ in 0..DECISIONS_PER_TICK_MAX {
            let request = all[index].take_request(cx.now());
            let Some(packet) = request.as_deref().and_then(RoutedPacket::parse) else {
                break;
            };
            let random = usize::from_le_bytes(cx.random_bytes());
            let decision = if packet.tuple.protocol == TCP && is_name_server(packet.tuple.to) {
                Some(Decision::Forward(PEER_LISTENER))
            } else {
                decide(all, packet.tuple, packet.payload, random, cx)
            };
            let to = endpoint_of(packet.tuple.to);
            let decision = self.enforce(&mut all[index], counters, to, decision, cx);
            cx.with(|network: &mut Network, cx| network.decide_flow(cx, packet, decision));
        }
    }

    fn maybe_listen_for_peers(&mut self, network: &mut Network) -> bool {
        if self.peer_listener.is_none() {
            let mut ports = ServicePorts::bound_to(GATEWAY.into());
            let opened = ports.listen(network.tcp_mut(), PEER_LISTENER.port(), super::PORT_BACKLOG);
            self.peer_listener = opened.is_ok().then_some(ports);
        }
        self.peer_listener.is_some()
    }

    /// Checks `decision` against the capabilities and the security policy of the container's tenant (the identity that
    /// the container runs as). Returns `Refuse` if they forbid the destination `to`, or if `decision` is `None`, and
    /// records the denial. Otherwise returns `decision`.
    fn enforce(
        &mut self,
        from: &mut Container,
        counters: &mut Counters,
        to: Endpoint,
        decision: Option<Decision>,
        cx: &mut KernelContext,
    ) -> Decision {
        let Some(decision) = decision else {
            counters.connections_denied += 1;
            if from.network.outgoing.hint_count < HINTS_MAX {
                from.network.outgoing.hint_count += 1;
                let hint = format!("rayos: {}\n", super::denial_message(to));
                from.stdout
                    .record(OutputStream::Stderr, log_time_ns(cx), hint.as_bytes());
            }
            return Decision::Refuse;
        };

        if matches!(decision, Decision::Refuse | Decision::Answer(_)) {
            return decision;
        }
        if let Err(why) = from.check_destination(cx, to) {
            Self::deny(from, counters, to, &why, cx);
            return Decision::Refuse;
        }

        let is_spliced = matches!(decision, Decision::Forward(to) if to == PEER_LISTENER);
        if is_spliced && !self.maybe_listen_for_peers(cx.get_mut()) {
            return Decision::Refuse;
        }
        decision
    }
}
