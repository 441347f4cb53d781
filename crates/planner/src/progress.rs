//! How far a service has come towards its desired version.

use super::dependency::{awaited_job, awaited_service};
use super::placement::PlacementRequest;
use super::state::{Replica, ReplicaStatus, ScheduleState};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_service_spec::lifecycle::DependencyCondition;

#[derive(PartialEq, Eq, Debug)]
pub enum RolloutProgress {
    Underway,
    /// A replica waits for this service.
    Awaiting(String),
    /// A replica fits on no node or is blocked, for this reason. That may pass.
    Stalled(String),
    Failed(String),
    /// All replicas have the desired version and are ready or have succeeded. Of a deleted or stopped service, none is left.
    Done,
}

/// What a client awaits of the run that it has requested of a retained service. An exit with code 0 meets every goal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RunGoal {
    /// The program has started, even if it has failed since.
    Started,
    /// The container passes its own probes and health check.
    Ready,
    /// The container also passes the health check of its image.
    Healthy,
    Completed,
}

impl From<DependencyCondition> for RunGoal {
    fn from(condition: DependencyCondition) -> Self {
        match condition {
            DependencyCondition::Started => Self::Started,
            DependencyCondition::Ready => Self::Healthy,
            DependencyCondition::Completed => Self::Completed,
        }
    }
}

/// Returns how far the latest run of a retained service has come towards `goal`.
pub fn run_progress(state: &ScheduleState, name: &str, goal: RunGoal) -> RolloutProgress {
    let Some(request) = state.desired.retained.get(name) else {
        return RolloutProgress::Failed("it has been removed".into());
    };
    // Until the planner has accepted the request, the plan describes an earlier run.
    let planned = state.plan.retained.get(name);
    let accepted = planned.filter(|it| {
        it.request.container == request.container && it.request.number >= request.number
    });
    if goal == RunGoal::Started && accepted.is_some_and(|it| it.has_started()) {
        return RolloutProgress::Done;
    }

    if let Some(retained) = accepted
        && state.has_ended(name, request.number)
    {
        let status = &retained.status;
        return match status.exit_code {
            _ if !status.error.is_empty() => RolloutProgress::Failed(status.error.clone()),
            Some(0) => RolloutProgress::Done,
            Some(code) => RolloutProgress::Failed(format!("exit code {code}")),
            None => RolloutProgress::Failed("it is not running".into()),
        };
    }

    let progress = rollout_progress(state, name);
    if progress != RolloutProgress::Done {
        return progress;
    }

    let mut replicas = state.plan.staying_replicas(name);
    let is_met = match goal {
        RunGoal::Started | RunGoal::Ready => true,
        RunGoal::Healthy => replicas.any(|it| state.is_healthy(it) || state.has_succeeded(it)),
        RunGoal::Completed => replicas.any(|it| state.has_succeeded(it)),
    };
    if is_met {
        return RolloutProgress::Done;
    }
    match probe_failure(state, name) {
        Some(why) if goal == RunGoal::Healthy => RolloutProgress::Failed(why),
        _ => RolloutProgress::Underway,
    }
}

/// A service that waits for another one shares its fate.
pub fn rollout_progress(state: &ScheduleState, name: &str) -> RolloutProgress {
    let mut progress = own_progress(state, name);
    // Merged configurations can have a cycle.
    for _ in 0..state.desired.services.len() {
        let RolloutProgress::Awaiting(awaited) = &progress else {
            break;
        };
        let explain = |why: String| format!("depends on {awaited}: {why}");
        progress = match own_progress(state, awaited) {
            RolloutProgress::Failed(why) => RolloutProgress::Failed(explain(why)),
            RolloutProgress::Stalled(why) => RolloutProgress::Stalled(explain(why)),
            RolloutProgress::Done => match probe_failure(state, awaited) {
                Some(why) => RolloutProgress::Failed(explain(why)),
                None => break,
            },
            RolloutProgress::Underway => break,
            further => further,
        };
    }
    progress
}

/// The health check of an image fails no rollout but those that wait for it.
fn probe_failure(state: &ScheduleState, name: &str) -> Option<String> {
    let mut replicas = state.plan.staying_replicas(name);
    replicas.find_map(|replica| match state.status(replica)? {
        ReplicaStatus::Probing(probes) => Some(probes.failure.as_ref()?.reason.clone()),
        _ => None,
    })
}

fn own_progress(state: &ScheduleState, name: &str) -> RolloutProgress {
    let service = state.desired.services.get(name);
    let Some(service) = service.filter(|it| it.replicas > 0) else {
        return match state.plan.replicas_of(name).next() {
            Some(_) => RolloutProgress::Underway,
            None => RolloutProgress::Done,
        };
    };
    let Some(rollout) = state.plan.rollouts.get(name) else {
        return RolloutProgress::Underway;
    };
    if let Some(request) = state.desired.retained.get(name)
        && state.has_ended(name, request.number)
    {
        return RolloutProgress::Done;
    }

    let revision = service.template.revision;
    if let Some(rejected) = &rollout.rejected
        && rejected.revision == revision
    {
        return RolloutProgress::Failed(rejected.crash.reason.clone());
    }

    let staying = state.plan.staying_replicas(name);
    let is_updated =
        |it: &&Replica| it.revision == revision && !state.desired.moves.contains_key(&it.id);
    let updated = staying.clone().filter(is_updated);
    let is_up = |it: &&Replica| state.is_ready(it) || state.has_succeeded(it);
    let mut others = updated.clone().filter(|it| !is_up(it)).peekable();
    if others.peek().is_some() {
        if let Some(crash) = others.clone().find_map(|it| state.crash_of(it)) {
            return RolloutProgress::Failed(crash.reason.clone());
        }
        for replica in others.clone() {
            if let Some(ReplicaStatus::Blocked(why)) = state.status(replica) {
                return RolloutProgress::Stalled(why.clone());
            }
        }
        return match others.find_map(|it| awaited_service(state, it)) {
            Some(awaited) => RolloutProgress::Awaiting(awaited.into()),
            None => RolloutProgress::Underway,
        };
    }

    if updated.count() < service.replicas {
        if rollout.target.revision == revision
            && let Some(job) = awaited_job(state, name)
        {
            return RolloutProgress::Awaiting(job.into());
        }
        let request = PlacementRequest::for_template(name, &service.template);
        let problem = placement_problem(state, request);
        return problem.map_or(RolloutProgress::Underway, RolloutProgress::Stalled);
    }
    if staying.count() > service.replicas {
        return RolloutProgress::Underway;
    }
    RolloutProgress::Done
}

/// If no node can take a replica, returns the reason of each.
pub fn placement_problem(state: &ScheduleState, request: PlacementRequest<'_>) -> Option<String> {
    let mut reasons = Vec::new();
    for candidate in request.candidates(state, &Replica::is_leaving) {
        let reason = candidate.rejection?;
        reasons.push(format!("node {}: {reason}", candidate.node));
    }
    Some(format!("it fits on no node ({})", reasons.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::planner::bound_plan;
    use crate::state::{ProbeStatus, Readiness, ReplicaCrash};
    use rayos_service_spec::lifecycle::{Dependency, DependencyCondition};

    #[test]
    fn the_failing_check_of_an_image_matters_only_to_those_who_ask_or_have_a_choice() {
        let mut state = ScheduleState::default();
        state
            .desired
            .services
            .entry("db".into())
            .or_default()
            .replicas = 1;
        let web = state.desired.services.entry("web".into()).or_default();
        web.replicas = 1;
        web.template.dependencies.push(Dependency {
            service: "db".into(),
            condition: DependencyCondition::Ready,
        });
        state.plan = bound_plan(1, &state.desired);
        let unhealthy = ReplicaStatus::Probing(ProbeStatus {
            readiness: Readiness::Ready,
            error: "exit code 1".into(),
            failure: Some(ReplicaCrash::default()),
        });
        let report = state.reports.entry(1).or_default();
        report
            .replicas
            .extend([(1, unhealthy), (3, ReplicaStatus::Ready)]);
        assert_eq!(rollout_progress(&state, "db"), RolloutProgress::Done);
        assert!(matches!(
            rollout_progress(&state, "web"),
            RolloutProgress::Failed(_)
        ));
        assert!(state.available_replicas("db").map(|it| it.id).eq([1]));

        let healthy = Replica {
            id: 3,
            ..state.plan.replicas[0].clone()
        };
        state.plan.replicas.push(healthy);
        assert!(state.available_replicas("db").map(|it| it.id).eq([3]));
    }
}
