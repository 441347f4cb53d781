//! Rule `tests`: tests must not sleep.
//!
//! Ignored tests and silenced warnings must also state a reason.

use super::finding::Finding;
use super::paths::group_end;
use super::source::{SourceFile, SourceTree};
use super::tokens::matches_at;

pub const NAME: &str = "tests";

/// The only file in which a test may sleep, between polls of a condition.
const POLLING_HELPER: &str = "tests/src/poll.rs";

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    Ok(tree.sources.iter().flat_map(check_source).collect())
}

fn check_source(source: &SourceFile) -> Vec<Finding> {
    let tokens = &source.tokens;
    let mut findings = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        let mut add = |problem: &str, advice: &str| {
            findings.push(Finding::new(
                NAME,
                &source.path,
                token.line,
                problem,
                advice,
            ));
        };

        if token.is_test && source.path != POLLING_HELPER && is_sleep(source, at) {
            add(
                "a test that sleeps",
                "wait for the condition itself, with a deadline (`poll::until` in tests/src/poll.rs)",
            );
        }

        if matches_at(tokens, at, &["#", "[", "ignore", "]"]) {
            add(
                "a test that is ignored without a reason",
                "remove it, or say why: `#[ignore = \"...\"]`",
            );
        }

        if matches_at(tokens, at, &["env", "!", "("])
            && tokens[at + 3].text == "\"CARGO_MANIFEST_DIR\""
        {
            add(
                "a compiled-in path of the checkout",
                "copies of the checkout would use the original's files; use `workspace::root()`, or in tests a path relative to the package",
            );
        }

        for level in ["allow", "expect"] {
            if is_in_attribute(source, at)
                && matches_at(tokens, at, &[level, "("])
                && !tokens[at..group_end(tokens, at + 1)]
                    .iter()
                    .any(|token| token.text == "reason")
            {
                add(
                    &format!("`{level}` without a reason"),
                    "fix the warning, or add `reason = \"...\"`",
                );
            }
        }
    }
    findings
}

/// Matches `sleep(...)` and `thread::sleep(...)`, but not methods, which may be the code under test.
fn is_sleep(source: &SourceFile, at: usize) -> bool {
    let tokens = &source.tokens;
    let follows = |text: &str| at > 0 && matches_at(tokens, at - 1, &[text]);
    let is_path = follows(":");
    let is_threads = at >= 3 && matches_at(tokens, at - 3, &["thread", ":", ":"]);
    matches_at(tokens, at, &["sleep", "("])
        && (is_threads || !is_path)
        && !follows(".")
        && !follows("fn")
}

/// Whether the word at `at` is the first in `#[...]`, in `#![...]` or in an argument of `cfg_attr`.
fn is_in_attribute(source: &SourceFile, at: usize) -> bool {
    let tokens = &source.tokens;
    let opens =
        |pattern: &[&str]| at >= pattern.len() && matches_at(tokens, at - pattern.len(), pattern);
    let is_in_cfg_attr = || {
        let line_start = tokens[..at]
            .iter()
            .rposition(|token| token.text == "cfg_attr");
        line_start.is_some_and(|start| group_end(tokens, start + 1) > at)
    };
    opens(&["#", "["]) || opens(&["#", "!", "["]) || (opens(&[","]) && is_in_cfg_attr())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    fn found(path: &str, text: &str) -> Vec<String> {
        findings(check(&tree(&[(path, text)])))
    }

    #[test]
    fn a_test_that_sleeps_is_found() {
        for text in [
            "fn f() { std::thread::sleep(ms(5)); }",
            "use std::thread::sleep;\nfn f() { sleep(ms(5)); }",
        ] {
            assert_eq!(found("tests/qemu/boot.rs", text).len(), 1, "{text}");
            assert_eq!(found("tests/src/poll.rs", text), [""; 0]);
            assert_eq!(found("xtask/src/process.rs", text), [""; 0]);
            let inside = format!("#[cfg(test)]\nmod tests {{ {text} }}");
            assert_eq!(found("xtask/src/process.rs", &inside).len(), 1, "{inside}");
        }
        assert_eq!(
            found(
                "tests/qemu/a.rs",
                "fn f() { scheduler.sleep(5); } fn sleep() {}"
            ),
            [""; 0]
        );
    }

    #[test]
    fn a_path_that_is_compiled_in_is_found() {
        let text = |name| format!("fn f() {{ g(env!({name:?})); }}");
        for path in ["xtask/src/a.rs", "tests/qemu/a.rs"] {
            assert_eq!(found(path, &text("CARGO_MANIFEST_DIR")).len(), 1, "{path}");
            assert_eq!(found(path, &text("CARGO_PKG_VERSION")), [""; 0], "{path}");
        }
    }

    #[test]
    fn an_ignored_test_says_why() {
        assert_eq!(
            found("tests/qemu/a.rs", "#[test]\n#[ignore]\nfn f() {}").len(),
            1
        );
        assert_eq!(
            found(
                "tests/qemu/a.rs",
                "#[test]\n#[ignore = \"wants a stick\"]\nfn f() {}"
            ),
            [""; 0]
        );
    }

    #[test]
    fn a_silenced_warning_says_why() {
        for bad in [
            "#[allow(dead_code)] fn f() {}",
            "#![expect(dead_code)]",
            "#[cfg_attr(test, allow(dead_code))] fn f() {}",
        ] {
            assert_eq!(found("xtask/src/a.rs", bad).len(), 1, "{bad}");
        }
        for good in [
            "#[allow(dead_code, reason = \"read by the linker\")] fn f() {}",
            "fn f() { allow(1); expect(2); g(1, allow(2)); }",
        ] {
            assert_eq!(found("xtask/src/a.rs", good), [""; 0], "{good}");
        }
    }
}
