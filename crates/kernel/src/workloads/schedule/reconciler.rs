//! Adds, starts, stops and removes this node's containers as a plan says.
//!
//! Like the kubelet, the reconciler compares the containers that exist with the replicas that the plan assigns to this
//! node. One pass never waits, so a stop or a start takes several passes, and all state is kept in the containers. The
//! same code carries out the leader's plan for the cluster, and this node's own plan for its *bound* services, which
//! always run here.
//!
//! The cluster's replicas start only while this node holds its *lease*, which it renews by reporting to the cluster.
//! Once the lease has expired, the leader may start the replicas elsewhere. Containers that must not run twice are then
//! *fenced*: they are paused until a new lease shows whether they resume or are killed.
//!
//! A container is *retiring* while it is being stopped and removed, and a successor that needs its ports, volumes or
//! memory waits for it. A *retained* replica is a container that the Docker API has created. It stays in this node's
//! container table while it is stopped, and each start that a client requests is a numbered *run*.

use crate::net::network::Network;
use crate::workloads::containers::linux::migration::MachineTicket;
use crate::workloads::containers::wasm::migration::MigrationTicket;
use crate::workloads::containers::{
    Container, ContainerSettings, ContainerState, ContainerTable, Containers, ScheduledReplica,
    storage_names,
};
use crate::workloads::name::Name;
use crate::workloads::stdout::StdoutBuffer;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::fixed::Text;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};
use rayos_objects::catalog::CatalogTable;
use rayos_objects::volume::VolumeAttachment;
use rayos_oci::start_failure_code;
use rayos_service::ServiceSpec;
use rayos_workloads::dependency::{awaited_on_resume, awaited_service, is_on_late_node};
use rayos_workloads::lease::{NodeLeases, ReplicaAction};
use rayos_workloads::migrator::WorkloadMigration;
use rayos_workloads::retained::{RetainedReplica, RunAction};
use rayos_workloads::run::{RunState, RunStatus, StopOptions};
use rayos_workloads::state::{
    Binding, MigrationOutcome, NodeNumber, Plan, PlannedMigration, ProbeStatus, Readiness, Replica,
    ReplicaCrash, ReplicaId, ReplicaStatus, ScheduleState, ServiceTemplate, address_of,
    replica_name,
};

/// How long a program must run before it counts as ready. This keeps a program that fails at once from counting as
/// ready.
const READY_AFTER: Duration = Duration::from_millis(300);
/// The minimum time for which a replica keeps serving after the plan has removed it. Other nodes may still send it
/// requests until they have seen that plan.
const DRAIN_MIN: Duration = Duration::from_secs(1);
/// The maximum time that a replica gets to finish its requests after the plan has removed it. It equals the default
/// response timeout of the service mesh.
pub(super) const DRAIN_MAX: Duration = Duration::from_secs(15);
/// The maximum number of lines of a failed program's output that a report includes.
const OUTPUT_LINES: usize = 4;
const OUTPUT_BYTES: usize = 256;

/// One pass that brings this node's containers in line with a plan: the cluster's, or that of the bound services.
pub(super) struct Reconciler<'a> {
    pub now: Instant,
    pub node: NodeNumber,
    pub boot: u64,
    pub binding: Binding,
    pub state: &'a ScheduleState,
    pub leases: &'a NodeLeases,
    pub network: &'a Network,
    /// The catalog of the distributed volumes, at the same position of the log as `state`.
    pub catalog: Option<&'a CatalogTable>,
    pub containers: &'a mut Containers,
}

pub(super) struct ReconcileOutcome {
    /// The status of each replica that is on this node or assigned to it.
    pub statuses: SortedMap<ReplicaId, ReplicaStatus>,
    /// The services for which no container could be added to the container table, each with the error.
    pub refused: Vec<(String, Failure)>,
    /// The statuses to report for Docker containers that could not be added to the container table or updated. Each
    /// status shows a failed start.
    pub refused_runs: Vec<(ReplicaId, RunStatus)>,
    /// Whether another pass has nothing to do until the plan changes.
    pub is_settled: bool,
}

impl Reconciler<'_> {
    pub(super) fn run(mut self) -> ReconcileOutcome {
        let plan = &self.state.plan;
        let assigned = plan
            .replicas_on(self.node)
            .filter(|it| !it.needs.is_machine() && plan.retained_of(it).is_none());

        let migrating = plan
            .replicas_on(self.node)
            .filter(|it| it.migration.is_some());
        let migrating = Vec::from_iter(migrating.map(|it| it.id));
        let retained = plan
            .retained
            .iter()
            .filter(|(_, it)| it.node == self.node || migrating.contains(&it.id));
        let retained = SortedMap::from_iter(
            retained.map(|(service, it)| (replica_name(service, it.id), service)),
        );
        let by_name = SortedMap::from_iter(assigned.clone().map(|it| (it.name(), it)));
        let present = self.containers.table.replicas(self.binding);
        let mut present =
            SortedSet::from_iter(present.map(|it| String::from(it.settings.name.as_str())));

        let mut retiring = Vec::new();
        present.retain(|name| {
            if retained.contains_key(name)
                || self.containers.is_about_to_arrive(name)
                || self.follow(name, by_name.get(name).copied())
            {
                return true;
            }
            let is_removed = self.maybe_remove(name);
            if !is_removed {
                retiring.push(name.clone());
            }
            !is_removed
        });

        let mut outcome = ReconcileOutcome {
            statuses: SortedMap::new(),
            refused: Vec::new(),
            refused_runs: Vec::new(),
            is_settled: retiring.is_empty(),
        };
        for replica in assigned {
            let name = replica.name();
            if !present.contains(&name) {
                self.add_missing(replica, &retiring, &mut outcome);
            }
            self.start_if_due(&name, replica, &retiring);
        }

        for (name, service) in retained {
            let replica = &plan.retained[service];
            // No run begins during a migration, because the other node may be running it. This node can have the
            // container without its run, if it has rebooted and has then followed an older plan.
            let container = self.containers.table.find_scheduled(&name);
            let has_run = container.is_some_and(|it| it.history.run == replica.status.run);
            if migrating.contains(&replica.id) && !has_run {
                continue;
            }
            if self.containers.is_about_to_arrive(&name) {
                continue;
            }
            // Report a failure only if no container is retiring. Otherwise a later pass may succeed, once the retiring
            // container has made room.
            if let Err(failure) = self.follow_retained(&name, service, replica, &retiring)
                && replica.is_wanted()
                && retiring.is_empty()
            {
                let status = RunStatus {
                    state: RunState::Exited,
                    exit_code: Some(start_failure_code(&failure.text).into()),
                    error: failure.text,
                    ..replica.status.clone()
                };
                outcome.refused_runs.push((replica.id, status));
            }
        }

        let table = &self.containers.table;
        if table.replicas(self.binding).any(|it| it.is_pending) {
            outcome.is_settled = false;
        }
        outcome
            .statuses
            .extend(statuses(self.now, self.binding, plan, table));
        outcome
    }

    /// Brings a container in line with its replica in the plan. Returns `false` if the container must be removed.
    fn follow(&mut self, name: &str, replica: Option<&Replica>) -> bool {
        let now = self.now;
        let (Some(replica), Ok(container)) = (replica, self.containers.table.find(name)) else {
            return false;
        };
        if container.is_retiring {
            return false;
        }

        if container.revision != Some(replica.revision) {
            let template = self.state.plan.template(replica);
            match template.map(|it| settings_for(replica, it)) {
                Some(settings) if container.settings.can_become(&settings) => {
                    change_limits(container, settings);
                    container.revision = Some(replica.revision);
                }
                _ => return false,
            }
        }

        // If somebody has stopped a scheduled replica by hand, its container is removed and added again.
        if self.binding == Binding::Cluster && container.state == ContainerState::Stopped {
            return false;
        }

        match self.leases.action_for(now, replica) {
            ReplicaAction::Run => {
                lift_fence(now, container, self.catalog);
                set_enabled(now, container, true);
            }
            ReplicaAction::Fence => fence(container, self.catalog),
            ReplicaAction::Suspend => set_enabled(now, container, false),
            ReplicaAction::Keep => {}
            ReplicaAction::Drain => {
                let since = *container.draining_since.get_or_insert(now);
                return now.since(since) < drain_timeout(container, self.network);
            }
            // The node has lost its lease during a migration. A fence ends the migration of a Linux container, so the
            // container can be paused as at any other time.
            ReplicaAction::Stop if container.is_linux() && !replica.is_leaving() => {
                fence(container, self.catalog);
            }
            // Keep the container if its program has already ended and the plan still has the replica. Nothing runs, so
            // the missing lease does no harm. If the container were removed, it would later be added again and run a
            // second time.
            ReplicaAction::Stop => return !replica.is_leaving() && !container.state.is_alive(),
        }
        true
    }

    /// Brings a Docker container (a retained replica) in line with the plan. The container is added to the container
    /// table even if this node has no lease or lacks the image. The container remembers the number of the last run that
    /// it has begun, so each run begins only once.
    fn follow_retained(
        &mut self,
        name: &str,
        service: &str,
        retained: &RetainedReplica,
        retiring: &[String],
    ) -> Result<(), Failure> {
        let now = self.now;
        let plan = &self.state.plan;
        let template = &plan
            .rollouts
            .get(service)
            .ok_or("it has no version")?
            .target;
        let replica = Replica {
            id: retained.id,
            service: service.into(),
            revision: template.revision,
            needs: template.needs.clone(),
            ..Replica::default()
        };

        let table = &mut self.containers.table;
        if table.find_scheduled(name).is_none() {
            add(now, &replica, template, table)?.settings.is_retained = true;
        }
        let container = table.find(name)?;
        container.stdout.origin.container = retained.request.container;

        let has_lease = self.leases.is_held(now);
        let action = retained.action(plan, has_lease, self.boot);
        let is_same_run = container.history.run == retained.status.run;
        let is_new_run = action == RunAction::Run && !is_same_run;

        // A fenced program resumes only for the run that the plan still wants. It gets no time to shut down either.
        if container.is_fenced() && (action == RunAction::Stop || !is_same_run) {
            container.kill_run(now);
        } else if has_lease {
            lift_fence(now, container, self.catalog);
        }

        // An ended container counts as down only once this node has processed its exit, because its ports stay open
        // until then.
        let is_down = !container.state.is_alive() && !container.has_unreported_exit;

        if is_new_run || container.revision != Some(template.revision) {
            let mut settings = settings_for(&replica, template);
            settings.is_retained = true;
            if is_down && settings.digest != container.settings.digest {
                container.program = None;
            }
            if is_down || container.settings.can_become(&settings) {
                change_limits(container, settings);
            }
            container.revision = Some(template.revision);
        }

        match action {
            RunAction::Run if is_new_run && is_down => {
                container.begin_run(&retained.status, retained.is_resumable());
            }
            // Kill the previous run. It is still going because this node has missed the plans that ended it.
            RunAction::Run if is_new_run => container.end_run(now, StopOptions::KILL),
            RunAction::Run | RunAction::Keep => {}
            RunAction::Fence if is_same_run => fence(container, self.catalog),
            RunAction::Fence | RunAction::Kill => container.kill_run(now),
            RunAction::Stop => container.end_run(now, retained.request.stop),
        }

        container.history.is_job = self.state.desired.jobs.contains(&replica.service);
        container.history.is_resumable = retained.is_resumable();
        if action == RunAction::Run {
            self.start_if_due(name, &replica, retiring);
        } else {
            // Reset the timeout of the container's wait for its dependencies. While this node has no lease, the
            // dependencies may be unable to start as well, so this time must not count.
            container.history.waiting_since = None;
        }
        Ok(())
    }

    fn maybe_remove(&mut self, name: &str) -> bool {
        let table = &mut self.containers.table;
        let Ok(container) = table.find(name) else {
            return true;
        };
        container.is_retiring = true;
        // Without a lease, kill at once, because the container's successor may start on another node at any moment.
        // The successor of a fenced container may have started already.
        let lacks_lease = self.binding == Binding::Cluster && !self.leases.is_held(self.now);
        if lacks_lease || container.is_fenced() {
            container.kill(self.now);
        }
        // The container's successor must not take over the volumes before the last writes are durable.
        if container.is_syncing() {
            return false;
        }
        let is_removed = table.maybe_stop_and_remove(self.now, name);
        if is_removed && self.binding == Binding::Node {
            table.is_dirty = true;
        }
        is_removed
    }

    fn add_missing(
        &mut self,
        replica: &Replica,
        retiring: &[String],
        outcome: &mut ReconcileOutcome,
    ) {
        let action = self.leases.action_for(self.now, replica);
        let is_wanted = matches!(action, ReplicaAction::Run | ReplicaAction::Suspend);
        if !is_wanted || replica.migration.is_some() {
            return;
        }

        let Some(template) = self.state.plan.template(replica) else {
            return;
        };
        // A replica that the leader has placed gets its container only once its image is on this node. A bound service
        // gets its container at once, so that commands find the container.
        if self.binding == Binding::Cluster && !self.containers.programs.contains(&template.digest)
        {
            outcome.statuses.insert(replica.id, ReplicaStatus::Pulling);
            return;
        }

        let status = match add(self.now, replica, template, &mut self.containers.table) {
            Ok(container) => return set_enabled(self.now, container, action == ReplicaAction::Run),
            // A retiring container may still fill the container table, or conflict with the new container in their pod.
            // So try again in a later pass.
            Err(_) if !retiring.is_empty() => ReplicaStatus::Starting,
            Err(failure) => {
                let status = status_after_failed_start(failure.text.clone());
                outcome.refused.push((replica.service.clone(), failure));
                status
            }
        };
        outcome.statuses.insert(replica.id, status);
    }

    fn start_if_due(&mut self, name: &str, replica: &Replica, retiring: &[String]) {
        let table = &mut self.containers.table;
        let Some(container) = table.get(name).filter(|it| it.is_pending) else {
            return;
        };
        let mut others = retiring.iter().filter_map(|it| table.get(it));
        if container.settings.binding() != self.binding
            || container.state.is_alive()
            || self.state.is_powering_off(self.node, self.boot)
            || self.leases.action_for(self.now, replica) != ReplicaAction::Run
            || others.any(|old| succeeds(&container.settings, &old.settings))
        {
            return;
        }
        let Ok(container) = table.find(name) else {
            return;
        };

        let since = *container.history.waiting_since.get_or_insert(self.now);
        let awaited = awaited_service(self.state, replica)
            .or_else(|| awaited_on_resume(self.state, replica, self.now.since(since)));
        if let Some(service) = awaited {
            container.exit_reason = Text::format(format_args!("waiting for {service}"));
            if is_on_late_node(self.state, service) {
                container.history.waiting_since = None;
            }
            return;
        }

        container.history.waiting_since = None;
        let is_started = container.start(self.now, None).is_ok();
        if is_started && self.binding == Binding::Node {
            table.is_dirty = true;
        }
    }
}

fn fence(container: &mut Container, catalog: Option<&CatalogTable>) {
    if container.state.is_alive() && !container.is_fenced() {
        let current = attachments(container, catalog);
        container.fence(current);
    }
}

fn lift_fence(now: Instant, container: &mut Container, catalog: Option<&CatalogTable>) {
    if container.is_fenced() {
        let current = attachments(container, catalog);
        container.lift_fence(now, &current);
    }
}

/// Returns the current attachments of a container's distributed volumes.
fn attachments(container: &Container, catalog: Option<&CatalogTable>) -> Vec<VolumeAttachment> {
    let mounts = container.volumes.iter();
    let names = mounts.flat_map(|it| storage_names(&it.volume));
    names
        .filter_map(|name| VolumeAttachment::read(catalog?, &name))
        .collect()
}

/// Whether a new container may need the ports, volumes or memory of an old one.
fn succeeds(new: &ContainerSettings, old: &ContainerSettings) -> bool {
    let has_port = |port: u16| old.spec.network.tcp_ports().any(|it| it.node == port);
    new.shares_with(old)
        || (new.project().is_some() && new.project() == old.project())
        || new.spec.network.tcp_ports().any(|it| has_port(it.node))
        || new.spec.mounts.common_volume(&old.spec.mounts).is_some()
}

fn settings_for(replica: &Replica, template: &ServiceTemplate) -> ContainerSettings {
    let mut settings = ContainerSettings {
        name: Name::truncated(&replica.name()),
        image: template.image.clone(),
        digest: template.digest,
        spec: ServiceSpec::clone(&template.spec),
        has_distributed_volumes: replica.needs.can_change_node(),
        ..ContainerSettings::default()
    };
    if replica.needs.binding == Binding::Cluster {
        settings.replica = Some(ScheduledReplica {
            service: Name::truncated(&replica.service),
            id: replica.id,
        });
        super::ports::assign(&mut settings, template, replica.id);
    }
    settings
}

fn add<'a>(
    now: Instant,
    replica: &Replica,
    template: &ServiceTemplate,
    table: &'a mut ContainerTable,
) -> Result<&'a mut Container, Failure> {
    let container = table.add(now, settings_for(replica, template))?;
    container.revision = Some(replica.revision);
    if container.settings.is_scheduled() {
        container.address = Some(address_of(replica.id));
    }
    Ok(container)
}

fn change_limits(container: &mut Container, settings: ContainerSettings) {
    if container.settings.memory_bytes() != settings.memory_bytes() {
        container.has_outdated_limit = true;
    }
    if container.settings != settings {
        container.settings = settings;
        container.apply_bandwidth_limit();
    }
}

/// Enables or disables a container. Only a change of the flag starts or stops the program, so that a program that has
/// ended does not run again.
fn set_enabled(now: Instant, container: &mut Container, is_enabled: bool) {
    if container.is_enabled == is_enabled {
        return;
    }
    container.is_enabled = is_enabled;
    if !is_enabled {
        // Ignore the error, because the container may have stopped already.
        let _ = container.stop(now);
    } else if !container.state.is_alive() || container.state == ContainerState::Stopping {
        container.is_pending = true;
    }
}

fn drain_timeout(container: &Container, network: &Network) -> Duration {
    let router = network.container_router.borrow();
    let has_flows = container
        .routed_address()
        .is_some_and(|it| router.has_clients(it));
    // Wait for queued data: removing the container drops its address and would cut off slow clients.
    let is_sending = network
        .tcp()
        .connections()
        .any(|(_, it)| Some(it.local.address) == container.address && it.send_queue_bytes > 0);
    if !container.state.is_alive() {
        Duration::ZERO
    } else if container.has_connections() || has_flows || is_sending {
        DRAIN_MAX
    } else {
        DRAIN_MIN
    }
}

pub(super) fn savable_replicas(table: &ContainerTable) -> SortedSet<ReplicaId> {
    let savable = table
        .replicas(Binding::Cluster)
        .filter(|it| it.can_migrate());
    savable
        .filter_map(|it| Some(it.settings.replica.as_ref()?.id))
        .collect()
}

pub(super) struct ContainerMover<'a> {
    pub now: Instant,
    pub node: NodeNumber,
    pub state: &'a ScheduleState,
    pub containers: &'a mut Containers,
    /// The images that this node has failed to fetch.
    pub unavailable: Vec<Digest>,
}

impl ContainerMover<'_> {
    /// Returns the template of a replica that is to migrate here, or `None` while this node fetches its image.
    fn arriving_template<'s>(
        &self,
        plan: &'s Plan,
        replica: &Replica,
    ) -> Result<Option<&'s ServiceTemplate>, &'static str> {
        let template = plan.template(replica).ok_or("it is being replaced")?;
        if self.containers.programs.contains(&template.digest) {
            Ok(Some(template))
        } else if self.unavailable.contains(&template.digest) {
            Err("the destination cannot fetch the image")
        } else {
            Ok(None)
        }
    }

    fn add_arriving(
        &mut self,
        replica: &Replica,
        template: &ServiceTemplate,
    ) -> Result<&mut Container, String> {
        let added = add(self.now, replica, template, &mut self.containers.table);
        let container = added.map_err(|failure| failure.text)?;
        container.is_enabled = true;
        container.start(self.now, None)?;
        Ok(container)
    }

    /// Like `maybe_begin`, for the Linux containers that share `migration`. They all leave the node `from`.
    fn maybe_begin_linux(
        &mut self,
        from: NodeNumber,
        migration: PlannedMigration,
    ) -> Result<bool, String> {
        let state = self.state;
        let plan = &state.plan;
        let replicas = plan.replicas.iter();
        let group = Vec::from_iter(replicas.filter(|it| it.migration == Some(migration)));
        let is_source = from == self.node;

        if is_source && !group.iter().all(|it| self.has(it)) {
            return Err("the container has stopped".into());
        } else if !is_source {
            let mut templates = Vec::new();
            for replica in &group {
                match self.arriving_template(plan, replica)? {
                    Some(template) => templates.push(template),
                    None => return Ok(false),
                }
            }
            for (replica, template) in group.iter().zip(templates) {
                let container = self.add_arriving(replica, template)?;
                container.is_placeholder = true;
                if let Some(retained) = plan.retained_of(replica) {
                    container.settings.is_retained = true;
                    container.history.run = retained.status.run;
                }
            }
        }

        self.containers.begin_machine_migration(MachineTicket {
            number: migration.number,
            names: group.iter().map(|it| it.name()).collect(),
            is_source,
            other_node: if is_source { migration.to } else { from },
        });
        Ok(true)
    }
}

impl WorkloadMigration for ContainerMover<'_> {
    fn has(&self, replica: &Replica) -> bool {
        self.containers
            .table
            .find_scheduled(&replica.name())
            .is_some()
    }

    fn maybe_begin(
        &mut self,
        replica: &Replica,
        migration: PlannedMigration,
    ) -> Result<bool, String> {
        let state = self.state;
        if state.is_linux(replica.revision) {
            return self.maybe_begin_linux(replica.node, migration);
        }

        let is_source = replica.node == self.node;
        let destination = state.migration_address(replica.node, migration.to);
        let ticket = MigrationTicket {
            number: migration.number,
            container: replica.name(),
            is_source,
            other_node: if is_source {
                migration.to
            } else {
                replica.node
            },
            destination: destination.ok_or("the destination has left the cluster network")?,
        };

        if !is_source {
            let Some(template) = self.arriving_template(&state.plan, replica)? else {
                return Ok(false);
            };
            self.add_arriving(replica, template)?;
        } else if !self.has(replica) {
            return Err("the container has stopped".into());
        }

        self.containers.migration.begin(self.now, ticket);
        Ok(true)
    }

    fn cancel(&mut self, why: String) {
        self.containers.migration.cancel(why.clone());
        self.containers.cancel_machine_migration(why);
    }

    fn take_outcome(&mut self) -> Option<MigrationOutcome> {
        let outcome = self.containers.migration.take_outcome();
        outcome.or_else(|| self.containers.take_machine_outcome())
    }
}

/// The statuses of the replicas that have a container.
pub(super) fn statuses(
    now: Instant,
    binding: Binding,
    plan: &Plan,
    table: &ContainerTable,
) -> SortedMap<ReplicaId, ReplicaStatus> {
    let mut statuses = SortedMap::new();
    for container in table.replicas(binding) {
        if container.settings.is_retained && container.is_at_rest() {
            continue;
        }
        if let Some(replica) = &container.settings.replica {
            statuses.insert(replica.id, status(now, container));
        } else if let Some(replica) = plan.replicas_of(&container.settings.name).next()
            && container.revision == Some(replica.revision)
            && container.is_enabled
            && !container.is_retiring
        {
            statuses.insert(replica.id, status(now, container));
        }
    }
    statuses
}

fn status(now: Instant, container: &Container) -> ReplicaStatus {
    let reason = container.exit_reason.as_str();
    match container.state {
        _ if container.is_pending && reason.is_empty() => ReplicaStatus::Starting,
        _ if container.is_waiting => ReplicaStatus::Blocked(reason.into()),
        _ if container.is_pending || container.is_retrying_startup() => {
            ReplicaStatus::Unready(reason.into())
        }
        ContainerState::Running if container.is_silent() => {
            ReplicaStatus::Unready("its virtual machine does not answer".into())
        }
        ContainerState::Running => running_status(now, container),
        ContainerState::Paused => ReplicaStatus::Blocked("paused".into()),
        ContainerState::Exited if container.is_syncing() => ReplicaStatus::Starting,
        ContainerState::Exited => ReplicaStatus::Completed,
        ContainerState::Stopped if container.settings.is_scheduled() => ReplicaStatus::Starting,
        // The node has stopped the container in order to restart it, which is no crash.
        ContainerState::Restarting if container.ended_as == Some(ContainerState::Stopped) => {
            ReplicaStatus::Starting
        }
        ContainerState::Restarting | ContainerState::Failed | ContainerState::Stopped => {
            ReplicaStatus::Failed(ReplicaCrash {
                is_clean_exit: container.ended_as == Some(ContainerState::Exited),
                ..crash(&container.stdout, reason)
            })
        }
        ContainerState::Created | ContainerState::Starting | ContainerState::Stopping => {
            ReplicaStatus::Starting
        }
    }
}

fn running_status(now: Instant, container: &Container) -> ReplicaStatus {
    let uptime = container.uptime(now);
    if uptime < READY_AFTER || !container.is_initialised() {
        return ReplicaStatus::Starting;
    }
    let probes = &container.probes;
    let readiness = if !probes.is_ready() {
        Readiness::Unready
    } else if probes.is_healthy() {
        return ReplicaStatus::Ready;
    } else if container.has_own_health_check() {
        Readiness::Accepting
    } else {
        Readiness::Ready
    };
    let mut errors = probes.0.iter().map(|it| &it.error);
    let error = errors
        .find(|it| !it.is_empty())
        .cloned()
        .unwrap_or_default();
    let has_failed = !error.is_empty() && uptime >= probes.grace_period();
    let failure =
        has_failed.then(|| crash(&container.stdout, &format!("its probe fails: {error}")));
    ReplicaStatus::Probing(ProbeStatus {
        readiness,
        error,
        failure,
    })
}

pub(super) fn status_after_failed_start(reason: String) -> ReplicaStatus {
    ReplicaStatus::Failed(ReplicaCrash {
        reason,
        ..ReplicaCrash::default()
    })
}

pub(super) fn crash(stdout: &StdoutBuffer, reason: &str) -> ReplicaCrash {
    let mut output = String::new();
    stdout.visit_lines(OUTPUT_LINES, |line| output.extend([line, "\n"]));
    output.truncate(output.floor_char_boundary(OUTPUT_BYTES));
    ReplicaCrash {
        reason: reason.into(),
        output,
        is_clean_exit: false,
    }
}
