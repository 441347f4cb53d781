//! Rule `clippy`: neither the compiler nor clippy warns, on the host and on bare metal.

use std::panic::resume_unwind;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::bail;

use super::finding::Finding;
use super::source::SourceTree;
use xtask::deadline::Deadline;
use xtask::{progress, toolchain, workspace};

pub const NAME: &str = "clippy";

const TIMEOUT: Duration = Duration::from_secs(60 * 60);

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let kernel = bare_metal(&["--package=rayos-kernel"]);
    // Checked together with the kernel, the loader's dependencies would get features that need a heap.
    let loader = bare_metal(&["--package=rayos-loader", "--features=bare-metal"]);
    let mut workspace = host(&tree.root);
    // The fuzzer's binary requires this feature, and nothing else in CI compiles it.
    workspace.arg("--features=rayos-fuzz/libfuzzer");
    // Run both checks in parallel, since checking the kernel uses only one core.
    let (on_host, on_bare_metal) = thread::scope(|scope| {
        let other = scope.spawn(|| [kernel, loader].map(|it| run("clippy for bare metal", it)));
        (run("clippy", workspace), other.join())
    });
    let mut findings = on_host?;
    for result in on_bare_metal.unwrap_or_else(|panic| resume_unwind(panic)) {
        findings.extend(result?);
    }
    // A module compiled by several crates produces duplicate warnings.
    findings.sort();
    findings.dedup();
    Ok(findings)
}

/// The clippy command for all host code: the kernel's library, xtask, the simulator and the tests.
fn host(root: &Path) -> Command {
    let mut cargo = workspace::cargo();
    cargo
        .current_dir(root)
        .args(["clippy", "--workspace", "--all-targets"]);
    cargo
}

/// The clippy command for a bare-metal package.
fn bare_metal(selection: &[&str]) -> Command {
    let mut clippy = toolchain::cargo("clippy");
    // The quick kernel needs the same macros and build scripts, and cargo builds them once for each profile.
    clippy
        .args(["--profile=quick", "--lib", "--bins"])
        .args(selection);
    clippy
}

fn run(label: &str, mut command: Command) -> anyhow::Result<Vec<Finding>> {
    // Unlike `-Dwarnings`, this lets clippy continue with the next crate, and covers cargo's own lints of the manifests.
    command.env("CARGO_BUILD_WARNINGS", "deny");
    command.args(["--message-format=short", "--keep-going"]);
    let (is_success, output) =
        progress::run_with_output(label, &mut command, Deadline::after(TIMEOUT))?;
    let findings = output.lines().filter_map(read).collect::<Vec<_>>();
    if !is_success && findings.is_empty() {
        bail!("clippy failed: {}", output.trim());
    }
    Ok(findings)
}

/// Parses `path:line:column: error: message`; other lines are progress and summaries.
fn read(line: &str) -> Option<Finding> {
    let (location, message) = line.split_once(": ")?;
    let mut parts = location.rsplitn(3, ':');
    let _column = parts.next()?.parse::<usize>().ok()?;
    let number = parts.next()?.parse().ok()?;
    let path = parts.next()?;
    let (level, message) = message.split_once(": ")?;
    let is_warning = level.starts_with("error") || level.starts_with("warning");
    is_warning.then(|| {
        let advice = "`cargo clippy` shows the code and often a fix";
        Finding::new(NAME, path, number, message, advice)
    })
}

#[cfg(test)]
mod interop {
    use super::*;
    use std::fs;
    use xtask::workspace::TempDir;

    fn found(program: &str) -> Vec<String> {
        let scratch = TempDir::new().unwrap();
        let manifest = "[package]\nname = \"a\"\nedition = \"2024\"\n[workspace]\n";
        fs::create_dir(scratch.path().join("src")).unwrap();
        fs::write(scratch.path().join("Cargo.toml"), manifest).unwrap();
        fs::write(scratch.path().join("src/main.rs"), program).unwrap();
        let mut command = host(scratch.path());
        // Avoids waiting for the lock on the real target directory.
        command.env("CARGO_TARGET_DIR", scratch.path().join("target"));
        let findings = run("clippy", command).unwrap();
        findings.iter().map(Finding::to_string).collect()
    }

    #[test]
    fn a_warning_is_a_finding() {
        assert_eq!(found("fn main() {}\n"), [""; 0]);
        let findings = found("fn main() {\n    let a = 1;\n}\n");
        assert_eq!(findings.len(), 1, "{findings:?}");
        assert!(
            findings[0].starts_with("src/main.rs:2: clippy: unused variable: `a`"),
            "{findings:?}"
        );
        assert!(found("fn main() {\n    return;\n}\n")[0].contains("unneeded `return`"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_and_summary_lines_are_ignored() {
        for line in [
            "    Checking xtask v0.1.0 (xtask)",
            "error: could not compile `a` (bin \"a\") due to 1 previous error",
            "warning: `a` (bin \"a\") generated 1 warning",
        ] {
            assert_eq!(read(line), None, "{line}");
        }
    }
}
