//! Builds the image builder (`crates/image`) if its sources have changed.

use std::collections::hash_map::DefaultHasher;
use std::fs;
use std::hash::{Hash, Hasher};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

use super::compiler::{self, Compiler};
use super::loader;
use crate::deadline::Deadline;
use crate::{progress, workspace};

/// Timeouts of the first attempt and the retry. The stages build in about four minutes on two busy cores, so a timeout
/// indicates a stalled download.
const BUILD_TIMEOUT: [Duration; 2] = [Duration::from_secs(15 * 60), Duration::from_secs(30 * 60)];

const SOURCES: &[&str] = &["Cargo.toml", "Cargo.lock", "src/main.rs"];

/// The image builder program, and the tool that strips a kernel for it.
#[derive(Debug)]
pub struct Builder {
    pub program: PathBuf,
    pub objcopy: PathBuf,
    /// A fingerprint of the builder. Builders with the same fingerprint produce identical images.
    pub identity: u64,
}

/// Returns the builder, rebuilding it first if it is out of date.
pub fn ensure_built() -> anyhow::Result<Builder> {
    let directory = workspace::cache_root().join("image-builder");
    fs::create_dir_all(&directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    // Two processes must not prepare the same sources: the later one waits, and then finds everything up to date.
    let _lock = workspace::lock("image-builder")?;

    let compiler = compiler::find(&directory)?;
    let identity = identity(&compiler)?;
    let program = directory.join("rayos-image");
    let stamp = directory.join("stamp");
    let wanted = identity.to_string();
    if !program.exists() || !fs::read_to_string(&stamp).is_ok_and(|old| old == wanted) {
        build(&compiler, &directory, &program)?;
        fs::write(&stamp, wanted).context("cannot write the image builder's stamp")?;
    }
    Ok(Builder {
        program,
        objcopy: compiler.objcopy,
        identity,
    })
}

fn identity(compiler: &Compiler) -> anyhow::Result<u64> {
    let mut hasher = DefaultHasher::new();
    compiler.version.hash(&mut hasher);
    loader::fingerprint().hash(&mut hasher);
    for source in SOURCES {
        let path = sources().join(source);
        fs::read(&path)
            .with_context(|| format!("cannot read {}", path.display()))?
            .hash(&mut hasher);
    }
    Ok(hasher.finish())
}

fn sources() -> PathBuf {
    workspace::root().join("crates/image")
}

fn build(compiler: &Compiler, directory: &Path, program: &Path) -> anyhow::Result<()> {
    let loader = loader::prepare(compiler, directory)?;
    let crate_copy = copy_crate(directory, &loader)?;
    let target = directory.join("build");
    let mut cargo = compiler.cargo();
    // The boot stages have profiles of their own. The builder only copies files, and needs no optimisation.
    cargo
        .env("RUSTFLAGS", "--cap-lints=allow")
        .env("CARGO_PROFILE_DEV_DEBUG", "false")
        .current_dir(&crate_copy)
        .args(["build", "--target-dir"])
        .arg(&target);
    let mut attempt = |deadline| progress::run("building the boot loader", &mut cargo, deadline);
    let first = Deadline::after(BUILD_TIMEOUT[0]);
    match attempt(first) {
        Err(_) if first.is_expired() => attempt(Deadline::after(BUILD_TIMEOUT[1]))?,
        result => result?,
    }
    let built = target.join("debug/rayos-image");
    fs::copy(&built, program).with_context(|| format!("{} does not exist", built.display()))?;
    Ok(())
}

/// Copies the builder crate and makes the copy depend on the patched loader, leaving the checkout unmodified.
fn copy_crate(directory: &Path, loader: &Path) -> anyhow::Result<PathBuf> {
    let copy = directory.join("program");
    let failed = || format!("cannot fill {}", copy.display());
    fs::create_dir_all(copy.join("src")).with_context(failed)?;
    for source in SOURCES {
        fs::copy(sources().join(source), copy.join(source)).with_context(failed)?;
    }
    let manifest = copy.join("Cargo.toml");
    let mut text = fs::read_to_string(&manifest).with_context(failed)?;
    text.push_str(&format!(
        "\n[patch.crates-io]\nbootloader = {{ path = {:?} }}\n",
        loader
    ));
    fs::write(&manifest, text).with_context(failed)?;
    Ok(copy)
}
