//! Compiles Rust for WASI.
//!
//! If rustup cannot add the target, Debian's compiler builds the standard library from source once, and links with
//! Debian's `wasi-libc`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use super::{
    Compiler, Environment, active_compiler, clean, debian_compiler, linkers_on_path, short,
};
use crate::examples::run_checked;
use crate::outcome::UserError;
use crate::workspace::{self, TempDir};

pub const TARGET: &str = "wasm32-wasip1";
pub const COMPONENT_TARGET: &str = "wasm32-wasip2";
const LIBC: &str = "/usr/lib/wasm32-wasi";
const MISSING: &str = "Rust for WASI is missing; run `rustup target add wasm32-wasip1`, or on Debian \
    `cargo xtask doctor --install`";

/// A compiler with the options that it needs for the target.
pub struct WasiToolchain {
    compiler: Compiler,
    environment: Environment,
    options: Vec<String>,
}

/// The compiler's version, if the prerequisites of `WasiToolchain::prepare` are installed.
pub fn available_version() -> Option<String> {
    let compiler = installed(TARGET).or_else(|| Some(debians()?.0))?;
    Some(short(&compiler.version).to_string())
}

/// Whether components get the standard library for WASI 0.2, which `std::net` needs.
pub fn has_component_target() -> bool {
    installed(COMPONENT_TARGET).is_some()
}

fn installed(target: &str) -> Option<Compiler> {
    let active = active_compiler().ok();
    active.filter(|it| libraries(&it.sysroot, target).is_dir())
}

/// Debian's compiler and the linker to use with it, if both are installed.
fn debians() -> Option<(Compiler, PathBuf)> {
    let compiler = debian_compiler().ok().filter(Compiler::has_source)?;
    // LLVM has one linker for all output formats. The name under which it is run selects the format.
    let linker = fs::canonicalize(linkers_on_path().first()?).ok()?;
    let linker = linker.with_file_name("wasm-ld");
    (linker.exists() && Path::new(LIBC).is_dir()).then_some((compiler, linker))
}

fn libraries(sysroot: &Path, target: &str) -> PathBuf {
    sysroot.join("lib/rustlib").join(target).join("lib")
}

impl WasiToolchain {
    pub fn prepare() -> anyhow::Result<Self> {
        if let Some(compiler) = installed(TARGET) {
            return Ok(Self {
                compiler,
                environment: Environment::Active,
                options: Vec::new(),
            });
        }
        let (compiler, linker) = debians().ok_or(UserError(MISSING.to_string()))?;
        let name = format!("wasi-sysroot-{}", short(&compiler.version));
        let mut wasi = Self {
            compiler,
            environment: Environment::Debian,
            options: Vec::new(),
        };
        let sysroot = workspace::cached_dir(&name, |sysroot| wasi.build_library(sysroot))?;
        wasi.options = vec![
            format!("--sysroot={}", sysroot.display()),
            format!("-Clinker={}", linker.display()),
        ];
        Ok(wasi)
    }

    pub fn rustc(&self) -> Command {
        let mut rustc = self.command(&self.compiler.rustc);
        rustc.args(["--target", TARGET]).args(&self.options);
        rustc
    }

    pub fn cargo_build(&self) -> Command {
        let mut cargo = self.command(&self.compiler.cargo);
        cargo
            .env("RUSTC", &self.compiler.rustc)
            .env("CARGO_ENCODED_RUSTFLAGS", self.options.join("\x1f"))
            .args(["build", "--release", "--target", TARGET]);
        cargo
    }

    /// Builds a component. Without the target for that, the linker adapts the standard library of preview 1.
    pub fn cargo_build_component() -> anyhow::Result<Command> {
        if let Some(compiler) = installed(COMPONENT_TARGET) {
            let mut cargo = Command::new(compiler.cargo);
            clean(&mut cargo);
            cargo.args(["build", "--release", "--target", COMPONENT_TARGET]);
            return Ok(cargo);
        }
        eprintln!("warning: binaries and std::net need `rustup target add {COMPONENT_TARGET}`");
        let mut wasi = Self::prepare()?;
        for option in &mut wasi.options {
            *option = option.replace("-Clinker=", "-Clink-arg=--wasm-ld-path=");
        }
        wasi.options.push("-Clinker=wasm-component-ld".into());
        let mut cargo = wasi.cargo_build();
        // The library that `build_library` makes has no bitcode.
        cargo.env("CARGO_PROFILE_RELEASE_LTO", "false");
        // In an adapted binary, Debian's C library finds no directories.
        cargo.arg("--lib");
        Ok(cargo)
    }

    fn command(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        clean(&mut command);
        self.environment.apply(&mut command);
        command
    }

    fn build_library(&self, sysroot: &Path) -> anyhow::Result<()> {
        eprintln!("building Rust's standard library for {TARGET}; this takes a minute, once");
        let scratch = TempDir::new()?;
        let manifest =
            "[package]\nname = 'empty'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n[workspace]\n";
        fs::write(scratch.path().join("Cargo.toml"), manifest)?;
        fs::write(scratch.path().join("lib.rs"), "")?;
        let mut cargo = self.cargo_build();
        cargo
            .current_dir(scratch.path())
            .env("RUSTC_BOOTSTRAP", "1");
        run_checked(cargo.args(["-Zbuild-std=std,panic_abort", "--target-dir", "."]))?;

        let libraries = libraries(sysroot, TARGET);
        let built = scratch.path().join(TARGET).join("release/deps");
        copy_files(&built, &libraries)?;
        copy_files(Path::new(LIBC), &libraries.join("self-contained"))
    }
}

fn copy_files(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        fs::copy(entry.path(), to.join(entry.file_name()))
            .with_context(|| format!("cannot copy {}", entry.path().display()))?;
    }
    Ok(())
}
