//! `lint`: checks the source code against the project's rules.
//!
//! Each rule is a function that takes a source tree and returns findings, so a test can run the rule on a made-up tree.

mod clippy;
mod cycles;
mod fields;
mod finding;
mod first_line;
mod folds;
mod format;
mod habits;
mod layers;
mod length;
mod names;
mod orphans;
mod paths;
mod runtimes;
mod shortcuts;
mod skips;
mod source;
mod tokens;
mod unsafe_code;

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use clap::builder::PossibleValuesParser;

use finding::Finding;
use source::SourceTree;

use xtask::outcome::{self, Outcome};
use xtask::workspace;

/// Check the source code against the project's rules
#[derive(Debug, Parser)]
#[command(name = "cargo xtask lint", bin_name = "cargo xtask lint")]
struct Arguments {
    /// Check only this rule (repeatable)
    #[arg(long = "rule", value_name = "NAME", value_parser = PossibleValuesParser::new(RULES.map(|rule| rule.0)))]
    rules: Vec<String>,
}

/// A rule's name and its check.
type Rule = (
    &'static str,
    fn(&SourceTree) -> anyhow::Result<Vec<Finding>>,
);

/// Fast rules first, rules that compile last.
const RULES: [Rule; 15] = [
    (layers::NAME, layers::check),
    (cycles::NAME, cycles::check),
    (unsafe_code::NAME, unsafe_code::check),
    (shortcuts::NAME, shortcuts::check),
    (habits::NAME, habits::check),
    (skips::NAME, skips::check),
    (folds::NAME, folds::check),
    (length::NAME, length::check),
    (fields::NAME, fields::check),
    (runtimes::NAME, runtimes::check),
    (first_line::NAME, first_line::check),
    (names::NAME, names::check),
    (orphans::NAME, orphans::check),
    (format::NAME, format::check),
    (clippy::NAME, clippy::check),
];

fn main() -> ExitCode {
    outcome::exit_code(run(&Arguments::parse()))
}

/// Runs the rules, and prints their findings and a summary. Fails if there are any findings.
fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let is_chosen = |rule: &Rule| {
        arguments.rules.is_empty() || arguments.rules.iter().any(|name| name == rule.0)
    };
    let chosen = RULES.into_iter().filter(is_chosen).collect::<Vec<_>>();
    let tree = SourceTree::read(&workspace::root())?;

    let mut output = io::stdout().lock();
    let mut finding_count = 0;
    for (name, check) in &chosen {
        let findings = check(&tree).with_context(|| format!("cannot check the rule `{name}`"))?;
        for finding in &findings {
            writeln!(output, "{finding}")?;
        }
        finding_count += findings.len();
    }

    let findings = if finding_count == 1 {
        "finding"
    } else {
        "findings"
    };
    let rule_count = chosen.len();
    let rules = if rule_count == 1 { "rule" } else { "rules" };
    writeln!(
        output,
        "{finding_count} {findings} of {rule_count} {rules} in {} files",
        tree.sources.len()
    )?;

    Ok(match finding_count {
        0 => Outcome::Success,
        _ => Outcome::Failure,
    }
    .into())
}

#[cfg(test)]
mod tests;
