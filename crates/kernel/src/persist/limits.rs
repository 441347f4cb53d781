//! Capacities of the persistent log.

limits! {
    /// The maximum number of records from earlier boots in one response.
    PERSISTENT_LOG_SHOWN_MAX = 256;
    /// The maximum size in bytes of a response that lists records from earlier boots.
    PERSISTENT_LOG_SHOWN_BYTES = PERSISTENT_LOG_SHOWN_MAX * 288;
}
