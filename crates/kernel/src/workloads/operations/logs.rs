//! `schedule logs` and `project logs`: the output from all nodes.

use super::projects::{NO_PROJECT, PROJECT};
use crate::security::users::Scope;
use crate::subsystem::*;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::service::record::key_of;
use crate::workloads::logs::{OPTIONS, show};
use crate::workloads::schedule::commands::{NO_SERVICE, SERVICE, binding_of};
use crate::workloads::schedule::inventory::{self, ContainerKind};
use alloc::format;
use rayos_base::report::Report;
use rayos_monitoring::logs::LogSelector;
use rayos_service_spec::project::ProjectName;

pub(super) const COMMANDS: CommandTable = &[
    extend_command(
        "schedule",
        actions! {
            "logs" [SERVICE, options_of!(OPTIONS)]
                "show what all replicas have printed, replaced ones too",
                AUDIT, read_only_async(service_logs);
        },
    ),
    extend_command(
        "project",
        actions! {
            "logs" [PROJECT, options_of!(OPTIONS)]
                "show what a project's services have printed, in order of time",
                AUDIT, read_only_async(project_logs);
        },
    ),
];

fn service_logs(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = call.arguments[0];
    let options = &call.arguments[1..];
    let binding = binding_of(call, cx);
    let config = cx.config.current();
    let Some(resource) = ServiceResource::get(config, binding, name) else {
        if let Some(source) = compose_container(call, cx, name)? {
            return show(cx, source, options, None);
        }
        let source = LogSelector {
            service: Some(name.into()),
            ..LogSelector::default()
        };
        return show(cx, source, options, Some(NO_SERVICE));
    };
    let definition = resource.definition(config, binding, name)?;
    if definition.needs.is_machine() {
        return Err("the service runs virtual machines; see vm console on their nodes".into());
    }
    let mut source = definition.settings.log_selector(binding);
    source.container = resource.kind.record().map(|it| key_of(&it.id));
    show(cx, source, options, None)
}

/// Returns the log selector for the container of the Compose service `name`, and fails if there are several. `name` is
/// not a service of the cluster: each container that Docker Compose creates is a separate service, such as `NAME-1`.
fn compose_container(
    call: &Call,
    cx: &KernelContext,
    name: &str,
) -> Result<Option<LogSelector>, Failure> {
    let scope = Scope::of(cx, call.subject);
    let visible = inventory::containers(cx)
        .filter(|it| it.kind == ContainerKind::Retained && scope.sees(it.project.as_deref()));
    let mut members =
        visible.filter(|it| it.settings.compose_service(&it.labels).as_deref() == Some(name));
    let first = members.next();
    if let Some(other) = members.next() {
        let example = &other.service;
        return Err(format!(
            "{name} has several containers; name one, such as {example}, or use project logs"
        )
        .into());
    }
    Ok(first.map(|it| inventory::log_selector(cx, it)))
}

fn project_logs(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let project = ProjectName::parse(call.arguments[0]).ok_or(NO_PROJECT)?;
    let source = LogSelector {
        project: Some(project.as_str().into()),
        ..LogSelector::default()
    };
    let exists = inventory::settings(cx).any(|it| it.project() == Some(&project));
    show(
        cx,
        source,
        &call.arguments[1..],
        (!exists).then_some(NO_PROJECT),
    )
}
