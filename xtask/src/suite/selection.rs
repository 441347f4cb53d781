//! Turns the filters of `cargo xtask test` into the packages to build and a nextest filterset.
//!
//! The packages are found by searching the sources, because listing tests requires building them.

use std::fs;
use std::path::Path;

use anyhow::bail;

use crate::outcome::Unusable;
use crate::workspace;

/// The package whose tests boot machines.
pub const MACHINE_TESTS: &str = "rayos-tests";

/// The packages that have tests, and their directories with Rust sources.
const PACKAGES: &[(&str, &[&str])] = &[
    ("rayos-fuzz", &["crates/fuzz/src"]),
    ("rayos-kernel", &["crates/kernel/src"]),
    ("rayos-sim", &["crates/sim/src", "crates/sim/tests"]),
    ("rayos-ssh", &["crates/ssh/src"]),
    ("rayos-symbols", &["crates/symbols/src"]),
    (MACHINE_TESTS, &["tests/src", "tests/tests"]),
    ("rayos-tls", &["crates/tls/src"]),
    ("xtask", &["xtask/src"]),
    ("xtask-lint", &["xtask/lint/src"]),
    ("xtask-verify", &["xtask/verify/src"]),
];

/// An area is a top-level module of one of these.
const AREA_ROOTS: [&str; 3] = ["crates/kernel/src", "crates/sim/tests", "tests/tests"];

#[derive(Debug)]
pub struct Selection {
    pub packages: Vec<&'static str>,
    pub filterset: String,
}

impl Selection {
    pub fn new(root: &Path, filters: &[String], is_host_only: bool) -> anyhow::Result<Selection> {
        let candidates = PACKAGES
            .iter()
            .filter(|(name, _)| !is_host_only || *name != MACHINE_TESTS);
        if filters.is_empty() {
            return Ok(Selection {
                packages: candidates.map(|(name, _)| *name).collect(),
                filterset: "all()".to_string(),
            });
        }
        let (mut packages, mut terms) = (Vec::new(), Vec::new());
        for filter in filters {
            let is_area = AREA_ROOTS
                .iter()
                .any(|it| has_module(&root.join(it), filter));
            let may_match = |directory: &&str| match is_area {
                true => has_module(&root.join(directory), filter),
                false => may_name_test(&root.join(directory), filter),
            };
            let before = packages.len();
            let found = candidates
                .clone()
                .filter(|(_, it)| it.iter().any(may_match));
            packages.extend(found.map(|(name, _)| *name));
            if packages.len() == before {
                bail!(Unusable(format!("no test matches \"{filter}\"")));
            }
            terms.push(match is_area {
                true => format!("test(/^{filter}::/)"),
                false => format!("test(~{filter})"),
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
        for line in fs::read_to_string(file).unwrap_or_default().lines() {
            let line = line.trim_start();
            let is_function = line.starts_with("fn ");
            if (is_test && is_function) || line.split(' ').take(2).any(|word| word == "mod") {
                names.push_str(line);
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

    fn select(filter: &str, is_host_only: bool) -> anyhow::Result<Selection> {
        Selection::new(&workspace::root(), &[filter.to_string()], is_host_only)
    }

    #[test]
    fn an_area_selects_its_module_in_every_package() {
        let net = select("net", false).unwrap();
        assert_eq!(net.packages, ["rayos-kernel", "rayos-sim", MACHINE_TESTS]);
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
    fn a_filter_that_cannot_match_builds_nothing() {
        for filter in ["no_such_test", "a) | all(", "../src"] {
            assert!(select(filter, false).is_err(), "{filter}");
        }
    }

    #[test]
    fn no_member_of_the_workspace_is_forgotten() {
        let root = workspace::root();
        let manifest = fs::read_to_string(root.join("Cargo.toml")).unwrap();
        let members = manifest.split_once("members = [").unwrap().1;
        let members = members.split_once(']').unwrap().0;
        for member in members.split('"').skip(1).step_by(2) {
            for directory in ["src", "tests"].map(|it| format!("{member}/{it}")) {
                let is_listed = PACKAGES.iter().any(|(_, it)| it.contains(&&*directory));
                let has_tests = may_name_test(&root.join(&directory), "fn");
                assert_eq!(is_listed, has_tests, "{directory}");
            }
        }
    }
}
