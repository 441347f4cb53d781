//! This node's part in an update of the cluster.
//!
//! `rayos_planner::update` has the rules.

use super::slot::{Slots, find_area};
use super::{Lookup, RunningKernel, TASK_TIMEOUT, Updates, log, reboot};
use crate::cluster::Cluster;
use crate::cluster::fetch::{Fetch, FetchRequest, FileHeader, Upload};
use crate::cluster::kv::{self, Database, FieldCondition, TableUpdate};
use crate::cluster::objects::{ObjectStore, has_placement_map};
use crate::encryption::sealing;
use crate::storage::Storage;
use crate::storage::limits::RAW_REQUEST_BYTES;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::nodes::maintenance::{self, DrainProgress};
use crate::workloads::schedule::Scheduler;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedSet;
use rayos_base::time::{Duration, Instant};
use rayos_boot::{BootState, TrialState, UpdatePackage};
use rayos_diststore::DISTSTORE_SHARDS;
use rayos_diststore::node::ReplicaState;
use rayos_planner::state::{self, NodeNumber};
use rayos_planner::update::{ClusterUpdate, SlotState, TurnStage, UpdateStep, UpdateView};
use rayos_transport::bulk::BulkService;

/// Besides `RECORD`, the table has a field for each node, which says what that node is waiting for.
const TABLE: &str = "cluster-update";
const RECORD: &str = "record";
pub(super) const ROUND: Duration = Duration::from_millis(500);
/// How long another node may take to answer a request for the update.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// A transfer breaks if its source fails, so one failed step does not end the update.
const ATTEMPTS_MAX: u32 = 3;

#[derive(Default)]
pub(super) struct RollingUpdate {
    /// This node's copy of the record.
    pub update: Option<ClusterUpdate>,
    table_version: u64,
    /// When the record has last changed, or this node's drain has last made progress.
    changed_at: Instant,
    drain_progress: DrainProgress,
    /// When this node last completed a round, which takes a working store.
    pub synced_at: Instant,
    failed_steps: u32,
    round: Option<Receiver<Result<(), Failure>>>,
    pub due: Option<Instant>,
    uploads: Vec<Receiver<Result<(), Failure>>>,
}

impl RollingUpdate {
    pub(super) fn active(&self) -> Option<&ClusterUpdate> {
        self.update.as_ref().filter(|it| !it.is_finished)
    }

    fn refresh(&mut self, cx: &mut KernelContext) {
        let table = cx.get::<Database>().table(TABLE);
        let version = table.map_or(0, |(version, _)| version);
        if version == self.table_version {
            return;
        }
        self.table_version = version;
        let update = field(RECORD, cx).and_then(state::decode).map(|(it, _)| it);
        if update != self.update {
            self.update = update;
            self.changed_at = cx.now();
            let turn = self.active().and_then(|it| it.turn.clone());
            cx.with(|scheduler: &mut Scheduler, cx| scheduler.set_update_turn(turn, cx));
        }
    }

    /// Gives each step of this node's drain the whole timeout. Machines leave one at a time, and each may copy
    /// gigabytes or take minutes to stop, so no fixed time is enough for all of them.
    fn follow_drain(&mut self, cx: &KernelContext) {
        let stage = self.active().and_then(|it| it.stage_of(own_node(cx)));
        if stage != Some(TurnStage::Draining) {
            return;
        }

        let progress = maintenance::drain_progress(cx);
        if progress != self.drain_progress {
            self.drain_progress = progress;
            self.changed_at = cx.now();
        }
    }

    pub(super) fn step(&mut self, cx: &mut KernelContext) {
        self.refresh(cx);
        if self.active().is_none() {
            self.due = None;
            self.failed_steps = 0;
            return;
        }
        self.uploads.retain(|it| !it.is_ready());
        while let Some(upload) = Upload::accept(cx, BulkService::Updates) {
            let task = cx.start_task(TASK_TIMEOUT, async move |mut cx| {
                serve(&mut cx, upload).await
            });
            self.uploads.push(task);
        }
        if self.due.is_some_and(|due| cx.now() < due) {
            return;
        }
        self.due = Some(cx.now() + ROUND);
        self.follow_drain(cx);
        if self.round.as_ref().is_none_or(Receiver::is_ready) && !cx.is_shutting_down() {
            let task = cx.start_task(TASK_TIMEOUT, async move |mut cx| run_round(&mut cx).await);
            self.round = Some(task);
        }
    }
}

fn field<'a>(name: &str, cx: &'a KernelContext) -> Option<&'a [u8]> {
    let (_, table) = cx.get::<Database>().table(TABLE)?;
    Some(table?.get(name.as_bytes())?)
}

/// What a node has last said that it is waiting for.
pub(super) fn obstacle_of(node: NodeNumber, cx: &KernelContext) -> &str {
    let bytes = field(&format!("{node}"), cx).unwrap_or_default();
    str::from_utf8(bytes).unwrap_or_default()
}

/// A machine that is not in a cluster counts as node 1.
pub(super) fn own_node(cx: &KernelContext) -> NodeNumber {
    cx.get::<Cluster>().node_id().unwrap_or(1)
}

pub(super) fn members(cx: &KernelContext) -> SortedSet<NodeNumber> {
    let roles = cx.get::<Database>().member_roles();
    roles.map(|(node, _)| node).collect()
}

pub(super) fn is_up(node: NodeNumber, cx: &KernelContext) -> bool {
    node == own_node(cx) || cx.get::<Cluster>().joined_nodes().contains(&node)
}

/// A linearisable read of the record.
pub(super) async fn read(cx: &mut TaskContext) -> Result<Option<ClusterUpdate>, Failure> {
    kv::update(cx, TableUpdate::new(TABLE)).await?;
    Ok(cx.with(|kernel, _| {
        kernel.with(|updates: &mut Updates, kernel| {
            updates.rolling.refresh(kernel);
            updates.rolling.update.clone()
        })
    }))
}

/// Replaces the record if it still is `old`, and returns whether it was.
pub(super) async fn swap(
    cx: &mut TaskContext,
    old: Option<&ClusterUpdate>,
    new: Option<&ClusterUpdate>,
) -> Result<bool, Failure> {
    let condition = match old {
        Some(old) => FieldCondition::Equals(state::encode(old)),
        None => FieldCondition::Absent,
    };
    let node = cx.with(|kernel, _| own_node(kernel));
    let change = TableUpdate::new(TABLE)
        .require(RECORD, condition)
        .delete(&format!("{node}"));
    let change = match new {
        Some(new) => change.put(RECORD, state::encode(new)),
        None => change.delete(RECORD),
    };
    kv::update(cx, change).await
}

async fn run_round(cx: &mut TaskContext) -> Result<(), Failure> {
    let slots = Slots::open(cx).await;
    let Some(update) = read(cx).await?.filter(|it| !it.is_finished) else {
        return Ok(());
    };

    let node = cx.with(|kernel, _| own_node(kernel));
    let is_member = cx.with(|kernel, _| members(kernel).contains(&node));
    let running = cx.with(|kernel, _| kernel.get::<Updates>().kernel);
    if !is_member || running == RunningKernel::Checking {
        return Ok(());
    }

    let is_on_trial = running == RunningKernel::OnTrial;
    let slot = match &slots {
        Ok(_) if cx.with(|kernel, _| is_installed(&update.id, kernel)) => SlotState::Confirmed,
        Ok(slots) => slot_state(&slots.state, &update.id, is_on_trial),
        // Such a node must not say that it has gone back.
        Err(_) if is_on_trial => SlotState::OnTrial,
        Err(_) => SlotState::Absent,
    };
    let step = cx.with(|kernel, _| update.next_step(&view(&update, slot, kernel)));

    // An error of the store only ends the round. Any other counts against the update.
    let result = match (step, slots) {
        (UpdateStep::Wait(obstacle), _) => {
            report(cx, node, obstacle).await?;
            Ok(())
        }
        (UpdateStep::Write(new), _) => {
            swap(cx, Some(&update), Some(&new)).await?;
            Ok(())
        }
        (UpdateStep::Reboot, _) => {
            log(
                cx,
                Level::Info,
                format_args!("rebooting for the update {}", update.name),
            );
            reboot(cx);
            Ok(())
        }
        (_, Err(failure)) => Err(failure),
        (UpdateStep::Download, Ok(mut slots)) => download(cx, &mut slots, &update).await,
        (UpdateStep::Activate, Ok(mut slots)) => {
            slots.state.needs_cluster = true;
            slots.activate(cx).await
        }
        (UpdateStep::Confirm, Ok(mut slots)) => slots.confirm(cx).await,
        (UpdateStep::Discard, Ok(mut slots)) => slots.discard(cx).await,
    };

    cx.with(|kernel, _| kernel.get_mut::<Updates>().rolling.synced_at = kernel.now());
    match result {
        Ok(()) => Ok(()),
        Err(failure) => on_failed_step(cx, &update, node, failure.text).await,
    }
}

async fn on_failed_step(
    cx: &mut TaskContext,
    update: &ClusterUpdate,
    node: NodeNumber,
    reason: String,
) -> Result<(), Failure> {
    let count = cx.with(|kernel, _| {
        let rolling = &mut kernel.get_mut::<Updates>().rolling;
        rolling.failed_steps += 1;
        rolling.failed_steps
    });
    if count < ATTEMPTS_MAX || update.decision.is_some() {
        return report(cx, node, reason).await;
    }
    let aborted = update.aborted(format!("node {node}: {reason}"));
    swap(cx, Some(update), Some(&aborted)).await.map(drop)
}

async fn report(cx: &mut TaskContext, node: NodeNumber, obstacle: String) -> Result<(), Failure> {
    if cx.with(|kernel, _| obstacle_of(node, kernel) != obstacle) {
        let change = TableUpdate::new(TABLE).put(&format!("{node}"), obstacle);
        kv::update(cx, change).await?;
    }
    Ok(())
}

/// Whether this node runs the update, has confirmed it, and has found no damage in it.
pub(super) fn is_installed(id: &Digest, cx: &KernelContext) -> bool {
    let updates = cx.get::<Updates>();
    updates.kernel == RunningKernel::Confirmed
        && updates.running_id == Some(*id)
        && cx.get::<Storage>().bundle.is_intact()
}

fn slot_state(state: &BootState, id: &Digest, is_on_trial: bool) -> SlotState {
    if state.new.package.id() != *id {
        return SlotState::Absent;
    }
    match state.trial {
        TrialState::Staged => SlotState::Staged,
        TrialState::None => SlotState::Absent,
        _ if !state.needs_cluster => SlotState::Absent,
        TrialState::Pending => SlotState::BootsNext,
        TrialState::Started if is_on_trial => SlotState::OnTrial,
        TrialState::Started | TrialState::Failed => SlotState::RolledBack,
    }
}

fn view(update: &ClusterUpdate, slot: SlotState, cx: &KernelContext) -> UpdateView {
    let database = cx.get::<Database>();
    let services = update.turn.as_ref().map(|it| it.services.clone());
    let services = services.unwrap_or_default();
    let broken = nodes_with_broken_replicas(cx);
    UpdateView {
        node: own_node(cx),
        members: members(cx),
        slot,
        waited: cx.now().since(cx.get::<Updates>().rolling.changed_at),
        services: maintenance::ready_counts(cx),
        running_job: maintenance::running_job(cx),
        is_safe_to_stop: database.can_spare_this_node(cx.now()),
        is_storage_whole: members(cx).iter().all(|it| !broken.contains(it)),
        drain: maintenance::check_drained(&services, cx),
        data: check_data(cx),
        readiness: maintenance::check_ready(&services, cx),
    }
}

/// The nodes whose replicas of distributed storage are missing, stale or damaged.
fn nodes_with_broken_replicas(cx: &KernelContext) -> SortedSet<NodeNumber> {
    let Some(objects) = cx.get::<ObjectStore>().node() else {
        // A kernel that cannot read the map does not start distributed storage.
        return has_placement_map(cx)
            .then(|| own_node(cx))
            .into_iter()
            .collect();
    };
    let map = objects.map();
    let volumes = objects.volumes().list();
    let lacks_volume = |node: &u8| volumes.values().any(|it| !it.is_complete_on(&map, *node));
    (0..DISTSTORE_SHARDS)
        .flat_map(|shard| objects.replica_states(shard))
        .filter(|(_, state)| !matches!(state, ReplicaState::Healthy | ReplicaState::Archived))
        .map(|(node, _)| node)
        .chain(map.nodes.keys().copied().filter(lacks_volume))
        .collect()
}

fn check_data(cx: &KernelContext) -> Result<(), String> {
    let database = cx.get::<Database>();
    if let Some((shard, error)) = database.stopped_replicas().next() {
        return Err(format!("shard {shard} has stopped: {error}"));
    }
    if let Some(reason) = database.unavailable_reason() {
        return Err(reason.into());
    }
    if !cx.get::<Storage>().volumes.is_ready() {
        return Err("its pool is not mounted".into());
    }
    if nodes_with_broken_replicas(cx).contains(&own_node(cx)) {
        return Err("its replicas of distributed storage are not whole".into());
    }
    Ok(())
}

async fn download(
    cx: &mut TaskContext,
    slots: &mut Slots,
    update: &ClusterUpdate,
) -> Result<(), Failure> {
    sealing::check_unattended_boot(cx)?;
    let mut sources = cx.with(|kernel, _| kernel.get::<Cluster>().joined_nodes());
    sources.retain(|it| update.progress(*it).is_some());
    let mut fetch = Fetch::new(FetchRequest::Update(update.id), sources, ANSWER_TIMEOUT);
    let Some(mut download) = fetch.next_download(cx).await else {
        // The nodes that have the file may be down.
        return Ok(());
    };
    let staged = slots.stage(cx, async |cx, writer| {
        loop {
            let chunk = download.read(cx).await?;
            if chunk.is_empty() {
                return Ok(());
            }
            writer.write(cx, &chunk).await?;
        }
    });
    staged.await?;
    if slots.state.new.package.id() != update.id {
        return Err(format!("node {} has sent another update", download.node).into());
    }
    Ok(())
}

async fn serve(cx: &mut TaskContext, mut upload: Upload) -> Result<(), Failure> {
    let sent = send_slot(cx, &mut upload).await;
    upload.finish(cx, sent).await
}

/// Sends the requested update, if a slot has it. The receiver verifies it.
async fn send_slot(cx: &mut TaskContext, upload: &mut Upload) -> Result<(), Failure> {
    let (FetchRequest::Update(id), Some(area)) = (upload.request(cx).await?, find_area(cx).await)
    else {
        return Ok(());
    };
    let state = area.read_boot_state(cx).await?;
    let mut slots = [state.good, state.new].into_iter();
    let Some(slot) = slots.find(|it| it.package.id() == id) else {
        return Ok(());
    };
    let bytes = slot.package.body_bytes() as usize;
    let header = FileHeader {
        digest: id,
        size: UpdatePackage::HEADER_BYTES + bytes,
    };
    upload.write(cx, header, &slot.package.to_bytes()).await?;
    for at in (0..bytes).step_by(RAW_REQUEST_BYTES) {
        let count = RAW_REQUEST_BYTES.min(bytes - at);
        let sector = slot.sector + (at / SECTOR_BYTES) as u64;
        let chunk = area.read(cx, sector, count).await?;
        upload.write(cx, header, &chunk[..count]).await?;
    }
    Ok(())
}
