//! Flushes the volumes of containers before a snapshot, on whichever node.
//!
//! To *sync* a volume is to flush its pending writes. If a distributed volume's writer is another node, the request
//! goes over a stream to that node.
//!
//! Limits: one task for each volume. The tasks run concurrently, so a sandbox that hangs does not delay the other
//! volumes. Only a distributed volume needs a stream, and there are far fewer such volumes (`DISTSTORE_VOLUMES_MAX`)
//! than streams that a node may open.

use super::forward::{self, CallError, is_down};
use crate::cluster::streams::{NodeStream, StreamService};
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::storage_names;
use crate::workloads::containers::volumes::sync::{VOLUME_SYNC_TIMEOUT, sync_mounted};
use crate::workloads::schedule::{ROUND, Scheduler, node};
use crate::workloads::volumes::Lookup;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_planner::state::NodeNumber;

/// Another node's reply to a request to sync a volume. On failure, it has that node's error message.
pub(super) type SyncReply = Result<(), String>;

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

    // A second sync does no harm, so the call is repeated until the writer is down or the deadline has passed.
    loop {
        let reply: Result<SyncReply, CallError> =
            forward::call(cx, writer, StreamService::VolumeSyncs, &name, deadline).await;
        match reply {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => return Err(format!("node {writer}: {error}").into()),
            Err(CallError::NoReply) => cx.sleep(ROUND).await,
            Err(CallError::NotSent) => break,
        }
    }

    if cx.with(|cx, _| is_down(cx, writer) && !is_in_use(cx, &name)) {
        return Ok(());
    }
    Err(format!("no answer from node {writer}").into())
}

fn remote_writer(cx: &KernelContext, name: &str) -> Option<NodeNumber> {
    let volumes = cx.get::<Storage>().volumes.distributed.volumes.as_ref()?;
    let writer = volumes.iter().find(|it| it.name.as_str() == name)?.writer;
    (writer != node(cx)).then_some(writer)
}

/// Whether a replica that the scheduler has placed uses the volume. If none does, the node that used the volume last is
/// still recorded as its writer, but has nothing to sync.
fn is_in_use(cx: &KernelContext, name: &str) -> bool {
    let replicas = cx.get::<Scheduler>().state.plan.replicas.iter();
    let volumes = replicas.flat_map(|it| &it.needs.volumes);
    volumes
        .flat_map(|it| storage_names(it))
        .any(|it| it == name)
}

/// Answers another node's request to sync a volume. `name` is the volume's name in the storage subsystem.
pub(super) async fn serve_sync(
    cx: &mut TaskContext,
    client: &NodeStream<SyncReply>,
    name: String,
) -> Result<(), Failure> {
    let work = async move |cx: &mut TaskContext| {
        let result = sync_mounted(cx, &name).await;
        result.map_err(|failure| failure.text)
    };
    forward::answer(cx, client, work).await;
    Ok(())
}
