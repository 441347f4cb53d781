//! Capacities of the HTTP API.

use rayos_base::limits::{LINE_MAX, REPORT_ERROR_MAX};

limits! {
    /// The maximum number of commands running for HTTP requests. Each has its own session and report.
    API_WORKERS_MAX = 4;
    /// The size of the buffer that holds a response for a slow HTTP client.
    API_RESPONSE_BYTES = 16 * 1024;
    /// The maximum number of denied HTTP requests queued for auditing. Further denials are only counted.
    API_DENIALS_MAX = 16;
}

// An error response must fit in one write, even if most of its command and message need escaping.
const _: () = assert!(API_RESPONSE_BYTES / 2 >= 3 * (LINE_MAX + REPORT_ERROR_MAX));
