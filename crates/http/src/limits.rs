//! Capacities of the HTTP server and client.

use rayos_base::limits::LINE_MAX;

limits! {
    /// Concurrent HTTP requests, each with a full-size request buffer; idle connections do not count.
    HTTP_CONNECTIONS_MAX = 64;
    /// Bytes of an HTTP request line.
    HTTP_REQUEST_LINE_MAX = 2048;
    /// Bytes of an HTTP request's header; browsers also send cookies of other servers on this host.
    HTTP_HEADER_BYTES_MAX = 8 * 1024;
    /// Header fields of an HTTP message.
    HTTP_HEADERS_MAX = 64;
    /// Bytes of an HTTP request's body.
    HTTP_BODY_BYTES_MAX = 2048;
    /// Bytes of an HTTP response's header.
    HTTP_ANSWER_HEADER_MAX = 928;
    /// HTTP requests in the request log.
    HTTP_REQUESTS_SHOWN = 32;
    /// Bytes of a path in the request log.
    HTTP_PATH_SHOWN = 64;
    /// Bytes of a URL.
    HTTP_URL_MAX = 1024;
    /// Bytes of a download that are shown.
    HTTP_FETCH_SHOWN_BYTES = 16 * 1024;
}

const _: () = assert!(HTTP_HEADER_BYTES_MAX >= 2 * HTTP_REQUEST_LINE_MAX);
const _: () = assert!(HTTP_REQUEST_LINE_MAX >= LINE_MAX && HTTP_BODY_BYTES_MAX >= LINE_MAX);
