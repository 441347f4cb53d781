//! Hands a task to another program of the workspace.
//!
//! xtask does not link the kernel: `run` would compile every change twice, for the host and for bare metal.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::Context;

use crate::workspace;

const CHECKS: &str = "xtask-checks";

// The other program reads them, `--help` included.
#[derive(clap::Args, Debug)]
#[command(disable_help_flag = true)]
pub struct Words {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Runs a task of `xtask/checks`.
pub fn check(task: &str, words: Words) -> anyhow::Result<ExitCode> {
    run(CHECKS, [task.into()].into_iter().chain(words.arguments))
}

/// Builds the program and replaces this process with it; returns only if that fails.
pub fn run(
    package: &str,
    words: impl IntoIterator<Item: AsRef<OsStr>>,
) -> anyhow::Result<ExitCode> {
    let error = cargo("run", package).arg("--").args(words).exec();
    Err(error).context("cannot start cargo")
}

/// Builds `xtask/checks` ahead of callers that have a deadline.
pub fn prepare() -> anyhow::Result<()> {
    let status = cargo("build", CHECKS)
        .status()
        .context("cannot start cargo")?;
    anyhow::ensure!(status.success(), "{CHECKS} does not build");
    Ok(())
}

fn cargo(verb: &str, package: &str) -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo
        .args([verb, "--quiet", "--package", package, "--manifest-path"])
        .arg(workspace::root().join("Cargo.toml"));
    cargo
}
