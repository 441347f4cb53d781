//! `path_...`: what can be done with files and directories by their names.

use crate::Arguments;
use crate::descriptor::{Descriptor, Flags, Target};
use crate::errno::Errno;
use crate::files::{MAY_READ, MAY_WRITE, set_times, write_stat};
use crate::guest::Guest;
use crate::path::{Found, find};
use crate::tree::{Content, NodeId};
use crate::world::{Outcome, World};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

const FOLLOW: u32 = 1;

const CREATE: u32 = 1;
const DIRECTORY: u32 = 2;
const EXCLUSIVE: u32 = 4;
const TRUNCATE: u32 = 8;

/// What a path of the guest's names, below an open directory.
fn found(
    world: &World,
    guest: &Guest<'_>,
    number: u32,
    (at, length): (u32, u32),
    is_followed: bool,
) -> Result<Found, Errno> {
    let Target::Directory { node, .. } = world.open.get(number)?.target else {
        return Err(Errno::NotDirectory);
    };
    find(&world.files, node, guest.text(at, length)?, is_followed)
}

pub fn path_create_directory(
    world: &mut World,
    guest: &mut Guest<'_>,
    call: &Arguments,
) -> Outcome {
    let found = found(world, guest, call.int(0), (call.int(1), call.int(2)), false)?;
    let (now, content) = (world.time(), Content::Directory(BTreeMap::new()));
    let files = &mut world.files;
    files.create(found.directory, found.new_name()?, content, now)?;
    Ok(())
}

pub fn path_filestat_get(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let is_followed = call.int(1) & FOLLOW != 0;
    let path = (call.int(2), call.int(3));
    let node = found(world, guest, call.int(0), path, is_followed)?.existing()?;
    Ok(write_stat(&world.files, node, guest, call.int(4))?)
}

pub fn path_filestat_set_times(
    world: &mut World,
    guest: &mut Guest<'_>,
    call: &Arguments,
) -> Outcome {
    let is_followed = call.int(1) & FOLLOW != 0;
    let path = (call.int(2), call.int(3));
    let node = found(world, guest, call.int(0), path, is_followed)?.existing()?;
    Ok(set_times(
        world,
        node,
        (call.long(4), call.long(5)),
        call.int(6),
    )?)
}

pub fn path_link(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    // Links to links are made as they are, as on Linux.
    if call.int(1) & FOLLOW != 0 {
        return Err(Errno::Invalid.into());
    }
    let old = found(world, guest, call.int(0), (call.int(2), call.int(3)), false)?;
    let new = found(world, guest, call.int(4), (call.int(5), call.int(6)), false)?;
    let node = old.existing()?;
    if world.files.node(node)?.is_directory() {
        return Err(Errno::NotPermitted.into());
    }
    if node.tree() != new.directory.tree() {
        return Err(Errno::CrossDevice.into());
    }
    // The disk of a volume has one name for each file.
    if world.files.tree_mut(node)?.kept.is_some() {
        return Err(Errno::NotSupported.into());
    }
    let name = new.new_name()?;
    if new.is_directory_wanted {
        return Err(Errno::NoEntry.into());
    }
    let now = world.time();
    Ok(world.files.link(new.directory, name, node, now)?)
}

pub fn path_open(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let is_followed = call.int(1) & FOLLOW != 0;
    let (wishes, rights) = (call.int(4), call.long(5));
    let has = |wish| wishes & wish != 0;
    let flags = Flags::from_bits_truncate(call.int(7) as u16);
    if has(CREATE) && has(DIRECTORY) {
        return Err(Errno::Invalid.into());
    }
    // Else a new file would be made where a link leads, though there is one of that name.
    let is_followed = is_followed && !(has(CREATE) && has(EXCLUSIVE));
    let path = (call.int(2), call.int(3));
    let found = found(world, guest, call.int(0), path, is_followed)?;
    let node = match found.node {
        Some(_) if has(CREATE) && has(EXCLUSIVE) => return Err(Errno::Exists.into()),
        Some(node) => node,
        None if !has(CREATE) => return Err(Errno::NoEntry.into()),
        None if found.is_directory_wanted => return Err(Errno::IsDirectory.into()),
        None => {
            let now = world.time();
            let content = Content::File(Vec::new());
            let files = &mut world.files;
            files.create(found.directory, &found.name, content, now)?
        }
    };
    let (can_read, can_write) = (rights & MAY_READ != 0, rights & MAY_WRITE != 0);
    let target = match &world.files.node(node)?.content {
        Content::Link(_) => return Err(Errno::Loop.into()),
        Content::Directory(_) if can_write || has(TRUNCATE) => {
            return Err(Errno::IsDirectory.into());
        }
        Content::Directory(_) => Target::Directory {
            node,
            is_given: false,
        },
        Content::File(_) if has(DIRECTORY) => return Err(Errno::NotDirectory.into()),
        Content::File(_) => Target::File { node, offset: 0 },
    };
    if has(TRUNCATE) {
        let now = world.time();
        world.files.set_size(node, 0, now)?;
    }
    let number = world.open.add(Descriptor {
        target,
        flags,
        can_read,
        can_write,
    })?;
    world.files.hold(node)?;
    Ok(guest.set_u32(call.int(8), number)?)
}

pub fn path_readlink(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let found = found(world, guest, call.int(0), (call.int(1), call.int(2)), false)?;
    let node = world.files.node(found.existing()?)?;
    let Content::Link(target) = &node.content else {
        return Err(Errno::Invalid.into());
    };
    let count = target.len().min(call.int(4) as usize);
    guest.set(call.int(3), &target.as_bytes()[..count])?;
    Ok(guest.set_u32(call.int(5), count as u32)?)
}

pub fn path_remove_directory(
    world: &mut World,
    guest: &mut Guest<'_>,
    call: &Arguments,
) -> Outcome {
    let found = found(world, guest, call.int(0), (call.int(1), call.int(2)), false)?;
    if !world.files.entries(found.existing()?)?.is_empty() {
        return Err(Errno::NotEmpty.into());
    }
    if &*found.name == "." {
        return Err(Errno::Invalid.into());
    }
    let now = world.time();
    Ok(world.files.unlink(found.directory, &found.name, now)?)
}

pub fn path_unlink_file(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let found = found(world, guest, call.int(0), (call.int(1), call.int(2)), false)?;
    if world.files.node(found.existing()?)?.is_directory() {
        return Err(Errno::IsDirectory.into());
    }
    if found.is_directory_wanted {
        return Err(Errno::NotDirectory.into());
    }
    let now = world.time();
    Ok(world.files.unlink(found.directory, &found.name, now)?)
}

pub fn path_symlink(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let found = found(world, guest, call.int(2), (call.int(3), call.int(4)), false)?;
    let target = guest.text(call.int(0), call.int(1))?;
    if target.starts_with('/') {
        return Err(Errno::NotPermitted.into());
    }
    let (name, content) = (found.new_name()?, Content::Link(target.into()));
    if found.is_directory_wanted {
        return Err(Errno::NoEntry.into());
    }
    let now = world.time();
    world.files.create(found.directory, name, content, now)?;
    Ok(())
}

pub fn path_rename(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let old = found(world, guest, call.int(0), (call.int(1), call.int(2)), false)?;
    let new = found(world, guest, call.int(3), (call.int(4), call.int(5)), false)?;
    let node = old.existing()?;
    if &*old.name == "." || &*new.name == "." {
        return Err(Errno::Invalid.into());
    }
    if node.tree() != new.directory.tree() {
        return Err(Errno::CrossDevice.into());
    }
    let is_directory = world.files.node(node)?.is_directory();
    if !is_directory && (old.is_directory_wanted || new.is_directory_wanted) {
        return Err(Errno::NotDirectory.into());
    }
    if is_directory && contains(world, node, new.directory)? {
        return Err(Errno::Invalid.into());
    }
    let now = world.time();
    if let Some(replaced) = new.node {
        if replaced == node {
            return Ok(());
        }
        let is_other_directory = world.files.node(replaced)?.is_directory();
        match (is_directory, is_other_directory) {
            (true, false) => return Err(Errno::NotDirectory.into()),
            (false, true) => return Err(Errno::IsDirectory.into()),
            (true, true) if !world.files.entries(replaced)?.is_empty() => {
                return Err(Errno::NotEmpty.into());
            }
            _ => world.files.unlink(new.directory, &new.name, now)?,
        }
    }
    world.files.link(new.directory, &new.name, node, now)?;
    Ok(world.files.unlink(old.directory, &old.name, now)?)
}

/// Is a directory the other one, or somewhere below it?
fn contains(world: &World, directory: NodeId, other: NodeId) -> Result<bool, Errno> {
    let mut below = Vec::from([directory]);
    while let Some(next) = below.pop() {
        if next == other {
            return Ok(true);
        }
        let entries = world.files.entries(next)?.values().copied();
        below.extend(
            entries.filter(|id| matches!(world.files.node(*id), Ok(it) if it.is_directory())),
        );
    }
    Ok(false)
}
