//! The order in which services start.
//!
//! A dependency only holds back the start of a replica. One that runs is not stopped when its dependency fails.

use super::state::{Dependency, DependencyCondition, Replica, ScheduleState, ServiceTemplate};
use alloc::vec::Vec;
use rayos_base::sorted::SortedSet;

/// Returns the indices of `services` with dependencies first, or the index of one that leads to a cycle.
pub fn start_order(services: &[(&str, &[Dependency])]) -> Result<Vec<usize>, usize> {
    let mut waiting = SortedSet::from_iter(services.iter().map(|(name, _)| *name));
    let mut rest = Vec::from_iter(0..services.len());
    let mut order = Vec::new();
    while let Some(&first) = rest.first() {
        let is_free = |index: &usize| {
            let (_, dependencies) = services[*index];
            !dependencies
                .iter()
                .any(|it| waiting.contains(it.service.as_str()))
        };
        let next = rest.remove(rest.iter().position(is_free).ok_or(first)?);
        let (name, _) = services[next];
        waiting.remove(name);
        order.push(next);
    }
    Ok(order)
}

/// Returns the first service that the replica must still wait for.
pub fn awaited_service<'a>(state: &'a ScheduleState, replica: &Replica) -> Option<&'a str> {
    let template = state.plan.template(replica)?;
    let awaited = unmet(state, &replica.service, template).next()?;
    Some(&awaited.service)
}

/// Returns the first job that must complete before the service's next replica can start.
pub fn awaited_job<'a>(state: &'a ScheduleState, service: &str) -> Option<&'a str> {
    let template = &state.plan.rollouts.get(service)?.target;
    let mut all = unmet(state, service, template);
    let awaited = all.find(|it| it.condition == DependencyCondition::Completed)?;
    Some(&awaited.service)
}

fn unmet<'a>(
    state: &'a ScheduleState,
    service: &str,
    template: &'a ServiceTemplate,
) -> impl Iterator<Item = &'a Dependency> {
    let stable = state
        .plan
        .rollouts
        .get(service)
        .and_then(|it| it.stable.as_ref());
    // The jobs that prepare a version have run. A later job that fails must not prevent its failover.
    let is_prepared = stable.is_some_and(|it| it.revision == template.revision);
    template
        .dependencies
        .iter()
        .filter(move |it| match it.condition {
            DependencyCondition::Completed if is_prepared => false,
            _ => !is_met(state, it),
        })
}

/// Nobody waits for a job on a schedule, or for a service that an operator has stopped or deleted.
fn is_met(state: &ScheduleState, dependency: &Dependency) -> bool {
    let name = &dependency.service;
    let Some(service) = state.desired.services.get(name) else {
        // After a boot, a node may have the plan before it has the configuration.
        return !state.plan.rollouts.contains_key(name);
    };
    if service.replicas == 0 || state.desired.jobs.contains(name) {
        return true;
    }
    let mut replicas = state.plan.staying_replicas(name);
    let is_confirmed = |it: &Replica| !state.unconfirmed.contains(&it.node);
    match dependency.condition {
        DependencyCondition::Started => {
            let is_running = |it: &Replica| state.readiness(it).is_some() && is_confirmed(it);
            replicas.any(|it| is_running(it) || state.has_succeeded(it))
        }
        DependencyCondition::Ready => {
            let is_up = |it: &Replica| state.is_healthy(it) && is_confirmed(it);
            replicas.any(|it| is_up(it) || state.has_succeeded(it))
        }
        DependencyCondition::Completed => {
            let updated = replicas.filter(|it| it.revision == service.template.revision);
            updated.filter(|it| state.has_succeeded(it)).count() >= service.replicas
        }
    }
}
