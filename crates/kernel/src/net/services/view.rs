//! Status and counters of the test services.

use super::TestService;

counters! {
    /// Counters of a test service since boot.
    #[derive(Copy)]
    pub struct ServiceCounters: "service" {
        /// Connections to a test service.
        connections,
        /// Connections to a test service that were refused or evicted because all slots were in use.
        connections_refused,
        /// Bytes that a test service has received.
        received_bytes,
        /// Bytes that a test service has sent.
        sent_bytes,
        /// Datagrams that a test service has received.
        datagrams,
        /// Datagrams from well-known ports, ignored because a reply could cause a packet loop.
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
