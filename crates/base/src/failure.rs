//! Why a command failed: a sentence for people, a verdict for programs.

use crate::fixed::Text;
use crate::verdict::Verdict;
use alloc::string::String;
use core::fmt::{self, Write};

#[derive(PartialEq, Eq, Debug)]
pub struct Failure {
    pub verdict: Verdict,
    pub text: String,
}

impl Failure {
    /// It was understood and tried.
    pub fn new(text: fmt::Arguments<'_>) -> Self {
        Self::of(Verdict::Failed, text)
    }

    /// The arguments make no sense.
    pub fn malformed(text: fmt::Arguments<'_>) -> Self {
        Self::of(Verdict::Malformed, text)
    }

    /// A limit that is none; `unit` says what is counted.
    pub fn invalid_limit(word: &str, unit: &str) -> Self {
        let word = shown(word);
        Self::new(format_args!(
            "invalid limit \"{word}\"; use a number ({unit}) or none"
        ))
    }

    pub fn of(verdict: Verdict, text: fmt::Arguments<'_>) -> Self {
        let mut failure = Self {
            verdict,
            text: String::new(),
        };
        // Writing to a string cannot fail.
        let _ = failure.text.write_fmt(text);
        failure
    }
}

/// Errors of subsystems are sentences already.
impl<E: fmt::Display> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::new(format_args!("{error}"))
    }
}

/// A word as errors show it.
pub type Excerpt = Text<32>;

/// As much of a word as errors show.
pub fn shown(word: &str) -> Excerpt {
    Text::truncated(word)
}
