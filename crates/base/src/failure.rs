//! A command error: a message for users and a verdict for programs.

use crate::fixed::Text;
use crate::verdict::Verdict;
use alloc::string::String;
use core::fmt;

#[derive(PartialEq, Eq, Debug)]
pub struct Failure {
    pub verdict: Verdict,
    pub text: String,
}

impl Failure {
    /// Creates the error for a valid command that failed.
    pub fn new(text: fmt::Arguments<'_>) -> Self {
        Self::with_verdict(Verdict::Failed, text)
    }

    /// Creates the error for invalid arguments.
    pub fn malformed(text: fmt::Arguments<'_>) -> Self {
        Self::with_verdict(Verdict::Malformed, text)
    }

    /// Creates the error for a command that may succeed if it is repeated later.
    pub fn unavailable(text: fmt::Arguments<'_>) -> Self {
        Self::with_verdict(Verdict::Unavailable, text)
    }

    /// The error for an invalid limit value; `unit` names the expected unit.
    pub fn invalid_limit(word: &str, unit: &str) -> Self {
        let word = excerpt(word);
        Self::new(format_args!(
            "invalid limit \"{word}\"; use a number ({unit}) or none"
        ))
    }

    pub fn with_verdict(verdict: Verdict, text: fmt::Arguments<'_>) -> Self {
        let text = alloc::fmt::format(text);
        Self { verdict, text }
    }
}

/// Converts a subsystem's error, using its `Display` output as the message for the user.
impl<E: fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::new(format_args!("{error}"))
    }
}

/// An argument, shortened for error messages.
pub type Excerpt = Text<32>;

/// Shortens an argument for an error message.
pub fn excerpt(word: &str) -> Excerpt {
    Text::truncated(word)
}
