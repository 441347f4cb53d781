//! `net sockets` and `net close`: open ports and connections.

use super::display_or;
use crate::net::Lookup;
use crate::net::network::Network;
use crate::subsystem::*;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::sort::IndirectSort;
use rayos_tcp::{ConnectionFilter, ConnectionView, Tcp, TcpState};

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "net",
    actions! {
        "sockets" [optional("ADDRESS[:PORT]", ArgumentKind::Text)] "show listening ports and connections",
            READ_ONLY, read_only(show);
        "close" [required("ADDRESS[:PORT]", ArgumentKind::Text)]
            "close TCP connections from or to an address", ADMINISTER, mutating(close);
    },
)];

/// The maximum number of connections listed. Use a filter to find the others.
const CONNECTIONS_SHOWN: usize = 100;
const PEERS_SHOWN: usize = 10;

fn show(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let filter = call.text(0).map(parse_filter).transpose()?;
    let network = cx.get::<Network>();
    let tcp = network.tcp();
    let is_selected = |view: &ConnectionView| filter.is_none_or(|filter| filter.matches(view));

    if filter.is_none() {
        let columns = columns![tenant address port queued received sent dropped];
        let mut table = report.table("udp", columns);
        for socket in network.stack.udp.sockets() {
            table.row(cells! {
                Value::Count(socket.tenant.index() as u64),
                Value::Format(format_args!("{}", display_or(socket.address, "any"))),
                Value::Count(u64::from(socket.port)), socket.queue.len(), socket.counters.received,
                socket.counters.sent, socket.counters.dropped
            });
        }
        listeners(tcp, report);
        totals(tcp, report);
    }

    states(tcp, is_selected, report);
    peers(tcp, is_selected, report);

    let mut table = report.table("tcp connections", columns![tenant local remote state]);
    let views = tcp.connections().map(|(_, view)| view).filter(is_selected);
    for connection in views.take(CONNECTIONS_SHOWN) {
        table.row(cells! {
            Value::Count(connection.tenant.index() as u64),
            Value::Format(format_args!("{}", connection.local)),
            Value::Format(format_args!("{}", connection.remote)), connection.state.name()
        });
    }

    let all = tcp
        .connections()
        .filter(|(_, view)| is_selected(view))
        .count();
    if all > CONNECTIONS_SHOWN {
        report.text("").line(format_args!(
            "{CONNECTIONS_SHOWN} of {all} connections shown; net sockets ADDRESS[:PORT] filters"
        ));
    }
    Ok(())
}

fn listeners(tcp: &Tcp, report: &mut Report) {
    let mut table = report.table("tcp listeners", columns![tenant address port]);
    for listener in tcp.listeners() {
        table.row(cells! {
            listener.tenant.index(), format_args!("{}", display_or(listener.address, "any")),
            u64::from(listener.port)
        });
    }
}

fn totals(tcp: &Tcp, report: &mut Report) {
    let view = tcp.view();
    let counters = &view.counters;
    report
        .fields("tcp")
        .count("connections", view.connections.used.unwrap_or_default())
        .count("connections_max", view.connections.capacity)
        .count("half_open", view.half_open.used.unwrap_or_default())
        .count("orphans", view.orphans.used.unwrap_or_default())
        .count("time_wait", view.time_wait.used.unwrap_or_default());
    report
        .fields("tcp refusals")
        .count("table_full", counters.connections_refused)
        .count("backlog_full", counters.backlog_full)
        .count("idle_dropped", counters.inbound_evicted)
        .count("orphans_dropped", counters.orphans_evicted)
        .count("orphans_timed_out", counters.orphans_abandoned)
        .count("closed_by_command", counters.connections_killed)
        .count("syn_cookies_sent", counters.cookies_sent)
        .count("syn_cookies_accepted", counters.cookies_accepted);
}

fn states(tcp: &Tcp, is_selected: impl Fn(&ConnectionView) -> bool, report: &mut Report) {
    let mut table = report.table("tcp states", columns![state connections]);
    for state in TcpState::ALL {
        let all = tcp.connections().map(|(_, view)| view);
        let count = all
            .filter(|view| view.state == state && is_selected(view))
            .count();
        if count > 0 {
            table.row(cells! { state.name(), count });
        }
    }
}

/// Lists the peers with the most connections, in descending order.
fn peers(tcp: &Tcp, is_selected: impl Fn(&ConnectionView) -> bool, report: &mut Report) {
    let mut table = report.table("tcp peers", columns![address connections]);
    let mut addresses: Vec<IpAddr> = Vec::new();
    let total = tcp.connections().count();
    if addresses.try_reserve_exact(total).is_err() {
        return;
    }
    let all = tcp.connections().map(|(_, view)| view).filter(is_selected);
    addresses.extend(all.map(|view| view.remote.address));
    addresses.sort_indirect();
    let mut shown = [None; PEERS_SHOWN];
    for run in addresses.chunk_by(|one, other| one == other) {
        let mut peer = Some((run.len(), run[0]));
        for slot in &mut shown {
            if peer > *slot {
                core::mem::swap(slot, &mut peer);
            }
        }
    }
    for (count, address) in shown.into_iter().flatten() {
        table.row(cells! { format_args!("{address}"), count });
    }
}

fn close(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let word = call.text(0).unwrap_or_default();
    let filter = parse_filter(word)?;
    let all = cx.get::<Network>().tcp().connections();
    let count = all.filter(|(_, view)| filter.matches(view)).count();
    if count == 0 {
        let word = call.excerpt(0);
        return Err(format_args!("no TCP connection from or to {word}").into());
    }
    report.fields("").value("closed", count);
    cx.get_mut::<Network>().tcp_mut().kill_matching(filter);
    Ok(CommandOutcome::Done)
}

fn parse_filter(word: &str) -> Result<ConnectionFilter, Failure> {
    ConnectionFilter::parse(word).ok_or_else(|| {
        Failure::malformed(format_args!(
            "\"{}\" is not an address, such as 10.0.2.2, 10.0.2.2:80 or [fe80::2]:80",
            excerpt(word)
        ))
    })
}
