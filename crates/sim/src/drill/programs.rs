//! WebAssembly programs for drills.

use crate::programs;
use std::fmt::Write;

/// The memory limit of a drill container (`--memory 8M`), in pages of 64 KiB.
pub const PAGES_MAX: u64 = 128;

/// Builds a program that grows its memory to each size in `pages`, pausing before each step. The program traps if its
/// memory cannot grow.
pub fn leaking_program(pages: impl Iterator<Item = u64>, pause_ms: u64) -> Result<Vec<u8>, String> {
    let mut table = String::new();
    let mut end = 256;
    for size in pages {
        // Writing to a string cannot fail.
        let _ = write!(table, "\\{:02x}", size.min(PAGES_MAX + 1));
        end += 1;
    }
    let text = format!(
        r#"(module
  (import "wasi_snapshot_preview1" "poll_oneoff" (func $poll (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 256) "{table}")
  (func (export "_start") (local $at i32) (local $more i32)
    (i32.store (i32.const 16) (i32.const 1))
    (i64.store (i32.const 24) (i64.const {pause_ms}000000))
    (local.set $at (i32.const 256))
    (loop $next
      (local.set $more (i32.sub (i32.load8_u (local.get $at)) (memory.size)))
      (if (i32.gt_s (local.get $more) (i32.const 0))
        (then (if (i32.lt_s (memory.grow (local.get $more)) (i32.const 0)) (then unreachable))))
      (drop (call $poll (i32.const 0) (i32.const 64) (i32.const 1) (i32.const 128)))
      (local.set $at (i32.add (local.get $at) (i32.lt_u (local.get $at) (i32.const {end}))))
      (br $next))))"#
    );
    wat::parse_str(text).map_err(|error| error.to_string())
}

/// Builds a program of about `bytes` bytes. Each `number` gives a different program.
pub fn padded_program(number: u64, bytes: u64) -> Result<Vec<u8>, String> {
    let mut program = programs::compile("hello")?;
    // Pad with an unnamed custom section, whose size is encoded as three LEB128 bytes.
    let size = [
        0x80 | bytes as u8,
        0x80 | (bytes >> 7) as u8,
        (bytes >> 14) as u8,
    ];
    program.extend([0].into_iter().chain(size).chain([0]));
    program.extend(
        number
            .to_le_bytes()
            .into_iter()
            .cycle()
            .take(bytes as usize - 1),
    );
    Ok(program)
}
