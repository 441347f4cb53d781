//! Compares I/O schedulers: the kernel's own queue, simulated disks, simulated time.
//!
//! Every scheduler gets the same requests. Throughput and latency come from the models, so they are the same on every
//! machine and in every run; only CPU time per request is measured.

mod disk;
mod report;
mod round;
mod workload;

pub use round::{Outcome, Setting};
pub use workload::{SHARES, Workload};

use crate::disk::ModelKind;
use rayos_base::report::Report;
use rayos_block::schedulers::IoPolicy;
use round::Round;

/// Runs a workload with a scheduler on a disk of that kind.
pub fn run(setting: Setting) -> Outcome {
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
                run(Setting {
                    policy,
                    workload,
                    kind,
                })
            }));
        }
    }
    let mut report = Report::new();
    report::fill(&outcomes, &mut report);
    report
}
