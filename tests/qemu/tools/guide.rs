//! Applies the guides verbatim to a copy of the tree, and checks that the result compiles and works.

use std::fs;
use std::process::Command;
use std::time::Duration;

use rayos_tests::book::{CodeBlock, Document};
use xtask::deadline::Deadline;
use xtask::{process, workspace};

use super::tree_copy::TreeCopy;

const GUIDES: [&str; 2] = [
    "docs/contributing/adding-a-subsystem.md",
    "docs/contributing/adding-a-command.md",
];
/// Time limit for a build. It allows for a cold build on a busy machine; a warm build takes seconds.
const BUILD_WITHIN: Duration = Duration::from_secs(15 * 60);

const FORMAT_WITHIN: Duration = Duration::from_secs(60);

impl TreeCopy {
    fn check_format<'a>(&self, paths: impl Iterator<Item = &'a str>) {
        let mut command = Command::new("rustfmt");
        command.args(["--edition", "2024", "--check"]);
        command.args(paths.map(|path| self.root.join(path)));
        let output = process::output(&mut command, Deadline::after(FORMAT_WITHIN)).unwrap();
        assert!(output.success, "{}{}", output.stdout, output.stderr);
    }

    /// Runs the lint, which needs a git repository to list the files.
    fn lint(&self) {
        let mut git = Command::new("git");
        git.current_dir(&self.root).args(["init", "--quiet"]);
        let output = process::output(&mut git, Deadline::after(FORMAT_WITHIN)).unwrap();
        assert!(output.success, "git init: {}", output.stderr);
        let mut arguments = vec!["run", "-p", "xtask-lint", "--"];
        let rules = RULES.iter().flat_map(|rule| ["--rule", rule]);
        arguments.extend(rules);
        self.cargo(&arguments, &[]);
    }

    /// Runs cargo in the copy, reusing built dependencies without overwriting the real tree's binaries.
    fn cargo(&self, arguments: &[&str], variables: &[(&str, &str)]) {
        let mut command = workspace::cargo();
        command
            .current_dir(&self.root)
            .args(["--offline", "--locked", "--quiet"])
            // Do not optimise, because compiling takes longer than running these few tests.
            .args(["--config", "profile.dev.opt-level=0"])
            // Use a different profile, or the copy's crates would replace the real tree's build outputs.
            .args(["--config", "profile.dev.debug=1"])
            .args(["--config", "profile.dev.package.'*'.debug=false"])
            .args(arguments)
            .env(
                "CARGO_TARGET_DIR",
                workspace::cache_root().join("guide/target"),
            )
            .env("CARGO_BUILD_BUILD_DIR", workspace::target_dir())
            .env_remove("RAYOS_REWRITE")
            .envs(variables.iter().copied());
        process::checked_output(&mut command, BUILD_WITHIN).unwrap();
    }
}

/// The lint rules that only read sources. A clippy build would take longer than the rest of the test.
const RULES: [&str; 7] = [
    "layers",
    "unsafe",
    "shortcuts",
    "tests",
    "length",
    "first-line",
    "names",
];

/// Path and content of every file that the guides add or change.
fn changes() -> Vec<(String, String)> {
    let mut changed: Vec<(String, String)> = Vec::new();
    for block in GUIDES.iter().flat_map(|path| Document::read(path).blocks()) {
        if block.argument.is_empty() {
            continue;
        }
        let path = block.argument.clone();
        let known = changed.iter().position(|(other, _)| *other == path);
        let text = match (block.language.as_str(), known) {
            ("diff", Some(index)) => apply(&changed[index].1, &block),
            ("diff", None) => {
                let file = fs::read_to_string(workspace::root().join(&path));
                let file =
                    file.unwrap_or_else(|error| panic!("{}: {path}: {error}", block.location));
                apply(&file, &block)
            }
            _ => {
                assert!(known.is_none(), "{}: {path} is there twice", block.location);
                block.content()
            }
        };
        match known {
            Some(index) => changed[index].1 = text,
            None => changed.push((path, text)),
        }
    }
    changed
}

/// Applies a diff block whose hunks are separated by `@@`. Each hunk must match exactly once.
fn apply(text: &str, block: &CodeBlock) -> String {
    let mut text = text.to_string();
    for hunk in block.lines.split(|line| line == "@@") {
        let mut old = String::new();
        let mut new = String::new();
        for line in hunk {
            let rest = line.get(1..).unwrap_or("");
            if !line.starts_with('+') {
                old.push_str(rest);
                old.push('\n');
            }
            if !line.starts_with('-') {
                new.push_str(rest);
                new.push('\n');
            }
        }
        let count = text.matches(&old).count();
        assert_eq!(
            count, 1,
            "{}: these lines stand {count} times in {}; the guide must follow the code:\n{old}",
            block.location, block.argument
        );
        text = text.replace(&old, &new);
    }
    text
}

/// Number of lines that the subsystem guide changes outside the subsystem's folder.
fn lines_elsewhere() -> usize {
    let blocks = Document::read(GUIDES[0]).blocks();
    let elsewhere = blocks.iter().filter(|block| block.language == "diff");
    let lines = elsewhere.flat_map(|block| &block.lines);
    lines.filter(|line| line.starts_with(['+', '-'])).count()
}

#[test]
fn the_guides_apply_to_the_tree() {
    assert_eq!(
        lines_elsewhere(),
        2,
        "a subsystem is its folder and two lines"
    );
    assert!(!changes().is_empty());
}

mod needs_rustfmt {
    use xtask::suite::prerequisite::RUSTFMT;

    use super::*;

    #[test]
    fn the_code_of_the_guides_is_formatted() {
        RUSTFMT.require().unwrap();
        let changes = changes();
        let copy = TreeCopy::new("guide/formatted", &changes);
        let paths = changes.iter().map(|(path, _)| path.as_str());
        copy.check_format(paths.filter(|path| path.ends_with(".rs")));
    }
}

#[test]
#[ignore = "building the result takes minutes"]
fn following_the_guides_produces_working_code() {
    let copy = TreeCopy::new("guide/tree", &changes());
    copy.cargo(&["test", "-p", "rayos-kernel", "--lib", "reminders"], &[]);
    // Run only the scenarios that a new command can affect: the new ones, and those that list commands or limits.
    let chosen = [("RAYOS_SCENARIO", "reminders,clock,help,limits,status")];
    copy.cargo(&["test", "-p", "rayos-sim", "scenarios::every"], &chosen);
    let rewrite = [("RAYOS_REWRITE", "1")];
    copy.cargo(&["test", "-p", "rayos-sim", "shell::reference"], &rewrite);
    copy.lint();
}
