//! Derives events from problems of services that end no program.

use crate::{EventKind, TimelineEvent};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_planner::progress::{RolloutProgress, rollout_progress};
use rayos_planner::state::{Replica, ReplicaStatus, ScheduleState};

/// A problem counts once two checks in a row have seen it, because any failover has some for a moment.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct ProblemObserver {
    check_at: Instant,
    /// The services that had a problem at the last check, and whether it has been reported.
    problems: SortedMap<String, bool>,
}

impl ProblemObserver {
    /// Returns events without their projects.
    pub fn observe(&mut self, now: Instant, state: &ScheduleState) -> Vec<TimelineEvent> {
        let mut events = Vec::new();
        if now < self.check_at {
            return events;
        }
        self.check_at = now + CHECK_INTERVAL;
        let before = core::mem::take(&mut self.problems);
        for service in state.desired.services.keys() {
            let Some(text) = service_problem(state, service) else {
                continue;
            };
            let was_reported = before.get(service).copied();
            if was_reported == Some(false) {
                events.push(TimelineEvent::new(EventKind::Failed, service, text));
            }
            self.problems
                .insert(service.clone(), was_reported.is_some());
        }
        events
    }
}

fn service_problem(state: &ScheduleState, service: &str) -> Option<String> {
    if let RolloutProgress::Stalled(why) = rollout_progress(state, service) {
        return Some(format!("a replica of {service} cannot run: {why}"));
    }
    let mut replicas = state.plan.staying_replicas(service);
    replicas.find_map(|it| replica_problem(state, it))
}

fn replica_problem(state: &ScheduleState, replica: &Replica) -> Option<String> {
    let node = replica.node;
    // A node records the exits of its containers itself.
    let has_container = state.reports.get(&node)?.runs.contains_key(&replica.id);
    let (predicate, crash) = match state.status(replica)? {
        ReplicaStatus::Probing(probes) => ("is unhealthy", probes.failure.as_ref()?),
        ReplicaStatus::Failed(crash) if !has_container => ("cannot run", crash),
        _ => return None,
    };
    Some(format!(
        "{} {predicate} on node {node}: {}",
        replica.name(),
        crash.reason
    ))
}
