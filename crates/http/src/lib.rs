//! HTTP/1.1: a server and a client over byte streams (RFC 9110, RFC 9112).
//!
//! Both are non-blocking state machines, driven by the time and by `Streams`. They read only what they can buffer, so
//! TCP applies backpressure to the peer.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod alt_svc;
mod chunked;
pub mod client;
mod connection;
mod date;
mod escapes;
mod head;
pub mod http2;
pub mod http3;
pub mod quic;
mod request;
mod response;
mod server;
mod service;
mod status;
#[cfg(test)]
mod tests;
mod view;
pub mod websocket;

pub use alt_svc::AltSvc;
pub use chunked::{BadChunk, ChunkedDecoder};
pub use client::{Fetch, FetchContext, FetchError, FetchSummary, Host, PostBody, Url};
pub use connection::IDLE_TIME;
pub use date::{DateLine, HttpDate};
pub use escapes::unescape;
pub(crate) use head::is_token;
pub use head::{BAD_CHUNK, HttpError, find_end, parse_head};
pub use request::{Framing, HttpRequest, Method, RequestHead};
pub use response::{HttpResponse, JSON, NO_STORE_HEADERS, StaticBody};
pub use server::HttpServer;
pub use service::{HttpAction, HttpJobId, HttpService, JobResponse, JobResponseHead};
pub use status::StatusCode;
pub use view::{ApiCounters, ApiView, HttpServerView, RequestRecord, ServerCounters};
