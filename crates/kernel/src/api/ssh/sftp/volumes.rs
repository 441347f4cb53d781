//! Volumes for SFTP: a block volume is a file, one with keys a directory.

use super::place::{Place, directory};
use crate::storage::Storage;
use crate::storage::commands::files::is_ready;
use crate::subsystem::Cx;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::limits::VOLUME_KEY_MAX;
use rayos_fat::FatError;
use rayos_ssh::sftp::Name;
use rayos_volumes::errands::{Found, Wish};
use rayos_volumes::{self as pool, Key, Kind, ObjectAct, VolumeError};

fn file(name: &str, size_bytes: u64) -> Name {
    let mut file = directory(name);
    file.attributes.size_bytes = Some(size_bytes);
    file
}

pub async fn all(cx: &mut Cx) -> Vec<Name> {
    cx.until(is_ready).await;
    let mut names = Vec::new();
    cx.with(|around, _| {
        around
            .get::<Storage>()
            .volumes
            .visit_volumes(&mut |volume| {
                names.extend(volume.kind.map(|kind| match kind {
                    Kind::Block => file(volume.name, volume.size_bytes),
                    _ => directory(volume.name),
                }));
            });
    });
    names
}

/// `path` is `VOLUME` or `VOLUME/KEY`.
pub async fn find(cx: &mut Cx, path: &str) -> Result<Place, Failure> {
    let (name, key) = path.split_once('/').unwrap_or((path, ""));
    let volume = all(cx).await.into_iter().find(|it| it.name == name);
    let name = pool::Name::cut_from(name);
    match volume.ok_or(FatError::NotFound)?.attributes.size_bytes {
        Some(size) if key.is_empty() => Ok(Place::Blocks(name, size)),
        Some(_) => Err(FatError::NotADirectory.into()),
        None if key.len() > VOLUME_KEY_MAX => Err(VolumeError::BadKey.into()),
        None => Ok(Place::Key(name, Key::cut_from(key))),
    }
}

pub async fn ask(cx: &mut Cx, wish: Wish) -> Result<Found, Failure> {
    cx.until(|around| around.get::<Storage>().volumes.has_room_for_errand())
        .await;
    let served = cx.ask(|around, reply| {
        around
            .get_mut::<Storage>()
            .volumes
            .start(reply, Box::new(wish))
    });
    Ok(served.await?.found()?)
}

pub async fn on_key(
    cx: &mut Cx,
    volume: &pool::Name,
    key: &Key,
    act: ObjectAct,
    bytes: &[u8],
) -> Result<Found, Failure> {
    let (volume, key, bytes) = (volume.clone(), key.clone(), bytes.into());
    ask(
        cx,
        Wish::Object {
            volume,
            key,
            act,
            bytes,
        },
    )
    .await
}

/// `None` for a directory.
pub async fn size(cx: &mut Cx, volume: &pool::Name, key: &Key) -> Result<Option<u64>, Failure> {
    if key.is_empty() {
        return Ok(None);
    }
    match on_key(cx, volume, key, ObjectAct::Get { offset: 0 }, &[]).await {
        Ok(found) => Ok(Some(found.size_bytes)),
        Err(failure) => match below(cx, volume, key).await?.count {
            0 => Err(failure),
            _ => Ok(None),
        },
    }
}

async fn below(cx: &mut Cx, volume: &pool::Name, key: &Key) -> Result<pool::Listing, Failure> {
    if key.len() >= VOLUME_KEY_MAX {
        return Ok(pool::Listing::default());
    }
    let prefix = Key::cut_from(format!("{key}/").trim_start_matches('/'));
    Ok(on_key(cx, volume, &prefix, ObjectAct::List, &[])
        .await?
        .listing)
}

pub async fn list(cx: &mut Cx, volume: &pool::Name, key: &Key) -> Result<Vec<Name>, Failure> {
    let listing = below(cx, volume, key).await?;
    if listing.count > listing.keys.len() as u64 {
        return Err("too many keys to list; name a subdirectory".into());
    }
    let skipped = key.len() + usize::from(!key.is_empty());
    let names = listing.keys.iter().map(|(key, size)| {
        let rest = key.get(skipped..).unwrap_or_default();
        rest.split_once('/')
            .map_or(file(rest, *size), |(name, _)| directory(name))
    });
    // No path leads to these.
    let mut names: Vec<Name> = names
        .filter(|it| !["", ".", ".."].contains(&&*it.name))
        .collect();
    names.dedup();
    Ok(names)
}
