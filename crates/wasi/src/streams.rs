//! `fd_read`, `fd_write`, and sockets.

use crate::context::{WasiContext, WasiResult, WasiStop};
use crate::descriptor::{DescriptorTarget, FdFlags, FileDescriptor};
use crate::errno::Errno;
use crate::files::{read_file, write_file};
use crate::guest::{HostCall, copy_prefix};

const RECV_PEEK: u32 = 1;
const SHUTDOWN_WRITE: u32 = 2;

pub(crate) fn fd_read(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let count = read(wasi, call)?;
    Ok(call.write_u32(call.int(3), count)?)
}

fn read(wasi: &mut WasiContext, call: &mut HostCall) -> Result<u32, WasiStop> {
    let descriptor = wasi.descriptors.get(call.int(0))?;
    match descriptor.target {
        DescriptorTarget::Directory { .. } => Err(Errno::IsDirectory.into()),
        _ if !descriptor.can_read => Err(Errno::BadDescriptor.into()),
        DescriptorTarget::Input => call.for_each_iovec(|into| Ok(wasi.exchange.read(into))),
        DescriptorTarget::Output | DescriptorTarget::Response | DescriptorTarget::Listener(_) => {
            Err(Errno::BadDescriptor.into())
        }
        DescriptorTarget::Connection(index) => {
            let connection = wasi.connections.get(index)?;
            if !connection.is_readable() {
                return Err(wait(descriptor));
            }
            call.for_each_iovec(|into| Ok(connection.read(into)))
        }
        DescriptorTarget::File { node, offset } => {
            let count = read_file(wasi, call, offset)?;
            let offset = offset + u64::from(count);
            wasi.descriptors.get_mut(call.int(0))?.target = DescriptorTarget::File { node, offset };
            Ok(count)
        }
    }
}

pub(crate) fn fd_write(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let count = write(wasi, call)?;
    Ok(call.write_u32(call.int(3), count)?)
}

fn write(wasi: &mut WasiContext, call: &mut HostCall) -> Result<u32, WasiStop> {
    let descriptor = wasi.descriptors.get(call.int(0))?;
    match descriptor.target {
        DescriptorTarget::Directory { .. } => Err(Errno::IsDirectory.into()),
        _ if !descriptor.can_write => Err(Errno::BadDescriptor.into()),
        DescriptorTarget::Input | DescriptorTarget::Listener(_) => Err(Errno::BadDescriptor.into()),
        DescriptorTarget::Response => {
            call.for_each_iovec(|bytes| Ok(wasi.exchange.write(bytes)?))
        }
        DescriptorTarget::Output => {
            let count = call.for_each_iovec(|bytes| Ok(wasi.output.push_partial(bytes)))?;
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
            call.for_each_iovec(|bytes| Ok(connection.sent.push_partial(bytes)))
        }
        DescriptorTarget::File { node, offset } => {
            let offset = Some(offset).filter(|_| !descriptor.flags.contains(FdFlags::APPEND));
            let count = write_file(wasi, call, offset)?;
            let offset = offset.map_or(wasi.stat(node)?.size, |it| it + u64::from(count));
            wasi.descriptors.get_mut(call.int(0))?.target = DescriptorTarget::File { node, offset };
            Ok(count)
        }
    }
}

const fn wait(descriptor: FileDescriptor) -> WasiStop {
    match descriptor.flags.contains(FdFlags::NON_BLOCKING) {
        true => WasiStop::Failed(Errno::Again),
        false => WasiStop::Blocked(None),
    }
}

pub(crate) fn sock_accept(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let descriptor = wasi.descriptors.get(call.int(0))?;
    let DescriptorTarget::Listener(port) = descriptor.target else {
        return Err(Errno::NotSocket.into());
    };
    let number = match wasi.accept(port) {
        Err(WasiStop::Blocked(_)) => return Err(wait(descriptor)),
        result => result?,
    };
    wasi.descriptors.get_mut(number)?.flags = FdFlags::from_bits_truncate(call.int(1) as u16);
    Ok(call.write_u32(call.int(2), number)?)
}

pub(crate) fn sock_recv(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let descriptor = wasi.descriptors.get(call.int(0))?;
    let connection = wasi.connection(call.int(0))?;
    let count = match call.int(3) & RECV_PEEK != 0 {
        false => read(wasi, call)?,
        true if !connection.is_readable() => return Err(wait(descriptor)),
        true => {
            let mut rest = connection.received.front_slice();
            call.for_each_iovec(|into| {
                let count = copy_prefix(rest, into);
                rest = &rest[count..];
                Ok(count)
            })?
        }
    };
    call.write_u32(call.int(4), count)?;
    Ok(call.write_bytes(call.int(5), &[0, 0])?)
}

pub(crate) fn sock_send(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    wasi.connection(call.int(0))?;
    let count = write(wasi, call)?;
    Ok(call.write_u32(call.int(4), count)?)
}

pub(crate) fn sock_shutdown(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let connection = wasi.connection(call.int(0))?;
    connection.is_finished |= call.int(1) & SHUTDOWN_WRITE != 0;
    Ok(())
}
