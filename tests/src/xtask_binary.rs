//! The built `xtask`, called as a user calls it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use xtask::deadline::Deadline;
use xtask::process::{self, CommandOutput};
use xtask::{delegate, workspace};

const BUILD_WITHIN: Duration = Duration::from_secs(10 * 60);

/// Calls `xtask` with these arguments and this standard input.
pub fn call(arguments: &[&str], input: &str, within: Duration) -> anyhow::Result<CommandOutput> {
    let mut command = Command::new(path()?);
    command.args(arguments);
    process::output_with_input(&mut command, input.as_bytes(), Deadline::after(within))
        .with_context(|| format!("xtask {arguments:?}"))
}

/// Path of the `xtask` binary, next to the test binaries.
///
/// `cargo xtask test` builds the binary in advance. Under plain `cargo test`, it is built here if it is missing or
/// stale.
pub fn path() -> anyhow::Result<&'static Path> {
    static PATH: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let path = PATH.get_or_init(|| find_or_build().map_err(|error| format!("{error:#}")));
    path.as_deref().map_err(|error| anyhow::anyhow!("{error}"))
}

fn find_or_build() -> anyhow::Result<PathBuf> {
    let test = std::env::current_exe().context("this test does not know where it is")?;
    let directory = test.parent().and_then(Path::parent);
    let directory = directory.context("this test is not in cargo's target directory")?;
    let program = directory.join("xtask");

    if delegate::is_in_test_run() {
        ensure!(
            program.is_file(),
            "{} is missing; `cargo xtask test` builds it",
            program.display()
        );
        return Ok(program);
    }
    let sources = workspace::files_below(&workspace::root().join("xtask/src"));
    if sources.iter().all(|it| modified(it) <= modified(&program)) {
        return Ok(program);
    }
    let mut command = workspace::cargo();
    command.args(["build", "--quiet", "--package", "xtask"]);
    if directory.ends_with("release") {
        command.arg("--release");
    }
    process::checked_output(&mut command, BUILD_WITHIN)?;
    ensure!(program.is_file(), "there is no {}", program.display());
    Ok(program)
}

/// A file's modification time; the Unix epoch if the file is missing.
fn modified(path: &Path) -> SystemTime {
    let modified = std::fs::metadata(path).and_then(|data| data.modified());
    modified.unwrap_or(SystemTime::UNIX_EPOCH)
}
