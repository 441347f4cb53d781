//! A container's networks, and how it finds its peers in them.
//!
//! The *client* is the container that looks up a name or connects.
//!
//! As in Docker, any container can take any name in its networks. A limited user could use that to intercept what other
//! projects send to each other or to the outside. So a project in which a limited user has chosen a name or an address
//! is *confined*. Clients in other projects do not see these names and addresses of a confined project:
//! - its fixed IP addresses;
//! - a name that has a dot, such as `example.com`, or begins with another project's name, such as `shop-db`;
//! - a name or address that, for the client, also belongs to an ordinary host or to a peer that is not confined;
//! - a name that another confined project has too.
//!
//! Invariant: a virtual address is computed from the name that was looked up, so it stays valid when the container
//! behind the name is replaced. A name that a limited user has chosen gets its address from the project's own range of
//! addresses, the project's `AddressBlock`.

use super::resource::ContainerNetworkResource;
use crate::net::directory::{DirectoryEntries, KnownProjects, PeerService};
use crate::net::network::Network;
use crate::workloads::containers::container::Container;
use crate::workloads::containers::service::settings::ContainerSettings;
use crate::workloads::name::Name;
use alloc::borrow::Cow;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_compose::model::DEFAULT_NETWORK;
use rayos_config::{Configuration, Kind, Resource};
use rayos_docker::networks::subnets;
use rayos_ip::forwarding::is_on_container_network;
use rayos_planner::peers::PeerScope;
use rayos_planner::virtual_address::AddressBlock;
use rayos_service_spec::network::NetworkMembership;
use rayos_service_spec::project::ProjectName;
use rayos_socket::address::Prefix;
use rayos_socket::packet::Endpoint;
use serde::{Deserialize, Serialize};

/// Docker's default network. Each project has its own, and the containers without a project share one.
pub(crate) const BRIDGE_NETWORK: &str = "bridge";
/// Docker's network `none`. The containers that join it do not reach each other.
pub(crate) const NO_NETWORK: &str = "none";
const PEER_SUBNETS_MAX: usize = 32;

/// Marks a project in which a limited user has chosen a name, an address or a port. The mark stays when that user is
/// deleted, because those choices stay too.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ConfinedProject(pub AddressBlock);

impl Resource for ConfinedProject {
    const KIND: Kind = Kind::named("confined-project");
}

/// How a peer's project relates to the client. If several peers have the same name or address, the earliest variant
/// wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Own,
    Trusted,
    Confined,
}

/// How a connection reaches a peer.
#[derive(Clone, Copy)]
pub(crate) enum PeerRoute<'a> {
    /// The peer runs on this node, and has this index in the node's table of containers.
    Local(usize),
    /// The peer is a service of WebAssembly replicas, and is reached by TCP. Each item is the address of a replica's
    /// node and the port on which the replica accepts peers. TCP is used even within one node, so that the connection
    /// survives if either end migrates to another node.
    Scheduled(&'a [Endpoint]),
    /// The peer is a service of Linux replicas, and is reached by routing packets to one of these addresses.
    Routed(&'a [Ipv4Addr]),
}

struct Peer<'a, 'd> {
    name: &'a str,
    scope: Cow<'d, PeerScope>,
    route: PeerRoute<'d>,
    is_ready: bool,
    replica_addresses: &'d [Ipv4Addr],
}

/// How a peer matches the address that a client connects to. The address is the virtual address of the peer's name, the
/// virtual address of one of its aliases, or one of its fixed IP addresses.
#[derive(PartialEq)]
enum AddressClaim<'a> {
    Name {
        name: &'a str,
        project: Option<&'a str>,
    },
    Alias(&'a str),
    Fixed,
}

/// Returns the text from which an alias's virtual address is computed: the alias with a dot appended. Without the dot,
/// the alias `db` would get the same address as an unrelated service `db`, which the client may also reach through
/// `--connect`.
pub(crate) fn qualify_alias(alias: &str) -> String {
    format!("{alias}.")
}

/// The peers that one client container can reach. A health probe or an `exec` command runs as a separate container, and
/// reaches the same peers as its parent container.
struct Peers<'a, 'd> {
    owner: &'a ContainerSettings,
    scope: PeerScope,
    containers: &'a [Container],
    projects: &'a KnownProjects,
    /// Whether the client may see the peers in other, confined projects. This is false if the name or address that is
    /// being looked up also belongs to an ordinary host, such as one that `--connect` allows.
    shows_confined: bool,
    list: Vec<Peer<'a, 'd>>,
}

impl<'d> Peers<'_, 'd> {
    fn precedence(&self, peer: &Peer<'_, '_>) -> Precedence {
        match &peer.scope.project {
            project if *project == self.scope.project => Precedence::Own,
            Some(project) if self.projects.confined.contains_key(project) => Precedence::Confined,
            _ => Precedence::Trusted,
        }
    }

    /// Whether the client is shown this name or alias of a peer.
    fn shows(&self, peer: &Peer<'_, '_>, name: &str) -> bool {
        if self.precedence(peer) != Precedence::Confined {
            return true;
        }
        if !self.shows_confined || name.contains('.') || name.eq_ignore_ascii_case("localhost") {
            return false;
        }
        let owner = self.projects.owner_of(name);
        owner.is_none() || owner == peer.scope.project
    }

    fn has_name(&self, peer: &Peer<'_, '_>, host: &str) -> bool {
        peer.name.eq_ignore_ascii_case(host) && self.shows(peer, host)
    }

    fn has_alias(&self, peer: &Peer<'_, '_>, host: &str) -> bool {
        let mut aliases = peer.scope.aliases_for(&self.scope);
        aliases.any(|it| it == host) && self.shows(peer, host)
    }

    fn address(&self, peer: &Peer<'_, '_>, name: &str) -> Ipv4Addr {
        self.projects.address(peer.scope.project.as_deref(), name)
    }

    fn claim<'p>(&'p self, peer: &'p Peer<'_, '_>, address: Ipv4Addr) -> Option<AddressClaim<'p>> {
        if self.address(peer, peer.name) == address && self.shows(peer, peer.name) {
            return Some(AddressClaim::Name {
                name: peer.name,
                project: peer.scope.project.as_deref(),
            });
        }

        let mut aliases = peer.scope.aliases_for(&self.scope);
        let alias = aliases
            .find(|it| self.address(peer, &qualify_alias(it)) == address && self.shows(peer, it));
        if let Some(alias) = alias {
            return Some(AddressClaim::Alias(alias));
        }

        // Ignore a confined project's fixed addresses. The limited user also chooses the network's subnet, and so could
        // give a container the address of a real host in the LAN.
        if self.precedence(peer) == Precedence::Confined {
            return None;
        }
        let mut addresses = peer.scope.addresses_for(&self.scope);
        addresses
            .any(|it| *it == address)
            .then_some(AddressClaim::Fixed)
    }

    /// Keeps only the peers with the best `Precedence`. Returns `false` if the remaining peers belong to several
    /// confined projects, in which case the client must reach none of them.
    fn keep_first(&self, peers: &mut Vec<&Peer<'_, '_>>) -> bool {
        let best = peers.iter().map(|it| self.precedence(it)).min();
        peers.retain(|it| Some(self.precedence(it)) == best);
        best != Some(Precedence::Confined)
            || peers
                .iter()
                .all(|it| it.scope.project == peers[0].scope.project)
    }

    /// Returns the virtual address of the peer that the client calls `host`. `host` may be the peer's full name
    /// (`shop-db`), an alias, or the short name of a service in the client's own project (`db`).
    fn resolve(&self, host: &str) -> Option<Ipv4Addr> {
        let host = host.to_ascii_lowercase();
        let host = self.scope.link_target(&host).unwrap_or(&host);
        if let Some(full_name) = self.owner.name_in_project(host) {
            let mut own = self
                .list
                .iter()
                .filter(|it| self.precedence(it) == Precedence::Own);
            if let Some(peer) = own.find(|it| self.has_name(it, &full_name)) {
                return Some(self.address(peer, &full_name));
            }
        }

        // Peers in several projects may have this name or alias if the projects share a network. `keep_first` chooses
        // among them.
        let mut found = Vec::from_iter(&self.list);
        found.retain(|it| self.has_name(it, host) || self.has_alias(it, host));
        let is_uncontested = self.keep_first(&mut found);
        if found.is_empty() || !is_uncontested {
            None
        } else if found.iter().any(|it| self.has_name(it, host)) {
            Some(self.address(found[0], host))
        } else {
            Some(self.address(found[0], &qualify_alias(host)))
        }
    }

    /// Returns the virtual address of a peer that the client calls `NAME.NETWORK`.
    ///
    /// The address of an alias would also lead to the peers that have this alias in the client's other networks. So the
    /// result is the address of one peer's own name, and `random` chooses the peer.
    fn resolve_with_network(&self, host: &str, random: usize) -> Option<Ipv4Addr> {
        let host = host.to_ascii_lowercase();
        let mut found = Vec::new();
        for NetworkMembership { network, .. } in &self.scope.networks {
            if let Some(name) = self.projects.strip_network(&host, network) {
                found.extend(
                    self.list
                        .iter()
                        .filter(|it| self.is_called(it, name, network)),
                );
            }
        }

        found.retain(|it| self.shows(it, &host));
        if !self.keep_first(&mut found) {
            return None;
        }
        let peer = choose(found, random)?;
        Some(self.address(peer, peer.name))
    }

    /// Whether the peer has this name or alias in the network.
    fn is_called(&self, peer: &Peer<'_, '_>, name: &str, network: &str) -> bool {
        let mut networks = peer.scope.networks.iter();
        let Some(membership) = networks.find(|it| it.network == network) else {
            return false;
        };
        let is_own = self.precedence(peer) == Precedence::Own;
        let full_name = self.owner.name_in_project(name).filter(|_| is_own);

        let mut aliases = peer.scope.aliases.iter().chain(&membership.aliases);
        peer.name.eq_ignore_ascii_case(name)
            || full_name.is_some_and(|it| peer.name.eq_ignore_ascii_case(&it))
            || aliases.any(|it| it == name)
    }

    /// Finds the peer at a real or virtual address. If the address is that of an alias that several peers have,
    /// `random` chooses one of them.
    fn route(&self, address: Ipv4Addr, random: usize) -> Option<PeerRoute<'d>> {
        for peer in &self.list {
            if let Some(replica) = peer.replica_addresses.iter().find(|it| **it == address) {
                return Some(PeerRoute::Routed(core::slice::from_ref(replica)));
            }
            if let PeerRoute::Local(index) = peer.route
                && self.containers[index].routed_address() == Some(address)
            {
                return Some(PeerRoute::Local(index));
            }
        }

        let mut found = Vec::from_iter(&self.list);
        found.retain(|it| self.claim(it, address).is_some());
        let is_uncontested = self.keep_first(&mut found);
        let first = *found.first()?;
        let claim = self.claim(first, address);
        // Refuse the connection, by returning a route without replicas, if the address is ambiguous. That can happen
        // because a virtual address outside an `AddressBlock` is just a checksum of the name, so two names can collide.
        if !is_uncontested || found.iter().any(|it| self.claim(it, address) != claim) {
            return Some(PeerRoute::Routed(&[]));
        }
        if matches!(claim, Some(AddressClaim::Name { .. })) {
            return Some(first.route);
        }
        Some(choose(found, random)?.route)
    }
}

/// Chooses one of the peers that are most likely to answer.
fn choose<'p, 'a, 'd>(mut peers: Vec<&'p Peer<'a, 'd>>, random: usize) -> Option<&'p Peer<'a, 'd>> {
    let rank = |peer: &Peer<'_, '_>| {
        let is_down = matches!(peer.route, PeerRoute::Scheduled([]) | PeerRoute::Routed([]));
        (!is_down, peer.is_ready)
    };
    let best = peers.iter().map(|it| rank(it)).max()?;
    peers.retain(|it| rank(it) == best);
    Some(peers[random % peers.len()])
}

impl Container {
    /// Returns the virtual address of the peer that this container calls `host`.
    pub(super) fn resolve_peer(
        &self,
        host: &str,
        random: usize,
        all: &[Self],
        network: &Network,
    ) -> Option<Ipv4Addr> {
        let mut peers = self.settings.peers(all, network.directory.entries())?;
        peers.shows_confined = !self.has_host_named(host, network);
        let plain = peers.resolve(host);
        plain.or_else(|| peers.resolve_with_network(host, random))
    }

    pub(crate) fn find_peer<'d>(
        &self,
        address: Ipv4Addr,
        random: usize,
        all: &[Self],
        network: &'d Network,
    ) -> Option<PeerRoute<'d>> {
        let mut peers = self.settings.peers(all, network.directory.entries())?;
        peers.shows_confined = !self.has_host_at(address, network);
        peers.route(address, random)
    }
}

impl ContainerSettings {
    /// Returns the full names, such as `shop-default`, of those networks of its own project that the container has
    /// joined.
    pub(crate) fn own_networks(&self) -> impl Iterator<Item = Name> {
        let network = &self.spec.network;
        let named = network.project_networks.iter().map(Name::as_str);
        let short_names = named.chain(network.names_no_network().then_some(DEFAULT_NETWORK));
        short_names.filter_map(|it| self.name_in_project(it))
    }

    pub(crate) fn joined_networks(&self) -> Vec<NetworkMembership> {
        let mut joined = self.spec.network.memberships.clone();
        joined.extend(self.own_networks().map(|it| NetworkMembership::new(&it)));
        joined
    }

    /// Returns the subnets from which peers with a fixed address connect, for `ContainerSpec::peer_subnets`.
    pub(crate) fn peer_subnets(&self, config: &Configuration) -> Vec<([u8; 4], u8)> {
        // A container on the LAN sees no fixed addresses.
        if self.spec.network.lan.is_some() {
            return Vec::new();
        }

        // A limited user could choose a subnet that makes another project's server trust strangers.
        let is_trusted = |network: &ContainerNetworkResource| {
            let project = network.project.as_deref();
            let is_own = project.is_some() && project == self.project().map(ProjectName::as_str);
            let is_confined = project.is_some_and(|it| config.contains::<ConfinedProject>(it));
            is_own || !(network.confined || is_confined)
        };
        let joined = self.joined_networks().into_iter();
        let networks = joined.filter_map(|it| config.get::<ContainerNetworkResource>(&it.network));
        let all = networks
            .filter(is_trusted)
            .flat_map(|it| subnets(&it.details));

        let usable =
            all.filter_map(
                |(base, length)| match Prefix::new(base, length).network().address {
                    // In a smaller subnet, the first address is that of a host.
                    IpAddr::V4(first) if length <= 30 && !is_on_container_network(first.into()) => {
                        Some((first.octets(), length))
                    }
                    _ => None,
                },
            );
        usable.take(PEER_SUBNETS_MAX).collect()
    }

    pub(crate) fn membership(&self, network: &str) -> Option<NetworkMembership> {
        self.joined_networks()
            .into_iter()
            .find(|it| it.network == network)
    }

    /// Returns the networks, aliases and addresses that decide who the container's peers are. Returns `None` if the
    /// container has neither a project nor a network. Also returns `None` for the container of a health probe or an
    /// `exec` command, which uses the scope of its parent container.
    pub(crate) fn peer_scope(&self) -> Option<PeerScope> {
        let network = &self.spec.network;
        if self.parent.is_some() || (self.project().is_none() && network.memberships.is_empty()) {
            return None;
        }

        let mut networks = self.joined_networks();
        networks.retain(|it| it.network != NO_NETWORK);
        if let Some(project) = self.project()
            && let Some(bridge) = networks.iter_mut().find(|it| it.network == BRIDGE_NETWORK)
        {
            // Each project has its own bridge network, named `PROJECT/bridge`. A network name in a container's options
            // cannot contain a slash, so containers of other projects cannot join this network.
            bridge.network = format!("{project}/{BRIDGE_NETWORK}");
        }

        let mut aliases = network.aliases.clone();
        if self.is_retained {
            aliases.extend(network.hostname.as_deref().map(str::to_ascii_lowercase));
        }
        Some(PeerScope {
            project: self.project().map(ToString::to_string),
            tenant: self.spec.security.tenant.index(),
            networks,
            aliases,
            addresses: network.addresses.clone(),
        })
    }

    fn peers<'a, 'd: 'a>(
        &self,
        all: &'a [Container],
        directory: &'d DirectoryEntries,
    ) -> Option<Peers<'a, 'd>> {
        let owner = all
            .iter()
            .position(|it| it.settings.name == *self.owner())?;
        let own = all[owner].settings.peer_scope()?;

        let mut list = Vec::new();
        for (index, other) in all.iter().enumerate() {
            if !other.settings.is_scheduled()
                && let Some(scope) = other.settings.peer_scope()
                && own.is_peer_of(&scope)
            {
                list.push(Peer {
                    name: other.settings.service().as_str(),
                    scope: Cow::Owned(scope),
                    route: PeerRoute::Local(index),
                    is_ready: other.is_accepting(),
                    replica_addresses: &[],
                });
            }
        }

        for (service, peer) in &directory.peers {
            let PeerService {
                scope, replicas, ..
            } = peer;
            if !own.is_peer_of(scope) {
                continue;
            }
            let route = match directory.linux_replicas.get(service) {
                Some(addresses) => PeerRoute::Routed(addresses),
                // If the client's own service has no ready replica, route the service's name to the client itself. The
                // client's health check may connect to that name, and could otherwise never succeed.
                None if replicas.is_empty() && self.service().as_str() == service => {
                    PeerRoute::Local(owner)
                }
                None => PeerRoute::Scheduled(replicas),
            };
            list.push(Peer {
                name: &peer.name,
                scope: Cow::Borrowed(scope),
                route,
                is_ready: peer.is_ready,
                replica_addresses: &peer.linux_addresses,
            });
        }

        Some(Peers {
            owner: &all[owner].settings,
            scope: own,
            containers: all,
            projects: &directory.projects,
            shows_confined: true,
            list,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_planner::virtual_address::service_address;

    /// The index of the service that a client of the project `a` reaches as `db`.
    fn reached(services: [&str; 2]) -> Option<usize> {
        let parse = |line: &str| {
            let join = (!line.contains("--join")).then_some("--join=lan");
            let words = Vec::from_iter(line.split(' ').chain(join));
            ContainerSettings::parse("image", &words).unwrap()
        };
        let owner = parse("--project=a");
        let services = services.map(parse);
        let addresses = [[Ipv4Addr::new(10, 79, 0, 1)], [Ipv4Addr::new(10, 79, 0, 2)]];

        let list = services.iter().zip(&addresses).map(|(service, own)| Peer {
            name: service.name.as_str(),
            scope: Cow::Owned(service.peer_scope().unwrap()),
            route: PeerRoute::Routed(own),
            is_ready: true,
            replica_addresses: own,
        });
        let projects = KnownProjects::default();
        let peers = Peers {
            owner: &owner,
            scope: owner.peer_scope()?,
            containers: &[],
            projects: &projects,
            shows_confined: true,
            list: list.collect(),
        };

        let address = peers.resolve("db")?;
        let route = peers.route(address, 0)?;
        addresses
            .iter()
            .position(|own| matches!(route, PeerRoute::Routed(found) if found == own))
    }

    #[test]
    fn a_neighbour_takes_over_no_name() {
        let forged = format!("--join=lan,ip={}", service_address("db."));
        for thief in ["--name=db", "--name=a-db", "--network-alias=db", &forged] {
            assert_eq!(
                reached([thief, "--project=a --network-alias=db"]),
                Some(1),
                "{thief}"
            );
        }
        let foreign = "--project=b --network-alias=db";
        assert_eq!(reached(["--name=other", foreign]), Some(1));
        assert_eq!(reached([&forged, foreign]), None);
        let in_project = format!("--project=c --ip={}", service_address("db."));
        assert_eq!(reached([&in_project, foreign]), Some(1));
    }

    #[test]
    fn projects_meet_only_in_a_network_that_they_name() {
        let scope = |line: &str| {
            let settings = ContainerSettings::parse("a", &Vec::from_iter(line.split(' ')));
            settings.unwrap().peer_scope().unwrap()
        };
        for (first, second, are_peers) in [
            ("--project=a", "--project=b", false),
            ("--project=a", "--project=b --join=a-default", true),
            ("--project=a", "--join=a-default,alias=x", true),
            ("--join=bridge", "--join=bridge", true),
            ("--join=bridge", "--project=a --join=bridge", false),
            ("--join=none", "--join=none", false),
        ] {
            assert_eq!(
                scope(first).is_peer_of(&scope(second)),
                are_peers,
                "{second}"
            );
        }
    }
}
