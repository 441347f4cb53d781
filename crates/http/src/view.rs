//! Counters and records of the server, for tables and metrics.

use crate::limits::HTTP_PATH_SHOWN;
use crate::request::Method;
use crate::status::StatusCode;
use core::net::IpAddr;
use rayos_base::fixed::Text;
use rayos_base::histogram::Histogram;
use rayos_base::time::{Duration, Instant};

/// A request that was answered.
#[derive(Clone, Debug)]
pub struct RequestRecord {
    pub at: Instant,
    pub peer: IpAddr,
    /// `None` if the request was malformed.
    pub method: Option<Method>,
    /// The request path, excluding the query string and any command arguments.
    pub path: Text<HTTP_PATH_SHOWN>,
    pub status: StatusCode,
    /// Time from the request's last byte to the response's last byte.
    pub latency: Duration,
    pub sent_bytes: u64,
}

counters! {
    /// Counters of an HTTP server since its creation.
    pub struct ServerCounters: "http" {
        /// Connections accepted.
        accepted,
        /// Connections refused because all connection slots were in use.
        connections_refused,
        /// Idle connections that were closed to make room for new ones.
        made_room,
        /// Requests.
        requests,
        /// Responses with a 2xx status.
        succeeded_2xx,
        /// Responses with a 3xx status.
        redirected_3xx,
        /// Responses with a 4xx status.
        client_errors_4xx,
        /// Responses with a 5xx status.
        server_errors_5xx,
        /// Requests rejected by the server as invalid or incomplete.
        malformed,
        /// Connections closed after a timeout while reading the request head.
        head_timeouts,
        /// Connections closed after a timeout while reading the request body.
        body_timeouts,
        /// Connections closed by the idle timeout.
        idle_timeouts,
        /// Connections closed because the client stopped reading its response.
        stalled,
        /// Connections that ended in the middle of a request or response.
        broken_off,
        /// Requests that timed out waiting for a worker.
        no_worker_in_time,
        /// Request bytes received.
        received_bytes,
        /// Response bytes sent.
        sent_bytes,
        /// Time from the last byte of a request to the last byte of its response.
        latency: Histogram,
    }
    /// Counters of the API service, which runs commands for HTTP requests.
    #[derive(Copy)]
    pub struct ApiCounters: "api" {
        /// Commands dispatched to a worker.
        started,
        /// Commands that were still running when their request ended.
        abandoned,
        /// Commands that timed out.
        timed_out,
        /// Requests denied because a required token was missing or none is configured.
        without_token,
        /// Requests with a wrong token.
        wrong_token,
        /// Requests denied because their source address had sent too many wrong tokens.
        shut_out,
        /// Requests rejected as cross-site requests.
        of_foreign_pages,
        /// Live views that were ended because their client was too slow.
        slow_watchers,
    }
}

#[derive(Clone, Debug, Default)]
pub struct HttpServerView {
    pub connections: usize,
    pub connections_high_water: usize,
    pub counters: ServerCounters,
}
