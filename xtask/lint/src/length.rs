//! Rule `length`: a file has at most 1,000 lines without its `mod tests`.

use super::finding::Finding;
use super::paths::group_end;
use super::source::SourceTree;
use super::tokens::{Token, matches_at};

pub const NAME: &str = "length";

const LINES_MAX: usize = 1000;

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for source in tree.sources.iter().filter(|source| source.is_rust()) {
        let lines = source.text.lines().count() - test_module_lines(&source.tokens);
        if lines > LINES_MAX {
            findings.push(Finding::new(
                NAME,
                &source.path,
                LINES_MAX + 1,
                format!("{lines} lines without tests; at most {LINES_MAX} are allowed"),
                "split it",
            ));
        }
    }
    Ok(findings)
}

/// Counts the lines of each `#[cfg(test)] mod tests { ... }`.
fn test_module_lines(tokens: &[Token]) -> usize {
    const HEADER: [&str; 10] = ["#", "[", "cfg", "(", "test", ")", "]", "mod", "tests", "{"];
    let starts = (0..tokens.len()).filter(|at| matches_at(tokens, *at, &HEADER));
    let end = |at| group_end(tokens, at + HEADER.len() - 1);
    let lengths = starts.map(|at| tokens[end(at)].line - tokens[at].line + 1);
    lengths.sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    fn found(lines: usize) -> Vec<String> {
        let text = "\n".repeat(lines);
        findings(check(&tree(&[("crates/kernel/src/base/a.rs", &text)])))
    }

    #[test]
    fn the_test_module_does_not_count_but_code_after_it_does() {
        for (lines, count) in [(1000, 0), (1001, 1)] {
            let module = "#[cfg(test)]\nmod tests {\nfn a() {}\n}\n";
            let text = module.to_owned() + &"fn b() {}\n".repeat(lines);
            assert_eq!(findings(check(&tree(&[("a.rs", &text)]))).len(), count);
        }
    }

    #[test]
    fn a_thousand_lines_are_allowed_and_one_more_is_not() {
        assert_eq!(found(1000), [""; 0]);
        let findings = found(1001);
        assert!(
            findings[0].starts_with("crates/kernel/src/base/a.rs:1001: length: 1001 lines"),
            "{findings:?}"
        );
    }
}
