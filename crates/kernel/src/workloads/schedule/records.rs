//! The scheduler's state in the system keyspace: three tables.
//!
//! Each plan is stored in a field named by its number and is never overwritten; only the highest number counts. If two
//! leaders build on the same plan, only one succeeds, and a late write has no effect.

use super::lease::NodeLeases;
use super::state::{
    DesiredState, NodeNumber, NodeReport, PlacementPolicy, Plan, ReplicaId, ScheduleState, Service,
};
use crate::cluster::kv::{FieldCondition, TableUpdate};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use rayos_base::time::Instant;
use rayos_redis::state::value::Hash;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const DESIRED_STATE: &str = "schedule:wishes";
const PLANS: &str = "schedule:plans";
const REPORTS: &str = "schedule:reports";
/// The first byte of every value. Change it with the types in `state.rs`.
const FORMAT: u8 = 2;

/// One field of the desired state.
#[derive(Serialize, Deserialize)]
pub enum DesiredEntry {
    Service(String, Service),
    Drain(NodeNumber),
    Move(ReplicaId, NodeNumber),
    Policy(PlacementPolicy),
    Migrate(ReplicaId, (NodeNumber, u32)),
}

impl DesiredEntry {
    fn field(&self) -> String {
        match self {
            Self::Service(name, _) => format!("service {name}"),
            Self::Drain(node) => format!("drain {node}"),
            Self::Move(id, _) => format!("move {id}"),
            Self::Migrate(id, _) => format!("migrate {id}"),
            Self::Policy(_) => "policy".into(),
        }
    }

    pub fn set(&self) -> TableUpdate {
        TableUpdate::new(DESIRED_STATE).put(&self.field(), encode(self))
    }

    pub fn delete(&self) -> TableUpdate {
        TableUpdate::new(DESIRED_STATE).delete(&self.field())
    }

    fn add_to(self, desired: &mut DesiredState) {
        match self {
            Self::Service(name, service) => desired.services.extend([(name, service)]),
            Self::Drain(node) => desired.drained.extend([node]),
            Self::Move(id, node) => desired.moves.extend([(id, node)]),
            Self::Migrate(id, request) => desired.migrations.extend([(id, request)]),
            Self::Policy(policy) => desired.policy = policy,
        }
    }
}

pub fn set_plan(plan: &Plan) -> TableUpdate {
    let field = plan.number.to_string();
    TableUpdate::new(PLANS)
        .require(&field, FieldCondition::Absent)
        .put(&field, encode(plan))
}

pub fn set_report(node: NodeNumber, heartbeat: u64, report: &NodeReport) -> TableUpdate {
    let value = encode(&(node, heartbeat, report, report.machine_bytes));
    TableUpdate::new(REPORTS).put(&node.to_string(), value)
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing to a vector does not fail.
    postcard::to_extend(value, vec![FORMAT]).unwrap_or_default()
}

/// Returns the value and the remaining bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, &[u8])> {
    postcard::take_from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
}

/// Keeps a `ScheduleState` up to date with the store.
#[derive(Default)]
pub struct ScheduleReader {
    /// The version of each table when it was last read.
    versions: [u64; 3],
    /// A plan that a later one has replaced.
    superseded: Option<u64>,
}

impl ScheduleReader {
    /// Returns whether anything but heartbeats has changed. `None` if a value has an unknown format; then no lease is
    /// renewed.
    pub fn read<'a>(
        &mut self,
        now: Instant,
        table: impl Fn(&str) -> Option<(u64, Option<&'a Hash>)>,
        state: &mut ScheduleState,
        leases: &mut NodeLeases,
    ) -> Option<bool> {
        let hashes = [DESIRED_STATE, PLANS, REPORTS].map(|name| table(name).unwrap_or_default());
        let [desired, plans, reports] = [0, 1, 2].map(|index| {
            let (version, hash) = hashes[index];
            (version != self.versions[index]).then(|| hash.into_iter().flat_map(|it| it.iter()))
        });
        let mut has_changed = desired.is_some() || plans.is_some();
        if let Some(fields) = desired {
            let mut desired = DesiredState::default();
            for (_, value) in fields {
                decode::<DesiredEntry>(value)?.0.add_to(&mut desired);
            }
            state.desired = desired;
        }
        if let Some(fields) = plans {
            let numbered = fields.map(|(field, value)| {
                Some((str::from_utf8(field).ok()?.parse::<u64>().ok()?, value))
            });
            let mut plans = numbered.collect::<Option<Vec<_>>>()?;
            plans.sort_by_key(|(number, _)| *number);
            state.plan = match plans.pop() {
                Some((_, value)) => decode(value)?.0,
                None => Plan::default(),
            };
            self.superseded = plans.first().map(|(number, _)| *number);
        }
        let reports = reports
            .into_iter()
            .flatten()
            .map(|(_, value)| decode::<(NodeNumber, u64, NodeReport)>(value));
        for ((node, heartbeat, mut report), rest) in reports.collect::<Option<Vec<_>>>()? {
            report.machine_bytes = postcard::from_bytes(rest).unwrap_or(0);
            leases.on_seen(now, node, heartbeat);
            has_changed |= state.reports.get(&node) != Some(&report);
            state.reports.insert(node, report);
        }
        self.versions = hashes.map(|(version, _)| version);
        let before = core::mem::replace(&mut state.gone, leases.gone());
        Some(has_changed || before != state.gone)
    }

    /// An update that deletes one obsolete field.
    pub fn garbage(&self, state: &ScheduleState) -> Option<TableUpdate> {
        if let Some(number) = self.superseded {
            return Some(TableUpdate::new(PLANS).delete(&number.to_string()));
        }
        let is_gone = |id: &ReplicaId| state.plan.replicas.iter().all(|it| it.id != *id);
        let DesiredState {
            moves, migrations, ..
        } = &state.desired;
        let moves = moves
            .iter()
            .map(|(id, node)| (id, DesiredEntry::Move(*id, *node)));
        let migrations = migrations
            .iter()
            .map(|(id, request)| (id, DesiredEntry::Migrate(*id, *request)));
        Some(
            moves
                .chain(migrations)
                .find(|(id, _)| is_gone(id))?
                .1
                .delete(),
        )
    }
}
