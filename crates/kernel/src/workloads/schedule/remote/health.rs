//! The last results of a health check, which only the container's node has.

pub(crate) use super::message::HealthLog;
use super::message::{HealthResult, ProcessRequest, ReplicaRef};
use super::{ContainerFrame, ContainerRequest, open};
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::probe::ProbeKind;
use crate::workloads::schedule::inventory::ContainerView;
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;

/// A node that has just died must not hold up `docker compose ps`.
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns `None` if the node does not answer in time.
pub(crate) async fn fetch_health_log(
    cx: &mut TaskContext,
    view: &ContainerView,
) -> Option<HealthLog> {
    let node = view.node?;
    let request = ContainerRequest::Process(ReplicaRef::of(view), ProcessRequest::HealthLog);
    let stream = cx.with(|cx, _| open(cx, node, request));
    let deadline = cx.with(|cx, _| cx.now()) + TIMEOUT;
    while cx.with(|cx, _| cx.now()) < deadline {
        if let Some(ContainerFrame::HealthLog(log)) = stream.try_receive().ok()? {
            return Some(log);
        }
        cx.sleep(POLL_INTERVAL).await;
    }
    None
}

pub(super) fn local_log(cx: &KernelContext, replica: &ReplicaRef) -> Option<HealthLog> {
    let container = replica.find(cx).ok()?;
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
