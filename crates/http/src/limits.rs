//! Capacities of the HTTP server and client.

use rayos_base::limits::LINE_MAX;

limits! {
    /// The maximum number of concurrent HTTP requests. Each has a buffer; idle connections do not count.
    HTTP_CONNECTIONS_MAX = 64;
    /// The maximum length of an HTTP request line, in bytes.
    HTTP_REQUEST_LINE_MAX = 2048;
    /// The maximum size of an HTTP request's header. It allows for cookies of other servers on this host.
    HTTP_HEADER_BYTES_MAX = 8 * 1024;
    /// The maximum number of header fields in an HTTP message.
    HTTP_HEADERS_MAX = 64;
    /// The maximum size of an HTTP request's body, except for uploads.
    HTTP_BODY_BYTES_MAX = 2048;
    /// The maximum size of an HTTP response's header, in bytes.
    HTTP_RESPONSE_HEADER_MAX = 928;
    /// The number of recent HTTP requests kept in the request log.
    HTTP_REQUESTS_SHOWN = 32;
    /// The maximum length of a path in the request log, in bytes.
    HTTP_PATH_SHOWN = 64;
    /// The maximum length of a URL, in bytes. Registries redirect to long, signed ones.
    HTTP_URL_MAX = 4096;
    /// The maximum number of bytes shown from a fetched response body.
    HTTP_FETCH_SHOWN_BYTES = 16 * 1024;
}

const _: () = assert!(HTTP_HEADER_BYTES_MAX >= 2 * HTTP_REQUEST_LINE_MAX);
const _: () = assert!(HTTP_REQUEST_LINE_MAX >= LINE_MAX && HTTP_BODY_BYTES_MAX >= LINE_MAX);
