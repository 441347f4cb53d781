//! Scenario files: commands and the exact answers that they must get.
//!
//! The same files run on any `Target`: a simulated machine, or a real one through the framed protocol.

mod file;
mod matching;

pub use file::{Command, Item, Scenario, TargetKind};
pub use matching::{is_match, keep_placeholders};

use crate::framed::Answer;
use rayos_base::time::Duration;
use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

/// Returns the sorted paths of all scenarios under `root`. These are the files in `tests/scenarios` and each
/// subsystem's `scenario.txt`.
pub fn files(root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let shared = root.join("tests/scenarios");
    let mut folders = vec![shared.clone(), root.join("crates/kernel/src")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.ends_with("scenario.txt") || path.parent() == Some(&shared) {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

/// A machine whose shell is in framed mode.
pub trait Target {
    fn run(&mut self, line: &str) -> Result<Answer, String>;
    /// Lets time pass (`@ 150ms`).
    fn advance(&mut self, span: Duration) -> Result<(), String>;
    /// Performs an action on the environment (`! cut 1 2`).
    fn act(&mut self, action: &str) -> Result<(), String>;
}

/// The result of running a scenario.
pub struct Outcome {
    /// A description of each failure; empty on success.
    pub failures: Vec<String>,
    /// The scenario file updated to match the actual output, with placeholders preserved.
    pub rewritten: String,
}

impl Scenario {
    /// Runs all steps, continuing after mismatches.
    pub fn run(&self, target: &mut dyn Target) -> Outcome {
        let mut failures = Vec::new();
        let mut rewritten = String::new();
        for item in &self.items {
            let result = match item {
                Item::Other(_) => Ok(()),
                Item::Advance { span, .. } => target.advance(*span),
                Item::Act { action, .. } => target.act(action),
                Item::Command(command) => self.run_command(command, target, &mut rewritten),
            };
            if let Err(failure) = result {
                failures.push(failure);
            }
            if let Some(text) = item.original_text() {
                rewritten.push_str(&text);
                rewritten.push('\n');
            }
        }
        Outcome {
            failures,
            rewritten,
        }
    }

    fn run_command(
        &self,
        command: &Command,
        target: &mut dyn Target,
        rewritten: &mut String,
    ) -> Result<(), String> {
        let Command {
            line,
            expected,
            number,
        } = command;
        let location = format!("{}:{number}: > {line}", self.name);
        let answer = match target.run(line) {
            Ok(answer) => answer,
            Err(reason) => return Err(format!("{location}\n    {reason}")),
        };

        let mut actual: Vec<&str> = answer.text.lines().collect();
        // Drop trailing empty lines, because the file cannot distinguish them from the empty lines between steps.
        while actual.last().is_some_and(|line| line.is_empty()) {
            actual.pop();
        }

        let _ = writeln!(rewritten, "> {line}\n----");
        for text in keep_placeholders(expected, &actual) {
            let _ = writeln!(rewritten, "{text}");
        }

        if !is_match(expected, &actual) {
            return Err(difference(&location, expected, &actual));
        }

        // Check only the first line: a fetched page may contain the same text.
        let is_json_failure = actual.first().is_some_and(|it| it.contains("\"ok\":false"));
        let shows_failure =
            is_json_failure || actual.iter().any(|line| line.starts_with("error: "));
        if shows_failure == answer.has_succeeded {
            let status = if answer.has_succeeded { "0" } else { "1" };
            return Err(format!(
                "{location}\n    the answer came with status {status}"
            ));
        }
        Ok(())
    }
}

fn difference(location: &str, expected: &[String], actual: &[&str]) -> String {
    let mut text = format!("{location}\n  expected:\n");
    for line in expected {
        let _ = writeln!(text, "    {line}");
    }
    text.push_str("  got:\n");
    for line in actual {
        let _ = writeln!(text, "    {line}");
    }
    text
}
