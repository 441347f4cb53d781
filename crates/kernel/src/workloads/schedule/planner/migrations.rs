//! Begins migrations, and ends them once both nodes report an outcome.

use super::Planner;
use crate::workloads::schedule::placement::PlacementRequest;
use crate::workloads::schedule::state::{
    MigrationOutcome, MigrationResult, NodeNumber, PastMigration, PlannedMigration, Replica,
    ReplicaId, ReplicaPhase, ScheduleState,
};
use alloc::format;
use alloc::string::{String, ToString};

const HISTORY_MAX: usize = 16;
/// Failed migrations after which a replica that must leave its node is replaced.
const TRIES_MAX: u8 = 2;

/// Why a replica cannot migrate to any node.
pub fn migration_blocker(state: &ScheduleState, replica: &Replica) -> Option<&'static str> {
    let report = state.reports.get(&replica.node);
    let rollout = state.plan.rollouts.get(&replica.service);
    let tests = [
        (replica.needs.node.is_some(), "--node keeps it on its node"),
        (
            rollout.is_none_or(|it| it.target.revision != replica.revision)
                || state.desired.moves.contains_key(&replica.id),
            "it is being replaced",
        ),
        (!state.is_ready(replica), "it is not ready"),
        (
            !replica.needs.is_machine()
                && report.is_none_or(|it| !it.savable.contains(&replica.id)),
            "its program cannot be saved; see cargo xtask migratable",
        ),
        (
            state.cluster_address(replica.node).is_none(),
            "its node is not on the cluster network",
        ),
    ];
    tests
        .into_iter()
        .find_map(|(fails, why)| fails.then_some(why))
}

/// The migration's result; `None` while either node may still receive or hand over the container.
fn resolution(
    state: &ScheduleState,
    from: NodeNumber,
    migration: PlannedMigration,
) -> Option<MigrationResult> {
    let final_outcome = |node| {
        let outcome = state.outcome(node, migration);
        (outcome.is_some() || state.gone.contains(&node)).then_some(outcome)
    };
    Some(match (final_outcome(from)?, final_outcome(migration.to)?) {
        (Some(&MigrationOutcome::Left(stats)), Some(&MigrationOutcome::Arrived { broken })) => {
            MigrationResult::Migrated { stats, broken }
        }
        (_, Some(&MigrationOutcome::Arrived { broken })) => MigrationResult::Migrated {
            stats: None,
            broken,
        },
        (Some(MigrationOutcome::Kept(why)), _) => MigrationResult::Stayed(why.clone()),
        (_, Some(MigrationOutcome::Missed(why))) => MigrationResult::Replaced(why.clone()),
        _ => MigrationResult::Replaced(format!("node {} is gone", migration.to)),
    })
}

impl Planner {
    pub(super) fn end_migrations(&mut self) {
        for index in 0..self.state.plan.replicas.len() {
            let replica = &self.state.plan.replicas[index];
            if let Some(migration) = replica.migration.filter(|_| !replica.is_leaving())
                && let Some(resolution) = resolution(&self.state, replica.node, migration)
            {
                self.record(
                    index,
                    Some(migration.to),
                    migration.request_id,
                    resolution.clone(),
                );
                let replica = &mut self.state.plan.replicas[index];
                match resolution {
                    MigrationResult::Migrated { .. } => {
                        (replica.node, replica.failed_migrations) = (migration.to, 0)
                    }
                    MigrationResult::Stayed(_) => {
                        replica.failed_migrations += u8::from(migration.request_id.is_none())
                    }
                    MigrationResult::Replaced(_) => {
                        replica.phase = ReplicaPhase::Leaving(self.state.plan.number + 1)
                    }
                }
                // A node that only appears gone may have the container, so both nodes must stop it.
                replica.migration = replica.is_leaving().then_some(migration);
            }
        }
    }

    pub(super) fn begin_migrations(&mut self, service: &str) {
        for index in 0..self.state.plan.replicas.len() {
            let replica = &self.state.plan.replicas[index];
            if replica.service != service || replica.is_leaving() || replica.migration.is_some() {
                continue;
            }
            let request_id = self.state.desired.migrations.get(&replica.id);
            if let Some(&(to, request_id)) =
                request_id.filter(|(_, request_id)| Some(*request_id) != replica.last_request_id)
            {
                match self.rejection_reason(replica, to) {
                    None => self.begin_migration(index, to, Some(request_id)),
                    Some(why) => self.record(
                        index,
                        Some(to),
                        Some(request_id),
                        MigrationResult::Stayed(why),
                    ),
                }
                self.state.plan.replicas[index].last_request_id = Some(request_id);
            }
            if let Some(to) = self.evacuation_target(&self.state.plan.replicas[index]) {
                self.begin_migration(index, to, None);
            }
        }
    }

    fn must_evacuate(&self, replica: &Replica) -> bool {
        let is_unwanted = replica.phase == ReplicaPhase::Yielding
            || self.state.desired.drained.contains(&replica.node);
        is_unwanted && replica.migration.is_none() && !replica.is_leaving()
    }

    /// The migration target for a replica that must leave its node.
    fn evacuation_target(&self, replica: &Replica) -> Option<NodeNumber> {
        let (state, request) = (&self.state, PlacementRequest::for_replica(replica));
        let is_possible = self.must_evacuate(replica)
            && replica.failed_migrations < TRIES_MAX
            && migration_blocker(state, replica).is_none();
        let is_allowed = |node| {
            node != replica.node
                && self.is_open(node, request)
                && state.cluster_address(node).is_some()
        };
        is_possible.then(|| request.choose(state, &is_allowed))?
    }

    fn rejection_reason(&self, replica: &Replica, to: NodeNumber) -> Option<String> {
        let (state, request) = (&self.state, PlacementRequest::for_replica(replica));
        let why = match migration_blocker(state, replica) {
            _ if replica.node == to => "it is already there",
            Some(why) => why,
            None if state.cluster_address(to).is_none() => {
                "that node is not on the cluster network"
            }
            None if !self.is_open(to, request) => "that node makes room for a higher priority",
            None => return request.rejection_on(state, to).map(|it| it.to_string()),
        };
        Some(why.into())
    }

    fn begin_migration(&mut self, index: usize, to: NodeNumber, request_id: Option<u32>) {
        let plan = &mut self.state.plan;
        plan.last_migration += 1;
        plan.replicas[index].migration = Some(PlannedMigration {
            number: plan.last_migration,
            to,
            request_id,
        });
        plan.replicas[index].phase = ReplicaPhase::Active;
    }

    /// Records why a replica is being replaced instead of migrated.
    pub(super) fn note_replacement(&mut self, id: ReplicaId) {
        let replicas = &self.state.plan.replicas;
        if let Some(index) = replicas
            .iter()
            .position(|it| it.id == id && self.must_evacuate(it))
        {
            let why =
                migration_blocker(&self.state, &replicas[index]).unwrap_or("it could not migrate");
            self.record(index, None, None, MigrationResult::Replaced(why.into()));
        }
    }

    fn record(
        &mut self,
        index: usize,
        to: Option<NodeNumber>,
        request_id: Option<u32>,
        resolution: MigrationResult,
    ) {
        let plan = &mut self.state.plan;
        let (replica, past) = (&plan.replicas[index], &mut plan.past_migrations);
        past.push(PastMigration {
            container: replica.name(),
            from: replica.node,
            to,
            request_id,
            result: resolution,
        });
        past.drain(..past.len().saturating_sub(HISTORY_MAX));
    }
}
