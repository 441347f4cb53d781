//! Rule `runtimes`: code asks for a runtime's features, not for the runtime.
//!
//! Otherwise a new runtime would need a change wherever the question is asked. See `RuntimeFeatures`.

use super::finding::Finding;
use super::source::{SourceFile, SourceTree};
use super::tokens::{Token, TokenKind, matches_at};

pub const NAME: &str = "runtimes";

/// The modules that implement a runtime. Each is a file, a folder or both.
const RUNTIMES: [&str; 3] = [
    "crates/kernel/src/workloads/containers/linux",
    "crates/kernel/src/workloads/containers/vm",
    "crates/kernel/src/workloads/containers/wasm",
];

/// The other files that may name a runtime.
const CHOOSERS: &[&str] = &[
    // They choose it from a program's file, from an image's entry in the configuration, and from a service's options.
    "crates/kernel/src/workloads/containers/images/catalog.rs",
    "crates/kernel/src/workloads/containers/images/mod.rs",
    "crates/kernel/src/workloads/containers/service/mod.rs",
    // It chooses the runtime's side of a migration.
    "crates/kernel/src/workloads/containers/migration.rs",
    // It validates the options.
    "crates/kernel/src/workloads/containers/service/settings.rs",
];

/// The methods of `Container` that reach a runtime's own state.
const DOWNCASTS: [&str; 3] = ["process_as", "process_as_mut", "with_process"];

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let sources = tree.sources.iter();
    let checked = sources.filter(|it| it.path.starts_with("crates/") && !is_runtime(&it.path));
    Ok(checked.flat_map(check_source).collect())
}

fn is_runtime(path: &str) -> bool {
    let mut rests = RUNTIMES.iter().filter_map(|it| path.strip_prefix(it));
    rests.any(|rest| rest == ".rs" || rest.starts_with('/'))
}

fn check_source(source: &SourceFile) -> Vec<Finding> {
    let may_choose = CHOOSERS.contains(&source.path.as_str());
    let tokens = &source.tokens;

    let mut findings = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        if token.is_test || token.kind != TokenKind::Word {
            continue;
        }

        let word = token.text.as_str();
        let is_definition = at > 0 && matches_at(tokens, at - 1, &["fn"]);
        let (problem, advice) = if DOWNCASTS.contains(&word) && !is_definition {
            (
                format!("`{word}` outside of a runtime's module"),
                "add a method to `Process`",
            )
        } else if !may_choose && (word.contains("is_linux") || names_variant(tokens, at)) {
            (
                format!("`{word}` asks which runtime a workload has"),
                "ask for the feature that is the reason; see `RuntimeFeatures`",
            )
        } else {
            continue;
        };
        findings.push(Finding::new(
            NAME,
            &source.path,
            token.line,
            problem,
            advice,
        ));
    }
    findings
}

/// Whether the path at `at` leads to a variant of `RuntimeKind`, or imports variants. A function's name is in lower case.
fn names_variant(tokens: &[Token], at: usize) -> bool {
    let is_function = |it: &Token| it.text.starts_with(char::is_lowercase);
    matches_at(tokens, at, &["RuntimeKind", ":", ":"])
        && !tokens.get(at + 3).is_some_and(is_function)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    const PLANNER: &str = "crates/planner/src/a.rs";
    const QUESTIONS: [&str; 4] = [
        "fn f() { kind == RuntimeKind::Linux }",
        "use a::RuntimeKind::*;",
        "use a::RuntimeKind::{Vm, Wasm};",
        "fn is_linux_service() {}",
    ];
    const CALLS: [&str; 3] = [
        "fn f() { it.process_as::<P>() }",
        "fn f() { all.map(Container::process_as_mut) }",
        "fn f() { it.with_process(g) }",
    ];

    fn count(path: &str, text: &str) -> usize {
        findings(check(&tree(&[(path, text)]))).len()
    }

    #[test]
    fn only_runtimes_and_the_listed_files_name_a_runtime() {
        for text in QUESTIONS {
            assert_eq!(count(PLANNER, text), 1, "{text}");
            assert_eq!(count(CHOOSERS[0], text), 0, "{text}");
            assert_eq!(count(&format!("{}.rs", RUNTIMES[0]), text), 0, "{text}");
            assert_eq!(count(&format!("{}_a.rs", RUNTIMES[0]), text), 1, "{text}");
        }
    }

    #[test]
    fn only_runtimes_reach_the_state_of_a_process() {
        for text in CALLS {
            assert_eq!(count(CHOOSERS[0], text), 1, "{text}");
            assert_eq!(count(&format!("{}/a.rs", RUNTIMES[0]), text), 0, "{text}");
        }
    }

    #[test]
    fn tests_features_and_definitions_are_left_alone() {
        for text in [
            "#[cfg(test)]\nmod tests { fn f(is_linux: bool) { RuntimeKind::Linux; } }",
            "fn f(kind: RuntimeKind) { RuntimeKind::default().features().is_routed }",
            "/// Not `is_linux`.\nfn with_process() {}",
        ] {
            assert_eq!(count(PLANNER, text), 0, "{text}");
        }
    }

    #[test]
    fn the_listed_files_exist() {
        for path in CHOOSERS {
            assert!(xtask::workspace::root().join(path).is_file(), "{path}");
        }
    }
}
