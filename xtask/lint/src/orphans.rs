//! Rule `orphan`: every test file is declared in its test binary.

use super::finding::Finding;
use super::source::SourceTree;
use super::tokens::matches_at;

pub const NAME: &str = "orphan";

/// Test binaries whose files cargo does not discover.
const PROGRAMS: [&str; 2] = ["crates/sim/tests/", "tests/qemu/"];

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for program in PROGRAMS {
        let main = format!("{program}main.rs");
        let Some(main) = tree.source(&main) else {
            continue;
        };
        for source in &tree.sources {
            let Some(module) = module_of(&source.path, program) else {
                continue;
            };
            let is_named = (0..main.tokens.len())
                .any(|at| matches_at(&main.tokens, at, &["mod", module, ";"]));
            if !is_named {
                findings.push(Finding::new(
                    NAME,
                    &source.path,
                    1,
                    "the tests of this file never run",
                    format!("add `mod {module};` to {}", main.path),
                ));
            }
        }
    }
    Ok(findings)
}

/// Maps a file to a top-level module of `program`: `tests/a.rs` and `tests/a/mod.rs` give `a`.
fn module_of<'a>(path: &'a str, program: &str) -> Option<&'a str> {
    let stem = path.strip_prefix(program)?.strip_suffix(".rs")?;
    let module = stem
        .strip_suffix("/mod")
        .or_else(|| stem.strip_suffix("/main"))
        .unwrap_or(stem);
    (module != "main" && !module.contains('/')).then_some(module)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    #[test]
    fn a_file_that_the_program_does_not_name_is_found() {
        let main = ("tests/qemu/main.rs", "mod a;\nmod b;\n");
        let found = |path| findings(check(&tree(&[main, (path, "")])));
        for path in [
            "tests/qemu/a.rs",
            "tests/qemu/b/mod.rs",
            "tests/qemu/b/c.rs",
            "tests/src/d.rs",
        ] {
            assert_eq!(found(path), [""; 0], "{path}");
        }
        for path in [
            "tests/qemu/d.rs",
            "tests/qemu/d/mod.rs",
            "tests/qemu/d/main.rs",
        ] {
            assert_eq!(found(path).len(), 1, "{path}");
        }
    }
}
