//! Helpers for the tests of the rules.

use std::path::PathBuf;

use super::source::SourceFile;
use super::*;

/// Builds an in-memory tree with these files.
pub fn tree(files: &[(&str, &str)]) -> SourceTree {
    SourceTree {
        root: PathBuf::new(),
        sources: files
            .iter()
            .map(|(path, text)| SourceFile::new(path, *text))
            .collect(),
    }
}

/// Findings as they are printed.
pub fn findings(result: anyhow::Result<Vec<Finding>>) -> Vec<String> {
    result.unwrap().iter().map(Finding::to_string).collect()
}

#[test]
fn every_rule_has_a_name_of_its_own() {
    let mut names = RULES.map(|rule| rule.0);
    names.sort_unstable();
    assert!(names.is_sorted_by(|one, other| one < other), "{names:?}");
}
