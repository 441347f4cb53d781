//! Programs that cause every trap and run into every limit, for both engines.

use crate::programs;
use rayos_base::prng::Prng;

/// Container options for these programs.
pub const CONTAINER_OPTIONS: &str = "--memory 1M --restart no";

const FRAME: &str = r#"(module
  (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "random_get" (func $random (param i32 i32) (result i32)))
  (memory (export "memory") 1)
  (table 2 funcref)
  (elem (i32.const 0) $main)
  (func $main (export "_start") BODY))"#;

/// The programs, as `(name, body of the entry function, part of the expected exit reason)`. WASI error 21 is `EFAULT`.
#[rustfmt::skip]
const ALL: &[(&str, &str, &str)] = &[
    ("unreachable", "unreachable", "unreachable"),
    ("divide", "(call $exit (i32.div_u (i32.const 1) (i32.load (i32.const 0))))", "divide by zero"),
    ("overflow", "(call $exit (i32.div_s (i32.const 0x80000000) (i32.const -1)))", "integer overflow"),
    ("convert", "(call $exit (i32.trunc_f64_s (f64.const nan)))", "invalid conversion"),
    ("grow", "(loop (br_if 0 (i32.gt_s (memory.grow (i32.const 1)) (i32.const 0)))) (call $exit (memory.size))", "exit code 16"),
    // This program may reuse the previous one's memory, but must not inherit its size.
    ("beyond", "(call $exit (i32.load (i32.const 65533)))", "out of bounds memory"),
    ("far", "(i32.store offset=0xffffffff (i32.const -1) (i32.const 1))", "out of bounds memory"),
    ("fill", "(memory.fill (i32.const 1) (i32.const 1) (i32.const 65536))", "out of bounds memory"),
    ("index", "(call_indirect (i32.const 2))", "out of bounds table"),
    ("null", "(call_indirect (i32.const 1))", "uninitialized element"),
    ("signature", "(call_indirect (param i32) (i32.const 0) (i32.const 0))", "type mismatch"),
    ("table", "(loop (br_if 0 (i32.gt_s (table.grow (ref.null func) (i32.const 9000)) (i32.const 0)))) (call $exit (table.size))", "exit code 99002"),
    ("recursion", "(call $main)", "call stack exhausted"),
    // Kernel functions run on the part of the program's stack that is still free.
    ("deep-calls", "(drop (call $random (i32.const 0) (i32.const 0))) (call $main)", "call stack exhausted"),
    ("bad-list", "(call $exit (call $write (i32.const 1) (i32.const -4) (i32.const -1) (i32.const 0)))", "exit code 21"),
    ("bad-length", "(call $exit (call $random (i32.const 8) (i32.const -1)))", "exit code 21"),
    ("early", ") (start $early) (func $early (call $exit (i32.const 0))", "WASI before _start"),
    ("data", ") (data (i32.const 65535) \"ab\"", "out of bounds"),
];

pub struct HostileProgram {
    pub name: &'static str,
    pub module: Vec<u8>,
    /// A substring of the expected exit reason.
    pub reason: &'static str,
}

pub fn all() -> impl Iterator<Item = HostileProgram> {
    ALL.iter().map(|(name, body, reason)| HostileProgram {
        name,
        module: build_module(body),
        reason,
    })
}

/// Builds a program whose entry function has this body.
pub fn build_module(body: &str) -> Vec<u8> {
    wat::parse_str(FRAME.replace("BODY", body)).unwrap_or_else(|error| panic!("{error}"))
}

/// An endless, deterministic sequence of mutated programs.
pub fn mutated_programs() -> impl Iterator<Item = Vec<u8>> {
    let usual = ["cgi", "count", "hello", "sleep"]
        .into_iter()
        .flat_map(programs::compile);
    let kinds: [Vec<_>; 2] = [usual.collect(), all().map(|it| it.module).collect()];
    let mut prng = Prng::new(1);
    (0..).map(move |round| {
        let seeds = &kinds[round % 2];
        let mut bytes = seeds[round / 2 % seeds.len()].clone();
        mutate(&mut bytes, &mut prng);
        bytes
    })
}

/// Mutates a program. Most changes are small, as those pass validation far more often than random bytes do.
fn mutate(bytes: &mut Vec<u8>, prng: &mut Prng) {
    for _ in 0..=prng.below(4) / 3 {
        let mut offset = || 8 + prng.below(bytes.len() as u64 - 8) as usize;
        // Prefer later offsets, where the code is. The earlier bytes hold import names, and mutating those always gets
        // the program rejected.
        let at = offset().max(offset()).max(offset());
        let other = offset();
        match prng.below(16) {
            0 => drop(bytes.remove(at)),
            1 => bytes.insert(at, 0xff),
            2..5 => bytes[at] = prng.next_u64() as u8,
            5..8 => bytes[at] = bytes[other],
            _ => bytes[at] ^= 1 << prng.below(7),
        }
    }
}
