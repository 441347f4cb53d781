//! `network`: creates virtual networks and changes them.

use super::{check_memory, fabric, required_arguments, tables};
use crate::net::Lookup;
use crate::net::fabric::resources::*;
use crate::net::fabric::shaping::NetioResource;
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddrV4};
use rayos_base::options;
use rayos_base::report::Report;
use rayos_base::sorted::SortedSet;
use rayos_config::Configuration;
use rayos_fabric::router::ipv4;
use rayos_fabric::setup::{NO_NETWORK, NO_NIC, NO_PORT, NetworkSpec, is_nic_name, overlap};
use rayos_fabric::switch::{MirrorRing, PortKind, PortSettings, SwitchPort};
use rayos_socket::address::{Prefix, is_valid_source};
use rayos_socket::packet::EPHEMERAL_PORT_FIRST;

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
const PLAN: Argument = options_of!(PLAN_OPTIONS);
const SETTINGS: Argument = options_of!(PORT_OPTIONS);
const DESTINATION: Argument = required("ADDRESS:PORT", ArgumentKind::Text);

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "network",
    "connect virtual machines and cards in virtual networks",
    "With --nat, workloads that join with --network get an address, a name, and a way out.",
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
        "delete" [NAME] "delete a network once its last virtual machine is off", ADMINISTER, mutating(delete);
        "suspend" [NAME] "stop all traffic of a network", ADMINISTER, mutating(set_suspended);
        "resume" [NAME] "let it flow again", ADMINISTER, mutating(set_suspended);
        "connect" [NAME, PORT, SETTINGS] "connect a card, or set up the port of a virtual machine",
            ADMINISTER, mutating(connect);
        "disconnect" [NAME, PORT] "remove a port", ADMINISTER, mutating(disconnect);
        "routes add" [NAME, OTHER] "route between a network and another one or a card", ADMINISTER, mutating(route);
        "routes remove" [NAME, OTHER] "stop routing between them", ADMINISTER, mutating(route);
        "nat add" [PROTOCOL, NUMBER, DESTINATION]
            "forward a port of the uplink to a host in a network", ADMINISTER, mutating(add_forward);
        "nat remove" [PROTOCOL, NUMBER] "remove a port forward", ADMINISTER, mutating(remove_forward);
        "peers add" [NAME, ADDRESS] "add a VXLAN peer that is no node of the cluster", ADMINISTER, mutating(peer);
        "peers remove" [NAME, ADDRESS] "remove such a peer", ADMINISTER, mutating(peer);
        "mirror" [NAME, ON_OR_OFF] "keep the newest frames for network capture", ADMINISTER, mutating(mirror);
    },
).with_examples(&["network create web --nat", "network status", "network delete web"])];

fn create(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name] = required_arguments(call);
    let mut spec = NetworkSpec::default();
    options::parse_options(call.rest(), &[PLAN_OPTIONS], &mut spec)?;
    let needs_subnet = spec.has_nat && spec.subnet.is_none();

    configure(call, cx, move |config, cx| {
        if config.contains::<NetworkResource>(&name) {
            return Err("a network with that name already exists".into());
        }

        if needs_subnet {
            spec.subnet = choose_subnet(config, cx, spec.vni);
        }
        config.put(&name, &NetworkResource::new(&spec)?);
        for card in &spec.uplinks {
            let interface = cx.get::<Network>().stack.interfaces.find(card);
            if interface.is_none() || !is_nic_name(card) {
                return Err(NO_NIC.into());
            }
            put_port(config, &name, card, &PortSettings::default())?;
        }

        if let Some(subnet) = spec.subnet
            && let Some(first) = ipv4(subnet.address)
        {
            let gateway = Ipv4Addr::from_bits(first.to_bits() + 1);
            return Ok(format!(
                "created network {name}: {subnet}, gateway {gateway}"
            ));
        }
        Ok(format!("created network {name}"))
    })
}

/// This node, the others that have resources of their own, and 0 for the rest.
fn nodes(config: &Configuration) -> SortedSet<u8> {
    config
        .iter()
        .filter_map(|it| it.0.node)
        .chain([0, config.node()])
        .collect()
}

fn choose_subnet(config: &Configuration, cx: &KernelContext, vni: Option<u32>) -> Option<Prefix> {
    let private = |b, c, length| Prefix::new(Ipv4Addr::new(10, b, c, 0).into(), length);
    if let Some(vni) = vni {
        // Machines that do not share their configuration must choose the same subnet.
        return Some(private(128 | vni as u8, 0, 16));
    }
    let interfaces = cx.get::<Network>().stack.interfaces();
    let mut used = Vec::from_iter(interfaces.flat_map(|(_, it)| it.ipv4.iter().copied()));
    for view in nodes(config).into_iter().map(|it| config.for_node(it)) {
        used.extend(
            view.all::<NetworkResource>()
                .filter_map(|(_, network)| network.subnet()),
        );
    }
    let mut candidates = (0..=u8::MAX).map(|it| private(88, it, 24));
    candidates.find(|subnet| !used.iter().any(|it| overlap(it, subnet)))
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name] = required_arguments(call);
    configure(call, cx, move |config, cx| {
        if !config.remove::<NetworkResource>(&name) {
            return Err(NO_NETWORK.into());
        }
        for node in nodes(config) {
            let mut view = config.for_node(node);
            if !view.contains::<NetworkResource>(&name) {
                remove_references(&mut view, &name);
            }
            *config = view.for_node(config.node());
        }
        if let Some(fabric) = fabric(cx)
            && let Ok(network) = fabric.find(&name)
        {
            if fabric.switches[network].has_containers() {
                return Err("containers use it; stop them first".into());
            }
            if fabric.has_workloads(network) {
                return Ok(format!(
                    "network {name} will be deleted when its last virtual machine is off"
                ));
            }
        }
        Ok(format!("deleted network {name}"))
    })
}

fn remove_references(config: &mut Configuration, network: &str) {
    let before = config.clone();
    for (card, uplink) in before.all::<UplinkResource>() {
        if uplink.network == network {
            config.remove::<UplinkResource>(card);
        }
    }
    for (name, mut other) in before.all::<NetworkResource>() {
        if other.routes.remove(network) {
            config.put(name, &other);
        }
    }
    let prefix = format!("{network}/");
    config.update("", |it: &mut NetioResource| {
        it.shape.retain(|port, _| !port.starts_with(&prefix));
        it.class.retain(|port, _| !port.starts_with(&prefix));
    });
}

fn set_suspended(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name] = required_arguments(call);
    let suspends = call.action.name == "suspend";
    configure(call, cx, move |config, _| {
        NetworkResource::edit(config, &name, |it| it.suspended = suspends)?;
        let verb = if suspends { "suspended" } else { "resumed" };
        Ok(format!("{verb} network {name}"))
    })
}

fn live_port<'a>(cx: &'a KernelContext, network: &str, port: &str) -> Option<&'a SwitchPort> {
    let fabric = fabric(cx)?;
    let network = fabric.find(network).ok()?;
    let index = fabric.port_named(network, port)?;
    Some(&fabric.ports[index])
}

fn connect(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name, port] = required_arguments(call);
    let words = Vec::from_iter(call.rest().iter().map(|it| it.to_string()));
    configure(call, cx, move |config, cx| {
        let (mut plans, _) = plan_networks(config);
        let mut plan = plans.remove(&*name).ok_or(NO_NETWORK)?;
        let mut settings = plan.ports.remove(&port).unwrap_or_default();
        let words = Vec::from_iter(words.iter().map(String::as_str));
        options::parse_options(&words, &[PORT_OPTIONS], &mut settings)?;
        put_port(config, &name, &port, &settings)?;
        Ok(match live_port(cx, &name, &port) {
            Some(_) => format!("changed port {port} of {name}"),
            None if is_nic_name(&port) => format!("connected {port} to {name}"),
            None => format!("reserved a port of {name} for virtual machine {port}"),
        })
    })
}

fn disconnect(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name, port] = required_arguments(call);
    configure(call, cx, move |config, cx| {
        let uplink = config
            .get::<UplinkResource>(&port)
            .filter(|it| it.network == name);
        match live_port(cx, &name, &port).map(|it| (it.kind, it.is_up)) {
            Some((PortKind::Gateway | PortKind::Tunnel, _)) => {
                return Err("cannot remove the gateway or tunnel port of a network".into());
            }
            Some((PortKind::Workload, true)) => {
                return Err("its virtual machine is running; stop it first".into());
            }
            _ if uplink.is_some() => _ = config.remove::<UplinkResource>(&port),
            _ => {
                let removed = NetworkResource::edit(config, &name, |it| it.ports.remove(&port))?;
                if removed.is_none() {
                    return Err(NO_PORT.into());
                }
            }
        }
        Ok(format!("disconnected {port} from {name}"))
    })
}

fn route(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name, other] = required_arguments(call);
    let adds = call.action.name == "routes add";
    configure(call, cx, move |config, _| {
        // Either end may list the route.
        let mut remove = |one: &str, other: &str| {
            NetworkResource::edit(config, one, |it| it.routes.remove(other))
        };
        let was_listed = remove(&name, &other)?;
        let was_listed_by_other = remove(&other, &name).unwrap_or(false);
        let existed = was_listed || was_listed_by_other;
        if adds {
            if existed {
                return Err("a route between them already exists".into());
            }
            NetworkResource::edit(config, &name, |it| it.routes.insert(other.clone()))?;
            Ok(format!("routing between {name} and {other}"))
        } else if existed {
            Ok(format!("removed the route between {name} and {other}"))
        } else {
            Err("no such route; see network routes".into())
        }
    })
}

fn find_network(
    config: &Configuration,
    is_wanted: impl Fn(&NetworkResource) -> bool,
) -> Option<String> {
    let (name, _) = config.all().find(|(_, network)| is_wanted(network))?;
    Some(name.into())
}

fn add_forward(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [protocol] = required_arguments(call);
    let to = call.text(DESTINATION).unwrap_or_default();
    let port = call.number(NUMBER).unwrap_or(0);
    let to = to.parse().ok().filter(|it: &SocketAddrV4| it.port() != 0);
    let to = to.ok_or_else(|| {
        Failure::malformed(format_args!(
            "invalid address \"{}\"; expected one such as 10.88.0.2:80",
            call.excerpt(DESTINATION)
        ))
    })?;
    configure(call, cx, move |config, _| {
        let key = format!("{port}/{protocol}");
        let host = (*to.ip()).into();
        let name = find_network(config, |network| {
            network.subnet().is_some_and(|subnet| subnet.contains(host))
        });
        let name = name.ok_or(NO_HOST)?;
        let replaced = NetworkResource::edit(config, &name, |it| it.forwards.insert(key, to))?;
        if replaced.is_some() {
            return Err(ALREADY_FORWARDED.into());
        }
        Ok(format!("forwarding {protocol} port {port} to {to}"))
    })
}

fn remove_forward(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [protocol] = required_arguments(call);
    let port = call.number(NUMBER).unwrap_or(0);
    configure(call, cx, move |config, _| {
        let key = format!("{port}/{protocol}");
        let name = find_network(config, |it| it.forwards.contains_key(&key));
        let name = name.ok_or("that port is not forwarded; see network nat")?;
        NetworkResource::edit(config, &name, |it| it.forwards.remove(&key))?;
        Ok(format!("removed the forward of port {port}"))
    })
}

fn peer(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let [name, address] = required_arguments(call);
    let adds = call.action.name == "peers add";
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
    configure(call, cx, move |config, _| {
        NetworkResource::edit(config, &name, |it| {
            if adds {
                it.peers.insert(address);
                Ok(format!("added peer {address} to {name}"))
            } else if it.peers.remove(&address) {
                Ok(format!("removed peer {address} from {name}"))
            } else {
                Err("no such peer was added; see network peers".into())
            }
        })?
    })
}

fn mirror(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let [name, state] = required_arguments(call);
    let ring = if state == "on" {
        check_memory(cx)?;
        Some(MirrorRing::default())
    } else {
        None
    };
    let index = fabric(cx).ok_or(NO_NETWORK)?.find(&name)?;
    cx.with(|network: &mut Network, cx| {
        network.change_fabric(cx, |path| path.netio.fabric.switches[index].mirror = ring)
    })?;
    let mut text = report.text("");
    text.line(format_args!("the mirror port of {name} is {state}"));
    if state == "on" {
        text.line("temporary: until this node restarts");
    }
    Ok(CommandOutcome::Done)
}
