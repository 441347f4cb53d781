//! `fd_...`: operations on open files and directories.

use crate::context::{WasiContext, WasiResult, WasiStop};
use crate::descriptor::{DescriptorTarget, FdFlags};
use crate::errno::Errno;
use crate::filesystem::FileType;
use crate::guest::{HostCall, copy_prefix};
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

pub(crate) fn fd_close(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let closed = wasi.descriptors.remove(call.int(0))?;
    wasi.on_closed(closed);
    Ok(())
}

pub(crate) fn fd_renumber(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let (from, to) = (call.int(0), call.int(1));
    wasi.descriptors.get(from)?;
    if from != to {
        let closed = wasi.descriptors.renumber(from, to)?;
        wasi.on_closed(closed);
    }
    Ok(())
}

pub(crate) fn fd_fdstat_get(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let descriptor = wasi.descriptors.get(call.int(0))?;
    let (kind, mut rights) = match descriptor.target {
        DescriptorTarget::Input | DescriptorTarget::Output | DescriptorTarget::Response => {
            (CHARACTER_DEVICE, 0)
        }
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
    Ok(call.write_bytes(call.int(1), &bytes)?)
}

pub(crate) fn fd_fdstat_set_flags(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let flags = u16::try_from(call.int(1)).map_err(|_| Errno::Invalid)?;
    let flags = FdFlags::from_bits(flags).ok_or(Errno::Invalid)?;
    wasi.descriptors.get_mut(call.int(0))?.flags = flags;
    Ok(())
}

pub(crate) fn fd_advise(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    wasi.file(call.int(0))?;
    match call.int(3) {
        0..=5 => Ok(()),
        _ => Err(Errno::Invalid.into()),
    }
}

pub(crate) fn fd_sync(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let descriptor = wasi.descriptors.get(call.int(0))?;
    sync(wasi, descriptor.target.node().ok_or(Errno::Invalid)?)
}

fn sync(wasi: &mut WasiContext, node: InodeId) -> WasiResult {
    let mut version = wasi.sync_version;
    let result = wasi.sync(node, &mut version);
    wasi.sync_version = version;
    result
}

pub(crate) fn fd_allocate(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let node = wasi.writable_file(call.int(0))?;
    let end = call.long(1).checked_add(call.long(2));
    let end = end.ok_or(Errno::FileTooBig)?;
    if call.long(2) == 0 {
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

pub(crate) fn fd_filestat_set_size(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let node = wasi.writable_file(call.int(0))?;
    wasi.set_size(node, call.long(1))
}

pub(crate) fn fd_filestat_get<const SNAPSHOT: u8>(
    wasi: &mut WasiContext,
    call: &mut HostCall,
) -> WasiResult {
    let of_kind = |kind| [0, 0, u64::from(kind), 0, 0, 0, 0, 0];
    let fields = match wasi.descriptors.get(call.int(0))?.target {
        DescriptorTarget::File { node, .. } | DescriptorTarget::Directory { node, .. } => {
            filestat(wasi, node)?
        }
        DescriptorTarget::Listener(_) | DescriptorTarget::Connection(_) => of_kind(SOCKET),
        _ => of_kind(CHARACTER_DEVICE),
    };
    write_filestat::<SNAPSHOT>(fields, call, call.int(1))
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
    call: &mut HostCall,
    at: u32,
) -> WasiResult {
    let mut count = fields.len();
    if SNAPSHOT == 0 {
        // The link count has 32 bits, and shares a word with the type.
        fields[2] |= fields[3] << 32;
        fields.copy_within(4.., 3);
        count -= 1;
    }
    Ok(call.write_bytes(at, fields.map(u64::to_le_bytes)[..count].as_flattened())?)
}

const fn kind(file_type: FileType) -> u8 {
    match file_type {
        FileType::File => REGULAR_FILE,
        FileType::Directory => DIRECTORY,
        FileType::Link => SYMBOLIC_LINK,
    }
}

pub(crate) fn fd_filestat_set_times(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let node = wasi.inode(call.int(0))?;
    set_times(wasi, node, call.long(1), call.long(2), call.int(3))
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

pub(crate) fn fd_pread(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let count = read_file(wasi, call, call.long(3))?;
    Ok(call.write_u32(call.int(4), count)?)
}

pub(crate) fn fd_pwrite(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let count = write_file(wasi, call, Some(call.long(3)))?;
    Ok(call.write_u32(call.int(4), count)?)
}

pub(crate) fn read_file(
    wasi: &mut WasiContext,
    call: &mut HostCall,
    offset: u64,
) -> WasiResult<u32> {
    let node = wasi.readable_file(call.int(0))?;
    transfer(wasi, call, node, |wasi, done, into| {
        wasi.read_at(node, offset + done, into)
    })?;
    Ok(take(&mut wasi.transferred) as u32)
}

/// Writes at `offset`, or appends if that is `None`.
pub(crate) fn write_file(
    wasi: &mut WasiContext,
    call: &mut HostCall,
    offset: Option<u64>,
) -> WasiResult<u32> {
    let node = wasi.writable_file(call.int(0))?;
    if wasi.sync_version.is_none() {
        transfer(wasi, call, node, |wasi, done, bytes| {
            wasi.write_at(node, offset.map(|it| it + done), bytes)
        })?;
    }
    if wasi.descriptors.get(call.int(0))?.is_synced() {
        sync(wasi, node)?;
    }
    Ok(take(&mut wasi.transferred) as u32)
}

/// Transfers all buffers of a call, however often it blocks: programs take a short count for the end of the file or of
/// the disk. The count is in `wasi.transferred`.
fn transfer(
    wasi: &mut WasiContext,
    call: &mut HostCall,
    node: InodeId,
    mut step: impl FnMut(&mut WasiContext, u64, &mut [u8]) -> WasiResult<usize>,
) -> WasiResult {
    let (mut position, pause_at) = (0, wasi.transferred + BYTES_PER_SLICE);
    let result = call.for_each_iovec(|buffer| {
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
    call: &mut HostCall,
) -> WasiResult {
    let (node, offset) = wasi.file(call.int(0))?;
    let start = match (SNAPSHOT, call.int(2)) {
        (1, 0) | (0, 2) => 0,
        (1, 1) | (0, 0) => offset,
        (1, 2) | (0, 1) => wasi.stat(node)?.size,
        _ => return Err(Errno::Invalid.into()),
    };
    let offset = start.checked_add_signed(call.long(1) as i64);
    let offset = offset.filter(|offset| i64::try_from(*offset).is_ok());
    let offset = offset.ok_or(Errno::Invalid)?;
    wasi.descriptors.get_mut(call.int(0))?.target = DescriptorTarget::File { node, offset };
    Ok(call.write_u64(call.int(3), offset)?)
}

pub(crate) fn fd_tell(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let (_, offset) = wasi.file(call.int(0))?;
    Ok(call.write_u64(call.int(1), offset)?)
}

/// Lists a directory, starting at the position given by the cookie. The last entry is truncated if it does not fit in
/// the buffer.
pub(crate) fn fd_readdir(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let node = wasi.descriptors.get(call.int(0))?.directory()?;
    let first = usize::try_from(call.long(3)).map_err(|_| Errno::Invalid)?;
    let buffer = call.bytes_mut(call.int(1), call.int(2))?;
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
    Ok(call.write_u32(call.int(4), used as u32)?)
}

const PREOPEN_DIRECTORY: u8 = 0;
/// The preopen type reported for a port. WASI does not define it, so libraries skip to the following directories.
const PREOPEN_PORT: u8 = 1;

pub(crate) fn fd_prestat_get(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let (kind, length) = match wasi.descriptors.get(call.int(0))?.target {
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
    Ok(call.write_bytes(call.int(1), &bytes)?)
}

pub(crate) fn fd_prestat_dir_name(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    match wasi.descriptors.get(call.int(0))?.target {
        DescriptorTarget::Directory {
            node,
            is_preopened: true,
        } => {
            let name = wasi.files.name_of(node).as_bytes();
            match name.len() <= call.int(2) as usize {
                true => Ok(call.write_bytes(call.int(1), name)?),
                false => Err(Errno::NameTooLong.into()),
            }
        }
        _ => Err(Errno::BadDescriptor.into()),
    }
}
