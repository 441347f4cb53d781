//! `io`: disk queues and their schedulers.

use super::disk::{disk_argument, run_benchmark};
use crate::storage::benchmark;
use crate::storage::limits::DISK_BENCH_DEPTH_MAX;
use crate::storage::queue_config::{IoLimitConfig, QueueConfig, parse_rate_limit};
use crate::storage::{Lookup, Storage};
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use rayos_base::histogram::Histogram;
use rayos_base::limits::BLOCK_REQUESTS_MAX;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_base::unit::Unit;
use rayos_block::limits::IO_REQUESTS_MAX;
use rayos_block::queue::BlockQueueView;
use rayos_block::schedulers::IoPolicy;
use rayos_block::{BlockQueues, IoPriority};

const DEPTH: ArgumentKind = ArgumentKind::Number {
    min: 1,
    max: BLOCK_REQUESTS_MAX as u64,
};
const DISK: Argument = required("DISK", ArgumentKind::Text);
const LOAD: Argument =
    optional("LOAD", ArgumentKind::Keyword(benchmark::READ_LOAD_NAMES)).named("--load");

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Storage,
    "io",
    "show and tune the disk queues and their schedulers",
    "Every disk request goes through the disk's queue. io bench reads from a disk with each scheduler in turn; disk bench measures the disk itself.",
    actions! {
        "status" [] "show the queues and the tenants' limits", READ_ONLY, read_only(status);
        "policy" [] "show the scheduler of each disk, and the available ones", READ_ONLY, read_only(policy);
        "policy set" [DISK, required("SCHEDULER", ArgumentKind::Keyword(&IoPolicy::NAMES))]
            "set the scheduler of a disk", ADMINISTER, mutating(set_policy);
        "queues" [] "show how full the queues are", READ_ONLY, read_only(queues);
        "stats" [] "show request counters and latencies", READ_ONLY, read_only(stats);
        "depth" [DISK, required("COUNT", DEPTH)] "set how many requests a disk gets at a time",
            ADMINISTER, mutating(set_depth);
        "limit" [required("TENANT", ArgumentKind::Tenant { min: 1 }), required("LIMIT", ArgumentKind::Text)]
            "limit a tenant's bytes per second on each disk; none removes the limit",
            ADMINISTER, mutating(set_limit);
        "bench" [DISK, LOAD]
            "compare all schedulers on a disk; it is only read, for a second each",
            ADMINISTER, mutating(bench);
    },
).with_examples(&["io policy set disk0 bfq", "io stats"])];

/// Default load of `io bench`.
const DEFAULT_LOAD: &str = "randread-4k";

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        disk scheduler waiting throttled in_flight depth requests merged_ratio failed
    ];
    let mut table = report.table("queues", columns);
    visit(cx, &mut |name, policy, view| {
        table.row(cells! {
            name, policy.name(), view.waiting, view.throttled, view.in_flight, view.depth,
            view.counts.submitted, merged_ratio(view), view.counts.errors
        });
    });
    let queues = &cx.get::<Storage>().queues;
    let limits = Tenant::all().filter_map(|tenant| Some((tenant, queues.bandwidth_limit(tenant)?)));
    let mut limits = limits.peekable();
    if limits.peek().is_some() {
        let mut table = report.table("limits", columns![tenant limit_bytes_per_s]);
        for (tenant, limit) in limits {
            table.row(cells! { tenant.index(), limit });
        }
    }
    Ok(())
}

fn policy(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("disks", columns![disk scheduler]);
    visit(cx, &mut |name, policy, _| {
        table.row(cells! { name, policy.name() });
    });
    let mut table = report.table("schedulers", columns![scheduler order]);
    for policy in IoPolicy::ALL {
        table.row(cells! { policy.name(), policy.description() });
    }
    Ok(())
}

fn queues(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        disk waiting throttled to_flush in_flight depth in_flight_high_water high_water
        capacity refused
    ];
    let mut table = report.table("queues", columns);
    visit(cx, &mut |name, _, view| {
        table.row(cells! {
            name, view.waiting, view.throttled, view.waiting_to_flush, view.in_flight, view.depth,
            view.counts.in_flight_high_water, view.counts.high_water, IO_REQUESTS_MAX,
            view.counts.refused
        });
    });
    const COLUMNS: [&str; 5] = ["disk", "urgent", "real_time", "best_effort", "idle"];
    const { assert!(COLUMNS.len() == IoPriority::CLASSES.len() + 1) };
    let mut table = report.table("waiting by priority class", &COLUMNS);
    visit(cx, &mut |name, _, view| {
        let [urgent, real_time, best_effort, idle] = view.waiting_by_class.map(Value::from);
        table.row(cells! { name, urgent, real_time, best_effort, idle });
    });
    let columns = columns![disk requests_max segments_max transfer_max_bytes write_cache starts];
    let mut table = report.table("device limits", columns);
    for DiskSummary { info, .. } in &cx.snapshot.disks {
        table.row(cells! {
            info.name, info.requests_max, info.segments_max, info.transfer_bytes_max,
            info.has_write_cache, u64::from(info.starts)
        });
    }
    Ok(())
}

fn stats(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        disk submitted done failed transfers merged retried overdue refused answers_ignored
    ];
    let mut table = report.table("requests", columns);
    visit(cx, &mut |name, _, view| {
        let counts = view.counts;
        table.row(cells! {
            name, counts.submitted, counts.done, counts.errors, counts.transfers, counts.merged,
            counts.retried, counts.overdue, counts.refused, counts.answers_ignored
        });
    });
    let columns = columns![disk kind count p50_us p99_us max_us];
    let mut table = report.table("latency", columns);
    visit(cx, &mut |name, _, view| {
        let kinds = [
            ("reads", &view.counts.read_latency),
            ("writes", &view.counts.write_latency),
            ("flushes", &view.counts.flush_latency),
        ];
        let real_time =
            Some(("real-time", &view.counts.real_time_latency)).filter(|(_, it)| it.count() > 0);
        for (kind, times) in kinds.into_iter().chain(real_time) {
            let [p50, p99, longest] = latency_values(times);
            table.row(cells! { name, kind, times.count(), p50, p99, longest });
        }
    });
    Ok(())
}

fn latency_values(times: &Histogram) -> [Value<'static>; 3] {
    let value = |taken: Option<Duration>| taken.map_or(Value::Unknown, |it| it.as_micros().into());
    [
        times.quantile_per_mille(500),
        times.quantile_per_mille(990),
        times.longest(),
    ]
    .map(value)
}

fn merged_ratio(view: &BlockQueueView<'_>) -> Value<'static> {
    match view.counts.done {
        0 => Value::Unknown,
        to => Value::Ratio {
            of: view.counts.merged,
            to,
        },
    }
}

/// Visits the queue of each disk.
fn visit(cx: &KernelContext, visit: &mut dyn FnMut(&'static str, IoPolicy, &BlockQueueView<'_>)) {
    let queues: &BlockQueues = &cx.get::<Storage>().queues;
    for DiskSummary { index, info, .. } in &cx.snapshot.disks {
        if let (Some(queue), Some(policy)) = (queues.queue(*index), queues.policy(*index)) {
            visit(info.name, policy, &queue.view());
        }
    }
}

fn set_policy(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    disk_argument(call, cx)?;
    let [disk, policy] = [0, 1].map(|it| String::from(call.text(it).unwrap_or_default()));
    configure(call, cx, move |config, _| {
        config.update(&disk, |it: &mut QueueConfig| {
            it.policy = Some(policy.clone())
        });
        Ok(format!("scheduler of {disk} set to {policy}"))
    })
}

fn set_depth(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    disk_argument(call, cx)?;
    let disk = String::from(call.text(0).unwrap_or_default());
    let depth = call.number(1).unwrap_or(1);
    configure(call, cx, move |config, _| {
        config.update(&disk, |it: &mut QueueConfig| it.depth = Some(depth));
        Ok(format!("depth of {disk} set to {depth}"))
    })
}

fn set_limit(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let tenant = invariant!(some call.tenant(0), "the argument was validated");
    let word = call.text(1).unwrap_or_default();
    let bytes_per_s = parse_rate_limit(word, Unit::Bytes, "bytes/s")?;
    let shown = bytes_per_s.map_or("none".into(), |it| format!("{it} bytes/s"));
    let answer = format!("limit of tenant {tenant} set to {shown}");
    if tenant.is_temporary() {
        let now = cx.now();
        let queues = &mut cx.get_mut::<Storage>().queues;
        queues.set_bandwidth_limit(now, tenant, bytes_per_s);
        report.text("").line(&*answer).line(TEMPORARY_TENANT_NOTE);
        return Ok(CommandOutcome::Done);
    }
    let name = format!("tenant-{tenant}");
    let rate = bytes_per_s.map(|_| word.into());
    configure(call, cx, move |config, _| {
        config.update(&name, |it: &mut IoLimitConfig| it.rate = rate.clone());
        Ok(answer.clone())
    })
}

fn bench(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let disk = disk_argument(call, cx)?;
    let load = call.text(LOAD).unwrap_or(DEFAULT_LOAD);
    let request = benchmark::DiskBenchConfig {
        disk,
        seconds: 1,
        load: benchmark::READ_LOAD_NAMES
            .iter()
            .find(|name| **name == load)
            .copied(),
        // Use the maximum depth, so that the scheduler has requests to reorder.
        depth: Some(DISK_BENCH_DEPTH_MAX),
        permission: None,
        compared_with: cx.get::<Storage>().queues.policy(disk),
    };
    Ok(run_benchmark(request))
}
