//! Capacities of the HTTP API.

use rayos_base::limits::{LINE_MAX, REPORT_ERROR_MAX};

limits! {
    /// Concurrent commands run for HTTP requests; each has its own session and report.
    API_WORKERS_MAX = 4;
    /// Bytes of a response buffered for a slow HTTP client.
    API_ANSWER_BYTES = 16 * 1024;
    /// Denied HTTP requests queued for the audit trail; further denials are only counted.
    API_DENIALS_MAX = 16;
}

// An error response must fit in one write: the command and the message, mostly escaped.
const _: () = assert!(API_ANSWER_BYTES / 2 >= 3 * (LINE_MAX + REPORT_ERROR_MAX));
