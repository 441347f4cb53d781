//! The service directory, which the scheduler writes and proxies read.

use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Duration;
use rayos_planner::peers::PeerScope;
use rayos_planner::state::PROXY_PORTS;
use rayos_planner::virtual_address::{AddressBlock, service_address};
use rayos_socket::packet::{EPHEMERAL_PORT_FIRST, Endpoint};

/// How long a connection to a container may wait for its first byte.
pub(crate) const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(60);

/// The port that serves only `/metrics` and its targets, so that a firewall can expose monitoring without the API.
pub(crate) const METRICS_PORT: u16 = 9100;

/// The servers of each service, with their regions.
pub(crate) type ServiceListings = SortedMap<String, Vec<(Endpoint, Option<String>)>>;

#[derive(Default, PartialEq)]
pub(crate) struct DirectoryEntries {
    /// The services of the mesh.
    pub listings: ServiceListings,
    pub published: SortedMap<u16, PublishedPort>,
    /// The services that have a project or a network.
    pub peers: SortedMap<String, PeerService>,
    pub projects: KnownProjects,
    /// The addresses of the live nodes, and the floating addresses of replicas.
    pub cluster_addresses: SortedSet<IpAddr>,
    /// The addresses of the nodes that have stopped reporting.
    pub lost_addresses: SortedSet<IpAddr>,
    /// The `card_addresses` that all nodes have reported.
    pub node_addresses: SortedSet<IpAddr>,
    /// The ready replicas of each Linux service, or all if none is ready. A Compose service has an entry too.
    pub linux_replicas: SortedMap<String, Vec<Ipv4Addr>>,
    /// What service discovery lists, and so what `--scrape` may reach besides the nodes.
    pub scrape_targets: Vec<ScrapeTarget>,
}

#[derive(Clone, Default, PartialEq)]
pub(crate) struct KnownProjects {
    /// Those that have a service, a volume or a network.
    pub all: SortedSet<String>,
    /// Those in which a user with limits has chosen a name, an address or a port.
    pub confined: SortedMap<String, AddressBlock>,
    /// Those whose containers a user with limits may enter, or could enter.
    pub with_limited_operator: SortedSet<String>,
    /// The names that Docker's clients have given to networks, in lower case, by the networks' keys.
    pub network_names: SortedMap<String, String>,
}

impl KnownProjects {
    /// Whether a project shares `localhost` with the others, in either direction.
    ///
    /// The ports there include those on 127.0.0.1, which no host of the LAN reaches. So a user with limits must neither
    /// connect to them, nor receive what other projects send to them.
    pub(crate) fn shares_localhost(&self, project: Option<&str>) -> bool {
        project.is_none_or(|it| {
            !self.confined.contains_key(it) && !self.with_limited_operator.contains(it)
        })
    }

    /// The virtual address that a name in this project stands for.
    pub(crate) fn address(&self, project: Option<&str>, name: &str) -> Ipv4Addr {
        match project.and_then(|it| self.confined.get(it)) {
            Some(block) => block.address(name),
            None => service_address(name),
        }
    }

    /// Returns the `NAME` of `NAME.NETWORK`, if `NETWORK` is the network with this key.
    pub(crate) fn strip_network<'a>(&self, host: &'a str, key: &str) -> Option<&'a str> {
        let network = self.network_names.get(key).map_or(key, String::as_str);
        host.strip_suffix(network)?.strip_suffix('.')
    }

    /// Returns the project that a host name is named after, as `shop-web-1` is after `shop`. The longest one counts.
    pub(crate) fn owner_of(&self, host: &str) -> Option<String> {
        let host = host.to_ascii_lowercase();
        let separators = host.rmatch_indices(['-', '_']).map(|(index, _)| index);
        let ends = core::iter::once(host.len()).chain(separators);
        let prefixes = ends.map(|end| &host[..end]);
        // The name of a service doubles the hyphens of its project's.
        let mut spellings = prefixes.flat_map(|it| [String::from(it), it.replace("--", "-")]);
        spellings.find(|it| self.all.contains(it))
    }
}

/// A replica of a service with `--metrics`.
#[derive(PartialEq)]
pub(crate) struct ScrapeTarget {
    pub endpoint: Endpoint,
    pub path: String,
    pub node: u8,
    /// Empty if it has none.
    pub project: String,
    pub service: String,
    pub replica: String,
}

#[derive(Clone, PartialEq)]
pub(crate) struct PublishedPort {
    pub service: String,
    /// If so, the container router takes the IPv4 clients, and replicas get no PROXY header.
    pub is_routed: bool,
    /// The proxy ports of the ready replicas, or their own ports if they are routed.
    pub replicas: Vec<Endpoint>,
}

#[derive(PartialEq)]
pub(crate) struct PeerService {
    /// The name of the service, or of its Docker container.
    pub name: String,
    pub scope: PeerScope,
    pub is_ready: bool,
    /// The addresses of all its Linux replicas, ready or not.
    pub linux_addresses: Vec<Ipv4Addr>,
    /// The proxy ports of the ready replicas.
    pub replicas: Vec<Endpoint>,
}

impl DirectoryEntries {
    /// The virtual address of a service that `--connect` names.
    pub(crate) fn service_address(&self, service: &str) -> Ipv4Addr {
        let peer = self.peers.get(service);
        let project = peer.and_then(|it| it.scope.project.as_deref());
        self.projects.address(project, service)
    }

    /// Whether a replica at `to` would believe a PROXY header from this node. Only the kernel may send one.
    pub(crate) fn is_proxy_port(&self, to: Endpoint) -> bool {
        let is_in_cluster = self.cluster_addresses.contains(&to.address)
            || self.lost_addresses.contains(&to.address);
        PROXY_PORTS.contains(&to.port) && is_in_cluster
    }

    /// Whether a node has opened this connection to a proxy port.
    pub(crate) fn is_trusted(&self, local: Endpoint, remote: Endpoint) -> bool {
        // Hosts behind a node's NAT have its address, but lower ports.
        self.is_proxy_port(local)
            && self.cluster_addresses.contains(&remote.address)
            && remote.port >= EPHEMERAL_PORT_FIRST
    }
}

#[derive(Default)]
pub struct ServiceDirectory {
    entries: DirectoryEntries,
    version: u64,
}

impl ServiceDirectory {
    pub(crate) fn replace(&mut self, entries: DirectoryEntries) {
        if entries != self.entries {
            self.version += 1;
        }
        self.entries = entries;
    }

    pub(crate) const fn entries(&self) -> &DirectoryEntries {
        &self.entries
    }

    /// Returns a version number that changes whenever the entries change.
    pub const fn version(&self) -> u64 {
        self.version
    }
}
