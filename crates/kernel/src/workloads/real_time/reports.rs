//! Output of `rt`: reservations, tasks, misses and the analysis.

use super::commands::TaskOptions;
use super::{Client, Lookup, NamedTask, RealTime, cores, online_cores};
use crate::subsystem::{Call, KernelContext};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_realtime::analysis::{SchedulabilityCheck, SchedulabilityTest};
use rayos_realtime::spec::{PERIOD_MAX, RealTimeWork, Resource, SchedulingAlgorithm};
use rayos_realtime::task::RealTimeStatistics;

/// The number of computation steps that are shown. The middle of a longer computation is left out.
const STEPS_SHOWN: usize = 6;

pub(super) fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let real_time = cx.get::<RealTime>();
    let reserve = Value::Ratio {
        of: real_time.reserve_percent,
        to: 100,
    };
    report
        .fields("real time")
        .counters(&real_time.counters)
        .value("ordinary_reserve_ratio", reserve);
    let mut table = report.table("cores", columns![core isolated tasks utilization_ratio]);
    for core in online_cores(cx) {
        let reserving = real_time
            .on(core)
            .filter(|it| it.spec.has_budget() && it.spec.group.is_none());
        let of = reserving
            .map(|it| it.spec.budget * PERIOD_MAX / it.spec.period)
            .sum();
        table.row(cells! { core, real_time.is_isolated[core], real_time.on(core).count(), Value::Ratio { of, to: PERIOD_MAX } });
    }
    Ok(())
}

pub(super) fn tasks(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let real_time = cx.get::<RealTime>();
    let mut table = report.table(
        "tasks",
        columns![name core policy class budget_ns period_ns deadline_ns work],
    );
    for task in &real_time.tasks {
        let spec = &task.spec;
        let time = |nanos| {
            if spec.has_budget() {
                Value::Count(nanos)
            } else {
                Value::Text("none")
            }
        };
        let policy = match spec.algorithm {
            _ if spec.work == RealTimeWork::Service => "inherited".into(),
            it @ (SchedulingAlgorithm::FixedPriority | SchedulingAlgorithm::SporadicServer) => {
                format!("{} {}", it.name(), spec.priority)
            }
            it @ SchedulingAlgorithm::ProportionalShare => format!("{} {}", it.name(), spec.weight),
            it => it.name().into(),
        };
        let class = if spec.has_budget() {
            spec.strictness.name()
        } else {
            "none"
        };
        table.row(cells! {
            task.name.as_str(), task.id.core, policy.as_str(), class, time(spec.budget), time(spec.period),
            time(spec.deadline), work(real_time, task).as_str()
        });
    }

    let mut table = report.table(
        "measured",
        columns![name jobs misses throttled cpu_ns max_latency_ns max_response_ns],
    );
    // Omit services, because their time is charged to their callers.
    for task in real_time
        .tasks
        .iter()
        .filter(|it| it.spec.work != RealTimeWork::Service)
    {
        if let Some(it) = cores(cx)?.statistics(task.id) {
            table.row(cells! {
                task.name.as_str(), it.jobs, it.misses, it.throttled, it.ran, it.latency.longest(), it.response_max
            });
        }
    }
    Ok(())
}

fn work(real_time: &RealTime, task: &NamedTask) -> String {
    let name = |index| real_time.at(task.id.core, index).map_or("", |it| &it.name);
    let work = match (&task.options.client, task.spec.work) {
        (Some(Client::Tenant(tenant)), _) => format!("tenant {}", tenant.index()),
        (Some(Client::Container(name)), _) => format!("container {name}"),
        (Some(Client::Guest(name)), _) => format!("vm {name}"),
        (None, RealTimeWork::Group) => "group".into(),
        (None, RealTimeWork::Service) => "service".into(),
        (None, _) => "periodic".into(),
    };
    match (task.spec.group, task.spec.resource) {
        (Some(group), _) => format!("{work}, in {}", name(group)),
        (_, Some(Resource::Lock(lock))) => format!("{work}, lock {lock}"),
        (_, Some(Resource::Service(service))) => format!("{work}, calls {}", name(service)),
        _ => work,
    }
}

pub(super) fn misses(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("misses", columns![due_at_ns task cause by took_ns]);
    for it in cx.get::<RealTime>().misses.iter().rev() {
        table.row(cells! { it.miss.deadline, it.task.as_str(), it.cause, it.culprit.as_str(), it.miss.culprit_time });
    }
    Ok(())
}

pub(super) fn analyze(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let real_time = cx.get::<RealTime>();
    let new = match call.arguments {
        [] => None,
        arguments => Some(real_time.find_slot(&TaskOptions::read(arguments)?, cx)?),
    };
    let mut table = report.table(
        "tests",
        columns![core test subject blocking_ns demand_ns available_ns result steps],
    );
    let is_shown = |core: &usize| match new {
        Some((id, _)) => id.core == *core,
        None => real_time.on(*core).next().is_some(),
    };
    for core in online_cores(cx).into_iter().filter(is_shown) {
        for check in real_time.checks(core, new.map(|(id, spec)| (id.index, spec))) {
            let (test, subject) = real_time.describe(core, check.test);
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

fn steps(check: &SchedulabilityCheck) -> String {
    let shown = |step: &u64| Duration::from_nanos(*step).to_string();
    let mut terms: Vec<_> = check.steps.iter().take(STEPS_SHOWN).map(shown).collect();
    if check.steps.len() > STEPS_SHOWN
        && let Some(last) = check.steps.last()
    {
        terms[STEPS_SHOWN - 1] = "...".into();
        terms.push(shown(last));
    }
    match check.test {
        SchedulabilityTest::Utilization(_) => terms.join(" + "),
        _ => terms.join(", "),
    }
}

pub(super) fn latency(statistics: &RealTimeStatistics, report: &mut Report) {
    let times = &statistics.latency;
    report
        .fields("latency")
        .count("samples", times.count())
        .count("missed", statistics.misses)
        .value("avg_ns", times.sum().as_nanos().checked_div(times.count()))
        .value("p50_ns", times.quantile_per_mille(500))
        .value("p99_ns", times.quantile_per_mille(990))
        .value("max_ns", times.longest());
}
