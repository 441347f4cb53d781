//! Real-time tasks on the real kernel.
//!
//! Where deadlines matter, the clock counts instructions, so a busy host causes no misses.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_base::prng::Prng;
use rayos_tests::lab::blank_image;
use rayos_tests::lab::guest::Guest;
use rayos_tests::report::Report;
use rayos_tests::{form, poll};
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

const WITHIN: Duration = Duration::from_secs(120);

fn config(cores: u32) -> QemuConfig {
    QemuConfig::new(Boot::Pvh).cores(cores)
}

/// Boots a machine whose clock counts instructions, at 4 ns each.
fn boot_counting() -> Result<Guest> {
    let mut guest = Guest::boot_plain(&config(1).qemu_args(&["-icount", "shift=2,sleep=off"]))?;
    guest.run("rt reserve 1")?;
    Ok(guest)
}

fn measured(report: &Report, name: &str, column: &str) -> Result<u64> {
    let value = report.cell("measured", "name", name, column)?;
    value.as_u64().context("not a number")
}

/// Waits until a task's counter reaches `min`.
pub fn wait_for_counter(guest: &mut Guest, name: &str, column: &str, min: u64) -> Result<Report> {
    poll::until(&format!("{min} {column} of {name}"), WITHIN, || {
        let report = guest.run("rt tasks")?;
        Ok((measured(&report, name, column)? >= min).then_some(report))
    })
}

/// Runs `tasks` until the last task has finished `jobs` jobs and `rt misses` has printed every string in `misses`.
///
/// Tasks whose names start with `late` must miss a deadline, and the others must not.
fn run(guest: &mut Guest, tasks: &[impl AsRef<str>], jobs: u64, misses: &[&str]) -> Result<Report> {
    let tasks: Vec<_> = tasks
        .iter()
        .filter_map(|it| it.as_ref().split_once(' '))
        .collect();
    for (name, options) in &tasks {
        guest.run(&format!("rt create {name} {options}"))?;
    }
    for miss in misses {
        guest.wait_for_output("rt misses", miss)?;
    }
    let report = wait_for_counter(guest, tasks[tasks.len() - 1].0, "jobs", jobs)?;
    for (name, _) in tasks.iter().rev() {
        guest.run(&format!("rt delete {name}"))?;
    }
    for (name, _) in tasks.iter().filter(|it| it.1 != "--service") {
        let has_missed = measured(&report, name, "misses")? > 0;
        ensure!(
            has_missed == name.starts_with("late"),
            "{name} of {tasks:?}: {report:?}\n{}",
            guest.try_run("rt misses")?.1
        );
    }
    Ok(report)
}

/// The other 2 % of the core is for the shell. Each job leaves 50 us of its budget for the scheduler.
#[test]
fn random_sets_that_reserve_98_percent_miss_nothing_under_edf() -> Result<()> {
    let mut guest = boot_counting()?;
    for seed in 0..form::short_or_long(3, 60) {
        let mut prng = Prng::new(seed);
        let weights: Vec<_> = (0..2 + prng.below(7))
            .map(|_| 10 + prng.below(40))
            .collect();
        let tasks = weights.iter().enumerate().map(|(index, weight)| {
            let period = 4_000 + prng.below(8_000);
            let budget = period * 98 * weight / 100 / weights.iter().sum::<u64>();
            format!(
                "t{index} --policy edf --period {period}us --budget {budget}us --run {}us",
                budget - 50
            )
        });
        run(&mut guest, &tasks.collect::<Vec<_>>(), 40, &[])?;
    }
    guest.check_health()
}

#[test]
fn all_policies_share_a_core_and_overruns_harm_nobody() -> Result<()> {
    let mut guest = boot_counting()?;
    let tasks = [
        "late-cbs --budget 1ms --period 5ms --run forever",
        "late-sporadic --policy sporadic --budget 1ms --run forever",
        "late-firm --policy edf --firm --budget 200us --run 1ms",
        "late-soft --policy rm --soft --budget 1ms --period 101ms --deadline 1ms",
        "server --group --budget 400us --period 2ms",
        "member --in server --policy edf --budget 1ms --period 13ms",
        "late-member --in server --policy edf --budget 1ms --period 17ms --run forever",
        "fixed --policy fixed --budget 1ms --period 19ms",
        "rm --policy rm --budget 1ms --period 31ms",
        "dm --policy dm --budget 1ms --period 47ms --deadline 23ms",
        "share --policy share",
        "llf --policy llf --budget 1ms --period 11ms",
    ];
    let misses = [r#""late-firm","overrun""#, r#""late-soft","preempted""#];
    let report = run(&mut guest, &tasks, 40, &misses)?;
    let periods = measured(&report, "late-cbs", "misses")?;
    ensure!(
        (measured(&report, "late-cbs", "cpu_ns")? / 1_000_000).abs_diff(periods) <= 2,
        "{report:?}"
    );
    ensure!(measured(&report, "share", "cpu_ns")? > 0);
    Ok(())
}

/// Without priority inheritance, the 6 ms of task `middle` would make task `high` miss its deadline.
#[test]
fn inversion_lasts_one_critical_section_through_locks_and_messages() -> Result<()> {
    let mut guest = boot_counting()?;
    for resource in ["--lock 1", "--call service"] {
        let tasks = [
            "service --service",
            &format!("low --policy rm --budget 3ms --period 17ms --hold 2ms {resource}"),
            "middle --policy rm --budget 6ms --period 13ms",
            &format!("high --policy rm --budget 500us --period 3100us --hold 100us {resource}"),
        ];
        let longest = measured(
            &run(&mut guest, &tasks, 300, &[])?,
            "high",
            "max_response_ns",
        )?;
        println!("{resource}: the longest response took {longest} ns");
        ensure!((1_500_000..=2_500_000).contains(&longest));
    }
    Ok(())
}

/// Task `busy` preempts the control loop after every 140 us, for longer than the deadline of the new task.
#[test]
#[ignore = "one creation in 25 is preempted at the critical point, so this takes two minutes"]
fn a_task_meets_its_first_deadline_wherever_its_creation_is_preempted() -> Result<()> {
    let mut guest = boot_counting()?;
    guest.run("rt create busy --policy rm --period 2ms --budget 1900us --run 1860us")?;
    for _ in 0..150 {
        let task = "new --policy dm --period 20ms --deadline 200us --budget 40us --run 1us";
        run(&mut guest, &[task], 1, &[])?;
    }
    Ok(())
}

#[test]
fn ordinary_threads_leave_an_isolated_core_and_come_back() -> Result<()> {
    let mut guest = Guest::boot_plain(&config(2))?;
    let expect_watchdog = |guest: &mut Guest, core: u64| {
        poll::until("the watchdog's move", WITHIN, || {
            let threads = guest.run("threads")?;
            Ok((threads.cell("threads", "name", "watchdog", "core")? == core).then_some(()))
        })
    };

    guest.run("selftest preemption --seconds 2")?;
    for _ in 0..20 {
        for line in [
            "isolate 1",
            "create full --policy edf --budget 10ms",
            "delete full",
            "isolate 1 off",
        ] {
            guest.run(&format!("rt {line}"))?;
        }
    }

    guest.run("rt isolate 1")?;
    guest.run("rt create full --budget 10ms --run forever")?;
    ensure!(
        guest
            .run("selftest jobs --seconds 1")?
            .number("jobs", "passed")?
            > 0
    );
    expect_watchdog(&mut guest, 0)?;

    guest.run("rt delete full")?;
    guest.run("rt isolate 1 off")?;
    expect_watchdog(&mut guest, 1)?;

    ensure!(guest.run("selftest")?.number("self test", "failed")? == 0);
    Ok(())
}

#[test]
fn a_task_whose_job_panics_is_stopped_and_a_full_core_refuses() -> Result<()> {
    let mut guest = Guest::boot_plain(&config(1).setting("debug=1"))?;
    guest.run("rt create jobs --tenant 0 --budget 5ms")?;
    guest.try_run("debug job")?;
    poll::until("the end of the task", WITHIN, || {
        Ok(guest
            .run("rt tasks")?
            .column("tasks", "name")?
            .is_empty()
            .then_some(()))
    })?;
    ensure!(
        guest
            .run("selftest jobs --seconds 1")?
            .number("jobs", "passed")?
            > 0
    );
    guest.run("rt delete jobs")?;
    for index in 0..32 {
        guest.run(&format!("rt create t{index} --service"))?;
    }
    guest.expect_error("rt create more --service", "too many")?;
    Ok(())
}

/// Checks only the I/O class. `real_time_reads_are_answered_within_50_ms_under_a_flood` checks the latency.
#[test]
fn only_the_reads_of_a_real_time_tenant_are_in_the_real_time_class() -> Result<()> {
    let scratch = TempDir::new()?;
    let image = blank_image(&scratch, 256)?;
    let mut guest = Guest::boot_plain(&config(1).with_device(Device::disk(image)))?;
    ensure!(guest.run("io policy")?.column("disks", "scheduler")? == ["mq-deadline"]);
    guest.run("rt create reader --tenant 1 --budget 1ms")?;

    for (tenant, is_real_time) in [(2, false), (1, true)] {
        guest.run(&format!("cap standing tenant-{tenant} disk_r"))?;
        guest.run(&format!(
            "device load start {tenant} block 1MB --seconds 3600"
        ))?;
        let done = poll::until("50 reads", WITHIN, || {
            let load = guest.run(&format!("device load | where tenant={tenant}"))?;
            Ok(load.column("loads", "done")?[0]
                .as_u64()
                .filter(|it| *it >= 50))
        })?;
        guest.run(&format!("device load stop {tenant}"))?;

        let stats = guest.run("io stats")?;
        let urgent = stats.cell("latency", "kind", "real-time", "count");
        let urgent = urgent.ok().and_then(|it| it.as_u64());
        ensure!(
            if is_real_time {
                urgent >= Some(done)
            } else {
                urgent.is_none()
            },
            "{stats:?}"
        );
    }
    Ok(())
}

mod interop {
    use rayos_sim::hostile;
    use rayos_tests::lab::containers::{ContainerNode, compile_module};

    use super::*;

    #[test]
    fn a_container_runs_in_its_task_across_restarts_and_outlives_it() -> Result<()> {
        let scratch = TempDir::new()?;
        let mut node = ContainerNode::boot_compiled(&[compile_module(
            &scratch,
            "spin",
            &hostile::build_module("(loop (br 0))"),
        )?])?;
        node.guest
            .run("rt create task --container spin --budget 2ms")?;
        node.run_container("spin", "spin", "")?;
        wait_for_counter(&mut node.guest, "task", "throttled", 20)?;
        node.guest.run("containers restart spin")?;
        let before = measured(&node.guest.run("rt tasks")?, "task", "throttled")?;
        wait_for_counter(&mut node.guest, "task", "throttled", before + 20)?;
        node.guest.run("rt delete task")?;
        let before = node
            .container_field("spin", "busy_ns")?
            .as_u64()
            .map(|it| it + 200_000_000);
        poll::until("more slices", WITHIN, || {
            Ok((node.container_field("spin", "busy_ns")?.as_u64() > before).then_some(()))
        })
    }
}
