//! Runs this node's side of the planned migrations, one at a time.
//!
//! The source begins, and the destination follows when it sees that in the source's report.
//! Invariant: once a migration has an outcome here, this node does nothing more for it.

use super::state::{MigrationOutcome, NodeNumber, PlannedMigration, Replica, ScheduleState};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;

/// Migrates a workload to another node. If several replicas share a migration, `replica` is the first.
pub trait WorkloadMigration {
    fn has(&self, replica: &Replica) -> bool;
    /// Tries to begin the migration, and returns whether it has begun. If not, this method is called again.
    fn maybe_begin(
        &mut self,
        replica: &Replica,
        migration: PlannedMigration,
    ) -> Result<bool, String>;
    fn cancel(&mut self, why: String);
    fn take_outcome(&mut self) -> Option<MigrationOutcome>;
}

#[derive(Default)]
pub struct Migrator {
    /// Outcomes by migration number, as in the node's report.
    pub known: SortedMap<u32, Option<MigrationOutcome>>,
}

impl Migrator {
    /// Advances the migrations. None begins while this node has no lease, because the plan may be outdated.
    pub fn step(
        &mut self,
        node: NodeNumber,
        state: &ScheduleState,
        has_lease: bool,
        mover: &mut dyn WorkloadMigration,
    ) {
        let own = state.plan.replicas_on(node).filter(|it| !it.is_leaving());
        let mut own: Vec<_> = own.filter_map(|it| Some((it, it.migration?))).collect();
        own.sort_indirect_by_key(|(_, it)| it.number);
        own.dedup_by_key(|(_, it)| it.number);

        self.known.retain(|number, outcome| {
            let planned = own.iter().find(|(_, it)| it.number == *number);
            if outcome.is_none() {
                let why = match planned {
                    Some((replica, migration)) => abort_reason(node, state, replica, *migration),
                    None => Some("the migration was cancelled".into()),
                };
                if let Some(why) = why {
                    mover.cancel(why);
                }
                *outcome = mover.take_outcome();
            }
            planned.is_some() || outcome.is_none()
        });

        if !has_lease {
            return;
        }
        own.retain(|(_, it)| !self.known.contains_key(&it.number));
        let mut is_free = self.known.values().all(Option::is_some);
        for (replica, migration) in own {
            let is_source = replica.node == node;
            let source = state.reports.get(&replica.node);
            let is_due =
                is_source || source.is_some_and(|it| it.migrations.contains_key(&migration.number));
            let begun = match abort_reason(node, state, replica, migration) {
                Some(why) => Err(why),
                None if is_free => {
                    is_free = false;
                    if !is_due {
                        continue;
                    }
                    mover.maybe_begin(replica, migration)
                }
                None => continue,
            };

            let outcome = match begun {
                Ok(false) => continue,
                Ok(true) => None,
                Err(why) if !is_source => Some(MigrationOutcome::Missed(why)),
                Err(why) if mover.has(replica) => Some(MigrationOutcome::Kept(why)),
                // This node may have handed the replica over before a reboot.
                Err(_) => Some(MigrationOutcome::Left(None)),
            };
            self.known.insert(migration.number, outcome);
        }
    }
}

/// The reason, if any, why the other node will not continue the migration.
fn abort_reason(
    node: NodeNumber,
    state: &ScheduleState,
    replica: &Replica,
    migration: PlannedMigration,
) -> Option<String> {
    let other = replica.nodes().find(|it| *it != node)?;
    match state.migration_outcome(other, migration) {
        Some(MigrationOutcome::Kept(why) | MigrationOutcome::Missed(why)) => Some(why.clone()),
        Some(_) => Some("it was lost during the transfer".into()),
        None if state.gone.contains(&other) => Some(format!("node {other} is gone")),
        None => None,
    }
}
