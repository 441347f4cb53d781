//! Jobs that are due every minute, and are also run by hand.
//!
//! Checks: the kernels start no more programs than the cluster has recorded runs, a due time has at most one run, and
//! runs resume after the faults.

use super::services::{add_image, delete_image, repeat, unfrozen_nodes};
use super::{Sim, Task, Workload, rows};
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_kernel::registry::Lookup;
use rayos_kernel::workloads::containers::Containers;
use std::cell::RefCell;
use std::collections::BTreeSet;

const IMAGE: &str = "jobs-nap";
/// The service in which `EXEC_JOB` runs its command.
const SERVICE: &str = "jobs-app";
const CONTAINER_JOB: &str = "jobs-box";
const EXEC_JOB: &str = "jobs-exec";
const JOBS: [&str; 2] = [CONTAINER_JOB, EXEC_JOB];
const EVERY_MINUTE: &str = "\"* * * * *\"";
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// Two due times, because the first may be skipped for a run that has not ended.
const RESUME_TIMEOUT: Duration = Duration::from_secs(130);

/// A program that a kernel has started for a job.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Start {
    job: &'static str,
    at: Instant,
    node: usize,
}

#[derive(Default)]
struct Jobs {
    starts: RefCell<BTreeSet<Start>>,
}

pub(super) fn workload() -> Box<dyn Workload> {
    Box::<Jobs>::default()
}

impl Workload for Jobs {
    fn set_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let node = sim.any_member();
            add_image(sim, node, "nap", IMAGE).await?;
            let overlap = sim.pick(&["skip", "queue", "replace"]);
            let schedule = format!("{EVERY_MINUTE} --overlap {overlap}");
            for line in [
                format!("schedule run {IMAGE} --name {SERVICE} --memory 128K --replicas 2"),
                format!(
                    "cron create {CONTAINER_JOB} {schedule} --image {IMAGE} --memory 128K -- short"
                ),
                format!("cron create {EXEC_JOB} {schedule} --exec {SERVICE} -- short"),
            ] {
                sim.exec(node, &line).await?;
            }
            Ok(())
        })
    }

    fn run<'a>(&'a self, sim: &'a Sim) -> Task<'a> {
        repeat(sim, PAUSE_MAX, async move || {
            let line = format!("cron run {}", sim.pick(&JOBS));
            sim.exec(sim.any_member(), &line).await?;
            sim.count("manual runs");
            Ok(())
        })
    }

    fn check<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let healed = sim.wall_time();
            for job in JOBS {
                let has_resumed = async || check_resumed(sim, job, healed).await;
                sim.retry(RESUME_TIMEOUT, has_resumed).await?;
                self.check_starts(sim, job).await?;
            }
            Ok(())
        })
    }

    fn clean_up<'a>(&'a self, sim: &'a Sim) -> Task<'a, Result<(), String>> {
        Box::pin(async move {
            let node = sim.any_member();
            for job in JOBS {
                sim.exec(node, &format!("cron delete {job}")).await?;
            }
            sim.exec(node, &format!("schedule delete {SERVICE}"))
                .await?;
            delete_image(sim, IMAGE).await
        })
    }

    fn watch(&self, sim: &Sim) {
        for node in unfrozen_nodes(sim) {
            let mut world = sim.world();
            for program in world.kernel(node).cx().get::<Containers>().table.programs() {
                let at = program.started;
                if let Some(job) = job_of(program.name)
                    && self.starts.borrow_mut().insert(Start { job, at, node })
                {
                    sim.count("starts");
                }
            }
        }
    }
}

impl Jobs {
    async fn check_starts(&self, sim: &Sim, job: &str) -> Result<(), String> {
        // This is a write, so the node then knows all runs.
        let node = sim.any_member();
        sim.exec(node, &format!("cron pause {job}")).await?;
        let report = sim.json(node, &format!("cron show {job}")).await?;
        let mut run_count = 0;
        for total in rows(&report, "totals") {
            if total["result"] != "skipped" && total["result"] != "missed" {
                run_count += total["count"].as_u64().unwrap_or(0);
            }
        }
        let mut due_times = BTreeSet::new();
        for run in rows(&report, "runs") {
            if run["result"] == "pending" || run["result"] == "running" {
                run_count += 1;
            }
            let is_scheduled_run = run["due"] != "manual" && run["node"].is_number();
            if is_scheduled_run && !due_times.insert(run["due"].to_string()) {
                return Err(format!("{job} ran twice for {}: {report}", run["due"]));
            }
        }
        let starts = self.starts.borrow();
        let own = Vec::from_iter(starts.iter().filter(|start| start.job == job));
        if own.len() as u64 > run_count {
            return Err(format!(
                "{job} has {run_count} runs, but started as {own:?}: {report}"
            ));
        }
        Ok(())
    }
}

async fn check_resumed(sim: &Sim, job: &str, healed: WallTime) -> Result<(), String> {
    let report = sim
        .json(sim.any_member(), &format!("cron show {job}"))
        .await?;
    // These times are in UTC, so they sort as text.
    let is_after = |due: Option<&str>, time: WallTime| {
        due.is_some_and(|due| due != "manual" && due > time.text().as_str())
    };
    // If the clocks were ahead, a job neither goes back nor repeats the times that it has been through.
    let horizon = WallTime::from_secs(sim.wall_time().as_secs() + 61);
    let next = rows(&report, "next");
    let is_waiting = next
        .first()
        .is_some_and(|next| is_after(next["due"].as_str(), horizon));
    let has_resumed = rows(&report, "runs").iter().any(|run| {
        let has_succeeded = run["result"] == "succeeded" && is_after(run["due"].as_str(), healed);
        has_succeeded || run["reason"] == "the clock has passed this time before"
    });
    if !has_resumed && !is_waiting {
        return Err(format!(
            "no scheduled run of {job} has succeeded since {healed}: {report}"
        ));
    }
    Ok(())
}

fn job_of(container: &str) -> Option<&'static str> {
    if container.starts_with(CONTAINER_JOB) {
        return Some(CONTAINER_JOB);
    }
    // A command in the replica `jobs-app-1` runs as `jobs-app-1-2`.
    let numbers = container.strip_prefix(SERVICE)?;
    (numbers.matches('-').count() == 2).then_some(EXEC_JOB)
}
