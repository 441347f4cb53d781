//! The compiler: a sandboxed program that turns modules into machine code.
//!
//! The compiler is itself a WebAssembly program. It reads a module from one in-memory file, and writes machine code to
//! another. That machine code runs inside the kernel, so the compiler is installed only if its digest is trusted. The
//! trusted digest comes from the RayOS update that the node runs, or else from the boot setting `compiler`.

use super::native::Program;
use super::program::{EngineModule, ProgramError, SliceOutcome};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::heap::TryGrow;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;
use rayos_wasi::{InodeContent, InodeId, WasiConfig, WasiContext};
use spin::Once;

/// Memory limit of the compiler, enough for a large program.
const MEMORY_BYTES_MAX: usize = 1 << 30;
/// Compiled code may be as large as `CODE_OVERHEAD_BYTES` plus `CODE_EXPANSION` times the size of the module.
const CODE_OVERHEAD_BYTES: usize = 1 << 20;
const CODE_EXPANSION: usize = 16;
const MODULE_NAME: &str = "module";
const CODE_NAME: &str = "code";

static COMPILER: Once<Program> = Once::new();

/// Installs the compiler if it has the trusted digest.
pub(crate) fn install(code: &[u8], trusted: &Digest) -> Result<(), ProgramError> {
    let compiler = COMPILER.try_call_once(|| Program::load_compiler(code, trusted));
    compiler.map(|_| ())
}

/// Compiles a module. Returns `None` if no compiler is installed.
pub(crate) fn compile(module: &[u8]) -> Option<Result<Vec<u8>, ProgramError>> {
    Some(run(COMPILER.get()?, module))
}

fn run(compiler: &Program, module: &[u8]) -> Result<Vec<u8>, ProgramError> {
    let arguments = ["compiler", MODULE_NAME, CODE_NAME].map(String::from);
    let mut wasi = WasiContext::new(WasiConfig {
        arguments: arguments.into(),
        environment: Vec::new(),
        ports: 0,
        mounts: Vec::new(),
        file_bytes: module.len() * (1 + CODE_EXPANSION) + CODE_OVERHEAD_BYTES,
        seed: [0; 32],
        // Use a fixed clock, because the output must depend only on the module.
        clock: Box::new(|| Instant::ZERO),
        wall: WallClock::default(),
    });

    let mut copy = Vec::new();
    copy.try_grow_exact(module.len())
        .map_err(|_| "not enough memory to compile the program; see mem")?;
    copy.extend_from_slice(module);
    let content = InodeContent::File(copy);
    let written = wasi.files.create(InodeId::ROOT, MODULE_NAME, content, 0);
    written.map_err(|_| "the module is too large for the compiler")?;

    let mut instance = compiler.start(wasi, MEMORY_BYTES_MAX)?;
    let mut diagnostics = Vec::new();
    loop {
        let outcome = instance.run();
        instance
            .wasi_mut()
            .drain_output(&mut |_, bytes| diagnostics.extend_from_slice(bytes));
        match outcome {
            SliceOutcome::Preempted | SliceOutcome::Blocked(_) => {}
            SliceOutcome::Exited(0) => break,
            SliceOutcome::Exited(_) => {
                let diagnostics = String::from_utf8_lossy(&diagnostics);
                return Err(diagnostics.trim().trim_start_matches("Error: ").to_string());
            }
            SliceOutcome::MemoryTrap(error) | SliceOutcome::Failed(error) => {
                return Err(format!("the compiler failed: {error}"));
            }
        }
    }

    let files = &mut instance.wasi_mut().files;
    let entries = files.entries(InodeId::ROOT);
    let id = entries
        .ok()
        .and_then(|entries| entries.get(CODE_NAME).copied());
    let node = id.and_then(|id| files.node_mut(id).ok());
    match node.map(|node| &mut node.content) {
        Some(InodeContent::File(code)) => Ok(core::mem::take(code)),
        _ => Err("the compiler produced no code".into()),
    }
}
