//! A finding: where a rule is broken, and what to do about it.

use std::fmt;

/// A single violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// Path from the workspace's root.
    pub path: String,
    /// The line number, counted from 1.
    pub line: usize,
    pub rule: &'static str,
    pub problem: String,
    pub advice: String,
}

impl Finding {
    /// Creates a finding for a violation of `rule` at `path:line`.
    pub fn new(
        rule: &'static str,
        path: &str,
        line: usize,
        problem: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            path: path.to_owned(),
            line,
            rule,
            problem: problem.into(),
            advice: advice.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}:{}: {}: {}; {}",
            self.path, self.line, self.rule, self.problem, self.advice
        )
    }
}
