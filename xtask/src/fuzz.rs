//! `fuzz`: builds `crates/fuzz` with coverage instrumentation, and runs one of its targets under libFuzzer.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::doctor::{self, Purpose};
use crate::outcome::UserError;
use crate::suite::parse_duration;
use crate::table::Table;
use crate::workspace;

/// The flags of cargo-fuzz without the sanitizer, which needs nightly Rust; the parsers contain no unsafe code.
const RUSTFLAGS: &str = "-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=3 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Fuzz the code that reads untrusted input
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The target to run; without it, the targets are listed
    target: Option<String>,

    /// Print this saved input as a corpus entry, and run it once
    input: Option<PathBuf>,

    /// How long to run, as in 90s, 10m or 8h
    #[arg(long = "for", value_name = "TIME", default_value = "5m", value_parser = parse_duration)]
    time: Duration,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let targets = targets()?;
    let Some(target) = &options.target else {
        let mut table = Table::new(["target", "input"]);
        targets.into_iter().for_each(|it| table.add_row(it.into()));
        print!("{table}");
        return Ok(ExitCode::SUCCESS);
    };

    if !targets.contains_key(target) {
        bail!(UserError(format!(
            "unknown target \"{target}\"; `cargo xtask fuzz` lists them"
        )));
    }

    doctor::ensure_installed(&[Purpose::Fuzz])?;
    let directory = workspace::target_dir().join("fuzzing").join(target);
    let corpus = directory.join("corpus");
    fs::create_dir_all(&corpus)?;

    let error = workspace::cargo()
        .env("RUSTFLAGS", RUSTFLAGS)
        .args([
            "run",
            "--package=rayos-fuzz",
            "--features=libfuzzer,libfuzzer-sys/link_libfuzzer",
            "--profile=fuzz",
        ])
        // An explicit target keeps the flags away from build scripts and macros.
        .args(["--target=host-tuple", "--", &format!("--{target}")])
        .arg(std::path::absolute(
            options.input.as_ref().unwrap_or(&corpus),
        )?)
        .arg(format!("-artifact_prefix={}/", directory.display()))
        // For libFuzzer, 0 means no limit.
        .arg(format!("-max_total_time={}", options.time.as_secs().max(1)))
        .args([
            "-dict=crates/fuzz/dictionary.txt",
            "-print_funcs=0",
            "-max_len=16384",
            "-timeout=60",
            "-entropic_scale_per_exec_time=1",
        ])
        .exec();
    Err(error).context("cannot start cargo")
}

/// Reads the targets' names and descriptions from the corpus files, so that listing them needs no build.
fn targets() -> anyhow::Result<BTreeMap<String, String>> {
    let mut targets = BTreeMap::new();
    for file in workspace::files_below(&workspace::root().join("crates/fuzz/corpus")) {
        let name = file.file_stem().unwrap_or_default().to_string_lossy();
        let text = fs::read_to_string(&file)?;
        let summary = text.lines().next().unwrap_or_default();
        targets.insert(name.into(), summary.trim_start_matches("# ").into());
    }
    Ok(targets)
}
