//! The scheduler's checks for a rolling update of the cluster's kernels.
//!
//! The update drains and reboots one node at a time. `ready_counts` counts each service's ready replicas beforehand,
//! and the checks later get these counts as `services`.

use super::Lookup;
use super::moves::movable_replicas;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::schedule::{Scheduler, node};
use alloc::format;
use alloc::string::String;
use rayos_planner::placement::PlacementRequest;
use rayos_planner::state::{Binding, Replica, ScheduleState};
use rayos_planner::update::ReadyCounts;
use rayos_service_spec::lifecycle::RestartPolicy;

const BINDINGS: [Binding; 2] = [Binding::Cluster, Binding::Node];

pub(crate) fn ready_counts(cx: &KernelContext) -> ReadyCounts {
    let mut counts = ReadyCounts::new();
    for binding in BINDINGS {
        let state = Scheduler::view(cx, binding);
        for name in state.desired.services.keys() {
            // Skip cron jobs. A job's container ends by itself, so the update must not wait for it to be ready again
            // after the reboot.
            if state.desired.jobs.contains(name) {
                continue;
            }
            for replica in state.ready_replicas(name) {
                let count = counts.entry(name.clone()).or_default();
                // Do not count replicas on a node that the admin has drained. No replica returns to such a node after
                // its reboot.
                if !state.desired.drained.contains(&replica.node) {
                    *count += 1;
                }
            }
        }
    }
    // Skip this node's own containers with `--restart no`, because they stay stopped after any reboot.
    for container in cx.get::<Containers>().table.listed() {
        let settings = &container.settings;
        if !settings.is_scheduled() && settings.spec.lifecycle.restart == RestartPolicy::Never {
            counts.remove(settings.name.as_str());
        }
    }
    counts
}

/// Returns the name of a cron job that is running on this node, if there is one.
pub(crate) fn running_job(cx: &KernelContext) -> Option<String> {
    let table = &cx.get::<Scheduler>().cron.table;
    let runs_here = |name: &&String| {
        table
            .active_run(name)
            .is_some_and(|it| it.run.node == Some(node(cx)))
    };
    table.jobs.keys().find(runs_here).cloned()
}

/// Changes with each step of a drain.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct DrainProgress {
    replicas_left: usize,
    /// The number of the first migration in the node's queue.
    migration: Option<u32>,
}

pub(crate) fn drain_progress(cx: &KernelContext) -> DrainProgress {
    let replicas = || cx.get::<Scheduler>().state.plan.replicas_on(node(cx));
    let migrations = replicas().filter_map(|it| it.migration);
    DrainProgress {
        replicas_left: replicas().count(),
        migration: migrations.map(|it| it.number).min(),
    }
}

/// Fails while a replica of one of `services` has yet to leave this node, or its replacement is not ready.
///
/// While one of `services`, or a service that is pinned to this node, is stranded, replacements are not waited for.
pub(crate) fn check_drained(services: &ReadyCounts, cx: &KernelContext) -> Result<(), String> {
    let state = &cx.get::<Scheduler>().state;
    let is_stopping = |it: &&Replica| it.is_leaving() || state.stops_for_reboot(it);
    let stopping = state.plan.replicas_on(node(cx)).filter(is_stopping);
    // Do not wait for a service that already lacked ready replicas before the update, because the scheduler does not
    // move the replicas of such a service.
    let was_whole =
        |it: &&Replica| services.get(&it.service) >= Some(&state.wanted_running(&it.service));
    let moving = movable_replicas(cx).filter(|it| was_whole(it) || it.migration.is_some());
    if let Some(replica) = moving
        .chain(stopping)
        .find(|it| services.contains_key(&it.service))
    {
        return Err(format!("{} has not left the node", replica.name()));
    }

    // A service that is down and fits on no other node returns only after the reboot, and so do those that need it.
    let rollouts = state.plan.rollouts.iter();
    let pinned = rollouts.filter(|(_, it)| it.target.needs.node == Some(node(cx)));
    let mut returning = services.keys().chain(pinned.map(|(name, _)| name));
    if returning.any(|it| is_stranded(state, it)) {
        return Ok(());
    }

    let is_starting =
        |it: &&Replica| !it.is_leaving() && !state.is_ready(it) && !state.is_completed(it);
    match state
        .plan
        .replicas
        .iter()
        .filter(was_whole)
        .find(is_starting)
    {
        Some(replica) => Err(format!("{} is not ready", replica.name())),
        None => Ok(()),
    }
}

/// Whether a service should run, has no replica, and no node can take one.
fn is_stranded(state: &ScheduleState, service: &str) -> bool {
    let Some(rollout) = state.plan.rollouts.get(service) else {
        return false;
    };
    let request = PlacementRequest::for_template(service, &rollout.target);
    state.wanted_running(service) > 0
        && state.plan.replicas_of(service).next().is_none()
        && request.choose_node(state, &|_| true).is_none()
}

/// Fails while a service has fewer ready replicas than it had before the update, as recorded in `services`. A service
/// that has been scaled down since then needs only its new number.
pub(crate) fn check_ready(services: &ReadyCounts, cx: &KernelContext) -> Result<(), String> {
    for binding in BINDINGS {
        let state = Scheduler::view(cx, binding);
        for (name, &before) in services {
            // A service that has crashed wants no replica, but nobody has scaled it down.
            let wanted = if state.plan.has_crashed(name) {
                before
            } else {
                before.min(state.wanted_running(name))
            };
            if state.ready_replicas(name).count() < wanted {
                return Err(format!("service {name} is not ready"));
            }
        }
    }
    Ok(())
}
