//! `io`: disk queues and their schedulers.

use super::disk::{disk_of, measuring};
use crate::storage::Storage;
use crate::storage::measure;
use crate::subsystem::*;
use rayos_base::histogram::Histogram;
use rayos_base::limits::BLOCK_REQUESTS_MAX;
use rayos_base::limits::{IO_REQUESTS_MAX, MEASURE_DEPTH_MAX};
use rayos_base::quantity::Quantity;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_base::unit::Unit;
use rayos_block::queue::QueueView;
use rayos_block::queues::Change;
use rayos_block::schedulers::Policy;
use rayos_block::{Priority, Queues};

const DEPTH: Word = Word::Number {
    least: 1,
    most: BLOCK_REQUESTS_MAX as u64,
};
const DISK: Argument = required("DISK", Word::Text);

pub const ROWS: Rows = &[command(
    Group::Storage,
    "io",
    "show and tune the disk queues and their schedulers",
    "Every disk request goes through the disk's queue. io bench reads from a disk with each scheduler in turn; disk bench measures the disk itself.",
    actions! {
        "status" [] "show the queues and the tenants' limits", LOOK, look(status);
        "policy" [] "show the scheduler of each disk, and the available ones", LOOK, look(policy);
        "policy set" [DISK, required("SCHEDULER", Word::Keyword(&Policy::NAMES))]
            "set the scheduler of a disk", ADMINISTER, change(set_policy);
        "queues" [] "show how full the queues are", LOOK, look(queues);
        "stats" [] "show request counters and latencies", LOOK, look(stats);
        "depth" [DISK, required("COUNT", DEPTH)] "set how many requests a disk gets at a time",
            ADMINISTER, change(set_depth);
        "limit" [required("TENANT", Word::Tenant { least: 1 }), required("LIMIT", Word::Text)]
            "limit a tenant's bytes per second on each disk; none removes the limit",
            ADMINISTER, change(set_limit);
        "bench" [DISK, optional("LOAD", Word::Keyword(measure::READS))]
            "compare all schedulers on a disk; it is only read, for a second each",
            ADMINISTER, change(bench);
    },
)];

/// The load that `io bench` compares with.
const LOAD_USUAL: &str = "randread-4k";
/// Removes a limit.
const NONE: &str = "none";

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        disk scheduler waiting held_back in_flight depth requests merged_ratio failed
    ];
    let mut table = report.table("queues", columns);
    visit(around, &mut |name, policy, view| {
        table.row(cells! {
            name, policy.name(), view.waiting, view.held_back, view.in_flight, view.depth,
            view.counts.submitted, merged_ratio(view), view.counts.errors
        });
    });
    let queues = &around.get::<Storage>().queues;
    let limits = Tenant::all().filter_map(|tenant| Some((tenant, queues.limit(tenant)?)));
    let mut limits = limits.peekable();
    if limits.peek().is_some() {
        let mut table = report.table("limits", &["tenant", "limit_bytes_per_s"]);
        for (tenant, limit) in limits {
            table.row(&[tenant.index().into(), limit.into()]);
        }
    }
    Ok(())
}

fn policy(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("disks", &["disk", "scheduler"]);
    visit(around, &mut |name, policy, _| {
        table.row(&[name.into(), policy.name().into()]);
    });
    let mut table = report.table("schedulers", &["scheduler", "order"]);
    for policy in Policy::ALL {
        table.row(&[policy.name().into(), policy.about().into()]);
    }
    Ok(())
}

fn queues(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        disk waiting held_back to_flush in_flight depth in_flight_high_water high_water
        capacity refused
    ];
    let mut table = report.table("queues", columns);
    visit(around, &mut |name, _, view| {
        table.row(cells! {
            name, view.waiting, view.held_back, view.waiting_to_flush, view.in_flight, view.depth,
            view.counts.in_flight_high_water, view.counts.high_water, IO_REQUESTS_MAX,
            view.counts.refused
        });
    });
    const COLUMNS: [&str; 5] = ["disk", "urgent", "real_time", "best_effort", "idle"];
    const { assert!(COLUMNS.len() == Priority::CLASSES.len() + 1) };
    let mut table = report.table("waiting by priority class", &COLUMNS);
    visit(around, &mut |name, _, view| {
        let [urgent, real_time, best_effort, idle] = view.waiting_by_class.map(Value::from);
        table.row(&[name.into(), urgent, real_time, best_effort, idle]);
    });
    let columns = columns![disk requests_max pieces_max transfer_max_bytes write_cache starts];
    let mut table = report.table("device limits", columns);
    for SeenDisk { facts, .. } in &around.seen.disks {
        table.row(cells! {
            facts.name, facts.requests_max, facts.pieces_max, facts.transfer_bytes_max,
            facts.has_write_cache, u64::from(facts.starts)
        });
    }
    Ok(())
}

fn stats(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![
        disk submitted done failed transfers merged retried overdue refused answers_ignored
    ];
    let mut table = report.table("requests", columns);
    visit(around, &mut |name, _, view| {
        let counts = view.counts;
        table.row(cells! {
            name, counts.submitted, counts.done, counts.errors, counts.transfers, counts.merged,
            counts.retried, counts.overdue, counts.refused, counts.answers_ignored
        });
    });
    let columns = &["disk", "kind", "count", "p50_us", "p99_us", "longest_us"];
    let mut table = report.table("latency", columns);
    visit(around, &mut |name, _, view| {
        let kinds = [
            ("reads", &view.counts.read_latency),
            ("writes", &view.counts.write_latency),
            ("flushes", &view.counts.flush_latency),
        ];
        let real_time =
            Some(("real-time", &view.counts.real_time_latency)).filter(|(_, it)| it.count() > 0);
        for (kind, times) in kinds.into_iter().chain(real_time) {
            let [p50, p99, longest] = figures(times);
            table.row(cells! { name, kind, times.count(), p50, p99, longest });
        }
    });
    Ok(())
}

fn figures(times: &Histogram) -> [Value<'static>; 3] {
    let value = |taken: Option<Duration>| taken.map_or(Value::Unknown, |it| it.as_micros().into());
    [times.per_mille(500), times.per_mille(990), times.longest()].map(value)
}

fn merged_ratio(view: &QueueView<'_>) -> Value<'static> {
    match view.counts.done {
        0 => Value::Unknown,
        to => Value::Ratio {
            of: view.counts.merged,
            to,
        },
    }
}

/// Visits the queue of each disk.
fn visit(around: &Around, visit: &mut dyn FnMut(&'static str, Policy, &QueueView<'_>)) {
    let queues: &Queues = &around.get::<Storage>().queues;
    for SeenDisk { index, facts, .. } in &around.seen.disks {
        if let (Some(queue), Some(policy)) = (queues.queue(*index), queues.policy(*index)) {
            visit(facts.name, policy, &queue.view());
        }
    }
}

fn set_policy(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let disk = disk_of(call, around)?;
    let Some(policy) = call.text(1).and_then(Policy::parse) else {
        // The catalog lets only names of schedulers through.
        return Ok(Then::Done);
    };
    report
        .fields("")
        .text("disk", call.text(0).unwrap_or_default())
        .text("scheduler", policy.name());
    apply(around, Change::Policy { disk, policy })
}

fn set_depth(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let disk = disk_of(call, around)?;
    let depth = call.number(1).unwrap_or(1) as usize;
    report
        .fields("")
        .text("disk", call.text(0).unwrap_or_default())
        .value("depth", depth);
    apply(around, Change::Depth { disk, depth })
}

fn set_limit(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let Some(tenant) = call.tenant(0) else {
        // The catalog lets only tenants through.
        return Ok(Then::Done);
    };
    let word = call.text(1).unwrap_or_default();
    let bytes_per_s = match word {
        NONE => None,
        word => Some(read_limit(word).ok_or_else(|| Failure::not_a_limit(word, "bytes/s"))?),
    };
    report
        .fields("")
        .value("tenant", tenant.index())
        .value("limit_bytes_per_s", limit_value(bytes_per_s));
    let change = Change::Limit {
        tenant,
        bytes_per_s,
    };
    apply(around, change)
}

fn apply(around: &mut Around, change: Change) -> Result<Then, Failure> {
    let now = around.now();
    around.get_mut::<Storage>().queues.apply(now, change)?;
    Ok(Then::Done)
}

fn limit_value(limit: Option<u64>) -> Value<'static> {
    limit.map_or(Value::Text(NONE), Value::Count)
}

/// A whole number of bytes, one at least: with none a second nothing would ever end.
fn read_limit(word: &str) -> Option<u64> {
    let Quantity {
        numerator,
        denominator,
    } = Quantity::parse(word, Unit::Bytes)?;
    let denominator = i128::from(denominator);
    let is_whole = numerator > 0 && numerator % denominator == 0;
    is_whole.then(|| u64::try_from(numerator / denominator).ok())?
}

fn bench(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let disk = disk_of(call, around)?;
    let load = call.text(1).unwrap_or(LOAD_USUAL);
    let wish = measure::Wish {
        disk,
        seconds: 1,
        load: measure::READS.iter().find(|name| **name == load).copied(),
        // With less there is nothing to choose from.
        depth: Some(MEASURE_DEPTH_MAX),
        permission: None,
        compared_with: around.get::<Storage>().queues.policy(disk),
    };
    Ok(measuring(wish))
}
