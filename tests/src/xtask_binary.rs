//! The built `xtask`, called as a user calls it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context;
use xtask::deadline::Deadline;
use xtask::delegate;
use xtask::process::{self, CommandOutput};

/// Calls `xtask` with these arguments and this standard input.
pub fn call(arguments: &[&str], input: &str, within: Duration) -> anyhow::Result<CommandOutput> {
    let mut command = Command::new(path()?);
    command.args(arguments);
    process::output_with_input(&mut command, input.as_bytes(), Deadline::after(within))
        .with_context(|| format!("xtask {arguments:?}"))
}

/// Path of the `xtask` binary. `cargo xtask test` builds it in advance; under plain `cargo test`, it is built here.
pub fn path() -> anyhow::Result<&'static Path> {
    static PATH: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let build = || delegate::built_program("xtask").map_err(|error| format!("{error:#}"));
    let path = PATH.get_or_init(build);
    path.as_deref().map_err(|error| anyhow::anyhow!("{error}"))
}
