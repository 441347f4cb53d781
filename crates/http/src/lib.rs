//! HTTP/1.1, HTTP/2, HTTP/3 and QUIC: servers and clients.
//!
//! [`HttpServer`] passes HTTP/1.1 requests (RFC 9110, RFC 9112) to an [`HttpService`]; [`Fetch`] is the client. Both
//! are non-blocking state machines, driven by the time and by `Streams`. They read only what they can buffer, so TCP
//! applies backpressure to the peer. [`ServerConnection`] has the protocol rules that all HTTP/1 servers share.
//!
//! [`http2::Http2`] and [`http3::Http3`] are layers over `Streams` that present each request as a separate HTTP/1.1
//! connection. HTTP/3 runs on [`quic::Quic`].
//!
//! ```
//! use rayos_base::{span::SpanRecorder, time::Instant};
//! use rayos_http::{HttpServer, HttpService};
//! use rayos_socket::stream::{Streams, memory::MemoryStreams};
//!
//! // Serves one request, for a service that responds at once.
//! fn serve(service: &mut dyn HttpService, spans: &mut SpanRecorder) {
//!     let mut server = HttpServer::new(&[80]);
//!     let mut streams = MemoryStreams::default();
//!     let client = streams.dial(80);
//!     streams.write(client, b"GET / HTTP/1.1\r\nHost: example.org\r\n\r\n");
//!     server.step(Instant::ZERO, &mut streams, service, spans);
//!     assert!(streams.take_received(client).starts_with(b"HTTP/1.1 "));
//! }
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod body;
pub mod client;
mod connection;
mod head;
pub mod http1;
pub mod http2;
pub mod http3;
pub mod limits;
pub mod message;
pub mod probe;
pub mod quic;
mod response;
mod server;
mod server_connection;
#[cfg(test)]
mod tests;
pub mod virtual_hosts;
pub mod websocket;

pub use body::BodyFraming;
pub use body::{BadChunk, ChunkedDecoder};
pub use client::{Fetch, FetchContext, FetchError, FetchSummary, Host, PostBody, Url};
pub use connection::IDLE_TIMEOUT;
pub use head::{BAD_CHUNK, HttpError, find_head_end, parse_head};
pub use head::{Framing, HttpRequest, Method, RequestHead};
pub use head::{is_authority, is_token, percent_decode};
pub use response::AltSvc;
pub use response::{DateHeader, HttpDate};
pub use response::{HttpResponse, JSON_CONTENT_TYPE, NO_STORE_HEADERS, StaticBody};
pub use response::{OutgoingFraming, StatusCode};
pub use server::HttpServer;
pub use server::{ApiCounters, HttpServerView, RequestRecord, ServerCounters};
pub use server::{HttpAction, HttpJobId, HttpService, JobResponse, JobResponseHead};
pub use server_connection::{CONTINUE, ServerConnection};
