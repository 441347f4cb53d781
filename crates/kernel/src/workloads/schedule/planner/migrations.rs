//! Begins migrations, and ends them when both nodes have had their last word.

use super::Planner;
use crate::workloads::schedule::placement::Request;
use crate::workloads::schedule::state::{
    Ending, Migration, NodeNumber, Outcome, PastMigration, Phase, Replica, ReplicaId, State,
};
use alloc::format;
use alloc::string::{String, ToString};

const PAST_MAX: usize = 16;
/// Then a replica that has to leave its node is replaced.
const TRIES_MAX: u8 = 2;

/// Why a replica cannot migrate to any node.
pub fn obstacle(state: &State, replica: &Replica) -> Option<&'static str> {
    let report = state.reports.get(&replica.node);
    let rollout = state.plan.rollouts.get(&replica.service);
    let tests = [
        (replica.needs.node.is_some(), "--node keeps it on its node"),
        (
            rollout.is_none_or(|it| it.target.revision != replica.revision)
                || state.wishes.moves.contains_key(&replica.id),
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

/// `None` while one of the nodes may still get the container, or give it away.
fn ending(state: &State, from: NodeNumber, migration: Migration) -> Option<Ending> {
    let last_word = |node| {
        let outcome = state.outcome(node, migration);
        (outcome.is_some() || state.gone.contains(&node)).then_some(outcome)
    };
    Some(match (last_word(from)?, last_word(migration.to)?) {
        (Some(&Outcome::Left(figures)), Some(&Outcome::Arrived { broken })) => {
            Ending::Migrated { figures, broken }
        }
        (_, Some(&Outcome::Arrived { broken })) => Ending::Migrated {
            figures: None,
            broken,
        },
        (Some(Outcome::Kept(why)), _) => Ending::Stayed(why.clone()),
        (_, Some(Outcome::Missed(why))) => Ending::Replaced(why.clone()),
        _ => Ending::Replaced(format!("node {} is gone", migration.to)),
    })
}

impl Planner {
    pub(super) fn end_migrations(&mut self) {
        for index in 0..self.state.plan.replicas.len() {
            let replica = &self.state.plan.replicas[index];
            if let Some(migration) = replica.migration.filter(|_| !replica.is_leaving())
                && let Some(ending) = ending(&self.state, replica.node, migration)
            {
                self.record(index, Some(migration.to), migration.wish, ending.clone());
                let replica = &mut self.state.plan.replicas[index];
                match ending {
                    Ending::Migrated { .. } => {
                        (replica.node, replica.failed_migrations) = (migration.to, 0)
                    }
                    Ending::Stayed(_) => {
                        replica.failed_migrations += u8::from(migration.wish.is_none())
                    }
                    Ending::Replaced(_) => {
                        replica.phase = Phase::Leaving(self.state.plan.number + 1)
                    }
                }
                // A node that only seems gone may have it, so both get the order to stop.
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
            let wish = self.state.wishes.migrations.get(&replica.id);
            if let Some(&(to, wish)) = wish.filter(|(_, wish)| Some(*wish) != replica.last_wish) {
                match self.objection(replica, to) {
                    None => self.begin_migration(index, to, Some(wish)),
                    Some(why) => self.record(index, Some(to), Some(wish), Ending::Stayed(why)),
                }
                self.state.plan.replicas[index].last_wish = Some(wish);
            }
            if let Some(to) = self.refuge(&self.state.plan.replicas[index]) {
                self.begin_migration(index, to, None);
            }
        }
    }

    fn must_go(&self, replica: &Replica) -> bool {
        let is_unwanted =
            replica.phase == Phase::Yielding || self.state.wishes.drained.contains(&replica.node);
        is_unwanted && replica.migration.is_none() && !replica.is_leaving()
    }

    /// Where a replica migrates that has to leave its node.
    fn refuge(&self, replica: &Replica) -> Option<NodeNumber> {
        let (state, request) = (&self.state, Request::like(replica));
        let is_possible = self.must_go(replica)
            && replica.failed_migrations < TRIES_MAX
            && obstacle(state, replica).is_none();
        let is_allowed = |node| {
            node != replica.node
                && self.is_open(node, request)
                && state.cluster_address(node).is_some()
        };
        is_possible.then(|| request.choose(state, &is_allowed))?
    }

    fn objection(&self, replica: &Replica, to: NodeNumber) -> Option<String> {
        let (state, request) = (&self.state, Request::like(replica));
        let why = match obstacle(state, replica) {
            _ if replica.node == to => "it is already there",
            Some(why) => why,
            None if state.cluster_address(to).is_none() => {
                "that node is not on the cluster network"
            }
            None if !self.is_open(to, request) => "that node makes room for a higher priority",
            None => return request.misfit_on(state, to).map(|it| it.to_string()),
        };
        Some(why.into())
    }

    fn begin_migration(&mut self, index: usize, to: NodeNumber, wish: Option<u32>) {
        let plan = &mut self.state.plan;
        plan.last_migration += 1;
        plan.replicas[index].migration = Some(Migration {
            number: plan.last_migration,
            to,
            wish,
        });
        plan.replicas[index].phase = Phase::Active;
    }

    /// Tells why a replica is stopped that should have migrated.
    pub(super) fn note_replacement(&mut self, id: ReplicaId) {
        let replicas = &self.state.plan.replicas;
        if let Some(index) = replicas
            .iter()
            .position(|it| it.id == id && self.must_go(it))
        {
            let why = obstacle(&self.state, &replicas[index]).unwrap_or("it could not migrate");
            self.record(index, None, None, Ending::Replaced(why.into()));
        }
    }

    fn record(&mut self, index: usize, to: Option<NodeNumber>, wish: Option<u32>, ending: Ending) {
        let plan = &mut self.state.plan;
        let (replica, past) = (&plan.replicas[index], &mut plan.past_migrations);
        past.push(PastMigration {
            container: replica.name(),
            from: replica.node,
            to,
            wish,
            ending,
        });
        past.drain(..past.len().saturating_sub(PAST_MAX));
    }
}
