//! `schedule`: what runs where, and why.

use super::changes::RUN_OPTIONS;
use super::overview::ServiceState;
use super::{Lookup, Scheduler};
use crate::subsystem::*;
use crate::workloads::containers::images::replicator::{FetchFailure, nodes_with_image};
use crate::workloads::containers::service::{ServiceDefinition, ServiceResource};
use crate::workloads::networking::ports;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::report::{Report, Value};
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_planner::placement::{CandidateNode, PlacementRequest};
use rayos_planner::planner::restarted_by_drain;
use rayos_planner::progress::placement_problem;
use rayos_planner::retained::project_of;
use rayos_planner::run::{RunState, RunStatus};
use rayos_planner::state::{
    Binding, NodeNumber, Replica, ReplicaStatus, Resources, ScheduleState, Service, replica_name,
};

pub(crate) const NO_SERVICE: &str = "no such service; see schedule status";
pub(crate) const SERVICE: Argument = required("SERVICE", ArgumentKind::Service);

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Workloads,
    "schedule",
    "deploy services, and keep their replicas running in the cluster",
    "IMAGE is as in help containers. An update replaces one replica at a time, and is rolled back if it fails. With --expose PORT, a service answers on port 8000 of every node, for the host NAME or NAME.mesh.",
    actions! {
        "status" [] "list services", READ_ONLY, read_only(status);
        "containers" [] "list the containers of the cluster's services", READ_ONLY, read_only(containers);
        "nodes" [] "show what is reserved on each node", READ_ONLY, read_only(nodes);
        "resources" [] "show the CPU, memory and disk that each node has, has reserved and uses", READ_ONLY, read_only(resources);
        "place" [RUN_OPTIONS]
            "show which node would get a container with these options of run", READ_ONLY, read_only(place);
        "groups" [] "list placement groups", READ_ONLY, read_only(groups);
        "show" [SERVICE] "show a service's problems, and which nodes could take a replica", READ_ONLY, read_only(why);
        "crashes" [SERVICE] "show the last output of failed containers and of a failed update", AUDIT, read_only(crashes);
    },
).with_examples(&["schedule run web.wasm --name web --expose 80", "schedule scale web 3", "schedule set web --image web2.wasm --env LANG=en", "schedule show web", "schedule logs web --tail 10", "schedule rollback web", "schedule rebalance", "schedule delete web"])];

/// Returns whether the service that a command names is scheduled in the cluster or bound to this node. If there is one
/// of each with that name, the command means the cluster's.
pub(crate) fn binding_of(call: &Call, cx: &KernelContext) -> Binding {
    let name = call.text(0).unwrap_or_default();
    let exists = |binding| ServiceResource::get(cx.config.current(), binding, name).is_some();
    if exists(Binding::Node) && !exists(Binding::Cluster) {
        Binding::Node
    } else {
        Binding::Cluster
    }
}

pub(super) fn service<'a>(
    call: &Call,
    state: &'a ScheduleState,
) -> Result<(&'a String, &'a Service), Failure> {
    let name = call.text(0).unwrap_or_default();
    let services = &state.desired.services;
    if let Some(found) = services.get_key_value(name) {
        return Ok(found);
    }
    // Suggest `NAME-1`: Docker Compose numbers the containers of a service, and each of them is a separate service in
    // the cluster.
    let first = format!("{name}-1");
    if services.contains_key(first.as_str()) {
        return Err(format!("no such service; did you mean {first}?").into());
    }
    Err(NO_SERVICE.into())
}

/// Returns the non-zero exit code of a replica that is being restarted. `ScheduleState::crash_of` finds only replicas
/// that count as failed; this also finds those that do not count as failed yet.
fn retried_exit(state: &ScheduleState, replica: &Replica) -> Option<i32> {
    let run = state.reports.get(&replica.node)?.runs.get(&replica.id)?;
    retried_exit_of_run(state.status(replica)?, run)
}

fn retried_exit_of_run(status: &ReplicaStatus, run: &RunStatus) -> Option<i32> {
    let is_retrying = match status {
        ReplicaStatus::Unready(_) => run.state == RunState::Restarting,
        ReplicaStatus::Starting => run.restarts > 0,
        _ => false,
    };
    let has_failed = run.exit_code != Some(0);
    run.exit_code.filter(|_| is_retrying && has_failed)
}

pub(super) fn is_failing(state: &ScheduleState, replica: &Replica) -> bool {
    state.crash_of(replica).is_some() || retried_exit(state, replica).is_some()
}

pub(crate) fn service_state(state: &ScheduleState, name: &str, service: &Service) -> ServiceState {
    let Some(rollout) = state.plan.rollouts.get(name) else {
        return ServiceState::Pending;
    };
    let own = state.plan.staying_replicas(name);
    let any = |predicate: &dyn Fn(&Replica) -> bool| own.clone().any(predicate);
    let revision = service.template.revision;
    let rejected = rollout.rejected.as_ref();
    if state.plan.has_crashed(name) {
        ServiceState::Failing
    } else if state.plan.is_dormant(name) {
        ServiceState::Stopped
    } else if any(&|it| is_failing(state, it)) {
        ServiceState::Failing
    } else if own.clone().count() < service.replicas {
        ServiceState::Pending
    } else if rejected.is_some_and(|it| it.revision == revision) {
        ServiceState::RolledBack
    } else if any(&|it| it.revision != revision) {
        ServiceState::Updating
    } else if any(&|it| !state.is_current(it) || it.migration.is_some()) {
        ServiceState::Moving
    } else if any(&|it| !state.is_ready(it) && !state.is_completed(it)) {
        ServiceState::Starting
    } else if service.replicas == 0 {
        ServiceState::Stopped
    } else if !any(&|it| state.is_ready(it)) {
        ServiceState::Completed
    } else {
        ServiceState::Running
    }
}

/// Returns the state of a service as text. A Docker container has states of its own, such as "exited (1)", and a cron
/// job shows as "job".
fn state_text(state: &ScheduleState, name: &str, service: &Service) -> String {
    let status = state.plan.retained.get(name).map(|it| &it.status);
    let is_dormant = state.plan.is_dormant(name);
    match status.map(|it| (it.state, it.exit_code)) {
        _ if state.desired.jobs.contains(name) => "job".into(),
        Some((RunState::Exited, Some(code))) => format!("exited ({code})"),
        Some((RunState::Created, _)) if is_dormant => "created".into(),
        Some((run, _)) if is_dormant && run.is_alive() => "stopping".into(),
        Some((RunState::Paused, _)) => "paused".into(),
        _ => service_state(state, name, service).name().into(),
    }
}

/// A Docker container that does not run, and thus is not among the plan's replicas.
pub(super) struct IdleContainer<'a> {
    pub name: String,
    pub service: &'a str,
    pub node: NodeNumber,
    pub image: &'a str,
    pub state: String,
    pub problem: &'a str,
}

pub(super) fn idle_containers(state: &ScheduleState) -> Vec<IdleContainer<'_>> {
    let mut all = Vec::new();
    for (name, retained) in &state.plan.retained {
        if let Some(service) = state.desired.services.get(name)
            && state.plan.replicas_of(name).next().is_none()
        {
            all.push(IdleContainer {
                name: replica_name(name, retained.id),
                service: name,
                node: retained.node,
                image: &service.template.image,
                state: state_text(state, name, service),
                problem: &retained.status.error,
            });
        }
    }
    all
}

/// Adds a warning to a command's output for each of this node's problems, such as lost contact with the cluster.
pub(crate) fn warn(cx: &KernelContext, report: &mut Report) {
    let Scheduler {
        state,
        leases,
        images,
        problem,
        ..
    } = cx.get();
    let has_expired = leases.expiry().is_some_and(|end| end <= cx.now());
    let mut print = |warning: &str| {
        report.continue_text("warning").line(warning);
    };
    if has_expired && !state.plan.replicas.is_empty() {
        print("this node cannot report to the cluster; what it shows may be out of date");
    }
    if let Some(problem) = problem {
        print(problem);
    }
    if let Some(FetchFailure { reason, .. }) = images.failures.values().next() {
        print(&format!("this node cannot fetch an image: {reason}"));
    }
}

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    list_services("services", &Scheduler::view(cx, Binding::Cluster), report);
    ports::report(&cx.get::<Scheduler>().state, report);
    let bound = Scheduler::view(cx, Binding::Node);
    if !bound.desired.services.is_empty() {
        list_services("bound to this node", &bound, report);
    }
    warn(cx, report);
    Ok(())
}

fn list_services(title: &'static str, state: &ScheduleState, report: &mut Report) {
    let mut table = report.table(
        title,
        columns![service image replicas updated ready state project],
    );
    for (name, service) in &state.desired.services {
        let template = state
            .plan
            .rollouts
            .get(name)
            .map_or(&service.template, |it| &it.target);
        let ready = state.ready_replicas(name).count();
        let updated = state
            .ready_replicas(name)
            .filter(|it| it.revision == template.revision);
        table.row(cells! {
            name.as_str(), template.image.as_str(), service.replicas, updated.count(), ready,
            state_text(state, name, service).as_str(), project_of(template).unwrap_or_default()
        });
    }
}

fn containers(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let state = &cx.get::<Scheduler>().state;
    list(state, None, report);
    warn(cx, report);
    Ok(())
}

/// The state of a replica, and its problem if it has one.
pub(super) fn replica_state<'a>(
    state: &'a ScheduleState,
    replica: &Replica,
) -> (&'static str, &'a str) {
    match state.status(replica) {
        _ if replica.is_leaving() && replica.needs.binding == Binding::Node => ("stopped", ""),
        _ if replica.is_leaving() => ("stopping", ""),
        _ if replica.migration.is_some() => ("migrating", ""),
        None => ("assigned", ""),
        Some(ReplicaStatus::Pulling) => ("pulling", "waiting for the image"),
        Some(ReplicaStatus::Starting) => ("starting", ""),
        Some(ReplicaStatus::Ready) => ("ready", ""),
        Some(ReplicaStatus::Probing(probes)) => match &probes.failure {
            _ if state.is_ready(replica) => ("ready", probes.error.as_str()),
            Some(why) => ("failed", why.reason.as_str()),
            None if probes.error.is_empty() => ("starting", ""),
            None => ("not ready", probes.error.as_str()),
        },
        Some(ReplicaStatus::Completed) => ("completed", ""),
        Some(ReplicaStatus::Failed(why)) => ("failed", why.reason.as_str()),
        Some(ReplicaStatus::Unready(why) | ReplicaStatus::Blocked(why)) => {
            ("not ready", why.as_str())
        }
    }
}

fn list(state: &ScheduleState, service: Option<&str>, report: &mut Report) {
    let is_listed = |name: &str| service.is_none_or(|it| it == name);
    let mut replicas = Vec::from_iter(&state.plan.replicas);
    replicas.retain(|it| is_listed(&it.service));
    replicas.sort_indirect_by_key(|it| (&it.service, it.id));
    let mut table = report.table("containers", columns![name node image state problem]);
    for replica in replicas {
        let (status, problem) = replica_state(state, replica);
        let problem = match retried_exit(state, replica) {
            Some(code) if problem.is_empty() => format!("exit code {code}"),
            _ => problem.to_string(),
        };
        let image = state.plan.template(replica).map(|it| it.image.as_str());
        table
            .row(cells! { replica.name().as_str(), replica.node, image, status, problem.as_str() });
    }

    // Evaluating the nodes for all services would take too long.
    let misfit = service.and_then(|name| misfit(state, name));
    for it in idle_containers(state) {
        if is_listed(it.service) {
            let problem = match &misfit {
                Some(why) if it.problem.is_empty() => why.as_str(),
                _ => it.problem,
            };
            table.row(cells! { it.name.as_str(), it.node, it.image, it.state.as_str(), problem });
        }
    }
    if let Some((name, why)) = service.zip(misfit)
        && !state.plan.retained.contains_key(name)
    {
        let image = state
            .plan
            .rollouts
            .get(name)
            .map(|it| it.target.image.as_str());
        table.row(cells! { name, None::<NodeNumber>, image, "pending", why.as_str() });
    }
}

/// If a service lacks a replica, and no node could take it, returns why.
///
/// A stopped Docker container counts too, because a start that fails leaves it stopped.
fn misfit(state: &ScheduleState, name: &str) -> Option<String> {
    if !state.is_short(name) && !state.plan.is_dormant(name) {
        return None;
    }
    let target = &state.plan.rollouts.get(name)?.target;
    placement_problem(state, PlacementRequest::for_template(name, target))
}

fn nodes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let Scheduler { state, leases, .. } = cx.get();
    explain_no_reports(state, report);
    let mut table = report.table(
        "nodes",
        columns![node state containers reserved_cpu_ratio reserved_bytes allocatable_bytes],
    );
    for (node, node_report) in &state.reports {
        let used = reserved(state, *node);
        let label = if !leases.is_held(cx.now()) {
            None
        } else if state.gone.contains(node) {
            Some("gone")
        } else if !state.desired.drained.contains(node) {
            Some("ready")
        } else if state.plan.replicas.iter().any(|it| it.is_on(*node)) {
            Some("draining")
        } else {
            Some("drained")
        };
        let cpu = Value::Ratio {
            of: used.cpu_percent,
            to: node_report.capacity.cpu_percent,
        };
        table.row(cells! { *node, label, used.containers, cpu, used.memory_bytes, state.container_capacity(node_report).memory_bytes });
    }

    if state
        .plan
        .rollouts
        .values()
        .any(|it| it.target.needs.is_machine())
    {
        let mut table = report.table(
            "virtual machines",
            columns![node machines reserved_bytes allocatable_bytes],
        );
        for (node, node_report) in &state.reports {
            let on_node = state
                .plan
                .replicas_on(*node)
                .filter(|it| it.needs.is_machine());
            let bytes: u64 = on_node
                .clone()
                .map(|it| it.needs.resources.memory_bytes)
                .sum();
            table.row(cells! { *node, on_node.count(), bytes, node_report.machine_bytes });
        }
    }
    warn(cx, report);
    Ok(())
}

fn explain_no_reports(state: &ScheduleState, report: &mut Report) {
    if state.reports.is_empty() {
        report
            .text("")
            .line("nodes report their resources only once a service exists; see schedule run");
    }
}

fn reserved(state: &ScheduleState, node: NodeNumber) -> Resources {
    let on_node = state
        .plan
        .replicas_on(node)
        .filter(|it| !it.needs.is_machine());
    on_node.fold(Resources::NONE, |sum, it| {
        sum.saturating_add(it.needs.resources)
    })
}

fn resources(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let state = &cx.get::<Scheduler>().state;
    explain_no_reports(state, report);
    let mut table = report.table(
        "resources",
        columns![node amount cpu_ratio memory_bytes network_bytes_per_s disk_bytes gpus],
    );
    for (node, node_report) in &state.reports {
        for (amount, it) in [
            ("allocatable", state.container_capacity(node_report)),
            ("reserved", reserved(state, *node)),
            ("used", node_report.load),
        ] {
            let cpu = Value::Ratio {
                of: it.cpu_percent,
                to: 100,
            };
            let network = match it.network_bytes_per_s {
                u64::MAX => None,
                bytes_per_s => Some(bytes_per_s),
            };
            let is_known = amount != "used";
            let disk = is_known.then_some(it.disk_bytes);
            let gpus = is_known.then_some(it.gpus);
            table.row(cells! { *node, amount, cpu, it.memory_bytes, network, disk, gpus });
        }
    }
    warn(cx, report);
    Ok(())
}

fn place(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let state = &cx.get::<Scheduler>().state;
    let ServiceDefinition {
        settings,
        mut needs,
        ..
    } = ServiceDefinition::parse(Binding::Cluster, "container", call.arguments)?;
    // Placement depends on the image's runtime, but `schedule place` takes no image. So use the runtime and the version
    // of the existing service with that name, if there is one.
    let service = state.desired.services.get(settings.name.as_str());
    let known = service.map(|it| it.template.needs.runtime);
    let of_containers = known.filter(|it| it.features().is_container);
    needs.runtime = of_containers.unwrap_or_default();

    let request = PlacementRequest {
        service: &settings.name,
        revision: service.map_or(0, |it| it.template.revision),
        needs: &needs,
        omits_new_members: false,
    };
    let chosen = request.choose_node(state, &|_| true);
    explain_no_reports(state, report);
    let mut table = report.table("nodes", columns![node chosen eligible reason]);
    for it in request.candidates(state, &|_| false) {
        let reason = rejection_text(&it);
        table.row(
            cells! { it.node, Some(it.node) == chosen, it.rejection.is_none(), reason.as_str() },
        );
    }
    warn(cx, report);
    Ok(())
}

fn rejection_text(node: &CandidateNode) -> String {
    node.rejection.map(|it| it.to_string()).unwrap_or_default()
}

fn groups(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut groups = SortedMap::<_, Vec<_>>::new();
    for Replica { needs, node, .. } in &cx.get::<Scheduler>().state.plan.replicas {
        groups
            .entry((needs.group.as_str(), needs.placement.name()))
            .or_default()
            .push(*node);
    }
    let mut table = report.table("groups", columns![group placement containers nodes]);
    for ((group, placement), members) in groups {
        let nodes: Vec<_> = SortedSet::from_iter(&members)
            .iter()
            .map(ToString::to_string)
            .collect();
        table.row(cells! { group, placement, members.len(), nodes.join(" ").as_str() });
    }
    Ok(())
}

fn why(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let state = &*Scheduler::view(cx, binding_of(call, cx));
    let (name, service) = service(call, state)?;
    let rollout = state.plan.rollouts.get(name);
    let template = rollout.map_or(&service.template, |it| &it.target);
    let needs = &template.needs;
    let mut fields = report.fields("service");
    fields.text("state", &state_text(state, name, service));
    if needs.binding == Binding::Node {
        list(state, Some(name.as_str()), report);
        return Ok(());
    }

    let resource = ServiceResource::get(cx.config.current(), Binding::Cluster, name);
    if let Some(record) = resource.and_then(|it| it.kind.into_record()) {
        fields.text("docker_name", record.name.as_str());
    }
    fields
        .value("memory_bytes", needs.resources.memory_bytes)
        .value(
            "cpu_ratio",
            Value::Ratio {
                of: needs.resources.cpu_percent,
                to: 100,
            },
        )
        .value("priority", needs.priority)
        .text("strategy", state.desired.policy.strategy.name());

    if let Some(why) = restarted_by_drain(state).get(name.as_str()) {
        fields.text("drain", &format!("restarts it, because {why}"));
    }
    if let Some(rejected) = rollout.and_then(|it| it.rejected.as_ref()) {
        fields.text(
            "rolled_back",
            &format!("{}: {}", service.template.image, rejected.crash.reason),
        );
    }

    list(state, Some(name.as_str()), report);
    let mut table = report.table("nodes", columns![node has_image eligible reason]);
    let request = PlacementRequest::for_template(name, template);
    for it in request.candidates(state, &|_| false) {
        let has_image = nodes_with_image(state, &template.digest).any(|node| node == it.node);
        let reason = rejection_text(&it);
        table.row(cells! { it.node, (!needs.is_machine()).then_some(has_image), it.rejection.is_none(), reason.as_str() });
    }
    warn(cx, report);
    Ok(())
}

fn crashes(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let state = &*Scheduler::view(cx, binding_of(call, cx));
    let (name, _) = service(call, state)?;
    let rejected = state
        .plan
        .rollouts
        .get(name)
        .and_then(|it| it.rejected.as_ref());
    let failed = state
        .plan
        .replicas_of(name)
        .filter_map(|it| Some((it.name(), state.crash_of(it)?)));
    let update = rejected.map(|it| ("the last update".into(), &it.crash));

    let mut text = report.text("");
    let is_any_failing = state.plan.replicas_of(name).any(|it| is_failing(state, it));
    if !is_any_failing && rejected.is_none() {
        text.line(format_args!(
            "no container is failing now; for earlier exits, see schedule logs {name}"
        ));
    }
    for replica in state.plan.replicas_of(name) {
        if let Some(code) = retried_exit(state, replica) {
            text.line(format_args!(
                "{}: exit code {code}, restarting; for its output, see schedule logs {name}",
                replica.name()
            ));
        }
    }

    for (name, crash) in failed.chain(update) {
        text.line(format_args!("{name}: {}", crash.reason));
        for line in crash.output.trim_end().lines() {
            text.line(format_args!("  {line}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_shows_from_the_first_backoff_until_the_replica_runs() {
        let backoff = ReplicaStatus::Unready("exit code 1".into());
        for (status, state, restarts, shown) in [
            (backoff, RunState::Restarting, 0, Some(1)),
            (ReplicaStatus::Starting, RunState::Restarting, 1, Some(1)),
            (ReplicaStatus::Starting, RunState::Running, 0, None),
            (ReplicaStatus::Ready, RunState::Running, 1, None),
        ] {
            let run = RunStatus {
                state,
                restarts,
                exit_code: Some(1),
                ..RunStatus::default()
            };
            assert_eq!(retried_exit_of_run(&status, &run), shown);
        }
    }
}
