//! `wasm`: builds WebAssembly programs, such as those in `examples`.
//!
//! The compilers of all languages but Rust are fetched into the target directory on first use. Zig compiles C as well.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::outcome::Outcome;
use crate::workspace::TempDir;
use crate::{process, toolchain, workspace};

const TIMEOUT: Duration = Duration::from_secs(15 * 60);
const ZIG: &str = "ziglang==0.15.2";
const ASSEMBLYSCRIPT: &str = "assemblyscript@0.28.20";
const COMPONENTIZE_PY: &str = "componentize-py==0.25.1";
const JCO: &str = "@bytecodealliance/jco@1.42.0";
const JCO_WASI: &str = "0.2.10";
/// The version of the files in `wasi_wit`.
const WASI: &str = "0.2.12";

/// Compile Rust, C, Zig, AssemblyScript, Python or JavaScript to WebAssembly
#[derive(clap::Args, Debug)]
pub struct Options {
    /// A source file, such as examples/web.rs, or the directory of a Rust crate
    #[arg(value_name = "PATH")]
    source: PathBuf,

    /// Where to write the program
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let source = fs::canonicalize(&options.source)
        .with_context(|| format!("cannot find {}", options.source.display()))?;
    doctor::ensure_installed(purpose(&source).as_slice())?;
    let scratch = TempDir::new()?;
    let module = build(&source.to_string_lossy(), scratch.path())?;
    fs::copy(module, &options.output)
        .with_context(|| format!("cannot write {}", options.output.display()))?;
    Ok(Outcome::Success.into())
}

/// What `build` needs tools for, given this source.
pub fn purpose(source: &Path) -> Option<Purpose> {
    if source.is_dir() {
        return Some(Purpose::Programs);
    }
    match source.extension()?.to_str()? {
        "rs" => Some(Purpose::Programs),
        "c" | "zig" => Some(Purpose::C),
        "py" => Some(Purpose::Python),
        "js" | "ts" => Some(Purpose::Javascript),
        _ => None,
    }
}

/// Compiles a source file or a crate, absolute or relative to the checkout, to a WebAssembly program in `directory`.
pub fn build(source: &str, directory: &Path) -> anyhow::Result<PathBuf> {
    let path = workspace::root().join(source);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let module = directory.join(format!("{}.wasm", name.replace('.', "-")));
    if path.join("Cargo.toml").exists() {
        return build_crate(&path, &module).map(|()| module);
    }

    let output = module.display().to_string();
    let mut command = match source.rsplit('.').next() {
        Some("c") => c_compiler()?,
        Some("zig") => tool(
            zig()?,
            "build-exe -target wasm32-wasi -OReleaseSmall --stack 65536",
        ),
        Some("ts") => tool(assemblyscript()?, "--runtime stub --use abort="),
        Some("js") => jco()?,
        Some("py") => return build_python(&path, &module).map(|()| module),
        Some("rs") => tool(
            rust_compiler(),
            "--edition 2024 -O -Cstrip=symbols -Clink-arg=-zstack-size=65536",
        ),
        _ => bail!("no compiler is known for {source}"),
    };

    if source.ends_with(".zig") {
        command.arg(format!("-femit-bin={output}"));
    } else {
        command.args(["-o", &output]);
    };
    run_checked(command.arg(source).current_dir(workspace::root()))?;
    Ok(module)
}

fn build_crate(directory: &Path, output: &Path) -> anyhow::Result<()> {
    let mut cargo = toolchain::cargo_for(toolchain::COMPONENT_TARGET, "build");
    cargo
        .current_dir(directory)
        .arg("--release")
        .args(["--message-format=json-render-diagnostics", "--target-dir"])
        .arg(workspace::cache_root().join("components"));
    let messages = process::output(&mut cargo, Deadline::after(TIMEOUT))?;
    ensure!(messages.success, "{}", messages.stderr.trim());
    let programs: Vec<String> = messages
        .stdout
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| {
            message["manifest_path"]
                .as_str()
                .is_some_and(|it| Path::new(it).starts_with(directory))
        })
        .filter_map(|mut it| serde_json::from_value::<Vec<String>>(it["filenames"].take()).ok())
        .flatten()
        .filter(|file| file.ends_with(".wasm"))
        .collect();
    let [program] = &programs[..] else {
        bail!(
            "{} must have exactly one binary or cdylib",
            directory.display()
        );
    };
    Ok(fs::copy(program, output).map(drop)?)
}

fn build_python(source: &Path, output: &Path) -> anyhow::Result<()> {
    // componentize-py looks for a class that is named after the world's export.
    let world = if fs::read_to_string(source)?.contains("IncomingHandler") {
        "wasi:http/proxy"
    } else {
        "wasi:cli/command"
    };
    let package = install_python_package(COMPONENTIZE_PY)?;
    let mut command = Command::new(package.join("bin/componentize-py"));
    command
        .env("PYTHONPATH", package)
        .arg("-d")
        .arg(wasi_wit()?);
    command.args(["-w", world, "componentize", "-p"]);
    command.args(source.parent()).args(source.file_stem());
    run_checked(command.arg("-o").arg(output))
}

fn jco() -> anyhow::Result<Command> {
    // The fetch event works only if the world has exactly the version of jco's engine.
    let wit = workspace::cached_dir(&format!("wit-{JCO_WASI}"), |copy| {
        let original = wasi_wit()?;
        fs::create_dir(copy.join("deps"))?;
        for file in workspace::files_below(&original) {
            let text = fs::read_to_string(&file)?.replace(WASI, JCO_WASI);
            fs::write(copy.join(file.strip_prefix(&original)?), text)?;
        }
        Ok(())
    })?;
    let mut jco = Command::new(install_npm_package(JCO)?.join("node_modules/.bin/jco"));
    jco.args(["componentize", "-n", "wasi:http/proxy", "--wit"])
        .arg(wit);
    Ok(jco)
}

/// The directory with WASI's WIT files, which come with the `wasip2` crate.
fn wasi_wit() -> anyhow::Result<PathBuf> {
    Ok(dependency_directory("examples/http-echo/Cargo.toml".as_ref(), "wasip2")?.join("wit"))
}

/// Downloads the dependencies in a manifest, and returns the sources of one.
pub fn dependency_directory(manifest: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let mut cargo = tool(
        workspace::cargo(),
        "metadata --format-version=1 --manifest-path",
    );
    let metadata = process::checked_output(cargo.arg(manifest), TIMEOUT)?;
    let metadata: Value = serde_json::from_str(&metadata)?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let manifest = packages
        .find(|package| package["name"] == name)
        .and_then(|package| package["manifest_path"].as_str())
        .with_context(|| format!("cargo does not list the crate {name}"))?;
    Ok(Path::new(manifest).with_file_name(""))
}

fn rust_compiler() -> Command {
    let mut rustc = toolchain::rustc();
    rustc.args(["--target", toolchain::MODULE_TARGET]);
    rustc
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
