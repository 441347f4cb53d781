//! Rule `cycles`: the modules of the kernel's top two levels do not import each other in a circle.
//!
//! A module may use the items that its parent defines. Tests may import anything.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::Finding;
use super::paths;
use super::source::{SourceFile, SourceTree};
use super::tokens::{Token, TokenKind, matches_at};

pub const NAME: &str = "cycles";

/// Folders that count as one module, because their files are parts of one mechanism: the boot sequence, the thread
/// scheduler, and `KernelContext`.
const UNDIVIDED: [&str; 3] = ["boot", "sched", "subsystem"];

/// Where a module first imports another.
struct Import<'a> {
    file: &'a str,
    line: usize,
}

/// The imports of each module, by the name of the imported one.
type Graph<'a> = BTreeMap<String, BTreeMap<String, Import<'a>>>;

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let graph = import_graph(tree);
    let mut findings = Vec::new();
    for (module, imports) in &graph {
        for (imported, import) in imports {
            if reaches(&graph, imported, module) {
                findings.push(Finding::new(
                    NAME,
                    import.file,
                    import.line,
                    format!("`{module}` imports `{imported}`, which depends on it"),
                    "move what both need into a module of its own, or into their parent",
                ));
            }
        }
    }
    Ok(findings)
}

fn import_graph(tree: &SourceTree) -> Graph<'_> {
    let definers = definers(tree);
    let mut graph = Graph::new();
    for (module, source) in kernel_modules(tree) {
        let tokens = Vec::from_iter(source.tokens.iter().filter(|it| !it.is_test).cloned());
        for used in paths::used_paths(&tokens, &module) {
            let (from, to) = match (module.as_slice(), used.segments.as_slice()) {
                ([from, ..], [to, ..]) if from != to => (from.clone(), to.clone()),
                ([folder, from, ..], [_, name, ..]) if !UNDIVIDED.contains(&folder.as_str()) => {
                    let Some(to) = definers.get(&format!("{folder}::{name}")) else {
                        continue;
                    };
                    (format!("{folder}::{from}"), format!("{folder}::{to}"))
                }
                _ => continue,
            };
            if from != to {
                graph.entry(from).or_default().entry(to).or_insert(Import {
                    file: &source.path,
                    line: used.line,
                });
            }
        }
    }
    graph
}

fn kernel_modules(tree: &SourceTree) -> impl Iterator<Item = (Vec<String>, &SourceFile)> {
    tree.sources
        .iter()
        .filter_map(|source| Some((paths::module_of(source.kernel_path()?), source)))
}

/// Maps `folder::name` to the child of the folder that has this name, or from which the folder imports it.
fn definers(tree: &SourceTree) -> BTreeMap<String, String> {
    let mut definers = BTreeMap::new();
    for (module, source) in kernel_modules(tree) {
        match module.as_slice() {
            [folder, child, ..] => {
                definers.insert(format!("{folder}::{child}"), child.clone());
            }
            [folder] => {
                for (child, name) in imported_names(&source.tokens) {
                    let path = format!("{folder}::{name}");
                    definers.entry(path).or_insert_with(|| child.to_owned());
                }
            }
            [] => {}
        }
    }
    definers
}

/// Pairs the first segment of each `use` with every name that follows it.
fn imported_names(tokens: &[Token]) -> Vec<(&str, &str)> {
    let mut names = Vec::new();
    for at in (0..tokens.len()).filter(|&at| matches_at(tokens, at, &["use"])) {
        let mut words = tokens[at + 1..]
            .iter()
            .take_while(|token| token.text != ";")
            .filter(|token| token.kind == TokenKind::Word)
            .map(|token| token.text.as_str());
        if let Some(first) = words.next() {
            names.extend(words.map(|name| (first, name)));
        }
    }
    names
}

fn reaches(graph: &Graph<'_>, start: &str, goal: &str) -> bool {
    let mut visited = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        let is_new = visited.insert(module);
        if is_new && let Some(imports) = graph.get(module) {
            pending.extend(imports.keys().map(String::as_str));
        }
    }
    visited.contains(goal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    /// Checks a folder in which `a` imports `b`, `b` imports `c`, and `c` has this text.
    fn found(text: &str) -> Vec<String> {
        findings(check(&tree(&[
            ("crates/kernel/src/net/mod.rs", "pub use a::A; struct Own;"),
            ("crates/kernel/src/net/a/inner.rs", "use crate::net::b::B;"),
            ("crates/kernel/src/net/b.rs", "use super::c::C;"),
            ("crates/kernel/src/net/c.rs", text),
        ])))
    }

    #[test]
    fn every_import_of_a_circle_is_found() {
        for text in ["use super::a::A;", "fn f() { super::a::run() }"] {
            assert_eq!(found(text).len(), 3, "{text}");
        }
    }

    #[test]
    fn a_re_export_does_not_hide_a_circle() {
        assert_eq!(found("use super::A;").len(), 3);
    }

    #[test]
    fn tests_and_the_items_of_the_parent_close_no_circle() {
        assert_eq!(found("use super::Own;"), [""; 0]);
        assert_eq!(found("#[cfg(test)] use super::a::A;"), [""; 0]);
    }

    #[test]
    fn a_circle_on_the_top_level_is_found() {
        let files = [
            ("crates/kernel/src/boot/start.rs", "use crate::failure;"),
            ("crates/kernel/src/failure.rs", "use crate::boot::LOG;"),
        ];
        assert_eq!(findings(check(&tree(&files))).len(), 2);
    }
}
