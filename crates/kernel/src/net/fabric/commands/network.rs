//! `network`: creates virtual networks and changes them.

use super::{RATE, check_memory, configure, parse_rate, required_arguments, tables};
use crate::net::fabric::PORT_FORWARDS_MAX;
use crate::net::fabric::path::DataPath;
use crate::net::fabric::queues::TrafficClass;
use crate::net::fabric::router::PortForward;
use crate::net::fabric::setup::{NO_PORT, NetworkSpec};
use crate::net::fabric::switch::{MirrorRing, NetworkState, PortKind, PortSettings};
use crate::subsystem::*;
use alloc::format;
use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddrV4};
use rayos_base::options::{self, OptionSpec};
use rayos_base::quantity::parse_duration;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_socket::address::{Prefix, is_valid_source};
use rayos_socket::packet::EPHEMERAL_PORT_FIRST;
use rayos_socket::packet::protocol::{TCP, UDP};

const NAME: Argument = required("NAME", ArgumentKind::Text);
const PORT: Argument = required("PORT", ArgumentKind::Text);
const OTHER: Argument = required("OTHER", ArgumentKind::Text);
const ADDRESS: Argument = required("ADDRESS", ArgumentKind::Text);
const PROTOCOL: Argument = required("PROTOCOL", ArgumentKind::Keyword(&["tcp", "udp"]));
const NUMBER: Argument = required(
    "PORT",
    ArgumentKind::Number {
        min: 1,
        max: EPHEMERAL_PORT_FIRST as u64 - 1,
    },
);
pub(super) const ON_OR_OFF: Argument = required("STATE", ArgumentKind::Keyword(&["on", "off"]));
const PLAN: Argument = any_number_of(
    "OPTION",
    ArgumentKind::Phrase(|arguments, offer| {
        options::complete_options(arguments, &[PLAN_OPTIONS], offer)
    }),
);
const SETTINGS: Argument = any_number_of(
    "OPTION",
    ArgumentKind::Phrase(|arguments, offer| {
        options::complete_options(arguments, &[PORT_OPTIONS], offer)
    }),
);

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "network",
    "connect virtual machines and cards in virtual networks",
    "network create web --nat is enough for most: machines with net=web get an address, a name, and a way out. Other options of create: --subnet PREFIX, --no-dhcp, --uplink CARD, --overlay VNI, --encrypt, --direct, --stp, --priority NUMBER, --ageing TIME, --limit RATE. Options of connect: --access VLAN, --trunk VLAN,VLAN, --native VLAN, --class CLASS, --limit RATE.",
    actions! {
        "list" [] "list the networks with their kind and state", READ_ONLY, read_only(tables::networks);
        "status" [] "show the networks and their ports", READ_ONLY, read_only(tables::status);
        "ports" [] "list the ports of all networks", READ_ONLY, read_only(tables::ports);
        "bridges" [] "list the hardware addresses that the switches have learned", READ_ONLY, read_only(tables::addresses);
        "vlans" [] "list the VLANs with their ports", READ_ONLY, read_only(tables::vlans);
        "stp" [] "show the spanning trees", READ_ONLY, read_only(tables::trees);
        "routes" [] "show between which networks packets are routed", READ_ONLY, read_only(tables::routes);
        "nat" [] "list port forwards and translated connections", READ_ONLY, read_only(tables::translations);
        "leases" [] "list the addresses and names that the networks have given out", READ_ONLY, read_only(tables::leases);
        "peers" [] "list the other machines of overlays", READ_ONLY, read_only(tables::peers);
        "create" [NAME, PLAN] "create a network", ADMINISTER, mutating(create);
        "delete" [NAME] "delete a network once its last virtual machine is off", ADMINISTER, mutating(set_state);
        "suspend" [NAME] "stop all traffic of a network", ADMINISTER, mutating(set_state);
        "resume" [NAME] "let it flow again", ADMINISTER, mutating(set_state);
        "connect" [NAME, PORT, SETTINGS] "connect a card, or set up the port of a virtual machine",
            ADMINISTER, mutating(connect);
        "disconnect" [NAME, PORT] "remove a port", ADMINISTER, mutating(disconnect);
        "routes add" [NAME, OTHER] "route between a network and another one or a card", ADMINISTER, mutating(route);
        "routes remove" [NAME, OTHER] "stop routing between them", ADMINISTER, mutating(route);
        "nat add" [PROTOCOL, NUMBER, required("ADDRESS:PORT", ArgumentKind::Text)]
            "forward a port of eth0 to a host in a network", ADMINISTER, mutating(add_forward);
        "nat remove" [PROTOCOL, NUMBER] "remove a port forward", ADMINISTER, mutating(remove_forward);
        "peers add" [NAME, ADDRESS] "add a VXLAN peer that is no node of the cluster", ADMINISTER, mutating(peer);
        "peers remove" [NAME, ADDRESS] "remove such a peer", ADMINISTER, mutating(peer);
        "mirror" [NAME, ON_OR_OFF] "keep the newest frames for network capture", ADMINISTER, mutating(mirror);
    },
)];

const PLAN_OPTIONS: &[OptionSpec<NetworkSpec>] = choices! { plan, word;
    "--nat" "" => plan.has_nat = true;
    "--subnet" "an IPv4 network from /8 to /30, such as 10.88.0.0/24" => plan.subnet = Some(parse_subnet(word)?);
    "--no-dhcp" "" => plan.is_dhcp_disabled = true;
    "--uplink" "a card such as eth1" => plan.uplinks.push(word.into());
    "--overlay" "a VNI from 1 to 16777215" => plan.vni = Some(word.parse().ok().filter(|it| (1..1 << 24).contains(it))?);
    "--encrypt" "" => plan.is_encrypted = true;
    "--direct" "" => plan.is_direct = true;
    "--stp" "" => plan.priority = plan.priority.or(Some(0x8000));
    "--priority" "a multiple of 4096 up to 61440" =>
        plan.priority = Some(word.parse().ok().filter(|it: &u16| it.is_multiple_of(4096))?);
    "--ageing" "a time from 10s to 1d" => plan.ageing_ms = Some(parse_duration(word).filter(|it| AGEING.contains(it))?.as_millis());
    "--limit" RATE => plan.limit = parse_rate(word)?;
};

const AGEING: core::ops::RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_secs(86_400);
const VLAN: &str = "a VLAN from 1 to 4094";

const PORT_OPTIONS: &[OptionSpec<PortSettings>] = choices! { port, word;
    "--access" VLAN => (port.untagged, port.tagged) = (Some(parse_vlan(word)?), Vec::new());
    "--trunk" "VLANs from 1 to 4094, such as 10,20" =>
        (port.untagged, port.tagged) = (None, word.split(',').map(parse_vlan).collect::<Option<_>>()?);
    "--native" "a VLAN from 1 to 4094; --trunk comes before it" =>
        port.untagged = Some(parse_vlan(word).filter(|_| !port.tagged.is_empty())?);
    "--class" "control, voice, video, interactive, standard, background, or dscp" =>
        port.class = if word == "dscp" { None } else { Some(TrafficClass::parse(word)?) };
    "--limit" RATE => port.limit = parse_rate(word)?;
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

fn create(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name] = required_arguments(call);
    let mut plan = NetworkSpec {
        node: cx.boot_view().config.cluster.node,
        ..NetworkSpec::default()
    };
    options::parse_options(&call.arguments[1..], &[PLAN_OPTIONS], &mut plan)?;
    check_memory(cx)?;
    configure(cx, report, |path| {
        let network = path.create(name, &plan)?;
        Ok(match &path.fabric.switches[network].gateway {
            Some(it) => format!(
                "created network {name}: {}, gateway {}",
                it.subnet, it.address
            ),
            None => format!("created network {name}"),
        })
    })
}

fn set_state(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name] = required_arguments(call);
    configure(cx, report, |path| {
        let network = path.fabric.find(name)?;
        let is_used = path
            .fabric
            .members(network)
            .any(|(_, it)| it.kind == PortKind::Workload && it.is_up);
        let switch = &mut path.fabric.switches[network];
        let mut named = path
            .rx
            .tx
            .stack
            .firewall
            .rules()
            .iter()
            .filter_map(|it| it.rule.interface);
        let message;
        (switch.admin_state, message) = match call.action.name {
            "suspend" => (NetworkState::Suspended, format!("suspended network {name}")),
            "resume" => (NetworkState::Active, format!("resumed network {name}")),
            _ if switch.has_containers() => return Err("containers use it; stop them first".into()),
            // A leftover firewall rule would apply to the next network that reuses the interface index.
            _ if switch
                .gateway
                .as_ref()
                .is_some_and(|own| named.any(|it| it == own.interface)) =>
            {
                return Err("a firewall rule names its interface; remove the rule first".into());
            }
            _ if is_used => (
                NetworkState::Deactivating,
                format!("network {name} will be deleted when its last virtual machine is off"),
            ),
            _ => (
                NetworkState::Deactivating,
                format!("deleted network {name}"),
            ),
        };
        Ok(message)
    })
}

fn connect(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name, port] = required_arguments(call);
    configure(cx, report, |path| {
        let network = path.fabric.find(name)?;
        let existing = path.fabric.port_named(network, port);
        let mut settings = existing
            .map(|it| path.fabric.ports[it].settings.clone())
            .unwrap_or_default();
        options::parse_options(&call.arguments[2..], &[PORT_OPTIONS], &mut settings)?;
        path.connect(network, port, settings)?;
        Ok(match (existing, path.fabric.nic(port)) {
            (Some(_), _) => format!("changed port {port} of {name}"),
            (_, Some(_)) => format!("connected {port} to {name}"),
            _ => format!("reserved a port of {name} for virtual machine {port}"),
        })
    })
}

fn disconnect(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name, port] = required_arguments(call);
    configure(cx, report, |path| {
        let index = path
            .fabric
            .port_named(path.fabric.find(name)?, port)
            .ok_or(NO_PORT)?;
        let it = &path.fabric.ports[index];
        if matches!(it.kind, PortKind::Gateway | PortKind::Tunnel) {
            return Err("that port is part of the network".into());
        }
        if it.kind == PortKind::Workload && it.is_up {
            return Err("its virtual machine is running; stop it first".into());
        }
        path.release_port(index);
        Ok(format!("disconnected {port} from {name}"))
    })
}

fn gateway_interface(path: &DataPath<'_>, name: &str) -> Result<usize, &'static str> {
    let gateway = path.fabric.switches[path.fabric.find(name)?]
        .gateway
        .as_ref();
    Ok(gateway
        .ok_or("only a network with a subnet can be routed")?
        .interface)
}

fn route(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name, other] = required_arguments(call);
    configure(cx, report, |path| {
        let one = gateway_interface(path, name)?;
        let nic = path.fabric.nic(other).and_then(|it| path.interface_of(it));
        let two = nic.map_or_else(|| gateway_interface(path, other), Ok)?;
        let ordered = |one: usize, two: usize| (one.min(two), one.max(two));
        let (pair, fabric) = (ordered(one, two), &mut *path.fabric);
        let is_known = fabric.routes.contains(&pair);
        if call.action.name == "routes add" {
            if one == two || is_known {
                return Err("they reach each other already".into());
            }
            fabric.routes.push(pair);
            return Ok(format!("routing between {name} and {other}"));
        }
        if !is_known {
            return Err("no such route; see network routes".into());
        }
        fabric.routes.retain(|it| *it != pair);
        fabric
            .connections
            .close_if(|ingress, it| ordered(ingress.0.into(), it.egress.0.into()) == pair);
        Ok(format!("removed the route between {name} and {other}"))
    })
}

fn forwarded_port(call: &Call) -> (u8, u16) {
    (
        if call.text(0) == Some("tcp") {
            TCP
        } else {
            UDP
        },
        call.number(1).unwrap_or_default() as u16,
    )
}

fn add_forward(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let ([name, _, to], (protocol, port)) = (required_arguments(call), forwarded_port(call));
    let to = to.parse().ok().filter(|it: &SocketAddrV4| it.port() != 0);
    let to = to.ok_or_else(|| {
        Failure::malformed(format_args!(
            "invalid address \"{}\"; expected one such as 10.88.0.2:80",
            call.excerpt(2)
        ))
    })?;
    configure(cx, report, |path| {
        let is_inside = path
            .path_to(*to.ip(), None)
            .is_some_and(|it| path.fabric.gateway_at(it.interface).is_some());
        let (forwards, firewall) = (&mut path.fabric.forwards, &path.rx.tx.stack.firewall);
        if !is_inside {
            return Err("that address is no host of a network; see network list".into());
        }
        if firewall
            .listening_ports()
            .any(|it| (it.protocol, it.port) == (protocol, port))
        {
            return Err("the node listens on that port; see net sockets".into());
        }
        if forwards
            .iter()
            .any(|it| (it.protocol, it.port) == (protocol, port))
        {
            return Err("that port is already forwarded; see network nat".into());
        }
        if forwards.len() == PORT_FORWARDS_MAX {
            return Err("too many port forwards; remove one".into());
        }
        forwards.push(PortForward { protocol, port, to });
        Ok(format!("forwarding {name} port {port} to {to}"))
    })
}

fn remove_forward(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let wanted = forwarded_port(call);
    configure(cx, report, |path| {
        let index = path
            .fabric
            .forwards
            .iter()
            .position(|it| (it.protocol, it.port) == wanted);
        let old = path
            .fabric
            .forwards
            .remove(index.ok_or("that port is not forwarded; see network nat")?);
        path.fabric.connections.close_if(|(_, tuple), it| {
            (tuple.protocol, tuple.to.port()) == wanted && it.egress.1.to == old.to
        });
        Ok(format!("removed the forward of port {}", old.port))
    })
}

fn peer(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name, address] = required_arguments(call);
    let address = address
        .parse()
        .ok()
        .filter(|it: &Ipv4Addr| is_valid_source((*it).into()));
    let address = address.ok_or_else(|| {
        Failure::malformed(format_args!(
            "invalid address \"{}\"; expected the IPv4 address of a host",
            call.excerpt(1)
        ))
    })?;
    configure(cx, report, |path| {
        let network = path.fabric.find(name)?;
        let tunnel = path.fabric.switches[network]
            .tunnel
            .as_mut()
            .ok_or("that network is no overlay")?;
        if tunnel.is_encrypted {
            return Err("the peers of an encrypted overlay are the nodes of the cluster".into());
        }
        if call.action.name == "peers add" {
            tunnel
                .add_peer(address, None)
                .ok_or("the overlay has too many peers; remove one")?;
            return Ok(format!("added peer {address} to {name}"));
        }
        let (own, is_known) = (
            tunnel.vni,
            tunnel
                .peers
                .values()
                .any(|it| it.address == address && it.node.is_none()),
        );
        if !is_known {
            return Err("no such peer was added; see network peers".into());
        }
        path.fabric
            .remove_peers(|vni, it| vni == own && it.address == address);
        Ok(format!("removed peer {address} from {name}"))
    })
}

fn mirror(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name, state] = required_arguments(call);
    let ring = (state == "on")
        .then(|| check_memory(cx).map(|()| MirrorRing::new()))
        .transpose()?;
    configure(cx, report, |path| {
        let network = path.fabric.find(name)?;
        path.fabric.switches[network].mirror = ring;
        Ok(format!("the mirror port of {name} is {state}"))
    })
}
