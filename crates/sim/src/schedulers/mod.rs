//! Compares I/O schedulers: the kernel's own queue, simulated disks, simulated time.
//!
//! Every scheduler gets the same requests. Throughput and latency come from the models, so they are the same on every
//! machine and in every run; only CPU time per request is measured.

mod disk;
mod round;
mod workload;

pub use round::{RoundConfig, RoundOutcome};
pub use workload::{TENANT_WEIGHTS, Workload};

use crate::disk::ModelKind;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_base::{cells, columns};
use rayos_block::schedulers::IoPolicy;
use round::Round;

/// The columns that all tables share, followed by those of one workload.
macro_rules! columns_with {
    ($($more:ident)*) => {
        columns![scheduler model requests_per_s bytes_per_s p50_us p99_us merged_ratio cpu_ns $($more)*]
    };
}

/// Runs one round with the workload, scheduler and disk model that `setting` specifies.
pub fn run(setting: RoundConfig) -> RoundOutcome {
    let mut round = Round::new_boxed(setting);
    let began = std::time::Instant::now();
    while !round.is_over() {
        round.step();
    }
    round.outcome(began.elapsed())
}

/// Runs the selected schedulers on the selected workloads; `None` selects all.
pub fn compare(policy: Option<IoPolicy>, workload: Option<Workload>) -> Report {
    let mut report = Report::new();
    report.text("").line("the disks and their times are simulated; only cpu_ns, per request, was measured on this machine");
    let workloads = Workload::ALL.into_iter();
    for workload in workloads.filter(|it| workload.is_none_or(|wanted| wanted == *it)) {
        let columns: &[&str] = match workload {
            Workload::Flood | Workload::RealTime => columns_with![deadlines missed],
            Workload::Shares => columns_with![first_ratio second_ratio third_ratio],
            _ => columns_with![],
        };
        let mut table = report.table(workload.title(), columns);
        for kind in ModelKind::ALL {
            let policies = IoPolicy::ALL.into_iter();
            for policy in policies.filter(|it| policy.is_none_or(|wanted| wanted == *it)) {
                table.row(
                    &row(RoundConfig {
                        policy,
                        workload,
                        kind,
                    })[..columns.len()],
                );
            }
        }
    }
    report
}

/// Runs one round and returns its table row. Tables with fewer columns ignore the trailing cells.
fn row(setting: RoundConfig) -> Vec<Value<'static>> {
    let outcome = run(setting);
    let per_s = |count: u64| {
        let rate = (u128::from(count) * 1_000_000_000).checked_div(outcome.took.as_nanos().into());
        rate.map(|rate| rate as u64)
    };
    let [p50, p99] = [outcome.p50, outcome.p99].map(|it| it.map(Duration::as_micros));
    let cpu = outcome.cpu_time.as_nanos() as u64 / outcome.requests.max(1);
    let part = |of: u64, to: u64| Value::Ratio { of, to };
    let mut row = Vec::from(cells! {
        setting.policy.name(), setting.kind.name(), per_s(outcome.requests), per_s(outcome.bytes), p50, p99,
        part(outcome.merged, outcome.requests), cpu
    });
    let total = outcome.shares.iter().sum();
    match setting.workload {
        Workload::Shares => row.extend(outcome.shares.map(|bytes| part(bytes, total))),
        _ => row.extend(cells! { outcome.deadlines, outcome.missed }),
    }
    row
}
