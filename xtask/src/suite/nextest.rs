//! Calls cargo-nextest and reads its output.

use std::ffi::OsString;
use std::process::Command;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, ensure};
use serde_json::Value;

use super::plan::Scope;
use super::results::Results;
use super::selection::Selection;
use crate::deadline::Deadline;
use crate::progress::{self, Task};
use crate::{namespace, workspace};

const BUILD_TIMEOUT: Duration = Duration::from_secs(90 * 60);
/// The name of the modules that hold interop tests.
pub const INTEROP_MODULE: &str = "interop";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Test {
    pub package: String,
    pub name: String,
}

impl Test {
    pub fn is_interop(&self) -> bool {
        self.is_in_module(INTEROP_MODULE)
    }

    /// Whether a module of this name is anywhere in the test's path.
    pub fn is_in_module(&self, name: &str) -> bool {
        self.name.rsplit("::").skip(1).any(|module| module == name)
    }
}

impl fmt::Display for Test {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.package, self.name)
    }
}

pub struct ListedTest {
    pub test: Test,
    /// Whether it has `#[ignore]`.
    pub is_ignored: bool,
}

/// The outcome of one call of `nextest run`.
pub struct Report {
    pub is_success: bool,
    /// The JUnit XML. It is empty if nextest wrote none.
    pub junit: String,
}

pub struct Nextest<'a> {
    selection: &'a Selection,
    variables: Vec<(&'static str, OsString)>,
}

impl<'a> Nextest<'a> {
    pub fn new(selection: &'a Selection) -> Self {
        Nextest {
            selection,
            variables: Vec::new(),
        }
    }

    /// Sets an environment variable for the tests.
    pub fn env(&mut self, name: &'static str, value: impl Into<OsString>) {
        self.variables.push((name, value.into()));
    }

    /// Builds the test programs, and lists the selected tests, including interop and ignored tests.
    pub fn list(&self) -> anyhow::Result<Vec<ListedTest>> {
        let deadline = Deadline::after(BUILD_TIMEOUT);
        // Machine tests run the workspace's programs. One call builds them with the same dependencies as the tests.
        let mut build = self.cargo(&["build", "--bins", "--tests"]);
        progress::run("building the tests", &mut build, deadline)?;
        let mut list = self.cargo(&["nextest", "list", "--filterset", &self.selection.filterset]);
        list.args(["--run-ignored", "all", "--message-format", "json"]);
        let (is_success, output) =
            progress::run_with_output("listing the tests", &mut list, deadline)?;
        ensure!(is_success, "cannot list the tests:\n{}", output.trim_end());
        let mut documents = output.lines().filter(|line| line.starts_with('{'));
        parse_list(documents.next_back().unwrap_or_default())
            .context("cannot read nextest's list of tests")
    }

    /// Runs the tests that the arguments select.
    pub fn run(
        &self,
        arguments: [String; 2],
        scope: Scope,
        results: &mut Results,
    ) -> anyhow::Result<Report> {
        // nextest does not follow `CARGO_TARGET_DIR` here.
        let store = workspace::root().join("target/nextest");
        let junit_path = store.join(profile(scope)).join("junit.xml");
        // Remove the old report, so that it is not mistaken for the result of an aborted run.
        let _ = fs::remove_file(&junit_path);

        let mut command = self.cargo(&["nextest", "run"]);
        command
            .args(arguments)
            .args(["--profile", profile(scope), "--cargo-quiet"])
            .args(["--color", "never", "--show-progress", "none"])
            .envs(self.variables.iter().cloned());
        let (mut child, lines) = progress::spawn(&mut namespace::in_user_namespace(command))?;
        let mut task = Task::start("testing");
        // No deadline is needed here, because nextest has a timeout for each test.
        loop {
            match lines.recv_timeout(progress::REFRESH_INTERVAL) {
                Ok(line) => {
                    let result = parse_result(&line);
                    let is_passed = result.as_ref().is_some_and(|(_, is_passed, _)| *is_passed);
                    if let Some((test, is_passed, time)) = result {
                        results.record(test, is_passed, time);
                    }
                    if !is_passed && !is_banner(&line) {
                        progress::print(&line);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            task.update(&results.status(task.elapsed()));
        }

        Ok(Report {
            is_success: child.wait()?.success(),
            junit: fs::read_to_string(junit_path).unwrap_or_default(),
        })
    }

    fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = workspace::cargo();
        command.args(arguments);
        for package in &self.selection.packages {
            command.args(["--package", package]);
        }
        command
    }
}

fn profile(scope: Scope) -> &'static str {
    if scope.is_slow() { "long" } else { "default" }
}

/// Returns whether `line` is a nextest status line, which xtask replaces with its own output.
fn is_banner(line: &str) -> bool {
    let prefixes = [
        "───",
        " Nextest run ID",
        "     Summary [",
        "error: test run failed",
    ];
    prefixes.iter().any(|prefix| line.starts_with(prefix))
        || (line.starts_with("    Starting ") && line.contains(" across "))
}

fn parse_list(json: &str) -> Option<Vec<ListedTest>> {
    let document: Value = serde_json::from_str(json).ok()?;
    let mut tests = Vec::new();
    for suite in document["rust-suites"].as_object()?.values() {
        for (name, case) in suite["testcases"].as_object()? {
            if case["filter-match"]["status"] == "matches" {
                let test = Test {
                    package: suite["package-name"].as_str()?.to_string(),
                    name: name.clone(),
                };
                let is_ignored = case["ignored"].as_bool()?;
                tests.push(ListedTest { test, is_ignored });
            }
        }
    }
    Some(tests)
}

/// Parses `PASS [   0.038s] ( 3/20) package::binary module::test` into the test, whether it passed, and its time.
///
/// nextest's JSON output is unsuitable, because it holds back a program's results until its last test has ended.
fn parse_result(line: &str) -> Option<(Test, bool, Duration)> {
    let (status, rest) = line.split_once(" [").filter(|_| !is_banner(line))?;
    let (seconds, rest) = rest.split_once("s] ")?;
    let time = Duration::try_from_secs_f64(seconds.trim().parse().ok()?).ok()?;
    let mut words = rest.split_whitespace().rev();
    let name = words.next()?.to_string();
    let package = words.next()?.split("::").next()?.to_string();
    let is_passed = match status.trim() {
        "PASS" | "LEAK" | "SLOW" => true,
        // The run was interrupted, which says nothing about the test.
        "SIGINT" | "SIGTERM" | "SIGHUP" => return None,
        _ => false,
    };
    Some((Test { package, name }, is_passed, time))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_a_test_is_a_result() {
        let (test, is_passed, time) =
            parse_result("        PASS [   0.500s] ( 3/20) a-b::c m::t").unwrap();
        assert_eq!(
            (&*test.to_string(), is_passed, time.as_millis()),
            ("a-b m::t", true, 500)
        );
        for status in ["FAIL", "SIGABRT", "TIMEOUT"] {
            let result = parse_result(&format!("{status:>12} [   2.005s] a-b m::t"));
            assert!(!result.unwrap().1, "{status}");
        }
        assert_eq!(parse_result("      SIGINT [   2.005s] a-b m::t"), None);
        assert_eq!(parse_result("        SLOW [>300.000s] a-b m::t"), None);
        assert_eq!(
            parse_result("     Summary [   2.091s] 4 tests run: 1 passed"),
            None
        );
    }
}
