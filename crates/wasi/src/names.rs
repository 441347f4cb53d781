//! `path_...`: operations on files and directories by path.

use crate::context::{WasiContext, WasiResult};
use crate::descriptor::FdFlags;
use crate::files::{MAY_READ, MAY_WRITE, filestat, set_times, write_filestat};
use crate::filesystem::{OpenFlags, OpenOptions, PathAt};
use crate::guest::{GuestMemory, GuestSlice};

const FOLLOW: u32 = 1;

/// Reads a path that is relative to `fd`. A bad descriptor is reported before a bad string.
fn path_at<'a>(
    wasi: &WasiContext,
    memory: &'a GuestMemory,
    fd: u32,
    path: GuestSlice,
) -> WasiResult<PathAt<'a>> {
    wasi.descriptors.get(fd)?.directory()?;
    Ok((fd, memory.read_str(path)?))
}

pub(crate) fn path_create_directory(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    path: GuestSlice,
) -> WasiResult {
    wasi.create_directory(path_at(wasi, memory, fd, path)?)
}

pub(crate) fn path_filestat_get<const SNAPSHOT: u8>(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    flags: u32,
    path: GuestSlice,
    filestat_out: u32,
) -> WasiResult {
    let node = wasi.inode_at(path_at(wasi, memory, fd, path)?, flags & FOLLOW != 0)?;
    write_filestat::<SNAPSHOT>(filestat(wasi, node)?, memory, filestat_out)
}

#[expect(clippy::too_many_arguments, reason = "the ABI defines them")]
pub(crate) fn path_filestat_set_times(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    flags: u32,
    path: GuestSlice,
    atim: u64,
    mtim: u64,
    fst_flags: u32,
) -> WasiResult {
    let node = wasi.inode_at(path_at(wasi, memory, fd, path)?, flags & FOLLOW != 0)?;
    set_times(wasi, node, atim, mtim, fst_flags)
}

pub(crate) fn path_link(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    old_fd: u32,
    old_flags: u32,
    old_path: GuestSlice,
    new_fd: u32,
    new_path: GuestSlice,
) -> WasiResult {
    let old = path_at(wasi, memory, old_fd, old_path)?;
    let new = path_at(wasi, memory, new_fd, new_path)?;
    wasi.link(old, new, old_flags & FOLLOW != 0)
}

#[expect(clippy::too_many_arguments, reason = "the ABI defines them")]
pub(crate) fn path_open(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    dirflags: u32,
    path: GuestSlice,
    oflags: u32,
    fs_rights_base: u64,
    _fs_rights_inheriting: u64,
    fdflags: u32,
    fd_out: u32,
) -> WasiResult {
    let options = OpenOptions {
        open_flags: OpenFlags::from_bits_truncate(oflags),
        flags: FdFlags::from_bits_truncate(fdflags as u16),
        follow_links: dirflags & FOLLOW != 0,
        can_read: fs_rights_base & MAY_READ != 0,
        can_write: fs_rights_base & MAY_WRITE != 0,
    };
    let number = wasi.open(path_at(wasi, memory, fd, path)?, options)?;
    Ok(memory.write_u32(fd_out, number)?)
}

pub(crate) fn path_readlink(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    path: GuestSlice,
    buf: GuestSlice,
    bufused_out: u32,
) -> WasiResult {
    let target = wasi.read_link(path_at(wasi, memory, fd, path)?)?;
    let count = target.len().min(buf.length as usize);
    memory.write_bytes(buf.address, &target.as_bytes()[..count])?;
    Ok(memory.write_u32(bufused_out, count as u32)?)
}

pub(crate) fn path_remove_directory(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    path: GuestSlice,
) -> WasiResult {
    wasi.remove_directory(path_at(wasi, memory, fd, path)?)
}

pub(crate) fn path_unlink_file(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    path: GuestSlice,
) -> WasiResult {
    wasi.unlink_file(path_at(wasi, memory, fd, path)?)
}

pub(crate) fn path_symlink(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    old_path: GuestSlice,
    fd: u32,
    new_path: GuestSlice,
) -> WasiResult {
    let path = path_at(wasi, memory, fd, new_path)?;
    wasi.symlink(memory.read_str(old_path)?, path)
}

pub(crate) fn path_rename(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    old_path: GuestSlice,
    new_fd: u32,
    new_path: GuestSlice,
) -> WasiResult {
    wasi.rename(
        path_at(wasi, memory, fd, old_path)?,
        path_at(wasi, memory, new_fd, new_path)?,
    )
}
