//! Status and counters of the test services.

use super::TestService;

counters! {
    /// What a service has done since boot.
    #[derive(Copy)]
    pub struct ServiceCounters: "service" {
        /// Connections to a test service.
        connections,
        /// Connections to a test service that found all places taken.
        connections_refused,
        /// Bytes that a test service has received.
        received_bytes,
        /// Bytes that a test service has sent.
        sent_bytes,
        /// Datagrams that a test service has received.
        datagrams,
        /// Datagrams that were not answered because the answer could start a storm.
        datagrams_ignored,
    }
}

/// A row of `net serve`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServiceView {
    pub service: TestService,
    pub is_offered: bool,
    pub open: usize,
    pub counters: ServiceCounters,
    /// Bytes received on the most recently closed connection, and their sum.
    pub last: Option<(u64, u64)>,
}
