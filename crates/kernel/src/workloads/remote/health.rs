//! The last results of a health check, which only the container's node has.

pub(crate) use super::message::HealthLog;
use super::message::HealthResult;
use super::{ContainerFrame, ContainerRequest, ProcessRequest, ReplicaRef, call_briefly};
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::Container;
use crate::workloads::containers::probe::ProbeKind;
use crate::workloads::schedule::inventory::ContainerView;
use rayos_base::wall_time::WallTime;

/// Asks the container's node for the last results of the container's health check. Returns `None` if the node does not
/// answer in time.
pub(crate) async fn fetch_health_log(
    cx: &mut TaskContext,
    view: &ContainerView,
) -> Option<HealthLog> {
    let node = view.node?;
    let request = ContainerRequest::Process(ReplicaRef::of(view), ProcessRequest::HealthLog);
    match call_briefly(cx, node, request).await? {
        ContainerFrame::HealthLog(log) => Some(log),
        _ => None,
    }
}

pub(crate) fn local_log(cx: &KernelContext, container: &Container) -> Option<HealthLog> {
    let mut probes = container.probes.0.iter();
    let check = probes.find(|it| it.settings.kind == ProbeKind::Health)?;
    let results = check.records.iter().map(|record| HealthResult {
        started_unix_ns: cx.clock.at(record.started).map(WallTime::as_nanos),
        ended_unix_ns: cx.clock.at(record.ended).map(WallTime::as_nanos),
        exit_code: record.exit_code,
        output: record.output.clone(),
    });
    Some(HealthLog {
        failing_streak: check.health.failures,
        results: results.collect(),
    })
}
