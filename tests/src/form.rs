//! The short (default) and long forms of tests. A short form reports the cases it skips.

use std::fs::File;
use std::io::Write;

use xtask::suite::{LONG_VARIABLE, SKIP_LOG_VARIABLE};

/// Whether tests run their long form.
pub fn is_long_run() -> bool {
    std::env::var_os(LONG_VARIABLE).is_some()
}

/// Records what the running test skips and why; `cargo xtask test` prints the log's path when it finishes.
pub fn record_skipped(what_and_why: &str) {
    let thread = std::thread::current();
    let line = format!("{}: {what_and_why}\n", thread.name().unwrap_or("a test"));
    match std::env::var_os(SKIP_LOG_VARIABLE) {
        Some(path) => File::options()
            .append(true)
            .open(path)
            .and_then(|mut log| log.write_all(line.as_bytes())),
        // Unlike `eprint!`, this is not captured by the test harness.
        None => write!(std::io::stderr(), "skip  {line}"),
    }
    .expect("cannot record a skipped case");
}

/// Returns `long` in a long run. Otherwise records `skipped` and returns `short`.
pub fn short_or_long<T>(short: T, long: T, skipped: &str) -> T {
    if skip_unless_long(skipped) {
        short
    } else {
        long
    }
}

/// Returns whether a long-only test must be skipped in this run, and if so logs `what_and_why`.
pub fn skip_unless_long(what_and_why: &str) -> bool {
    if !is_long_run() {
        record_skipped(what_and_why);
    }
    !is_long_run()
}

/// Returns the cases for this run's form. A short run records the remaining cases as skipped.
pub fn select_cases<T>(short: Vec<T>, long: impl FnOnce() -> Vec<T>) -> Vec<T> {
    if is_long_run() {
        return long();
    }
    let skipped = long().len().saturating_sub(short.len());
    if skipped > 0 {
        record_skipped(&format!(
            "{skipped} of {} cases, which take minutes; `--long` runs them",
            short.len() + skipped
        ));
    }
    short
}

/// Runs `check` on every case, then fails with the errors of all cases that did not pass.
pub fn check_each<T: std::fmt::Debug>(cases: &[T], check: impl Fn(&T) -> anyhow::Result<()>) {
    let failure = |case| Some(format!("{case:?}: {:#}\n", check(case).err()?));
    let failures: String = cases.iter().filter_map(failure).collect();
    assert!(failures.is_empty(), "{failures}");
}
