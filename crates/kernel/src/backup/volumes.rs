//! Saves and restores this node's volumes, and their containers' directories.

use super::target::is_target;
use super::{Backups, Lookup};
use crate::storage::Storage;
use crate::storage::commands::files::access_file;
use crate::storage::volume_client::CHUNK_BYTES;
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::Containers;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_backup::{
    BackupWriter, Extent, LocalVolume, Pending, Result, SectionKind, SnapshotSource, StreamEntry,
    StreamWriter, changed_bytes, save_volume,
};
use rayos_base::subject::UserId;
use rayos_base::tenant::Tenant;
use rayos_diststore::volume::ChangeList;
use rayos_fat::files::{FileAction, listing};
use rayos_volumes::{
    BLOCK_BYTES, ChangeBase, RawVolume, VolumeChange, VolumeCommand, VolumeError, VolumeId,
    VolumeKind, VolumeLimits, VolumeName, VolumeOperation, VolumeOwner,
};

/// The copy through which a volume is read.
const COPY: &str = "rayos.backup.clone";
/// A damaged file system can have directories that contain themselves.
const PATH_BYTES_MAX: usize = 4096;

/// Returns the volumes that users have created on this node.
pub(super) fn list(cx: &KernelContext) -> Vec<LocalVolume> {
    let mut found = Vec::new();
    cx.get::<Storage>()
        .volumes
        .visit_volumes(VolumeOwner::Users, &mut |volume| {
            found.extend(volume.kind.map(|kind| LocalVolume {
                name: volume.name.as_str().into(),
                kind: kind.name().into(),
                bytes: volume.size_bytes,
                user: volume.user.map(|it| it.name().into()),
                tenant: volume.tenant.map(|it| it.index()),
                requests_per_s: volume.limits.requests_per_s,
                bytes_per_s: volume.limits.bytes_per_s,
                ..LocalVolume::default()
            }));
        });
    found
}

async fn change(task: &mut TaskContext, owner: VolumeOwner, change: VolumeChange) -> Result {
    let is_removal = matches!(
        change,
        VolumeChange::Delete { .. } | VolumeChange::Detach { .. }
    );
    let command = Box::new(VolumeCommand::Change(change));
    task.wait_until(|cx| cx.get::<Storage>().volumes.can_start_command())
        .await;
    let done = task.request(|cx, it| {
        cx.get_mut::<Storage>()
            .volumes
            .start_command(owner, it, command)
    });
    match done.await?.into_output() {
        Err(VolumeError::NoVolume | VolumeError::NotAttached { .. }) if is_removal => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

async fn retry_while_busy<T>(
    task: &mut TaskContext,
    mut attempt: impl FnMut(&mut Storage, &mut KernelContext) -> core::result::Result<T, VolumeError>,
) -> Result<T> {
    let result = task.poll_each_tick(|cx| match cx.with(&mut attempt) {
        Err(VolumeError::Busy) => None,
        result => Some(result),
    });
    Ok(result.await?)
}

async fn transfer(
    task: &mut TaskContext,
    blocks: (VolumeId, Range<u64>),
    operation: VolumeOperation,
    data: &[u8],
) -> Result<Vec<u8>> {
    let submitted = retry_while_busy(task, |it, cx| {
        it.volumes
            .submit_raw(blocks.clone(), operation, data, &mut cx.machine)
    });
    Ok(submitted.await?.await??)
}

async fn delete_copy(task: &mut TaskContext) -> Result {
    let name = VolumeName::truncated(COPY);
    change(task, VolumeOwner::Backup, VolumeChange::Delete { name }).await
}

pub(super) async fn save_files(task: &mut TaskContext, writer: &mut BackupWriter<'_>) -> Result {
    // A cancelled backup leaves it behind. This also fails if the pool is not usable, and so might list no volumes.
    delete_copy(task).await?;

    let mut stream = StreamWriter::new(writer, SectionKind::Files).await?;
    let mut directories = task.with(|cx, _| Containers::volume_directories(cx));
    while let Some(directory) = directories.pop_first() {
        // A backup must not contain backups, nor their locks.
        if task.with(|cx, _| is_target(cx.config.current(), &directory)) {
            continue;
        }
        let Some(rows) = access_file(task, &directory, FileAction::List, Vec::new()).await? else {
            continue;
        };

        stream
            .add(StreamEntry::Directory(directory.clone()))
            .await?;
        for row in listing::parse_rows(&rows) {
            let path = format!("{directory}/{}", row.name);
            if path.len() > PATH_BYTES_MAX {
                return Err("a container's volume has a path that is too long".into());
            } else if row.is_directory {
                directories.insert(path);
            } else if let Some(file) =
                access_file(task, &path, FileAction::Send, Vec::new()).await?
            {
                stream.add(StreamEntry::File(path)).await?;
                stream.write(&file).await?;
            }
        }
    }

    stream.finish().await
}

struct LocalSource {
    task: TaskContext,
    volume: LocalVolume,
    raw: RawVolume,
    /// That of the volume after the copy was made.
    lineage: [u64; 3],
}

impl SnapshotSource for LocalSource {
    fn kind(&self) -> SectionKind {
        SectionKind::LocalVolume(self.volume.clone())
    }

    fn block_count(&self) -> u64 {
        self.raw.blocks
    }

    fn used_bytes(&self) -> u64 {
        self.raw.data_bytes
    }

    fn base_of(&self, earlier: &SectionKind) -> Option<u64> {
        let SectionKind::LocalVolume(earlier) = earlier else {
            return None;
        };
        let is_ancestor = earlier.boot_id == self.volume.boot_id && earlier.lineage == self.lineage;
        is_ancestor.then_some(earlier.generation)
    }

    fn changes(&self, base: Option<u64>, mut blocks: Range<u64>) -> Pending<ChangeList> {
        let mut task = self.task.clone();
        let id = self.raw.id;
        let base = base.map_or(ChangeBase::Empty, ChangeBase::Generation);
        Box::pin(async move {
            let mut changes = ChangeList::default();
            let mut found = |extent, is_hole| changes.push(extent, is_hole);
            retry_while_busy(&mut task, |it, _| {
                it.volumes.list_changes(id, base, &mut blocks, &mut found)
            })
            .await?;
            changes.end = blocks.start;
            Ok(changes)
        })
    }

    fn read(&self, blocks: Range<u64>) -> Pending<Vec<u8>> {
        let mut task = self.task.clone();
        let id = self.raw.id;
        Box::pin(async move {
            let mut data = Vec::new();
            for request in requests(blocks) {
                data.extend(transfer(&mut task, (id, request), VolumeOperation::Read, &[]).await?);
            }
            Ok(data)
        })
    }
}

/// Splits blocks into ranges that each fit into a request.
fn requests(blocks: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    const BLOCKS: usize = CHUNK_BYTES / BLOCK_BYTES;
    let end = blocks.end;
    let starts = blocks.step_by(BLOCKS);
    starts.map(move |start| start..end.min(start + BLOCKS as u64))
}

fn find(task: &mut TaskContext, owner: VolumeOwner, name: &str) -> Result<RawVolume> {
    task.with(|cx, _| {
        let volumes = &cx.get::<Storage>().volumes;
        let id = volumes.volume_named(owner, name)?;
        Ok(volumes.raw_volume(id)?)
    })
}

impl LocalSource {
    /// Reads the volume itself, which may change meanwhile.
    fn live(task: &mut TaskContext, volume: &LocalVolume) -> Result<Self> {
        let raw = find(task, VolumeOwner::Users, &volume.name)?;
        let boot_id = task.with(|cx, _| {
            let random = u64::from_le_bytes(cx.random_bytes());
            *cx.get_mut::<Backups>().boot_id.get_or_insert(random)
        });
        Ok(Self {
            task: task.clone(),
            volume: LocalVolume {
                boot_id,
                lineage: raw.lineage,
                ..volume.clone()
            },
            lineage: raw.lineage,
            raw,
        })
    }

    async fn copy(task: &mut TaskContext, volume: &LocalVolume) -> Result<Self> {
        // A rollback may come just before or after the copy. So the earlier lineage is saved, and the later one compared.
        let mut source = Self::live(task, volume)?;
        let copying = VolumeChange::Copy {
            volume: VolumeName::truncated(&volume.name),
            name: VolumeName::truncated(COPY),
            user: None,
        };
        change(task, VolumeOwner::Backup, copying).await?;
        source.lineage = find(task, VolumeOwner::Users, &volume.name)?.lineage;

        source.raw = find(task, VolumeOwner::Backup, COPY)?;
        source.volume.generation = source.raw.generation;
        // It may have grown since it was listed.
        source.volume.bytes = source.raw.size_bytes;
        Ok(source)
    }
}

/// Estimates how much `save` will read.
pub(super) async fn estimate(
    task: &mut TaskContext,
    writer: &mut BackupWriter<'_>,
    volume: &LocalVolume,
) -> Result<u64> {
    match LocalSource::live(task, volume) {
        Ok(source) => changed_bytes(writer, &source).await,
        Err(_) => Ok(0),
    }
}

/// The inner error concerns only this volume.
pub(super) async fn save(
    task: &mut TaskContext,
    writer: &mut BackupWriter<'_>,
    volume: &LocalVolume,
) -> Result<Result> {
    // It may have been deleted meanwhile.
    if data_bytes(task, &volume.name).is_none() {
        return Ok(Ok(()));
    }
    let saved = match LocalSource::copy(task, volume).await {
        Ok(source) => save_volume(writer, &source).await,
        Err(failure) => Ok(Err(failure)),
    };
    delete_copy(task).await?;
    saved
}

/// What a volume holds, or `None` if there is no such volume.
pub(super) fn data_bytes(task: &mut TaskContext, name: &str) -> Option<u64> {
    Some(find(task, VolumeOwner::Users, name).ok()?.data_bytes)
}

/// A volume that is being restored.
pub(super) struct RestoredVolume<'a> {
    saved: &'a LocalVolume,
    id: VolumeId,
}

impl<'a> RestoredVolume<'a> {
    /// Creates an empty volume, in place of one of the same name.
    pub(super) async fn create(task: &mut TaskContext, saved: &'a LocalVolume) -> Result<Self> {
        let owner = VolumeOwner::Users;
        let own = || VolumeName::truncated(&saved.name);
        let kind = VolumeKind::parse(&saved.kind).ok_or("unknown type of volume")?;
        if data_bytes(task, &saved.name).is_some() {
            change(task, owner, VolumeChange::Detach { volume: own() }).await?;
            change(task, owner, VolumeChange::Delete { name: own() }).await?;
        }

        let creation = |user| VolumeChange::Create {
            name: own(),
            kind,
            bytes: saved.bytes,
            user,
        };
        let user = saved.user.as_deref().and_then(UserId::named);
        // A user who may have no more volumes must not keep the data from being restored.
        if change(task, owner, creation(user)).await.is_err() {
            change(task, owner, creation(None)).await?;
        }
        Self::open(task, saved)
    }

    pub(super) fn open(task: &mut TaskContext, saved: &'a LocalVolume) -> Result<Self> {
        let id = find(task, VolumeOwner::Users, &saved.name)?.id;
        Ok(Self { saved, id })
    }

    pub(super) async fn write(&self, task: &mut TaskContext, extent: Extent) -> Result {
        let write = VolumeOperation::Write { is_synced: false };
        for (blocks, data) in requests(extent.blocks).zip(extent.data.chunks(CHUNK_BYTES)) {
            transfer(task, (self.id, blocks), write, data).await?;
        }
        Ok(())
    }

    pub(super) async fn flush(&self, task: &mut TaskContext) -> Result {
        let flushed = transfer(task, (self.id, 0..0), VolumeOperation::Flush, &[]);
        flushed.await.map(drop)
    }

    /// Gives the complete volume its limits and its tenant.
    pub(super) async fn finish(&self, task: &mut TaskContext) -> Result {
        let owner = VolumeOwner::Users;
        let own = || VolumeName::truncated(&self.saved.name);
        let volume = own();
        let limits = VolumeLimits {
            requests_per_s: self.saved.requests_per_s,
            bytes_per_s: self.saved.bytes_per_s,
        };
        change(task, owner, VolumeChange::Limit { volume, limits }).await?;

        let Some(tenant) = self.saved.tenant.and_then(Tenant::new) else {
            return Ok(());
        };
        let volume = own();
        change(task, owner, VolumeChange::Attach { volume, tenant }).await
    }
}
