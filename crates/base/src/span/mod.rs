//! Distributed tracing: spans record the work done for a request.
//!
//! A trace has the same ID on all nodes. Its spans form a tree, in which each names its parent.

mod context;
mod recorder;
mod served;
mod share;

#[cfg(test)]
mod tests;

pub use context::{SpanId, TraceContext, TraceId};
pub use recorder::SpanLatency;
pub use recorder::TraceSampler;
pub use recorder::{Counts, OpenSpan, SpanRecorder};
pub use served::{SERVED_REQUESTS_MAX, ServedRequest, http_failure};
pub use share::TraceShare;

use crate::fixed::{Text, Vec};
use crate::time::{Duration, Instant};

limits! {
    /// Maximum number of unfinished spans across all sampled requests.
    SPANS_MAX = 1024;
    /// Maximum number of finished spans kept in memory. This is enough for a few hundred traces.
    SPANS_FINISHED_MAX = 2048;
    /// Maximum number of distinct span names for which latency is tracked.
    SPAN_NAMES_MAX = 64;
    /// Maximum number of attributes per span.
    SPAN_ATTRIBUTES_MAX = 4;
    /// Maximum length of a span attribute's text, in bytes. Longer text is truncated.
    SPAN_TEXT_BYTES = 48;
    /// Maximum number of traces whose `tracestate` header is stored. The oldest is evicted first.
    TRACE_STATES_MAX = 16;
    /// Maximum length of a `tracestate` header in bytes, the least W3C asks for. Longer values are dropped.
    TRACE_STATE_BYTES = 512;
    /// Maximum number of events per span. Further events are dropped.
    SPAN_EVENTS_MAX = 4;
    /// Maximum length of a failed span's error message, in bytes.
    SPAN_ERROR_BYTES = 64;
}

crate::named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum SpanKind {
        /// Handles an incoming request.
        Server => "server",
        /// Waits for the response to an outgoing request.
        Client => "client",
        /// An operation within this node.
        Internal => "internal",
    }
}

crate::named_enum! {
    /// The reason why a span is retained.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum RetentionReason {
        /// The whole trace was sampled when it began.
        Sampled => "sampled",
        /// The span failed; the rest of its trace is not recorded.
        Failed => "failed",
        /// The span was slower than most spans of the same name. The rest of its trace is not recorded.
        Slow => "slow",
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AttributeValue {
    Number(u64),
    Text(Text<SPAN_TEXT_BYTES>),
}

impl From<u64> for AttributeValue {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<&str> for AttributeValue {
    fn from(text: &str) -> Self {
        Self::Text(Text::truncated(text))
    }
}

/// A timestamped event within a span.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SpanEvent {
    pub at: Instant,
    pub name: &'static str,
}

/// A recorded span.
#[derive(Clone, Debug)]
pub struct Span {
    pub context: TraceContext,
    /// The parent span, on this node or another.
    pub parent: Option<SpanId>,
    /// A span that caused this one but is not its parent (a "follows-from" link).
    pub follows: Option<(TraceId, SpanId)>,
    pub name: &'static str,
    pub kind: SpanKind,
    pub start: Instant,
    pub end: Instant,
    pub attributes: Vec<(&'static str, AttributeValue), SPAN_ATTRIBUTES_MAX>,
    pub events: Vec<SpanEvent, SPAN_EVENTS_MAX>,
    pub error: Option<Text<SPAN_ERROR_BYTES>>,
    pub retention: RetentionReason,
    /// Whether this is the first span of its trace on this node.
    pub is_request: bool,
}

impl Span {
    pub fn duration(&self) -> Duration {
        self.end.since(self.start)
    }

    /// Excess attributes are dropped; a few are enough to identify the operation.
    pub fn set_attribute(&mut self, name: &'static str, value: AttributeValue) {
        let _ = self.attributes.push((name, value));
    }
}
