//! `dhcp`: leases, the state of each client, and its errors.

use super::display_or;
use crate::net::network::Network;
use crate::subsystem::*;
use core::fmt::{self, Display};
use rayos_base::report::Report;
use rayos_base::report::{Fields, Value};
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::{DhcpCommand, DhcpInterfaceView, DhcpMessageType, Lease};

const INTERFACE: [Argument; 1] = [optional("INTERFACE", ArgumentKind::Text)];

pub const COMMANDS: CommandTable = &[command(
    Group::Network,
    "dhcp",
    "show and change DHCP leases",
    "INTERFACE is a name such as eth0. Without it, the command applies to all DHCP clients.",
    actions! {
        "status" INTERFACE "show the state, lease and counters of each client", READ_ONLY, read_only(status);
        "leases" INTERFACE "list leases and when they expire", READ_ONLY, read_only(leases);
        "renew" INTERFACE "renew the lease, or request one", NET, change(renew);
        "release" INTERFACE "release the lease", NET, change(release);
        "inform" INTERFACE "request options without a new lease", NET, change(inform);
        "history" INTERFACE "show the last transactions", READ_ONLY, read_only(history);
    },
)];

/// Timeout for sending a request.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
const SENT: &str = "request sent; see dhcp history";

fn status(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    visit(call, cx, &mut |view| show(view, now, report))?;
    let columns = columns![
        interface discover offer request decline ack nak release inform inputs_ignored
    ];
    let mut table = report.table("messages", columns);
    visit(call, cx, &mut |view| {
        let client = &view.client;
        let of = |kind| Value::Count(client.messages.of(kind));
        let [a, b, c, d, e, f, g, h] = DhcpMessageType::ALL.map(of);
        table.row(cells! { view.name, a, b, c, d, e, f, g, h, client.ignored });
    })?;
    let mut table = report.table("flaws", columns![interface flaw times]);
    visit(call, cx, &mut |view| {
        for (flaw, times) in view.client.errors.nonzero() {
            table.row(cells! { view.name, flaw.name(), times });
        }
    })?;
    Ok(())
}

fn leases(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let columns = columns![
        interface tenant address server gateway name_servers renews_in_ns rebinds_in_ns
        expires_in_ns
    ];
    let mut table = report.table("leases", columns);
    visit(call, cx, &mut |view| {
        let Some(lease) = view.client.lease else {
            return;
        };
        let times = &lease.times;
        table.row(cells! {
            view.name, view.tenant.index(), format_args!("{}/{}", lease.address, lease.prefix),
            format_args!("{}", lease.server), format_args!("{}", display_or(lease.gateway(), "none")),
            format_args!("{}", List(&lease.parameters.name_servers)), until(times.renew, now),
            until(times.rebind, now), until(times.expire, now)
        });
    })?;
    Ok(())
}

fn history(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![at_ns interface event times transaction address server];
    let mut table = report.table("transactions", columns);
    visit(call, cx, &mut |view| {
        for event in view.client.history.iter() {
            table.row(cells! {
                event.at, view.name, event.kind.name(), event.times,
                format_args!("{}", hex(event.transaction)),
                format_args!("{}", display_or(event.address, "none")),
                format_args!("{}", display_or(event.server, "none"))
            });
        }
    })?;
    Ok(())
}

fn renew(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    run_command(DhcpCommand::Renew, call, cx, report)
}

fn release(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    run_command(DhcpCommand::Release, call, cx, report)
}

fn inform(call: &Call, kernel: &mut KernelContext, report: &mut Report) -> CommandResult {
    let interface = selected_interface(call, kernel)?;
    report.text("").line(SENT);
    Ok(CommandOutcome::wait(SEND_TIMEOUT, async move |mut cx| {
        cx.wait_until(|kernel| kernel.get::<Network>().view().is_ready_for(None))
            .await;
        cx.with(|kernel, _| send_command(kernel, interface, DhcpCommand::Inform))?;
        Ok(())
    }))
}

fn send_command(
    cx: &mut KernelContext,
    interface: Option<usize>,
    command: DhcpCommand,
) -> Result<(), &'static str> {
    let now = cx.now();
    cx.with(|network: &mut Network, cx| {
        let (nics, handlers) = (&mut cx.machine, &mut cx.handlers);
        let mut rx = network.stack.rx(&mut network.tcp, now, nics, handlers);
        rx.command_dhcp(interface, command)
    })
}

fn run_command(
    wanted: DhcpCommand,
    call: &Call,
    cx: &mut KernelContext,
    report: &mut Report,
) -> CommandResult {
    let interface = selected_interface(call, cx)?;
    send_command(cx, interface, wanted)?;
    report.text("").line(match wanted {
        DhcpCommand::Release => "released",
        _ => SENT,
    });
    Ok(CommandOutcome::Done)
}

/// The interface that was named; `None` for all that have a client.
fn selected_interface(call: &Call, cx: &KernelContext) -> Result<Option<usize>, Failure> {
    let mut interface = None;
    visit(call, cx, &mut |view| interface = Some(view.interface))?;
    Ok(interface.filter(|_| call.text(0).is_some()))
}

/// Visits the selected clients; fails if there are none.
fn visit(
    call: &Call,
    cx: &KernelContext,
    each: &mut dyn FnMut(&DhcpInterfaceView<'_>),
) -> Result<(), Failure> {
    let name = call.text(0);
    let mut found = false;
    for view in cx.get::<Network>().stack.dhcp.views() {
        if name.is_none_or(|name| name == view.name) {
            found = true;
            each(&view);
        }
    }
    match name {
        _ if found => Ok(()),
        None => Err("no DHCP client runs; it needs a network port and ip=dhcp".into()),
        Some(_) => Err(Failure::new(format_args!(
            "\"{}\" has no DHCP client; see dhcp status",
            call.excerpt(0)
        ))),
    }
}

fn show(view: &DhcpInterfaceView<'_>, now: Instant, report: &mut Report) {
    let client = &view.client;
    let mut fields = report.fields("client");
    fields
        .text("interface", view.name)
        .value("tenant", view.tenant.index())
        .text("state", client.state);
    if let Some(reason) = client.error {
        fields.text("reason", reason);
    }
    match (client.lease, client.link_local) {
        (Some(lease), _) => show_lease(lease, now, &mut fields),
        (None, Some(address)) => {
            fields.value("address", format_args!("{address}/16"));
        }
        (None, None) => {
            fields.text("address", "none");
        }
    }
    fields
        .value("acts_in_ns", until(client.next_at, now))
        .value("transaction", format_args!("{}", hex(client.transaction)))
        .value(
            "hardware_address",
            format_args!("{}", Bytes(&client.identity.hardware_address)),
        )
        .value(
            "client_id",
            format_args!("{}", Bytes(&client.identity.client_id)),
        );
}

fn show_lease(lease: &Lease, now: Instant, fields: &mut Fields<'_>) {
    let (times, options) = (&lease.times, &lease.parameters);
    fields
        .value(
            "address",
            format_args!("{}/{}", lease.address, lease.prefix),
        )
        .value("server", format_args!("{}", lease.server))
        .value("leased_for_ns", now.since(times.obtained))
        .value("renews_in_ns", until(times.renew, now))
        .value("rebinds_in_ns", until(times.rebind, now))
        .value("expires_in_ns", until(times.expire, now))
        .value(
            "gateway",
            format_args!("{}", display_or(lease.gateway(), "none")),
        )
        .value("routers", format_args!("{}", List(&options.routers)))
        .value("routes", format_args!("{}", List(&options.routes)))
        .value(
            "name_servers",
            format_args!("{}", List(&options.name_servers)),
        )
        .value(
            "time_servers",
            format_args!("{}", List(&options.time_servers)),
        )
        .value(
            "broadcast_address",
            format_args!("{}", display_or(options.broadcast_address, "none")),
        )
        .value("mtu", format_args!("{}", display_or(options.mtu, "none")))
        .text("host_name", or_none(&options.host_name))
        .text("domain_name", or_none(&options.domain_name))
        .value(
            "search_domains",
            format_args!("{}", List(&options.search_domains)),
        );
}

/// The time until a deadline, or "never".
fn until(at: Option<Instant>, now: Instant) -> Value<'static> {
    at.map_or(Value::Text("never"), |at| at.since(now).into())
}

fn or_none(text: &str) -> &str {
    if text.is_empty() { "none" } else { text }
}

fn hex(number: Option<u32>) -> impl Display {
    let digits = number.map(|it| fmt::from_fn(move |f| write!(f, "{it:08x}")));
    display_or(digits, "none")
}

struct List<'a, T>(&'a [T]);

impl<T: Display> Display for List<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        for (index, item) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { ", " };
            write!(f, "{separator}{item}")?;
        }
        Ok(())
    }
}

struct Bytes<'a>(&'a [u8]);

impl Display for Bytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, byte) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { ":" };
            write!(f, "{separator}{byte:02x}")?;
        }
        Ok(())
    }
}
