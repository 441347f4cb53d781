//! Exports the clients' keys for a backup, and replaces them from one.
//!
//! An export reads a Raft snapshot, which the node keeps anyway. A restore goes through the log in chunks, and its last
//! entry replaces the data on all nodes.

use super::replica::Replica;
use super::{Database, Lookup, TableUpdate, kv_commands};
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::task::Poll;
use rayos_base::oneshot::Sender;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_block::overwrite;
use rayos_raft::{Index, StateReader};
use rayos_redis::resp::{RespValue, encode_request};
use rayos_redis::sharding::{ShardId, ShardOperation, ShardResponse, SlotBlockSet, SlotTransfer};
use rayos_redis::state::{KeyExport, RdbConverter, RestoreError};

/// How much of a backup fits well into one log entry.
pub(crate) const CHUNK_BYTES: usize = 32 * 1024;
/// The timeout of a restore. It is long enough for a full store on slow disks.
const TIMEOUT: Duration = Duration::from_secs(600);
const FILE: Argument = required("FILE", ArgumentKind::File);
const FORCE: Argument = flag(overwrite::FORCE);
const NO_SNAPSHOT: &str = "the pool cannot take the store's snapshot; see storage status";
const MOVING: &str = "keys are moving between shards; try again later";

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "kv",
    actions! {
        "restore" [FILE, FORCE] "replace all keys by those of an RDB file from Redis", ADMINISTER_FROM_FILE, mutating(restore);
    },
)];

/// A snapshot that is being exported.
pub struct Backup {
    /// The last entry that the snapshot must include.
    through: Index,
    /// Notified when the snapshot can be read.
    notify: Sender<()>,
    reader: Option<StateReader>,
}

impl Backup {
    /// Whether the backup is still waiting for its snapshot.
    pub const fn awaits_snapshot(&self) -> bool {
        self.reader.is_none()
    }
}

impl Replica {
    /// Hands the latest snapshot to a waiting backup, unless that snapshot is too old. Returns whether a newer snapshot
    /// is needed.
    pub fn backup_needs_snapshot(&mut self) -> bool {
        if self.backup.as_ref().is_some_and(|it| it.notify.is_closed()) {
            self.backup = None;
        }
        let Some(backup) = self.backup.as_mut().filter(|it| it.awaits_snapshot()) else {
            return false;
        };
        let newest = self.raft.latest_snapshot();
        let Some(newest) = newest.filter(|newest| newest.at.index >= backup.through) else {
            return true;
        };
        backup.reader = Some(StateReader::new(newest.clone()));
        backup.notify.send_replace(());
        false
    }
}

impl Database {
    /// Starts a backup of the current data. Only one runs at a time.
    fn begin_backup(&mut self, notify: Sender<()>) -> Result<(), Failure> {
        let replica = &mut self.running_mut()?.replica;
        if let Some(error) = &replica.error {
            return Err(error.into());
        }
        let other = replica.backup.as_ref();
        if other.is_some_and(|other| !other.notify.is_closed()) {
            return Err("another backup is being written; try again later".into());
        }
        replica.backup = Some(Backup {
            through: replica.raft.applied_index(),
            notify,
            reader: None,
        });
        Ok(())
    }

    /// Copies some more of the snapshot. Returns whether there may be more, or `None` while the disk is busy.
    fn copy_to(&mut self, export: &mut KeyExport) -> Result<Option<bool>, Failure> {
        let backup = self.running_mut()?.replica.backup.as_mut();
        let reader = backup.and_then(|backup| backup.reader.as_mut());
        let reader = reader.ok_or(NO_SNAPSHOT)?;
        match reader.poll(|bytes| export.push(bytes)) {
            Poll::Pending => Ok(None),
            Poll::Ready(Ok(None)) => Ok(Some(false)),
            Poll::Ready(Ok(Some(has_more))) => Ok(Some(has_more?)),
            Poll::Ready(Err(_)) => Err("the store's snapshot cannot be read; try again".into()),
        }
    }
}

/// Waits until this node has every acknowledged write, and returns each shard's epoch, which changes when keys move.
async fn shard_epochs(cx: &mut TaskContext) -> Result<Vec<(ShardId, u64)>, Failure> {
    super::update(cx, TableUpdate::default()).await?;
    cx.with(|kernel, _| {
        let state = &kernel.get::<Database>().running()?.replica.state;
        match state.directory() {
            Some(it) if it.transfer.is_some() => Err(MOVING.into()),
            Some(it) => Ok(it.shards.iter().map(|(id, it)| (*id, it.epoch)).collect()),
            None => Ok([Default::default()].into()),
        }
    })
}

/// Passes all keys to `write`. Returns whether the store is split, so that they were read at different times.
pub(crate) async fn export(
    cx: &mut TaskContext,
    mut write: impl AsyncFnMut(Vec<u8>) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let epochs = shard_epochs(cx).await?;

    let mut export = KeyExport::default();
    let mut snapshot = cx.start_request(|it, done| it.get_mut::<Database>().begin_backup(done))?;
    snapshot.recv().await.map_err(|_| NO_SNAPSHOT)?;
    loop {
        let copied =
            cx.poll_each_tick(|it| it.get_mut::<Database>().copy_to(&mut export).transpose());
        let has_more = copied.await?;
        if !has_more {
            break;
        }
        write(export.take_output()).await?;
    }
    drop(snapshot);

    for &(shard, number) in epochs.iter().skip(1) {
        let all = SlotTransfer {
            number,
            from: shard,
            to: shard,
            blocks: SlotBlockSet::ALL,
        };
        let mut cursor = Some((0, 0));
        while let Some(at) = cursor {
            let read = ShardOperation::Export(all, at);
            let response = cx.request(|kernel, reply| {
                let running = kernel.get_mut::<Database>().running_mut();
                running.map(|it| it.sharding.get_or_start().query(shard, read, reply))
            });
            let Ok(ShardResponse::Exported(chunk, next)) = response.await? else {
                return Err(format_args!("shard {shard} does not answer; see shard list").into());
            };
            export.add_items(chunk.database, &chunk.items.0);
            write(export.take_output()).await?;
            cursor = next;
        }
    }

    if shard_epochs(cx).await? != epochs {
        return Err(MOVING.into());
    }
    write(export.finish()).await?;
    Ok(epochs.len() > 1)
}

/// Returns the number of keys that a restore would replace. Fails if the store cannot be restored.
pub(crate) async fn count_keys(cx: &mut TaskContext) -> Result<usize, Failure> {
    super::update(cx, TableUpdate::default()).await?;
    cx.with(|kernel, _| {
        let database = kernel.get::<Database>();
        database.check_unsplit()?;
        database.running().map(|it| it.replica.state.key_count())
    })
}

/// A snapshot on its way into the log.
pub(crate) struct StoreUpload {
    name: i64,
    size: usize,
}

impl StoreUpload {
    pub(crate) fn new(cx: &mut TaskContext) -> Self {
        let name = i64::from_le_bytes(cx.with(|kernel, _| kernel.random_bytes())) & i64::MAX;
        Self { name, size: 0 }
    }

    pub(crate) async fn send(&mut self, cx: &mut TaskContext, chunk: &[u8]) -> Result<(), Failure> {
        let name = self.name.to_string();
        let at = self.size.to_string();
        if !chunk.is_empty() {
            execute(
                cx,
                &[b"RAYOS.RESTORE", name.as_bytes(), at.as_bytes(), chunk],
            )
            .await?;
        }
        self.size += chunk.len();
        Ok(())
    }

    /// Replaces the clients' keys, and returns their number.
    pub(crate) async fn finish(self, cx: &mut TaskContext) -> Result<usize, Failure> {
        if self.size == 0 {
            return Err("the backup is empty".into());
        }
        let name = self.name.to_string();
        let size = self.size.to_string();
        match execute(cx, &[b"RAYOS.RESTORE", name.as_bytes(), size.as_bytes()]).await {
            Ok(RespValue::Integer(keys)) => Ok(keys as usize),
            Ok(_) => Err("malformed reply".into()),
            Err(error) if error.text == RestoreError::InProgress.to_string() => {
                cx.poll_each_tick(|it| match it.get::<Database>().running() {
                    Ok(running) => match running.replica.state.restore_result(self.name) {
                        Err(RestoreError::InProgress) => None,
                        result => Some(result.map_err(Failure::from)),
                    },
                    Err(error) => Some(Err(error)),
                })
                .await
            }
            Err(error) => Err(error),
        }
    }
}

fn restore(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(0).unwrap_or_default());
    let is_forced = call.has(FORCE);
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let keys = count_keys(&mut cx).await?;
        if keys > 0 && !is_forced {
            let keys = key_count(keys);
            let force = overwrite::FORCE;
            return Err(Failure::new(format_args!(
                "the store holds {keys}; add {force} to replace them on all nodes"
            )));
        }

        let mut upload = StoreUpload::new(&mut cx);
        let space = cx.with(|kernel, _| kernel.get::<Database>().space());
        let (used, quota) = space.unwrap_or_default();
        let mut rdb = RdbConverter::new(used, quota);
        let mut send = async |cx: &mut TaskContext, input: Option<&[u8]>| {
            rdb.push(input);
            while let Some(chunk) = rdb.next_chunk(CHUNK_BYTES)? {
                upload.send(cx, &chunk).await?;
            }
            Ok::<_, Failure>(())
        };
        files::stream_chunks(&mut cx, &path, async |cx, it| send(cx, Some(it)).await).await?;
        send(&mut cx, None).await?;

        let keys = upload.finish(&mut cx).await?;
        cx.print_line(format_args!("restored {}", key_count(keys)));
        for (what, count) in [
            ("expired or empty keys", rdb.keys.saturating_sub(keys)),
            ("function libraries", rdb.libraries),
        ] {
            if count > 0 {
                cx.print_line(format_args!("skipped {what}: {count}"));
            }
        }
        Ok(())
    }))
}

/// Executes a command; an error reply becomes a failure.
async fn execute(cx: &mut TaskContext, args: &[&[u8]]) -> Result<RespValue, Failure> {
    match kv_commands::execute(cx, encode_request(args)).await? {
        RespValue::Error { code, message } if code == "ERR" => Err(message.into()),
        RespValue::Error { code, message } => Err(format_args!("{code} {message}").into()),
        reply => Ok(reply),
    }
}

fn key_count(count: usize) -> impl fmt::Display {
    alloc::format!("{count} key{}", if count == 1 { "" } else { "s" })
}
