//! `kv backup`, `kv restore` and `raft restore`: backups in files.
//!
//! A backup is a Raft snapshot, which the node keeps anyway. A restore goes through the log in chunks, and its last
//! entry replaces the data on all nodes.

use super::Database;
use super::kv_commands;
use super::replica::{Replica, read_dedup_table};
use crate::storage::Storage;
use crate::storage::commands::files;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::string::ToString;
use core::fmt;
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::report::ByteCount;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_block::overwrite;
use rayos_fat::files::{FileAction, FileRequest, Files};
use rayos_objects::CATALOG_TABLE;
use rayos_raft::{Index, Raft, SnapshotReader};
use rayos_redis::resp::{RespValue, encode_request};
use rayos_redis::state::system::SystemRequest;

/// The timeout of a backup or restore. It is long enough for a full store on slow disks.
const TIMEOUT: Duration = Duration::from_secs(600);
const FILE: Argument = required("FILE", ArgumentKind::File);
const FORCE: Argument = optional("FORCE", ArgumentKind::Keyword(&[overwrite::FORCE]));

pub(super) const COMMANDS: CommandTable = &[
    extend_command(
        "kv",
        actions! {
            "backup" [FILE, FORCE] "write all data to a file", ADMINISTER_TO_FILE, mutating(back_up);
            "restore" [FILE, FORCE] "replace the data of the whole cluster by a backup",
                ADMINISTER_FROM_FILE, mutating(restore_keys);
        },
    ),
    extend_command(
        "raft",
        actions! {
            "restore" [FILE, FORCE] "replace the data, the schedule and the mesh by a backup",
                ADMINISTER_FROM_FILE, mutating(restore_all);
        },
    ),
];

/// A snapshot that is being written to a file.
pub struct Backup {
    /// The last entry that the snapshot must include.
    through: Index,
    /// Notified when the snapshot can be read.
    notify: Sender<()>,
    reader: Option<SnapshotReader>,
}

impl Backup {
    /// Whether the backup is still waiting for its snapshot.
    pub const fn awaits_snapshot(&self) -> bool {
        self.reader.is_none()
    }

    /// Whether a new snapshot of `bytes` bytes fits in memory alongside the snapshot that this backup is reading.
    pub fn allows_snapshot(&self, raft: &Raft, bytes: u64) -> bool {
        let reader = self.reader.as_ref();
        reader.is_none_or(|reader| raft.has_room_for_snapshot(reader.snapshot(), bytes))
    }
}

impl Replica {
    /// Hands the latest snapshot to a waiting backup, unless that snapshot is too old. Returns whether a newer snapshot
    /// is needed.
    pub fn backup_needs_snapshot(&mut self) -> bool {
        // Cancel a waiting backup if the store has been split, because its snapshot would lack the keys moved to other
        // shards.
        self.backup
            .take_if(|it| it.notify.is_closed() || it.awaits_snapshot() && self.state.is_split());
        let Some(backup) = self.backup.as_mut().filter(|it| it.awaits_snapshot()) else {
            return false;
        };
        let newest = self.raft.latest_snapshot();
        let Some(newest) = newest.filter(|newest| newest.at.index >= backup.through) else {
            return true;
        };
        let mut reader = SnapshotReader::new(newest.clone());
        // Cannot fail: a snapshot written by this node has a deduplication table.
        let _ = read_dedup_table(&mut reader);
        backup.reader = Some(reader);
        backup.notify.send_replace(());
        false
    }
}

impl Database {
    /// Starts a backup of the current data. Only one runs at a time.
    fn begin_backup(&mut self, notify: Sender<()>) -> Result<(), Failure> {
        self.check_unsplit()?;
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

    /// Copies as much of the snapshot as the file accepts now.
    fn copy_to(&mut self, files: &mut Files, file: FileId) -> Result<(), Failure> {
        let backup = self.running_mut()?.replica.backup.as_mut();
        let reader = backup.and_then(|backup| backup.reader.as_mut());
        let reader = reader.ok_or("too much was written meanwhile; try again")?;
        while files.write_space(file) > 0 {
            let taken = files.write(file, reader.peek());
            if taken == 0 {
                files.end(file);
            }
            reader.advance(taken);
        }
        Ok(())
    }
}

fn back_up(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path: Box<str> = call.text(0).unwrap_or_default().into();
    let request = files::file_request(&path, FileAction::Receive)?;
    let is_forced = call.text(1).is_some();
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        // This read acts as a barrier. Once it completes, this node has applied every acknowledged write.
        execute(&mut cx, &[b"DBSIZE"]).await?;
        if !is_forced && exists(&mut cx, &path).await? {
            let force = overwrite::FORCE;
            return Err(path_error(
                &path,
                &format_args!("already exists; add {force} to replace it"),
            ));
        }
        let snapshot =
            cx.start_request(|kernel, notify| kernel.get_mut::<Database>().begin_backup(notify));
        let mut snapshot = snapshot?;
        snapshot.recv().await?;
        let (file, mut ready) = open(&mut cx, request)?;
        loop {
            ready.recv().await?;
            let size = cx.with(|kernel, _| {
                kernel.with(
                    |storage: &mut Storage, kernel| match storage.files.outcome(file) {
                        Some(outcome) => {
                            outcome.map(Some).map_err(|error| path_error(&path, &error))
                        }
                        None => kernel
                            .get_mut::<Database>()
                            .copy_to(&mut storage.files, file)
                            .map(|()| None),
                    },
                )
            });
            if let Some(size) = size? {
                cx.print_line(format_args!("wrote {} to {path}", ByteCount(size)));
                return Ok(());
            }
        }
    }))
}

fn restore_keys(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    restore(call, cx, false)
}

/// Runs `raft restore`. It is separate from `kv restore`, so that policy and audit trail can tell them apart.
fn restore_all(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    if call.text(1).is_none() {
        return Err("this replaces the data and the services on all nodes; add force".into());
    }
    restore(call, cx, true)
}

fn restore(call: &Call, kernel: &mut KernelContext, includes_system: bool) -> CommandResult {
    let path: Box<str> = call.text(0).unwrap_or_default().into();
    let file_request = files::file_request(&path, FileAction::Send)?;
    let is_forced = call.text(1).is_some();
    let id = (u64::from_le_bytes(kernel.random_bytes()) >> 1) as i64;
    let name = id.to_string();
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        execute(&mut cx, &[b"DBSIZE"]).await?;
        let keys = cx.with(|kernel, _| {
            let database = kernel.get::<Database>();
            database.check_unsplit()?;
            database.running().map(|it| it.replica.state.key_count())
        })?;
        if keys > 0 && !is_forced {
            let (keys, force) = (key_count(keys), overwrite::FORCE);
            return Err(Failure::new(format_args!(
                "the store holds {keys}; add {force} to replace them on all nodes"
            )));
        }
        let (file, mut ready) = open(&mut cx, file_request)?;
        let mut size = 0_usize;
        loop {
            ready.recv().await?;
            let Some(chunk) = cx.with(|kernel, _| kernel.get_mut::<Storage>().files.read(file))
            else {
                break;
            };
            let chunk = chunk.map_err(|error| path_error(&path, &error))?;
            if !chunk.is_empty() {
                let at = size.to_string();
                execute(
                    &mut cx,
                    &[b"RAYOS.RESTORE", name.as_bytes(), at.as_bytes(), &chunk],
                )
                .await?;
                size += chunk.len();
            }
        }
        if size == 0 {
            return Err(path_error(&path, &"the file is empty"));
        }
        if includes_system {
            let request = SystemRequest::Restore {
                name: id,
                bytes: size,
                // Do not restore the volume catalog. It must match the data on the disks, which a restore does not roll
                // back.
                except: CATALOG_TABLE.into(),
            };
            let restored = cx.request(|kernel, reply| {
                let running = kernel.get_mut::<Database>().running_mut();
                running.map(|it| it.system.submit(Some(&request), reply))
            });
            restored.await??;
            cx.print_line(format_args!("restored the data, the schedule and the mesh"));
            return Ok(());
        }
        let size = size.to_string();
        let args = [b"RAYOS.RESTORE", name.as_bytes(), size.as_bytes()];
        let RespValue::Integer(keys) = execute(&mut cx, &args).await? else {
            return Err("malformed reply".into());
        };
        cx.print_line(format_args!("restored {}", key_count(keys as usize)));
        Ok(())
    }))
}

fn open(cx: &mut TaskContext, request: FileRequest) -> Result<(FileId, Receiver<()>), Failure> {
    let (notify, ready) = channel();
    let file = cx.with(|kernel, _| {
        kernel
            .get_mut::<Storage>()
            .files
            .start(request, Some(notify))
    })?;
    Ok((file, ready))
}

/// Whether a readable file exists at `path`.
async fn exists(cx: &mut TaskContext, path: &str) -> Result<bool, Failure> {
    let (file, mut ready) = open(cx, files::file_request(path, FileAction::Send)?)?;
    ready.recv().await?;
    Ok(cx.with(|kernel, _| {
        let files = &mut kernel.get_mut::<Storage>().files;
        let is_readable = !matches!(files.read(file), Some(Err(_)));
        files.abort(file);
        is_readable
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

fn path_error(path: &str, error: &dyn fmt::Display) -> Failure {
    Failure::new(format_args!("{path}: {error}"))
}
