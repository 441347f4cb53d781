//! Checks the documentation: runs its commands, replays its sessions, and compares its tables with the code.

mod clusters;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rayos_base::trace::TraceEventKind;
use rayos_kernel::cmdline::Config;
use rayos_sim::scenario::{Scenario, SimTarget};
use rayos_tests::book::{self, CodeBlock, Document};
use rayos_tests::xtask_binary;
use xtask::deadline::Deadline;
use xtask::workspace::TempDir;
use xtask::{process, workspace};

const RUNS_THIS_TEST: &str = "it is what runs this test";
const NEEDS_STICK: &str = "it needs a USB stick and a person";
/// Commands of `sh` blocks that are not run here, each with the reason.
const NOT_RUN: &[(&str, &str)] = &[
    ("cargo xtask test", RUNS_THIS_TEST),
    ("cargo xtask test net", RUNS_THIS_TEST),
    ("cargo xtask test --host-only", RUNS_THIS_TEST),
    ("cargo xtask test --interop", RUNS_THIS_TEST),
    ("cargo xtask test --long --for 1h", RUNS_THIS_TEST),
    (
        "cargo xtask lint",
        "it compiles everything once more; .ci/run calls it",
    ),
    ("cargo xtask doctor", "its verdict is about this machine"),
    (
        "cargo xtask run --gdb",
        "it waits for a debugger in another terminal",
    ),
    ("cargo xtask flash /dev/sdX", NEEDS_STICK),
    ("cargo xtask flash /dev/sdX --boot bios", NEEDS_STICK),
    (
        "cargo xtask flash /dev/sdX --cmdline 'keymap=de'",
        NEEDS_STICK,
    ),
    (
        "cargo xtask bench boot",
        "it takes minutes, and wants a machine for itself",
    ),
];
/// The prefixes of commands that need boot images, or programs that `cargo xtask test` does not require.
const INTEROP: [&str; 4] = [
    "cargo xtask attest",
    "cargo xtask book",
    "cargo xtask image",
    "mtype ",
];
const LANGUAGES: [&str; 8] = [
    "sh", "console", "cluster", "laptop", "scenario", "text", "rust", "diff",
];
/// Time limit for a documented command. It is long because `cargo xtask image` may have to build first.
const COMMAND_WITHIN: Duration = Duration::from_secs(10 * 60);

fn blocks(language: &str) -> Vec<CodeBlock> {
    let blocks = book::documents()
        .into_iter()
        .flat_map(|document| document.blocks());
    let blocks: Vec<CodeBlock> = blocks.filter(|block| block.language == language).collect();
    assert!(
        !blocks.is_empty(),
        "no block of the book is marked {language}"
    );
    blocks
}

fn assert_no_problems(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

#[test]
fn every_block_has_a_known_language() {
    let mut problems = Vec::new();
    for block in book::documents().iter().flat_map(Document::blocks) {
        if !LANGUAGES.contains(&block.language.as_str()) {
            let known = LANGUAGES.join(", ");
            problems.push(format!(
                "{}: a block is marked with one of {known}",
                block.location
            ));
        }
    }
    assert_no_problems(problems);
}

#[test]
fn link_targets_exist() {
    let mut problems = Vec::new();
    for document in book::documents() {
        let folder = Path::new(&document.path).parent().unwrap();
        for (number, line) in document.prose_lines() {
            for target in book::link_targets(line)
                .into_iter()
                .filter(|target| !target.contains("://"))
            {
                let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
                let path = match file {
                    "" => document.path.clone().into(),
                    _ => folder.join(file),
                };
                let has_anchor = || Document::read(&path).anchors().contains(&anchor.into());
                let is_there =
                    workspace::root().join(&path).exists() && (anchor.is_empty() || has_anchor());
                if !is_there {
                    problems.push(format!("{}:{number}: {target} is not there", document.path));
                }
            }
        }
    }
    assert_no_problems(problems);
}

#[test]
fn every_page_is_in_the_summary() {
    let summary = Document::read("docs/SUMMARY.md").text;
    let listed = book::link_targets(&summary);
    let documents = book::documents();
    let pages = documents
        .iter()
        .filter_map(|it| it.path.strip_prefix("docs/"));
    let unlisted: Vec<&str> = pages.filter(|page| !listed.contains(page)).collect();
    assert_eq!(unlisted, ["SUMMARY.md"]);
}

/// Files that the documentation names but that are not in the tree: they are on USB sticks, or relative to a folder
/// named in the text.
const NOT_IN_TREE: [&str; 3] = ["rayos.cfg", "report.txt", "Cargo.lock"];

#[test]
fn files_that_the_book_names_are_there() {
    let documents = book::documents();
    let made_by_guides: BTreeSet<String> = documents
        .iter()
        .flat_map(Document::blocks)
        .map(|block| block.argument)
        .collect();
    let root = workspace::root();
    let bases = [
        root.clone(),
        root.join("crates/kernel/src"),
        root.join("docs"),
    ];
    let mut problems = Vec::new();
    for document in documents {
        for (number, line) in document.prose_lines() {
            for name in book::code_spans(line).filter(|name| is_path(name)) {
                let is_there = bases.iter().any(|base| base.join(name).exists());
                if !is_there && !NOT_IN_TREE.contains(&name) && !made_by_guides.contains(name) {
                    problems.push(format!("{}:{number}: {name} is not there", document.path));
                }
            }
        }
    }
    assert_no_problems(problems);
}

fn is_path(name: &str) -> bool {
    const ENDINGS: [&str; 6] = [".rs", ".md", ".toml", ".cfg", ".ld", ".txt"];
    let is_plain =
        |character: char| character.is_ascii_alphanumeric() || "._-/".contains(character);
    let looks_like_one = name.contains('/') || ENDINGS.iter().any(|ending| name.ends_with(ending));
    // Build outputs and absolute paths, such as devices, are not in the tree.
    let is_elsewhere = name.starts_with("target/") || name.starts_with('/');
    // Skip networks and placeholders, such as `10.0.0.0/8` and `ADDRESS/LENGTH`.
    let is_network = name.contains('/') && !name.contains(|c: char| c.is_ascii_lowercase());
    // Skip rates, such as `10/s` and `1MiB/s`.
    let is_rate = name.ends_with("/s");
    looks_like_one && name.chars().all(is_plain) && !is_elsewhere && !is_network && !is_rate
}

fn is_test_code(path: &Path) -> bool {
    let test_crates = ["crates/fuzz", "crates/sim", "crates/testkit"];
    let is_in_test_crate = test_crates.iter().any(|it| path.starts_with(it));
    is_in_test_crate || path.iter().any(|it| it == "tests" || it == "tests.rs")
}

/// Reads a source file in Rust or for the shell.
fn without_comments_and_tests(path: &Path) -> String {
    let text = std::fs::read_to_string(path).unwrap();
    let tests_at = text.find("#[cfg(test)]\nmod tests {");
    let shipped = &text[..tests_at.unwrap_or(text.len())];

    let mut code = String::new();
    for line in shipped.lines().map(str::trim_start) {
        if !line.starts_with("//") && !line.starts_with("# ") {
            let comment_at = line.find(" // ");
            code += &line[..comment_at.unwrap_or(line.len())];
            code.push('\n');
        }
    }
    code
}

#[test]
fn the_messages_that_the_book_explains_are_in_the_source() {
    let root = workspace::root();
    let mut files = workspace::files_below(&root.join("crates"));
    files.retain(|it| it.extension().is_some_and(|ending| ending == "rs"));
    files.retain(|it| !is_test_code(it.strip_prefix(&root).unwrap()));
    files.push(root.join("xtask/release/rayos-move"));
    let source = String::from_iter(files.iter().map(|it| without_comments_and_tests(it)));

    let page = Document::read("docs/guide/troubleshooting.md").text;
    let section = page.lines().skip_while(|it| *it != "## Messages");
    let rows = section.filter(|it| it.starts_with("| `"));
    let messages = Vec::from_iter(rows.filter_map(|it| book::code_spans(it).next()));
    assert!(!messages.is_empty());

    let missing = messages.iter().filter(|it| !source.contains(**it));
    assert_no_problems(missing.map(|it| format!("no source has {it:?}")).collect());
}

#[test]
fn commands_of_the_book_succeed() {
    run_commands(false);
}

fn run_commands(interop: bool) {
    let bin = TempDir::new().unwrap();
    let cargo = bin.path().join("cargo");
    let xtask = xtask_binary::path().unwrap();
    // A nested cargo would wait for the build that runs this test.
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = xtask ] || {{ echo \"only cargo xtask is run here\" >&2; exit 1; }}\nshift\nexec '{}' \"$@\"\n",
        xtask.display()
    );
    std::fs::write(&cargo, script).unwrap();
    std::fs::set_permissions(&cargo, std::fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!(
        "{}:{}",
        bin.path().display(),
        std::env::var("PATH").unwrap()
    );

    let mut unseen: BTreeMap<&str, &str> = NOT_RUN.iter().copied().collect();
    let mut done = BTreeSet::new();
    let mut problems = Vec::new();
    for block in blocks("sh") {
        for line in &block.lines {
            let Some(command) = line.strip_prefix("$ ") else {
                problems.push(format!(
                    "{}: a line begins with \"$ \": {line}",
                    block.location
                ));
                continue;
            };
            let is_listed = NOT_RUN.iter().any(|(listed, _)| *listed == command);
            unseen.remove(command);
            let is_interop = INTEROP.iter().any(|start| command.starts_with(start));
            if is_listed || is_interop != interop || !done.insert(command.to_string()) {
                continue;
            }
            let mut shell = Command::new("sh");
            shell
                .current_dir(workspace::root())
                .args(["-c", command])
                // `image` would create the user's key for updates.
                .env("XDG_CONFIG_HOME", bin.path())
                .env("PATH", &path);
            let output = process::output(&mut shell, Deadline::after(COMMAND_WITHIN)).unwrap();
            if !output.success {
                let stdout = output.stdout;
                let stderr = output.stderr;
                problems.push(format!("{}: {command}\n{stdout}{stderr}", block.location));
            }
        }
    }
    for command in unseen.keys() {
        problems.push(format!(
            "no page has the command {command} any more; take it off the list"
        ));
    }
    assert_no_problems(problems);
}

#[test]
fn scenarios_of_the_book_pass() {
    let mut problems = Vec::new();
    for block in blocks("scenario") {
        let scenario = Scenario::parse(&block.location, &block.content()).unwrap();
        problems.extend(
            scenario
                .run(&mut SimTarget::for_scenario(&scenario))
                .failures,
        );
    }
    assert_no_problems(problems);
}

/// Returns the table rows between `heading` and the next heading, with backticks removed from the cells.
fn rows(document: &Document, heading: &str) -> Vec<Vec<String>> {
    let lines = document
        .text
        .lines()
        .skip_while(|line| *line != heading)
        .skip(1);
    let section = lines.take_while(|line| !line.starts_with('#'));
    let table = section.filter(|line| line.starts_with('|') && !line.starts_with("|---"));
    let cells = |line: &str| -> Vec<String> {
        let inner = line.trim_matches('|').split('|');
        inner.map(|cell| cell.trim().replace('`', "")).collect()
    };
    table.skip(1).map(cells).collect()
}

#[test]
fn the_documented_dependencies_match_the_manifests() {
    let page = Document::read("docs/contributing/dependencies.md");
    let mut problems = Vec::new();
    let folders = ". crates/allocators crates/backup crates/compiler crates/test-guest crates/init crates/loader crates/sim \
        crates/fuzz crates/recover crates/symbols crates/tls xtask xtask/attest xtask/bench xtask/lint xtask/symbols xtask/verify \
        tests tests/loom";

    for folder in folders.split(' ') {
        let manifest = std::fs::read_to_string(workspace::root().join(folder).join("Cargo.toml"));
        let used = external_crates(&manifest.unwrap());
        let title = if folder == "." {
            "The kernel and its engines"
        } else {
            folder
        };
        let rows = rows(&page, &format!("## {title}"));
        let listed: BTreeSet<String> = rows.iter().map(|row| row[0].clone()).collect();

        for name in used.symmetric_difference(&listed) {
            let mismatch = if used.contains(name) {
                "in its Cargo.toml and not in docs/contributing/dependencies.md"
            } else {
                "in docs/contributing/dependencies.md and not in its Cargo.toml"
            };
            problems.push(format!("{folder}: {name} is {mismatch}"));
        }
        problems.extend(
            rows.iter()
                .filter(|row| row[1].is_empty())
                .map(|row| format!("{folder}: {} has no reason", row[0])),
        );
    }

    assert_no_problems(problems);
}

/// Returns the dependencies listed in a Cargo manifest, except the workspace's own crates.
fn external_crates(manifest: &str) -> BTreeSet<String> {
    let mut is_inside = false;
    let mut names = BTreeSet::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            is_inside = line.ends_with("dependencies]");
        } else if let Some((name, rest)) = line.split_once('=')
            && is_inside
            && !line.starts_with('#')
            && !rest.contains("path =")
            && !name.trim_end().ends_with(".workspace")
        {
            names.insert(name.trim().to_string());
        }
    }
    names
}

#[test]
fn the_documented_settings_match_the_parser() {
    let page = Document::read("docs/reference/configuration.md");
    let rows = rows(&page, "# Configuration");
    let parser = Document::read("crates/kernel/src/cmdline/mod.rs").text;
    let arms = parser
        .lines()
        .take_while(|line| *line != "impl BootView {")
        .filter_map(|line| line.trim().strip_prefix('"')?.split_once("\" => "))
        .filter(|(_, body)| body.starts_with("self.") || *body == "{");
    let known: BTreeSet<&str> = arms.map(|(key, _)| key).collect();
    let listed: BTreeSet<&str> = rows.iter().map(|row| row[0].as_str()).collect();
    assert_eq!(listed, known);
    for row in &rows {
        for value in row[1].split_whitespace() {
            let config = Config::parse(&format!("{}={value}", row[0]));
            assert!(
                config.problems.is_empty(),
                "{}: {:?}",
                row[0],
                config.problems
            );
        }
        assert!(
            // A secret has no default.
            row[2] == "none" || row[1].split_whitespace().any(|value| value == row[2]),
            "{}: its default",
            row[0]
        );
    }
}

#[test]
fn the_diagram_shows_the_layers_that_lint_checks() {
    let rules = Document::read("xtask/lint/src/layers.rs").text;
    let calls = rules.split("Layer::").skip(1);
    let layers = calls.map(|call| call.split_once(')').unwrap().0);
    let page = Document::read("docs/design/architecture.md").text;
    for layer in layers {
        let mut quoted = layer.split('"').skip(1).step_by(2);
        let number = quoted.next().expect("a floor has a name");
        let label = format!(" L{number:<4}|");
        let row = page.lines().find_map(|line| line.strip_prefix(&label));
        let row = row.and_then(|row| row.split('|').next());
        let row = row.unwrap_or_else(|| panic!("the drawing has no floor L{number}"));
        let drawn = row.split_whitespace().map(|it| it.trim_matches(['(', ')']));
        let checked: BTreeSet<_> = quoted.collect();
        assert_eq!(BTreeSet::from_iter(drawn), checked, "floor L{number}");
        for name in row.split_whitespace() {
            let source = workspace::root().join("crates/kernel/src");
            let plain = name.trim_matches(['(', ')']);
            let is_there =
                source.join(plain).exists() || source.join(format!("{plain}.rs")).exists();
            assert_eq!(
                is_there,
                plain == name,
                "brackets stand around what is not there: {name}"
            );
        }
    }
}

#[test]
fn every_kind_of_trace_event_is_explained() {
    let rows = rows(
        &Document::read("docs/contributing/debugging.md"),
        "## The trace ring",
    );
    let explained: Vec<&str> = rows.iter().map(|row| row[0].as_str()).collect();
    assert_eq!(explained, TraceEventKind::ALL.map(TraceEventKind::name));
}

mod interop {
    use super::*;

    #[test]
    fn commands_of_the_book_that_need_other_programs_succeed() {
        run_commands(true);
    }

    #[test]
    #[ignore = "the_jobs_of_the_readme_can_be_followed is the short form"]
    fn the_tutorial_can_be_followed() -> anyhow::Result<()> {
        let outputs = clusters::follow("docs/tutorial.md")?;

        // A request whose answer is lost counts too. So the counter may skip numbers, but must never go back.
        let mut last_count = 0;
        for output in &outputs {
            let digits = output.trim_matches(|it: char| !it.is_ascii_digit());
            let count = digits.parse().unwrap_or(0);
            let is_visit = output.contains("visitor");
            anyhow::ensure!(count >= last_count + u32::from(is_visit), "{outputs:?}");
            last_count = count;
        }
        anyhow::ensure!(last_count > 0, "the tutorial counts no visitor");
        Ok(())
    }

    #[test]
    fn the_jobs_of_the_readme_can_be_followed() -> anyhow::Result<()> {
        clusters::follow("README.md").map(drop)
    }
}
