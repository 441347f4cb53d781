//! Exit codes of the subcommands.

use std::fmt;
use std::process::ExitCode;

/// The exit codes of `cargo xtask`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    Success = 0,
    /// A command or a test failed.
    Failure = 1,
    /// Bad usage, or something that is needed is missing.
    Unusable = 2,
    /// The kernel panicked, reset, or went away.
    Crashed = 3,
    TimedOut = 4,
}

impl From<Outcome> for ExitCode {
    fn from(outcome: Outcome) -> Self {
        ExitCode::from(outcome as u8)
    }
}

/// An error that the user must fix before retrying.
#[derive(Debug)]
pub struct UserError(pub String);

impl fmt::Display for UserError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for UserError {}

/// Converts the result of `main` to an exit code, and prints any error.
pub fn exit_code(result: anyhow::Result<ExitCode>) -> ExitCode {
    result.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        from_error(&error).into()
    })
}

/// The exit code of an error that reached `main`.
pub fn from_error(error: &anyhow::Error) -> Outcome {
    if error.is::<UserError>() {
        Outcome::Unusable
    } else {
        Outcome::Failure
    }
}
