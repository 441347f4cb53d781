//! `fd_read`, `fd_write`, and sockets.

use crate::context::{WasiContext, WasiResult, WasiStop};
use crate::descriptor::{DescriptorTarget, FdFlags, FileDescriptor};
use crate::errno::Errno;
use crate::files::{read_file, write_file};
use crate::guest::{GuestMemory, GuestSlice, copy_prefix};

const RECV_PEEK: u32 = 1;
const SHUTDOWN_WRITE: u32 = 2;

pub(crate) fn fd_read(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    iovs: GuestSlice,
    nread_out: u32,
) -> WasiResult {
    let count = read(wasi, memory, fd, iovs)?;
    Ok(memory.write_u32(nread_out, count)?)
}

fn read(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    iovs: GuestSlice,
) -> Result<u32, WasiStop> {
    let descriptor = wasi.descriptors.get(fd)?;
    match descriptor.target {
        DescriptorTarget::Directory { .. } => Err(Errno::IsDirectory.into()),
        _ if !descriptor.can_read => Err(Errno::BadDescriptor.into()),
        DescriptorTarget::Input if wasi.lacks_input() => Err(wait(descriptor)),
        DescriptorTarget::Input => memory.for_each_iovec(iovs, |into| Ok(wasi.exchange.read(into))),
        DescriptorTarget::Output
        | DescriptorTarget::ErrorOutput
        | DescriptorTarget::Response
        | DescriptorTarget::Listener(_) => Err(Errno::BadDescriptor.into()),
        DescriptorTarget::Connection(index) => {
            let connection = wasi.connections.get(index)?;
            if !connection.is_readable() {
                return Err(wait(descriptor));
            }
            memory.for_each_iovec(iovs, |into| Ok(connection.read(into)))
        }
        DescriptorTarget::File { node, offset } => {
            let count = read_file(wasi, memory, fd, iovs, offset)?;
            let offset = offset + u64::from(count);
            wasi.descriptors.get_mut(fd)?.target = DescriptorTarget::File { node, offset };
            Ok(count)
        }
    }
}

pub(crate) fn fd_write(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    iovs: GuestSlice,
    nwritten_out: u32,
) -> WasiResult {
    let count = write(wasi, memory, fd, iovs)?;
    Ok(memory.write_u32(nwritten_out, count)?)
}

fn write(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    iovs: GuestSlice,
) -> Result<u32, WasiStop> {
    let descriptor = wasi.descriptors.get(fd)?;
    match descriptor.target {
        DescriptorTarget::Directory { .. } => Err(Errno::IsDirectory.into()),
        _ if !descriptor.can_write => Err(Errno::BadDescriptor.into()),
        DescriptorTarget::Input | DescriptorTarget::Listener(_) => Err(Errno::BadDescriptor.into()),
        DescriptorTarget::Response => {
            memory.for_each_iovec(iovs, |bytes| Ok(wasi.exchange.write(bytes)?))
        }
        DescriptorTarget::Output | DescriptorTarget::ErrorOutput => {
            let is_error = descriptor.target == DescriptorTarget::ErrorOutput;
            let count =
                memory.for_each_iovec(iovs, |bytes| Ok(wasi.write_output(is_error, bytes)))?;
            match count {
                0 if wasi.output.free_space() == 0 => Err(wait(descriptor)),
                _ => Ok(count),
            }
        }
        DescriptorTarget::Connection(index) => {
            let connection = wasi.connections.get(index)?;
            if connection.is_broken || connection.is_finished {
                return Err(Errno::BrokenPipe.into());
            }
            if connection.sent.free_space() == 0 {
                return Err(wait(descriptor));
            }
            memory.for_each_iovec(iovs, |bytes| Ok(connection.sent.push_partial(bytes)))
        }
        DescriptorTarget::File { node, offset } => {
            let offset = (!descriptor.flags.contains(FdFlags::APPEND)).then_some(offset);
            let count = write_file(wasi, memory, fd, iovs, offset)?;
            let offset = offset.map_or(wasi.stat(node)?.size, |it| it + u64::from(count));
            wasi.descriptors.get_mut(fd)?.target = DescriptorTarget::File { node, offset };
            Ok(count)
        }
    }
}

const fn wait(descriptor: FileDescriptor) -> WasiStop {
    if descriptor.flags.contains(FdFlags::NON_BLOCKING) {
        WasiStop::Failed(Errno::Again)
    } else {
        WasiStop::Blocked(None)
    }
}

pub(crate) fn sock_accept(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    flags: u32,
    fd_out: u32,
) -> WasiResult {
    let descriptor = wasi.descriptors.get(fd)?;
    let DescriptorTarget::Listener(port) = descriptor.target else {
        return Err(Errno::NotSocket.into());
    };
    let number = match wasi.accept(port) {
        Err(WasiStop::Blocked(_)) => return Err(wait(descriptor)),
        result => result?,
    };
    wasi.descriptors.get_mut(number)?.flags = FdFlags::from_bits_truncate(flags as u16);
    Ok(memory.write_u32(fd_out, number)?)
}

pub(crate) fn sock_recv(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    ri_data: GuestSlice,
    ri_flags: u32,
    datalen_out: u32,
    flags_out: u32,
) -> WasiResult {
    let descriptor = wasi.descriptors.get(fd)?;
    let connection = wasi.connection(fd)?;
    let count = if ri_flags & RECV_PEEK == 0 {
        read(wasi, memory, fd, ri_data)?
    } else if !connection.is_readable() {
        return Err(wait(descriptor));
    } else {
        let mut rest = connection.received.front_slice();
        memory.for_each_iovec(ri_data, |into| {
            let count = copy_prefix(rest, into);
            rest = &rest[count..];
            Ok(count)
        })?
    };
    memory.write_u32(datalen_out, count)?;
    Ok(memory.write_bytes(flags_out, &[0, 0])?)
}

pub(crate) fn sock_send(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    fd: u32,
    si_data: GuestSlice,
    _si_flags: u32,
    datalen_out: u32,
) -> WasiResult {
    wasi.connection(fd)?;
    let count = write(wasi, memory, fd, si_data)?;
    Ok(memory.write_u32(datalen_out, count)?)
}

pub(crate) fn sock_shutdown(
    wasi: &mut WasiContext,
    _: &mut GuestMemory,
    fd: u32,
    how: u32,
) -> WasiResult {
    let connection = wasi.connection(fd)?;
    connection.is_finished |= how & SHUTDOWN_WRITE != 0;
    Ok(())
}
