//! What a program asks about itself: arguments, variables, time, its end.

use crate::Arguments;
use crate::errno::Errno;
use crate::guest::Guest;
use crate::world::{Outcome, Stop, World};
use alloc::string::String;

const REALTIME: u32 = 0;
const MONOTONIC: u32 = 1;

pub fn args_get(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    list(&world.arguments, guest, call)
}

pub fn args_sizes_get(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    sizes(&world.arguments, guest, call)
}

pub fn environ_get(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    list(&world.environment, guest, call)
}

pub fn environ_sizes_get(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    sizes(&world.environment, guest, call)
}

/// Writes texts that end with a zero, and where each one begins.
fn list(texts: &[String], guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let (mut place, mut at) = (call.int(0), call.int(1));
    for text in texts {
        guest.set_u32(place, at)?;
        guest.set(at, text.as_bytes())?;
        let end = at.saturating_add(text.len() as u32);
        guest.set(end, &[0])?;
        (place, at) = (place.saturating_add(4), end.saturating_add(1));
    }
    Ok(())
}

fn sizes(texts: &[String], guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    let bytes: usize = texts.iter().map(|text| text.len() + 1).sum();
    guest.set_u32(call.int(0), texts.len() as u32)?;
    guest.set_u32(call.int(1), bytes as u32)?;
    Ok(())
}

pub fn clock_res_get(_: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    match call.int(0) {
        REALTIME | MONOTONIC => Ok(guest.set_u64(call.int(1), 1)?),
        _ => Err(Errno::Invalid.into()),
    }
}

pub fn clock_time_get(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    world.clock_reads += 1;
    let time = match call.int(0) {
        REALTIME => world.time(),
        MONOTONIC => world.monotonic().as_nanos(),
        _ => return Err(Errno::Invalid.into()),
    };
    Ok(guest.set_u64(call.int(2), time)?)
}

pub fn random_get(world: &mut World, guest: &mut Guest<'_>, call: &Arguments) -> Outcome {
    world.fill_random(guest.bytes_mut(call.int(0), call.int(1))?)
}

pub fn proc_exit(_: &mut World, _: &mut Guest<'_>, call: &Arguments) -> Outcome {
    Err(Stop::Exits(call.int(0)))
}

pub fn sched_yield(_: &mut World, _: &mut Guest<'_>, _: &Arguments) -> Outcome {
    Ok(())
}

pub fn not_supported(_: &mut World, _: &mut Guest<'_>, _: &Arguments) -> Outcome {
    Err(Errno::NotSupported.into())
}
