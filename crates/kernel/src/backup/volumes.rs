//! Saves and restores this node's volumes, and their containers' directories.

use super::Lookup;
use super::backend::{Reader, Writer};
use crate::storage::Storage;
use crate::storage::commands::files::access_file;
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::Containers;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_backup::{ArchiveEntry, LocalVolume, Result, SectionKind};
use rayos_base::tenant::Tenant;
use rayos_fat::files::{FileAction, listing};
use rayos_volumes::{
    BLOCK_BYTES, VolumeChange, VolumeCommand, VolumeError, VolumeId, VolumeKind, VolumeLimits,
    VolumeName, VolumeOperation, VolumeOwner,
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
                tenant: volume.tenant.map(|it| it.index()),
                requests_per_s: volume.limits.requests_per_s,
                bytes_per_s: volume.limits.bytes_per_s,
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
    // A cancelled backup leaves it behind. This also fails if the pool is not usable.
    delete_copy(task).await?;
    for volume in task.with(|cx, _| list(cx)) {
        let name = VolumeName::truncated(&volume.name);
        let saved = save_blocks(task, name.clone(), archive).await;
        let saved = saved.and(delete_copy(task).await);
        saved.map_err(|it| format!("volume {name}: {}", it.text))?;
        archive
            .end_section(SectionKind::LocalVolume(volume))
            .await?;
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

async fn save_blocks(
    task: &mut TaskContext,
    volume: VolumeName,
    archive: &mut Writer<'_>,
) -> Result {
    let name = VolumeName::truncated(COPY);
    change(
        task,
        VolumeOwner::Backup,
        VolumeChange::Copy {
            volume,
            name,
            user: None,
        },
    )
    .await?;
    let id = task.with(|cx, _| {
        cx.get::<Storage>()
            .volumes
            .volume_named(VolumeOwner::Backup, COPY)
    })?;
    let mut blocks = 0..0;
    loop {
        blocks = retry_while_busy(task, |it, _| it.volumes.next_extent(id, blocks.end)).await?;
        if blocks.is_empty() {
            return Ok(());
        }
        let data = transfer(task, (id, blocks.clone()), VolumeOperation::Read, &[]).await?;
        archive.write_blocks(blocks.start, &data).await?;
    }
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
    let name = own();
    let bytes = saved.bytes;
    let creation = VolumeChange::Create {
        name,
        kind,
        bytes,
        user: None,
    };
    change(task, owner, creation).await?;
    let id = task.with(|cx, _| cx.get::<Storage>().volumes.volume_named(owner, &saved.name))?;
    while let Some((first, data)) = archive.read_blocks().await? {
        let blocks = first..first.saturating_add((data.len() / BLOCK_BYTES) as u64);
        let write = VolumeOperation::Write { is_synced: false };
        transfer(task, (id, blocks), write, &data).await?;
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
