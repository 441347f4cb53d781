//! Drains this node because it is expected to fail.
//!
//! Invariant: this drains a node only while no other node is drained. So a cause that all nodes share, or that moves
//! with the containers, cannot empty the cluster.

use super::Lookup;
use super::moves::movable_replicas;
use crate::subsystem::{ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::schedule::changes::commit;
use crate::workloads::schedule::resource::SchedulerResource;
use crate::workloads::schedule::{self, Scheduler};
use alloc::string::String;
use rayos_planner::state::Binding;

const ALREADY_DRAINED: &str = "a node is drained already; see schedule nodes";

pub(crate) fn check(cx: &KernelContext) -> Result<(), &'static str> {
    if !cx.get::<Scheduler>().state.desired.drained.is_empty() {
        return Err(ALREADY_DRAINED);
    }
    if movable_replicas(cx).next().is_none() {
        return Err("no container of this node can move to another node");
    }
    Ok(())
}

/// Marks this node as drained. The leader then migrates or replaces its containers.
pub(crate) async fn begin(cx: &mut TaskContext) -> Result<(), Failure> {
    let node = cx.with(|kernel, _| schedule::node(kernel));
    let change = ConfigChange::by_kernel("recovery");
    commit(cx, &change, Binding::Cluster, &mut |config, _| {
        // Another node may have had the same warning at the same time.
        if !config.singleton::<SchedulerResource>().drained.is_empty() {
            return Err(Failure::from(ALREADY_DRAINED));
        }
        config.update("", |it: &mut SchedulerResource| it.drained.insert(node));
        Ok(String::new())
    })
    .await
}
