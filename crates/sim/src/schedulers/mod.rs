//! Compares I/O schedulers: the kernel's own queue, simulated disks, simulated time.
//!
//! Every scheduler gets the same requests. Throughput and latency come from the models, so they are the same on every
//! machine and in every run; only CPU time per request is measured.

mod disk;
mod round;
mod workload;

pub use round::{Outcome, RoundConfig};
pub use workload::{SHARES, Workload};

use crate::disk::ModelKind;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_block::schedulers::IoPolicy;
use round::Round;

const USUAL: &[&str] = &[
    "scheduler",
    "model",
    "requests_per_s",
    "bytes_per_s",
    "p50_us",
    "p99_us",
    "merged_ratio",
    "cpu_ns",
];
const FLOOD: &[&str] = &[
    "scheduler",
    "model",
    "requests_per_s",
    "bytes_per_s",
    "p50_us",
    "p99_us",
    "merged_ratio",
    "cpu_ns",
    "deadlines",
    "missed",
];
const SHARED: &[&str] = &[
    "scheduler",
    "model",
    "requests_per_s",
    "bytes_per_s",
    "p50_us",
    "p99_us",
    "merged_ratio",
    "cpu_ns",
    "first_ratio",
    "second_ratio",
    "third_ratio",
];

/// Runs a workload with a scheduler on a disk of that kind.
pub fn run(setting: RoundConfig) -> Outcome {
    let mut round = Round::boxed(setting);
    let began = std::time::Instant::now();
    while !round.is_over() {
        round.step();
    }
    round.outcome(began.elapsed())
}

/// Runs the selected schedulers on the selected workloads; `None` selects all.
pub fn compare(policy: Option<IoPolicy>, workload: Option<Workload>) -> Report {
    let mut outcomes = Vec::new();
    let workloads = Workload::ALL.into_iter();
    for workload in workloads.filter(|it| workload.is_none_or(|wanted| wanted == *it)) {
        for kind in ModelKind::ALL {
            let policies = IoPolicy::ALL.into_iter();
            let wanted = policies.filter(|it| policy.is_none_or(|wanted| wanted == *it));
            outcomes.extend(wanted.map(|policy| {
                run(RoundConfig {
                    policy,
                    workload,
                    kind,
                })
            }));
        }
    }
    let mut report = Report::new();
    fill(&outcomes, &mut report);
    report
}

pub fn fill(outcomes: &[Outcome], report: &mut Report) {
    report
        .text("")
        .line("the disks and their times are simulated; only cpu_ns, per request, was measured on this machine");
    for workload in Workload::ALL {
        let rows = outcomes.iter();
        let mut rows = rows.filter(|it| it.setting.workload == workload).peekable();
        if rows.peek().is_none() {
            continue;
        }
        let columns = match workload {
            Workload::Flood | Workload::RealTime => FLOOD,
            Workload::Shares => SHARED,
            _ => USUAL,
        };
        let mut table = report.table(workload.title(), columns);
        for outcome in rows {
            let values = row(outcome);
            table.row(&values[..columns.len()]);
        }
    }
}

/// Builds a result row, sized for the table with the most columns.
fn row(outcome: &Outcome) -> [Value<'static>; SHARED.len()] {
    let per_s = |count: u64| match outcome.took.as_nanos() {
        0 => Value::Unknown,
        nanos => Value::Count((u128::from(count) * 1_000_000_000 / u128::from(nanos)) as u64),
    };
    let micros = |taken: Option<Duration>| taken.map_or(Value::Unknown, |it| it.as_micros().into());
    let cpu = Value::Count(outcome.cpu_time.as_nanos() as u64 / outcome.requests.max(1));
    let part = |of: u64, to: u64| Value::Ratio { of, to };
    let total: u64 = outcome.shares.iter().sum();
    let share = |index: usize| part(outcome.shares[index], total);
    let special = match outcome.setting.workload {
        Workload::Shares => [0, 1, 2].map(share),
        _ => [
            outcome.deadlines.into(),
            outcome.missed.into(),
            Value::Unknown,
        ],
    };
    const { assert!(SHARES.len() == 3) };
    let [first, second, third] = special;
    [
        outcome.setting.policy.name().into(),
        outcome.setting.kind.name().into(),
        per_s(outcome.requests),
        per_s(outcome.bytes),
        micros(outcome.p50),
        micros(outcome.p99),
        part(outcome.merged, outcome.requests),
        cpu,
        first,
        second,
        third,
    ]
}
