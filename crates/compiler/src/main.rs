//! Compiles a WebAssembly module or component to machine code for RayOS.
//!
//! The compiler runs both on the host and as a container on a node, with identical output: the module's code, the code
//! of `TRAP`, and the length of the `TRAP` code as a little-endian `u32`.

use anyhow::{Context, bail};
use std::env;
use std::fs;
use wasmtime::{Config, Engine};

/// CPU features common to processors since 2009. Without `has_sse41`, compiled code would call the kernel to round
/// floats, but the kernel does not use floating-point registers.
const FEATURES: [&str; 5] = [
    "has_sse3",
    "has_ssse3",
    "has_sse41",
    "has_sse42",
    "has_popcnt",
];

/// The binary form of `(module (func unreachable))`. The kernel uses this trap to terminate a preempted program,
/// because the program might not contain a trap itself.
const TRAP: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x0a\x05\x01\x03\0\0\x0b";

/// Where the header says whether a file is a module (0) or a component (1).
const LAYER_OFFSET: usize = 6;

fn main() -> anyhow::Result<()> {
    let files: Vec<_> = env::args_os().skip(1).collect();
    let [module, output] = files.as_slice() else {
        bail!("usage: rayos-compiler MODULE OUTPUT");
    };
    let bytes = fs::read(module).with_context(|| format!("cannot read {}", module.display()))?;
    let engine = engine()?;
    let mut code = match bytes.get(LAYER_OFFSET) {
        Some(1) => engine.precompile_component(&bytes)?,
        _ => engine.precompile_module(&bytes)?,
    };
    let trap = engine.precompile_module(TRAP)?;
    code.extend(&trap);
    code.extend((trap.len() as u32).to_le_bytes());
    fs::write(output, code).with_context(|| format!("cannot write {}", output.display()))
}

/// Creates an engine with the kernel's settings. The kernel rejects code that was compiled with other settings.
fn engine() -> wasmtime::Result<Engine> {
    let mut config = Config::new();
    config
        .target("x86_64-unknown-none")?
        .memory_init_cow(false)
        .generate_address_map(false)
        .debug_symbols(false);
    for feature in FEATURES {
        // SAFETY: the kernel checks that the processor has these features before loading the code.
        unsafe { config.cranelift_flag_enable(feature) };
    }
    Engine::new(&config)
}
