//! Capacities of the persistent log.

limits! {
    /// Records from earlier boots returned in one response.
    CHRONICLE_SHOWN_MAX = 256;
    /// Bytes of a response that lists records from earlier boots.
    CHRONICLE_ANSWER_BYTES = CHRONICLE_SHOWN_MAX * 288;
}
