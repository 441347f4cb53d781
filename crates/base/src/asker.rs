//! Who runs a command, and whether the request may change anything.

use crate::span::Context;
use crate::subject::Subject;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Asker {
    pub subject: Subject,
    /// False for what a browser asks without being told to by a person: it follows links.
    pub may_change: bool,
    /// The trace of the request with which the command came.
    pub cause: Option<Context>,
}

impl Asker {
    pub const fn new(subject: Subject) -> Self {
        Self {
            subject,
            may_change: true,
            cause: None,
        }
    }

    /// The same, for a request whose trace is known.
    pub const fn because_of(self, cause: Option<Context>) -> Self {
        Self { cause, ..self }
    }

    /// One that may look and nothing else.
    pub const fn looking(subject: Subject) -> Self {
        Self {
            subject,
            may_change: false,
            cause: None,
        }
    }
}
