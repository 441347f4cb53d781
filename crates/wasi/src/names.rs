//! `path_...`: operations on files and directories by path.

use crate::context::{WasiContext, WasiResult};
use crate::descriptor::{DescriptorTarget, FdFlags, FileDescriptor};
use crate::errno::Errno;
use crate::files::{MAY_READ, MAY_WRITE, set_times, write_stat};
use crate::guest::HostCall;
use crate::path::{ResolvedPath, find};
use crate::tree::{InodeContent, InodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

const FOLLOW: u32 = 1;

const CREATE: u32 = 1;
const DIRECTORY: u32 = 2;
const EXCLUSIVE: u32 = 4;
const TRUNCATE: u32 = 8;

/// Resolves the path in argument `path`, relative to the directory whose descriptor is in argument `directory`.
fn lookup(
    wasi: &WasiContext,
    call: &HostCall,
    directory: usize,
    path: usize,
    follow_links: bool,
) -> Result<ResolvedPath, Errno> {
    let node = wasi.descriptors.get(call.int(directory))?.directory()?;
    find(&wasi.files, node, call.str_argument(path)?, follow_links)
}

pub(crate) fn path_create_directory(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let lookup = lookup(wasi, call, 0, 1, false)?;
    let (now, content) = (
        wasi.wall_time_ns(),
        InodeContent::Directory(BTreeMap::new()),
    );
    let files = &mut wasi.files;
    files.create(lookup.directory, lookup.new_name()?, content, now)?;
    Ok(())
}

pub(crate) fn path_filestat_get(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let follow_links = call.int(1) & FOLLOW != 0;
    let node = lookup(wasi, call, 0, 2, follow_links)?.existing()?;
    Ok(write_stat(&wasi.files, node, call, call.int(4))?)
}

pub(crate) fn path_filestat_set_times(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let follow_links = call.int(1) & FOLLOW != 0;
    let node = lookup(wasi, call, 0, 2, follow_links)?.existing()?;
    set_times(wasi, node, call.long(4), call.long(5), call.int(6))
}

pub(crate) fn path_link(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    // Reject a request to follow symbolic links. As on Linux, this call does not follow them.
    if call.int(1) & FOLLOW != 0 {
        return Err(Errno::Invalid.into());
    }
    let old = lookup(wasi, call, 0, 2, false)?;
    let new = lookup(wasi, call, 4, 5, false)?;
    let node = old.existing()?;
    if wasi.files.node(node)?.is_directory() {
        return Err(Errno::NotPermitted.into());
    }
    if node.tree() != new.directory.tree() {
        return Err(Errno::CrossDevice.into());
    }
    // A volume's file system has no hard links.
    if wasi.files.tree_mut(node)?.writeback.is_some() {
        return Err(Errno::NotSupported.into());
    }
    let name = new.new_name()?;
    if new.is_directory_wanted {
        return Err(Errno::NoEntry.into());
    }
    let now = wasi.wall_time_ns();
    let tree = wasi.files.tree_mut(node)?;
    Ok(tree.link(new.directory, name, node, now)?)
}

pub(crate) fn path_open(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let follow_links = call.int(1) & FOLLOW != 0;
    let (open_flags, rights) = (call.int(4), call.long(5));
    let has = |flag| open_flags & flag != 0;
    let flags = FdFlags::from_bits_truncate(call.int(7) as u16);
    if has(CREATE) && has(DIRECTORY) {
        return Err(Errno::Invalid.into());
    }
    // An exclusive create must not follow a dangling link, because the link's name already exists.
    let follow_links = follow_links && !(has(CREATE) && has(EXCLUSIVE));
    let lookup = lookup(wasi, call, 0, 2, follow_links)?;
    let node = match lookup.node {
        Some(_) if has(CREATE) && has(EXCLUSIVE) => return Err(Errno::Exists.into()),
        Some(node) => node,
        None if !has(CREATE) => return Err(Errno::NoEntry.into()),
        None if lookup.is_directory_wanted => return Err(Errno::IsDirectory.into()),
        None => {
            let now = wasi.wall_time_ns();
            let content = InodeContent::File(Vec::new());
            let files = &mut wasi.files;
            files.create(lookup.directory, &lookup.name, content, now)?
        }
    };
    let (can_read, can_write) = (rights & MAY_READ != 0, rights & MAY_WRITE != 0);
    let target = match &wasi.files.node(node)?.content {
        InodeContent::Link(_) => return Err(Errno::Loop.into()),
        InodeContent::Directory(_) if can_write || has(TRUNCATE) => {
            return Err(Errno::IsDirectory.into());
        }
        InodeContent::Directory(_) => DescriptorTarget::Directory {
            node,
            is_preopened: false,
        },
        InodeContent::File(_) if has(DIRECTORY) => return Err(Errno::NotDirectory.into()),
        InodeContent::File(_) => DescriptorTarget::File { node, offset: 0 },
    };
    if has(TRUNCATE) {
        let now = wasi.wall_time_ns();
        wasi.files.set_size(node, 0, now)?;
    }
    let number = wasi.descriptors.add(FileDescriptor {
        target,
        flags,
        can_read,
        can_write,
    })?;
    wasi.files.tree_mut(node)?.hold(node)?;
    Ok(call.write_u32(call.int(8), number)?)
}

pub(crate) fn path_readlink(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let lookup = lookup(wasi, call, 0, 1, false)?;
    let node = wasi.files.node(lookup.existing()?)?;
    let InodeContent::Link(target) = &node.content else {
        return Err(Errno::Invalid.into());
    };
    let count = target.len().min(call.int(4) as usize);
    call.write_bytes(call.int(3), &target.as_bytes()[..count])?;
    Ok(call.write_u32(call.int(5), count as u32)?)
}

pub(crate) fn path_remove_directory(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let lookup = lookup(wasi, call, 0, 1, false)?;
    if !wasi.files.entries(lookup.existing()?)?.is_empty() {
        return Err(Errno::NotEmpty.into());
    }
    if &*lookup.name == "." {
        return Err(Errno::Invalid.into());
    }
    let now = wasi.wall_time_ns();
    Ok(wasi.files.unlink(lookup.directory, &lookup.name, now)?)
}

pub(crate) fn path_unlink_file(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let lookup = lookup(wasi, call, 0, 1, false)?;
    if wasi.files.node(lookup.existing()?)?.is_directory() {
        return Err(Errno::IsDirectory.into());
    }
    if lookup.is_directory_wanted {
        return Err(Errno::NotDirectory.into());
    }
    let now = wasi.wall_time_ns();
    Ok(wasi.files.unlink(lookup.directory, &lookup.name, now)?)
}

pub(crate) fn path_symlink(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let lookup = lookup(wasi, call, 2, 3, false)?;
    let target = call.str_argument(0)?;
    if target.starts_with('/') {
        return Err(Errno::NotPermitted.into());
    }
    let (name, content) = (lookup.new_name()?, InodeContent::Link(target.into()));
    if lookup.is_directory_wanted {
        return Err(Errno::NoEntry.into());
    }
    let now = wasi.wall_time_ns();
    wasi.files.create(lookup.directory, name, content, now)?;
    Ok(())
}

pub(crate) fn path_rename(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let old = lookup(wasi, call, 0, 1, false)?;
    let new = lookup(wasi, call, 3, 4, false)?;
    let node = old.existing()?;
    if &*old.name == "." || &*new.name == "." {
        return Err(Errno::Invalid.into());
    }
    if node.tree() != new.directory.tree() {
        return Err(Errno::CrossDevice.into());
    }
    let is_directory = wasi.files.node(node)?.is_directory();
    if !is_directory && (old.is_directory_wanted || new.is_directory_wanted) {
        return Err(Errno::NotDirectory.into());
    }
    if is_directory && contains(wasi, node, new.directory)? {
        return Err(Errno::Invalid.into());
    }
    let now = wasi.wall_time_ns();
    if let Some(replaced) = new.node {
        if replaced == node {
            return Ok(());
        }
        let is_other_directory = wasi.files.node(replaced)?.is_directory();
        match (is_directory, is_other_directory) {
            (true, false) => return Err(Errno::NotDirectory.into()),
            (false, true) => return Err(Errno::IsDirectory.into()),
            (true, true) if !wasi.files.entries(replaced)?.is_empty() => {
                return Err(Errno::NotEmpty.into());
            }
            _ => wasi.files.unlink(new.directory, &new.name, now)?,
        }
    }
    let tree = wasi.files.tree_mut(node)?;
    tree.link(new.directory, &new.name, node, now)?;
    Ok(tree.unlink(old.directory, &old.name, now)?)
}

/// Whether `other` is `directory` or a descendant of it.
fn contains(wasi: &WasiContext, directory: InodeId, other: InodeId) -> Result<bool, Errno> {
    let mut below = Vec::from([directory]);
    while let Some(next) = below.pop() {
        if next == other {
            return Ok(true);
        }
        let entries = wasi.files.entries(next)?.values().copied();
        below.extend(
            entries.filter(|id| matches!(wasi.files.node(*id), Ok(it) if it.is_directory())),
        );
    }
    Ok(false)
}
