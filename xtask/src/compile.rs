//! `compile`: compiles WebAssembly programs to machine code on the host.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, ensure};
use sha2::{Digest, Sha256};

use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::outcome::Outcome;
use crate::toolchain::wasi::{self, WasiToolchain};
use crate::{process, progress, workspace};

const BUILD_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const COMPILE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Compile a WebAssembly program for nodes, or the compiler that nodes can run themselves
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The program; without it, the compiler itself is built for nodes, which takes some minutes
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
        None => build_node_compiler()?,
    };
    println!("{}", compiled.path.display());
    println!("{}", compiled.setting);
    Ok(Outcome::Success.into())
}

pub fn program(module: &Path, output: &Path) -> anyhow::Result<CompiledProgram> {
    compile(host_compiler()?, module, output, "native")
}

/// Returns the path of the host's WebAssembly compiler, rebuilding the compiler if its sources have changed.
pub fn host_compiler() -> anyhow::Result<&'static Path> {
    static COMPILER: OnceLock<PathBuf> = OnceLock::new();
    if let Some(compiler) = COMPILER.get() {
        return Ok(compiler);
    }
    // The unoptimised compiler builds in a third of the time, and is fast enough for small programs.
    let target = build(host_build("dev"))?;
    Ok(COMPILER.get_or_init(|| target.join("debug/rayos-compiler")))
}

/// Builds the compiler that nodes run.
pub fn build_node_compiler() -> anyhow::Result<CompiledProgram> {
    doctor::ensure_installed(&[Purpose::Programs])?;
    build(WasiToolchain::prepare()?.cargo_build())?;
    let target = build(host_build("release"))?;
    let module = target
        .join(wasi::TARGET)
        .join("release/rayos-compiler.wasm");
    let output = target.join("compiler.bin");
    let compiler = target.join("release/rayos-compiler");
    compile(&compiler, &module, &output, "compiler")
}

fn host_build(profile: &str) -> Command {
    let mut cargo = workspace::cargo();
    cargo.args(["build", "--profile", profile]);
    cargo
}

/// Builds the compiler if its sources have changed; returns the target directory.
fn build(mut cargo: Command) -> anyhow::Result<PathBuf> {
    let _lock = workspace::lock("compiler")?;
    let target = workspace::target_dir().join("compiler");
    cargo
        .current_dir(workspace::root().join("crates/compiler"))
        .arg("--locked")
        .env("CARGO_TARGET_DIR", &target);
    progress::run(
        "building the compiler",
        &mut cargo,
        Deadline::after(BUILD_TIMEOUT),
    )?;
    Ok(target)
}

fn compile(
    compiler: &Path,
    module: &Path,
    output: &Path,
    setting: &str,
) -> anyhow::Result<CompiledProgram> {
    let mut command = Command::new(compiler);
    command.args([module, output]);
    let status = process::run(&mut command, Deadline::after(COMPILE_TIMEOUT))?;
    ensure!(
        status.success(),
        "{} was not compiled ({})",
        module.display(),
        process::describe_exit(status)
    );
    let code = fs::read(output).with_context(|| format!("cannot read {}", output.display()))?;
    Ok(CompiledProgram {
        path: output.to_path_buf(),
        setting: self::trust_setting(setting, &code),
    })
}

/// The boot setting that makes a node trust this code.
pub fn trust_setting(name: &str, code: &[u8]) -> String {
    let digest = Sha256::digest(code);
    let digest: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{name}={digest}")
}

/// A single boot setting that makes a node trust all of `programs`.
pub fn trust_setting_for_all(programs: &[CompiledProgram]) -> String {
    let digests = programs
        .iter()
        .map(|it| it.setting.trim_start_matches("native="));
    format!("native={}", digests.collect::<Vec<_>>().join(","))
}
