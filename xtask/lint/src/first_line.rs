//! Rule `first-line`: the first line of every kernel file describes it.

use super::finding::Finding;
use super::source::SourceTree;

pub const NAME: &str = "first-line";

const COLUMNS_MAX: usize = 79;
/// Minimum word count; a shorter description would only repeat the file name.
const WORDS_MIN: usize = 3;

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let folders: Vec<_> = xtask::kernel::crates()
        .iter()
        .map(|it| format!("crates/{it}/src/"))
        .collect();

    for source in &tree.sources {
        if !source.is_rust() || !folders.iter().any(|it| source.path.starts_with(it)) {
            continue;
        }

        let first = source.line(1);
        let columns = first.chars().count();
        let problem = match first.strip_prefix("//! ") {
            None => "the first line is not a `//!` comment".to_owned(),
            Some(_) if columns > COLUMNS_MAX => {
                format!("the first line has {columns} columns; at most {COLUMNS_MAX} are allowed")
            }
            Some(text) if text.split_whitespace().count() < WORDS_MIN => {
                "the first line says nothing".to_owned()
            }
            Some(_) => continue,
        };
        findings.push(Finding::new(
            NAME,
            &source.path,
            1,
            problem,
            "describe the file there in one short sentence",
        ));
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    fn found(path: &str, text: &str) -> Vec<String> {
        findings(check(&tree(&[(path, text)])))
    }

    #[test]
    fn a_file_of_the_kernel_begins_with_what_it_is() {
        let path = "crates/kernel/src/base/time.rs";
        assert_eq!(
            found(path, "//! Points in time and spans between them.\n"),
            [""; 0]
        );
        let long = format!("//! {}\n", "time and again ".repeat(6));
        for bad in [
            "",
            "use core::time;\n",
            "// Points in time.\n",
            "//! Time.\n",
            "\n//! Points in time.\n",
            &long,
        ] {
            assert_eq!(found(path, bad).len(), 1, "{bad}");
        }
        assert_eq!(found("xtask/src/main.rs", "use std::time;\n"), [""; 0]);
    }
}
