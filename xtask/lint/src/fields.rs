//! Rule `fields`: a struct in the kernel's `workloads` has at most 25 fields.
//!
//! Such a struct tends to gain a flag with each feature, until nobody can say which combinations are possible.

use super::finding::Finding;
use super::paths::group_end;
use super::source::SourceTree;
use super::tokens::{Token, TokenKind, matches_at};

pub const NAME: &str = "fields";

const FOLDER: &str = "crates/kernel/src/workloads/";
const FIELDS_MAX: usize = 25;

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for source in tree.sources.iter().filter(|it| it.path.starts_with(FOLDER)) {
        let tokens = &source.tokens;
        for (at, name) in tokens.iter().enumerate().skip(1) {
            if name.is_test || !matches_at(tokens, at - 1, &["struct"]) {
                continue;
            }

            let count = field_count(&tokens[at..]);
            if count > FIELDS_MAX {
                findings.push(Finding::new(
                    NAME,
                    &source.path,
                    name.line,
                    format!("`{}` has {count} fields (at most {FIELDS_MAX})", name.text),
                    "turn flags into states, or move fields to the part that uses them",
                ));
            }
        }
    }
    Ok(findings)
}

/// Counts the named fields of the struct whose name is the first token.
fn field_count(tokens: &[Token]) -> usize {
    // A struct without named fields ends at a semicolon.
    let Some(open) = tokens
        .iter()
        .position(|it| it.text == "{" || it.text == ";")
    else {
        return 0;
    };
    let end = group_end(tokens, open);

    // Each field has one colon that is not part of a path. Commas would not do, because generic types have them too.
    let mut count = 0;
    let mut at = open + 1;
    while at < end {
        if tokens[at].kind == TokenKind::Open {
            at = group_end(tokens, at);
        } else if matches_at(tokens, at, &[":", ":"]) {
            at += 1;
        } else if matches_at(tokens, at, &[":"]) {
            count += 1;
        }
        at += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    fn found(folder: &str, count: usize) -> Vec<String> {
        let fields = "/// A field.\npub(crate) a: b::Map<u8, fn(c: u8)>,\n".repeat(count);
        let text =
            format!("struct Unit;\nstruct Pair(u8, u8);\nstruct Big<T: Copy> {{ {fields} }}");
        findings(check(&tree(&[(&format!("{folder}a.rs"), &text)])))
    }

    #[test]
    fn a_struct_with_too_many_fields_is_found() {
        let findings = found(FOLDER, 26);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].contains("a.rs:3: fields: `Big` has 26 fields"));
    }

    #[test]
    fn smaller_structs_and_other_folders_are_left_alone() {
        assert_eq!(found(FOLDER, 25), [""; 0]);
        assert_eq!(found("crates/kernel/src/net/", 26), [""; 0]);
    }
}
