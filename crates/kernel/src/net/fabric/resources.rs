//! The resources `network` and `uplink`, and their checks.
//!
//! A network exists on every node. Its cards are separate resources of one node, because the same uplinks on all nodes
//! could form a loop.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddrV4};
use rayos_base::failure::Failure;
use rayos_base::options::OptionSpec;
use rayos_base::quantity::{Quantity, parse_duration};
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Duration;
use rayos_base::unit::Unit;
use rayos_config::{Claim, Configuration, Kind, OptionMap, Resource, ResourceError};
use rayos_fabric::names::is_valid_label;
use rayos_fabric::queues::{QUEUE_MARKS, RateShaper, TrafficClass};
use rayos_fabric::router::PortForward;
use rayos_fabric::setup::*;
use rayos_fabric::switch::PortSettings;
use rayos_fabric::{OVERLAY_PEERS_MAX, PORT_FORWARDS_MAX, VIRTUAL_NETWORKS_MAX, VLANS_MAX};
use rayos_socket::address::{Prefix, is_valid_source};
use rayos_socket::packet::EPHEMERAL_PORT_FIRST;
use rayos_socket::packet::protocol::{TCP, UDP};
use serde::{Deserialize, Serialize};

/// The maximum length of a name, which is the same as for interface names.
const NAME_BYTES_MAX: usize = 15;
pub(super) const NO_HOST: &str =
    "that address is not a host address in any network; see network list";
pub(super) const ALREADY_FORWARDED: &str = "that port is already forwarded; see network nat";
pub(super) const TOO_MANY_PEERS: &str = "the overlay has too many peers; remove one";
pub(super) const RATE: &str = "a rate such as 100mbit or 10MB/s, at least 8kbit; or none";

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NetworkResource {
    #[serde(flatten)]
    pub options: OptionMap,
    pub suspended: bool,
    /// The options of `network connect` for virtual machines, `gateway` and `vxlan`.
    pub ports: SortedMap<String, OptionMap>,
    /// The networks and cards that this network exchanges packets with.
    pub routes: SortedSet<String>,
    /// The keys are ports of the node, such as `8080/tcp`.
    pub forwards: SortedMap<String, SocketAddrV4>,
    pub peers: SortedSet<Ipv4Addr>,
}

impl Resource for NetworkResource {
    const KIND: Kind = Kind::named("network").overridable();

    fn claims(&self) -> Vec<Claim> {
        [Claim::new("networks", VIRTUAL_NETWORKS_MAX, 1)].into()
    }
}

/// Connects the card of this name to a network.
#[derive(Serialize, Deserialize)]
pub(super) struct UplinkResource {
    pub network: String,
    #[serde(flatten)]
    pub options: OptionMap,
}

impl Resource for UplinkResource {
    const KIND: Kind = Kind::named("uplink").per_node();
}

pub(super) const PLAN_OPTIONS: &[OptionSpec<NetworkSpec>] = choices! { plan, word;
    "--nat" "let its hosts reach the outside through the node's address",
        "" => plan.has_nat = true;
    "--subnet PREFIX" "its addresses, such as 10.88.0.0/24",
        "an IPv4 network from /8 to /30, such as 10.88.0.0/24" => plan.subnet = Some(parse_subnet(word)?);
    "--no-dhcp" "hand out no addresses",
        "" => plan.is_dhcp_disabled = true;
    "--uplink CARD" "bridge it to a card",
        "a card such as eth1" => plan.uplinks.push(word.into());
    "--overlay VNI" "span the nodes with VXLAN",
        "a VNI from 1 to 16777215" => plan.vni = Some(word.parse().ok().filter(|it| (1..1 << 24).contains(it))?);
    "--encrypt" "encrypt the overlay",
        "" => plan.is_encrypted = true;
    "--direct" "pass frames between two ports without reading them",
        "" => plan.is_direct = true;
    "--stp" "run the spanning tree protocol",
        "" => plan.priority = plan.priority.or(Some(0x8000));
    "--priority NUMBER" "the bridge's priority in the spanning tree",
        "a multiple of 4096 up to 61440" =>
        plan.priority = Some(word.parse().ok().filter(|it: &u16| it.is_multiple_of(4096))?);
    "--ageing TIME" "how long a MAC address is remembered",
        "a time from 10s to 1d" => plan.ageing_ms = Some(parse_duration(word).filter(|it| AGEING.contains(it))?.as_millis());
    "--limit RATE" "limit the bandwidth",
        RATE => plan.limit = parse_rate(word)?;
};

const AGEING: core::ops::RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_secs(86_400);
const VLAN: &str = "a VLAN from 1 to 4094";

pub(super) const PORT_OPTIONS: &[OptionSpec<PortSettings>] = choices! { port, word;
    "--access VLAN" "put the port in one VLAN, untagged",
        VLAN => (port.untagged, port.tagged) = (Some(parse_vlan(word)?), Vec::new());
    "--trunk VLAN,..." "carry these VLANs, tagged",
        "VLANs from 1 to 4094, such as 10,20" =>
        (port.untagged, port.tagged) = (None, word.split(',').map(parse_vlan).collect::<Option<_>>()?);
    "--native VLAN" "the VLAN of untagged frames on a trunk",
        "a VLAN from 1 to 4094; --trunk comes before it" =>
        port.untagged = Some(parse_vlan(word).filter(|_| !port.tagged.is_empty())?);
    "--class CLASS" "the traffic class of its frames",
        "control, voice, video, interactive, standard, background, or dscp" =>
        port.class = if word == "dscp" { None } else { Some(TrafficClass::parse(word)?) };
    "--limit RATE" "limit the bandwidth",
        RATE => port.limit = parse_rate(word)?;
};

fn parse_vlan(word: &str) -> Option<u16> {
    word.parse().ok().filter(|it| (1..4095).contains(it))
}

fn parse_subnet(word: &str) -> Option<Prefix> {
    let (address, length) = word.split_once('/')?;
    let length = length.parse().ok().filter(|it| (8..=30).contains(it))?;
    let subnet = Prefix::new(address.parse::<Ipv4Addr>().ok()?.into(), length);
    (subnet == subnet.network() && is_valid_source(subnet.address)).then_some(subnet)
}

pub(super) fn parse_rate(word: &str) -> Option<RateShaper> {
    if word == "none" {
        return Some(RateShaper::default());
    }
    // A trailing `it`, as in `mbit`, turns a unit of bytes into a unit of bits.
    let (word, bits) = match word.strip_suffix("it") {
        Some(stem) => (stem, 8),
        None => (word, 1),
    };
    let rate = Quantity::parse(word, Unit::BytesPerSecond)?.integer_part()? / bits;
    (rate >= 1000).then_some(RateShaper::new(Some(rate)))
}

/// The inverse of `parse_rate`.
pub(super) fn format_rate(shaper: RateShaper) -> Option<String> {
    shaper.bytes_per_s.map(|rate| {
        if rate.is_multiple_of(125_000) {
            format!("{}mbit", rate / 125_000)
        } else {
            format!("{rate}B/s")
        }
    })
}

/// Records the options that have a value. The value of a flag is empty.
pub(super) fn option_map<T: Default>(
    choices: &[OptionSpec<T>],
    options: &[(&str, Option<String>)],
) -> Result<OptionMap, Failure> {
    let mut words = Vec::new();
    for (name, value) in options {
        if let Some(value) = value {
            words.push(*name);
            if !value.is_empty() {
                words.push(value.as_str());
            }
        }
    }
    OptionMap::from_words(&words, &[choices], &mut T::default())
}

pub(super) fn parse_map<T: Default>(
    options: &OptionMap,
    choices: &[OptionSpec<T>],
) -> Result<T, Failure> {
    let mut settings = T::default();
    options.parse_into(&[choices], &mut settings)?;
    Ok(settings)
}

impl NetworkResource {
    /// Leaves out the uplinks, which `put_port` adds.
    pub(super) fn new(spec: &NetworkSpec) -> Result<Self, Failure> {
        let options = [
            ("--nat", spec.has_nat.then(String::new)),
            ("--subnet", spec.subnet.map(|it| it.to_string())),
            ("--no-dhcp", spec.is_dhcp_disabled.then(String::new)),
            ("--overlay", spec.vni.map(|it| it.to_string())),
            ("--encrypt", spec.is_encrypted.then(String::new)),
            ("--direct", spec.is_direct.then(String::new)),
            ("--priority", spec.priority.map(|it| it.to_string())),
            (
                "--ageing",
                spec.ageing_ms.map(|it| format!("{}s", it / 1000)),
            ),
            ("--limit", format_rate(spec.limit)),
        ];
        Ok(Self {
            options: option_map(PLAN_OPTIONS, &options)?,
            ..Self::default()
        })
    }

    pub(super) fn subnet(&self) -> Option<Prefix> {
        parse_map(&self.options, PLAN_OPTIONS).ok()?.subnet
    }

    /// Changes a network that must exist.
    pub(super) fn edit<R>(
        config: &mut Configuration,
        name: &str,
        change: impl FnOnce(&mut Self) -> R,
    ) -> Result<R, Failure> {
        let mut network = config.get(name).ok_or(NO_NETWORK)?;
        let result = change(&mut network);
        config.put(name, &network);
        Ok(result)
    }
}

pub(super) fn put_port(
    config: &mut Configuration,
    network: &str,
    port: &str,
    settings: &PortSettings,
) -> Result<(), Failure> {
    let tagged = Vec::from_iter(settings.tagged.iter().map(u16::to_string));
    let untagged = if tagged.is_empty() {
        "--access"
    } else {
        "--native"
    };
    let class = settings.class.map(|it| usize::from(it.queue()));
    let options = [
        ("--trunk", (!tagged.is_empty()).then(|| tagged.join(","))),
        (untagged, settings.untagged.map(|it| it.to_string())),
        ("--class", class.map(|it| QUEUE_MARKS[it].name.into())),
        ("--limit", format_rate(settings.limit)),
    ];
    let options = option_map(PORT_OPTIONS, &options)?;

    if !is_nic_name(port) {
        return NetworkResource::edit(config, network, |it| {
            _ = it.ports.insert(port.into(), options)
        });
    }

    if config
        .get::<UplinkResource>(port)
        .is_some_and(|it| it.network != network)
    {
        return Err(NIC_IN_USE.into());
    }
    let network = network.into();
    config.put(port, &UplinkResource { network, options });
    Ok(())
}

/// A checked network with its cards.
pub(super) struct NetworkPlan {
    pub resource: NetworkResource,
    pub spec: NetworkSpec,
    pub ports: SortedMap<String, PortSettings>,
    pub forwards: Vec<PortForward>,
}

pub(super) type NetworkPlans<'a> = SortedMap<&'a str, NetworkPlan>;

/// Returns the valid networks and ports of a node, and the errors of the others.
pub(super) fn plan_networks(config: &Configuration) -> (NetworkPlans<'_>, Vec<ResourceError>) {
    let mut plans = NetworkPlans::new();
    let mut errors = Vec::new();
    for (name, resource) in config.all() {
        match NetworkPlan::new(config, name, resource, &plans) {
            Ok(plan) => _ = plans.insert(name, plan),
            Err(error) => errors.push(error),
        }
    }

    for (card, uplink) in config.all::<UplinkResource>() {
        let added = match plans.get_mut(&*uplink.network) {
            Some(plan) if is_nic_name(card) => plan.add_port(card, &uplink.options),
            Some(_) => Err(NO_NIC.into()),
            None => Err(NO_NETWORK.into()),
        };
        if let Err(failure) = added {
            errors.push(config.error::<UplinkResource>(card, failure));
        }
    }

    for (name, plan) in &plans {
        let error = plan.resource.routes.iter().find_map(|other| {
            let other_has_subnet = match plans.get(&**other) {
                Some(peer) => peer.spec.subnet.is_some(),
                None if is_nic_name(other) => true,
                None => return Some(NO_NETWORK),
            };
            if plan.spec.subnet.is_none() || !other_has_subnet {
                return Some("only a network with a subnet can be routed");
            }
            (other == name).then_some("a route between them already exists")
        });
        if let Some(why) = error {
            errors.push(config.error::<NetworkResource>(name, why).at("routes"));
        }
    }
    (plans, errors)
}

impl NetworkPlan {
    fn new(
        config: &Configuration,
        name: &str,
        mut resource: NetworkResource,
        others: &NetworkPlans,
    ) -> Result<Self, ResourceError> {
        let error = |failure: Failure| config.error::<NetworkResource>(name, failure);
        let ports = core::mem::take(&mut resource.ports);
        let mut plan = Self {
            spec: parse_map(&resource.options, PLAN_OPTIONS).map_err(error)?,
            resource,
            ports: SortedMap::new(),
            forwards: Vec::new(),
        };

        if !plan.spec.uplinks.is_empty() || ports.keys().any(|it| is_nic_name(it)) {
            return Err(error(
                "a card belongs to one node; connect it in [node.NUMBER.uplink.CARD]".into(),
            ));
        }
        if let Some(problem) = plan.problem(name, others) {
            return Err(error(problem.into()));
        }

        let built_in = [
            ("gateway", plan.spec.subnet.is_some()),
            ("vxlan", plan.spec.vni.is_some()),
        ];
        for (port, exists) in built_in {
            if exists && !ports.contains_key(port) {
                plan.ports.insert(port.into(), PortSettings::default());
            }
        }

        for (port, options) in &ports {
            plan.add_port(port, options)
                .map_err(|it| error(it).at("ports").at(port))?;
        }
        for (port, to) in core::mem::take(&mut plan.resource.forwards) {
            plan.add_forward(&port, to, others)
                .map_err(|it| error(it.into()).at("forwards").at(port))?;
        }
        Ok(plan)
    }

    fn problem(&self, name: &str, others: &NetworkPlans) -> Option<&'static str> {
        let spec = &self.spec;
        let peers = &self.resource.peers;
        let has_switch = spec.subnet.is_some() || spec.vni.is_some() || spec.priority.is_some();
        let overlaps_another = |own: Prefix| {
            let mut subnets = others.values().filter_map(|it| it.spec.subnet);
            subnets.any(|other| overlap(&other, &own))
        };

        let problem = if !is_valid_label(name) || name.len() > NAME_BYTES_MAX {
            "invalid name; use at most 15 letters, digits and -"
        } else if name == "lo" || is_nic_name(name) {
            "that name is reserved for an interface"
        } else if others.len() == VIRTUAL_NETWORKS_MAX {
            TOO_MANY_NETWORKS
        } else if spec.has_nat && spec.subnet.is_none() {
            "nat needs a subnet, such as 10.88.0.0/24"
        } else if spec.is_direct && has_switch {
            "--direct can be combined only with --uplink and --limit"
        } else if spec.is_encrypted && spec.vni.is_none() {
            CANNOT_ENCRYPT
        } else if spec.vni.is_some() && others.values().any(|it| it.spec.vni == spec.vni) {
            VNI_IN_USE
        } else if spec.subnet.is_some_and(overlaps_another) {
            SUBNET_IN_USE
        } else if !peers.is_empty() && spec.vni.is_none() {
            "that network is not an overlay"
        } else if !peers.is_empty() && spec.is_encrypted {
            "the peers of an encrypted overlay are the nodes of the cluster"
        } else if peers.len() > OVERLAY_PEERS_MAX {
            TOO_MANY_PEERS
        } else if !peers.iter().all(|it| is_valid_source((*it).into())) {
            "invalid peer; expected the IPv4 address of a host"
        } else {
            return None;
        };
        Some(problem)
    }

    fn add_port(&mut self, name: &str, options: &OptionMap) -> Result<(), Failure> {
        let settings = parse_map(options, PORT_OPTIONS)?;
        let vlans = self
            .ports
            .values()
            .chain([&settings])
            .flat_map(PortSettings::vlans);
        let is_gateway = |name: &str| name == "gateway" && self.spec.subnet.is_some();
        if !is_valid_label(&name.replace(['_', '.'], "-")) {
            return Err("invalid port name; use the name of a card or a virtual machine".into());
        }
        if SortedSet::from_iter(vlans).len() > VLANS_MAX {
            return Err("a network has at most 16 VLANs; see network vlans".into());
        }
        if is_gateway(name) && !settings.tagged.is_empty() {
            return Err("the gateway is in one VLAN; use --access".into());
        }
        if self.spec.is_direct && (settings.class.is_some() || settings.vlans().ne([1])) {
            return Err("a direct network has no VLANs or classes".into());
        }
        let names = self.ports.keys().map(String::as_str).chain([name]);
        check_port_count(
            names.filter(|it| !is_gateway(it)).count(),
            self.spec.is_direct,
        )?;
        self.ports.insert(name.into(), settings);
        Ok(())
    }

    fn add_forward(
        &mut self,
        key: &str,
        to: SocketAddrV4,
        others: &NetworkPlans,
    ) -> Result<(), &'static str> {
        let (port, protocol) = key.split_once('/').unwrap_or_default();
        let (protocol, port) = match (port.parse(), protocol) {
            (Ok(port @ 1..EPHEMERAL_PORT_FIRST), "tcp") => (TCP, port),
            (Ok(port @ 1..EPHEMERAL_PORT_FIRST), "udp") => (UDP, port),
            _ => return Err("invalid port; expected one such as 8080/tcp or 53/udp"),
        };

        let all = || {
            others
                .values()
                .flat_map(|it| &it.forwards)
                .chain(&self.forwards)
        };
        let host = (*to.ip()).into();
        let is_in_subnet = self.spec.subnet.is_some_and(|it| it.contains(host));
        if to.port() == 0 || !is_in_subnet {
            return Err(NO_HOST);
        }
        if all().any(|it| (it.protocol, it.port) == (protocol, port)) {
            return Err(ALREADY_FORWARDED);
        }
        if all().count() == PORT_FORWARDS_MAX {
            return Err("too many port forwards; remove one");
        }

        self.forwards.push(PortForward { protocol, port, to });
        Ok(())
    }
}
