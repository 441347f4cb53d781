//! `fd_read`, `fd_write`, and sockets.

use crate::Arguments;
use crate::descriptor::{Descriptor, Flags, Target};
use crate::errno::Errno;
use crate::guest::Guest;
use crate::world::{Outcome, Stop, World};

const IS_PEEKED: u32 = 1;
const HOW_WRITE: u32 = 2;

pub fn fd_read(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let count = read(world, guest, call)?;
    Ok(guest.set_u32(call.int(3), count)?)
}

fn read(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Result<u32, Stop> {
    let pieces = (call.int(1), call.int(2));
    let descriptor = world.open.get(call.int(0))?;
    match descriptor.target {
        Target::Directory { .. } => Err(Errno::IsDirectory.into()),
        _ if !descriptor.can_read => Err(Errno::BadDescriptor.into()),
        Target::Input => Ok(guest.scatter(pieces, |into| Ok(world.exchange.read(into)))?),
        Target::Output | Target::Response | Target::Listener(_) => Err(Errno::BadDescriptor.into()),
        Target::Connection(index) => {
            let connection = world.connections.get(index)?;
            if !connection.is_readable() {
                return Err(wait(descriptor));
            }
            Ok(guest.scatter(pieces, |into| Ok(connection.read(into)))?)
        }
        Target::File { node, mut offset } => {
            let count = guest.scatter(pieces, |into| {
                let count = world.files.read(node, offset, into)?;
                offset += count as u64;
                Ok(count)
            })?;
            world.open.get_mut(call.int(0))?.target = Target::File { node, offset };
            Ok(count)
        }
    }
}

pub fn fd_write(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let count = write(world, guest, call)?;
    Ok(guest.set_u32(call.int(3), count)?)
}

fn write(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Result<u32, Stop> {
    let pieces = (call.int(1), call.int(2));
    let descriptor = world.open.get(call.int(0))?;
    match descriptor.target {
        Target::Directory { .. } => Err(Errno::IsDirectory.into()),
        _ if !descriptor.can_write => Err(Errno::BadDescriptor.into()),
        Target::Input | Target::Listener(_) => Err(Errno::BadDescriptor.into()),
        Target::Response => Ok(guest.gather(pieces, |bytes| world.exchange.write(bytes))?),
        Target::Output => {
            let count = guest.gather(pieces, |bytes| Ok(world.output.push_some(bytes)))?;
            match count {
                0 if world.output.space() == 0 => Err(wait(descriptor)),
                _ => Ok(count),
            }
        }
        Target::Connection(index) => {
            let connection = world.connections.get(index)?;
            if connection.is_broken || connection.is_finished {
                return Err(Errno::BrokenPipe.into());
            }
            if connection.sent.space() == 0 {
                return Err(wait(descriptor));
            }
            Ok(guest.gather(pieces, |bytes| Ok(connection.sent.push_some(bytes)))?)
        }
        Target::File { node, mut offset } => {
            if descriptor.flags.contains(Flags::APPEND) {
                offset = world.files.node(node)?.size();
            }
            let now = world.time();
            let count = guest.gather(pieces, |bytes| {
                world.files.write(node, offset, bytes, now)?;
                offset += bytes.len() as u64;
                Ok(bytes.len())
            })?;
            world.open.get_mut(call.int(0))?.target = Target::File { node, offset };
            Ok(count)
        }
    }
}

const fn wait(descriptor: Descriptor) -> Stop {
    match descriptor.flags.contains(Flags::NON_BLOCKING) {
        true => Stop::Failed(Errno::Again),
        false => Stop::Waits(None),
    }
}

pub fn sock_accept(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let descriptor = world.open.get(call.int(0))?;
    let Target::Listener(port) = descriptor.target else {
        return Err(Errno::NotSocket.into());
    };
    let Some(index) = world.connections.waiting[port].front().copied() else {
        return Err(wait(descriptor));
    };
    let number = world.open.add(Descriptor {
        target: Target::Connection(index),
        flags: Flags::from_bits_truncate(call.int(1) as u16),
        can_read: true,
        can_write: true,
    })?;
    world.connections.waiting[port].pop_front();
    Ok(guest.set_u32(call.int(2), number)?)
}

pub fn sock_recv(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let descriptor = world.open.get(call.int(0))?;
    let Target::Connection(index) = descriptor.target else {
        return Err(Errno::NotSocket.into());
    };
    let count = match call.int(3) & IS_PEEKED != 0 {
        false => read(world, guest, call)?,
        true => {
            let connection = world.connections.get(index)?;
            if !connection.is_readable() {
                return Err(wait(descriptor));
            }
            let mut rest = connection.received.oldest();
            guest.scatter((call.int(1), call.int(2)), |into| {
                let count = rest.len().min(into.len());
                let (taken, left) = rest.split_at(count);
                into[..count].copy_from_slice(taken);
                rest = left;
                Ok(count)
            })?
        }
    };
    guest.set_u32(call.int(4), count)?;
    Ok(guest.set(call.int(5), &[0, 0])?)
}

pub fn sock_send(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let descriptor = world.open.get(call.int(0))?;
    if !matches!(descriptor.target, Target::Connection(_)) {
        return Err(Errno::NotSocket.into());
    }
    let count = write(world, guest, call)?;
    Ok(guest.set_u32(call.int(4), count)?)
}

pub fn sock_shutdown(world: &mut World, _: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let descriptor = world.open.get(call.int(0))?;
    let Target::Connection(index) = descriptor.target else {
        return Err(Errno::NotSocket.into());
    };
    world.connections.get(index)?.is_finished |= call.int(1) & HOW_WRITE != 0;
    Ok(())
}
