//! Who runs a command, and whether the request may change anything.

use crate::span::TraceContext;
use crate::subject::Subject;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    pub subject: Subject,
    /// False for what a browser asks without being told to by a person: it follows links.
    pub may_change: bool,
    /// The trace of the request with which the command came.
    pub cause: Option<TraceContext>,
}

impl Caller {
    pub const fn new(subject: Subject) -> Self {
        Self {
            subject,
            may_change: true,
            cause: None,
        }
    }

    /// The same, for a request whose trace is known.
    pub const fn with_cause(self, cause: Option<TraceContext>) -> Self {
        Self { cause, ..self }
    }

    /// One that may look and nothing else.
    pub const fn read_only(subject: Subject) -> Self {
        Self {
            subject,
            may_change: false,
            cause: None,
        }
    }
}
