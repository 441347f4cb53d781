//! Counters, table usage and connection snapshots for monitoring.

use crate::socket::TcpState;
use core::net::{IpAddr, SocketAddr};
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_socket::packet::Endpoint;

counters! {
    /// TCP counters since boot.
    #[derive(Copy)]
    pub struct TcpCounters: "tcp" {
        /// Segments received.
        segments_received,
        /// Payload bytes received.
        bytes_received,
        /// Transmissions handed to the IP layer. Each may contain several segments.
        transmissions,
        /// Segments sent.
        segments_sent,
        /// Payload bytes sent.
        bytes_sent,
        /// Segments retransmitted.
        segments_retransmitted,
        /// Retransmission timeouts.
        timeouts,
        /// Loss recoveries triggered by acknowledgements rather than by a retransmission timeout.
        fast_recoveries,
        /// Tail loss probes sent.
        tail_probes,
        /// Loss recoveries that were undone because nothing had been lost.
        spurious_recoveries,
        /// Zero-window probes sent.
        window_probes,
        /// Segments with data that had already been received.
        duplicates,
        /// Segments received out of order.
        out_of_order,
        /// Segments trimmed or dropped because they exceeded the receive window or the available memory.
        beyond_window,
        /// Resets received.
        resets_received,
        /// Resets sent.
        resets_sent,
        /// Challenge ACKs sent in response to possibly forged segments.
        challenges_sent,
        /// Segments rejected because of an outdated timestamp (RFC 7323, PAWS).
        old_timestamps,
        /// Segments with a malformed header or options.
        malformed,
        /// Unacceptable segments, such as acknowledgements of data that was never sent.
        unacceptable,
        /// Connections opened.
        connections_opened,
        /// Connections accepted.
        connections_accepted,
        /// Connection attempts dropped because the listener's backlog was full.
        backlog_full,
        /// SYNs answered with a SYN cookie.
        cookies_sent,
        /// Connections established from a SYN cookie.
        cookies_accepted,
        /// New connections refused because the table was full and no connection could be evicted.
        connections_refused,
        /// Inbound connections evicted to make room for a new connection.
        inbound_evicted,
        /// Orphaned connections (released but not yet closed) evicted to make room for newer ones.
        orphans_evicted,
        /// Orphaned connections (released but not yet closed) aborted because the peer stalled.
        orphans_abandoned,
        /// Connections forcibly closed, for example by an operator or the threat monitor.
        connections_killed,
        /// TIME-WAIT entries dropped early because the table was full.
        time_wait_dropped,
        /// Stateless replies dropped because of the rate limit or a full queue.
        replies_dropped,
        /// Segments not sent because the firewall denied them or there was no route.
        sends_refused,
    }
}

pub struct TcpView {
    pub counters: TcpCounters,
    pub connections: Usage,
    pub half_open: Usage,
    pub orphans: Usage,
    pub time_wait: Usage,
    pub listeners: Usage,
    pub chunks: Usage,
}

/// A snapshot of one connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionView {
    pub tenant: Tenant,
    pub local: Endpoint,
    pub remote: Endpoint,
    pub state: TcpState,
    pub congestion_window_bytes: usize,
    pub segment_bytes: usize,
    pub send_queue_bytes: usize,
    pub receive_queue_bytes: usize,
}

/// Matches connections by address and optional port, at either end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionFilter {
    address: IpAddr,
    port: Option<u16>,
}

impl ConnectionFilter {
    /// Reads `10.0.2.2`, `10.0.2.2:80`, `fe80::2` or `[fe80::2]:80`.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, port) = match text.parse::<SocketAddr>() {
            Ok(end) => (end.ip(), Some(end.port())),
            Err(_) => (text.parse().ok()?, None),
        };
        Some(Self { address, port })
    }

    pub fn matches(&self, connection: &ConnectionView) -> bool {
        [connection.local, connection.remote]
            .into_iter()
            .any(|end| end.address == self.address && self.port.is_none_or(|port| port == end.port))
    }
}
