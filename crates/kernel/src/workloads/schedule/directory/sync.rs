//! Syncs the volumes of containers before a snapshot, wherever they are.
//!
//! Limits: a task for each volume. They run together, so a guest that hangs takes no time from the others.

use super::forward::{self, DirectoryMessage};
use super::server::{DirectoryReply, request_tick};
use crate::cluster::Cluster;
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::storage_names;
use crate::workloads::containers::volumes::sync::{VOLUME_SYNC_TIMEOUT, sync_mounted};
use crate::workloads::schedule::subsystem::node;
use crate::workloads::schedule::{Lookup, Scheduler};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, Sender};
use rayos_workloads::state::NodeNumber;

/// Syncs the volumes, and returns a note for each one that could not be synced, which says what a snapshot will lack.
/// The reasons go to the log.
pub(crate) async fn sync_volumes(cx: &mut TaskContext, names: &[String]) -> Vec<String> {
    let mut tasks = Vec::new();
    for name in names.iter().filter(|it| is_container_volume(it)) {
        let volume = name.clone();
        let task = cx.start_subtask(VOLUME_SYNC_TIMEOUT, async move |mut cx| {
            sync_volume(&mut cx, volume).await
        });
        tasks.push((name, task));
    }
    let mut left_out = Vec::new();
    for (name, task) in tasks {
        if let Err(why) = task.await.unwrap_or_else(|it| Err(it.into())) {
            let text = format!("cannot sync volume {name}: {}", why.text);
            cx.with(|cx, _| cx.write_log(Level::Warn, "containers", format_args!("{text}")));
            left_out.push(unsynced_note(name));
        }
    }
    left_out
}

pub(crate) fn unsynced_note(volume: &str) -> String {
    format!("any unsynced writes to volume {volume}")
}

fn is_container_volume(name: &str) -> bool {
    let prefixes = storage_names("");
    prefixes.iter().any(|it| name.starts_with(it))
}

async fn sync_volume(cx: &mut TaskContext, name: String) -> Result<(), Failure> {
    let deadline = cx.with(|cx, _| cx.now() + VOLUME_SYNC_TIMEOUT);
    // Always sync on this node too, because a local volume may have the same name as a distributed one.
    sync_mounted(cx, &name).await?;
    let Some(writer) = cx.with(|cx, _| remote_writer(cx, &name)) else {
        return Ok(());
    };
    let message = |id| DirectoryMessage::Sync(id, name.clone());
    match forward::call(cx, writer, message, deadline).await {
        DirectoryReply::Synced => Ok(()),
        DirectoryReply::Error(error) => Err(format!("node {writer}: {error}").into()),
        _ if cx.with(|cx, _| is_down(cx, writer) && !is_in_use(cx, &name)) => Ok(()),
        _ => Err(format!("no answer from node {writer}").into()),
    }
}

fn remote_writer(cx: &KernelContext, name: &str) -> Option<NodeNumber> {
    let volumes = cx.get::<Storage>().volumes.distributed.volumes.as_ref()?;
    let writer = volumes.iter().find(|it| it.name.as_str() == name)?.writer;
    (writer != node(cx)).then_some(writer)
}

fn is_down(cx: &KernelContext, peer: NodeNumber) -> bool {
    !cx.get::<Cluster>().joined_nodes().contains(&peer)
}

/// Whether a replica in the plan uses the volume. If none does, the volume's last node is still recorded as its writer,
/// but has nothing to sync.
fn is_in_use(cx: &KernelContext, name: &str) -> bool {
    let replicas = cx.get::<Scheduler>().state.plan.replicas.iter();
    let volumes = replicas.flat_map(|it| &it.needs.volumes);
    volumes
        .flat_map(|it| storage_names(it))
        .any(|it| it == name)
}

/// Starts the task that answers another node's `Sync`.
pub(super) fn serve(
    cx: &mut KernelContext,
    name: String,
    reply: Sender<DirectoryReply>,
) -> Receiver<Result<(), Failure>> {
    cx.start_task(VOLUME_SYNC_TIMEOUT, async move |mut cx| {
        match sync_mounted(&mut cx, &name).await {
            Ok(()) => reply.send(DirectoryReply::Synced),
            Err(failure) => reply.send(failure.into()),
        }
        request_tick(&mut cx);
        Ok(())
    })
}
