//! `status`: whether everything is all right, and what to type next.
//!
//! Invariant: the summary takes at most ten lines of 60 columns: three for the worst problem, one for each other field.

mod all;
mod lacks;

use crate::cluster::kv::Database;
use crate::observe::Lookup;
use crate::observe::monitor::firing_alerts;
use crate::observe::problems::{self, Problem};
use crate::storage::Storage;
use crate::subsystem::*;
use crate::workloads::schedule::overview::{
    ClusterOverview, WorkloadKind, is_memory_uneven, restarted_by_drain,
};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::report::{Report, Table};
use rayos_base::sort::IndirectSort;
use rayos_monitoring::alert::rule::Severity;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "status",
    "show whether everything is all right, and what to do next",
    "status problems lists every problem. status all shows this node in detail: missing devices, consoles, the control loop, and tables that are or were 80 % full.",
    &[sole_action(
        &[optional(
            "VIEW",
            ArgumentKind::Keyword(&["problems", "all"]),
        )],
        READ_ONLY,
        read_only(run),
    )],
).with_examples(&["status", "status problems"])];

/// The columns that are left for a value on a narrow console.
const VALUE_WIDTH: usize = 60 - "workloads  ".len();
const PROBLEM_COLUMNS: &[&str] = columns![severity next problem];

fn run(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    if call.text(0) == Some("all") {
        all::add_all(cx, report);
        return Ok(());
    }
    let cluster = ClusterOverview::new(cx);
    let mut problems = problems::find(cx, &cluster);
    for alert in firing_alerts(cx) {
        let summary = alert.summary;
        problems.push(Problem::new(alert.severity, summary.text, summary.see));
    }
    problems.sort_indirect_by_key(|it| Reverse(it.severity));

    // This is only advice, so it is not among the problems that the monitor keeps looking for.
    if is_memory_uneven(cx) {
        let text = "some nodes have much more memory in use than others";
        problems.push(Problem::new(Severity::Info, text, "schedule rebalance"));
    }

    let mut lacking = Vec::new();
    for lack in lacks::find(cx, &cluster) {
        lacking.push(lack.name);
        problems.push(lack.note);
    }
    // This note may be there for good, so it must not hide the others from the summary.
    problems.extend(drain_note(cx));

    if call.text(0) == Some("problems") {
        add_problems(&problems, report.table("problems", PROBLEM_COLUMNS));
    } else {
        add_summary(cx, &cluster, &problems, &lacking, report);
        add_counts(cx, &cluster, report);
        add_problems(&problems, report.data_table("problems", PROBLEM_COLUMNS));
    }
    Ok(())
}

fn drain_note(cx: &KernelContext) -> Option<Problem> {
    let services = restarted_by_drain(cx);
    let next = format!("schedule show {}", services.first()?);
    let names = services.join(", ");
    let text = format!("a drain or an update restarts these, because they cannot migrate: {names}");
    Some(Problem::new(Severity::Info, text, &next))
}

fn add_summary(
    cx: &KernelContext,
    cluster: &ClusterOverview,
    problems: &[Problem],
    lacking: &[&str],
    report: &mut Report,
) {
    let mut serious = problems.iter().filter(|it| it.severity > Severity::Info);
    let worst = serious.next();
    let mut fields = report.fields("");
    fields.text("health", worst.map_or("ok", |it| it.severity.name()));
    for (key, text) in [
        ("nodes", nodes(cluster)),
        ("workloads", workloads(cluster)),
        ("storage", storage(cx)),
        ("alerts", alerts(cx)),
    ] {
        fields.text(key, &truncate(&text, VALUE_WIDTH));
    }
    // Beside a problem, the summary has no line left for this.
    if worst.is_none() && !lacking.is_empty() {
        fields.text("lacks", &lacking.join(", "));
    }

    let Some(first) = problems.first() else {
        fields.text(
            "next",
            if cluster.workloads.is_empty() {
                "tour"
            } else {
                "ps"
            },
        );
        return;
    };

    // Wrapping at spaces can spread two lines' worth of text over three.
    let text = truncate(&first.text, 2 * VALUE_WIDTH);
    fields.text(if worst.is_some() { "problem" } else { "note" }, &text);
    if let more @ 1.. = serious.count() {
        fields.value("also", format_args!("{more} more; see status problems"));
    }
    fields.text("next", &first.next);
}

fn nodes(cluster: &ClusterOverview) -> String {
    let mut text = format!("{} of {} up", cluster.nodes_up(), cluster.nodes.len());
    if let Some(own) = cluster.nodes.iter().find(|it| it.is_self) {
        text += &format!("; this is node {}", own.number);
        text.extend(own.address.map(|it| format!(" at {it}")));
    }
    text
}

fn workloads(cluster: &ClusterOverview) -> String {
    let counts = [
        (cluster.services.len(), "service"),
        (cluster.running(WorkloadKind::Container), "container"),
        (cluster.running(WorkloadKind::Vm), "VM"),
    ];
    let [services, containers, vms] =
        counts.map(|(count, noun)| format!("{count} {noun}{}", if count == 1 { "" } else { "s" }));
    format!("{services}; {containers} and {vms} running")
}

fn storage(cx: &KernelContext) -> String {
    let storage = cx.get::<Storage>();
    if storage.system_disk.layout().is_none() {
        return "no disk in use".into();
    }
    let describe = |space: Option<(u64, u64)>| match space {
        Some((used, total)) => format!("{} % full", used.saturating_mul(100) / total.max(1)),
        None => "unavailable".into(),
    };
    let pool = storage.pool_space();
    let store = cx.get::<Database>().space();
    format!("pool {}, store {}", describe(pool), describe(store))
}

fn alerts(cx: &KernelContext) -> String {
    let mut names = Vec::from_iter(firing_alerts(cx).map(|it| it.name));
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    match count {
        0 => "none".into(),
        count => format!("{count} firing: {}", names.join(", ")),
    }
}

/// Adds the numbers behind the summary, for scripts.
fn add_counts(cx: &KernelContext, cluster: &ClusterOverview, report: &mut Report) {
    let columns = columns![
        nodes nodes_up services containers_running vms_running alerts_firing
        pool_used_bytes pool_total_bytes store_used_bytes store_total_bytes
    ];
    let (pool_used, pool_total) = cx.get::<Storage>().pool_space().unzip();
    let (store_used, store_total) = cx.get::<Database>().space().unzip();
    report.data_table("counts", columns).row(cells! {
        cluster.nodes.len(), cluster.nodes_up(), cluster.services.len(),
        cluster.running(WorkloadKind::Container), cluster.running(WorkloadKind::Vm),
        firing_alerts(cx).count(), pool_used, pool_total, store_used, store_total
    });
}

fn add_problems(problems: &[Problem], mut table: Table<'_>) {
    for it in problems {
        table.row(cells! { it.severity.name(), it.next.as_str(), it.text.as_str() });
    }
}

/// Shortens `text` to `width` columns. Characters that may take more than one column become `?`.
fn truncate(text: &str, width: usize) -> String {
    let mut text = text.replace(|it| !matches!(it, ' '..='~'), "?");
    if text.len() > width {
        text.replace_range(width - "...".len().., "...");
    }
    text
}
