//! `book`: builds the documentation with mdBook.

use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::Context;

use crate::doctor::{self, Purpose};
use crate::examples::run_checked;
use crate::outcome::Outcome;
use crate::{process, workspace};

pub fn command() -> anyhow::Result<ExitCode> {
    doctor::ensure_installed(&[Purpose::Book])?;
    let output = workspace::target_dir().join("book");
    let mut build = Command::new(find_mdbook().context("mdbook is not on the PATH")?);
    build.current_dir(workspace::root());
    run_checked(build.args(["build", "--dest-dir"]).arg(&output))?;
    println!("{}", output.join("index.html").display());
    Ok(Outcome::Success.into())
}

pub fn find_mdbook() -> Option<PathBuf> {
    // Without rustup, the directory of `cargo install` is not on the PATH.
    let cargo_home = match std::env::var_os("CARGO_HOME") {
        Some(directory) => PathBuf::from(directory),
        None => std::env::home_dir().unwrap_or_default().join(".cargo"),
    };
    let prefixes = [workspace::cache_root().join("mdbook"), cargo_home];
    let mut programs = prefixes.iter().map(|prefix| prefix.join("bin/mdbook"));
    process::find_program("mdbook").or_else(|| programs.find(|program| program.exists()))
}
