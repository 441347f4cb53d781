//! Rule `layers`: a kernel module uses only its own folder and lower layers.

use std::collections::BTreeSet;

use super::finding::Finding;
use super::paths::{self, UsedPath};
use super::source::{Source, Tree};
use super::tokens::{Kind, Token, matches_at};

pub const NAME: &str = "layers";

/// The floors of `crates/kernel/src`, lowest first; `docs/architecture.md` draws the same.
const FLOORS: [Floor; 10] = [
    Floor::closed("1", &["config", "sched", "handlers"]),
    Floor::closed("2", &["subsystem"]),
    Floor::closed("3", &["net", "storage", "security"]),
    Floor::closed("4", &["clients", "cluster"]),
    Floor::closed(
        "5",
        &["workloads", "mesh", "persist", "update", "certificates"],
    ),
    Floor::closed("6", &["observe", "foresight"]),
    Floor::closed("7", &["api"]),
    Floor::closed("7b", &["registry"]),
    Floor::closed("7c", &["shell"]),
    Floor::open("8", &["kernel", "boot", "failure", "main", "lib"]),
];

/// Modules of one height.
struct Floor {
    /// As `docs/architecture.md` counts them.
    name: &'static str,
    modules: &'static [&'static str],
    /// Whether its modules may use each other: only on the top layer.
    is_open: bool,
}

impl Floor {
    const fn open(name: &'static str, modules: &'static [&'static str]) -> Self {
        Self {
            name,
            modules,
            is_open: true,
        }
    }

    const fn closed(name: &'static str, modules: &'static [&'static str]) -> Self {
        Self {
            name,
            modules,
            is_open: false,
        }
    }
}

pub fn check(tree: &Tree) -> anyhow::Result<Vec<Finding>> {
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
        let home = module
            .first()
            .map_or_else(|| path.trim_end_matches(".rs"), String::as_str);
        if path == "lib.rs" {
            findings.extend(only_declares(source));
            continue;
        }
        let Some(floor) = floor_of(home) else {
            findings.push(Finding::new(
                NAME,
                &source.path,
                1,
                format!("`{home}` has no layer"),
                "add it to FLOORS in xtask/lint/src/layers.rs and to docs/architecture.md",
            ));
            continue;
        };
        for used in paths::used(&source.tokens, &module) {
            findings.extend(judge(source, home, floor, &used, &macros));
        }
    }
    // An import with several leaves is one finding.
    findings.dedup();
    Ok(findings)
}

fn floor_of(module: &str) -> Option<usize> {
    FLOORS
        .iter()
        .position(|floor| floor.modules.contains(&module))
}

fn judge(
    source: &Source,
    home: &str,
    floor: usize,
    used: &UsedPath,
    macros: &BTreeSet<String>,
) -> Option<Finding> {
    let finding = |problem: String, advice| {
        Some(Finding::new(NAME, &source.path, used.line, problem, advice))
    };
    let target = used.segments.first().map_or("*", String::as_str);
    if target == home || macros.contains(target) {
        return None;
    }
    let Some(target_floor) = floor_of(target) else {
        return finding(
            format!("`{target}` in the crate's root has no layer"),
            "import it from the module that defines it, or add a new module to FLOORS in xtask/lint/src/layers.rs",
        );
    };
    if target_floor < floor || (target_floor == floor && FLOORS[floor].is_open) {
        return None;
    }
    if target_floor == floor {
        return finding(
            format!(
                "`{home}` uses `{target}` on its own layer {}",
                FLOORS[floor].name
            ),
            "move what both need to a lower layer, or have a higher one pass it in",
        );
    }
    finding(
        format!(
            "`{home}` on layer {} uses `{target}` on layer {}",
            FLOORS[floor].name, FLOORS[target_floor].name
        ),
        "define the type it needs on its own layer or below, and have the higher layer provide the data",
    )
}

/// Names that `macro_rules!` defines: an exported macro has no module.
fn macro_names(tokens: &[Token]) -> impl Iterator<Item = String> {
    tokens
        .windows(3)
        .filter(|window| matches_at(window, 0, &["macro_rules", "!"]))
        .map(|window| window[2].text.clone())
}

/// `lib.rs` is a list of modules; anything else in it belongs into one of them.
fn only_declares(source: &Source) -> Vec<Finding> {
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

/// How many tokens the attribute, `mod name;` or `extern crate name;` at the front has; 0 when something else stands there.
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
                .is_some_and(|token| token.kind == Kind::Word)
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
    fn lower_floors_and_the_own_folder_may_be_used() {
        let net = "use crate::{config::Config, sched::{jobs, park}};\nuse super::ip::Header;\n\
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
    fn a_higher_floor_is_out_of_reach_however_it_is_written() {
        for text in [
            "use crate::shell::Session;",
            "use crate::{config::Config, shell::{self, Session}};",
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
    fn a_neighbour_on_the_same_floor_is_out_of_reach() {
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
    fn a_module_without_a_floor_is_named() {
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
