//! The services that are bound to this node.
//!
//! A bound service always runs on its own node, like a static pod of Kubernetes. These services have a `ScheduleState`
//! of their own, which this node computes alone, so they start even if the replicated store has no quorum.

use super::reconciler::{ReconcileOutcome, statuses};
use crate::workloads::containers::ContainerTable;
use alloc::string::String;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_planner::planner::bound_plan;
use rayos_planner::state::{Binding, NodeNumber, ScheduleState, Service};

#[derive(Clone, Default)]
pub(super) struct BoundServices {
    pub node: NodeNumber,
    /// The bound services, and the plan that assigns their replicas to this node. The replicas' statuses are as of the
    /// last call of `refresh` or `on_reconciled`.
    pub state: ScheduleState,
    /// When the `Reconciler`, which starts and stops the containers, must run again. `None` if it has nothing left to
    /// do.
    pub due: Option<Instant>,
}

impl BoundServices {
    pub(super) fn new(node: NodeNumber, services: SortedMap<String, Service>) -> Self {
        let mut state = ScheduleState::default();
        state.desired.services = services;
        state.plan = bound_plan(node, &state.desired);
        Self {
            node,
            state,
            due: None,
        }
    }

    pub(super) fn refresh(&mut self, now: Instant, table: &ContainerTable) {
        let fresh = statuses(now, Binding::Node, &self.state.plan, table);
        let report = self.state.reports.entry(self.node).or_default();
        report.replicas.extend(fresh);
    }

    pub(super) fn on_reconciled(&mut self, outcome: &ReconcileOutcome, next_round: Instant) {
        let report = self.state.reports.entry(self.node).or_default();
        report.replicas.clone_from(&outcome.statuses);
        self.due = (!outcome.is_settled).then_some(next_round);
    }
}
