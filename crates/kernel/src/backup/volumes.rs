//! Saves and restores this node's volumes, and their containers' directories.

use super::backend::{Reader, Writer};
use super::{Backups, Lookup};
use crate::storage::Storage;
use crate::storage::commands::files::access_file;
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::Containers;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_backup::volumes::{IncrementalBase, SnapshotSource, previous_local, save_changes};
use rayos_backup::{ArchiveEntry, BlockChange, LocalVolume, Result, Section, SectionKind};
use rayos_base::subject::UserId;
use rayos_base::tenant::Tenant;
use rayos_fat::files::{FileAction, listing};
use rayos_objects::volume::ChangeList;
use rayos_volumes::{
    ChangeBase, RawVolume, VolumeChange, VolumeCommand, VolumeError, VolumeId, VolumeKind,
    VolumeLimits, VolumeName, VolumeOperation, VolumeOwner,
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

pub(super) async fn save(task: &mut TaskContext, archive: &mut Writer<'_>) -> Result {
    let previous = previous_local(archive).await?;
    // A cancelled backup leaves it behind. This also fails if the pool is not usable, and so might list no volumes.
    delete_copy(task).await?;

    for volume in task.with(|cx, _| list(cx)) {
        let name = VolumeName::truncated(&volume.name);
        let saved = save_blocks(task, volume, &previous, archive).await;
        let saved = saved.and(delete_copy(task).await);
        saved.map_err(|it| format!("volume {name}: {}", it.text))?;
    }

    let mut directories = task.with(|cx, _| Containers::volume_directories(cx));
    while let Some(directory) = directories.pop_first() {
        // A backup must not contain backups, nor their locks.
        if task.with(|cx, _| super::is_target(cx.config.current(), &directory)) {
            continue;
        }
        let Some(rows) = access_file(task, &directory, FileAction::List, Vec::new()).await? else {
            continue;
        };

        archive
            .add(ArchiveEntry::Directory(directory.clone()))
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
                archive.add(ArchiveEntry::File(path)).await?;
                archive.write(&file).await?;
            }
        }
    }

    archive.end_section(SectionKind::Files).await
}

struct VolumeCopy {
    task: TaskContext,
    id: VolumeId,
}

impl SnapshotSource for VolumeCopy {
    async fn changes(&self, base: Option<u64>, mut blocks: Range<u64>) -> Result<ChangeList> {
        let base = base.map_or(ChangeBase::Empty, ChangeBase::Generation);
        let mut changes = ChangeList::default();
        let mut found = |extent, is_hole| changes.push(extent, is_hole);
        retry_while_busy(&mut self.task.clone(), |it, _| {
            it.volumes
                .list_changes(self.id, base, &mut blocks, &mut found)
        })
        .await?;
        changes.end = blocks.start;
        Ok(changes)
    }

    async fn read(&self, blocks: Range<u64>) -> Result<Vec<u8>> {
        let mut task = self.task.clone();
        transfer(&mut task, (self.id, blocks), VolumeOperation::Read, &[]).await
    }
}

fn find(task: &mut TaskContext, owner: VolumeOwner, name: &str) -> Result<RawVolume> {
    task.with(|cx, _| {
        let volumes = &cx.get::<Storage>().volumes;
        let id = volumes.volume_named(owner, name)?;
        Ok(volumes.raw_volume(id)?)
    })
}

async fn save_blocks(
    task: &mut TaskContext,
    mut volume: LocalVolume,
    previous: &[Section],
    archive: &mut Writer<'_>,
) -> Result {
    volume.boot_id = task.with(|cx, _| {
        let random = u64::from_le_bytes(cx.random_bytes());
        *cx.get_mut::<Backups>().boot_id.get_or_insert(random)
    });

    // A rollback may come just before or after the copy. So the earlier lineage is saved, and the later one compared.
    volume.lineage = find(task, VolumeOwner::Users, &volume.name)?.lineage;
    let copying = VolumeChange::Copy {
        volume: VolumeName::truncated(&volume.name),
        name: VolumeName::truncated(COPY),
        user: None,
    };
    change(task, VolumeOwner::Backup, copying).await?;
    let lineage = find(task, VolumeOwner::Users, &volume.name)?.lineage;

    let copy = find(task, VolumeOwner::Backup, COPY)?;
    volume.generation = copy.generation;
    // It may have grown since it was listed.
    volume.bytes = copy.size_bytes;

    let base = previous.iter().find_map(|section| {
        let saved = section.local_volume()?;
        let is_ancestor = saved.boot_id == volume.boot_id && saved.lineage == lineage;
        is_ancestor.then_some(IncrementalBase {
            section,
            image: saved.generation,
            used_bytes: copy.data_bytes,
        })
    });

    let source = VolumeCopy {
        task: task.clone(),
        id: copy.id,
    };
    let kind = SectionKind::LocalVolume(volume);
    save_changes(&source, kind, copy.blocks, base, archive).await?
}

/// Restores a volume, and replaces one of the same name if that is forced.
pub(super) async fn restore(
    task: &mut TaskContext,
    saved: LocalVolume,
    is_forced: bool,
    archive: &mut Reader<'_>,
) -> Result {
    let owner = VolumeOwner::Users;
    let own = || VolumeName::truncated(&saved.name);
    let kind = VolumeKind::parse(&saved.kind).ok_or("unknown type of volume")?;
    if is_forced && task.with(|cx, _| list(cx).iter().any(|it| it.name == saved.name)) {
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

    let id = task.with(|cx, _| cx.get::<Storage>().volumes.volume_named(owner, &saved.name))?;
    while let Some(BlockChange { blocks, data }) = archive.next_change().await? {
        if blocks.is_empty() {
            return Err("the backup has blocks outside a volume".into());
        }
        let operation = match data {
            Some(_) => VolumeOperation::Write { is_synced: false },
            None => VolumeOperation::Discard,
        };
        transfer(task, (id, blocks), operation, &data.unwrap_or_default()).await?;
    }
    transfer(task, (id, 0..0), VolumeOperation::Flush, &[]).await?;

    let volume = own();
    let limits = VolumeLimits {
        requests_per_s: saved.requests_per_s,
        bytes_per_s: saved.bytes_per_s,
    };
    change(task, owner, VolumeChange::Limit { volume, limits }).await?;
    match (own(), saved.tenant.and_then(Tenant::new)) {
        (volume, Some(tenant)) => {
            change(task, owner, VolumeChange::Attach { volume, tenant }).await
        }
        (_, None) => Ok(()),
    }
}
