//! A run, phase by phase. Each has a deadline in simulated time, so that a hang is a finding.

use super::cli::Query;
use super::executor::with_background;
use super::outcome::PhaseTime;
use super::stepping::block_on;
use super::{
    Failure, Options, Outcome, Setting, Sim, Task, Workload, health, join_all, levels, machines,
};
use rayos_base::time::Duration;

/// The time for a workload's part of a phase. Under load, it starts at the end of the span.
const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// The time within which a cluster without faults must become whole.
const HEAL_TIMEOUT: Duration = Duration::from_secs(300);
const WATCH_INTERVAL: Duration = Duration::from_millis(20);
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The commands whose output is saved after a finding.
const REPORTS: [&str; 13] = [
    "status problems",
    "status all",
    "cluster nodes",
    "raft status",
    "raft nodes",
    "shard list",
    "schedule status",
    "schedule containers",
    "diststore status",
    "diststore nodes",
    "diststore volumes",
    "storage status",
    "storage volumes",
];

type NamedWorkload = (&'static str, Box<dyn Workload>);

/// Runs one seed. The kernels' device buffers are `'static`, so some memory stays allocated until the process ends.
pub fn run(seed: u64, options: &Options) -> Outcome {
    let sim = &Sim::new(seed, options);
    let mut queries: Vec<Task<'_>> = Vec::new();
    for query in &options.queries {
        queries.push(Box::pin(print_answer(sim, query)));
    }
    let has_ended = block_on(
        sim,
        Box::pin(with_background(Box::pin(run_phases(sim)), queries)),
    );
    if !has_ended {
        block_on(sim, Box::pin(save_reports(sim)));
    }
    sim.outcome.take()
}

async fn run_phases(sim: &Sim) {
    let forming = step(sim, "sim", "the cluster forms", machines::form_cluster(sim));
    if !phase(sim, "form", forming).await {
        return;
    }
    sim.outcome.borrow_mut().nodes = sim.members().len();
    let workloads = phase(sim, "set-up", set_up(sim)).await;
    let before = levels::measure(sim);
    // A home heals in each of its episodes, and keeps its data.
    let is_home = sim.options.setting == Setting::Home;

    let watchers: Vec<Task<'_>> = vec![
        Box::pin(watch(sim, &workloads)),
        Box::pin(health::watch_status(sim)),
    ];
    let watched = async {
        phase(sim, "load", load(sim, &workloads)).await;
        let is_whole = is_home || phase(sim, "heal", heal(sim, "the cluster heals")).await;
        phase(sim, "check", check(sim, &workloads)).await;
        is_whole
    };
    let is_whole = with_background(Box::pin(watched), watchers).await;
    if !is_whole || is_home {
        return;
    }
    if phase(sim, "clean-up", clean_up(sim, &workloads)).await {
        phase(sim, "level", levels::check(sim, &before)).await;
    }
}

/// Times `task`, and saves the nodes' reports if it has a new finding.
async fn phase<T>(sim: &Sim, name: &'static str, task: impl Future<Output = T>) -> T {
    sim.trace(format_args!("phase {name}"));
    let start = sim.now();
    let host_start = std::time::Instant::now();
    let findings = || sim.outcome.borrow().findings.len();
    let earlier_findings = findings();
    let output = task.await;
    sim.outcome.borrow_mut().phases.push(PhaseTime {
        name,
        simulated: sim.now().since(start),
        host: host_start.elapsed(),
    });
    if findings() > earlier_findings {
        save_reports(sim).await;
    }
    output
}

/// Runs one actor's part of a phase, and returns whether it has succeeded. An error or a timeout is a finding.
async fn step(
    sim: &Sim,
    actor: &'static str,
    check: &'static str,
    task: impl Future<Output = Result<(), String>>,
) -> bool {
    let checked = async {
        let result = sim.timers.timeout(STEP_TIMEOUT, task).await;
        let result = result.unwrap_or_else(|| Err(format!("not done after {STEP_TIMEOUT}")));
        if let Err(reason) = &result {
            sim.fail(check, reason);
        }
        result.is_ok()
    };
    sim.act_as(actor, checked).await
}

/// Returns the workloads that are ready.
async fn set_up(sim: &Sim) -> Vec<NamedWorkload> {
    let mut ready = Vec::new();
    for (name, new_workload) in sim.options.workloads() {
        let workload = new_workload();
        if step(sim, name, "set-up", workload.set_up(sim)).await {
            ready.push((name, workload));
        }
    }
    ready
}

async fn load(sim: &Sim, workloads: &[NamedWorkload]) {
    let span = sim.options.span;
    sim.running_until.set(sim.now() + span);
    let within = span.saturating_add(STEP_TIMEOUT);
    let mut tasks: Vec<Task<'_>> = Vec::new();
    for (name, workload) in workloads {
        tasks.push(Box::pin(sim.act_as(name, async move {
            if sim
                .timers
                .timeout(within, workload.run(sim))
                .await
                .is_none()
            {
                sim.fail("load", format!("not done {STEP_TIMEOUT} after the span"));
            }
        })));
    }
    join_all(tasks).await;
}

async fn heal(sim: &Sim, check: &'static str) -> bool {
    let healing = sim.retry(HEAL_TIMEOUT, async || sim.is_whole().await);
    step(sim, "sim", check, healing).await
}

async fn check(sim: &Sim, workloads: &[NamedWorkload]) {
    let mut tasks: Vec<Task<'_, bool>> = Vec::new();
    for (name, workload) in workloads {
        tasks.push(Box::pin(step(sim, name, "check", workload.check(sim))));
    }
    join_all(tasks).await;
}

/// Cleans up in reverse order, so that no backup reads what is being deleted. Returns whether all have succeeded.
async fn clean_up(sim: &Sim, workloads: &[NamedWorkload]) -> bool {
    let mut is_clean = true;
    for (name, workload) in workloads.iter().rev() {
        if !step(sim, name, "clean-up", workload.clean_up(sim)).await {
            is_clean = false;
        }
    }
    is_clean && heal(sim, "the cluster is whole at the end").await
}

async fn watch(sim: &Sim, workloads: &[NamedWorkload]) {
    loop {
        for (name, workload) in workloads {
            sim.act_as(name, async { workload.watch(sim) }).await;
        }
        sim.sleep(WATCH_INTERVAL).await;
    }
}

async fn save_reports(sim: &Sim) {
    for node in (0..sim.consoles.len()).filter(|node| sim.is_up(*node)) {
        for line in REPORTS {
            let result = sim.exec_within(node, line, REPORT_TIMEOUT).await;
            let is_silent = matches!(result, Err(Failure::NoAnswer(_)));
            let text = result.unwrap_or_else(String::from);
            let report = format!("{} machine {node}> {line}\n{text}\n", sim.now());
            sim.outcome.borrow_mut().reports.push_str(&report);
            if is_silent {
                break;
            }
        }
    }
}

async fn print_answer(sim: &Sim, query: &Query) {
    let Query { after, node, line } = query;
    if *node >= sim.consoles.len() {
        eprintln!("warning: this seed has no machine {node}");
        return;
    }
    sim.sleep(*after).await;
    let text = sim.exec(*node, line).await.unwrap_or_else(String::from);
    println!("{} machine {node}> {line}\n{text}", sim.now());
}
