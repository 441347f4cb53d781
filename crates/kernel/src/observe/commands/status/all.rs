//! `status all`: the state of this node, missing devices, full tables.

use crate::cmdline::ShellMode;
use crate::cmdline::VERSION;
use crate::net::network::Network;
use crate::observe::monitor::add_firing_alerts;
use crate::observe::problems::{
    Visitor, visit_device_faults, visit_storage_faults, visit_store_faults, visit_warnings,
};
use crate::observe::rejections::LimitName;
use crate::observe::{Lookup, Observer};
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_ip::interface::LOOPBACK;
use rayos_ip::stack::Stack;

/// The usage, in per cent, at which a table is reported as nearly full.
const NEAR_PERCENT: u64 = 80;

pub(super) fn add_all(cx: &KernelContext, report: &mut Report) {
    add_system(cx, report);
    if let Some(panic) = &cx.boot_view().last_panic {
        panic.show(report);
    }
    add_firing_alerts(cx, report);
    add_warnings(cx, report);
    add_rejections(cx, report);
    add_consoles(cx, report);
    add_missing(cx, report);
    add_problems(cx, report);
    add_phases(cx, report);
    add_near_limit(cx, report);
}

fn add_system(cx: &KernelContext, report: &mut Report) {
    let uptime = cx.now().since(Instant::ZERO);
    let tick = &cx.tick;
    let ready_at = tick.ready_at;
    let ticks = tick.ticks;
    let overruns = tick.overrun_count();
    let path = cx.boot_view().path;

    let cpu = cx.cpu();
    let online = cpu.cores.iter().filter(|core| core.is_online).count();
    let present = cpu.cores_present;
    let memory = cx.memory();
    let total = memory.total_bytes;
    let free = memory.free_bytes;
    let threads = cx.threads().threads.len();

    let entropy = Vec::from_iter(cx.rng.sources().iter().map(|source| source.name()));
    let measured = cx.get::<Security>().measured.state_name();
    let address = address(cx.get::<Network>().stack());
    let disk = match cx.get::<Storage>().system_disk.layout() {
        Some(layout) => Text::<16>::format(format_args!("disk{}", layout.exchange.disk)),
        None if cx.get::<Storage>().layouts.locked_disks().next().is_some() => {
            Text::truncated("locked")
        }
        None => Text::format(format_args!("none in use")),
    };

    report
        .fields("system")
        .text("version", VERSION)
        .text("boot", path)
        .value("uptime_ns", uptime)
        .value("ready_at_ns", ready_at)
        .value("cores_online", online)
        .value("cores_present", present)
        .count("memory_total_bytes", total)
        .count("memory_free_bytes", free)
        .value("threads", threads)
        .text("entropy", &entropy.join(", "))
        .text("measured_boot", measured)
        .text("address", &address)
        .text("disk", &disk)
        .count("ticks", ticks)
        .count("tick_budget_overruns", overruns);
}

/// The kernel's first non-loopback IPv4 address.
fn address(network: &Stack) -> Text<24> {
    let is_external = |index: usize, tenant: Tenant| index != LOOPBACK && tenant == Tenant::KERNEL;
    let mut interfaces = network.interfaces();
    let address = interfaces.find_map(|(index, interface)| {
        let address = interface.ipv4.first();
        address.filter(|_| is_external(index, interface.tenant))
    });
    match address {
        Some(address) => Text::format(format_args!("{address}")),
        None => Text::format(format_args!("none")),
    }
}

/// Adds the table of rejections, unless it is empty.
fn add_rejections(cx: &KernelContext, report: &mut Report) {
    let columns = columns![name limit refused first_at_ns last_at_ns see];
    for rejection in cx.get::<Observer>().rejections.iter() {
        let mut table = report.continue_table("refused because a limit was reached", columns);
        table.row(cells! {
            format_args!("{}", LimitName(rejection.usage.name)), rejection.usage.capacity, rejection.count,
            rejection.first_at, rejection.last_at, rejection.detail_command()
        });
    }
}

fn add_consoles(cx: &KernelContext, report: &mut Report) {
    let mut table = report.table(
        "consoles",
        columns![name shell received_bytes sent_bytes dropped_bytes line_errors],
    );
    for (console, mode) in cx.snapshot.consoles.iter().zip(&cx.snapshot.modes) {
        let Some(console) = console else {
            continue;
        };
        table.row(cells! {
            console.name, mode_name(*mode), console.received_bytes, console.sent_bytes,
            console.receive_dropped_bytes, console.line_errors
        });
    }
}

const fn mode_name(mode: ShellMode) -> &'static str {
    match mode {
        ShellMode::Interactive => "interactive",
        ShellMode::Framed => "framed",
        ShellMode::FramedJson => "framed-json",
    }
}

fn add_warnings(cx: &KernelContext, report: &mut Report) {
    visit_warnings(cx, &mut |see, text| {
        let mut table = report.continue_table("warnings", columns![see warning]);
        table.row(cells! { see, text });
    });
}

fn add_missing(cx: &KernelContext, report: &mut Report) {
    let mut table = report.table("missing", columns![name reason]);
    let devices = cx.devices();
    for (what, reason) in cx
        .boot_view()
        .missing
        .iter()
        .filter(|it| !devices.provides_feature(it.0))
    {
        table.row(cells! { *what, *reason });
    }
    let add: &mut Visitor<'_> = &mut |what, reason| {
        table.row(cells! { what, reason });
    };
    visit_storage_faults(cx, add);
    visit_store_faults(cx, add);
    visit_device_faults(cx, add);
}

fn add_problems(cx: &KernelContext, report: &mut Report) {
    let config = &cx.boot_view().config;
    let mut table = report.table("configuration problems", columns![word reason]);
    for problem in &config.problems {
        table.row(cells! { problem.word.as_str(), problem.reason });
    }
    if config.problems_dropped > 0 {
        let more = format_args!("and {} more", config.problems_dropped);
        table.row(cells! { more, Value::Unknown });
    }
}

fn add_phases(cx: &KernelContext, report: &mut Report) {
    let mut table = report.table("tick", columns![phase budget_ns max_ns overruns]);
    for phase in &cx.tick.phases {
        table.row(cells! { phase.name, phase.budget, phase.longest, phase.overruns });
    }
}

fn add_near_limit(cx: &KernelContext, report: &mut Report) {
    let mut table = report.table(
        "near their limit",
        columns![name used high_water capacity high_water_ratio refused],
    );
    let usages = cx.usages();
    for usage in &usages {
        if usage.is_near_limit(NEAR_PERCENT) {
            table.row(cells! {
                usage.name, usage.used, usage.high_water, usage.capacity,
                Value::Ratio { of: usage.peak(), to: usage.capacity }, usage.refused
            });
        }
    }
}
