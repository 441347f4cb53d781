//! `cluster remove`: moves a node's containers and data away, then removes it.
//!
//! A node may hold the only copy of data, or be the only place where a workload can run, and this can change while the
//! command waits. An *obstacle* is such a reason not to remove the node. The command looks for obstacles again at every
//! step; `--force` accepts only those that were there at the start.
//!
//! The command keeps no state of its own, so an interrupted command can be repeated on any node. Its progress is in two
//! marks: the configuration marks the node as drained, and distributed storage marks the node as leaving. Once the node
//! has been removed and its key is revoked, the leader clears both marks.
//!
//! Invariant: without `--force`, the node is removed from the Raft group only while nothing depends on it.

use super::Lookup;
use super::moves::{NODE, begin_drain, movable_replicas_on};
use crate::cluster::Cluster;
use crate::cluster::kv::{self, Database};
use crate::cluster::notary::Notary;
use crate::cluster::objects::{ObjectStore, has_placement_map};
use crate::storage::Storage;
use crate::storage::commands::pool::PoolProblem;
use crate::subsystem::*;
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::storage_names;
use crate::workloads::remote::{ContainerFrame, ContainerRequest, LocalState, call_briefly};
use crate::workloads::schedule::resource::SchedulerResource;
use crate::workloads::schedule::{self, Scheduler};
use crate::workloads::vm::machines_of;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::{ByteCount, Report};
use rayos_base::time::Duration;
use rayos_config::Configuration;
use rayos_diststore::DISTSTORE_SHARDS;
use rayos_diststore::error::ObjectStoreResult;
use rayos_diststore::map::DrainState;
use rayos_diststore::node::ObjectNode;
use rayos_diststore::removal::{RemainingReplicas, RemovalLosses, RemovalObstacle};
use rayos_planner::state::{Binding, NodeNumber};
use rayos_raft::MemberRole;
use rayos_volumes::VolumeOwner;

const FORCE: Argument = flag("--force");
/// The timeout of each step that waits for the store.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long an obstacle must last at the start of the command before it counts. A node that has just booted has not
/// heard from the others yet, and may see obstacles that do not exist.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// How long a removal that has begun waits for a new obstacle to pass, such as an election or a full node.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a removal with `--force` waits for the node's containers to move away. They may never do so if their
/// replacements do not become ready.
const FORCED_DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "raft",
    actions! {
        "remove" [NODE, FORCE] "move a node's containers and data away, remove it for good, and replace the keys that it knows",
            ADMINISTER, mutating(remove);
    },
)];

/// What depends on a node at one moment.
#[derive(Default)]
struct Dependents {
    is_up: bool,
    /// Whether the node's distributed storage service sends heartbeats and has a disk.
    has_storage: bool,
    /// The containers that are on their way to other nodes.
    moving_containers: usize,
    replicas: RemainingReplicas,
    /// One message for each thing that cannot move off the node: workloads, local volumes, shards of the store, and the
    /// notary's ledger.
    stranded: Vec<String>,
    /// Messages that say why the node's copies of distributed storage cannot move, and which data would be lost without
    /// them.
    storage_obstacles: Vec<String>,
}

impl Dependents {
    /// Returns what depends on `node`. If that node is up, it is asked for what only it knows, such as its local
    /// volumes.
    async fn find(cx: &mut TaskContext, node: NodeNumber) -> Result<Self, Failure> {
        let mut local = None;
        if cx.with(|kernel, _| is_up(node, kernel))
            && let Some(ContainerFrame::LocalState(state)) =
                call_briefly(cx, node, ContainerRequest::LocalState).await
        {
            local = Some(state);
        }
        cx.with(|kernel, _| Self::of(node, local, kernel))
    }

    fn of(
        node: NodeNumber,
        local: Option<LocalState>,
        cx: &KernelContext,
    ) -> Result<Self, Failure> {
        let database = cx.get::<Database>();
        database.check_removal(node, &|it| is_up(it, cx))?;

        let mut dependents = Self {
            is_up: is_up(node, cx),
            ..Self::default()
        };
        let local = local.unwrap_or_default();
        if dependents.is_up && local.volumes.is_none() {
            let text = "it is up, but does not list its local volumes";
            dependents.stranded.push(text.into());
        }

        if local.is_needed_by_ledger || cx.get::<Notary>().ledger_needs(cx, node) {
            dependents.stranded.push(format!(
                "the notary's ledger ends without it; first add members, or run bft remove {node}"
            ));
        }

        dependents.add_bound_workloads(node, local.volumes.unwrap_or_default(), cx);
        if dependents.is_up {
            dependents.add_replicas(node, cx);
        } else if let Some(shard) = database.shard_that_needs(node) {
            let text = format!("shard {shard} of the store has no majority without it");
            dependents.stranded.push(text);
        }

        match cx.get::<ObjectStore>().node() {
            Some(objects) => dependents.add_storage(node, objects),
            None if has_placement_map(cx) => {
                return Err("distributed storage has not started on this node; try again".into());
            }
            None => {}
        }
        Ok(dependents)
    }

    /// Adds messages to `stranded` for the workloads that can run only on the node, and for its local `volumes`. If the
    /// node is down, its services get no message, but their volumes do.
    fn add_bound_workloads(
        &mut self,
        node: NodeNumber,
        mut volumes: Vec<String>,
        cx: &KernelContext,
    ) {
        let config = cx.config.current().for_node(node);
        let services = &cx.get::<Scheduler>().state.desired.services;
        let is_pinned = |name: &str| {
            let service = services.get(name);
            service.is_some_and(|it| it.template.needs.node == Some(node))
        };
        for (binding, kind) in [(Binding::Cluster, "service"), (Binding::Node, "container")] {
            for (name, service) in ServiceResource::all(&config, binding) {
                if binding == Binding::Cluster && !is_pinned(name) {
                    continue;
                }
                if self.is_up {
                    self.stranded
                        .push(format!("{kind} {name} can run on no other node"));
                }
                let definition = service.definition(&config, binding, name);
                let mounts = definition.iter().map(|it| &it.settings.spec.mounts);
                for volume in mounts.flat_map(|it| it.volume_names()) {
                    let text = format!("local volume {volume} of {name} has no other copy");
                    self.stranded.push(text);

                    let stored = storage_names(volume.as_str());
                    volumes.retain(|it| !stored.contains(it));
                }
            }
        }

        for name in machines_of(&config) {
            let text = format!("virtual machine {name} and its local disks are on no other node");
            self.stranded.push(text);
        }
        for name in volumes {
            let text = format!("local volume {name} has no other copy");
            self.stranded.push(text);
        }
    }

    fn add_replicas(&mut self, node: NodeNumber, cx: &KernelContext) {
        let movable = Vec::from_iter(movable_replicas_on(node, cx).map(|it| it.id));
        for replica in cx.get::<Scheduler>().state.plan.replicas_on(node) {
            if replica.is_leaving() || movable.contains(&replica.id) {
                self.moving_containers += 1;
            } else if replica.needs.node.is_none() {
                let text = format!("no other node has room for service {}", replica.service);
                if !self.stranded.contains(&text) {
                    self.stranded.push(text);
                }
            }
        }
    }

    fn add_storage(&mut self, node: NodeNumber, objects: &ObjectNode) {
        let planner = objects.planner();
        self.has_storage = objects
            .heartbeat_of(node)
            .is_some_and(|it| it.disk.is_some());
        if self.has_storage {
            self.replicas = planner.remaining_on(node);
            let Some(obstacle) = planner.removal_obstacle(node) else {
                return;
            };
            self.storage_obstacles.push(describe_obstacle(obstacle));
        }
        let losses = planner.losses_without(node);
        self.storage_obstacles.extend(describe_losses(&losses));
    }

    fn obstacles(&self) -> Vec<String> {
        [&self.stranded[..], &self.storage_obstacles].concat()
    }

    /// Returns the obstacles that are new since the start of the command. `accepted` has those that were there at the
    /// start, which `--force` has accepted.
    fn obstacles_beyond(&self, accepted: &Self) -> Vec<String> {
        let mut obstacles = self.stranded.clone();
        obstacles.retain(|it| !accepted.stranded.contains(it));
        if accepted.storage_obstacles.is_empty() {
            obstacles.extend_from_slice(&self.storage_obstacles);
        }
        obstacles
    }
}

/// Returns what only this node knows about the data that its removal would lose. The node that runs `cluster remove`
/// asks for this.
pub(crate) fn local_state(cx: &KernelContext) -> LocalState {
    LocalState {
        volumes: local_volumes(cx.get::<Storage>()),
        is_needed_by_ledger: cx.get::<Notary>().ledger_needs(cx, schedule::node(cx)),
    }
}

/// Returns the names of the users' volumes in this node's storage pool. Returns `None` if the node may have a pool that
/// it cannot read, such as one that is still mounting, has failed or is locked.
fn local_volumes(storage: &Storage) -> Option<Vec<String>> {
    let may_have_pool = storage.has_system_disk()
        || storage.has_lost_system_disk()
        || storage.is_preparing()
        || PoolProblem::of(storage).is_some();
    if may_have_pool && !storage.volumes.is_ready() {
        return None;
    }

    let mut names = Vec::new();
    storage
        .volumes
        .visit_volumes(VolumeOwner::Users, &mut |it| {
            names.push(String::from(it.name.as_str()));
        });
    Some(names)
}

fn describe_obstacle(obstacle: RemovalObstacle) -> String {
    match obstacle {
        RemovalObstacle::NoOtherNode => {
            "no other node can take its replicas; add or undrain one".into()
        }
        RemovalObstacle::NodeDown(node) => {
            format!("its replicas cannot move while node {node} is down; start or remove that node")
        }
        RemovalObstacle::NoRoom {
            node,
            missing_bytes,
        } => format!(
            "node {node} lacks {} for its replicas; add a node, or delete data",
            ByteCount(missing_bytes)
        ),
        RemovalObstacle::NodeFull(node) => format!(
            "node {node} has no room for its volumes and their snapshots; add a node, or delete snapshots or data"
        ),
        RemovalObstacle::Damaged => {
            "its last replicas cannot move, because no node has them intact; see diststore status"
                .into()
        }
    }
}

fn describe_losses(losses: &RemovalLosses) -> Vec<String> {
    let describe =
        |name| format!("volume {name} has no intact, current copy on another running node");
    let mut lines = Vec::from_iter(losses.volumes.iter().map(describe));
    let count = losses.shards.count();
    if count > 0 {
        let mut line = format!(
            "{count} of {DISTSTORE_SHARDS} shards have too few copies on other running nodes"
        );
        if !losses.buckets.is_empty() {
            line += &format!("; objects may be lost in: {}", losses.buckets.join(", "));
        }
        lines.push(line);
    }
    lines
}

fn remove(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let node = call.number(0).unwrap_or_default() as NodeNumber;
    let is_forced = call.has(FORCE);
    let change = ConfigChange::by_caller(call, kernel);
    // Check once before any step that waits for a majority, so that a missing majority gives a clear error.
    Dependents::of(node, None, kernel)?;
    Ok(CommandOutcome::wait(STEP_TIMEOUT, async move |mut cx| {
        ConfigChange::catch_up(&mut cx).await?;
        let found = settled_dependents(&mut cx, node).await?;
        let obstacles = found.obstacles();
        if !obstacles.is_empty() && !is_forced {
            let text = format!(
                "the cluster still needs node {node}; add {FORCE} to remove it anyway, and lose what only it has"
            );
            return Err(cx.fail_with_details(text, &obstacles));
        }

        if found.is_up {
            begin_drain(&mut cx, &change, node).await?;
            await_containers(&mut cx, node, &found, is_forced).await?;
        }
        run_on_storage(&mut cx, async move |it| {
            it.planner().begin_removal(node).await
        })
        .await?;
        for line in leave_when_empty(&mut cx, node, &found).await? {
            cx.print_line(format_args!("forced: {line}"));
        }

        kv::report_removal(&mut cx, node).await;
        cx.wait_until(|kernel| unfinished_removal(kernel).is_none())
            .await;
        Ok(())
    }))
}

async fn settled_dependents(cx: &mut TaskContext, node: NodeNumber) -> Result<Dependents, Failure> {
    let deadline = cx.with(|kernel, _| kernel.now() + SETTLE_TIME);
    loop {
        cx.with(|kernel, _| kernel.with(Scheduler::round));
        let found = Dependents::find(cx, node).await?;
        let has_map = cx.with(|kernel, _| has_placement_map(kernel));
        let is_unheard = has_map && found.is_up && !found.has_storage;
        let is_clear = found.obstacles().is_empty() && !is_unheard;
        if is_clear || cx.with(|kernel, _| kernel.now() >= deadline) {
            return Ok(found);
        }
        cx.sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the only obstacles are those in `accepted`, and returns what then depends on the node.
async fn await_no_obstacle(
    cx: &mut TaskContext,
    node: NodeNumber,
    accepted: &Dependents,
) -> Result<Dependents, Failure> {
    let deadline = cx.with(|kernel, _| kernel.now() + OBSTACLE_TIMEOUT);
    loop {
        let found = Dependents::find(cx, node).await?;
        let mut obstacles = found.obstacles_beyond(accepted);
        // If the node's storage was up at the start and is now down, that is a new obstacle: the admin expected the
        // node to hand over its data, which it no longer can.
        if accepted.has_storage && !found.has_storage {
            obstacles.push(
                "it has gone down; start it, or repeat the command to remove it as it is".into(),
            );
        }
        let Some(first) = obstacles.first() else {
            return Ok(found);
        };
        if cx.with(|kernel, _| kernel.now() >= deadline) {
            let text = format!(
                "node {node} was not removed; repeat the command, or run cluster undrain {node}"
            );
            return Err(cx.fail_with_details(text, &obstacles));
        }
        cx.set_progress(format!("waiting: {first}"));
        cx.sleep(POLL_INTERVAL).await;
    }
}

fn cancelled(node: NodeNumber) -> Failure {
    format!("node {node} was undrained, which has cancelled its removal").into()
}

/// Waits until the node's containers have moved away. The containers move before the data does. If they find no room,
/// the removal thus fails before distributed storage has given up any copy of the data.
async fn await_containers(
    cx: &mut TaskContext,
    node: NodeNumber,
    accepted: &Dependents,
    is_forced: bool,
) -> Result<(), Failure> {
    let deadline = cx.with(|kernel, _| kernel.now() + FORCED_DRAIN_TIMEOUT);
    loop {
        let count = await_no_obstacle(cx, node, accepted)
            .await?
            .moving_containers;
        if !cx.with(|kernel, _| is_drained(node, kernel.config.current())) {
            return Err(cancelled(node));
        }
        if count == 0 || (is_forced && cx.with(|kernel, _| kernel.now() >= deadline)) {
            return Ok(());
        }
        cx.set_progress(format!(
            "moving containers off node {node}: {count} left; see schedule containers"
        ));
        cx.sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the node's replicas of distributed storage to move, and removes the node from the Raft group. Returns the
/// obstacles that `--force` has overridden.
async fn leave_when_empty(
    cx: &mut TaskContext,
    node: NodeNumber,
    accepted: &Dependents,
) -> Result<Vec<String>, Failure> {
    let mut first_attempt_at = None;
    let mut overridden = Vec::new();
    // Check in each iteration whether the node is still in the Raft group. An earlier attempt that got no answer may
    // have removed it, or another admin's command may have.
    while cx.with(|kernel, _| is_member(node, kernel)) {
        let found = await_no_obstacle(cx, node, accepted).await?;
        let RemainingReplicas { shards, volumes } = found.replicas;
        let has_replicas = found.replicas != RemainingReplicas::default();
        if has_replicas && !cx.with(|kernel, _| is_leaving(node, kernel)) {
            return Err(cancelled(node));
        }

        let now = cx.with(|kernel, _| kernel.now());
        if has_replicas && found.storage_obstacles.is_empty() {
            cx.set_progress(format!(
                "moving data off node {node}: {shards} shards and {volumes} volumes left; see diststore volumes"
            ));
        } else {
            overridden = found.obstacles();
            let Err(failure) = kv::remove_member(cx, node).await else {
                break;
            };
            if now.since(*first_attempt_at.get_or_insert(now)) >= OBSTACLE_TIMEOUT {
                return Err(failure);
            }
        }
        cx.sleep(POLL_INTERVAL).await;
    }
    Ok(overridden)
}

/// Runs `work` on this node's part of distributed storage. Does nothing if distributed storage is not running.
async fn run_on_storage(
    cx: &mut TaskContext,
    work: impl AsyncFnOnce(ObjectNode) -> ObjectStoreResult<()> + 'static,
) -> Result<(), Failure> {
    let started = cx.with(|kernel, _| Some(kernel.get_mut::<ObjectStore>().node()?.spawn(work)));
    if let Some(result) = started {
        result.await??;
    }
    Ok(())
}

fn is_up(node: NodeNumber, cx: &KernelContext) -> bool {
    node == schedule::node(cx) || cx.get::<Cluster>().joined_nodes().contains(&node)
}

fn is_member(node: NodeNumber, cx: &KernelContext) -> bool {
    let mut members = cx.get::<Database>().member_roles();
    members.any(|(member, role)| member == node && role != MemberRole::Absent)
}

fn is_drained(node: NodeNumber, config: &Configuration) -> bool {
    let settings = config.singleton::<SchedulerResource>();
    settings.drained.contains(&node)
}

fn is_leaving(node: NodeNumber, cx: &KernelContext) -> bool {
    let objects = cx.get::<ObjectStore>().node();
    objects.is_some_and(|it| it.map().drain_state(node) == DrainState::Leaving)
}

/// Cancels the removal of a node in distributed storage, so that the node keeps its copies of the data. Does nothing if
/// the node is not being removed.
pub(super) async fn cancel(cx: &mut TaskContext, node: NodeNumber) -> Result<(), Failure> {
    if cx.with(|kernel, _| is_leaving(node, kernel) && is_member(node, kernel)) {
        run_on_storage(cx, async move |it| {
            it.planner().set_drained(node, false).await
        })
        .await?;
    }
    Ok(())
}

/// Returns a removed node whose key is revoked, but which is still marked as drained or leaving.
pub(super) fn unfinished_removal(cx: &KernelContext) -> Option<NodeNumber> {
    let keys = &cx.get::<Cluster>().keyring().nodes;
    let revoked = keys.iter().filter(|(_, it)| it.is_revoked);
    let mut removed = revoked
        .map(|(node, _)| *node)
        .filter(|it| !is_member(*it, cx));
    removed.find(|it| is_leaving(*it, cx) || is_drained(*it, cx.config.current()))
}

/// Makes distributed storage forget the copies on a removed node, and frees the node's number for a new machine.
pub(super) async fn finish(cx: &mut TaskContext, node: NodeNumber) -> Result<(), Failure> {
    if cx.with(|kernel, _| is_leaving(node, kernel)) {
        run_on_storage(cx, async move |it| it.planner().finish_removal(node).await).await?;
    }
    let mut undrain = |config: &mut Configuration, _: &KernelContext| {
        config.update("", |it: &mut SchedulerResource| it.drained.remove(&node));
        Ok(String::new())
    };
    if cx.with(|kernel, _| is_drained(node, kernel.config.current())) {
        let change = ConfigChange::by_kernel("cluster remove");
        change.commit(cx, &mut undrain).await?;
    }
    Ok(())
}
