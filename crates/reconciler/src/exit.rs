//! How a process has ended.

use core::fmt::Display;
use rayos_base::fixed::Text;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The program has exited with code 0.
    Exited,
    Failed,
    FailedToStart,
    /// A user or the plan has stopped the program.
    Stopped,
    /// The node has ended the program at once, because the node has lost its lease.
    Killed,
    /// The runtime has stopped the program in order to start it again, for example in another sandbox.
    Recycled,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exit {
    pub outcome: Outcome,
    /// It is 128 plus the signal's number if a signal has ended the program, and 126 to 128 if the program could not
    /// start. A runtime gives `None` if it has lost the program, which then counts as killed by SIGKILL.
    pub code: Option<u8>,
    pub reason: Text<160>,
}

impl Exit {
    pub fn new(outcome: Outcome, code: Option<u8>, reason: impl Display) -> Self {
        Self {
            outcome,
            code,
            reason: Text::format(format_args!("{reason}")),
        }
    }

    /// The exit of a program that has ended by itself.
    pub fn with_code(code: u8) -> Self {
        if code == 0 {
            return Self::new(Outcome::Exited, Some(0), "exited");
        }
        Self::new(
            Outcome::Failed,
            Some(code),
            format_args!("exit code {code}"),
        )
    }

    /// A failure that has left no exit code.
    pub fn failed(reason: impl Display) -> Self {
        Self::new(Outcome::Failed, None, reason)
    }

    pub fn stopped(code: Option<u8>) -> Self {
        Self::new(Outcome::Stopped, code, "stopped")
    }

    pub const fn is_failure(&self) -> bool {
        matches!(self.outcome, Outcome::Failed | Outcome::FailedToStart)
    }
}
