//! Rule `format`: the source is as rustfmt writes it.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};

use super::finding::Finding;
use super::source::SourceTree;
use xtask::deadline::Deadline;
use xtask::{process, workspace};

pub const NAME: &str = "format";

const TIMEOUT: Duration = Duration::from_secs(120);

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let root = &tree.root;
    let mut cargo = workspace::cargo();
    cargo.current_dir(root).args(["fmt", "--all", "--check"]);
    let output = process::output(&mut cargo, Deadline::after(TIMEOUT))
        .context("cargo fmt is not installed; `cargo xtask doctor --install` installs it")?;
    let findings = read(root, &output.stdout);
    if !output.success && findings.is_empty() {
        bail!("cargo fmt failed: {}", output.stderr.trim());
    }
    Ok(findings)
}

/// Parses rustfmt's `Diff in PATH:LINE:` lines into one finding per file.
fn read(root: &Path, output: &str) -> Vec<Finding> {
    let mut findings = Vec::<Finding>::new();
    for line in output.lines() {
        let location = line
            .strip_prefix("Diff in ")
            .and_then(|location| location.trim_end().trim_end_matches(':').rsplit_once(':'));
        let Some((path, line)) = location else {
            continue;
        };
        let path = Path::new(path);
        let path = path.trim_prefix(root).display().to_string();
        if findings.last().is_none_or(|last| last.path != path) {
            let line = line.parse().unwrap_or(1);
            let problem = "not formatted";
            findings.push(Finding::new(NAME, &path, line, problem, "run cargo fmt"));
        }
    }
    findings
}

#[cfg(test)]
mod interop {
    use super::*;
    use crate::source::SourceFile;
    use crate::tests::findings;
    use std::fs;
    use xtask::workspace::TempDir;

    fn found(program: &str) -> Vec<String> {
        let scratch = TempDir::new().unwrap();
        let manifest = "[package]\nname = \"a\"\nedition = \"2024\"\n[workspace]\n";
        fs::create_dir(scratch.path().join("src")).unwrap();
        fs::write(scratch.path().join("Cargo.toml"), manifest).unwrap();
        fs::write(scratch.path().join("src/main.rs"), program).unwrap();
        findings(check(&SourceTree {
            root: scratch.path().to_path_buf(),
            sources: vec![SourceFile::new("Cargo.toml", manifest)],
        }))
    }

    #[test]
    fn what_is_not_formatted_is_found_once_a_file() {
        assert_eq!(found("fn main() {}\n"), [""; 0]);
        assert_eq!(
            found("fn main() {}\n\n\nfn a()  {}\n\nfn b() {}\n\nfn c() {}\n\nfn d()  {}\n"),
            ["src/main.rs:1: format: not formatted; run cargo fmt"]
        );
    }
}
