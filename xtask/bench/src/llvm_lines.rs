//! `bench llvm-lines`: counts the lines of unoptimised LLVM IR of each crate of the kernel.
//!
//! The time of a build follows these counts, which depend on the compiler's version but not on the host.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use xtask::deadline::Deadline;
use xtask::outcome::Outcome;
use xtask::table::Table;
use xtask::{kernel, process, progress, toolchain, workspace};

/// The recorded lines of each crate, relative to the checkout's root.
const RECORD: &str = "xtask/bench/llvm-lines.json";

/// Cargo appends these to the flags in `.cargo/config.toml`.
const RUSTFLAGS: [&str; 2] = ["--emit=llvm-ir", "-Ccodegen-units=1"];

const BUILD_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// Lines in the bodies of functions.
#[derive(Debug, Default, PartialEq)]
struct LineCounts {
    all: u64,
    b_trees: u64,
    sorts: u64,
}

pub(crate) fn command(should_record: bool) -> anyhow::Result<ExitCode> {
    let files = build()?;
    let record = workspace::root().join(RECORD);
    let text = fs::read_to_string(&record).with_context(|| format!("cannot read {RECORD}"))?;
    let recorded: BTreeMap<String, u64> = serde_json::from_str(&text)?;

    let mut table = Table::new(["crate", "lines", "B-trees", "sorts", "recorded", "change"]);
    let mut measured = BTreeMap::new();
    let mut total = LineCounts::default();
    for name in kernel::crates() {
        let file = files.get(&format!("rayos_{}", name.replace('-', "_")));
        let file = file.with_context(|| format!("the build left no IR of rayos-{name}"))?;
        let counts = count(BufReader::new(File::open(file)?))?;
        table.add_row(row(&name, &counts, recorded.get(&name).copied()));
        total.all += counts.all;
        total.b_trees += counts.b_trees;
        total.sorts += counts.sorts;
        measured.insert(name, counts.all);
    }
    table.add_row(row("total", &total, Some(recorded.values().sum())));
    print!("{table}");
    if should_record {
        fs::write(record, serde_json::to_string_pretty(&measured)? + "\n")?;
    }
    Ok(Outcome::Success.into())
}

/// Returns the IR file of each crate. The build has a profile of its own, so that it replaces no real kernel.
fn build() -> anyhow::Result<BTreeMap<String, PathBuf>> {
    let flags = format!("target.{}.rustflags={RUSTFLAGS:?}", toolchain::TARGET);
    let mut cargo = toolchain::cargo("build");
    cargo.args(["--package", "rayos-kernel", "--lib", "--config", &flags]);
    cargo.args(["--profile", "llvm-lines"]);
    cargo.args(["--config", "profile.llvm-lines.inherits='dev'"]);
    // The packages that `dev` optimises by name stay so: LLVM cannot compile `sha2` for this target otherwise.
    cargo.args(["--config", "profile.llvm-lines.opt-level=0"]);
    cargo.env("CARGO_INCREMENTAL", "0");
    progress::run("generating IR", &mut cargo, Deadline::after(BUILD_TIMEOUT))?;

    // Cargo's layout is not stable, so ask it where the files are. Everything is built by now.
    let messages = process::checked_output(cargo.arg("--message-format=json"), BUILD_TIMEOUT)?;
    Ok(messages.lines().filter_map(ir_file).collect())
}

/// The crate that a message of cargo is about, and its IR. The compiler writes `NAME.ll` beside `libNAME.rmeta`.
fn ir_file(message: &str) -> Option<(String, PathBuf)> {
    let message: Value = serde_json::from_str(message).ok()?;
    let name = message["target"]["name"].as_str()?;

    let files = message["filenames"].as_array()?;
    let mut paths = files.iter().filter_map(Value::as_str);
    let metadata = Path::new(paths.find(|it| it.ends_with(".rmeta"))?);
    let stem = metadata.file_stem()?.to_str()?.strip_prefix("lib")?;
    Some((name.into(), metadata.with_file_name(format!("{stem}.ll"))))
}

fn count(ir: impl BufRead) -> anyhow::Result<LineCounts> {
    let mut counts = LineCounts::default();
    // The compiler writes each function's demangled name in a comment above it. Only its start says whose code it is,
    // because it includes the generic arguments.
    let mut name = String::new();
    let mut is_in_function = false;
    for line in ir.lines() {
        let line = line?;
        if line.starts_with("define ") {
            is_in_function = true;
        } else if line == "}" {
            is_in_function = false;
            name.clear();
        } else if is_in_function && line.starts_with("  ") {
            counts.all += 1;
            if name.starts_with("alloc::collections::btree") {
                counts.b_trees += 1;
            } else if name.starts_with("core::slice::sort") {
                counts.sorts += 1;
            }
        } else if !is_in_function && line.starts_with("; ") && !line.starts_with("; Function Attrs")
        {
            name = line.trim_start_matches([';', ' ', '<']).to_string();
        }
    }
    Ok(counts)
}

fn row(name: &str, counts: &LineCounts, recorded: Option<u64>) -> [String; 6] {
    let share = |lines: u64| format!("{}%", 100 * lines / counts.all.max(1));
    let recorded = recorded.unwrap_or(0);
    [
        name.to_string(),
        counts.all.to_string(),
        share(counts.b_trees),
        share(counts.sorts),
        recorded.to_string(),
        format!("{:+}", counts.all.cast_signed() - recorded.cast_signed()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_count_for_the_function_that_contains_them() {
        let ir = "\
; <alloc::collections::btree::node::LeafNode<u8, u8>>::new
; Function Attrs: nounwind
define void @a() {
start:
; call core::slice::sort::stable::drift::sort
  call void @b()
  ret void
}

; core::slice::sort::stable::drift::sort
define void @b() {
  ret void
}

; <core::option::Option<alloc::collections::btree::map::BTreeMap<u8, u8>>>::take
define void @c() {
  ret void
}

define void @memcpy() {
  ret void
}
";
        let expected = LineCounts {
            all: 5,
            b_trees: 2,
            sorts: 1,
        };
        assert_eq!(count(ir.as_bytes()).unwrap(), expected);
    }
}
