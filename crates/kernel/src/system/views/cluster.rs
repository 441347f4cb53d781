//! `cluster overview`, and the workloads and the storage of all nodes.

use super::tables::{
    CONTAINERS, ClusterRows, DISKS, MACHINES, NodeTable, POOLS, PROBLEMS, Row, TIMEOUT,
    UNSCHEDULED, VOLUMES,
};
use crate::cluster::streams::member_nodes;
use crate::security::users::Scope;
use crate::subsystem::*;
use crate::workloads::schedule::overview::{ClusterOverview, ServiceState, WorkloadKind};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::report::Report;
use rayos_base::sort::IndirectSort;
use rayos_monitoring::alert::rule::Severity;

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "cluster",
    actions! {
        "overview" [] "show the totals and the problems of all nodes", READ_ONLY, read_only_async(overview);
        "containers" [] "list the containers of all nodes",
            READ_ONLY, read_only_async(|call, cx, _| Ok(list(call, cx, &[CONTAINERS])));
        "vms" [] "list the virtual machines of all nodes",
            READ_ONLY, read_only_async(|call, cx, _| Ok(list(call, cx, &[MACHINES])));
        "storage" [] "show the pools and the disks of all nodes",
            READ_ONLY, read_only_async(|call, cx, _| Ok(list(call, cx, &[POOLS, DISKS])));
        "volumes" [] "list the volumes in the pools of all nodes",
            READ_ONLY, read_only_async(|call, cx, _| Ok(list(call, cx, &[VOLUMES])));
    },
)];

fn list(call: &Call, cx: &KernelContext, tables: &'static [&'static NodeTable]) -> CommandOutcome {
    let scope = Scope::of(cx, call.subject);
    CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let mut rows = ClusterRows::gather(&mut cx, tables).await;
        rows.limit_to(&scope);
        cx.with_report(|report| {
            rows.report_gaps(report);
            for &table in tables {
                rows.report_table(table, report);
            }
        });
        Ok(())
    })
}

fn overview(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let rows = ClusterRows::gather(&mut cx, &[UNSCHEDULED, POOLS, PROBLEMS]).await;
        cx.with(|cx, report| {
            add_totals(cx, &rows, report);
            rows.report_gaps(report);
            add_problems(&rows, report);
        });
        Ok(())
    }))
}

fn add_totals(cx: &KernelContext, rows: &ClusterRows, report: &mut Report) {
    let cluster = ClusterOverview::new(cx);
    let services_in = |state: ServiceState| {
        cluster
            .services
            .iter()
            .filter(|it| it.state == state)
            .count()
    };

    let mut fields = report.fields("totals");
    fields
        .value("nodes", member_nodes(cx).len())
        .value("nodes_up", cluster.nodes_up())
        .value("services", cluster.services.len())
        .value("services_running", services_in(ServiceState::Running))
        .value("services_stopped", services_in(ServiceState::Stopped))
        .value("services_completed", services_in(ServiceState::Completed));

    for (kind, total_key, running_key) in [
        (WorkloadKind::Container, "containers", "containers_running"),
        (WorkloadKind::Vm, "vms", "vms_running"),
    ] {
        let replicas = cluster
            .workloads
            .iter()
            .filter(|it| it.kind == kind && it.service.is_some());
        let mut total = replicas.clone().count() as u64;
        let mut running = replicas.filter(|it| it.is_running).count() as u64;
        for row in rows
            .of(UNSCHEDULED)
            .filter(|it| it.text("kind") == kind.name())
        {
            total = total.saturating_add(row.count("total"));
            running = running.saturating_add(row.count("running"));
        }
        fields.count(total_key, total).count(running_key, running);
    }

    for (key, column) in [
        ("pool_size_bytes", "size_bytes"),
        ("pool_used_bytes", "used_bytes"),
    ] {
        let sizes = rows.of(POOLS).map(|it| it.count(column));
        fields.count(key, sizes.fold(0, u64::saturating_add));
    }
}

/// Lists each problem once, with the nodes that report it. The worst comes first.
fn add_problems(rows: &ClusterRows, report: &mut Report) {
    let mut all = Vec::from_iter(rows.of(PROBLEMS));
    all.sort_indirect_by_key(|it| Reverse(Severity::parse(it.text("severity"))));
    let mut merged: Vec<(&Row, String)> = Vec::new();
    for row in all {
        let node = row.count("node");
        let text = row.text("problem");
        match merged.iter_mut().find(|(it, _)| it.text("problem") == text) {
            Some((_, nodes)) => *nodes += &format!(",{node}"),
            None => merged.push((row, node.to_string())),
        }
    }
    let mut table = report.table("problems", columns![severity nodes next problem]);
    for (row, nodes) in merged {
        table.row(
            cells! { row.text("severity"), nodes.as_str(), row.text("next"), row.text("problem") },
        );
    }
}
