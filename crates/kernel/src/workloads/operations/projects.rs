//! `project`: lists, stops, starts and deletes the services of Compose files.
//!
//! A project runs either in the cluster or on this node alone; its `Binding` says which.
//!
//! Invariant: a command that was interrupted can be repeated. So `project delete` deletes the services last, because
//! their settings tell which volumes the project has.

use super::Lookup;
use crate::cluster::objects::{check_no_snapshots, has_placement_map};
use crate::storage::Storage;
use crate::storage::commands::volumes::FORCE;
use crate::storage::volume_client::is_distributed;
use crate::subsystem::*;
use crate::workloads::containers::service::record::is_one_off;
use crate::workloads::containers::service::{
    ServiceDefinition, ServiceKind, ServiceResource, settings_of,
};
use crate::workloads::containers::volumes::catalog::VolumeResource;
use crate::workloads::containers::{
    ContainerSettings, ProjectCatalog, ProjectVolume, Rehearsal, command_task, confirm,
    storage_names,
};
use crate::workloads::logs;
use crate::workloads::networking::networks;
use crate::workloads::schedule::changes::{after_catch_up, commit};
use crate::workloads::schedule::commands::{service_state, warn};
use crate::workloads::schedule::overview::ServiceState;
use crate::workloads::schedule::rollout::{wait_for, wait_for_run};
use crate::workloads::schedule::{self, Scheduler};
use crate::workloads::volumes::{delete_storage, release_volumes};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_config::Configuration;
use rayos_monitoring::logs::LogSelector;
use rayos_planner::dependency::start_order;
use rayos_planner::state::{Binding, ScheduleState};
use rayos_service_spec::lifecycle::Dependency;
use rayos_service_spec::project::{ProjectName, is_directory_volume};
use rayos_volumes::{VolumeError, VolumeOwner};

pub(super) const NO_PROJECT: &str = "no such project; see project list";
/// The order in which commands look for a project. If the cluster and this node both have one of that name, the
/// cluster's is meant.
const BINDINGS: [Binding; 2] = [Binding::Cluster, Binding::Node];
pub(super) const PROJECT: Argument = required("PROJECT", ArgumentKind::Text);
const VOLUMES: Argument = flag("--volumes");

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Workloads,
    "project",
    "show, stop, start or delete all services of a Compose file",
    "schedule apply creates and updates a project. A service stops before those that it depends on. Volumes that have snapshots are deleted only with --force.",
    actions! {
        "list" [] "list the projects of the cluster and of this node", READ_ONLY, read_only(list);
        "stop" [PROJECT] "stop a project's services",
            ADMINISTER, mutating(|call, cx, report| on_project(call, cx, report, stop));
        "start" [PROJECT] "start the services that project stop has stopped",
            ADMINISTER, mutating(|call, cx, report| on_project(call, cx, report, start));
        "delete" [PROJECT, VOLUMES, FORCE] "delete a project's services, and with --volumes its data and logs",
            ADMINISTER_TO_FILE, mutating(|call, cx, report| on_project(call, cx, report, delete));
    },
).with_examples(&["schedule apply shop.yml", "project show shop", "project logs shop --since 8h --grep error", "project stop shop", "project start shop", "project delete shop --volumes"])];

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "projects",
        columns![project scope services running state ports],
    );

    for binding in BINDINGS {
        let view = Scheduler::view(cx, binding);
        let mut projects = SortedMap::<&str, Vec<ServiceState>>::new();
        for (name, service) in &view.desired.services {
            if let Some(peers) = &service.template.peer_scope
                && let Some(project) = &peers.project
                && !view.desired.jobs.contains(name)
            {
                let states = projects.entry(project.as_str()).or_default();
                states.push(service_state(&view, name, service));
            }
        }

        let cron = &cx.get::<Scheduler>().cron.table;
        for (name, job) in &cron.jobs {
            if binding == Binding::Cluster
                && let Some(project) = &job.project
            {
                let state = if cron.is_failing(name) {
                    ServiceState::Failing
                } else if job.is_enabled() {
                    ServiceState::Scheduled
                } else {
                    ServiceState::Stopped
                };
                projects.entry(project.as_str()).or_default().push(state);
            }
        }

        let scope = match binding {
            Binding::Cluster => "cluster",
            Binding::Node => "node",
        };

        for (name, states) in projects {
            let running = states
                .iter()
                .filter(|it| matches!(it, ServiceState::Running));
            let most_notable = states.iter().max_by_key(|it| match it {
                ServiceState::Completed => 0,
                ServiceState::Stopped => 1,
                ServiceState::Scheduled => 2,
                ServiceState::Running => 3,
                ServiceState::Failing => 5,
                _ => 4,
            });
            let state = most_notable.map(|it| it.name());
            let ports = published_ports(&view, name);
            table.row(cells! { name, scope, states.len(), running.count(), state, ports.as_str() });
        }
    }

    warn(cx, report);
    Ok(())
}

fn published_ports(state: &ScheduleState, project: &str) -> String {
    let mut all = Vec::new();
    for template in state.desired.services.values().map(|it| &it.template) {
        if template
            .peer_scope
            .as_ref()
            .is_some_and(|it| it.project.as_deref() == Some(project))
        {
            for (ports, suffix) in [(&template.ports, ""), (&template.udp_ports, "/udp")] {
                all.extend(
                    ports
                        .iter()
                        .map(|(outer, inner)| format!("{outer}:{inner}{suffix}")),
                );
            }
        }
    }
    all.join(" ")
}

/// Runs a handler that changes a project. Only a project of this node alone needs no quorum.
fn on_project(
    call: &Call,
    cx: &mut KernelContext,
    report: &mut Report,
    handler: HandlerFn,
) -> CommandResult {
    if Project::find(call, cx).is_ok_and(|it| it.binding == Binding::Node) {
        return handler(call, cx, report);
    }
    after_catch_up(call, handler)
}

fn stop(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let project = Project::find(call, cx)?;
    command_task(async move |mut cx| project.stop(&mut cx).await)
}

fn start(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let project = Project::find(call, cx)?;
    command_task(async move |mut cx| project.start(&mut cx).await)
}

fn delete(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let deletes_volumes = call.has(VOLUMES);
    let project = match Project::find(call, cx) {
        Err(why) if deletes_volumes && why.text == NO_PROJECT => {
            match Project::without_services(call, cx) {
                Ok(project) => project,
                Err(_) => return delete_only_logs(Project::name_of(call)?),
            }
        }
        found => found?,
    };
    let is_forced = call.has(FORCE);
    if deletes_volumes {
        // If a volume cannot be deleted, fail now, before any service is stopped.
        let mut volumes = project.volumes(cx);
        volumes.retain(|it| project.owns(cx, it));
        project.storage_to_delete(cx, &volumes, is_forced)?;
    }
    command_task(async move |mut cx| {
        project.stop(&mut cx).await?;

        let (deleted, kept): (Vec<_>, Vec<_>) = cx.with(|kernel, _| {
            let volumes = project.volumes(kernel).into_iter();
            volumes.partition(|it| deletes_volumes && project.owns(kernel, it))
        });
        if deletes_volumes {
            let volumes =
                cx.with(|kernel, _| project.storage_to_delete(kernel, &deleted, is_forced))?;
            release_volumes(&mut cx, &volumes).await?;
            for volume in volumes {
                delete_storage(&mut cx, &volume).await?;
                cx.print_line(format_args!("deleted volume {volume}"));
            }
            // If the services are already deleted, it is unknown whether the project ran in the cluster or on this node
            // alone, so delete the logs for both cases.
            for binding in BINDINGS {
                if binding == project.binding || project.services.is_empty() {
                    delete_logs(&mut cx, &project.name, binding).await;
                }
            }
        }

        for volume in kept {
            cx.print_line(format_args!("kept volume {}", volume.key));
        }
        project.remove(&mut cx, &deleted, deletes_volumes).await
    })
}

fn delete_only_logs(project: ProjectName) -> CommandResult {
    command_task(async move |mut cx| {
        let mut has_deleted = false;
        for binding in BINDINGS {
            has_deleted |= delete_logs(&mut cx, &project, binding).await;
        }
        if !has_deleted {
            return Err(NO_PROJECT.into());
        }
        cx.print_line(format_args!("deleted the logs of project {project}"));
        Ok(())
    })
}

/// Deletes a project's logs, and returns whether there may have been any.
async fn delete_logs(cx: &mut TaskContext, project: &ProjectName, binding: Binding) -> bool {
    let source = LogSelector {
        project: Some(project.as_str().into()),
        is_bound: Some(binding == Binding::Node),
        ..LogSelector::default()
    };
    logs::delete(cx, source).await
}

/// Fails if the stored volume is local but the service mounts a distributed one, or the reverse. That happens when a
/// project has moved between a node and the cluster, and the old volume still has the data.
fn check_location(
    cx: &KernelContext,
    volume: &str,
    wants_distributed: bool,
) -> Result<(), Failure> {
    let storage = &cx.get::<Storage>().volumes;
    for name in storage_names(volume) {
        let found = storage.volume_named(VolumeOwner::Users, &name);
        if found.is_ok_and(|id| id.is_distributed() != wants_distributed) {
            return Err(format!(
                "{name} is not the volume that the project mounts; see storage volumes"
            )
            .into());
        }
    }
    Ok(())
}

/// For a volume that no service mounts, returns whether it was left by a project in the cluster or by a project on this
/// node alone. Two such projects can have the same name.
fn binding_of_unmounted(cx: &KernelContext, volume: &ProjectVolume) -> Binding {
    let names = storage_names(&volume.key);
    if volume.is_recorded || names.iter().any(|it| is_distributed(cx, it)) {
        Binding::Cluster
    } else {
        Binding::Node
    }
}

/// Makes a crashed service, which has no replica to stop, count as stopped on purpose. A new request does that.
fn acknowledge_crash(config: &mut Configuration, state: &ScheduleState, name: &str) {
    if let Some(mut service) = ServiceResource::get(config, Binding::Cluster, name)
        && let ServiceKind::Retained { record, .. } = &mut service.kind
    {
        record.run = state.next_request(name, record.run);
        service.put(config, Binding::Cluster, name);
    }
}

/// Returns how many replicas `project start` gives a service, or `None` to leave it alone. An ordinary service starts
/// only if it was stopped. A Docker container also starts if it has never run or has failed. A one-off container of
/// `docker compose run` never starts.
fn replicas_to_start(
    state: &ScheduleState,
    name: &str,
    service: &ServiceResource,
) -> Option<usize> {
    let Some(record) = service.kind.record() else {
        return service.stopped;
    };
    let retained = state.plan.retained.get(name);
    let has_succeeded = retained.is_some_and(|it| it.status.exit_code == Some(0));
    let is_unfinished = service.stopped.is_some() || !has_succeeded;
    (service.replicas == 0 && is_unfinished && !is_one_off(&record.labels)).then_some(1)
}

/// Returns the containers that the Docker container of this service depends on, according to its Compose file.
fn compose_dependencies<'a>(cx: &'a KernelContext, service: &str) -> &'a [Dependency] {
    let waits = &cx.get::<Scheduler>().state.desired.resume_after;
    waits
        .get(service)
        .map(|it| &it.dependencies[..])
        .unwrap_or_default()
}

struct Project {
    name: ProjectName,
    binding: Binding,
    change: ConfigChange,
    /// The project's services, each after the services that it depends on.
    services: Vec<ContainerSettings>,
}

impl Project {
    fn name_of(call: &Call) -> Result<ProjectName, &'static str> {
        let word = call.text(PROJECT).unwrap_or_default();
        let word = word.trim_prefix("project:");
        ProjectName::parse(word).ok_or(NO_PROJECT)
    }

    /// Finds a project that has no services, but still has a directory or volumes, or is a rehearsal.
    fn without_services(call: &Call, cx: &KernelContext) -> Result<Self, Failure> {
        let name = Self::name_of(call)?;
        let mut volumes = ProjectCatalog::current(cx).contents(&name).volumes;
        volumes.retain(|it| it.is_own || it.is_recorded);
        let has_volumes = |binding: &Binding| {
            volumes
                .iter()
                .any(|it| binding_of_unmounted(cx, it) == *binding)
        };
        let is_rehearsal = cx.config.current().contains::<Rehearsal>(name.as_str());
        let binding = BINDINGS.into_iter().find(has_volumes);
        let binding = binding.or(is_rehearsal.then_some(Binding::Cluster));
        Ok(Self {
            name,
            binding: binding.ok_or(NO_PROJECT)?,
            change: ConfigChange::by_caller(call, cx),
            services: Vec::new(),
        })
    }

    fn find(call: &Call, cx: &KernelContext) -> Result<Self, Failure> {
        let name = Self::name_of(call)?;
        for binding in BINDINGS {
            let mut members = Vec::from_iter(settings_of(cx.config.current(), binding));
            members.retain(|it| it.project() == Some(&name));
            if members.is_empty() {
                continue;
            }

            let mut own = Vec::new();
            let mut with_labels = Vec::new();
            for member in &members {
                let service = member.name.as_str();
                let dependencies = &member.spec.lifecycle.dependencies[..];
                own.push((service, dependencies));
                if member.is_retained {
                    with_labels.push((service, compose_dependencies(cx, service)));
                } else {
                    with_labels.push((service, dependencies));
                }
            }
            // The dependencies of Docker containers come from labels that nobody has validated. If they form a cycle,
            // ignore them rather than fail the command.
            let order = start_order(&with_labels).or_else(|_| start_order(&own));
            let order = order.map_err(|_| "depends_on leads to a cycle; see config export")?;

            return Ok(Self {
                name,
                binding,
                change: ConfigChange::by_caller(call, cx),
                services: order.into_iter().map(|it| members[it].clone()).collect(),
            });
        }
        Err(NO_PROJECT.into())
    }

    fn service_names(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.services.iter().map(|it| it.name.as_str())
    }

    fn volumes(&self, cx: &KernelContext) -> Vec<ProjectVolume> {
        ProjectCatalog::current(cx).contents(&self.name).volumes
    }

    /// Whether the volume belongs to this project, so that `project delete --volumes` deletes it.
    fn owns(&self, cx: &KernelContext, volume: &ProjectVolume) -> bool {
        let has_binding = if volume.is_mounted {
            let mut mounts = self.services.iter().flat_map(|it| &it.spec.mounts.volumes);
            mounts.any(|it| it.volume == volume.key)
        } else {
            is_directory_volume(&volume.key) || binding_of_unmounted(cx, volume) == self.binding
        };
        volume.is_own && has_binding
    }

    async fn stop(&self, cx: &mut TaskContext) -> Result<(), Failure> {
        let binding = self.binding;
        // Make these changes without the user's quota. A stop adds the key `stopped` to a service's entry in the
        // configuration. That must not fail because the quota is used up, and must not make this user the entry's
        // owner.
        let mut change = self.change.clone();
        change.has_quota = false;
        for name in self.service_names().rev() {
            commit(cx, &change, binding, &mut |config, state| {
                if let Some(mut service) = ServiceResource::get(config, binding, name)
                    && service.replicas > 0
                {
                    let replicas = state.plan.staying_replicas(name);
                    let completed = replicas.filter(|it| state.is_completed(it));
                    let is_unfinished = completed.count() < service.replicas;
                    service.stopped = is_unfinished.then_some(service.replica_numbers().len());
                    service.replicas = 0;
                    if let ServiceKind::Retained { record, .. } = &mut service.kind {
                        record.stop = None;
                    }
                    service.put(config, binding, name);
                }
                if state.plan.has_crashed(name) {
                    acknowledge_crash(config, state, name);
                }
                Ok(String::new())
            })
            .await?;
            self.settle(cx, name).await?;
            cx.print_line(format_args!("stopped {name}"));
        }
        Ok(())
    }

    /// Starts the project's stopped services.
    ///
    /// An ordinary service waits for its dependencies by itself, so all ordinary services are started in one change of
    /// the configuration. If they exceed the caller's quota, none of them starts. A Docker container does not wait by
    /// itself. So if it has `depends_on`, this function waits for the dependencies, and then starts the container in a
    /// separate change.
    async fn start(&self, cx: &mut TaskContext) -> Result<(), Failure> {
        let mut at_once = Vec::new();
        let mut later = SortedMap::new();
        for service in &self.services {
            let name = service.name.as_str();
            let dependencies = cx.with(|kernel, _| compose_dependencies(kernel, name).to_vec());
            if service.is_retained && !dependencies.is_empty() {
                later.insert(String::from(name), dependencies);
            } else {
                at_once.push(name);
            }
        }

        let mut started = self.enable(cx, &at_once).await?;
        for name in self.service_names() {
            if let Some(dependencies) = later.get(name) {
                // Wait only for the dependencies that this command has started. Any other is running already, or is
                // meant to stay down.
                for Dependency { service, condition } in dependencies {
                    if started.contains(&service.as_str())
                        && let Some(why) =
                            wait_for_run(cx, service, service, (*condition).into()).await?
                    {
                        return Err(format!("service {name}: depends on {service}: {why}").into());
                    }
                }
                started.extend(self.enable(cx, &[name]).await?);
            }

            if started.contains(&name) {
                self.settle(cx, name).await?;
                cx.print_line(format_args!("started {name}"));
            } else {
                cx.print_line(format_args!("unchanged {name}"));
            }
        }
        Ok(())
    }

    /// Scales up each service in `names` that `replicas_to_start` selects, and returns the names of those services.
    async fn enable<'a>(
        &self,
        cx: &mut TaskContext,
        names: &[&'a str],
    ) -> Result<Vec<&'a str>, Failure> {
        let binding = self.binding;
        let mut started = Vec::new();
        commit(cx, &self.change, binding, &mut |config, state| {
            started.clear();
            for &name in names {
                let service = ServiceResource::get(config, binding, name);
                if let Some(replicas) = service.and_then(|it| replicas_to_start(state, name, &it)) {
                    ServiceResource::scale(config, binding, name, replicas);
                    started.push(name);
                }
            }
            Ok(String::new())
        })
        .await?;
        Ok(started)
    }

    async fn remove(
        &self,
        cx: &mut TaskContext,
        deleted: &[ProjectVolume],
        ends_rehearsal: bool,
    ) -> Result<(), Failure> {
        commit(cx, &self.change, self.binding, &mut |config, _| {
            for name in self.service_names() {
                ServiceResource::remove(config, self.binding, name);
            }
            for volume in deleted {
                if volume.is_recorded && self.binding == Binding::Cluster {
                    config.remove::<VolumeResource>(&volume.key);
                }
            }
            if self.binding == Binding::Cluster {
                networks::remove_unused(config, &self.name);
            }
            if ends_rehearsal && self.binding == Binding::Cluster {
                config.remove::<Rehearsal>(self.name.as_str());
            }
            Ok(format!("deleted project {}", self.name))
        })
        .await
    }

    /// Waits until a service has started or stopped as its configuration says, and that configuration is safely on
    /// disk.
    async fn settle(&self, cx: &mut TaskContext, name: &str) -> Result<(), Failure> {
        if let Some(why) = wait_for(cx, self.binding, name).await? {
            return Err(format!("service {name}: {why}").into());
        }
        if self.binding == Binding::Node {
            confirm(cx, &self.change, "").await?;
        }
        Ok(())
    }

    /// Returns the names that the volumes have in the storage subsystem. Fails if any of the volumes cannot be deleted.
    fn storage_to_delete(
        &self,
        cx: &KernelContext,
        volumes: &[ProjectVolume],
        is_forced: bool,
    ) -> Result<Vec<String>, Failure> {
        let own = SortedSet::from_iter(volumes.iter().map(|it| it.key.as_str()));
        self.check_users(cx, &own)?;
        let storage = &cx.get::<Storage>().volumes;
        if has_placement_map(cx) && storage.distributed.volumes.is_none() {
            return Err(VolumeError::NeedsCluster.into());
        }
        let mut found = Vec::new();
        for name in own.into_iter().flat_map(storage_names) {
            match storage.volume_named(VolumeOwner::Users, &name) {
                Ok(_) => {}
                Err(VolumeError::NoVolume) => continue,
                Err(error) => return Err(error.into()),
            }
            if is_distributed(cx, &name) && !is_forced {
                check_no_snapshots(cx, &name)?;
            }
            found.push(name);
        }
        Ok(found)
    }

    /// Fails if one of the volumes is mounted from outside the project, or is in the pool of another node.
    fn check_users(&self, cx: &KernelContext, volumes: &SortedSet<&str>) -> Result<(), Failure> {
        let config = cx.config.current();
        for binding in BINDINGS {
            for definition in ServiceDefinition::all(config, binding) {
                let name = definition.settings.name.as_str();
                let mounts = &definition.settings.spec.mounts;
                let mut mounted = mounts.volumes.iter().map(|it| it.volume.as_str());
                let Some(volume) = mounted.find(|it| volumes.iter().any(|own| own == it)) else {
                    continue;
                };
                if binding != self.binding || self.service_names().all(|it| it != name) {
                    return Err(format!("service {name} also uses the volume {volume}").into());
                }
                for volume in mounts.volume_names() {
                    if volumes.iter().any(|own| *own == volume.as_str()) {
                        check_location(cx, volume, definition.has_distributed_volumes())?;
                    }
                }
                if let Some(node) = definition.needs.node
                    && node != schedule::node(cx)
                {
                    return Err(
                        format!("volume {volume} can be deleted only on node {node}").into(),
                    );
                }
            }
        }
        Ok(())
    }
}
