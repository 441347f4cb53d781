//! `wasm`: builds WebAssembly programs, such as those in `examples`.
//!
//! Zig, which compiles C as well, and AssemblyScript are fetched into the target directory on first use.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, bail};

use crate::doctor::{self, Purpose};
use crate::outcome::Outcome;
use crate::toolchain::wasi::WasiToolchain;
use crate::workspace::TempDir;
use crate::{process, workspace};

const TIMEOUT: Duration = Duration::from_secs(15 * 60);
const ZIG: &str = "ziglang==0.15.2";
const ASSEMBLYSCRIPT: &str = "assemblyscript@0.28.20";

/// Compile one file of Rust, C, Zig or AssemblyScript to WebAssembly
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The source, such as examples/web.rs
    #[arg(value_name = "FILE")]
    source: PathBuf,

    /// Where to write the program
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    if options.source.extension().is_some_and(|it| it == "rs") {
        doctor::ensure_installed(&[Purpose::Programs])?;
    }
    let scratch = TempDir::new()?;
    let source = std::path::absolute(&options.source)?;
    let module = build(&source.to_string_lossy(), scratch.path())?;
    std::fs::copy(module, &options.output)
        .with_context(|| format!("cannot write {}", options.output.display()))?;
    Ok(Outcome::Success.into())
}

/// Compiles a source file, absolute or relative to the checkout, to a WebAssembly module in `directory`.
pub fn build(source: &str, directory: &Path) -> anyhow::Result<PathBuf> {
    let name = source.rsplit('/').next().unwrap_or(source);
    let module = directory.join(format!("{}.wasm", name.replace('.', "-")));
    let output = module.display().to_string();
    let mut command = match source.rsplit('.').next() {
        Some("c") => c_compiler()?,
        Some("zig") => tool(
            zig()?,
            "build-exe -target wasm32-wasi -OReleaseSmall --stack 65536",
        ),
        Some("ts") => tool(assemblyscript()?, "--runtime stub --use abort="),
        Some("rs") => tool(
            WasiToolchain::prepare()?.rustc(),
            "--edition 2024 -O -Cstrip=symbols -Clink-arg=-zstack-size=65536",
        ),
        _ => bail!("no compiler is known for {source}"),
    };
    match source.ends_with(".zig") {
        true => command.arg(format!("-femit-bin={output}")),
        false => command.args(["-o", &output]),
    };
    run_checked(command.arg(source).current_dir(workspace::root()))?;
    Ok(module)
}

pub fn c_compiler() -> anyhow::Result<Command> {
    Ok(tool(
        zig()?,
        "cc -target wasm32-wasi -O2 -s -Wl,-z,stack-size=65536",
    ))
}

fn tool(mut command: Command, options: &str) -> Command {
    command.args(options.split(' '));
    command
}

fn zig() -> anyhow::Result<Command> {
    let mut zig = Command::new(install_python_package(ZIG)?.join("ziglang/zig"));
    let cache = workspace::cache_root().join("zig");
    zig.envs(["ZIG_GLOBAL_CACHE_DIR", "ZIG_LOCAL_CACHE_DIR"].map(|name| (name, &cache)));
    Ok(zig)
}

fn assemblyscript() -> anyhow::Result<Command> {
    let directory = install_npm_package(ASSEMBLYSCRIPT)?;
    Ok(Command::new(directory.join("node_modules/.bin/asc")))
}

/// Installs an npm package into the cache, and returns the directory that has its `node_modules`.
pub fn install_npm_package(package: &str) -> anyhow::Result<PathBuf> {
    install("npm", &["--no-audit", "--no-fund", "--prefix"], package)
}

/// Installs a Python package into the cache, without its dependencies, and returns its directory.
pub fn install_python_package(package: &str) -> anyhow::Result<PathBuf> {
    install("pip", &["--no-deps", "--no-compile", "--target"], package)
}

pub fn python_package_with_dependencies(package: &str) -> anyhow::Result<PathBuf> {
    install("pip", &["--no-compile", "--target"], package)
}

/// `package` may name several packages, separated by spaces.
fn install(program: &str, options: &[&str], package: &str) -> anyhow::Result<PathBuf> {
    workspace::cached_dir(&package.replace(['/', ' '], "-"), |directory| {
        eprintln!("+ {program} install {package}");
        let mut command = Command::new(program);
        command.arg("install").args(options).arg(directory);
        run_checked(command.args(package.split(' ')))
    })
}

/// Runs a tool; on failure, the error includes its stderr.
pub fn run_checked(command: &mut Command) -> anyhow::Result<()> {
    process::checked_output(command, TIMEOUT).map(drop)
}
