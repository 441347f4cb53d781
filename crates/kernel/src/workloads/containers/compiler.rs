//! The compiler: a program as any other, which makes machine code of modules.
//!
//! It reaches one file with the module and writes one with the code. What it writes becomes a part of the kernel, so the
//! compiler has to be the one whose digest the setting `compiler` names.

use super::native::Program;
use super::program::{Code, Trouble, Turn};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;
use rayos_wasi::{Content, NodeId, Start, World};
use spin::Once;

/// What it may take to compile a large program.
const MEMORY_BYTES_MAX: usize = 1 << 30;
/// Code has some times the size of its module; this is for what it has besides.
const CODE_BYTES_MORE: usize = 1 << 20;
const CODE_OVER_MODULE: usize = 16;
const MODULE_NAME: &str = "module";
const CODE_NAME: &str = "code";

static COMPILER: Once<Program> = Once::new();

/// Takes the compiler into use if it is the trusted one.
pub fn provide(code: &[u8], trusted: &Digest) -> Result<(), Trouble> {
    let compiler = COMPILER.try_call_once(|| Program::of_compiler(code, trusted));
    compiler.map(|_| ())
}

/// The code of a module; `None` without a compiler.
pub fn compile(module: &[u8]) -> Option<Result<Vec<u8>, Trouble>> {
    Some(run(COMPILER.get()?, module))
}

fn run(compiler: &Program, module: &[u8]) -> Result<Vec<u8>, Trouble> {
    let arguments = ["compiler", MODULE_NAME, CODE_NAME].map(String::from);
    let mut world = World::new(Start {
        arguments: arguments.into(),
        environment: Vec::new(),
        ports: 0,
        mounts: Vec::new(),
        file_bytes: module.len() * (1 + CODE_OVER_MODULE) + CODE_BYTES_MORE,
        seed: [0; 32],
        // Its code depends on nothing but the module.
        clock: Box::new(|| Instant::ZERO),
        wall: WallClock::default(),
    });
    let content = Content::File(module.into());
    let written = world.files.create(NodeId::ROOT, MODULE_NAME, content, 0);
    written.map_err(|_| "the module is too large for the compiler")?;
    let mut instance = compiler.start(world, MEMORY_BYTES_MAX)?;
    let mut said = Vec::new();
    loop {
        let turn = instance.run();
        let output = &mut instance.world_mut().output;
        while !output.is_empty() {
            said.extend_from_slice(output.oldest());
            output.skip(output.oldest().len());
        }
        match turn {
            Turn::Spent | Turn::Waits(_) => {}
            Turn::Exited(0) => break,
            Turn::Exited(_) => {
                let said = String::from_utf8_lossy(&said);
                return Err(said.trim().trim_start_matches("Error: ").to_string());
            }
            Turn::Failed(trouble) => return Err(format!("the compiler failed: {trouble}")),
        }
    }
    let files = &mut instance.world_mut().files;
    let entries = files.entries(NodeId::ROOT);
    let id = entries
        .ok()
        .and_then(|entries| entries.get(CODE_NAME).copied());
    let node = id.and_then(|id| files.node_mut(id).ok());
    match node.map(|node| &mut node.content) {
        Some(Content::File(code)) => Ok(core::mem::take(code)),
        _ => Err("the compiler produced no code".into()),
    }
}
