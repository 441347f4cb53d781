//! Asks a tool for its version.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::deadline::Deadline;
use crate::process;
use crate::toolchain::{self, Search};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A program's version: the first number after `before` in its first line of output.
pub fn version(program: &str, argument: &str, before: &str) -> Option<String> {
    let program = process::find_program(program)?;
    first_line_after(Command::new(program).arg(argument), before)
}

pub fn cargo_component(subcommand: &str, before: &str) -> Option<String> {
    let mut command = crate::workspace::cargo();
    command.args([subcommand, "--version"]);
    first_line_after(&mut command, before)
}

pub fn bare_metal_clippy() -> Option<String> {
    let Search::Found(toolchain) = toolchain::search() else {
        return None;
    };
    // `--version` also works after the build arguments.
    first_line_after(toolchain.clippy()?.arg("--version"), "clippy ")
}

fn first_line_after(command: &mut Command, before: &str) -> Option<String> {
    let output = process::output(command, Deadline::after(RESPONSE_TIMEOUT))
        .ok()
        .filter(|output| output.success)?;
    let line = output.stdout.lines().next()?;
    let output = line.split_once(before).map_or(line, |(_, output)| output);
    let version = output
        .split_whitespace()
        .find(|word| word.starts_with(|c: char| c.is_ascii_digit()));
    Some(
        version
            .unwrap_or(output)
            .trim_end_matches([')', ',', '"'])
            .to_string(),
    )
}

/// PostgreSQL's installation directory on Debian.
pub fn postgres_home() -> Option<PathBuf> {
    let versions = std::fs::read_dir("/usr/lib/postgresql").ok()?;
    versions
        .flatten()
        .map(|it| it.path())
        .filter(|it| it.join("bin/postgres").exists())
        .max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_the_first_number_after_its_mark() {
        let version = first_line_after(
            Command::new("echo").arg("GNU 2 tool (Debian 1.2-3) 1.2\nmore"),
            "tool ",
        );
        assert_eq!(version.as_deref(), Some("1.2-3"));
        assert_eq!(first_line_after(&mut Command::new("false"), ""), None);
    }
}
