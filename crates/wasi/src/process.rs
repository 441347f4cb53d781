//! Process functions: arguments, environment, clocks, randomness and exit.

use crate::context::{WasiContext, WasiResult, WasiStop};
use crate::errno::Errno;
use crate::guest::HostCall;
use alloc::string::String;

const REALTIME: u32 = 0;
const MONOTONIC: u32 = 1;

pub(crate) fn args_get(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    list(&wasi.arguments, call)
}

pub(crate) fn args_sizes_get(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    sizes(&wasi.arguments, call)
}

pub(crate) fn environ_get(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    list(&wasi.environment, call)
}

pub(crate) fn environ_sizes_get(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    sizes(&wasi.environment, call)
}

/// Writes NUL-terminated strings, and an array of pointers to them.
fn list(texts: &[String], call: &mut HostCall) -> WasiResult {
    let (mut pointer_at, mut at) = (call.int(0), call.int(1));
    for text in texts {
        call.write_u32(pointer_at, at)?;
        call.write_bytes(at, text.as_bytes())?;
        let end = at.saturating_add(text.len() as u32);
        call.write_bytes(end, &[0])?;
        (pointer_at, at) = (pointer_at.saturating_add(4), end.saturating_add(1));
    }
    Ok(())
}

fn sizes(texts: &[String], call: &mut HostCall) -> WasiResult {
    let bytes: usize = texts.iter().map(|text| text.len() + 1).sum();
    call.write_u32(call.int(0), texts.len() as u32)?;
    call.write_u32(call.int(1), bytes as u32)?;
    Ok(())
}

pub(crate) fn clock_res_get(_: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    match call.int(0) {
        REALTIME | MONOTONIC => Ok(call.write_u64(call.int(1), 1)?),
        _ => Err(Errno::Invalid.into()),
    }
}

pub(crate) fn clock_time_get(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    wasi.clock_reads += 1;
    let time = match call.int(0) {
        REALTIME => wasi.wall_time_ns(),
        MONOTONIC => wasi.monotonic().as_nanos(),
        _ => return Err(Errno::Invalid.into()),
    };
    Ok(call.write_u64(call.int(2), time)?)
}

pub(crate) fn random_get(wasi: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    let mut progress = wasi.transferred;
    let result = wasi.fill_random(call.bytes_mut(call.int(0), call.int(1))?, &mut progress);
    wasi.transferred = progress;
    result
}

pub(crate) fn proc_exit(_: &mut WasiContext, call: &mut HostCall) -> WasiResult {
    Err(WasiStop::Exit(call.int(0)))
}

pub(crate) fn sched_yield(_: &mut WasiContext, _: &mut HostCall) -> WasiResult {
    Ok(())
}

pub(crate) fn not_supported(_: &mut WasiContext, _: &mut HostCall) -> WasiResult {
    Err(Errno::NotSupported.into())
}
