//! `fd_...`: operations on open files and directories.

use crate::context::{WasiContext, WasiResult, WasiStop};
use crate::descriptor::{DescriptorTarget, FdFlags};
use crate::errno::Errno;
use crate::filesystem::FileType;
use crate::guest::{GuestMemory, GuestSlice, copy_prefix};
use crate::tree::InodeId;
use core::mem::take;

const ENTRY_BYTES: usize = 24;
/// A host call cannot be preempted, so a transfer on a volume ends the slice after this many bytes.
const BYTES_PER_SLICE: usize = 4 << 20;

const CHARACTER_DEVICE: u8 = 2;
const DIRECTORY: u8 = 3;
const REGULAR_FILE: u8 = 4;
const SOCKET: u8 = 6;
const SYMBOLIC_LINK: u8 = 7;

pub(crate) const MAY_READ: u64 = 1 << 1;
pub(crate) const MAY_WRITE: u64 = 1 << 6;
const FILE_RIGHTS: u64 = 0x08e0_01bd;
const DIRECTORY_RIGHTS: u64 = 0x07b7_fe19;
const SOCKET_RIGHTS: u64 = 0x3820_0008;

const SET_ACCESSED: u32 = 1;
const SET_ACCESSED_NOW: u32 = 2;
const SET_MODIFIED: u32 = 4;
const SET_MODIFIED_NOW: u32 = 8;

pub(crate) fn fd_close(wasi: &mut WasiContext, _: &mut GuestMemory, fd: u32) -> WasiResult {
    let closed = wasi.descriptors.remove(fd)?;
    wasi.on_closed(closed);
    Ok(())
}

pub(crate) fn fd_renumber(
    wasi: &mut WasiContext,
    _: &mut GuestMemory,
    fd: u32,
    to: u32,
) -> WasiResult {
    wasi.descriptors.get(fd)?;
    if fd != to {
        let closed = wasi.descriptors.renumber(fd, to)?;
        wasi.on_closed(closed);
    }
    Ok(())
}

pub(crate) fn fd_fdstat_get(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    fdstat_out: u32,
) -> WasiResult {
    let descriptor = wasi.descriptors.get(fd)?;
    let (kind, mut rights) = match descriptor.target {
        DescriptorTarget::Input
        | DescriptorTarget::Output
        | DescriptorTarget::ErrorOutput
        | DescriptorTarget::Response => (CHARACTER_DEVICE, 0),
        DescriptorTarget::File { .. } => (REGULAR_FILE, FILE_RIGHTS),
        DescriptorTarget::Directory { .. } => (DIRECTORY, DIRECTORY_RIGHTS),
        DescriptorTarget::Listener(_) | DescriptorTarget::Connection(_) => (SOCKET, SOCKET_RIGHTS),
    };

    if kind != DIRECTORY {
        rights |= if descriptor.can_read { MAY_READ } else { 0 };
        rights |= if descriptor.can_write { MAY_WRITE } else { 0 };
    }
    let inherited = match kind {
        DIRECTORY => DIRECTORY_RIGHTS | FILE_RIGHTS | MAY_READ | MAY_WRITE,
        _ => 0,
    };

    let mut bytes = [0; 24];
    bytes[0] = kind;
    bytes[2..4].copy_from_slice(&descriptor.flags.bits().to_le_bytes());
    bytes[8..16].copy_from_slice(&rights.to_le_bytes());
    bytes[16..].copy_from_slice(&inherited.to_le_bytes());
    Ok(memory.write_bytes(fdstat_out, &bytes)?)
}

pub(crate) fn fd_fdstat_set_flags(
    wasi: &mut WasiContext,
    _: &mut GuestMemory,
    fd: u32,
    flags: u32,
) -> WasiResult {
    let flags = u16::try_from(flags).map_err(|_| Errno::Invalid)?;
    let flags = FdFlags::from_bits(flags).ok_or(Errno::Invalid)?;
    wasi.descriptors.get_mut(fd)?.flags = flags;
    Ok(())
}

pub(crate) fn fd_advise(
    wasi: &mut WasiContext,
    _: &mut GuestMemory,
    fd: u32,
    _offset: u64,
    _len: u64,
    advice: u32,
) -> WasiResult {
    wasi.file(fd)?;
    match advice {
        0..=5 => Ok(()),
        _ => Err(Errno::Invalid.into()),
    }
}

pub(crate) fn fd_sync(wasi: &mut WasiContext, _: &mut GuestMemory, fd: u32) -> WasiResult {
    let descriptor = wasi.descriptors.get(fd)?;
    sync(wasi, descriptor.target.node().ok_or(Errno::Invalid)?)
}

fn sync(wasi: &mut WasiContext, node: InodeId) -> WasiResult {
    let mut version = wasi.sync_version;
    let result = wasi.sync(node, &mut version);
    wasi.sync_version = version;
    result
}

pub(crate) fn fd_allocate(
    wasi: &mut WasiContext,
    _: &mut GuestMemory,
    fd: u32,
    offset: u64,
    len: u64,
) -> WasiResult {
    let node = wasi.writable_file(fd)?;
    let end = offset.checked_add(len);
    let end = end.ok_or(Errno::FileTooBig)?;
    if len == 0 {
        return Err(Errno::Invalid.into());
    }
    // A copy-on-write pool cannot promise that a later write will fit.
    if node.tree() > 0 {
        return Err(Errno::NotSupported.into());
    }
    if end > wasi.stat(node)?.size {
        wasi.set_size(node, end)?;
    }
    Ok(())
}

pub(crate) fn fd_filestat_set_size(
    wasi: &mut WasiContext,
    _: &mut GuestMemory,
    fd: u32,
    size: u64,
) -> WasiResult {
    let node = wasi.writable_file(fd)?;
    wasi.set_size(node, size)
}

pub(crate) fn fd_filestat_get<const SNAPSHOT: u8>(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    filestat_out: u32,
) -> WasiResult {
    let of_kind = |kind| [0, 0, u64::from(kind), 0, 0, 0, 0, 0];
    let fields = match wasi.descriptors.get(fd)?.target {
        DescriptorTarget::File { node, .. } | DescriptorTarget::Directory { node, .. } => {
            filestat(wasi, node)?
        }
        DescriptorTarget::Listener(_) | DescriptorTarget::Connection(_) => of_kind(SOCKET),
        _ => of_kind(CHARACTER_DEVICE),
    };
    write_filestat::<SNAPSHOT>(fields, memory, filestat_out)
}

pub(crate) fn filestat(wasi: &WasiContext, id: InodeId) -> WasiResult<[u64; 8]> {
    let stat = wasi.stat(id)?;
    Ok([
        u64::from(id.tree()) + 1,
        id.number(),
        u64::from(kind(stat.file_type)),
        u64::from(stat.link_count),
        stat.size,
        stat.times.accessed,
        stat.times.modified,
        stat.times.changed,
    ])
}

pub(crate) fn write_filestat<const SNAPSHOT: u8>(
    mut fields: [u64; 8],
    memory: &mut GuestMemory,
    at: u32,
) -> WasiResult {
    let mut count = fields.len();
    if SNAPSHOT == 0 {
        // The link count has 32 bits, and shares a word with the type.
        fields[2] |= fields[3] << 32;
        fields.copy_within(4.., 3);
        count -= 1;
    }
    Ok(memory.write_bytes(at, fields.map(u64::to_le_bytes)[..count].as_flattened())?)
}

const fn kind(file_type: FileType) -> u8 {
    match file_type {
        FileType::File => REGULAR_FILE,
        FileType::Directory => DIRECTORY,
        FileType::Link => SYMBOLIC_LINK,
    }
}

pub(crate) fn fd_filestat_set_times(
    wasi: &mut WasiContext,
    _: &mut GuestMemory,
    fd: u32,
    atim: u64,
    mtim: u64,
    fst_flags: u32,
) -> WasiResult {
    let node = wasi.inode(fd)?;
    set_times(wasi, node, atim, mtim, fst_flags)
}

pub(crate) fn set_times(
    wasi: &mut WasiContext,
    node: InodeId,
    accessed: u64,
    modified: u64,
    which: u32,
) -> WasiResult {
    let both = |one, other| which & one != 0 && which & other != 0;
    if both(SET_ACCESSED, SET_ACCESSED_NOW) || both(SET_MODIFIED, SET_MODIFIED_NOW) {
        return Err(Errno::Invalid.into());
    }
    let now = wasi.wall_time_ns();
    let choose = |set, set_now, new| match which {
        _ if which & set != 0 => Some(new),
        _ => (which & set_now != 0).then_some(now),
    };
    let accessed = choose(SET_ACCESSED, SET_ACCESSED_NOW, accessed);
    let modified = choose(SET_MODIFIED, SET_MODIFIED_NOW, modified);
    wasi.set_times(node, accessed, modified)
}

pub(crate) fn fd_pread(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    iovs: GuestSlice,
    offset: u64,
    nread_out: u32,
) -> WasiResult {
    let count = read_file(wasi, memory, fd, iovs, offset)?;
    Ok(memory.write_u32(nread_out, count)?)
}

pub(crate) fn fd_pwrite(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    iovs: GuestSlice,
    offset: u64,
    nwritten_out: u32,
) -> WasiResult {
    let count = write_file(wasi, memory, fd, iovs, Some(offset))?;
    Ok(memory.write_u32(nwritten_out, count)?)
}

pub(crate) fn read_file(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    iovs: GuestSlice,
    offset: u64,
) -> WasiResult<u32> {
    let node = wasi.readable_file(fd)?;
    transfer(wasi, memory, iovs, node, |wasi, done, into| {
        wasi.read_at(node, offset + done, into)
    })?;
    Ok(take(&mut wasi.transferred) as u32)
}

/// Writes at `offset`, or appends if that is `None`.
pub(crate) fn write_file(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    iovs: GuestSlice,
    offset: Option<u64>,
) -> WasiResult<u32> {
    let node = wasi.writable_file(fd)?;
    if wasi.sync_version.is_none() {
        transfer(wasi, memory, iovs, node, |wasi, done, bytes| {
            wasi.write_at(node, offset.map(|it| it + done), bytes)
        })?;
    }
    if wasi.descriptors.get(fd)?.is_synced() {
        sync(wasi, node)?;
    }
    Ok(take(&mut wasi.transferred) as u32)
}

/// Transfers all buffers of a call, however often it blocks: programs take a short count for the end of the file or of
/// the disk. The count is in `wasi.transferred`.
fn transfer(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    iovs: GuestSlice,
    node: InodeId,
    mut step: impl FnMut(&mut WasiContext, u64, &mut [u8]) -> WasiResult<usize>,
) -> WasiResult {
    let mut position = 0;
    let pause_at = wasi.transferred + BYTES_PER_SLICE;
    let result = memory.for_each_iovec(iovs, |buffer| {
        let length = buffer.len().min(i32::MAX as usize - position);
        while let Some(rest @ [_, ..]) = buffer.get_mut(wasi.transferred - position..length) {
            if node.tree() > 0 && wasi.transferred >= pause_at {
                return Err(WasiStop::Blocked(Some(wasi.now())));
            }
            match step(wasi, wasi.transferred as u64, rest)? {
                0 => return Ok(0),
                count => wasi.transferred += count,
            }
        }
        position += length;
        Ok(length)
    });
    match result {
        Err(WasiStop::Failed(_)) if wasi.transferred > 0 => Ok(()),
        result => result.map(drop),
    }
}

pub(crate) fn fd_seek<const SNAPSHOT: u8>(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    delta: u64,
    whence: u32,
    offset_out: u32,
) -> WasiResult {
    let (node, offset) = wasi.file(fd)?;
    let start = match (SNAPSHOT, whence) {
        (1, 0) | (0, 2) => 0,
        (1, 1) | (0, 0) => offset,
        (1, 2) | (0, 1) => wasi.stat(node)?.size,
        _ => return Err(Errno::Invalid.into()),
    };
    let offset = start.checked_add_signed(delta as i64);
    let offset = offset.filter(|offset| i64::try_from(*offset).is_ok());
    let offset = offset.ok_or(Errno::Invalid)?;
    wasi.descriptors.get_mut(fd)?.target = DescriptorTarget::File { node, offset };
    Ok(memory.write_u64(offset_out, offset)?)
}

pub(crate) fn fd_tell(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    offset_out: u32,
) -> WasiResult {
    let (_, offset) = wasi.file(fd)?;
    Ok(memory.write_u64(offset_out, offset)?)
}

/// Lists a directory, starting at the position given by the cookie. The last entry is truncated if it does not fit in
/// the buffer.
pub(crate) fn fd_readdir(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    buf: GuestSlice,
    cookie: u64,
    bufused_out: u32,
) -> WasiResult {
    let node = wasi.descriptors.get(fd)?.directory()?;
    let first = usize::try_from(cookie).map_err(|_| Errno::Invalid)?;
    let buffer = memory.bytes_mut(buf.address, buf.length)?;

    let own = [(".", node), ("..", node)];
    let entries = wasi.files.entries(node)?.iter();
    let entries = own
        .into_iter()
        .chain(entries.map(|(name, id)| (&**name, *id)));

    let mut used = 0;
    for (index, (name, id)) in entries.enumerate().skip(first) {
        let mut entry = [0; ENTRY_BYTES];
        entry[..8].copy_from_slice(&(index as u64 + 1).to_le_bytes());
        entry[8..16].copy_from_slice(&id.number().to_le_bytes());
        entry[16..20].copy_from_slice(&(name.len() as u32).to_le_bytes());
        entry[20] = kind(wasi.stat(id)?.file_type);
        used += copy_prefix(&entry, &mut buffer[used..]);
        used += copy_prefix(name.as_bytes(), &mut buffer[used..]);
        if used == buffer.len() {
            break;
        }
    }
    Ok(memory.write_u32(bufused_out, used as u32)?)
}

const PREOPEN_DIRECTORY: u8 = 0;
/// The preopen type reported for a port. WASI does not define it, so libraries skip to the following directories.
const PREOPEN_PORT: u8 = 1;

pub(crate) fn fd_prestat_get(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    prestat_out: u32,
) -> WasiResult {
    let (kind, length) = match wasi.descriptors.get(fd)?.target {
        DescriptorTarget::Directory {
            node,
            is_preopened: true,
        } => (PREOPEN_DIRECTORY, wasi.files.name_of(node).len()),
        DescriptorTarget::Listener(_) => (PREOPEN_PORT, 0),
        _ => return Err(Errno::BadDescriptor.into()),
    };
    let mut bytes = [0; 8];
    bytes[0] = kind;
    bytes[4..].copy_from_slice(&(length as u32).to_le_bytes());
    Ok(memory.write_bytes(prestat_out, &bytes)?)
}

pub(crate) fn fd_prestat_dir_name(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    path: GuestSlice,
) -> WasiResult {
    match wasi.descriptors.get(fd)?.target {
        DescriptorTarget::Directory {
            node,
            is_preopened: true,
        } => {
            let name = wasi.files.name_of(node).as_bytes();
            if name.len() <= path.length as usize {
                Ok(memory.write_bytes(path.address, name)?)
            } else {
                Err(Errno::NameTooLong.into())
            }
        }
        _ => Err(Errno::BadDescriptor.into()),
    }
}
