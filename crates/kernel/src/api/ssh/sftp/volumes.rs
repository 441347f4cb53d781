//! Shows block volumes as SFTP files, and other volumes as directories.

use super::error::SftpError;
use super::location::{SftpLocation, directory_entry};
use crate::api::ssh::Lookup;
use crate::storage::Storage;
use crate::storage::commands::files::is_storage_ready;
use crate::subsystem::TaskContext;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use rayos_fat::FatError;
use rayos_ssh::sftp::DirEntry;
use rayos_volumes::commands::{VolumeCommand, VolumeOutput};
use rayos_volumes::limits::VOLUME_KEY_MAX;
use rayos_volumes::{self as pool, KeyOperation, VolumeError, VolumeKey, VolumeKind, VolumeOwner};

fn file(name: &str, size_bytes: u64) -> DirEntry {
    let mut file = directory_entry(name);
    file.attributes.size_bytes = Some(size_bytes);
    file
}

pub(super) async fn list_volumes(cx: &mut TaskContext) -> Vec<DirEntry> {
    cx.wait_until(is_storage_ready).await;
    let mut names = Vec::new();
    cx.with(|kernel, _| {
        kernel
            .get::<Storage>()
            .volumes
            .visit_volumes(VolumeOwner::Users, &mut |volume| {
                names.extend(volume.kind.map(|kind| match kind {
                    VolumeKind::Block => file(volume.name, volume.size_bytes),
                    _ => directory_entry(volume.name),
                }));
            });
    });
    names
}

/// Resolves `path`, which has the form `VOLUME` or `VOLUME/KEY`.
pub(super) async fn find(cx: &mut TaskContext, path: &str) -> Result<SftpLocation, SftpError> {
    let (name, key) = path.split_once('/').unwrap_or((path, ""));
    let volume = list_volumes(cx)
        .await
        .into_iter()
        .find(|it| it.name == name);
    let name = pool::VolumeName::truncated(name);
    match volume.ok_or(FatError::NotFound)?.attributes.size_bytes {
        Some(size) if key.is_empty() => Ok(SftpLocation::Blocks(name, size)),
        Some(_) => Err(FatError::NotADirectory.into()),
        None if key.len() > VOLUME_KEY_MAX => Err(VolumeError::BadKey.into()),
        None => Ok(SftpLocation::Key(name, VolumeKey::truncated(key))),
    }
}

pub(super) async fn submit(
    cx: &mut TaskContext,
    request: VolumeCommand,
) -> Result<VolumeOutput, SftpError> {
    cx.wait_until(|kernel| kernel.get::<Storage>().volumes.can_start_command())
        .await;
    let served = cx.request(|kernel, sender| {
        kernel.get_mut::<Storage>().volumes.start_command(
            VolumeOwner::Users,
            sender,
            Box::new(request),
        )
    });
    Ok(served.await?.into_output()?)
}

pub(super) async fn submit_object(
    cx: &mut TaskContext,
    volume: &pool::VolumeName,
    key: &VolumeKey,
    action: KeyOperation,
    bytes: &[u8],
) -> Result<VolumeOutput, SftpError> {
    let volume = volume.clone();
    let key = key.clone();
    let bytes = bytes.into();
    submit(
        cx,
        VolumeCommand::Object {
            volume,
            key,
            operation: action,
            bytes,
        },
    )
    .await
}

/// Returns the size in bytes, or `None` for a directory.
pub(super) async fn size(
    cx: &mut TaskContext,
    volume: &pool::VolumeName,
    key: &VolumeKey,
) -> Result<Option<u64>, SftpError> {
    if key.is_empty() {
        return Ok(None);
    }
    match submit_object(cx, volume, key, KeyOperation::Get { offset: 0 }, &[]).await {
        Ok(found) => Ok(Some(found.size_bytes)),
        Err(failure) => match list_prefix(cx, volume, key).await?.count {
            0 => Err(failure),
            _ => Ok(None),
        },
    }
}

async fn list_prefix(
    cx: &mut TaskContext,
    volume: &pool::VolumeName,
    key: &VolumeKey,
) -> Result<pool::KeyListing, SftpError> {
    if key.len() >= VOLUME_KEY_MAX {
        return Ok(pool::KeyListing::default());
    }
    let prefix = VolumeKey::truncated(format!("{key}/").trim_start_matches('/'));
    Ok(submit_object(cx, volume, &prefix, KeyOperation::List, &[])
        .await?
        .listing)
}

pub(super) async fn list(
    cx: &mut TaskContext,
    volume: &pool::VolumeName,
    key: &VolumeKey,
) -> Result<Vec<DirEntry>, SftpError> {
    let listing = list_prefix(cx, volume, key).await?;
    if listing.count > listing.keys.len() as u64 {
        return Err("too many keys to list; name a subdirectory".into());
    }
    let skipped = key.len() + usize::from(!key.is_empty());
    let names = listing.keys.iter().map(|(key, size)| {
        let rest = key.get(skipped..).unwrap_or_default();
        rest.split_once('/')
            .map_or(file(rest, *size), |(name, _)| directory_entry(name))
    });
    // Omit the names that no path can refer to.
    let mut names: Vec<DirEntry> = names
        .filter(|it| !["", ".", ".."].contains(&&*it.name))
        .collect();
    names.dedup();
    Ok(names)
}
