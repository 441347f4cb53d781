//! Rule `layers`: a kernel module uses only its own folder and lower layers.

use std::collections::BTreeSet;

use super::finding::Finding;
use super::paths::{self, UsedPath};
use super::source::{SourceFile, SourceTree};
use super::tokens::{Token, TokenKind, matches_at};

pub const NAME: &str = "layers";

/// The layers of `crates/kernel/src`, lowest first, as drawn in `docs/design/architecture.md`.
const LAYERS: [(&str, &[&str]); 14] = [
    ("1", &["cmdline", "sched", "handlers"]),
    ("2", &["subsystem"]),
    ("3", &["net", "storage", "security"]),
    ("3b", &["clients"]),
    ("4", &["cluster", "encryption"]),
    ("4b", &["certificates"]),
    ("5", &["workloads", "mesh", "persist"]),
    ("5b", &["update", "backup"]),
    ("6", &["observe", "threats"]),
    ("6b", &["foresight"]),
    ("7", &["api", "system"]),
    ("7b", &["registry"]),
    ("7c", &["shell"]),
    (
        "8",
        &["kernel", "boot", "failure", "records", "main", "lib"],
    ),
];

pub fn check(tree: &SourceTree) -> anyhow::Result<Vec<Finding>> {
    let kernel = tree
        .sources
        .iter()
        .filter_map(|source| Some((source.kernel_path()?, source)))
        .collect::<Vec<_>>();
    let macros = kernel
        .iter()
        .flat_map(|(_, source)| macro_names(&source.tokens))
        .collect::<BTreeSet<_>>();

    let mut findings = Vec::new();
    for (path, source) in kernel {
        let module = paths::module_of(path);
        let owner = module
            .first()
            .map_or_else(|| path.trim_end_matches(".rs"), String::as_str);
        if path == "lib.rs" {
            findings.extend(only_declares(source));
            continue;
        }

        let Some(layer) = layer_of(owner) else {
            findings.push(Finding::new(
                NAME,
                &source.path,
                1,
                format!("`{owner}` has no layer"),
                "add it to LAYERS in xtask/lint/src/layers.rs and to docs/design/architecture.md",
            ));
            continue;
        };

        for used in paths::used_paths(&source.tokens, &module) {
            findings.extend(check_use(source, owner, layer, &used, &macros));
        }
    }

    // Report a `use` statement only once, even if it imports several names.
    findings.dedup();
    Ok(findings)
}

fn layer_of(module: &str) -> Option<usize> {
    LAYERS
        .iter()
        .position(|(_, modules)| modules.contains(&module))
}

fn check_use(
    source: &SourceFile,
    owner: &str,
    layer: usize,
    used: &UsedPath,
    macros: &BTreeSet<String>,
) -> Option<Finding> {
    let finding = |problem: String, advice| {
        Some(Finding::new(NAME, &source.path, used.line, problem, advice))
    };

    let target = used.segments.first().map_or("*", String::as_str);
    if target == owner || macros.contains(target) {
        return None;
    }
    let Some(target_layer) = layer_of(target) else {
        return finding(
            format!("`{target}` in the crate's root has no layer"),
            "import it from the module that defines it, or add a new module to LAYERS in xtask/lint/src/layers.rs",
        );
    };

    // Only the modules of the top layer may use each other.
    if target_layer < layer || layer == LAYERS.len() - 1 {
        return None;
    }

    if target_layer == layer {
        return finding(
            format!(
                "`{owner}` uses `{target}` on its own layer {}",
                LAYERS[layer].0
            ),
            "move what both need to a lower layer, or have a higher one pass it in",
        );
    }
    finding(
        format!(
            "`{owner}` on layer {} uses `{target}` on layer {}",
            LAYERS[layer].0, LAYERS[target_layer].0
        ),
        "define the type it needs on its own layer or below, and have the higher layer provide the data",
    )
}

/// Names defined by `macro_rules!`. Exported macros live at the crate root rather than in a module.
fn macro_names(tokens: &[Token]) -> impl Iterator<Item = String> {
    tokens
        .windows(3)
        .filter(|window| matches_at(window, 0, &["macro_rules", "!"]))
        .map(|window| window[2].text.clone())
}

/// Checks that `lib.rs` contains only module declarations.
fn only_declares(source: &SourceFile) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut rest = source.tokens.as_slice();
    while let Some(first) = rest.first() {
        let length = declaration_length(rest);
        if length == 0 {
            findings.push(Finding::new(
                NAME,
                &source.path,
                first.line,
                "lib.rs contains more than module declarations",
                "move it into a module",
            ));
            break;
        }
        rest = &rest[length..];
    }
    findings
}

/// Length in tokens of a leading attribute, `mod name;` or `extern crate name;`; 0 for anything else.
fn declaration_length(tokens: &[Token]) -> usize {
    for attribute in [&["#", "["][..], &["#", "!", "["][..]] {
        if matches_at(tokens, 0, attribute) {
            return paths::group_end(tokens, attribute.len() - 1) + 1;
        }
    }
    for declaration in [&["pub", "mod"][..], &["mod"][..], &["extern", "crate"][..]] {
        let name_at = declaration.len();
        if matches_at(tokens, 0, declaration)
            && tokens
                .get(name_at)
                .is_some_and(|token| token.kind == TokenKind::Word)
            && matches_at(tokens, name_at + 1, &[";"])
        {
            return name_at + 2;
        }
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{findings, tree};

    fn found(files: &[(&str, &str)]) -> Vec<String> {
        findings(check(&tree(files)))
    }

    #[test]
    fn a_module_may_use_itself_and_lower_layers() {
        let net = "use crate::{cmdline::Config, sched::{jobs, park}};\nuse super::ip::Header;\n\
                   fn f() { crate::net::ip::run(); crate::actions!(); }\n";
        let boot = "use crate::kernel::Kernel;\nuse rayos_kernel::shell;\n";
        let macros = "macro_rules! actions { () => {} }\n";
        assert_eq!(
            found(&[
                ("crates/kernel/src/net/run.rs", net),
                ("crates/kernel/src/boot.rs", boot),
                ("crates/kernel/src/subsystem/command.rs", macros),
            ]),
            [""; 0]
        );
    }

    #[test]
    fn using_a_higher_layer_is_found_in_any_syntax() {
        for text in [
            "use crate::shell::Session;",
            "use crate::{cmdline::Config, shell::{self, Session}};",
            "fn f() { crate::shell::run() }",
            "use super::super::shell::Session;",
            "mod inner { use super::super::super::shell::Session; }",
            "type T = rayos_kernel::shell::Session;",
            "macro_rules! m { () => { $crate::shell::run() } }",
        ] {
            let findings = found(&[("crates/kernel/src/net/dhcp.rs", text)]);
            assert_eq!(findings.len(), 1, "{text}: {findings:?}");
            assert!(
                findings[0].starts_with("crates/kernel/src/net/dhcp.rs:1: layers: `net` on layer 3 uses `shell` on layer 7c;"),
                "{findings:?}"
            );
        }
    }

    #[test]
    fn using_a_module_on_the_same_layer_is_found() {
        let findings = found(&[(
            "crates/kernel/src/handlers/mod.rs",
            "\nuse crate::sched::park;",
        )]);
        assert_eq!(
            findings,
            [
                "crates/kernel/src/handlers/mod.rs:2: layers: `handlers` uses `sched` on its own layer 1; \
              move what both need to a lower layer, or have a higher one pass it in"
            ]
        );
    }

    #[test]
    fn comments_and_strings_are_not_read() {
        let text =
            "//! See crate::shell.\n// use crate::shell;\nconst A: &str = \"crate::shell\";\n";
        assert_eq!(found(&[("crates/kernel/src/net/a.rs", text)]), [""; 0]);
    }

    #[test]
    fn a_module_without_a_layer_is_found() {
        assert_eq!(found(&[("crates/kernel/src/misc/mod.rs", "")]).len(), 1);
        assert_eq!(
            found(&[("crates/kernel/src/net/mod.rs", "use crate::misc::x;")]).len(),
            1
        );
        assert_eq!(
            found(&[("crates/kernel/src/net/mod.rs", "use crate::*;")]).len(),
            1
        );
    }

    #[test]
    fn lib_rs_only_declares_modules() {
        let list = "//! RayOS.\n#![no_std]\nextern crate alloc;\n#[macro_use]\npub mod limits;\nmod base;\n";
        assert_eq!(found(&[("crates/kernel/src/lib.rs", list)]), [""; 0]);
        let more = "pub mod base;\npub use base::time;\n";
        let findings = found(&[("crates/kernel/src/lib.rs", more)]);
        assert!(
            findings[0].starts_with("crates/kernel/src/lib.rs:2: layers: lib.rs contains more")
        );
    }
}
