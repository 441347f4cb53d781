//! What an update of the cluster asks of the scheduler.

use super::commands::service_state;
use super::moves::movable_replicas;
use super::overview::ServiceState;
use super::subsystem::node;
use super::{Lookup, Scheduler};
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::String;
use rayos_base::sorted::SortedSet;
use rayos_workloads::state::{Binding, Replica};

const BINDINGS: [Binding; 2] = [Binding::Cluster, Binding::Node];

/// The services whose replicas are all ready.
pub(crate) fn running_services(cx: &KernelContext) -> SortedSet<String> {
    let mut names = SortedSet::new();
    for binding in BINDINGS {
        let state = Scheduler::view(cx, binding);
        for (name, service) in &state.desired.services {
            if service_state(&state, name, service) == ServiceState::Running {
                names.insert(name.clone());
            }
        }
    }
    names
}

/// Fails while a replica of one of `services` has yet to leave this node.
pub(crate) fn check_drained(
    services: &SortedSet<String>,
    cx: &KernelContext,
) -> Result<(), String> {
    let state = &cx.get::<Scheduler>().state;
    let is_stopping = |it: &&Replica| it.is_leaving() || state.stops_for_reboot(it);
    let stopping = state.plan.replicas_on(node(cx)).filter(is_stopping);
    let mut leaving = movable_replicas(cx).chain(stopping);
    match leaving.find(|it| services.contains(&it.service)) {
        Some(replica) => Err(format!("{} has not left the node", replica.name())),
        None => Ok(()),
    }
}

/// Fails while a replica of one of `services` is not ready. That includes those that a drain has moved.
pub(crate) fn check_ready(services: &SortedSet<String>, cx: &KernelContext) -> Result<(), String> {
    for binding in BINDINGS {
        let state = Scheduler::view(cx, binding);
        for name in services {
            let mut replicas = state.plan.staying_replicas(name);
            if replicas.any(|it| !state.is_ready(it) && !state.is_completed(it)) {
                return Err(format!("service {name} is not ready"));
            }
        }
    }
    Ok(())
}
