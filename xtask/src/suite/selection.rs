//! Turns the filters of `cargo xtask test` into the packages to build and a nextest filterset.
//!
//! The packages are found by searching the sources, because listing tests requires building them.

use std::fs;
use std::path::Path;

use anyhow::bail;

use crate::outcome::UserError;
use crate::{kernel, workspace};

/// The package whose tests boot machines.
pub const QEMU_TESTS_PACKAGE: &str = "rayos-tests";

/// The name and directory of each non-kernel package that has tests.
const HOST_PACKAGES: &[(&str, &str)] = &[
    ("rayos-fuzz", "crates/fuzz"),
    ("rayos-init", "crates/init"),
    ("rayos-loom", "tests/loom"),
    ("rayos-recover", "crates/recover"),
    ("rayos-sim", "crates/sim"),
    ("rayos-testkit", "crates/testkit"),
    (QEMU_TESTS_PACKAGE, "tests"),
    ("xtask", "xtask"),
    ("xtask-attest", "xtask/attest"),
    ("xtask-bench", "xtask/bench"),
    ("xtask-lint", "xtask/lint"),
    ("xtask-symbols", "xtask/symbols"),
    ("xtask-verify", "xtask/verify"),
];

/// All packages that have tests, and the directories that may hold their Rust sources.
fn packages() -> Vec<(String, [String; 3])> {
    let sources = |folder: &str| ["src", "tests", "qemu"].map(|it| format!("{folder}/{it}"));
    let own = kernel::crates()
        .into_iter()
        .map(|it| (format!("rayos-{it}"), sources(&format!("crates/{it}"))));
    own.chain(
        HOST_PACKAGES
            .iter()
            .map(|(name, folder)| (name.to_string(), sources(folder))),
    )
    .collect()
}

/// The directories whose top-level modules are the test areas.
const AREA_ROOTS: [&str; 3] = ["crates/kernel/src", "crates/sim/tests", "tests/qemu"];

#[derive(Debug)]
pub struct Selection {
    pub packages: Vec<String>,
    pub filterset: String,
}

impl Selection {
    pub fn new(root: &Path, filters: &[String], is_host_only: bool) -> anyhow::Result<Selection> {
        let all = packages();
        let candidates = all
            .iter()
            .filter(|(name, _)| !is_host_only || *name != QEMU_TESTS_PACKAGE);
        if filters.is_empty() {
            return Ok(Selection {
                packages: candidates.map(|(name, _)| name.clone()).collect(),
                filterset: "all()".to_string(),
            });
        }

        let mut packages = Vec::new();
        let mut terms = Vec::new();
        for filter in filters {
            if candidates.clone().any(|(name, _)| name == filter) {
                packages.push(filter.clone());
                terms.push(format!("package({filter})"));
                continue;
            }

            let is_area = AREA_ROOTS
                .iter()
                .any(|it| has_module(&root.join(it), filter));
            let may_match = |directory: &String| {
                if !is_area {
                    may_name_test(&root.join(directory), filter)
                } else if directory.starts_with("xtask/bench") {
                    // Skip the benchmark crate: its modules are named after areas, but their tests only check the
                    // benchmarks.
                    false
                } else {
                    has_module(&root.join(directory), filter)
                }
            };

            let before = packages.len();
            let found = candidates
                .clone()
                .filter(|(_, it)| it.iter().any(may_match));
            packages.extend(found.map(|(name, _)| name.clone()));
            // Test paths do not include the crate name, so select a crate's tests by package.
            if kernel::crates().contains(filter) {
                packages.push(format!("rayos-{filter}"));
                terms.push(format!("package(rayos-{filter})"));
            }

            if packages.len() == before {
                bail!(UserError(format!("no test matches \"{filter}\"")));
            }
            terms.push(if is_area {
                format!("test(/^{filter}::/)")
            } else {
                format!("test(~{filter})")
            });
        }

        packages.sort_unstable();
        packages.dedup();
        Ok(Selection {
            packages,
            filterset: terms.join(" | "),
        })
    }
}

fn has_module(directory: &Path, name: &str) -> bool {
    let path = directory.join(name);
    is_identifier(name) && (path.is_dir() || path.with_extension("rs").is_file())
}

/// Whether each part of a path such as `raft::runs::plant` occurs in the name of a module or test below `directory`.
fn may_name_test(directory: &Path, filter: &str) -> bool {
    let mut names = String::new();
    for file in workspace::files_below(directory) {
        if file.extension().is_none_or(|it| it != "rs") {
            continue;
        }
        let mut is_test = false;
        let text = fs::read_to_string(file).unwrap_or_default();
        for line in text.lines() {
            let line = line.trim_start();
            let is_function = line.starts_with("fn ");
            if (is_test && is_function) || line.split(' ').take(2).any(|word| word == "mod") {
                names.push_str(line);
            }
            if is_test && line.starts_with("fn $") {
                // A macro makes the tests, so any word of the file can be a name.
                names.push_str(&text);
            }
            is_test = line == "#[test]" || (is_test && !is_function);
        }
    }
    let mut parts = filter.split("::").filter(|part| !part.is_empty());
    parts.all(|part| is_identifier(part) && names.contains(part))
}

fn is_identifier(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process;
    use std::collections::BTreeSet;
    use std::time::Duration;

    fn select(filter: &str, is_host_only: bool) -> anyhow::Result<Selection> {
        Selection::new(&workspace::root(), &[filter.to_string()], is_host_only)
    }

    #[test]
    fn an_area_selects_its_module_in_every_package() {
        let net = select("net", false).unwrap();
        assert_eq!(
            net.packages,
            ["rayos-kernel", "rayos-sim", QEMU_TESTS_PACKAGE]
        );
        assert_eq!(net.filterset, "test(/^net::/)");
        assert_eq!(
            select("net", true).unwrap().packages,
            ["rayos-kernel", "rayos-sim"]
        );
    }

    #[test]
    fn a_name_builds_only_the_package_that_has_it() {
        let this = select("selection::tests::a_name_builds_only", false).unwrap();
        assert_eq!(this.packages, ["xtask"]);
    }

    #[test]
    fn a_test_that_a_macro_makes_is_found() {
        let row = select("boot::unusual::wrong_interrupt_lines", false).unwrap();
        assert_eq!(row.packages, [QEMU_TESTS_PACKAGE]);
    }

    #[test]
    fn a_filter_that_cannot_match_builds_nothing() {
        for filter in ["no_such_test", "a) | all(", "../src"] {
            assert!(select(filter, false).is_err(), "{filter}");
        }
    }

    /// The packages that `cargo tree` lists for these arguments, each with its features.
    fn features(arguments: &[&str]) -> BTreeSet<String> {
        let mut cargo = workspace::cargo();
        cargo.args(["tree", "--prefix=none", "--format={p} {f}"]);
        let tree = process::checked_output(cargo.args(arguments), Duration::from_secs(600));
        let lines = tree.as_ref().unwrap().lines();
        lines.map(|it| it.trim_suffix(" (*)").into()).collect()
    }

    /// An update of a dependency can undo this, and then each selection spends minutes on its own build of the kernel.
    #[test]
    fn all_selections_share_one_build_of_the_kernel() {
        let alone = features(&["--package=rayos-kernel", "--edges=no-dev"]);
        let together = features(&["--workspace"]);
        let different: Vec<_> = alone.difference(&together).collect();
        assert!(
            different.is_empty(),
            "crates/workspace-hack must add the workspace's features to {different:?}"
        );
    }

    #[test]
    fn no_member_of_the_workspace_is_forgotten() {
        let root = workspace::root();
        let manifest = fs::read_to_string(root.join("Cargo.toml")).unwrap();
        let list = |key: &str| {
            let list = manifest
                .split_once(key)
                .unwrap()
                .1
                .split_once(']')
                .unwrap()
                .0;
            list.split('"')
                .skip(1)
                .step_by(2)
                .map(|it| root.join(it))
                .collect::<Vec<_>>()
        };

        let crates = fs::read_dir(root.join("crates"))
            .unwrap()
            .map(|it| it.unwrap().path());
        let packages = packages();
        for member in crates.chain(list("members = [")) {
            let is_listed = packages
                .iter()
                .any(|(_, [it, ..])| root.join(it) == member.join("src"));
            let is_excluded = list("exclude = [").contains(&member);
            assert!(
                is_listed || is_excluded || !may_name_test(&member, "fn"),
                "{member:?}"
            );
        }
    }

    #[test]
    fn an_engine_is_selected_with_its_users_or_alone() {
        assert!(
            select("dhcp", true)
                .unwrap()
                .filterset
                .starts_with("package(rayos-dhcp) | ")
        );
        assert_eq!(select("rayos-dhcp", true).unwrap().packages, ["rayos-dhcp"]);
    }
}
