//! `net`: interfaces, routes, neighbours, ping.

use super::display_or;
use crate::net::Lookup;
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::format;
use rayos_base::network_port::LinkMode;
use rayos_base::report::{Report, Value};
use rayos_drivers::devices::entry::PortView;
use rayos_ip::counters::DropReason;
use rayos_ip::interface::Interface;
use rayos_ip::stack::Stack;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "net",
    "show interfaces, routes, neighbours and sockets; ping, look names up, fetch",
    "TARGET is a host name or an address.",
    actions! {
        "status" [] "show frames, packets by protocol, and drops by reason", READ_ONLY, read_only(status);
        "interfaces" [] "show interfaces with their addresses, counters and speeds", READ_ONLY, read_only(interfaces);
        "routes" [] "show the routing table", READ_ONLY, read_only(routes);
        "neighbours" [] "show the hosts on the local links with their hardware addresses",
            READ_ONLY, read_only(neighbours);
    },
).with_examples(&["net interfaces", "net ping 127.0.0.1 --count 2", "net sockets"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let network = cx.get::<Network>().stack();
    let outside = network.external_totals();
    let is_up = |interface: &Interface| interface.is_up && interface.port().is_some();
    let up = network.interfaces().filter(|(_, iface)| is_up(iface));
    report
        .fields("network")
        .value("interfaces_up", up.count())
        .count("received_frames", outside.received_frames)
        .count("received_bytes", outside.received_bytes)
        .count("sent_frames", outside.sent_frames)
        .count("sent_bytes", outside.sent_bytes)
        .count("errors_suppressed", network.icmp_errors_withheld);
    let mut table = report.table("protocols", columns![protocol received sent errors]);
    for (name, counters) in network.protocols.by_protocol() {
        table.row(cells! { name, counters.received, counters.sent, counters.errors });
    }
    let mut table = report.table("drops", columns![interface reason received sent]);
    for (_, iface) in network.interfaces() {
        for reason in DropReason::ALL {
            let received = iface.counters.received_drops[reason];
            let sent = iface.counters.sent_drops[reason];
            if received + sent > 0 {
                table.row(cells! { iface.name.as_str(), reason.name(), received, sent });
            }
        }
    }
    Ok(())
}

fn interfaces(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let network = cx.get::<Network>().stack();
    let columns = columns![
        name state role tenant hardware mtu received_frames received_bytes sent_frames
        sent_bytes received_drops sent_drops
    ];
    let mut table = report.table("interfaces", columns);
    for (index, iface) in network.interfaces() {
        let counters = &iface.counters;
        let is_uplink = network.uplink_interface() == Some(index);
        table.row(cells! {
            iface.name.as_str(), if iface.is_up { "up" } else { "down" },
            if is_uplink { "uplink" } else { "-" },
            Value::Count(iface.tenant.index() as u64),
            Value::Format(format_args!("{}", iface.mac)), iface.mtu(),
            counters.received_frames, counters.received_bytes, counters.sent_frames,
            counters.sent_bytes, counters.received_drops.total(), counters.sent_drops.total()
        });
    }
    addresses(network, report);
    cards(&cx.devices().ports, report);
    Ok(())
}

fn cards(ports: &[PortView], report: &mut Report) {
    let columns = columns![card link megabits duplex revision missed_frames];
    let mut table = report.table("cards", columns);
    for PortView { info, counters } in ports {
        let revision = info.revision.map(|it| format!("{it:#04x}"));
        table.row(cells! {
            info.name, if info.is_link_up { "up" } else { "down" },
            info.link_mode.map(|it| u32::from(it.megabits)), info.link_mode.map(LinkMode::duplex),
            revision.as_deref(), counters.missed_frames
        });
    }
}

fn addresses(network: &Stack, report: &mut Report) {
    let mut table = report.table("addresses", columns![interface address state]);
    for (index, iface) in network.interfaces() {
        for own in &iface.ipv4 {
            let address = Value::Format(format_args!("{own}"));
            table.row(cells! { iface.name.as_str(), address, "preferred" });
        }
        for own in iface.slaac.addresses() {
            let address = format_args!("{}/{}", own.address, own.prefix_length);
            table.row(cells! { iface.name.as_str(), Value::Format(address), own.state_name() });
        }
        for own in network.cluster.held_on(index) {
            let address = Value::Format(format_args!("{own}"));
            table.row(cells! { iface.name.as_str(), address, "floating" });
        }
    }
    let mut table = report.table("name servers from routers", columns![interface server]);
    for (_, iface) in network.interfaces() {
        for server in iface.slaac.routers().name_servers() {
            let address = format_args!("{server}");
            table.row(cells! { iface.name.as_str(), address });
        }
    }
}

fn routes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let network = cx.get::<Network>().stack();
    let mut table = report.table("routes", columns![prefix gateway interface source]);
    for route in network.routes() {
        let prefix = format_args!("{}", route.prefix);
        let interface = network.interface_name(route.interface);
        let source = route.source.name();
        let gateway = format_args!("{}", display_or(route.gateway, "on the link"));
        table.row(cells! { prefix, gateway, interface, source });
    }
    Ok(())
}

fn neighbours(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let network = cx.get::<Network>().stack();
    let columns = columns![address hardware interface state last_seen_ns];
    let mut table = report.table("neighbours", columns);
    for neighbour in network.neighbours.iter() {
        let address = format_args!("{}", neighbour.address);
        let interface = network.interface_name(neighbour.interface);
        let is_known = !neighbour.is_incomplete();
        let known = |value| if is_known { value } else { Value::Unknown };
        let hardware = Value::Format(format_args!("{}", neighbour.mac));
        let age = Value::from(now.since(neighbour.updated_at));
        let state = neighbour.state.name();
        table.row(cells! { address, known(hardware), interface, state, known(age) });
    }
    Ok(())
}
