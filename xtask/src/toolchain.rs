//! Finds a compiler, core library and linker that can build the kernel.
//!
//! This module installs nothing; `doctor` does. The first choice is the active toolchain with the `x86_64-unknown-none`
//! target. The second is the active toolchain with `rust-src`, from which cargo builds the core library. The last is
//! Debian's compiler and source (`rustc-web cargo-web rust-web-src rust-web-llvm`).
//!
//! A compiler can build only its own version of the core library, so the compiler, cargo and source always come from
//! the same toolchain.

pub mod wasi;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;

use crate::deadline::Deadline;
use crate::process;
use crate::workspace;

pub const TARGET: &str = "x86_64-unknown-none";

/// The oldest compiler that the workspace accepts (`rust-version` in Cargo.toml), as (major, minor).
const RUST_VERSION_MIN: (u32, u32) = (1, 95);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Where the toolchain's core library comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoreOrigin {
    /// The core library for the target is installed.
    InstalledTarget,
    /// The core library is built from the toolchain's own source.
    OwnSource,
    /// The core library is built from source with Debian's toolchain instead of the active one.
    DebianSource,
}

/// A compiler, core library and linker that together can build the kernel.
#[derive(Clone, Debug)]
pub struct Toolchain {
    pub origin: CoreOrigin,
    pub cargo: PathBuf,
    pub rustc: PathBuf,
    /// The compiler's version, as printed by `rustc --version` but without the program name.
    pub version: String,
    /// The linker that cargo must be told to use, or `None` if the compiler finds one itself.
    pub linker: Option<PathBuf>,
}

/// The result of searching for a toolchain.
#[derive(Clone, Debug)]
pub enum SearchOutcome {
    Found(Toolchain),
    /// A compiler and a core library, but no linker.
    LinkerMissing(CoreOrigin),
    /// No toolchain here has the target or its source.
    CoreMissing,
}

/// An installed compiler.
#[derive(Clone, Debug)]
struct Compiler {
    cargo: PathBuf,
    rustc: PathBuf,
    version: String,
    sysroot: PathBuf,
}

/// Looks for a way to build the kernel.
pub fn search() -> SearchOutcome {
    let active = active_compiler();
    let debian = debian_compiler();
    choose(
        active.as_ref().ok(),
        debian.as_ref().ok(),
        &linkers_on_path(),
    )
}

/// Whether rustup manages the active toolchain, and so could add the target to it.
pub fn is_managed_by_rustup() -> bool {
    process::find_program("rustup").is_some()
        && active_compiler().is_ok_and(|compiler| {
            compiler
                .sysroot
                .join("lib/rustlib/multirust-channel-manifest.toml")
                .exists()
        })
}

/// Chooses among the detected compilers and linkers.
fn choose(
    active: Option<&Compiler>,
    debian: Option<&Compiler>,
    linkers: &[PathBuf],
) -> SearchOutcome {
    let candidates = [
        active
            .filter(|it| it.has_target())
            .map(|it| (it, CoreOrigin::InstalledTarget)),
        active
            .filter(|it| it.has_source())
            .map(|it| (it, CoreOrigin::OwnSource)),
        debian
            .filter(|it| it.has_source())
            .map(|it| (it, CoreOrigin::DebianSource)),
    ];

    let mut without_linker = None;
    for (compiler, origin) in candidates.into_iter().flatten() {
        let linker = if compiler.has_linker() {
            None
        } else {
            linkers.first().cloned()
        };
        if linker.is_none() && !compiler.has_linker() {
            without_linker.get_or_insert(origin);
            continue;
        }

        return SearchOutcome::Found(Toolchain {
            origin,
            cargo: compiler.cargo.clone(),
            rustc: compiler.rustc.clone(),
            version: compiler.version.clone(),
            linker,
        });
    }
    without_linker.map_or(SearchOutcome::CoreMissing, SearchOutcome::LinkerMissing)
}

impl Compiler {
    fn has_target(&self) -> bool {
        self.sysroot
            .join("lib/rustlib")
            .join(TARGET)
            .join("lib")
            .is_dir()
    }

    fn has_source(&self) -> bool {
        self.sysroot
            .join("lib/rustlib/src/rust/library/core/Cargo.toml")
            .exists()
    }

    /// Returns whether the compiler ships with the target's default linker.
    fn has_linker(&self) -> bool {
        self.sysroot
            .join("lib/rustlib/x86_64-unknown-linux-gnu/bin/rust-lld")
            .exists()
    }
}

impl Toolchain {
    /// Returns a cargo command for the kernel's target. The caller adds the remaining arguments.
    ///
    /// `RUSTFLAGS` is removed from the environment, because it would override flags in `.cargo/config.toml` that the
    /// kernel requires.
    pub fn cargo(&self, subcommand: &str) -> Command {
        self.prepared(&self.cargo, subcommand)
    }

    /// Returns a command that runs this toolchain's clippy, or `None` if clippy is not installed.
    ///
    /// The command avoids `cargo clippy`, which searches the user's directory first and could find the clippy of a
    /// different compiler.
    pub fn clippy(&self) -> Option<Command> {
        let beside = self.cargo.with_file_name("cargo-clippy");
        let program = if beside.is_absolute() {
            Some(beside).filter(|path| process::is_executable(path))
        } else {
            process::find_program("cargo-clippy")
        }?;
        let mut command = self.prepared(&program, "clippy");
        command.env("CARGO", &self.cargo);
        Some(command)
    }

    fn prepared(&self, program: &Path, subcommand: &str) -> Command {
        let mut command = Command::new(program);
        clean(&mut command);
        if self.origin == CoreOrigin::DebianSource {
            Environment::Debian.apply(&mut command);
        }
        command
            .current_dir(workspace::root())
            .env("RUSTC", &self.rustc);
        if let Some(linker) = &self.linker {
            command.env("CARGO_TARGET_X86_64_UNKNOWN_NONE_LINKER", linker);
        }
        command
            .arg(subcommand)
            .args(["--target", TARGET])
            .arg("--target-dir")
            .arg(workspace::target_dir());
        if self.origin != CoreOrigin::InstalledTarget {
            command.env("RUSTC_BOOTSTRAP", "1").args([
                "-Zbuild-std=core,alloc,compiler_builtins",
                "-Zbuild-std-features=compiler-builtins-mem",
            ]);
        }
        command
    }

    /// Returns a one-line description of the toolchain.
    pub fn description(&self) -> String {
        let origin = match self.origin {
            CoreOrigin::InstalledTarget => "target installed",
            CoreOrigin::OwnSource => "builds core",
            CoreOrigin::DebianSource => "Debian's, builds core",
        };
        match &self.linker {
            Some(linker) => format!("{} ({origin}, {})", short(&self.version), linker.display()),
            None => format!("{} ({origin})", short(&self.version)),
        }
    }
}

#[derive(Clone, Copy)]
enum Environment {
    /// This process's environment.
    Active,
    /// Debian's tools only: rustup's proxies and libraries must not be found.
    Debian,
}

impl Environment {
    fn apply(self, command: &mut Command) {
        if let Environment::Debian = self {
            command
                .env("PATH", "/usr/bin:/bin")
                .env_remove("RUSTUP_TOOLCHAIN")
                .env_remove("LD_LIBRARY_PATH");
        }
    }
}

/// Removes variables inherited from cargo and those that would override the kernel's build configuration.
fn clean(command: &mut Command) {
    for name in [
        "RUSTFLAGS",
        "CARGO_ENCODED_RUSTFLAGS",
        "CARGO_BUILD_TARGET",
        "RUSTC_WORKSPACE_WRAPPER",
        "CARGO",
    ] {
        command.env_remove(name);
    }
}

/// Returns the compiler of the toolchain that started xtask, or else the compiler on `PATH`.
fn active_compiler() -> anyhow::Result<Compiler> {
    let cargo = std::env::var_os("CARGO").map_or_else(|| PathBuf::from("cargo"), PathBuf::from);
    let beside = cargo.with_file_name("rustc");
    let rustc = if cargo.is_absolute() && process::is_executable(&beside) {
        beside
    } else {
        PathBuf::from("rustc")
    };
    compiler(&cargo, &rustc, Environment::Active)
}

fn debian_compiler() -> anyhow::Result<Compiler> {
    compiler(
        Path::new("/usr/bin/cargo"),
        Path::new("/usr/bin/rustc"),
        Environment::Debian,
    )
}

/// Queries a compiler's version and sysroot; fails if it is missing or too old.
fn compiler(cargo: &Path, rustc: &Path, environment: Environment) -> anyhow::Result<Compiler> {
    let ask = |argument: &[&str]| {
        let mut command = Command::new(rustc);
        environment.apply(&mut command);
        command.current_dir(workspace::root()).args(argument);
        process::output(&mut command, Deadline::after(RESPONSE_TIMEOUT))
    };
    let silent = || format!("cannot get the version and sysroot of {}", rustc.display());

    let output = ask(&["--version"])?;
    let version = output
        .stdout
        .trim()
        .strip_prefix("rustc ")
        .with_context(silent)?;
    let output = ask(&["--print", "sysroot"])?;
    let sysroot = Some(output.stdout.trim())
        .filter(|path| path.starts_with('/'))
        .with_context(silent)?;

    anyhow::ensure!(
        version_numbers(version).is_some_and(|version| version >= RUST_VERSION_MIN),
        "{} is {version}, older than {}.{}",
        rustc.display(),
        RUST_VERSION_MIN.0,
        RUST_VERSION_MIN.1,
    );
    Ok(Compiler {
        cargo: cargo.to_path_buf(),
        rustc: rustc.to_path_buf(),
        version: version.to_string(),
        sysroot: PathBuf::from(sysroot),
    })
}

/// A version without its commit and date.
fn short(version: &str) -> &str {
    version.split(' ').next().unwrap_or(version)
}

fn version_numbers(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split(['.', ' ', '-']);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Every `ld.lld` and `ld.lld-NN` on `PATH`, unversioned first, then newest first.
fn linkers_on_path() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| OsString::from("/usr/bin:/bin"));
    let names = std::env::split_paths(&path)
        .filter_map(|directory| std::fs::read_dir(directory).ok())
        .flat_map(|entries| entries.flatten())
        .map(|entry| entry.path());
    let mut found: Vec<(u32, PathBuf)> = names
        .filter_map(|path| Some((linker_version(path.file_name()?.to_str()?)?, path)))
        .collect();
    found.retain(|(_, path)| process::is_executable(path));
    found.sort_by(|a, b| b.cmp(a));
    found.into_iter().map(|(_, path)| path).collect()
}

/// Parses the version suffix of a linker's name. An unversioned name is the system default and ranks highest.
fn linker_version(name: &str) -> Option<u32> {
    match name.strip_prefix("ld.lld")? {
        "" => Some(u32::MAX),
        suffix => suffix.strip_prefix('-')?.parse().ok(),
    }
}

#[cfg(test)]
mod tests;
