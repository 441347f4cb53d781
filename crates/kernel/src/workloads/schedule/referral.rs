//! Redirects `containers` and `vm` commands that cannot work on this node.
//!
//! These commands act only on this node's containers and virtual machines. If a user names a service, or a replica on
//! another node, the error says which `schedule` command to use instead.

use super::{Lookup, node};
use crate::subsystem::{CommandRequest, KernelContext};
use crate::workloads::containers::Containers;
use crate::workloads::containers::service::record::listed_name;
use crate::workloads::name::DockerName;
use crate::workloads::vm::Guests;
use alloc::format;
use alloc::string::String;
use rayos_planner::state::ScheduleState;

/// Returns the error for a command that names a service, or a replica on another node.
pub(super) fn refer(
    state: &ScheduleState,
    cx: &KernelContext,
    request: &CommandRequest<'_>,
) -> Option<String> {
    if let Some(error) = refer_retained(cx, request) {
        return Some(error);
    }

    let name = missing_workload(cx, request)?;
    let advice = |service: &str, is_machine: bool| match request.action.name {
        "logs" if !is_machine => format!("schedule logs {service}"),
        "start" | "restart" if state.desired.retained.contains_key(service) => {
            format!("schedule restart {service}")
        }
        "stop" | "kill" => format!("schedule scale {service} 0"),
        "delete" => format!("schedule delete {service}"),
        "migrate" => format!("schedule migrate {name} NODE"),
        _ => format!("schedule show {service}"),
    };

    if let Some(service) = state.desired.services.get(name) {
        let example = state.plan.staying_replicas(name).next();
        let example = example.map(|it| format!(" (replica {} is on node {})", it.name(), it.node));
        return Some(format!(
            "{name} is a service{}; use {}",
            example.unwrap_or_default(),
            advice(name, service.template.needs.is_machine())
        ));
    }

    let mut remote = state.plan.replicas.iter().filter(|it| it.node != node(cx));
    let replica = remote.find(|it| it.name() == name)?;
    Some(format!(
        "{name} runs on node {}; run this command there, or for its service: {}",
        replica.node,
        advice(&replica.service, replica.needs.is_machine())
    ))
}

/// Returns the error for `containers start`, `restart` or `delete` on a container that the Docker API has created. Only
/// the scheduler may start or remove such a container; it would undo the effect of these commands.
fn refer_retained(cx: &KernelContext, request: &CommandRequest<'_>) -> Option<String> {
    let action = match (request.command.name, request.action.name) {
        ("containers", "start" | "restart") => "restart",
        ("containers", "delete") => "delete",
        _ => return None,
    };
    let name = request.arguments.first()?;
    let settings = &cx.get::<Containers>().table.get(name)?.settings;
    let service = &settings.replica.as_ref()?.service;
    settings
        .is_retained
        .then(|| format!("{name} is a Docker container; use schedule {action} {service}"))
}

/// The name of the container or virtual machine that the command needs, if this node has none of that name.
fn missing_workload<'a>(cx: &KernelContext, request: &CommandRequest<'a>) -> Option<&'a str> {
    let action = request.action;
    // A subcommand of two words acts on something else, such as a secret, so its `NAME` does not name a workload.
    let needs_workload = action.name != "create" && !action.name.contains(' ');
    let index = action.arguments.iter().position(|it| it.name == "NAME")?;
    let name = *request.arguments.get(index)?;
    let is_here = match request.command.name {
        // These two also accept Docker's name for a container, which is often the name of its service as well.
        "containers" if matches!(action.name, "exec" | "logs") => {
            let listed = listed_name(cx, &DockerName::new(name));
            listed.is_some() || cx.get::<Containers>().table.get(name).is_some()
        }
        "containers" => cx.get::<Containers>().table.get(name).is_some(),
        "vm" => cx.get::<Guests>().contains(name),
        _ => return None,
    };
    (needs_workload && !is_here).then_some(name)
}
