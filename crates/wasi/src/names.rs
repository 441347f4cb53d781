//! `path_...`: operations on files and directories by path.

use crate::context::{WasiContext, WasiResult};
use crate::descriptor::FdFlags;
use crate::files::{MAY_READ, MAY_WRITE, filestat, set_times, write_filestat};
use crate::filesystem::{OpenFlags, OpenOptions, PathAt};
use crate::guest::HostCall;

const FOLLOW: u32 = 1;

/// Reads the arguments with the indices `fd` and `path`. A bad descriptor is reported before a bad string.
fn path<'a>(
    wasi: &WasiContext,
    call: &'a HostCall,
    fd: usize,
    path: usize,
) -> WasiResult<PathAt<'a>> {
    wasi.descriptors.get(call.int(fd))?.directory()?;
    Ok((call.int(fd), call.str_argument(path)?))
}

pub(crate) fn path_create_directory(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    wasi.create_directory(path(wasi, call, 0, 1)?)
}

pub(crate) fn path_filestat_get<const SNAPSHOT: u8>(
    wasi: &mut WasiContext,
    call: &mut HostCall,
) -> WasiResult {
    let node = wasi.inode_at(path(wasi, call, 0, 2)?, call.int(1) & FOLLOW != 0)?;
    write_filestat::<SNAPSHOT>(filestat(wasi, node)?, call, call.int(4))
}

pub(crate) fn path_filestat_set_times(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let node = wasi.inode_at(path(wasi, call, 0, 2)?, call.int(1) & FOLLOW != 0)?;
    set_times(wasi, node, call.long(4), call.long(5), call.int(6))
}

pub(crate) fn path_link(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let (old, new) = (path(wasi, call, 0, 2)?, path(wasi, call, 4, 5)?);
    wasi.link(old, new, call.int(1) & FOLLOW != 0)
}

pub(crate) fn path_open(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let options = OpenOptions {
        open_flags: OpenFlags::from_bits_truncate(call.int(4)),
        flags: FdFlags::from_bits_truncate(call.int(7) as u16),
        follow_links: call.int(1) & FOLLOW != 0,
        can_read: call.long(5) & MAY_READ != 0,
        can_write: call.long(5) & MAY_WRITE != 0,
    };
    let number = wasi.open(path(wasi, call, 0, 2)?, options)?;
    Ok(call.write_u32(call.int(8), number)?)
}

pub(crate) fn path_readlink(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let target = wasi.read_link(path(wasi, call, 0, 1)?)?;
    let count = target.len().min(call.int(4) as usize);
    call.write_bytes(call.int(3), &target.as_bytes()[..count])?;
    Ok(call.write_u32(call.int(5), count as u32)?)
}

pub(crate) fn path_remove_directory(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    wasi.remove_directory(path(wasi, call, 0, 1)?)
}

pub(crate) fn path_unlink_file(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    wasi.unlink_file(path(wasi, call, 0, 1)?)
}

pub(crate) fn path_symlink(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let path = path(wasi, call, 2, 3)?;
    wasi.symlink(call.str_argument(0)?, path)
}

pub(crate) fn path_rename(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    wasi.rename(path(wasi, call, 0, 1)?, path(wasi, call, 3, 4)?)
}
