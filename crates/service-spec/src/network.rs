//! A container's ports, its networks, and its names in them.

use crate::name::{self, Name};
use crate::project::ProjectName;
use crate::text::{self, TextForm, text_form};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;
use rayos_base::digest::sha256;
use rayos_base::sorted::SortedSet;
use rayos_init_protocol::is_dotted_name;
use serde::{Deserialize, Serialize};

/// The most networks that a container can join. A reverse proxy may join one for each project. There is a limit because,
/// for each connection between two services, the node compares their lists of networks to find a common one.
pub const NETWORKS_MAX: usize = 32;
/// The most aliases that a container can have in one network, and also the most fixed addresses. The limit is low
/// because each lookup of a container's name searches these lists.
pub const ALIASES_MAX: usize = 16;
/// The most links of a container in one network. Docker Compose sends three for each link in a Compose file.
const LINKS_MAX: usize = 64;
const DERIVED_MAC_PREFIX: u8 = 0x06;
const HOST_GATEWAY: &str = "host-gateway";
const ALIAS_BYTES_MAX: usize = 128;
const METRICS_PATH_BYTES_MAX: usize = 128;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Network {
    /// The published ports. For a service that the cluster's scheduler places, the load balancer of every node opens
    /// these ports. For any other service, only its own node does.
    #[serde(rename = "port", with = "text::list")]
    pub ports: Vec<PublishedPort>,
    /// Docker's ports on 127.0.0.1. Only containers with `LanMode::Host` reach them, at their own `localhost`.
    #[serde(rename = "loopback-port", with = "text::list")]
    pub loopback_ports: Vec<PublishedPort>,
    /// Gives the container a link of its own on the LAN.
    #[serde(with = "text::optional")]
    pub lan: Option<LanMode>,
    /// The address of that link. `None` means DHCP.
    #[serde(with = "text::optional")]
    pub lan_ip: Option<IpAddr>,
    /// The MAC address of that link. By default it follows from the service's name.
    #[serde(with = "text::optional")]
    pub mac_address: Option<MacAddress>,
    /// The TCP ports that the container listens on, and that are not published.
    #[serde(rename = "expose")]
    pub exposed: Vec<u16>,
    /// The port to which the mesh, the cluster's HTTP reverse proxy, sends requests.
    pub http_port: Option<u16>,
    /// The virtual network that the container is attached to. This is one of RayOS's own networks, which `network list`
    /// shows, and not a Docker or Compose network.
    #[serde(rename = "network", with = "text::optional")]
    pub virtual_network: Option<Name>,
    /// The networks of the container's own project that it has joined, such as `backend` in a Compose file. Such a
    /// network is only an access rule: services that share one can reach each other.
    #[serde(rename = "project-network", with = "text::list")]
    pub project_networks: Vec<Name>,
    /// The networks that the container has joined by their cluster-wide names. These can be networks of any project, or
    /// networks created with `docker network create`.
    #[serde(rename = "join", with = "text::list")]
    pub memberships: Vec<NetworkMembership>,
    /// Additional host names, in lower case, by which the other containers of the project reach this container.
    #[serde(rename = "network-alias")]
    pub aliases: Vec<String>,
    /// Fixed IP addresses of the container. Only the containers of the same project can reach it at these addresses.
    #[serde(rename = "ip", with = "text::list")]
    pub addresses: Vec<IpAddr>,
    /// Whether the container is cut off from hosts outside the cluster, as in Docker's internal networks. A WebAssembly
    /// program is always cut off.
    #[serde(rename = "internal")]
    pub is_internal: bool,
    /// The hosts outside the cluster that the container may connect to even if `is_internal` is set, or if it is a
    /// WebAssembly program.
    #[serde(rename = "connect", with = "text::list")]
    pub destinations: Vec<Destination>,
    pub hostname: Option<String>,
    /// More entries of `/etc/hosts`.
    #[serde(rename = "add-host", with = "text::list")]
    pub extra_hosts: Vec<HostEntry>,
    /// The name servers that the node asks, in place of its own, about names that are not those of containers.
    #[serde(rename = "dns", with = "text::list")]
    pub name_servers: Vec<IpAddr>,
    /// The lines `search` and `options` of `/etc/resolv.conf`.
    pub dns_search: Vec<String>,
    #[serde(rename = "dns-option")]
    pub dns_options: Vec<String>,
    /// Where Prometheus finds the container's metrics.
    #[serde(with = "text::optional")]
    pub metrics: Option<MetricsEndpoint>,
    /// Whether the container may connect to the metrics of all services, as Prometheus does.
    #[serde(rename = "scrape")]
    pub is_scraper: bool,
}

impl Network {
    /// Returns the published UDP ports, or the published TCP ports.
    pub fn published(&self, is_udp: bool) -> impl Iterator<Item = PublishedPort> + Clone {
        let ports = self.ports.iter().copied();
        ports.filter(move |it| it.is_udp == is_udp)
    }

    pub fn tcp_ports(&self) -> impl Iterator<Item = PublishedPort> + Clone {
        self.published(false)
    }

    pub fn udp_ports(&self) -> impl Iterator<Item = PublishedPort> + Clone {
        self.published(true)
    }

    /// Returns the TCP ports that the container listens on: first the published ones, then those in `exposed`. A
    /// WebAssembly program gets its listening sockets as file descriptors in this order.
    pub fn listening_ports(&self) -> impl Iterator<Item = u16> {
        // List each container port once, although several published ports may lead to it.
        let inner = self.tcp_ports().map(|it| it.container);
        let published = inner.clone().enumerate();
        let distinct =
            published.filter(move |(index, port)| inner.clone().take(*index).all(|it| it != *port));
        distinct
            .map(|(_, port)| port)
            .chain(self.exposed.iter().copied())
    }

    pub fn listens_on(&self, port: u16) -> bool {
        self.exposed.contains(&port) || self.tcp_ports().any(|it| it.container == port)
    }

    /// Adds a TCP port to `exposed`, unless the port is already published or exposed.
    pub fn expose(&mut self, port: u16) {
        if !self.listens_on(port) {
            self.exposed.push(port);
        }
    }

    /// Whether the container has joined no network explicitly. Such a container is in its project's default network.
    pub fn names_no_network(&self) -> bool {
        self.virtual_network.is_none()
            && self.project_networks.is_empty()
            && self.memberships.is_empty()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LanMode {
    /// Docker's `--network host`: the container also reaches all published ports at `localhost`.
    Host,
    Macvlan,
}

impl LanMode {
    fn parse(text: &str) -> Option<Self> {
        [Self::Host, Self::Macvlan]
            .into_iter()
            .find(|it| it.to_text() == text)
    }
}

impl fmt::Display for LanMode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Host => "host",
            Self::Macvlan => "macvlan",
        })
    }
}

text_form!(LanMode, "host or macvlan");

/// A unicast address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MacAddress(pub [u8; 6]);

impl MacAddress {
    /// Returns a locally administered address that is always the same for this name. Its first half depends only on the
    /// project.
    pub fn of_name(project: Option<&ProjectName>, name: &str) -> Self {
        let [a, b, ..] = sha256(&[b"mac ", project.map_or("", ProjectName::as_str).as_bytes()]);
        let [c, d, e, ..] = sha256(&[b"mac ", name.as_bytes()]);
        Self([DERIVED_MAC_PREFIX, a, b, c, d, e])
    }

    /// Whether the address may be a result of `of_name` for this project.
    pub fn belongs_to(self, project: Option<&ProjectName>) -> bool {
        self.0[..3] == Self::of_name(project, "").0[..3]
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split([':', '-']);
        let mut bytes = [0; 6];
        for byte in &mut bytes {
            *byte = u8::from_str_radix(parts.next()?, 16).ok()?;
        }
        let is_unicast = bytes[0] & 1 == 0 && bytes != [0; 6];
        (is_unicast && parts.next().is_none()).then_some(Self(bytes))
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, f] = self.0;
        write!(formatter, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}")
    }
}

text_form!(
    MacAddress,
    "a unicast MAC address, such as 02:42:c0:a8:01:35"
);

/// A published port: traffic to the port `node` of a node is forwarded to the port `container` of the container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PublishedPort {
    pub node: u16,
    pub container: u16,
    pub is_udp: bool,
}

impl PublishedPort {
    /// Parses `PORT[:INNER][/udp]`.
    fn parse(text: &str) -> Option<Self> {
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (node, container) = ports.split_once(':').unwrap_or((ports, ports));
        if !matches!(protocol, "tcp" | "udp") {
            return None;
        }
        Some(Self {
            node: parse_port(node)?,
            container: parse_port(container)?,
            is_udp: protocol == "udp",
        })
    }
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.node)?;
        if self.container != self.node {
            write!(formatter, ":{}", self.container)?;
        }
        formatter.write_str(if self.is_udp { "/udp" } else { "" })
    }
}

text_form!(
    PublishedPort,
    "PORT or NODE_PORT:CONTAINER_PORT, such as 8081:80"
);

/// Returns the warning for the owner of a container with these published ports, which are open only to IPv4.
pub fn ipv4_only_warning(ports: impl Iterator<Item = PublishedPort>) -> Option<String> {
    let ports = SortedSet::from_iter(ports.map(|it| (it.is_udp, u32::from(it.node))));
    let ports = Vec::from_iter(ports);

    let mut ranges = Vec::new();
    for range in ports.chunk_by(|&(is_udp, port), next| *next == (is_udp, port + 1)) {
        let &(is_udp, first) = range.first()?;
        let protocol = if is_udp { "/udp" } else { "" };
        ranges.push(match range {
            [_, .., (_, last)] => format!("{first}-{last}{protocol}"),
            _ => format!("{first}{protocol}"),
        });
    }
    if ranges.is_empty() {
        return None;
    }

    let ranges = ranges.join(", ");
    Some(format!(
        "IPv6 cannot reach {ranges}; connect to these ports by IPv4"
    ))
}

pub(crate) fn parse_port(text: &str) -> Option<u16> {
    text.parse().ok().filter(|port| *port != 0)
}

/// A service's attachment to one network, with its names and addresses there. All host names are in lower case.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NetworkMembership {
    /// The network's name, which is the same in the whole cluster.
    pub network: String,
    pub aliases: Vec<String>,
    /// Fixed addresses at which the other containers in the network reach the service.
    pub addresses: Vec<IpAddr>,
    /// Docker's links. Each holds the name of another container in the network, and an alias for it that only this
    /// service can use.
    pub links: Vec<(String, String)>,
}

impl NetworkMembership {
    pub fn new(network: &str) -> Self {
        Self {
            network: network.into(),
            ..Self::default()
        }
    }

    /// Parses `NETWORK[,alias=NAME][,ip=ADDRESS][,link=NAME:ALIAS]`.
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(',');
        let mut new = Self::new(&name::parse(parts.next()?)?);
        for part in parts {
            match part.split_once('=')? {
                ("alias", alias) => new.aliases.push(parse_alias(alias)?),
                ("ip", address) => new.addresses.push(IpAddr::parse_text(address)?),
                ("link", link) => {
                    let (target, alias) = link.split_once(':')?;
                    new.links.push((parse_alias(target)?, parse_alias(alias)?));
                }
                _ => return None,
            }
        }

        let names = new.aliases.len().max(new.addresses.len());
        (names <= ALIASES_MAX && new.links.len() <= LINKS_MAX).then_some(new)
    }
}

impl fmt::Display for NetworkMembership {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.network)?;
        for alias in &self.aliases {
            write!(formatter, ",alias={alias}")?;
        }
        for address in &self.addresses {
            write!(formatter, ",ip={address}")?;
        }
        for (target, alias) in &self.links {
            write!(formatter, ",link={target}:{alias}")?;
        }
        Ok(())
    }
}

text_form!(
    NetworkMembership,
    "a network, optionally followed by ,alias=NAME or ,ip=ADDRESS (16 each) and ,link=NAME:ALIAS"
);

/// Checks a host name, and returns it in lower case.
pub(crate) fn parse_alias(text: &str) -> Option<String> {
    let is_valid = is_dotted_name(text) && text.len() <= ALIAS_BYTES_MAX;
    is_valid.then(|| text.to_ascii_lowercase())
}

/// A host and a port that a container may connect to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Destination {
    /// A name in lower case, or an address.
    pub host: String,
    pub port: u16,
}

impl Destination {
    /// Parses `HOST:PORT`.
    pub fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let destination = Self {
            host: host.to_ascii_lowercase(),
            port: parse_port(port)?,
        };
        let is_valid =
            destination.address().is_some() || rayos_dns::DomainName::parse(host).is_some();
        is_valid.then_some(destination)
    }

    /// Returns the host if it is an address.
    pub fn address(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.host, self.port)
    }
}

text_form!(Destination, "a host and a port, such as db.example:5432");

/// A line of `/etc/hosts`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostEntry {
    pub name: String,
    /// `None` is Docker's `host-gateway`: the address at which the container reaches all published ports.
    pub address: Option<IpAddr>,
}

impl HostEntry {
    /// Parses `NAME:IP` or `NAME=IP`.
    fn parse(text: &str) -> Option<Self> {
        let (name, address) = text.split_once([':', '='])?;
        let entry = Self {
            name: name.into(),
            address: match address {
                HOST_GATEWAY => None,
                _ => Some(address.trim_matches(['[', ']']).parse().ok()?),
            },
        };
        is_dotted_name(name).then_some(entry)
    }
}

impl fmt::Display for HostEntry {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Some(address) => write!(formatter, "{}:{address}", self.name),
            None => write!(formatter, "{}:{HOST_GATEWAY}", self.name),
        }
    }
}

text_form!(
    HostEntry,
    "a name and an IP address or host-gateway, such as db:10.0.0.5"
);

/// The port and the path at which a container offers its metrics.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MetricsEndpoint {
    pub port: u16,
    pub path: String,
}

impl MetricsEndpoint {
    /// Parses `PORT[/PATH]`.
    fn parse(text: &str) -> Option<Self> {
        let (port, path) = text
            .find('/')
            .map_or((text, "/metrics"), |it| text.split_at(it));
        let endpoint = Self {
            port: parse_port(port)?,
            path: path.into(),
        };
        let is_path =
            path.len() <= METRICS_PATH_BYTES_MAX && path.bytes().all(|it| it.is_ascii_graphic());
        is_path.then_some(endpoint)
    }
}

impl fmt::Display for MetricsEndpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}{}", self.port, self.path)
    }
}

text_form!(
    MetricsEndpoint,
    "a port and optionally a path, such as 9187/metrics"
);
