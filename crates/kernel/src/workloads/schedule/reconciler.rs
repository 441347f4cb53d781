//! Carries out what the reconciler decides for this node's workloads.
//!
//! The rules are in the crate `reconciler`. This file shows it the container table, and applies its actions to the
//! containers and virtual machines there. It also adds the workloads that migrate to this node.

use crate::net::network::Network;
use crate::workloads::containers::container::Role;
use crate::workloads::containers::migration::{ActiveMigration, MigrationTicket};
use crate::workloads::containers::{
    Container, ContainerSettings, ContainerTable, Containers, ScheduledReplica,
};
use crate::workloads::name::Name;
use crate::workloads::networking::ports;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, sha256};
use rayos_base::failure::Failure;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::Instant;
use rayos_diststore::catalog::CatalogTable;
use rayos_init_protocol::start_failure_code;
use rayos_planner::migrator::WorkloadMigration;
use rayos_planner::run::{RunState, RunStatus};
use rayos_planner::state::{
    Binding, MigrationOutcome, NodeNumber, Plan, PlannedMigration, Replica, ReplicaCrash,
    ReplicaId, ReplicaStatus, ScheduleState, ServiceTemplate, address_of,
};
use rayos_reconciler::{Action, Assignment, Cleanup, Reconciler, StopCause, Workload};
use rayos_service_spec::ServiceSpec;
use rayos_service_spec::lifecycle::RestartPolicy;

/// How often one round asks the reconciler. Replacing an ended container takes the most steps: update, retire, remove,
/// create, enable, start.
const PASSES_MAX: usize = 8;

/// One round that brings this node's workloads in line with a plan: the cluster's, or that of the bound services.
pub(super) struct ReconcileRound<'a> {
    pub reconciler: Reconciler<'a>,
    pub network: &'a Network,
    /// The catalog of the distributed volumes, at the same position of the log as the plan.
    pub catalog: Option<&'a CatalogTable>,
    pub containers: &'a mut Containers,
}

#[derive(Default)]
pub(super) struct ReconcileOutcome {
    /// The status of each replica that is on this node or assigned to it.
    pub statuses: SortedMap<ReplicaId, ReplicaStatus>,
    /// The services for which no container could be added to the container table, each with the error.
    pub refused: Vec<(String, Failure)>,
    /// The statuses to report for Docker containers that could not be added to the container table. Each status shows a
    /// failed start.
    pub refused_runs: Vec<(ReplicaId, RunStatus)>,
    /// Whether another round has nothing to do until the plan changes.
    pub is_settled: bool,
}

impl ReconcileRound<'_> {
    pub(super) fn run(mut self) -> ReconcileOutcome {
        let mut outcome = ReconcileOutcome::default();
        let mut previous = Vec::new();
        for _ in 0..PASSES_MAX {
            let actions = self.reconciler.actions(&self.workloads());
            if actions == previous {
                break;
            }

            outcome = ReconcileOutcome::default();
            for (name, action) in &actions {
                self.apply(name, action, &mut outcome);
            }
            previous = actions;
        }

        let Reconciler {
            now,
            binding,
            state,
            ..
        } = self.reconciler;
        let table = &self.containers.table;
        let has_pending = table.workloads(binding).any(|it| it.lifecycle.is_pending());
        outcome.is_settled = !has_pending && !self.has_retiring();
        outcome
            .statuses
            .extend(statuses(now, binding, &state.plan, table));
        outcome
    }

    fn workloads(&self) -> Vec<Workload<'_>> {
        let all = self.containers.table.workloads(self.reconciler.binding);
        let workloads = all.map(|container| {
            let features = container.features();
            let name = container.settings.name.as_str();
            Workload {
                name,
                spec: &container.settings.spec,
                revision: container.revision,
                lifecycle: &container.lifecycle,
                cleanup: container.cleanup(),
                is_fenced: container.is_fenced(),
                is_arriving: self.containers.is_about_to_arrive(name),
                fence_ends_migration: features.fence_ends_migration,
                has_clients: features.shows_clients.then(|| self.has_clients(container)),
            }
        });
        workloads.collect()
    }

    fn has_clients(&self, container: &Container) -> bool {
        if !matches!(
            container.lifecycle.assignment(),
            Assignment::Draining { .. }
        ) {
            return false;
        }

        let router = self.network.container_router.borrow();
        let address = container.routed_address();
        let has_flows = address.is_some_and(|it| router.has_clients(it));
        // Wait for queued data: removing the container drops its address and would cut off slow clients.
        let own = container.network.address;
        let mut connections = self.network.tcp().connections();
        let is_sending =
            connections.any(|(_, it)| Some(it.local.address) == own && it.send_queue_bytes > 0);
        container.runtime_status().has_connections || has_flows || is_sending
    }

    fn has_retiring(&self) -> bool {
        let mut all = self.containers.table.workloads(self.reconciler.binding);
        all.any(|it| it.lifecycle.assignment() == Assignment::Retiring)
    }

    fn apply(&mut self, name: &str, action: &Action, outcome: &mut ReconcileOutcome) {
        let Reconciler {
            now,
            binding,
            state,
            ..
        } = self.reconciler;
        let table = &mut self.containers.table;
        if let Action::Create(replica) = action {
            return self.create(replica, outcome);
        }
        // The states of the bound containers are saved.
        if binding == Binding::Node && matches!(action, Action::Start | Action::Remove) {
            table.is_dirty = true;
        }
        let Some(container) = table.workload_mut(name) else {
            return;
        };

        // The errors only say that the container is in the wanted state already.
        match action {
            Action::Create(_) => {}
            Action::Update(replica) => update(container, replica, state),
            Action::BeginRun(replica) => {
                update(container, replica, state);
                if let Some(retained) = state.plan.retained_of(replica) {
                    let is_resumed = retained.is_resumable();
                    container.lifecycle.begin_run(&retained.status, is_resumed);
                }
            }
            Action::Assign(assignment) => container.lifecycle.assign(*assignment),
            Action::Disable => {
                container.lifecycle.assign(Assignment::Disabled);
                let _ = container.stop(now);
            }
            Action::Await(service) => container.lifecycle.await_service(service.clone()),
            Action::Start => _ = container.lifecycle.start(),
            Action::Stop(options) => _ = container.stop_for(now, StopCause::Requested(*options)),
            Action::Kill => container.kill(now),
            Action::Fence => container.fence(self.catalog),
            Action::Unfence => container.lift_fence(now, self.catalog),
            Action::Remove => table.remove_workload(name),
        }
    }

    fn create(&mut self, replica: &Replica, outcome: &mut ReconcileOutcome) {
        let Reconciler { now, state, .. } = self.reconciler;
        let Some(template) = state.plan.template(replica) else {
            return;
        };
        let retained = state.plan.retained_of(replica);

        // A replica that the leader has placed gets its container only once its image is on this node. The others get
        // theirs at once, so that commands find them.
        let is_placed = self.reconciler.binding == Binding::Cluster && retained.is_none();
        if is_placed && !has_image(self.containers, template) {
            outcome.statuses.insert(replica.id, ReplicaStatus::Pulling);
            return;
        }
        let Err(failure) = add(now, replica, template, state, &mut self.containers.table) else {
            return;
        };

        // A retiring container may still fill the container table, or conflict with the new container in their pod. So
        // a later round may succeed.
        let is_final = !self.has_retiring();
        match retained {
            Some(retained) if is_final && retained.is_wanted() => {
                let status = RunStatus {
                    state: RunState::Exited,
                    exit_code: Some(start_failure_code(&failure.text).into()),
                    error: failure.text,
                    ..retained.status.clone()
                };
                outcome.refused_runs.push((replica.id, status));
            }
            Some(_) => {}
            None if is_final => {
                let status = ReplicaStatus::Failed(ReplicaCrash {
                    reason: failure.text.clone(),
                    ..ReplicaCrash::default()
                });
                outcome.statuses.insert(replica.id, status);
                outcome.refused.push((replica.service.clone(), failure));
            }
            None => _ = outcome.statuses.insert(replica.id, ReplicaStatus::Starting),
        }
    }
}

fn has_image(containers: &Containers, template: &ServiceTemplate) -> bool {
    template.vm.is_some() || containers.programs.contains(&template.digest)
}

fn settings_for(
    replica: &Replica,
    template: &ServiceTemplate,
    state: &ScheduleState,
) -> ContainerSettings {
    let mut settings = ContainerSettings {
        name: Name::truncated(&replica.name()),
        image: template.image.clone(),
        digest: template.digest,
        spec: ServiceSpec::clone(&template.spec),
        has_distributed_volumes: replica.needs.can_change_node(),
        is_retained: state.plan.retained_of(replica).is_some(),
        vm: template.vm.clone(),
        ..ContainerSettings::default()
    };
    settings.is_job = settings.is_retained && state.desired.jobs.contains(&replica.service);
    if replica.needs.binding == Binding::Cluster {
        settings.replica = Some(ScheduledReplica {
            service: Name::truncated(&replica.service),
            id: replica.id,
        });
        ports::assign(&mut settings, template, replica.id);
    }

    if let Some(vm) = &mut settings.vm {
        settings.spec.lifecycle.restart = RestartPolicy::Always;
        if vm.mac.is_none() {
            // Derive a stable MAC address, so that the machine keeps its DHCP lease after the node reboots.
            let [a, b, c, d, ..] =
                sha256(&[settings.name.as_bytes(), &replica.revision.to_le_bytes()]);
            Arc::make_mut(vm).assign_mac([a, b, c, d]);
        }
    }
    settings
}

fn add<'a>(
    now: Instant,
    replica: &Replica,
    template: &ServiceTemplate,
    state: &ScheduleState,
    table: &'a mut ContainerTable,
) -> Result<&'a mut Container, Failure> {
    let container = table.add(now, settings_for(replica, template, state))?;
    container.revision = Some(replica.revision);
    if container.settings.is_scheduled() {
        container.network.address = Some(address_of(replica.id));
    }
    if let Some(retained) = state.plan.retained_of(replica) {
        container.stdout.origin.container = retained.request.container;
    }
    Ok(container)
}

/// Gives a container the replica's revision. If that would change more than its limits, a retained container keeps its
/// settings until its next run, and any other container retires.
fn update(container: &mut Container, replica: &Replica, state: &ScheduleState) {
    let Some(template) = state.plan.template(replica) else {
        return container.lifecycle.assign(Assignment::Retiring);
    };
    let settings = settings_for(replica, template, state);
    let retained = state.plan.retained_of(replica);
    if let Some(retained) = retained {
        container.stdout.origin.container = retained.request.container;
    }

    // The ports of an ended container stay open until its exit has been processed.
    let is_down = !container.is_alive() && container.cleanup() != Cleanup::Exit;
    if container.settings.can_become(&settings) || (retained.is_some() && is_down) {
        container.change_settings(settings);
    } else if retained.is_none() {
        return container.lifecycle.assign(Assignment::Retiring);
    }
    container.revision = Some(replica.revision);
}

pub(super) fn savable_replicas(table: &ContainerTable) -> SortedSet<ReplicaId> {
    let savable = table
        .replicas(Binding::Cluster)
        .filter(|it| it.can_migrate());
    savable
        .filter_map(|it| Some(it.settings.replica.as_ref()?.id))
        .collect()
}

/// The statuses of the replicas that have a workload.
pub(super) fn statuses(
    now: Instant,
    binding: Binding,
    plan: &Plan,
    table: &ContainerTable,
) -> SortedMap<ReplicaId, ReplicaStatus> {
    let mut statuses = SortedMap::new();
    for container in table.workloads(binding) {
        if container.settings.is_retained && container.is_at_rest() {
            continue;
        }
        if let Some(replica) = &container.settings.replica {
            statuses.insert(replica.id, container.replica_status(now));
        } else if let Some(replica) = plan.replicas_of(&container.settings.name).next()
            && container.revision == Some(replica.revision)
            && container.lifecycle.assignment() == Assignment::Enabled
        {
            statuses.insert(replica.id, container.replica_status(now));
        }
    }
    statuses
}

/// This node's side of the planned migrations.
pub(super) struct Mover<'a> {
    pub now: Instant,
    pub node: NodeNumber,
    pub state: &'a ScheduleState,
    pub containers: &'a mut Containers,
    /// The images that this node has failed to fetch.
    pub unavailable: Vec<Digest>,
}

impl Mover<'_> {
    /// Adds and starts a placeholder for each replica. Returns `false` while this node fetches an image.
    fn maybe_add_placeholders(&mut self, group: &[&Replica]) -> Result<bool, String> {
        let plan = &self.state.plan;
        let mut templates = Vec::new();
        for replica in group {
            let template = plan.template(replica).ok_or("it is being replaced")?;
            if has_image(self.containers, template) {
                templates.push(template);
            } else if self.unavailable.contains(&template.digest) {
                return Err("the destination cannot fetch the image".into());
            } else {
                return Ok(false);
            }
        }

        for (replica, template) in group.iter().zip(templates) {
            let table = &mut self.containers.table;
            let added = add(self.now, replica, template, self.state, table);
            let container = added.map_err(|failure| failure.text)?;
            let run = plan.retained_of(replica).map_or(0, |it| it.status.run);
            container.role = Role::Placeholder;
            container.lifecycle.expect_migration(run);
        }
        Ok(true)
    }
}

impl WorkloadMigration for Mover<'_> {
    fn has(&self, replica: &Replica) -> bool {
        let name = replica.name();
        let mut all = self.containers.table.workloads(Binding::Cluster);
        all.any(|it| it.settings.name == *name)
    }

    fn maybe_begin(
        &mut self,
        replica: &Replica,
        migration: PlannedMigration,
    ) -> Result<bool, String> {
        let state = self.state;
        let replicas = state.plan.replicas.iter();
        let group = Vec::from_iter(replicas.filter(|it| it.migration == Some(migration)));
        let is_source = replica.node == self.node;
        let ticket = MigrationTicket {
            number: migration.number,
            names: group.iter().map(|it| it.name()).collect(),
            is_source,
            other_node: if is_source {
                migration.to
            } else {
                replica.node
            },
            destination: state.migration_address(replica.node, migration.to),
        };
        let active = ActiveMigration::new(self.now, replica.needs.runtime, ticket)?;

        if is_source && !group.iter().all(|it| self.has(it)) {
            return Err("the container has stopped".into());
        } else if !is_source && !self.maybe_add_placeholders(&group)? {
            return Ok(false);
        }
        self.containers.migration = Some(active);
        Ok(true)
    }

    fn cancel(&mut self, why: String) {
        if let Some(active) = &mut self.containers.migration
            && let Some(migration) = active.moving()
        {
            migration.cancel(why);
        }
    }

    fn take_outcome(&mut self) -> Option<MigrationOutcome> {
        let active = self.containers.migration.as_mut()?;
        let peer = self.state.reports.get(&active.ticket.other_node);
        if peer.is_some_and(|it| it.migrations.contains_key(&active.ticket.number))
            && let Some(migration) = active.moving()
        {
            migration.on_peer_ready();
        }
        self.containers.take_migration_outcome()
    }
}
