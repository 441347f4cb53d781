//! Runs the active Rust toolchain for bare metal and for WASI.
//!
//! This module installs nothing; `doctor` adds the targets with rustup. It does not check the compiler's version either,
//! because cargo refuses to build xtask with one that is older than `rust-version` in Cargo.toml.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::{process, workspace};

/// The target of the kernel, the loaders and the small guest.
pub const TARGET: &str = "x86_64-unknown-none";
/// The target of WebAssembly modules.
pub const MODULE_TARGET: &str = "wasm32-wasip1";
/// The target of WebAssembly components.
pub const COMPONENT_TARGET: &str = "wasm32-wasip2";

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a cargo command for bare metal. The caller adds the remaining arguments.
pub fn cargo(subcommand: &str) -> Command {
    let mut cargo = cargo_for(TARGET, subcommand);
    cargo.arg("--target-dir").arg(workspace::target_dir());
    // With `CI`, cargo compiles nothing incrementally. That changes the quick kernel's code, and CI must test the kernel
    // that `run` boots.
    cargo.env_remove("CI");
    cargo
}

/// Returns a cargo command for `target`, without the environment's settings for the host.
///
/// `RUSTFLAGS`, for example, would override flags in `.cargo/config.toml` that the kernel requires.
pub fn cargo_for(target: &str, subcommand: &str) -> Command {
    let mut cargo = workspace::cargo();
    for name in [
        "RUSTFLAGS",
        "CARGO_ENCODED_RUSTFLAGS",
        "RUSTC_WORKSPACE_WRAPPER",
    ] {
        cargo.env_remove(name);
    }
    cargo.args([subcommand, "--target", target]);
    cargo
}

/// Returns a command for the compiler that cargo uses.
pub fn rustc() -> Command {
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc.current_dir(workspace::root());
    rustc
}

/// Whether the libraries of all these targets are installed.
pub fn has_targets(targets: &[&str]) -> bool {
    let Some(rustlib) = rustlib() else {
        return false;
    };
    targets
        .iter()
        .all(|target| rustlib.join(target).join("lib").is_dir())
}

/// Whether rustup manages the toolchain, and so can add targets and components to it.
pub fn is_managed_by_rustup() -> bool {
    process::find_program("rustup").is_some()
        && rustlib().is_some_and(|it| it.join("multirust-channel-manifest.toml").exists())
}

/// The directory in which the toolchain keeps its targets.
fn rustlib() -> Option<PathBuf> {
    let sysroot = process::checked_output(rustc().arg("--print=sysroot"), RESPONSE_TIMEOUT).ok()?;
    Some(PathBuf::from(sysroot.trim()).join("lib/rustlib"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A crate outside the workspace cannot inherit `rust-version`.
    #[test]
    fn every_manifest_refuses_an_older_rust() {
        let mut git = Command::new("git");
        git.current_dir(workspace::root());
        git.args(["ls-files", "*Cargo.toml"]);
        let manifests = process::checked_output(&mut git, RESPONSE_TIMEOUT).unwrap();
        assert!(!manifests.is_empty());

        let stated = concat!("rust-version = \"", env!("CARGO_PKG_RUST_VERSION"), "\"");
        let inherited = "rust-version.workspace = true";
        for path in manifests.lines() {
            let text = std::fs::read_to_string(workspace::root().join(path)).unwrap();
            let has_version = text.contains(stated) || text.contains(inherited);
            assert!(has_version, "{path} lacks {stated}");
        }
    }
}
