//! `migratable`: prepares a WebAssembly program so that nodes can save it while it runs.
//!
//! Binaryen's Asyncify lets the program unwind its stack at each system call. The program's globals are exported under
//! the names that the kernel's `crates/wasi/src/transit.rs` looks for.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::bail;

use crate::doctor::{self, Purpose};
use crate::examples::run_checked;
use crate::outcome::Outcome;
use crate::workspace::TempDir;

/// Features that compilers enable by default; stripped programs do not declare them.
const FEATURES: [&str; 7] = [
    "bulk-memory",
    "multivalue",
    "mutable-globals",
    "nontrapping-float-to-int",
    "reference-types",
    "sign-ext",
    "simd",
];
/// Instructions that modify tables. A migration's destination rebuilds tables from the image, so they must not change.
const TABLE_CHANGES: [&str; 5] = [
    "table.set",
    "table.grow",
    "table.fill",
    "table.copy",
    "table.init",
];

/// Prepare a WebAssembly program for live migration
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The program
    file: PathBuf,
    /// Where the prepared one goes; it may be the same file
    output: PathBuf,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    doctor::ensure_installed(&[Purpose::Migration])?;
    prepare(&options.file, &options.output)?;
    println!("{}", options.output.display());
    Ok(Outcome::Success.into())
}

pub fn prepare(module: &Path, output: &Path) -> anyhow::Result<()> {
    let run = |from: &Path, options: &[&str], to: &Path| {
        let features = FEATURES.map(|it| format!("--enable-{it}"));
        run_checked(
            Command::new("wasm-opt")
                .args(features)
                .args(options)
                .arg(from)
                .arg("-o")
                .arg(to),
        )
    };
    let scratch = TempDir::new()?;
    let text = scratch.path().join("program.wat");
    run(
        module,
        &["--strip-dwarf", "--asyncify", "-O1", "--emit-text"],
        &text,
    )?;
    fs::write(&text, export_globals(&fs::read_to_string(&text)?)?)?;
    run(&text, &[], output)
}

/// Exports the mutable globals. Relies on Binaryen starting a new line for each global and instruction.
fn export_globals(text: &str) -> anyhow::Result<String> {
    let mut result = String::new();
    let mut numbers = (0..).map(|it| format!("global.{it}"));
    for line in text.lines() {
        result.extend([line, "\n"]);
        let words: Vec<_> = line
            .split([' ', '(', ')'])
            .filter(|it| !it.is_empty())
            .take(4)
            .collect();
        let name = match words[..] {
            ["global", "$__asyncify_state", ..] => "state".into(),
            ["global", "$__asyncify_data", ..] => "stack".into(),
            ["global", _, "mut", "i32" | "i64" | "f32" | "f64"] => {
                numbers.next().unwrap_or_default()
            }
            ["global", _, "mut", kind] => {
                bail!("the program has a global of the type {kind}, which cannot be saved")
            }
            [first, ..] if TABLE_CHANGES.contains(&first) => {
                bail!("the program uses {first}; changed tables cannot be saved")
            }
            _ => continue,
        };
        result += &format!("(export \"rayos.{name}\" (global {}))\n", words[1]);
    }
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_that_cannot_be_saved_is_refused() {
        for line in [
            " (global $a (mut funcref) (ref.null func))",
            "  (table.set $0",
        ] {
            assert!(export_globals(line).is_err(), "{line}");
        }
    }
}
