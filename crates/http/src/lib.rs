//! HTTP/1.1: a server and a client over byte streams (RFC 9110, RFC 9112).
//!
//! Both are machines: they are stepped with the time and with `Streams`, never wait, and
//! take from a stream only what they have room for, so that TCP slows the other side down.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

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
pub use chunked::{BadChunk, Chunked};
pub use client::{Fetch, FetchAround, FetchError, Fetched, Host, Posted, Url};
pub use connection::IDLE_TIME;
pub use date::{DateLine, HttpDate};
pub use escapes::unescape;
pub use head::{BAD_CHUNK, Problem, find_end, is_token, parse_head};
pub use request::{Framing, Method, Request, RequestHead};
pub use response::{Body, FOR_NOW, JSON, Response};
pub use server::Server;
pub use service::{Answer, AnswerHead, Job, Reply, Service};
pub use status::Status;
pub use view::{ApiCounters, ApiView, RequestRecord, ServerCounters, ServerView};
