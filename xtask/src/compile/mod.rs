//! `compile`: compiles WebAssembly programs to machine code on the host.

pub mod service;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context;
use sha2::{Digest, Sha256};

use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::outcome::Outcome;
use crate::{progress, toolchain, workspace};

pub const BUILD_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const COMPILE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// The unoptimised compiler builds in a third of the time, and is fast enough up to this size.
const SMALL_MODULE_BYTES: usize = 2 << 20;
const CACHE_RETENTION: Duration = Duration::from_secs(7 * 86_400);

/// Compile a WebAssembly program for nodes, or the compiler that nodes can run themselves
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The program; without it, the compiler itself is built for nodes, which can take 20 minutes
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
}

/// A file of machine code, and the boot setting that makes a node trust it.
#[derive(Clone, Debug)]
pub struct CompiledProgram {
    pub path: PathBuf,
    pub setting: String,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let compiled = match &options.file {
        Some(file) => program(file, &file.with_extension("native"))?,
        None => {
            doctor::ensure_installed(&[Purpose::Programs])?;
            build_node_compiler()?
        }
    };
    println!("{}", compiled.path.display());
    println!("{}", compiled.setting);
    Ok(Outcome::Success.into())
}

pub fn program(module: &Path, output: &Path) -> anyhow::Result<CompiledProgram> {
    compile(module, output, "native")
}

/// Builds the host's compiler for small programs if its sources have changed, and returns its path.
pub fn host_compiler() -> anyhow::Result<&'static Path> {
    Ok(&Compiler::for_module(&[])?.path)
}

/// Builds the compiler that nodes run.
pub fn build_node_compiler() -> anyhow::Result<CompiledProgram> {
    let mut cargo = toolchain::cargo_for(toolchain::MODULE_TARGET, "build");
    cargo.arg("--release");
    build("building the compiler for nodes", cargo)?;
    let module = target()
        .join(toolchain::MODULE_TARGET)
        .join("release/rayos-compiler.wasm");
    compile(
        &module,
        &target().join(rayos_boot::BundledFile::Compiler.name()),
        "compiler",
    )
}

/// A build of the compiler for this host.
struct Compiler {
    path: PathBuf,
    digest: [u8; 32],
}

impl Compiler {
    fn for_module(module: &[u8]) -> anyhow::Result<&'static Self> {
        static DEBUG: OnceLock<Compiler> = OnceLock::new();
        static RELEASE: OnceLock<Compiler> = OnceLock::new();
        let optimised = target().join("release/rayos-compiler");
        let (built, profile, path) = if module.len() > SMALL_MODULE_BYTES || optimised.exists() {
            (&RELEASE, "release", optimised)
        } else {
            (&DEBUG, "dev", target().join("debug/rayos-compiler"))
        };
        if let Some(compiler) = built.get() {
            return Ok(compiler);
        }
        let mut cargo = workspace::cargo();
        cargo.args(["build", "--profile", profile]);
        build("building the compiler", cargo)?;
        let digest = sha256(&fs::read(&path)?);
        Ok(built.get_or_init(|| Self { path, digest }))
    }

    /// Returns the file in the cache that has the module's code.
    fn compile(&self, module: &[u8]) -> anyhow::Result<PathBuf> {
        let cache = workspace::cache_root().join("compiled");
        fs::create_dir_all(&cache)?;
        let name = hex(&sha256(&[self.digest, sha256(module)].concat()));
        let directory = workspace::cached_dir(&format!("compiled/{name}"), |directory| {
            prune(&cache);
            let input = directory.join("module");
            fs::write(&input, module)?;
            let mut command = Command::new(&self.path);
            command.arg(&input).arg(directory.join("code"));
            progress::run("compiling", &mut command, Deadline::after(COMPILE_TIMEOUT))?;
            Ok(fs::remove_file(input)?)
        })?;
        Ok(directory.join("code"))
    }
}

/// Deletes old entries of the cache. Errors are ignored, because a leftover only wastes space.
fn prune(cache: &Path) {
    for entry in fs::read_dir(cache).into_iter().flatten().flatten() {
        // Each use of an entry rewrites its lock file.
        let used = fs::metadata(entry.path().with_extension("lock")).and_then(|it| it.modified());
        if used.map_or(true, |it| {
            it.elapsed().is_ok_and(|age| age > CACHE_RETENTION)
        }) {
            let _ = fs::remove_dir_all(entry.path()).or_else(|_| fs::remove_file(entry.path()));
        }
    }
}

fn target() -> PathBuf {
    workspace::target_dir().join("compiler")
}

/// Builds the compiler if its sources have changed.
fn build(label: &str, mut cargo: Command) -> anyhow::Result<()> {
    let _lock = workspace::lock("compiler")?;
    cargo
        .current_dir(workspace::root().join("crates/compiler"))
        .arg("--locked")
        .env("CARGO_TARGET_DIR", target());
    progress::run(label, &mut cargo, Deadline::after(BUILD_TIMEOUT))
}

fn compile(file: &Path, output: &Path, setting: &str) -> anyhow::Result<CompiledProgram> {
    let module = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
    let cached = Compiler::for_module(&module)?.compile(&module);
    let code = fs::read(cached.with_context(|| format!("{} was not compiled", file.display()))?)?;
    fs::write(output, &code).with_context(|| format!("cannot write {}", output.display()))?;
    Ok(CompiledProgram {
        path: output.to_path_buf(),
        setting: trust_setting(setting, &code),
    })
}

pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The boot setting that makes a node trust this code.
pub fn trust_setting(name: &str, code: &[u8]) -> String {
    format!("{name}={}", hex(&sha256(code)))
}

/// A single boot setting that makes a node trust all of `programs`.
pub fn trust_setting_for_all(programs: &[CompiledProgram]) -> String {
    let digests = programs
        .iter()
        .map(|it| it.setting.trim_start_matches("native="));
    format!("native={}", digests.collect::<Vec<_>>().join(","))
}
