//! Waits until a change to a service or a Docker container has taken effect.
//!
//! Nodes report only while the cluster has services. Without a lease, a node's copy of the scheduler's state may be out
//! of date.

use super::commands::replica_state;
use super::subsystem::ROUND;
use super::{Lookup, Scheduler};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::Containers;
use alloc::format;
use alloc::string::String;
use rayos_base::time::Duration;
use rayos_planner::progress::{RolloutProgress, RunGoal, rollout_progress, run_progress};
use rayos_planner::state::{Binding, ScheduleState};

/// How long a rollout may make no progress before a wait gives up. This is long enough for a leader election and
/// the first reports of the nodes.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until a service's replicas match its configuration. Returns `None` on success, and otherwise the reason why
/// the rollout has failed or stalled.
pub(crate) async fn wait_for(
    cx: &mut TaskContext,
    binding: Binding,
    name: &str,
) -> Result<Option<String>, Failure> {
    watch(cx, binding, name, name, &|kernel| {
        progress(kernel, binding, name)
    })
    .await
}

/// Waits until a container that the Docker API has created has reached `goal`. Returns `None` on success, and otherwise
/// the reason for the failure. `service` is the container's service, and `name` is what progress messages call the
/// container.
pub(crate) async fn wait_for_run(
    cx: &mut TaskContext,
    service: &str,
    name: &str,
    goal: RunGoal,
) -> Result<Option<String>, Failure> {
    watch(cx, Binding::Cluster, service, name, &|kernel| {
        let scheduler = kernel.get::<Scheduler>();
        let progress = run_progress(&scheduler.state, service, goal);
        // Without a lease, this node's state may be old, so ignore the progress. Accept `Done` and `Failed` anyway,
        // because no node needs a lease once all containers have ended.
        let is_final = matches!(progress, RolloutProgress::Done | RolloutProgress::Failed(_));
        (is_final || scheduler.leases.is_held(kernel.now())).then_some(progress)
    })
    .await
}

/// Polls `progress` until it is final, or has stalled for `STALL_TIMEOUT`. Returns the reason of a failure.
async fn watch(
    cx: &mut TaskContext,
    binding: Binding,
    service: &str,
    name: &str,
    progress: &dyn Fn(&mut KernelContext) -> Option<RolloutProgress>,
) -> Result<Option<String>, Failure> {
    let started = cx.with(|kernel, _| kernel.now());
    let mut deadline = started + STALL_TIMEOUT;
    loop {
        let now = cx.with(|kernel, _| kernel.now());
        match cx.with(|kernel, _| progress(kernel)) {
            Some(RolloutProgress::Done) => return Ok(None),
            Some(RolloutProgress::Failed(why)) => return Ok(Some(why)),
            Some(RolloutProgress::Underway | RolloutProgress::Awaiting(_)) => {
                deadline = now + STALL_TIMEOUT
            }
            _ if now < deadline => {}
            Some(RolloutProgress::Stalled(why)) => return Ok(Some(why)),
            None => {
                return Err(
                    "the change is stored, but this node has lost the cluster; see schedule status"
                        .into(),
                );
            }
        }

        let text =
            cx.with(|kernel, _| describe_wait(&Scheduler::view(kernel, binding), service, name));
        cx.set_progress(text);
        cx.sleep(ROUND).await;
    }
}

fn describe_wait(state: &ScheduleState, service: &str, name: &str) -> String {
    if let RolloutProgress::Stalled(why) = rollout_progress(state, service) {
        return format!("waiting for {name}: {why}");
    }
    let mut replicas = state.plan.staying_replicas(service);
    let unready = replicas.find(|it| !state.is_ready(it));
    match unready.map(|it| replica_state(state, it)) {
        Some((status, "")) => format!("waiting for {name}: {status}"),
        Some((status, problem)) => format!("waiting for {name}: {status} ({problem})"),
        None => format!("waiting for {name}"),
    }
}

/// Returns how far the rollout of a service is, or `None` if this node's copy of the state may be out of date.
fn progress(cx: &mut KernelContext, binding: Binding, name: &str) -> Option<RolloutProgress> {
    cx.with(|scheduler: &mut Scheduler, cx| {
        if binding == Binding::Cluster {
            let table = &scheduler.cron.table;
            let progress = match table.jobs.get(name) {
                Some(job) if job.is_stopped && table.active_run(name).is_some() => {
                    RolloutProgress::Underway
                }
                Some(_) => RolloutProgress::Done,
                None => rollout_progress(&scheduler.state, name),
            };
            // Without a lease, this node's state may be old, so ignore the progress. Accept `Done` anyway: once the
            // last service has been removed, no node holds a lease, and the wait could never succeed.
            let is_known = progress == RolloutProgress::Done || scheduler.leases.is_held(cx.now());
            return is_known.then_some(progress);
        }

        let table = &cx.get::<Containers>().table;
        let bound = &mut scheduler.bound;
        bound.refresh(cx.now(), table);
        let is_removed = !bound.state.desired.services.contains_key(name);
        if is_removed && table.replicas(binding).any(|it| it.settings.name == *name) {
            return Some(RolloutProgress::Underway);
        }

        let service = bound.state.desired.services.get(name);
        if service.is_some_and(|it| it.replicas == 0) {
            let container = table.get(name);
            if container.is_some_and(|it| it.is_alive() || it.is_syncing()) {
                return Some(RolloutProgress::Underway);
            }
            return Some(RolloutProgress::Done);
        }
        Some(rollout_progress(&bound.state, name))
    })
}
