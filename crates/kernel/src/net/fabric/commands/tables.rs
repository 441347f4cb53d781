//! The read-only actions of the `network` command.

use super::fabric;
use crate::net::Lookup;
use crate::net::network::Network;
use crate::subsystem::{Call, KernelContext};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::report::{Report, Value};
use rayos_base::time::Instant;
use rayos_fabric::Fabric;
use rayos_fabric::headers::Mac;
use rayos_fabric::queues::TrafficClass;
use rayos_fabric::switch::{Switch, SwitchPort, uplink_of};
use rayos_firewall::protocol_name;

fn switches(cx: &KernelContext) -> impl Iterator<Item = (&Fabric, usize, &Switch)> {
    fabric(cx).into_iter().flat_map(|fabric| {
        fabric
            .networks()
            .map(move |(index, it)| (fabric, index, it))
    })
}

/// Joins the items with commas; a dash if there are none.
fn list<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let texts: Vec<_> = items.into_iter().map(|it| it.to_string()).collect();
    if texts.is_empty() {
        "-".into()
    } else {
        texts.join(",")
    }
}

pub(super) fn networks(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "networks",
        columns![name kind state subnet nat vni mtu ports limit_bytes_per_s],
    );
    let Some(fabric) = fabric(cx) else {
        return Ok(());
    };
    for (index, switch) in fabric
        .switches
        .iter()
        .enumerate()
        .filter(|(_, it)| !it.name.is_empty())
    {
        let kind = if switch.exists() {
            fabric.kind_of(index)
        } else {
            "-"
        };
        let gateway = switch.gateway.as_ref();
        let subnet = list(gateway.map(|it| it.subnet));
        let vni = list(switch.tunnel.as_ref().map(|it| it.vni));
        table.row(cells! {
            &*switch.name, kind, fabric.state_of(index).name(), &*subnet, gateway.is_some_and(|it| it.has_nat),
            &*vni, switch.mtu(), fabric.port_count(index), switch.limit
        });
    }
    Ok(())
}

pub(super) fn status(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    networks(call, cx, report)?;
    ports(call, cx, report)
}

pub(super) fn ports(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "ports",
        columns![network port kind state class limit_bytes_per_s received sent dropped],
    );
    for (fabric, network, switch) in switches(cx) {
        for (index, it) in fabric.members(network) {
            let state = if it.is_up {
                fabric.port_state(index).name()
            } else {
                "down"
            };
            table.row(cells! {
                &*switch.name, &*it.name, it.kind.name(), state, it.settings.class.map_or("dscp", TrafficClass::name),
                it.settings.limit, it.received, it.sent, it.dropped
            });
        }
    }
    Ok(())
}

pub(super) fn addresses(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "addresses",
        columns![network vlan hardware port peer age_ns],
    );
    for (fabric, _, switch) in switches(cx) {
        for ((vlan, hardware), (at, seen)) in &switch.addresses.entries {
            let tunnel = switch.tunnel.as_ref().filter(|it| it.port == at.index());
            let peer = list(
                tunnel
                    .and_then(|it| it.peers.get(&at.peer))
                    .map(|it| it.address),
            );
            table.row(cells! {
                &*switch.name, u32::from(*vlan), format_args!("{hardware}"), &*fabric.ports[at.index()].name,
                &*peer, cx.now().since(*seen)
            });
        }
    }
    Ok(())
}

pub(super) fn vlans(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("vlans", columns![network vlan untagged tagged]);
    for (fabric, network, switch) in switches(cx).filter(|(_, _, it)| !it.is_direct) {
        let ports = |has: &dyn Fn(&SwitchPort) -> bool| {
            list(
                fabric
                    .members(network)
                    .filter(|(_, it)| has(it))
                    .map(|(_, it)| &it.name),
            )
        };
        for vlan in fabric.vlans_of(network) {
            let untagged = ports(&|it| it.settings.untagged == Some(vlan));
            let tagged = ports(&|it| it.settings.tagged.contains(&vlan));
            table.row(cells![&*switch.name, u32::from(vlan), &*untagged, &*tagged]);
        }
    }
    Ok(())
}

pub(super) fn trees(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let trees = || {
        switches(cx).filter_map(|(fabric, network, it)| {
            Some((fabric, network, &*it.name, it.tree.as_ref()?))
        })
    };

    let mut table = report.table("trees", columns![network bridge root cost changes]);
    for (_, _, name, tree) in trees() {
        let [bridge, root] =
            [tree.path.bridge, tree.path.root].map(|it| format!("{:04x}.{}", it >> 48, Mac(it)));
        table.row(cells![name, &*bridge, &*root, tree.path.cost, tree.changes]);
    }

    let mut table = report.table("ports", columns![network port role state neighbour]);
    for (fabric, network, name, tree) in trees() {
        for (index, port) in fabric.members(network).filter(|(_, it)| it.is_uplink()) {
            let it = &tree.ports[uplink_of(index)];
            let neighbour = match it.is_rapid {
                None => "none",
                Some(true) => "rapid",
                Some(false) => "classic",
            };
            table.row(cells![
                name,
                &*port.name,
                it.role.name(),
                it.state.name(),
                neighbour
            ]);
        }
    }
    Ok(())
}

pub(super) fn routes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let name = |index| cx.get::<Network>().stack.interface_name(index);
    let mut table = report.table("routes", columns![from to type]);
    for (one, other) in fabric(cx).into_iter().flat_map(|it| &it.routes) {
        table.row(cells![name(*one), name(*other), "both ways"]);
    }
    let uplink = cx.get::<Network>().stack.uplink_interface();
    for (_, _, switch) in switches(cx) {
        if switch.gateway.as_ref().is_some_and(|it| it.has_nat) {
            table.row(cells![&*switch.name, uplink.map_or("none", name), "nat"]);
        }
    }
    Ok(())
}

pub(super) fn translations(
    _: &Call,
    cx: &KernelContext,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut table = report.table("forwards", columns![protocol port to]);
    for it in fabric(cx).into_iter().flat_map(|it| &it.forwards) {
        table.row(cells![
            protocol_name(it.protocol),
            u32::from(it.port),
            format_args!("{}", it.to)
        ]);
    }
    let mut table = report.table(
        "connections",
        columns![protocol from to translated_from translated_to expires_in_ns],
    );
    let all = fabric(cx)
        .into_iter()
        .flat_map(|it| &it.connections.entries);
    for (ingress, it) in all.filter(|(ingress, it)| ingress.tuple != it.egress.tuple) {
        let old = ingress.tuple;
        let new = it.egress.tuple;
        table.row(cells! {
            protocol_name(old.protocol), format_args!("{}", old.from), format_args!("{}", old.to),
            format_args!("{}", new.from), format_args!("{}", new.to), it.expires.since(cx.now())
        });
    }
    Ok(())
}

pub(super) fn leases(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "leases",
        columns![network address hardware name expires_in_ns],
    );
    for (_, _, switch) in switches(cx) {
        let all = switch
            .gateway
            .iter()
            .flat_map(|it| &it.leases)
            .flat_map(|it| &it.entries);
        for (address, it) in all.filter(|(_, it)| it.is_bound) {
            table.row(cells! {
                &*switch.name, format_args!("{address}"), format_args!("{}", it.mac), &*it.name,
                if it.expires == Instant::FAR_FUTURE { Value::Text("never") } else { it.expires.since(cx.now()).into() }
            });
        }
    }
    Ok(())
}

pub(super) fn peers(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "peers",
        columns![network address node encrypted announced_hosts],
    );
    for (_, _, switch) in switches(cx) {
        for it in switch.tunnel.iter().flat_map(|it| it.peers.values()) {
            table.row(cells![
                &*switch.name,
                format_args!("{}", it.address),
                &*list(it.node),
                it.cipher.is_some(),
                it.hosts.len()
            ]);
        }
    }
    Ok(())
}
