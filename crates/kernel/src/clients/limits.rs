//! Capacities of the network clients.

limits! {
    /// Concurrent HTTP downloads.
    HTTP_FETCHES_MAX = 8;
}
