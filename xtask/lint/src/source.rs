//! Reads the source files that the rules check.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use super::tokens::{self, Token};

/// All files that the rules check.
pub struct SourceTree {
    pub root: PathBuf,
    /// Sorted by path.
    pub sources: Vec<SourceFile>,
}

/// A text file.
pub struct SourceFile {
    /// The file's path relative to the root, with `/` as the separator.
    pub path: String,
    pub text: String,
    /// The file's tokens. The list is empty if the file is not Rust or has a lexical error.
    pub tokens: Vec<Token>,
}

impl SourceTree {
    /// Reads the files below `root` that git tracks or would add.
    pub fn read(root: &Path) -> anyhow::Result<Self> {
        let output = Command::new("git")
            .arg("-C")
            .arg(root)
            .args([
                "ls-files",
                "-z",
                "--cached",
                "--others",
                "--exclude-standard",
            ])
            .output()
            .context("cannot run git, which lists the files; install git")?;
        ensure!(
            output.status.success(),
            "git ls-files failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );

        let mut sources = Vec::new();
        for path in String::from_utf8_lossy(&output.stdout).split_terminator('\0') {
            // Skips uncommitted deletions and binary files.
            if let Ok(text) = fs::read_to_string(root.join(path)) {
                sources.push(SourceFile::new(path, text));
            }
        }

        sources.sort_by(|one, other| one.path.cmp(&other.path));
        // A file with a conflict is listed once for each side.
        sources.dedup_by(|one, other| one.path == other.path);
        Ok(Self {
            root: root.to_owned(),
            sources,
        })
    }

    /// The file at exactly this path.
    pub fn source(&self, path: &str) -> Option<&SourceFile> {
        self.sources.iter().find(|source| source.path == path)
    }
}

impl SourceFile {
    pub fn new(path: &str, text: impl Into<String>) -> Self {
        let text = text.into();
        let tokens = if path.ends_with(".rs") {
            tokens::tokenize(&text, is_test_path(path))
        } else {
            Vec::new()
        };
        Self {
            path: path.to_owned(),
            text,
            tokens,
        }
    }

    pub fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns the path relative to the kernel's `src`, or `None` if this is not a kernel file.
    pub fn kernel_path(&self) -> Option<&str> {
        self.path
            .strip_prefix("crates/kernel/src/")
            .filter(|_| self.is_rust())
    }

    /// Returns a line of the file. Lines are numbered from 1, as in an editor.
    pub fn line(&self, number: usize) -> &str {
        let index = number.saturating_sub(1);
        self.text.lines().nth(index).unwrap_or_default()
    }
}

/// Whether a file holds nothing but tests: the test crate, `tests.rs` beside a module, `tests/` and `benches/` anywhere.
fn is_test_path(path: &str) -> bool {
    path.ends_with("/tests.rs")
        // A rig is test code too, but cannot be `cfg(test)` when other crates' tests use it.
        || path.ends_with("/rig.rs")
        || path
            .split('/')
            .any(|part| part == "tests" || part == "benches")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_file_is_among_the_sources_with_its_tokens() {
        let tree = SourceTree::read(&xtask::workspace::root().join("xtask/lint")).unwrap();
        let own = tree.source("src/source.rs").unwrap();
        assert!(own.tokens.iter().any(|token| token.text == "SourceTree"));
        assert!(own.line(1).starts_with("//! Reads the source"));
        assert!(
            tree.sources
                .is_sorted_by(|one, other| one.path < other.path)
        );
    }

    #[test]
    fn files_that_hold_only_tests_are_known_by_their_path() {
        for path in [
            "tests/src/lib.rs",
            "crates/sim/tests/boot.rs",
            "xtask/src/symbols/tests.rs",
        ] {
            assert!(is_test_path(path), "{path}");
        }
        for path in ["crates/kernel/src/base/trace.rs", "xtask/src/test.rs"] {
            assert!(!is_test_path(path), "{path}");
        }
    }
}
