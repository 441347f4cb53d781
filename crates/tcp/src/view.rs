//! Counters, table usage and connection snapshots for monitoring.

use crate::types::TcpState;
use core::net::{IpAddr, SocketAddr};
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_socket::packet::Endpoint;

counters! {
    /// What has happened since boot.
    #[derive(Copy)]
    pub struct TcpCounters: "tcp" {
        /// Segments received.
        segments_received,
        /// Payload received.
        bytes_received,
        /// Hand-overs to the network; one may be a row of segments.
        departures,
        /// Segments sent.
        segments_sent,
        /// Payload sent.
        bytes_sent,
        /// Segments sent again.
        segments_retransmitted,
        /// Times that nothing was heard until the retransmission timer ran out.
        timeouts,
        /// Losses that were found by what arrived behind them.
        fast_recoveries,
        /// Probes for a loss at the end of what was sent.
        tail_probes,
        /// Losses that turned out to be none, and whose consequences were taken back.
        spurious_recoveries,
        /// Probes of a window that was closed.
        window_probes,
        /// Segments whose payload was there already.
        duplicates,
        /// Segments that came before their turn.
        out_of_order,
        /// Segments for which the window or the memory had no room.
        beyond_window,
        /// Resets received.
        resets_received,
        /// Resets sent.
        resets_sent,
        /// Answers to segments that may be forged.
        challenges_sent,
        /// Segments whose timestamp was older than one before (RFC 7323, PAWS).
        old_timestamps,
        /// Segments whose header or options make no sense.
        malformed,
        /// Acknowledgements of what was never sent, and the like.
        unacceptable,
        /// Connections opened.
        connections_opened,
        /// Connections accepted.
        connections_accepted,
        /// Requests for a connection to a port whose backlog was full.
        backlog_full,
        /// Requests that were answered without being remembered (SYN cookies).
        cookies_sent,
        /// Connections that came of a SYN cookie.
        cookies_accepted,
        /// New connections for which nobody gave way.
        connections_refused,
        /// Connections with a user that gave way to a newer one.
        guests_displaced,
        /// Released connections that gave way to a newer one.
        orphans_displaced,
        /// Released connections whose peer took nothing for too long.
        orphans_abandoned,
        /// Connections that a user of the machine closed.
        connections_killed,
        /// Ended connections that were forgotten early.
        time_wait_dropped,
        /// Answers without a connection that were not sent because there were too many.
        replies_dropped,
        /// Segments that the firewall did not let out, or that had no way.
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
    /// `None` during the initial slow start.
    pub slow_start_threshold_bytes: Option<usize>,
    /// `None` until measured.
    pub smoothed_round_trip: Option<Duration>,
    pub retransmit_after: Duration,
    /// The window advertised by the peer.
    pub send_window_bytes: usize,
    pub receive_window_bytes: usize,
    pub segment_bytes: usize,
    pub bytes_in_flight: usize,
    pub send_queue_bytes: usize,
    pub receive_queue_bytes: usize,
    pub retransmitted_bytes: u64,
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
        if let Ok(end) = text.parse::<SocketAddr>() {
            return Some(Self {
                address: end.ip(),
                port: Some(end.port()),
            });
        }
        let address = text.parse().ok()?;
        Some(Self {
            address,
            port: None,
        })
    }

    pub fn matches(&self, connection: &ConnectionView) -> bool {
        [connection.local, connection.remote]
            .into_iter()
            .any(|end| end.address == self.address && self.port.is_none_or(|port| port == end.port))
    }
}

/// A snapshot of one listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ListenerView {
    pub tenant: Tenant,
    pub address: Option<IpAddr>,
    pub port: u16,
    /// Connections that wait to be accepted.
    pub waiting: usize,
    pub backlog: usize,
    /// Set for a deferred listener: how long a connection may stay without data.
    pub idle_timeout: Option<Duration>,
    /// Number of connections closed by `idle_timeout`.
    pub idle_closed: u64,
}
