//! `apply`: makes a project's services those of a Compose file.
//!
//! The whole file becomes one change of the configuration, which the reconcilers carry out. Images are fetched before
//! that change, so that no service is stopped for a replacement that cannot start. The command then only watches the
//! rollout, and puts the project's earlier resources back if an update fails.
//!
//! `containers apply` binds the services to this node, and `schedule apply` lets the leader place them.

use super::changes::{ServiceChange, commit, prepare, revise, store};
use super::commands::replica_state;
use super::compose_source::ComposeSource;
use super::directory::server::find_volume;
use super::resource::SERVICES_BYTES_MAX;
use super::subsystem::{ROUND, node};
use super::{Lookup, Scheduler, confinement, networks};
use crate::security::users::Scope;
use crate::subsystem::*;
use crate::workloads::containers::linux::replication::wait_for_copies;
use crate::workloads::containers::service::compose::{ComposeProject, ComposeService};
use crate::workloads::containers::service::{ServiceDefinition, ServiceResource, settings_of};
use crate::workloads::containers::{
    ContainerState, Containers, PulledImages, confirm, image_task, inherit_mounts, secrets,
};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_config::Configuration;
use rayos_service::lifecycle::RestartPolicy;
use rayos_service::project::{ProjectName, directory_volume};
use rayos_workloads::SERVICE_OPTIONS_BYTES_MAX;
use rayos_workloads::progress::{RolloutProgress, rollout_progress};
use rayos_workloads::state::{Binding, DesiredEntry, ScheduleState};

/// How long a rollout may make no progress before `wait_for` gives up. This is long enough for a leader election and
/// the first reports of the nodes.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The most volumes that are collected for one pod. More would not fit into the options of a service, so a service that
/// reaches this number is refused later.
const SHARED_VOLUMES_MAX: usize = SERVICE_OPTIONS_BYTES_MAX / "--volume".len();

const FILE: Argument = required("FILE", ArgumentKind::File);
const DETACH: Argument = flag("--detach");
const PROFILES: Argument = optional("PROFILES", ArgumentKind::Text).named("--profile");
const NAME: Argument = optional("PROJECT", ArgumentKind::Text).named("--name");

pub(super) const COMMANDS: CommandTable = &[
    extend_command(
        "containers",
        actions! {
            "apply" [FILE, DETACH, PROFILES, NAME] "run the services of a Compose file on this node, and remove those that it no longer has",
                ADMINISTER_FROM_FILE, mutating(|call, cx, _| apply(call, cx, Binding::Node));
        },
    ),
    extend_command(
        "schedule",
        actions! {
            "apply" [FILE, DETACH, PROFILES, NAME] "run the services of a Compose file in the cluster, and remove those that it no longer has",
                ADMINISTER_FROM_FILE, mutating(|call, cx, _| apply(call, cx, Binding::Cluster));
        },
    ),
];

fn apply(call: &Call, cx: &KernelContext, binding: Binding) -> CommandResult {
    let path = String::from(call.text(FILE).unwrap_or_default());
    let is_detached = call.has(DETACH);
    let source = ComposeSource {
        path: path.clone(),
        profiles: call.text(PROFILES).map(String::from),
        default_name: call.text(NAME).map(String::from),
    };
    let subject = call.subject;
    let change = ConfigChange::by_caller(call, cx);

    image_task(async move |mut cx| {
        let with_path = |why: &str| format!("{path}: {why}");
        let mut project = Box::pin(source.read(&mut cx, binding)).await?;

        let scope = cx.with(|kernel, _| Scope::of(kernel, subject));
        scope.check_project(Some(&project.name.to_string()))?;
        for service in &mut project.services {
            cx.with(|kernel, _| confinement::adopt(kernel, subject, &mut service.settings))?;
        }

        for note in &project.notes {
            cx.print_line(format_args!("note: {note}"));
        }

        let mut update =
            ProjectUpdate::new(project, binding, change).map_err(|why| with_path(&why))?;
        let failures = update.perform(&mut cx, subject, is_detached).await?;
        if update.binding == Binding::Node {
            confirm(&mut cx, &update.change, "").await?;
        }

        if failures.is_empty() {
            Ok(())
        } else {
            Err(with_path(&failures.join("; ")).into())
        }
    })
}

struct ProjectUpdate {
    project: ProjectName,
    binding: Binding,
    change: ConfigChange,
    /// The file's services, each after the services that it depends on.
    services: Vec<ServiceDefinition>,
    /// The images with `pull_policy: always`.
    always_pulled: Vec<String>,
    secrets: SortedMap<String, Vec<u8>>,
    /// The former values of the secrets that the file changes, for a rollback.
    old_secrets: SortedMap<String, Vec<u8>>,
}

/// The change that applying the file has made to one service.
struct ServiceEdit {
    name: String,
    change: ServiceChange,
    /// The service's resource before the change, for a rollback. `None` if the service is new.
    old: Option<ServiceResource>,
    old_owner: Option<String>,
    new: Option<ServiceResource>,
}

impl ProjectUpdate {
    fn new(
        mut project: ComposeProject,
        binding: Binding,
        change: ConfigChange,
    ) -> Result<Self, String> {
        let binding = project.binding(binding);
        if binding == Binding::Cluster {
            share_volumes_in_pods(&mut project.services)?;
        }

        let pulling = project.services.iter().filter(|it| it.always_pulls);
        let always_pulled = Vec::from_iter(pulling.map(|it| it.settings.image.clone()));

        let mut services = Vec::new();
        for ComposeService {
            settings,
            replicas,
            anonymous_mounts,
            job,
            ..
        } in project.services
        {
            let name = settings.name.clone();
            let service = ServiceDefinition::new(binding, settings);
            let mut service = service.map_err(|why| format!("service {name}: {}", why.text))?;
            service.replicas = replicas;
            service.anonymous_mounts = anonymous_mounts;
            if let Some(job) = job {
                service
                    .become_job(job)
                    .map_err(|why| format!("service {name}: {why}"))?;
            }
            services.push(service);
        }

        Ok(Self {
            project: project.name,
            binding,
            change,
            services,
            always_pulled,
            secrets: project.secrets,
            old_secrets: SortedMap::new(),
        })
    }

    /// Applies the file, and returns a message for each service that has not come up. After an `Err`, either no service
    /// has changed, or the change is stored and its rollout goes on without this command.
    async fn perform(
        &mut self,
        cx: &mut TaskContext,
        subject: Subject,
        is_detached: bool,
    ) -> Result<Vec<String>, Failure> {
        cx.yield_now().await;
        cx.with(|kernel, _| self.check(kernel.config.current()))?;
        cx.with(|kernel, _| self.check_directory(kernel))?;

        let with_image = self.services.iter().filter(|it| !it.is_exec_job());
        let images = Vec::from_iter(with_image.map(|it| it.settings.image.as_str()));
        cx.set_progress("waiting for images".into());
        let pulled =
            PulledImages::pull(cx, subject, &self.change, &images, &self.always_pulled).await?;
        let mut programs = Vec::new();
        for service in &mut self.services {
            programs.push(prepare(cx, subject, &self.change, service, &pulled).await?);
            cx.yield_now().await;
        }

        let ended = cx.with(|kernel, _| ended_containers(kernel));
        let mut edits = Vec::new();
        commit(
            cx,
            &self.change.clone(),
            self.binding,
            &mut |config, state| {
                edits = self.edit(config, state, &ended)?;
                Ok(String::new())
            },
        )
        .await?;

        for name in self.secrets.keys() {
            let text = cx.with(|kernel, _| secrets::describe_stored(kernel, name));
            cx.print_line(format_args!("{text}"));
        }

        for edit in &mut edits {
            self.revive(cx, edit).await?;
        }

        let mut failures = Vec::new();
        for ServiceEdit { name, change, .. } in &edits {
            if is_detached || *change == ServiceChange::Unchanged {
                cx.print_line(format_args!("{change} {name}"));
            } else if let Some(why) = wait_for(cx, self.binding, name).await? {
                failures.push(format!("service {name}: {why}"));
            } else {
                cx.print_line(format_args!("{} {name}", outcome(*change)));
            }
        }

        // Roll back only if services were updated or removed. Otherwise the new services stay, so that their logs can
        // be read and their restart policies apply.
        let is_update = edits
            .iter()
            .any(|it| matches!(it.change, ServiceChange::Updated | ServiceChange::Removed));
        if is_update && !failures.is_empty() {
            let result = self.roll_back(cx, &edits).await;
            failures.push(result.unwrap_or_else(|why| format!("cannot roll back: {}", why.text)));
        }

        if self.binding == Binding::Cluster && !is_detached && failures.is_empty() {
            let with_image = self.services.iter().filter(|it| !it.is_exec_job());
            let all = with_image.map(|it| &it.settings);
            let images = Vec::from_iter(all.map(|it| (it.image.as_str(), it.digest)));
            wait_for_copies(cx, &images).await;
        }
        Ok(failures)
    }

    fn check(&self, config: &Configuration) -> Result<(), Failure> {
        let mounts = self.services.iter().map(|it| &it.settings.spec.mounts);
        for secret in mounts.flat_map(|it| &it.secrets) {
            if !self.secrets.contains_key(secret.name.as_str()) {
                secrets::value(config, &secret.name)?;
            }
        }

        let (other, advice) = match self.binding {
            Binding::Cluster => (
                Binding::Node,
                "is bound to this node; delete its containers first",
            ),
            Binding::Node => (Binding::Cluster, "runs in the cluster; use schedule apply"),
        };
        if !self.members(config, other).is_empty() {
            return Err(format!("project {} {advice}", self.project).into());
        }

        let mut services = settings_of(config, Binding::Cluster);
        if services.any(|it| it.is_retained && it.project() == Some(&self.project)) {
            return Err(format!(
                "project {} has Docker containers; use docker compose, or delete the project first",
                self.project
            )
            .into());
        }

        let mut replaced = Vec::new();
        for (name, value) in self.secrets.iter() {
            if secrets::value(config, name).is_ok_and(|old| old != *value) {
                replaced.push(name.as_str());
            }
        }
        secrets::check_replaces(config, &replaced, &self.members(config, self.binding))
    }

    /// Checks that each service with bind mounts can reach the project's directory, which is either a distributed
    /// volume or local to this node. Otherwise the service would fail, or start with an empty directory.
    fn check_directory(&self, cx: &KernelContext) -> Result<(), Failure> {
        let Ok(found) = find_volume(cx, &self.project) else {
            return Ok(());
        };
        let volume = directory_volume(&self.project)?;
        for ServiceDefinition {
            settings, needs, ..
        } in &self.services
        {
            let mounts = &settings.spec.mounts.volumes;
            let has_binds = mounts.iter().any(|it| it.volume == volume);
            let is_here = self.binding == Binding::Node || needs.node == Some(node(cx));
            let why = match found.is_distributed() {
                _ if !has_binds => continue,
                true if !needs.can_change_node() => {
                    "is a distributed volume; use schedule apply, also on a single node, and pin the service to no node"
                }
                false if !is_here => {
                    "is local to this node; use containers apply, or pin the service to this node"
                }
                _ => continue,
            };
            return Err(format!(
                "service {} mounts the project's directory, which {why}",
                settings.name
            )
            .into());
        }
        Ok(())
    }

    fn members(&self, config: &Configuration, binding: Binding) -> Vec<String> {
        let own = settings_of(config, binding).filter(|it| it.project() == Some(&self.project));
        own.map(|it| it.name.to_string()).collect()
    }

    fn edit(
        &mut self,
        config: &mut Configuration,
        state: &ScheduleState,
        ended: &SortedSet<String>,
    ) -> Result<Vec<ServiceEdit>, Failure> {
        let binding = self.binding;
        let before = config.clone();

        for (name, value) in self.secrets.iter() {
            if let Ok(old) = secrets::value(config, name)
                && old != *value
            {
                self.old_secrets.insert(name.clone(), old);
            }
            secrets::put(config, name, value);
        }

        let mut changes = Vec::new();
        for name in self.members(config, binding) {
            if self.services.iter().all(|it| it.settings.name != *name) {
                ServiceResource::remove(config, binding, &name);
                changes.push((name, ServiceChange::Removed));
            }
        }

        let networks = networks::list(config);
        for service in &mut self.services {
            let name = service.settings.name.to_string();
            if let Some(old) = ServiceResource::get(config, binding, &name)
                && old.replicas == 0
            {
                service.replicas.get_or_insert(old.stopped.unwrap_or(1));
            }
            networks::join_external(config, &networks, &mut service.settings);
            if binding == Binding::Cluster {
                service.settings.follow_routes(config);
            }
            changes.push((name, revise(config, state, service)?));
        }

        let mut edits = Vec::new();
        for (name, change) in changes {
            let mut old = ServiceResource::get(&before, binding, &name);

            // A rollback restores a service that had ended with 0 replicas, so that a one-off task does not run again.
            let has_ended = match binding {
                Binding::Cluster => state.wanted_running(&name) == 0,
                Binding::Node => ended.contains(&name),
            };
            if let Some(old) = &mut old
                && matches!(change, ServiceChange::Updated | ServiceChange::Removed)
                && has_ended
                && old.cron.is_none()
            {
                old.replicas = 0;
            }

            let old_owner = before.owner(&ServiceResource::key(&before, binding, &name));
            let new = ServiceResource::get(config, binding, &name);
            edits.push(ServiceEdit {
                name,
                change,
                old,
                old_owner,
                new,
            });
        }
        Ok(edits)
    }

    /// Restarts those replicas of a service that are down or have an outdated memory limit, even if the file has not
    /// changed the service.
    async fn revive(&self, cx: &mut TaskContext, edit: &mut ServiceEdit) -> Result<(), Failure> {
        let is_revived = match self.binding {
            _ if edit.new.as_ref().is_some_and(|it| it.cron.is_some()) => false,
            Binding::Node => cx.with(|kernel, _| maybe_restart_container(kernel, &edit.name)),
            Binding::Cluster => maybe_replace_failed(cx, &edit.name).await?,
        };
        if is_revived && edit.change == ServiceChange::Unchanged {
            edit.change = ServiceChange::Scaled;
        }
        Ok(())
    }

    /// Restores the earlier resources, except those that have changed again. Returns a description of the outcome.
    async fn roll_back(
        &self,
        cx: &mut TaskContext,
        edits: &[ServiceEdit],
    ) -> Result<String, Failure> {
        let binding = self.binding;
        let changed = edits.iter().filter(|it| it.old != it.new);
        commit(cx, &self.change, binding, &mut |config, _| {
            for (name, old) in self.old_secrets.iter() {
                if secrets::value(config, name).is_ok_and(|it| it == self.secrets[name.as_str()]) {
                    secrets::put(config, name, old);
                }
            }

            for ServiceEdit {
                name,
                old,
                old_owner,
                new,
                ..
            } in changed.clone()
            {
                if ServiceResource::get(config, binding, name) != *new {
                    continue;
                }
                ServiceResource::remove(config, binding, name);
                if let Some(old) = old {
                    old.put(config, binding, name);
                }
                if let Some(owner) = old_owner {
                    config.set_owner(&ServiceResource::key(config, binding, name), owner);
                }
            }
            Ok(String::new())
        })
        .await?;

        if binding == Binding::Node {
            for edit in changed.clone() {
                cx.with(|kernel, _| maybe_restart_container(kernel, &edit.name));
            }
        }

        let mut outcome = String::from("rolled back");
        for ServiceEdit { name, .. } in changed {
            if let Some(why) = wait_for(cx, binding, name).await? {
                outcome += &format!(", except {name}: {why}");
            }
        }
        Ok(outcome)
    }
}

/// Gives each service the volumes of all services in its pod. Only scheduled services need this: a service that is
/// bound to its node finds those volumes when it starts.
fn share_volumes_in_pods(services: &mut [ComposeService]) -> Result<(), String> {
    let mut by_pod = SortedMap::<String, Vec<_>>::new();
    for ComposeService { settings, .. } in services.iter() {
        let Some(pod) = &settings.spec.placement.pod else {
            continue;
        };
        let shared = by_pod.entry(pod.to_string()).or_default();
        for volume in &settings.spec.mounts.volumes {
            if shared.len() < SHARED_VOLUMES_MAX && !shared.contains(volume) {
                shared.push(volume.clone());
            }
        }
    }

    // Copying the mounts to every service can take far more memory than the file, so check the size first.
    let mut copied_bytes = 0;
    for ComposeService { settings, .. } in services {
        if let Some(pod) = &settings.spec.placement.pod {
            let shared = &by_pod[pod.as_str()];
            for mount in shared {
                copied_bytes += "--volume".len() + mount.to_string().len();
            }
            if copied_bytes > SERVICES_BYTES_MAX {
                return Err(format!("pod {pod} shares too many volumes; split it"));
            }
            inherit_mounts(&mut settings.spec.mounts.volumes, shared.iter());
        }
    }
    Ok(())
}

const fn outcome(change: ServiceChange) -> &'static str {
    match change {
        ServiceChange::Created | ServiceChange::Scaled => "started",
        ServiceChange::Updated => "updated",
        ServiceChange::Unchanged | ServiceChange::Removed => change.name(),
    }
}

/// Waits until a service is as desired, or returns why it will not be.
pub(super) async fn wait_for(
    cx: &mut TaskContext,
    binding: Binding,
    name: &str,
) -> Result<Option<String>, Failure> {
    let started = cx.with(|kernel, _| kernel.now());
    let mut deadline = started + STALL_TIMEOUT;
    loop {
        let now = cx.with(|kernel, _| kernel.now());
        match cx.with(|kernel, _| progress(kernel, binding, name)) {
            Some(RolloutProgress::Done) => return Ok(None),
            Some(RolloutProgress::Failed(why)) => return Ok(Some(why)),
            Some(RolloutProgress::Underway | RolloutProgress::Awaiting(_)) => {
                deadline = now + STALL_TIMEOUT
            }
            _ if now < deadline => {}
            Some(RolloutProgress::Stalled(why)) => return Ok(Some(why)),
            None => {
                return Err(
                    "the change is stored, but this node has lost the cluster; see schedule status"
                        .into(),
                );
            }
        }

        let text = cx.with(|kernel, _| describe_wait(&Scheduler::view(kernel, binding), name));
        cx.set_progress(text);
        cx.sleep(ROUND).await;
    }
}

fn describe_wait(state: &ScheduleState, name: &str) -> String {
    if let RolloutProgress::Stalled(why) = rollout_progress(state, name) {
        return format!("waiting for {name}: {why}");
    }
    let mut replicas = state.plan.staying_replicas(name);
    let unready = replicas.find(|it| !state.is_ready(it));
    match unready.map(|it| replica_state(state, it)) {
        Some((status, "")) => format!("waiting for {name}: {status}"),
        Some((status, problem)) => format!("waiting for {name}: {status} ({problem})"),
        None => format!("waiting for {name}"),
    }
}

/// Returns how far the rollout of a service is, or `None` if this node's copy of the state may be out of date.
fn progress(cx: &mut KernelContext, binding: Binding, name: &str) -> Option<RolloutProgress> {
    cx.with(|scheduler: &mut Scheduler, cx| {
        if binding == Binding::Cluster {
            let table = &scheduler.cron.table;
            let progress = match table.jobs.get(name) {
                Some(job) if job.is_stopped && table.active_run(name).is_some() => {
                    RolloutProgress::Underway
                }
                Some(_) => RolloutProgress::Done,
                None => rollout_progress(&scheduler.state, name),
            };
            // Without a lease, this node's state may be old. `Done` counts anyway, because no node holds a lease once
            // the last service has been removed.
            let is_known = progress == RolloutProgress::Done || scheduler.leases.is_held(cx.now());
            return is_known.then_some(progress);
        }

        let table = &cx.get::<Containers>().table;
        let bound = &mut scheduler.bound;
        bound.refresh(cx.now(), table);
        let is_removed = !bound.state.desired.services.contains_key(name);
        if is_removed && table.replicas(binding).any(|it| it.settings.name == *name) {
            return Some(RolloutProgress::Underway);
        }

        let service = bound.state.desired.services.get(name);
        if service.is_some_and(|it| it.replicas == 0) {
            let container = table.get(name);
            if container.is_some_and(|it| it.state.is_alive() || it.is_syncing()) {
                return Some(RolloutProgress::Underway);
            }
            return Some(RolloutProgress::Done);
        }
        Some(rollout_progress(&bound.state, name))
    })
}

fn ended_containers(cx: &KernelContext) -> SortedSet<String> {
    let bound = cx.get::<Containers>().table.replicas(Binding::Node);
    let ended = bound.filter(|it| !it.state.is_alive() && !it.is_pending);
    ended.map(|it| it.settings.name.to_string()).collect()
}

/// Restarts the container of a service that is bound to this node, if the container is down or still has its former
/// memory limit. Returns whether a start is now pending.
fn maybe_restart_container(cx: &mut KernelContext, name: &str) -> bool {
    let now = cx.now();
    let Ok(container) = cx.get_mut::<Containers>().table.find(name) else {
        return false;
    };
    let is_due = match container.state {
        ContainerState::Exited => {
            container.settings.spec.lifecycle.restart == RestartPolicy::Always
        }
        ContainerState::Restarting => container.ended_as != Some(ContainerState::Exited),
        state => !state.is_alive() || container.has_outdated_limit,
    };

    if container.is_pending {
        return true;
    }
    if !is_due
        || container.is_retiring
        || !container.is_enabled
        || container.settings.is_scheduled()
    {
        return false;
    }

    // Ignore the error, because the container may have ended already.
    let _ = container.stop(now);
    container.is_pending = true;
    cx.get_mut::<Scheduler>().bound.due = Some(now);
    true
}

/// Asks the planner to replace a service's failed replicas. Returns whether the service has yet to come up.
async fn maybe_replace_failed(cx: &mut TaskContext, name: &str) -> Result<bool, Failure> {
    let mut requests = Vec::new();
    let is_up = cx.with(|kernel, _| {
        let state = &kernel.get::<Scheduler>().state;
        for replica in state.plan.staying_replicas(name) {
            if state.crash_of(replica).is_some_and(|it| !it.is_clean_exit) {
                requests.push(DesiredEntry::Move(replica.id, replica.node).to_update());
            }
        }
        rollout_progress(state, name) == RolloutProgress::Done
    });
    for request in requests {
        store(cx, request).await?;
    }
    Ok(!is_up)
}
