//! `poweroff --cluster`: stops all workloads in order, then every node.
//!
//! The command only writes a request for each node; see `rayos_planner::power_off`. Each node then goes through the
//! stages by itself, so nothing depends on the command's node or client. Every wait is bounded, because the power may be
//! about to fail.

use super::Lookup;
use crate::cluster::kv::{Database, SystemResult};
use crate::subsystem::{
    CommandOutcome, CommandResult, Failure, KernelContext, Subsystem, TaskContext,
};
use crate::workloads::containers::Containers;
use crate::workloads::remote::{ContainerFrame, ContainerRequest, call_briefly};
use crate::workloads::schedule::changes::store;
use crate::workloads::schedule::power::PowerStage;
use crate::workloads::schedule::{self, Scheduler};
use crate::workloads::vm::Guests;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::machine::PowerAction;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Duration;
use rayos_planner::state::{Binding, DesiredEntry, NodeNumber};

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

#[derive(Default)]
pub(super) struct PowerOffAgent {
    task: Option<Receiver<Result<(), Failure>>>,
    deleting: Option<Receiver<SystemResult>>,
}

impl PowerOffAgent {
    /// Follows the request for this boot, or else deletes the requests that have served their purpose.
    pub(super) fn round(&mut self, cx: &mut KernelContext) {
        let scheduler = cx.get::<Scheduler>();
        if scheduler.power.has_begun() {
            if self.task.is_none() {
                self.task = Some(cx.start_task(TASK_TIMEOUT, power_off_node));
            }
            return;
        }

        // With a lease, this node has read the current requests, and can write.
        self.deleting.take_if(|it| it.is_ready());
        let is_member = |node: NodeNumber| {
            let mut members = cx.get::<Database>().member_roles();
            members.any(|(member, _)| member == node)
        };
        let own = schedule::node(cx);
        let mut requests = scheduler.state.desired.power_offs.iter();
        let obsolete = requests.find(|(node, _)| **node == own || !is_member(**node));
        if scheduler.leases.is_held(cx.now())
            && self.deleting.is_none()
            && let Some((node, boot)) = obsolete
        {
            let deletion = DesiredEntry::PowerOff(*node, *boot).to_deletion();
            self.deleting = Some(cx.get_mut::<Database>().update_table(deletion));
        }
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
    cx.with(|kernel, _| kernel.get_mut::<Scheduler>().power = stage);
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
pub(crate) fn expect_request(cx: &mut KernelContext) -> u64 {
    cx.with(|scheduler: &mut Scheduler, cx| {
        if !scheduler.power.has_begun() {
            scheduler.power = PowerStage::Expected(cx.now() + REQUEST_TIMEOUT);
        }
        scheduler.boot(cx)
    })
}

pub(crate) fn power_off_cluster(kernel: &KernelContext) -> CommandResult {
    let database = kernel.get::<Database>();
    let members = Vec::from_iter(database.member_roles().map(|(node, _)| node));
    let own = schedule::node(kernel);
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
    let is_waiting = scheduler.power <= PowerStage::StoppingContainers;
    is_waiting.then(|| scheduler.state.containers_to_stop().count())
}
