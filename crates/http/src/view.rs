//! Counters and records of the server, for tables and metrics.

use crate::request::Method;
use crate::status::StatusCode;
use core::net::IpAddr;
use rayos_base::fixed::Text;
use rayos_base::histogram::Histogram;
use rayos_base::limits::HTTP_PATH_SHOWN;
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
    /// What an HTTP server has counted since it was made.
    pub struct ServerCounters: "http" {
        /// Connections that got a place.
        accepted,
        /// Connections that were turned away because all places were taken.
        connections_refused,
        /// Idle connections that were closed to make room for new ones.
        made_room,
        /// Requests.
        requests,
        /// Answers that say success.
        succeeded_2xx,
        /// Answers that lead elsewhere, or say that nothing has changed.
        redirected_3xx,
        /// Answers that say what was wrong with the request.
        client_errors_4xx,
        /// Answers that say that the server could not.
        server_errors_5xx,
        /// Requests that were refused before anybody could answer them.
        malformed,
        /// Connections that ended because the head of a request did not come in time.
        head_timeouts,
        /// Connections that ended because the body of a request did not come in time.
        body_timeouts,
        /// Connections that ended because nothing was asked.
        idle_timeouts,
        /// Clients that did not take their answer.
        stalled,
        /// Connections that ended in the middle of a request or an answer.
        broken_off,
        /// Requests that waited in vain for somebody to answer them.
        no_worker_in_time,
        /// Bytes of requests.
        received_bytes,
        /// Bytes of answers.
        sent_bytes,
        /// From the last byte of a request to the last byte of its answer.
        latency: Histogram,
    }
    /// What a service that runs commands for requests has counted.
    #[derive(Copy)]
    pub struct ApiCounters: "api" {
        /// Commands that were given to a worker.
        started,
        /// Commands that nobody waited for any more.
        abandoned,
        /// Commands that ran too long.
        timed_out,
        /// Requests that would have needed a token and showed none.
        without_token,
        /// Requests with a wrong token.
        wrong_token,
        /// Requests from where too many wrong tokens had come.
        shut_out,
        /// Requests that a page of another site had made.
        of_foreign_pages,
        /// Live views that were ended because their client was too slow.
        slow_watchers,
    }
}

/// Snapshot of the API service and its server.
#[derive(Clone, Debug, Default)]
pub struct ApiView {
    pub server: HttpServerView,
    pub counters: ApiCounters,
    pub workers_busy: usize,
    pub has_token: bool,
}

#[derive(Clone, Debug, Default)]
pub struct HttpServerView {
    pub connections: usize,
    pub connections_high_water: usize,
    pub counters: ServerCounters,
}
