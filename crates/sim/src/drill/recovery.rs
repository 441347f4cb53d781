//! Compares the effects of the same faults with and without recovery.

use super::detection::{GRADUAL_FAULTS, plan_run};
use super::programs::{self, PAGES_MAX};
use super::rig::{self, DrillFault, DrillPlan};
use rayos_base::prng::Prng;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_base::{cells, columns};

/// Each case's name, its fault, and whether a recovery strategy can help.
pub const CASES: [(&str, DrillFault, bool); 7] = [
    ("container leaks", DrillFault::ContainerLeak, true),
    ("unused images pile up", DrillFault::Images, true),
    ("disk hangs until reset", DrillFault::HungDisk, true),
    ("disk fails until reset", DrillFault::DiskErrors, true),
    (
        "card loses packets until reset",
        DrillFault::PacketLoss,
        true,
    ),
    ("disk wears out", DrillFault::SlowDisk, false),
    ("kernel leaks", DrillFault::KernelLeak, false),
];

/// The numbers of runs, failures without recovery, failures with recovery, and recovery attempts.
type Sums = [u64; 4];

pub fn compare_recovery(plans: impl Iterator<Item = DrillPlan>) -> Result<Sums, String> {
    let mut sums = [0; 4];
    for mut plan in plans {
        let failed_without = rig::run(plan)?.has_failed.into();
        plan.recover = "all";
        let with = rig::run(plan)?;
        let counts = [1, failed_without, with.has_failed.into(), with.attempts];
        add(&mut sums, counts);
    }
    Ok(sums)
}

fn add(sums: &mut Sums, more: Sums) {
    sums.iter_mut()
        .zip(more)
        .for_each(|(sum, more)| *sum += more);
}

pub fn measure_recovery(report: &mut Report, runs: u64) -> Result<(), String> {
    let mut rows = Vec::new();
    let mut curable = [0; 4];
    let mut all = [0; 4];
    for (name, fault, is_curable) in CASES {
        let sums = compare_recovery((0..runs).step_by(2).map(|run| DrillPlan {
            is_curable,
            ..plan_run(fault, run)
        }))?;
        add(&mut all, sums);
        add(&mut curable, if is_curable { sums } else { [0; 4] });
        rows.push((name, sums));
    }

    let benign = GRADUAL_FAULTS
        .into_iter()
        .flat_map(|it| (1..runs / 3).step_by(2).map(move |run| plan_run(it, run)));
    rows.extend([
        ("all with a remedy", curable),
        ("all", all),
        ("benign runs", compare_recovery(benign)?),
    ]);

    let columns = columns![fault runs failed_without failed_with attempts averted_ratio goal];
    let mut table = report.table(
        "recovery with recover=all; the goal is 90% averted",
        columns,
    );
    for (name, [runs, without, with, attempts]) in rows {
        let goal = super::verdict(10 * with <= without);
        table.row(cells! { name, runs, without, with, attempts, averted(without, with), goal });
    }
    Ok(())
}

/// Runs five containers on one node, and returns the number of crashes and of planned restarts.
///
/// Four containers leak memory, and reach their limits after between 10 minutes and 8 hours. The fifth is healthy for 6
/// to 24 hours, and then allocates too much at once.
pub fn run_leaking_containers(span: Duration, recover: &str) -> Result<(u64, u64), String> {
    let mut world = rig::boot_node(1, &format!("recover={recover}"), None, true);
    let mut prng = Prng::new(1);
    for (index, minutes) in [10..30, 30..90, 90..240, 240..480, 360..1440]
        .into_iter()
        .enumerate()
    {
        let minutes = minutes.start + prng.below(minutes.end - minutes.start);
        let pages = (1..=PAGES_MAX + 1).map(|pages| {
            if index < 4 || pages > PAGES_MAX {
                pages
            } else {
                1
            }
        });
        let program = programs::leaking_program(pages, minutes * 60_000 / PAGES_MAX)?;
        rig::start_container(&mut world, &format!("c{index}"), &program)?;
    }
    world.run_for(span);
    Ok((
        rig::crash_count(&mut world),
        rig::foresight(&mut world).recovery.counters.attempts,
    ))
}

pub fn measure_long_run(report: &mut Report, days: u64) -> Result<(), String> {
    let span = Duration::from_secs(days * 86_400);
    let (without, _) = run_leaking_containers(span, "off")?;
    let (with, restarts) = run_leaking_containers(span, "all")?;
    report
        .fields("five containers that leak or crash; the goal is 85% fewer crashes")
        .value("time_ns", span)
        .count("crashes_without_recovery", without)
        .count("crashes_with_recovery", with)
        .count("planned_restarts", restarts)
        .value("averted_ratio", averted(without, with))
        .value("goal", super::verdict(100 * with <= 15 * without));
    Ok(())
}

/// Returns the share of failures that recovery prevented.
const fn averted(without: u64, with: u64) -> Value<'static> {
    Value::Ratio {
        of: without.saturating_sub(with),
        to: without,
    }
}
