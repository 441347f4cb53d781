//! `poweroff --cluster`: stops all workloads in order, then every node.
//!
//! The command only writes a request for each node; see `rayos_workloads::power_off`. Each node then goes through the
//! stages by itself, so nothing depends on the command's node or client. Every wait is bounded, because the power may be
//! about to fail.

use super::changes::store;
use super::remote::{ContainerFrame, ContainerRequest, call_briefly};
use super::{Lookup, Scheduler, subsystem};
use crate::cluster::kv::{Database, SystemResult};
use crate::subsystem::{
    CommandOutcome, CommandResult, Failure, KernelContext, Subsystem, TaskContext,
};
use crate::workloads::containers::Containers;
use crate::workloads::vm::Guests;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::machine::PowerAction;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_workloads::state::{
    Binding, DesiredEntry, NodeNumber, NodeReport, ReplicaStatus, ScheduleState,
};

/// How long after the command has asked for its boot a node follows the request. A node that was cut off in between
/// would otherwise power off when the others are switched on again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long containers may take to stop in order. The node's shutdown then stops the remaining ones all at once.
const CONTAINERS_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node waits for its own virtual machines, and then for the other nodes.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(40);
/// A node that has had no lease for this long stops waiting for the others. The switch may have lost its power.
const LEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than all stages together.
const TASK_TIMEOUT: Duration = Duration::from_secs(300);
/// The time for a response to reach its client, or for a commit to reach the other nodes.
const LINGER: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
enum PowerStage {
    #[default]
    On,
    StoppingContainers,
    /// The node stops its other workloads, as for `poweroff`.
    ShuttingDown,
    WaitingForOthers,
    Off,
}

#[derive(Default)]
pub(super) struct PowerOffAgent {
    stage: PowerStage,
    /// A request that arrives at or after this time is out of date.
    expected_until: Instant,
    task: Option<Receiver<Result<(), Failure>>>,
    deleting: Option<Receiver<SystemResult>>,
}

impl PowerOffAgent {
    pub(super) const fn has_begun(&self) -> bool {
        self.task.is_some()
    }

    pub(super) const fn delays_shutdown(&self) -> bool {
        matches!(
            self.stage,
            PowerStage::ShuttingDown | PowerStage::WaitingForOthers
        )
    }

    /// Follows the request for this boot, or else deletes the requests that have served their purpose.
    pub(super) fn round(
        &mut self,
        state: &ScheduleState,
        boot: u64,
        holds_lease: bool,
        cx: &mut KernelContext,
    ) {
        let own = subsystem::node(cx);
        if self.has_begun() {
            return;
        }
        if state.is_powering_off(own, boot) && cx.now() < self.expected_until {
            let text = format_args!("the cluster is powering off");
            cx.write_log(Level::Warn, "power", text);
            self.stage = PowerStage::StoppingContainers;
            self.task = Some(cx.start_task(TASK_TIMEOUT, power_off_node));
            return;
        }

        // With a lease, this node has read the current requests, and can write.
        self.deleting.take_if(|it| it.is_ready());
        let is_member = |node: NodeNumber| {
            let mut members = cx.get::<Database>().member_roles();
            members.any(|(member, _)| member == node)
        };
        let mut requests = state.desired.power_offs.iter();
        let obsolete = requests.find(|(node, _)| **node == own || !is_member(**node));
        if holds_lease
            && self.deleting.is_none()
            && let Some((node, boot)) = obsolete
        {
            let deletion = DesiredEntry::PowerOff(*node, *boot).to_deletion();
            self.deleting = Some(cx.get_mut::<Database>().update_table(deletion));
        }
    }

    /// Makes a report list only what has yet to stop. The planner must not learn how the containers have ended, or it
    /// would not start them again.
    pub(super) fn amend(&self, report: &mut NodeReport, cx: &KernelContext) {
        if self.stage == PowerStage::On {
            return;
        }
        report.runs.clear();
        report.is_ready_for_power_off = self.stage >= PowerStage::WaitingForOthers;
        if self.stage > PowerStage::StoppingContainers {
            report.replicas.clear();
            return;
        }

        for container in cx.get::<Containers>().table.replicas(Binding::Cluster) {
            let Some(replica) = &container.settings.replica else {
                continue;
            };
            if container.is_syncing() {
                report.replicas.insert(replica.id, ReplicaStatus::Starting);
            } else if !container.is_alive() {
                report.replicas.remove(&replica.id);
            }
        }
        // A replica that waits for its image has no container, and nothing to stop.
        report
            .replicas
            .retain(|_, status| *status != ReplicaStatus::Pulling);
    }
}

async fn power_off_node(mut cx: TaskContext) -> Result<(), Failure> {
    wait(&mut cx, CONTAINERS_TIMEOUT, |kernel| {
        stop_unused_containers(kernel);
        let mut remaining = kernel.get::<Scheduler>().state.containers_to_stop();
        remaining.next().is_none()
    })
    .await;

    // The shutdown gives the cluster's address away, so the command's response must leave first.
    set_stage(&mut cx, PowerStage::ShuttingDown);
    cx.sleep(LINGER).await;
    cx.with(|kernel, _| kernel.request_power_action(PowerAction::PowerOff));
    wait(&mut cx, SHUTDOWN_TIMEOUT, |kernel| {
        kernel.get::<Guests>().are_workloads_stopped()
    })
    .await;

    set_stage(&mut cx, PowerStage::WaitingForOthers);
    wait(&mut cx, SHUTDOWN_TIMEOUT, |kernel| {
        let state = &kernel.get::<Scheduler>().state;
        state.are_all_ready_for_power_off()
    })
    .await;

    cx.sleep(LINGER).await;
    set_stage(&mut cx, PowerStage::Off);
    Ok(())
}

fn set_stage(cx: &mut TaskContext, stage: PowerStage) {
    cx.with(|kernel, _| kernel.get_mut::<Scheduler>().power_off.stage = stage);
}

/// Calls `is_done` until it returns `true`, the timeout ends, or this node has lost the cluster.
async fn wait(cx: &mut TaskContext, timeout: Duration, is_done: fn(&mut KernelContext) -> bool) {
    let began = cx.with(|kernel, _| kernel.now());
    let is_over = |kernel: &KernelContext| {
        let expiry = kernel.get::<Scheduler>().leases.expiry();
        let cut_off_at = expiry.map_or(began, |it| it.max(began));
        kernel.now() >= (began + timeout).min(cut_off_at + LEASE_TIMEOUT)
    };
    while !cx.with(|kernel, _| is_done(kernel) || is_over(kernel)) {
        cx.sleep(POLL_INTERVAL).await;
    }
}

/// Stops this node's containers on which no running container of the cluster depends.
fn stop_unused_containers(cx: &mut KernelContext) {
    let used = cx.get::<Scheduler>().state.services_in_use();
    let mut names = Vec::new();
    for container in cx.get::<Containers>().table.replicas(Binding::Cluster) {
        if let Some(replica) = &container.settings.replica
            && container.is_alive()
            && !used.contains(replica.service.as_str())
        {
            names.push(String::from(container.settings.name.as_str()));
        }
    }
    drop(used);

    let now = cx.now();
    for name in names {
        if let Ok(container) = cx.get_mut::<Containers>().table.find(&name) {
            // Ignore the error, because the container may be stopping already.
            let _ = container.stop(now);
        }
    }
}

/// Makes this node expect a request to power off. Returns the number of its boot, which the request must name.
pub(super) fn expect_request(cx: &mut KernelContext) -> u64 {
    cx.with(|scheduler: &mut Scheduler, cx| {
        scheduler.power_off.expected_until = cx.now() + REQUEST_TIMEOUT;
        scheduler.boot(cx)
    })
}

pub(crate) fn power_off_cluster(kernel: &KernelContext) -> CommandResult {
    let database = kernel.get::<Database>();
    let members = Vec::from_iter(database.member_roles().map(|(node, _)| node));
    let own = subsystem::node(kernel);
    if !members.contains(&own) {
        return Err("this node is not a member of a cluster; use poweroff".into());
    }

    Ok(CommandOutcome::wait(TASK_TIMEOUT, async move |mut cx| {
        let mut requests = Vec::new();
        for node in members {
            match boot_of(&mut cx, own, node).await {
                Some(boot) => requests.push(DesiredEntry::PowerOff(node, boot)),
                None => cx.print_line(format_args!("skipping node {node}: it does not answer")),
            }
        }
        let count = requests.len();
        let update = DesiredEntry::update_of(requests.into_iter());
        if let Err(failure) = store(&mut cx, update).await {
            let text = format!("{}; use poweroff --force on each node", failure.text);
            return Err(text.into());
        }

        while let Some(remaining) = cx.with(|kernel, _| containers_remaining(kernel)) {
            cx.set_progress(format!("stopping containers: {remaining} left"));
            cx.sleep(POLL_INTERVAL).await;
        }
        cx.print_line(format_args!("powering off the cluster (nodes: {count})"));
        Ok(())
    }))
}

async fn boot_of(cx: &mut TaskContext, own: NodeNumber, node: NodeNumber) -> Option<u64> {
    if node == own {
        return Some(cx.with(|kernel, _| expect_request(kernel)));
    }
    match call_briefly(cx, node, ContainerRequest::Boot).await? {
        ContainerFrame::Boot(boot) => Some(boot),
        _ => None,
    }
}

/// Returns `None` once this node no longer waits for containers to stop.
fn containers_remaining(cx: &KernelContext) -> Option<usize> {
    let scheduler = cx.get::<Scheduler>();
    let is_waiting = scheduler.power_off.stage <= PowerStage::StoppingContainers;
    is_waiting.then(|| scheduler.state.containers_to_stop().count())
}
