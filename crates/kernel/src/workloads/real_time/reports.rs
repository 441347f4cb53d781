//! What `rt` shows: reservations, tasks, misses and the analysis.

use super::admission::online;
use super::options::TaskOptions;
use super::{Client, NamedTask, RealTime, cores};
use crate::subsystem::{Around, Call};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_realtime::analysis::{Check, Test};
use rayos_realtime::spec::{Algorithm, PERIOD_MAX, Resource, Work};
use rayos_realtime::task::Statistics;

/// Of a longer computation, the middle is left out.
const STEPS_SHOWN: usize = 6;

pub fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let own = around.get::<RealTime>();
    let reserve = Value::Ratio {
        of: own.reserve_percent,
        to: 100,
    };
    report
        .fields("real time")
        .counters(&own.counters)
        .value("ordinary_reserve_ratio", reserve);
    let mut table = report.table("cores", columns![core isolated tasks utilization_ratio]);
    for core in online(around) {
        let reserving = own
            .on(core)
            .filter(|it| it.spec.has_budget() && it.spec.group.is_none());
        let of = reserving
            .map(|it| it.spec.budget * PERIOD_MAX / it.spec.period)
            .sum();
        table.row(cells! { core, own.is_isolated[core], own.on(core).count(), Value::Ratio { of, to: PERIOD_MAX } });
    }
    Ok(())
}

pub fn tasks(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let own = around.get::<RealTime>();
    let mut table = report.table(
        "tasks",
        columns![name core policy class budget_ns period_ns deadline_ns work],
    );
    for task in &own.tasks {
        let spec = &task.spec;
        let time = |nanos| {
            if spec.has_budget() {
                Value::Count(nanos)
            } else {
                Value::Text("none")
            }
        };
        let policy = match spec.algorithm {
            _ if spec.work == Work::Service => "inherited".into(),
            it @ (Algorithm::FixedPriority | Algorithm::SporadicServer) => {
                format!("{} {}", it.name(), spec.priority)
            }
            it @ Algorithm::ProportionalShare => format!("{} {}", it.name(), spec.weight),
            it => it.name().into(),
        };
        let class = if spec.has_budget() {
            spec.strictness.name()
        } else {
            "none"
        };
        table.row(cells! {
            task.name.as_str(), task.id.core, policy.as_str(), class, time(spec.budget), time(spec.period),
            time(spec.deadline), work(own, task).as_str()
        });
    }
    let mut table = report.table(
        "measured",
        columns![name jobs misses throttled cpu_ns max_latency_ns max_response_ns],
    );
    // A service's time counts for its callers.
    for task in own.tasks.iter().filter(|it| it.spec.work != Work::Service) {
        if let Some(it) = cores(around)?.statistics(task.id) {
            table.row(cells! {
                task.name.as_str(), it.jobs, it.misses, it.throttled, it.ran, it.latency.longest(), it.response_max
            });
        }
    }
    Ok(())
}

fn work(own: &RealTime, task: &NamedTask) -> String {
    let name = |index| own.at(task.id.core, index).map_or("", |it| &it.name);
    let work = match (&task.client, task.spec.work) {
        (Some(Client::Tenant(tenant)), _) => format!("tenant {}", tenant.index()),
        (Some(Client::Container(name)), _) => format!("container {name}"),
        (Some(Client::Guest(name)), _) => format!("vm {name}"),
        (None, Work::Group) => "group".into(),
        (None, Work::Service) => "service".into(),
        (None, _) => "periodic".into(),
    };
    match (task.spec.group, task.spec.resource) {
        (Some(group), _) => format!("{work}, in {}", name(group)),
        (_, Some(Resource::Lock(lock))) => format!("{work}, lock {lock}"),
        (_, Some(Resource::Service(service))) => format!("{work}, calls {}", name(service)),
        _ => work,
    }
}

pub fn misses(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("misses", columns![due_at_ns task cause by took_ns]);
    for it in around.get::<RealTime>().misses.iter().rev() {
        table.row(cells! { it.miss.deadline, it.task.as_str(), it.cause, it.culprit.as_str(), it.miss.taken });
    }
    Ok(())
}

pub fn analyze(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let own = around.get::<RealTime>();
    let new = match call.arguments {
        [] => None,
        words => Some(own.place(&TaskOptions::read(words)?, around)?),
    };
    let mut table = report.table(
        "tests",
        columns![core test of blocking_ns needs_ns has_ns result steps],
    );
    let is_shown =
        |core: &usize| new.map_or(own.on(*core).next().is_some(), |(id, _)| id.core == *core);
    for core in online(around).into_iter().filter(is_shown) {
        for check in own.checks(core, new.map(|(id, spec)| (id.index, spec))) {
            let (test, subject) = own.describe(core, check.test);
            let result = match (check.is_passed(), check.is_required) {
                (true, _) => "ok",
                (false, true) => "refused",
                (false, false) => "may miss",
            };
            table.row(cells! {
                core, test, subject, check.blocking, check.needed, check.available, result, steps(&check).as_str()
            });
        }
    }
    Ok(())
}

fn steps(check: &Check) -> String {
    let shown = |step: &u64| Duration::from_nanos(*step).to_string();
    let mut words: Vec<_> = check.steps.iter().take(STEPS_SHOWN).map(shown).collect();
    if let Some([.., last]) = check.steps.get(STEPS_SHOWN..) {
        words[STEPS_SHOWN - 1] = "...".into();
        words.push(shown(last));
    }
    words.join(if matches!(check.test, Test::Utilization(_)) {
        " + "
    } else {
        ", "
    })
}

pub fn latency(statistics: &Statistics, report: &mut Report) {
    let times = &statistics.latency;
    report
        .fields("latency")
        .count("samples", times.count())
        .count("missed", statistics.misses)
        .value(
            "average_ns",
            times.sum().as_nanos().checked_div(times.count()),
        )
        .value("p50_ns", times.per_mille(500))
        .value("p99_ns", times.per_mille(990))
        .value("max_ns", times.longest());
}
