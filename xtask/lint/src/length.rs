//! Rule `length`: a file has at most 1,000 lines.

use super::finding::Finding;
use super::source::Tree;

pub const NAME: &str = "length";

const LINES_MAX: usize = 1000;

pub fn check(tree: &Tree) -> anyhow::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for source in tree.sources.iter().filter(|source| source.is_rust()) {
        let lines = source.text.lines().count();
        if lines > LINES_MAX {
            findings.push(Finding::new(
                NAME,
                &source.path,
                LINES_MAX + 1,
                format!("{lines} lines; at most {LINES_MAX} are allowed"),
                "split it",
            ));
        }
    }
    Ok(findings)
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
    fn a_thousand_lines_are_allowed_and_one_more_is_not() {
        assert_eq!(found(1000), [""; 0]);
        let findings = found(1001);
        assert!(
            findings[0].starts_with("crates/kernel/src/base/a.rs:1001: length: 1001 lines"),
            "{findings:?}"
        );
    }
}
