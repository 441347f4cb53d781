//! `lint`: checks the source code against the project's rules.
//!
//! A rule is a function from the tree of sources to its findings, so that its test can hand it a bad example.

mod clippy;
mod finding;
mod first_line;
mod format;
mod habits;
mod layers;
mod length;
mod names;
mod orphans;
mod paths;
mod shortcuts;
mod source;
mod tokens;
mod unsafe_code;

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use clap::builder::PossibleValuesParser;

use finding::Finding;
use source::Tree;

use xtask::doctor::{self, Purpose};
use xtask::outcome::{self, Outcome};
use xtask::workspace;

/// Check the source code against the project's rules
#[derive(Debug, Parser)]
#[command(name = "cargo xtask lint", bin_name = "cargo xtask lint")]
struct Arguments {
    /// Check only this rule (repeatable)
    #[arg(long = "rule", value_name = "NAME", value_parser = PossibleValuesParser::new(RULES.map(|rule| rule.name)))]
    rules: Vec<String>,
}

#[derive(Clone, Copy)]
struct Rule {
    name: &'static str,
    check: fn(&Tree) -> anyhow::Result<Vec<Finding>>,
    /// Whether the rule runs external programs, which may be missing.
    needs_tools: bool,
}

impl Rule {
    const fn builtin(name: &'static str, check: fn(&Tree) -> anyhow::Result<Vec<Finding>>) -> Self {
        Self {
            name,
            check,
            needs_tools: false,
        }
    }

    const fn external(
        name: &'static str,
        check: fn(&Tree) -> anyhow::Result<Vec<Finding>>,
    ) -> Self {
        Self {
            name,
            check,
            needs_tools: true,
        }
    }
}

/// Fast rules first, rules that compile last.
const RULES: [Rule; 10] = [
    Rule::builtin(layers::NAME, layers::check),
    Rule::builtin(unsafe_code::NAME, unsafe_code::check),
    Rule::builtin(shortcuts::NAME, shortcuts::check),
    Rule::builtin(habits::NAME, habits::check),
    Rule::builtin(length::NAME, length::check),
    Rule::builtin(first_line::NAME, first_line::check),
    Rule::builtin(names::NAME, names::check),
    Rule::builtin(orphans::NAME, orphans::check),
    Rule::external(format::NAME, format::check),
    Rule::external(clippy::NAME, clippy::check),
];

fn main() -> ExitCode {
    outcome::exit_code(run(&Arguments::parse()))
}

/// Prints each rule's findings as it finishes, then a summary. Fails if there are any.
fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let is_chosen = |rule: &Rule| {
        arguments.rules.is_empty() || arguments.rules.iter().any(|name| name == rule.name)
    };
    let chosen = RULES.into_iter().filter(is_chosen).collect::<Vec<_>>();
    if chosen.iter().any(|rule| rule.needs_tools) {
        doctor::provide(&[Purpose::Lint])?;
    }
    let tree = Tree::read(&workspace::root())?;
    let mut output = io::stdout().lock();
    let mut finding_count = 0;
    for rule in &chosen {
        let findings = (rule.check)(&tree)
            .with_context(|| format!("cannot check the rule `{}`", rule.name))?;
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
