//! Creates, starts, stops and removes single containers.
//!
//! Docker's operations act on one container and return when they are done, whereas the cluster only works towards a
//! desired state. So each function changes the configuration, and returns when this node's inventory shows the result.
//! The inventory is current only while the node holds its lease.
//!
//! A Docker container has a service of its own with 0 or 1 replicas. Each start that a client requests is a run, and
//! the `ContainerRecord` has the number of the last run. The replicas of an ordinary service are interchangeable, so
//! starting or stopping one of them changes the service's number of replicas.

use super::Lookup;
use crate::cluster::kv::Database;
use crate::storage::commands::files::is_storage_ready;
use crate::subsystem::{ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::containers::ContainerSettings;
use crate::workloads::containers::images::defaults;
pub(crate) use crate::workloads::containers::service::record::ContainerRecord;
use crate::workloads::containers::service::record::service_with_container;
use crate::workloads::containers::service::{
    ReplicaChange, ServiceDefinition, ServiceKind, ServiceResource,
};
use crate::workloads::name::DockerName;
use crate::workloads::schedule::changes::{commit, ensure_diststore};
use crate::workloads::schedule::inventory::{self, ContainerKind, ContainerView};
use crate::workloads::schedule::rollout::wait_for;
use crate::workloads::schedule::{ROUND, Scheduler};
use crate::workloads::volumes::delete_anonymous;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Hex;
use rayos_base::time::Duration;
use rayos_config::Configuration;
use rayos_planner::progress::{RolloutProgress, rollout_progress};
use rayos_planner::run::{RunState, RunStatus, StopOptions};
use rayos_planner::state::{Binding, ReplicaPhase, ScheduleState, Service};

/// How long an operation keeps waiting while this node has no lease from the cluster. This is long enough for a leader
/// election.
const LEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a start waits while no node can take the container. This is long enough for the nodes to report their
/// capacities, which they begin to do only once the cluster has a service.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// Why an operation on a container has failed.
pub(crate) enum OperationError {
    /// The container has been removed meanwhile.
    Removed,
    /// Another container has this name.
    NameInUse(DockerName),
    Failed(Failure),
}

impl From<Failure> for OperationError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

type OperationResult<T = ()> = Result<T, OperationError>;

/// A callback that edits a container within the configuration change that stores it. It may be called several times,
/// each time on a fresh copy.
pub(crate) type ContainerEdit<'a> = dyn FnMut(&mut Configuration, &mut ContainerSettings, &mut ContainerRecord) -> Result<(), Failure>
    + 'a;

/// Returns the record of a new container, with a random ID and the current time.
pub(crate) fn new_record(cx: &mut KernelContext, name: &str) -> ContainerRecord {
    let id = Hex(&cx.random_bytes::<32>()).to_string();
    ContainerRecord {
        name: DockerName::new(name.trim_prefix('/')),
        created_unix_ns: cx.unix_ns(),
        id,
        ..ContainerRecord::default()
    }
}

/// Waits until this node's storage is ready. Fails if the node is not in a cluster, because Docker containers need one.
pub(crate) async fn check_cluster(cx: &mut TaskContext) -> Result<(), Failure> {
    cx.wait_until(is_storage_ready).await;
    cx.with(|kernel, _| kernel.get::<Database>().check_running())?;
    Ok(())
}

/// Creates a Docker container (a retained service) without starting it. `settings` must have the image's digest. The
/// name in `settings` is replaced by a free service name.
pub(crate) async fn create(
    cx: &mut TaskContext,
    change: &ConfigChange,
    record: &ContainerRecord,
    settings: &ContainerSettings,
    edit: &mut ContainerEdit<'_>,
) -> OperationResult<ContainerView> {
    record.check()?;
    check_cluster(cx).await?;
    if !settings.spec.mounts.volumes.is_empty() {
        Box::pin(ensure_diststore(cx)).await?;
    }

    let image = defaults::read(cx, settings.digest).await?;
    check_name_is_unlisted(cx, &record.name)?;

    configure(cx, change, Binding::Cluster, &mut |config, _| {
        check_name_is_free(config, &record.name)?;
        let mut record = record.clone();
        let mut settings = settings.clone();
        name_service(config, &record, &mut settings)?;
        edit(config, &mut settings, &mut record)?;
        let mut definition = ServiceDefinition::new(Binding::Cluster, settings)?;
        definition.has_quota = change.has_linux_quota();
        definition.adopt_defaults_of(Some(&image));
        Ok(put(config, &definition, 0, record)?)
    })
    .await?;
    wait_for_node(cx, &record.id).await
}

/// Changes options of a Docker container (a retained service). The options that `ContainerSettings::can_become` allows
/// take effect at once, and the others at the container's next start.
pub(crate) async fn update(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
    edit: &mut ContainerEdit<'_>,
) -> OperationResult<ContainerView> {
    configure(cx, change, Binding::Cluster, &mut |config, _| {
        let (resource, mut record) = retained_resource(config, view)?;
        let mut old = resource.definition(config, Binding::Cluster, &view.service)?;
        let had_limit = old.settings.memory_bytes().is_some();
        edit(config, &mut old.settings, &mut record)?;
        let mut definition = ServiceDefinition::new(Binding::Cluster, old.settings)?;
        definition.has_quota = change.has_linux_quota() && had_limit;
        definition.adopt_image_defaults(config);
        Ok(put(config, &definition, resource.replicas, record)?)
    })
    .await?;
    wait_for_node(cx, &view.id).await
}

/// Renames a Docker container. If the container has never been started, its service is renamed too.
pub(crate) async fn rename(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
    name: &str,
) -> OperationResult {
    let name = DockerName::new(name.trim_prefix('/'));
    check_name_is_unlisted(cx, &name)?;

    configure(cx, change, Binding::Cluster, &mut |config, _| {
        check_name_is_free(config, &name)?;
        let (resource, mut record) = retained_resource(config, view)?;
        let mut definition = resource.definition(config, Binding::Cluster, &view.service)?;
        record.name = name.clone();
        record.check()?;

        if record.run == 0 {
            let owner = config.owner(&ServiceResource::key(
                config,
                Binding::Cluster,
                &view.service,
            ));
            ServiceResource::remove(config, Binding::Cluster, &view.service);
            name_service(config, &record, &mut definition.settings)?;
            if let Some(owner) = owner {
                let key = ServiceResource::key(config, Binding::Cluster, &definition.settings.name);
                config.set_owner(&key, &owner);
            }
        }

        Ok(put(config, &definition, resource.replicas, record)?)
    })
    .await?;
    wait_for_node(cx, &view.id).await.map(drop)
}

/// Starts a container that is not running. If its program cannot start, the container stays stopped.
pub(crate) async fn start(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
) -> OperationResult {
    let result = Box::pin(run(cx, change, view, None)).await;
    // If the start has failed, remove a container with `--rm` here, because its client waits for the removal. The
    // leader normally removes such a container, but it never learns of a start that was refused before it reached the
    // configuration.
    if result.is_err() && view.auto_remove {
        let _ = Box::pin(remove(cx, change, view, true)).await;
    }
    result
}

pub(crate) async fn restart(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
    options: StopOptions,
) -> OperationResult {
    Box::pin(run(cx, change, view, Some(options))).await
}

/// Starts a container and waits for the result. With `restart`, a container that is running is stopped first.
async fn run(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
    restart: Option<StopOptions>,
) -> OperationResult {
    if view.kind != ContainerKind::Retained {
        return run_service(cx, change, view, restart).await;
    }
    // Release the ports of all containers that have exited. The leader does that too, but this start may need one of
    // the ports before the leader gets to it.
    release_ended(cx).await?;

    let mut number = 0;
    configure(cx, change, Binding::Cluster, &mut |config, state| {
        let (mut resource, mut record) = retained_resource(config, view)?;
        if restart.is_some() || resource.replicas == 0 || state.has_ended(&view.service, record.run)
        {
            record.run = state.next_request(&view.service, record.run);
        }
        if restart.is_some() {
            record.stop = restart;
        }
        number = record.run;
        resource.replicas = 1;
        resource.stopped = None;
        resource.kind = resource.kind.with_record(record).map_err(Failure::from)?;
        resource.put(config, Binding::Cluster, &view.service);
        Ok(())
    })
    .await?;

    let Some(why) = wait_for_start(cx, view, number).await? else {
        return Ok(());
    };
    match stop(cx, change, view, StopOptions::KILL).await {
        Err(OperationError::Failed(failure)) => Err(failure.into()),
        _ => Err(Failure::from(format!("cannot start {}: {why}", view.name)).into()),
    }
}

/// Waits for the start that has this run `number`. Returns why it has failed, or `None` if the container has started.
async fn wait_for_start(
    cx: &mut TaskContext,
    view: &ContainerView,
    number: u32,
) -> Result<Option<String>, Failure> {
    let mut stalled_since = None;
    let mut failure = None;
    watch(cx, &mut |kernel| {
        let state = &kernel.get::<Scheduler>().state;
        let status = last_status(kernel, &view.id).unwrap_or(&view.status);
        let is_admitted = status.run > view.status.run || view.request == number;
        if is_admitted && status.starts > view.status.starts {
            return true;
        }

        let is_removed = inventory::get(kernel, &view.id).is_none();
        if is_admitted && !status.error.is_empty() {
            failure = Some(status.error.clone());
        } else if is_removed || state.has_ended(&view.service, number) {
            failure = Some("it was stopped first".into());
        } else if let RolloutProgress::Stalled(why) = rollout_progress(state, &view.service) {
            let since = *stalled_since.get_or_insert(kernel.now());
            let is_placed = state.plan.replicas_of(&view.service).next().is_some();
            let mut replicas = state.plan.replicas.iter();
            let is_preempting = replicas.any(|it| it.phase == ReplicaPhase::Yielding);
            // Wait longer if the container's node may still be fetching the image, or if other replicas are being
            // stopped to make room.
            let timeout = if is_placed || is_preempting {
                LEASE_TIMEOUT
            } else {
                STALL_TIMEOUT
            };
            failure = (kernel.now() >= since + timeout).then_some(why);
        } else {
            stalled_since = None;
        }
        failure.is_some()
    })
    .await?;
    Ok(failure)
}

async fn run_service(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
    restart: Option<StopOptions>,
) -> OperationResult {
    let has_ended = view.is_enabled && view.status.state == RunState::Exited;
    if restart.is_some() || has_ended {
        stop(cx, change, view, restart.unwrap_or_default()).await?;
    }

    edit_resource(cx, change, view, &|it| {
        it.with_replica(view.number, ReplicaChange::Start)
    })
    .await?;

    let own_node = cx.with(|kernel, _| kernel.config.current().node());
    if view.kind == ContainerKind::Bound
        && let Some(node) = view.node
        && node != own_node
    {
        let mut is_up = true;
        watch(cx, &mut |kernel| {
            is_up = kernel.get::<Scheduler>().inventory.peers.contains(&node);
            let now = inventory::get(kernel, &view.id).map(|it| &it.status);
            !is_up || now.is_none_or(|it| it.starts != view.status.starts || !it.error.is_empty())
        })
        .await?;
        if !is_up {
            return Err(Failure::from(format!(
                "node {node} is down; {} starts when it returns",
                view.name
            ))
            .into());
        }
        return Ok(());
    }

    match wait_for(cx, view.binding(), &view.service).await? {
        Some(why) => Err(Failure::from(format!("cannot start {}: {why}", view.name)).into()),
        None => Ok(()),
    }
}

/// Stops a container, and waits until it has stopped. No restart policy undoes this. `options` apply only to a Docker
/// container (a retained service); `StopOptions::KILL` kills it.
pub(crate) async fn stop(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
    options: StopOptions,
) -> OperationResult {
    // Make this change without the user's quota. A stop adds data to the service's entry in the configuration. That
    // must not fail because the quota is used up, and must not make this user the entry's owner.
    let mut change = change.clone();
    change.has_quota = false;
    edit_resource(cx, &change, view, &|mut resource| {
        if let ServiceKind::Retained { record, .. } = &mut resource.kind {
            record.stop = Some(options);
        }
        resource.with_replica(view.number, ReplicaChange::Stop)
    })
    .await?;

    let mut is_over = |kernel: &KernelContext| {
        let Some(now) = inventory::get(kernel, &view.id) else {
            return true;
        };
        let plan = &kernel.get::<Scheduler>().state.plan;
        let is_planned = match view.kind {
            ContainerKind::Retained => plan.replicas_of(&view.service).next().is_some(),
            ContainerKind::Replica(_) => now.node.is_some(),
            ContainerKind::Bound => false,
        };
        // If `is_enabled` is true again, somebody has started the container since the stop, so do not wait any longer.
        now.is_enabled || (!is_planned && !now.status.state.is_alive())
    };
    Ok(watch(cx, &mut is_over).await?)
}

/// Kills the container if it runs, and removes it. A service is deleted with its last container.
pub(crate) async fn remove(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
    removes_volumes: bool,
) -> OperationResult {
    Box::pin(stop(cx, change, view, StopOptions::KILL)).await?;
    let edit = |resource: ServiceResource| match view.kind {
        ContainerKind::Replica(_) => resource.with_replica(view.number, ReplicaChange::Remove),
        ContainerKind::Retained | ContainerKind::Bound => None,
    };
    match edit_resource(cx, change, view, &edit).await {
        // This is no error: the leader removes a container with `auto_remove` as soon as it has stopped.
        Err(OperationError::Removed) => return Ok(()),
        result => result?,
    }
    if removes_volumes || view.auto_remove {
        Box::pin(delete_anonymous(cx, change, view)).await?;
    }
    Ok(())
}

/// Removes a stopped Docker container, but only if the container with the ID `survivor` still exists.
///
/// While a container is being replaced, the old and the new container are the only record of which anonymous volumes
/// they use, so one of the two must remain. The check and the removal are one atomic change. Otherwise two clients
/// could each remove one of the two containers.
pub(crate) async fn remove_duplicate(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
    survivor: &str,
) -> OperationResult {
    configure(cx, change, Binding::Cluster, &mut |config, _| {
        retained_resource(config, view)?;
        let has_survivor = ServiceResource::all(config, Binding::Cluster)
            .any(|(_, it)| it.kind.record().is_some_and(|record| record.id == survivor));
        if !has_survivor {
            return Err(Failure::from("another client is changing the project; try again").into());
        }

        ServiceResource::remove(config, Binding::Cluster, &view.service);
        Ok(())
    })
    .await
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq)]
    pub enum WaitCondition {
        NotRunning => "not-running",
        NextExit => "next-exit",
        Removed => "removed",
    }
}

/// Waits until `condition` holds, and returns the container's status. Every exit that `view` does not show yet counts
/// as the next exit, even if it has happened before this call.
pub(crate) async fn wait(
    cx: &mut TaskContext,
    view: &ContainerView,
    condition: WaitCondition,
) -> RunStatus {
    let mut seen = None;
    let mut last = view.status.clone();
    let result = cx.poll_each_tick(|kernel| {
        let version = inventory::version(kernel);
        if seen.replace(version) == Some(version) {
            return None;
        }
        if let Some(status) = last_status(kernel, &view.id) {
            last.clone_from(status);
        }
        let has_new_run_ended = last.run > view.status.run && last.state == RunState::Exited;
        let has_exited = last.exits() > view.status.exits() || has_new_run_ended;
        let is_met = match condition {
            _ if inventory::get(kernel, &view.id).is_none() => true,
            WaitCondition::NotRunning => has_exited || !last.state.is_alive(),
            WaitCondition::NextExit => has_exited,
            WaitCondition::Removed => false,
        };
        is_met.then(|| last.clone())
    });
    result.await
}

/// The status of a container, even of one that has just been removed.
fn last_status<'a>(cx: &'a KernelContext, id: &str) -> Option<&'a RunStatus> {
    match inventory::get(cx, id) {
        Some(view) => Some(&view.status),
        None => cx.get::<Scheduler>().inventory.events.final_status(id),
    }
}

/// Whether `clean_up` has something to do for this container.
pub(super) fn needs_cleanup(state: &ScheduleState, view: &ContainerView) -> bool {
    let has_leftovers = view.is_enabled || (view.auto_remove && view.request > 0);
    view.kind == ContainerKind::Retained
        && has_leftovers
        && state.has_ended(&view.service, view.request)
}

fn ended_containers(cx: &KernelContext) -> Vec<ContainerView> {
    let state = &cx.get::<Scheduler>().state;
    let ended = inventory::containers(cx).filter(|it| needs_cleanup(state, it));
    ended.cloned().collect()
}

/// Scales the services of Docker containers that have exited to 0 replicas. This frees the containers' ports, and the
/// amounts that they count towards their owners' quotas.
async fn release_ended(cx: &mut TaskContext) -> OperationResult {
    let ended = cx.with(|kernel, _| ended_containers(kernel));
    if ended.iter().all(|it| !it.is_enabled) {
        return Ok(());
    }
    let change = ConfigChange::by_kernel("a container has ended");
    configure(cx, &change, Binding::Cluster, &mut |config, _| {
        for view in &ended {
            if is_unchanged(config, view) {
                ServiceResource::scale(config, Binding::Cluster, &view.service, 0);
            }
        }
        Ok(())
    })
    .await
}

/// Removes the ended containers that have `--rm`, and releases the ports of the other ended ones. The leader runs this,
/// so it happens even if no client is connected.
pub(super) async fn clean_up(cx: &mut TaskContext) -> OperationResult {
    let change = ConfigChange::by_kernel("a container with --rm has ended");
    let ended = cx.with(|kernel, _| ended_containers(kernel));
    for view in ended.iter().filter(|it| it.auto_remove) {
        configure(cx, &change, Binding::Cluster, &mut |config, _| {
            if !is_unchanged(config, view) {
                return Err(OperationError::Removed);
            }
            ServiceResource::remove(config, Binding::Cluster, &view.service);
            Ok(())
        })
        .await?;
        Box::pin(delete_anonymous(cx, &change, view)).await?;
    }
    release_ended(cx).await
}

/// Whether the container has been neither removed nor started since `view` was taken.
fn is_unchanged(config: &Configuration, view: &ContainerView) -> bool {
    retained_resource(config, view).is_ok_and(|(_, record)| record.run == view.request)
}

async fn configure(
    cx: &mut TaskContext,
    change: &ConfigChange,
    binding: Binding,
    edit: &mut dyn FnMut(&mut Configuration, &ScheduleState) -> OperationResult,
) -> OperationResult {
    let mut refusal = None;
    let mut edit = |config: &mut Configuration, state: &ScheduleState| {
        refusal = edit(config, state).err();
        match refusal {
            Some(_) => Err(Failure::from("refused")),
            None => Ok(String::new()),
        }
    };
    let result = Box::pin(commit(cx, change, binding, &mut edit)).await;
    result.map_err(|failure| refusal.unwrap_or(OperationError::Failed(failure)))
}

/// Replaces or deletes the configuration entry of a container's service, whether or not the container is retained.
async fn edit_resource(
    cx: &mut TaskContext,
    change: &ConfigChange,
    view: &ContainerView,
    edit: &dyn Fn(ServiceResource) -> Option<ServiceResource>,
) -> OperationResult {
    let own_node = cx.with(|kernel, _| kernel.config.current().node());
    let node = view.node.unwrap_or(own_node);
    // If the container belongs to another node, the change must go through the cluster's replicated configuration, even
    // if the service is bound to that node.
    let route = if node == own_node {
        view.binding()
    } else {
        Binding::Cluster
    };
    configure(cx, change, route, &mut |config, _| {
        let mut draft = config.for_node(node);
        match edit(resource_of(&draft, view)?) {
            Some(resource) => resource.put(&mut draft, view.binding(), &view.service),
            None => _ = ServiceResource::remove(&mut draft, view.binding(), &view.service),
        }
        *config = draft.for_node(own_node);
        Ok(())
    })
    .await
}

/// Returns the configuration entry of a container's service. Fails if the container is gone, even if another container
/// has since got the service's name.
fn resource_of(config: &Configuration, view: &ContainerView) -> OperationResult<ServiceResource> {
    let resource = ServiceResource::get(config, view.binding(), &view.service);
    let is_same = |resource: &ServiceResource| match resource.kind.record() {
        Some(record) => record.id == view.id,
        None => view.kind != ContainerKind::Retained,
    };
    resource.filter(is_same).ok_or(OperationError::Removed)
}

fn retained_resource(
    config: &Configuration,
    view: &ContainerView,
) -> OperationResult<(ServiceResource, ContainerRecord)> {
    if view.kind != ContainerKind::Retained {
        return Err(Failure::malformed(format_args!(
            "{} belongs to the service {}; change it with schedule set",
            view.name, view.service
        ))
        .into());
    }
    let resource = resource_of(config, view)?;
    let record = resource
        .kind
        .record()
        .ok_or(OperationError::Removed)?
        .clone();
    Ok((resource, record))
}

fn put(
    config: &mut Configuration,
    definition: &ServiceDefinition,
    replicas: usize,
    record: ContainerRecord,
) -> Result<(), Failure> {
    let name = definition.settings.name.as_str();
    let template = definition.template(0);
    let mut resource = ServiceResource::new(&Service { replicas, template })?;
    resource.stopped =
        ServiceResource::get(config, Binding::Cluster, name).and_then(|it| it.stopped);
    resource.kind = resource.kind.with_record(record)?;
    resource.put(config, Binding::Cluster, name);
    Ok(())
}

fn check_name_is_unlisted(cx: &mut TaskContext, name: &DockerName) -> OperationResult {
    let has_name = |it: &ContainerView| it.kind != ContainerKind::Retained && it.name == *name;
    if cx.with(|kernel, _| inventory::containers(kernel).any(has_name)) {
        return Err(OperationError::NameInUse(name.clone()));
    }
    Ok(())
}

fn check_name_is_free(config: &Configuration, name: &DockerName) -> OperationResult {
    if service_with_container(config, name).is_some() {
        return Err(OperationError::NameInUse(name.clone()));
    }
    Ok(())
}

fn name_service(
    config: &Configuration,
    record: &ContainerRecord,
    settings: &mut ContainerSettings,
) -> OperationResult {
    let free = record
        .service_names(settings.project())
        .find(|it| !config.contains::<ServiceResource>(it));
    settings.name = free.ok_or_else(|| OperationError::NameInUse(record.name.clone()))?;
    Ok(())
}

/// Waits until the container's node reports that it has seen the container's current settings, or that node is gone.
async fn wait_for_node(cx: &mut TaskContext, id: &str) -> OperationResult<ContainerView> {
    let mut planned_in = None;
    watch(cx, &mut |kernel| {
        let Some(view) = inventory::get(kernel, id) else {
            return true;
        };
        let state = &kernel.get::<Scheduler>().state;
        let desired = state.desired.services.get(&view.service);
        let planned = state.plan.rollouts.get(&view.service);
        let is_planned =
            desired.map(|it| it.template.revision) == planned.map(|it| it.target.revision);
        let Some(node) = view.node.filter(|_| is_planned) else {
            return false;
        };
        let number = *planned_in.get_or_insert(state.plan.number);
        state.gone.contains(&node) || state.reports.get(&node).is_some_and(|it| it.plan >= number)
    })
    .await?;
    let view = cx.with(|kernel, _| inventory::get(kernel, id).cloned());
    view.ok_or(OperationError::Removed)
}

/// Waits until `is_done` returns true. Fails if this node has had no lease from the cluster for `LEASE_TIMEOUT`.
async fn watch(
    cx: &mut TaskContext,
    is_done: &mut dyn FnMut(&KernelContext) -> bool,
) -> Result<(), Failure> {
    let mut deadline = cx.with(|kernel, _| kernel.now() + LEASE_TIMEOUT);
    while !cx.with(|kernel, _| is_done(kernel)) {
        let now = cx.with(|kernel, _| kernel.now());
        if cx.with(|kernel, _| kernel.get::<Scheduler>().leases.is_held(now)) {
            deadline = now + LEASE_TIMEOUT;
        } else if now >= deadline {
            return Err(Failure::unavailable(format_args!(
                "the change is stored, but the cluster has not confirmed it; see schedule status"
            )));
        }
        cx.sleep(ROUND).await;
    }
    Ok(())
}
