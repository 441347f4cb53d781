//! The order in which services start.
//!
//! A dependency only holds back the start of a replica. One that runs is not stopped when its dependency fails.
//!
//! Docker's Compose client orders the starts that it requests, and leaves `depends_on` in a label of each container.
//! The cluster follows that label only when it *resumes* a container: when it starts the container again on its own,
//! after a failover, a reboot, a drain or a restore. Nobody has validated the label, so the work and the wait are both
//! bounded.

use super::state::{Replica, ScheduleState, ServiceTemplate};
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Duration;
use rayos_service_spec::lifecycle::{Dependency, DependencyCondition};

/// How long a container that is resumed waits for each link in its chain of dependencies. Then it starts without them.
const LINK_TIMEOUT_S: u64 = 120;
/// A longer chain, or a cycle, counts as this many links.
const LINKS_MAX: u64 = 5;
/// The most dependencies that are read from one label, and that one container waits for when it is resumed.
const RESUME_DEPENDENCIES_MAX: usize = 32;

/// A container that Docker's Compose client has created for a service of its file.
pub struct ComposeContainer {
    /// The name of the container's retained service.
    pub name: String,
    pub project: String,
    /// The name of the service in the Compose file.
    pub service: String,
    /// The label `com.docker.compose.depends_on`, such as `db:service_healthy:false,cache:service_started:true`.
    pub depends_on: String,
}

/// What a container waits for when it is resumed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ResumeWait {
    pub dependencies: Vec<Dependency>,
    /// The length of the longest chain of dependencies that begins at the container. All containers of a chain begin to
    /// wait at about the same time, so each must wait longer than its dependencies do.
    links: u64,
}

/// Resolves the containers' labels for `DesiredState::resume_after`. A label reaches only its own project.
pub fn resume_order(containers: &[ComposeContainer]) -> SortedMap<String, ResumeWait> {
    let mut order = SortedMap::new();
    for container in containers {
        let mut dependencies = Vec::new();
        for entry in container
            .depends_on
            .split(',')
            .take(RESUME_DEPENDENCIES_MAX)
        {
            let mut fields = entry.split(':');
            let service = fields.next().unwrap_or_default();
            let condition = match fields.next() {
                Some("service_healthy") => DependencyCondition::Ready,
                Some("service_completed_successfully") => DependencyCondition::Completed,
                _ => DependencyCondition::Started,
            };

            let named = containers
                .iter()
                .filter(|it| it.service == service && it.project == container.project);
            let room = RESUME_DEPENDENCIES_MAX - dependencies.len();
            dependencies.extend(named.take(room).map(|it| Dependency {
                service: it.name.clone(),
                condition,
            }));
        }
        let wait = ResumeWait {
            dependencies,
            links: 0,
        };
        order.insert(container.name.clone(), wait);
    }

    count_links(&mut order);
    order
}

/// Sets `ResumeWait::links`. Each pass follows the chains one link further.
fn count_links(order: &mut SortedMap<String, ResumeWait>) {
    for _ in 0..LINKS_MAX {
        let longest_chain = |wait: &ResumeWait| {
            let named = wait
                .dependencies
                .iter()
                .filter_map(|it| order.get(&it.service));
            named.map(|it| it.links + 1).max().unwrap_or(0)
        };
        let counts = Vec::from_iter(order.values().map(longest_chain));

        for (wait, links) in order.values_mut().zip(counts) {
            wait.links = links;
        }
    }
}

/// Returns the first service that a retained replica must still wait for, if the replica is being resumed and has
/// already waited for `waited`. A start that a client has requested waits for nothing.
pub fn awaited_on_resume<'a>(
    state: &'a ScheduleState,
    replica: &Replica,
    waited: Duration,
) -> Option<&'a str> {
    let order = &state.desired.resume_after;
    let wait = order.get(&replica.service)?;
    let timeout = Duration::from_secs(wait.links * LINK_TIMEOUT_S);
    if !state.plan.retained_of(replica)?.is_resumable() || waited >= timeout {
        return None;
    }

    let mut queue = VecDeque::from_iter(&wait.dependencies);
    for _ in 0..RESUME_DEPENDENCIES_MAX {
        let dependency = queue.pop_front()?;
        if !is_met(state, dependency) {
            return Some(&dependency.service);
        }

        // A finished job or a stopped service is not resumed, so the replica itself waits for its dependencies.
        let is_completed = dependency.condition == DependencyCondition::Completed;
        if is_completed || state.plan.is_dormant(&dependency.service) {
            let next = order.get(&dependency.service);
            queue.extend(next.into_iter().flat_map(|it| &it.dependencies));
        }
    }
    None
}

/// Whether the service cannot run until a late node returns. A wait for such a service does not time out.
pub fn is_on_late_node(state: &ScheduleState, service: &str) -> bool {
    let mut replicas = state.plan.staying_replicas(service);
    replicas.any(|it| state.is_late(it.node))
}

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
    let is_confirmed = |it: &Replica| state.has_current_report(it.node);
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
