//! The caller of a command, and whether it may change state.

use crate::span::TraceContext;
use crate::subject::Subject;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    pub subject: Subject,
    /// The serial number of the key or token with which a user has logged in.
    pub credential: Option<u64>,
    /// Whether the caller may change state. This is false for requests that a browser may send without user action,
    /// such as by following a link.
    pub may_change: bool,
    /// The trace context of the request that carried the command.
    pub cause: Option<TraceContext>,
}

impl Caller {
    pub const fn new(subject: Subject) -> Self {
        Self {
            subject,
            credential: None,
            may_change: true,
            cause: None,
        }
    }

    pub const fn with_trace_context(self, cause: Option<TraceContext>) -> Self {
        Self { cause, ..self }
    }

    /// Creates a caller that may not change state.
    pub const fn read_only(subject: Subject) -> Self {
        Self {
            subject,
            credential: None,
            may_change: false,
            cause: None,
        }
    }
}
