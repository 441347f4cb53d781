//! Process functions: arguments, environment, clocks, randomness and exit.

use crate::context::{WasiContext, WasiResult, WasiStop};
use crate::errno::Errno;
use crate::guest::{GuestMemory, GuestSlice};
use alloc::string::String;

const REALTIME: u32 = 0;
const MONOTONIC: u32 = 1;

pub(crate) fn args_get(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    argv: u32,
    argv_buf: u32,
) -> WasiResult {
    list(&wasi.arguments, memory, argv, argv_buf)
}

pub(crate) fn args_sizes_get(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    argc_out: u32,
    argv_buf_size_out: u32,
) -> WasiResult {
    sizes(&wasi.arguments, memory, argc_out, argv_buf_size_out)
}

pub(crate) fn environ_get(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    environ: u32,
    environ_buf: u32,
) -> WasiResult {
    list(&wasi.environment, memory, environ, environ_buf)
}

pub(crate) fn environ_sizes_get(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    count_out: u32,
    environ_buf_size_out: u32,
) -> WasiResult {
    sizes(&wasi.environment, memory, count_out, environ_buf_size_out)
}

/// Writes NUL-terminated strings, and an array of pointers to them.
fn list(
    texts: &[String],
    memory: &mut GuestMemory,
    mut pointer_at: u32,
    mut at: u32,
) -> WasiResult {
    for text in texts {
        memory.write_u32(pointer_at, at)?;
        memory.write_bytes(at, text.as_bytes())?;
        let end = at.saturating_add(text.len() as u32);
        memory.write_bytes(end, &[0])?;
        pointer_at = pointer_at.saturating_add(4);
        at = end.saturating_add(1);
    }
    Ok(())
}

fn sizes(texts: &[String], memory: &mut GuestMemory, count_out: u32, size_out: u32) -> WasiResult {
    let bytes: usize = texts.iter().map(|text| text.len() + 1).sum();
    memory.write_u32(count_out, texts.len() as u32)?;
    memory.write_u32(size_out, bytes as u32)?;
    Ok(())
}

pub(crate) fn clock_res_get(
    _: &mut WasiContext,
    memory: &mut GuestMemory,
    id: u32,
    resolution_out: u32,
) -> WasiResult {
    match id {
        REALTIME | MONOTONIC => Ok(memory.write_u64(resolution_out, 1)?),
        _ => Err(Errno::Invalid.into()),
    }
}

pub(crate) fn clock_time_get(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    id: u32,
    _precision: u64,
    time_out: u32,
) -> WasiResult {
    wasi.clock_reads += 1;
    let time = match id {
        REALTIME => wasi.wall_time_ns(),
        MONOTONIC => wasi.monotonic().as_nanos(),
        _ => return Err(Errno::Invalid.into()),
    };
    Ok(memory.write_u64(time_out, time)?)
}

pub(crate) fn random_get(
    wasi: &mut WasiContext,
    memory: &mut GuestMemory,
    buf: GuestSlice,
) -> WasiResult {
    let mut progress = wasi.transferred;
    let result = wasi.fill_random(memory.bytes_mut(buf.address, buf.length)?, &mut progress);
    wasi.transferred = progress;
    result
}

pub(crate) fn proc_exit(_: &mut WasiContext, _: &mut GuestMemory, rval: u32) -> WasiResult {
    Err(WasiStop::Exit(rval))
}

pub(crate) fn sched_yield(_: &mut WasiContext, _: &mut GuestMemory) -> WasiResult {
    Ok(())
}
